//! Redis clients on a Unix socket: its file, and that users and limits apply there as on a port.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use crate::support::{Node, PATIENCE, cpus, refused, until};

/// Short, because the path of a socket has 107 bytes at most.
fn path(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("gridkv-{}-{name}.sock", std::process::id()))
}

struct LocalClient(BufReader<UnixStream>);

impl LocalClient {
    fn connect(path: &Path) -> LocalClient {
        let stream = UnixStream::connect(path).expect("the node listens");
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        LocalClient(BufReader::new(stream))
    }

    /// The first line of the reply to an inline command, or the text if it is a bulk string.
    fn call(&mut self, line: &str) -> String {
        // A client that is refused may find its connection closed, and still reads why.
        let _ = self.0.get_mut().write_all(format!("{line}\r\n").as_bytes());
        let mut head = String::new();
        self.0.read_line(&mut head).unwrap();
        let Some(Ok(len)) = head.strip_prefix('$').map(|len| len.trim().parse::<usize>()) else {
            return head.trim_end().to_owned();
        };
        let mut text = vec![0; len + 2];
        self.0.read_exact(&mut text).unwrap();
        String::from_utf8_lossy(&text[..len]).into_owned()
    }
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn local_clients_log_in_share_the_data_and_count_against_the_limit() {
    let (path, cores) = (path("users"), cpus().min(2).to_string());
    let name = path.to_str().unwrap();
    let flags = ["--unixsocket", name, "--cores", &cores, "--requirepass", "open sesame", "--max-connections", "2"];
    let node = Node::start(&flags);
    assert_eq!(mode(&path), 0o700);
    let mut local = LocalClient::connect(&path);
    assert!(local.call("GET k").starts_with("-NOAUTH"));
    assert_eq!(local.call("AUTH \"open sesame\""), "+OK");
    let mut remote = node.connect();
    remote.call(&["AUTH", "open sesame"]);
    for key in 0..20 {
        assert_eq!(local.call(&format!("SET {key} v")), "+OK");
        assert_eq!(remote.call(&["GET", &key.to_string()]).bytes(), b"v");
    }
    let line = local.call("CLIENT INFO");
    assert!(line.contains(&format!(" addr={name}:0 laddr={name}:0 ")) && line.contains(" flags=U "), "{line}");
    assert_eq!(remote.call(&["CONFIG", "GET", "unixsocket"]).elements()[1].bytes(), name.as_bytes());
    assert_eq!(LocalClient::connect(&path).call("PING"), "-ERR max number of clients reached");
    assert!(!node.output().contains("without TLS"), "a local password crosses no network");
}

#[test]
fn the_file_goes_with_its_node_and_that_of_a_killed_one_is_replaced() {
    let path = path("file");
    let flags = ["--listen", "none", "--http", "none", "--peer-listen", "none", "--unixsocketperm", "660"];
    let flags = [&flags[..], &["--unixsocket", path.to_str().unwrap()]].concat();
    let start = || {
        let node = Node::launch(&flags);
        until("the node is ready", || node.output().contains("ready: redis-cli -s ").then_some(()));
        assert_eq!((mode(&path), LocalClient::connect(&path).call("PING")), (0o660, "+PONG".to_owned()));
        node
    };
    let mut first = start();
    let status = refused(&["admin", "status", "--node", path.to_str().unwrap()]);
    assert!(status.output.contains("has no cluster"), "{}", status.output);
    assert!(refused(&flags).output.contains("another process listens there"));
    assert_eq!(LocalClient::connect(&path).call("PING"), "+PONG");
    first.signal(libc::SIGKILL);
    first.wait();
    let mut second = start();
    second.signal(libc::SIGTERM);
    assert!(second.wait().success() && !path.exists());
}

/// The kernel's buffers count against the node's control group. By default each socket may hold some 200 kB.
#[test]
fn the_kernel_holds_little_for_many_clients_that_do_not_read() {
    let path = path("deaf");
    let node = Node::start(&["--unixsocket", path.to_str().unwrap(), "--maxmemory-clients", "32mb", "--cores", "1"]);
    node.connect().call(&["SET", "k", &"v".repeat(40_000)]);
    let deaf: Vec<LocalClient> = (0..300).map(|_| LocalClient::connect(&path)).collect();
    let unread = |client: &LocalClient| rustix::io::ioctl_fionread(client.0.get_ref()).unwrap();
    for client in &deaf {
        client.0.get_ref().write_all(b"GET k\r\n").unwrap();
        until("the reply begins", || (unread(client) > 0).then_some(()));
    }
    let held: u64 = deaf.iter().map(unread).sum();
    assert!(held < 6 << 20, "{held}");
    assert!(deaf.into_iter().all(|mut client| client.call("PING").len() == 40_000));
}

/// TOML makes 432 of `0o660`, and as permissions that would let everybody in.
#[test]
fn permissions_in_a_file_of_settings_are_text() {
    let file = path("toml");
    let printed = |line: &str| {
        std::fs::write(&file, line).unwrap();
        refused(&["--config", file.to_str().unwrap(), "--print-config"]).output
    };
    assert!(printed("unixsocketperm = 0o660").contains("in quotes"));
    assert!(printed("unixsocketperm = \"660\"").contains("unixsocketperm = \"660\""));
    assert!(!printed("unixsocket = \"none\"").contains("unixsocket = \"none\""));
    std::fs::remove_file(file).unwrap();
}

#[test]
fn what_cannot_be_a_socket_is_refused_and_left_alone() {
    let (file, long) = (path("taken"), path(&"long".repeat(40)));
    std::fs::write(&file, "precious").unwrap();
    for (path, perm, why) in [
        (file.to_str().unwrap(), "700", "is not a socket"),
        (long.to_str().unwrap(), "700", "shorter"),
        ("/nonexistent/gridkv.sock", "700", "/nonexistent/gridkv.sock"),
        (file.to_str().unwrap(), "778", "octal"),
        (file.to_str().unwrap(), "4755", "octal"),
    ] {
        let flags = ["--listen", "none", "--http", "none", "--peer-listen", "none"];
        let refusal = refused(&[&flags[..], &["--unixsocket", path, "--unixsocketperm", perm]].concat());
        assert!(refusal.status.code() == Some(1) && refusal.output.contains(why), "{}", refusal.output);
    }
    assert_eq!(std::fs::read(&file).unwrap(), b"precious");
    std::fs::remove_file(file).unwrap();
}
