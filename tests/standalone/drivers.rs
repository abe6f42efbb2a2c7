//! The two I/O drivers: which one a node takes and why.
//!
//! All other tests run on the driver that the machine allows; `scripts/test` runs them again with io_uring forbidden.

use std::process::Command;

use crate::support::resp::Reply;
use crate::support::{Node, free_address, node_binary, refused, root, until};

const FORBIDDEN: &str = "exec scripts/without-io-uring \"$@\"";
const LITTLE_LOCKED_MEMORY: &str = "ulimit -l 64 && exec \"$@\"";

/// A command that starts a node through these lines of the shell.
fn node_under(lines: &str, flags: &[&str]) -> Command {
    let mut command = Command::new("sh");
    command.current_dir(root()).args(["-c", lines, "sh"]).arg(node_binary());
    command.args(["--peer-listen", "none", "--backend", "memory"]).args(flags);
    command
}

fn start_under(lines: &str, flags: &[&str]) -> Node {
    let (resp, http) = (free_address(), free_address());
    let mut command = node_under(lines, flags);
    command.args(["--listen", &resp.to_string(), "--http", &http.to_string()]);
    let mut node = Node::spawn(command);
    (node.resp, node.http) = (resp, http);
    node.until_ready();
    node
}

/// The node serves, and log, `INFO` and metrics name this driver; the first two for this reason.
fn assert_driver(node: &Node, driver: &str, reason: &str) {
    let mut client = node.connect();
    assert_eq!(client.call(&["SET", "k", "v"]), Reply::ok());
    assert_eq!(client.call(&["GET", "k"]), Reply::bulk("v"));
    let info = String::from_utf8(client.call(&["INFO", "server"]).bytes().to_vec()).unwrap();
    assert!(info.contains(&format!("io_driver:{driver}\r\nio_driver_reason:{reason}")), "{info}");
    let log = node.output();
    assert_eq!(log.matches(&format!("I/O driver {driver}: {reason}")).count(), 1, "{log}");
    assert!(!log.contains("WARN") && !log.contains("ERROR"), "{log}");
    let (_, metrics) = node.http_get("/metrics").unwrap();
    assert!(metrics.contains(&format!("\ngridkv_io_uring {}\n", u8::from(driver == "io_uring"))));
}

fn has_io_uring() -> bool {
    let node = Node::begin(&["--cores", "1", "--io", "io_uring"]);
    until("the node is ready or refuses", || {
        let output = node.output();
        (output.contains("ready:") || output.contains("error:")).then(|| output.contains("ready:"))
    })
}

#[test]
fn a_node_takes_io_uring_where_it_works_and_poll_where_it_does_not() {
    if !has_io_uring() {
        return assert_driver(&Node::start(&[]), "poll", "");
    }
    assert_driver(&Node::start(&[]), "io_uring", "this machine allows it");
    assert_driver(&start_under(FORBIDDEN, &[]), "poll", "io_uring is forbidden here");
    assert_driver(&start_under(LITTLE_LOCKED_MEMORY, &[]), "poll", "the limit on locked memory is 64 KiB");
}

#[test]
fn a_driver_that_is_asked_for_is_taken_or_the_node_says_why_not() {
    assert_driver(&Node::start(&["--io", "poll"]), "poll", "set by `io`");
    for lines in [FORBIDDEN, LITTLE_LOCKED_MEMORY] {
        let output =
            node_under(lines, &["--io", "io_uring", "--listen", "127.0.0.1:0", "--http", "none"]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && text.contains("to `auto`"), "{text}");
    }
    assert!(refused(&["--io", "select"]).output.contains("`auto`, `io_uring` or `poll`"));
}
