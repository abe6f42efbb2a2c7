//! A node that is given nothing but its ports: where its data is, what it opens, and what clients take it for.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::support::dialogue::check;
use crate::support::resp::{ask, text};
use crate::support::{Node, Scratch, default_command, free_address, free_peer_address, new_secret};

fn begin(folder: &Scratch, flags: &[&str]) -> Node {
    let (resp, http) = (free_address(), free_address());
    let mut command = default_command(folder, flags);
    command.args(["--http", &http.to_string()]);
    if !flags.contains(&"--listen") {
        command.args(["--listen", &resp.to_string()]);
    }
    let mut node = Node::spawn(command);
    (node.resp, node.http) = (resp, http);
    node
}

fn start(folder: &Scratch, flags: &[&str]) -> Node {
    let mut node = begin(folder, flags);
    node.until_ready();
    node
}

fn refusal(folder: &Scratch, flags: &[&str]) -> String {
    let mut node = begin(folder, flags);
    assert!(!node.wait().success(), "{}", node.output());
    node.output()
}

/// Starts a node, has this dialogue with it, and kills it.
fn life(folder: &Scratch, flags: &[&str], dialogue: &str) -> String {
    let node = start(folder, flags);
    check(&mut node.connect(), dialogue);
    node.output()
}

/// The same for a node that is killed before it has saved a map in this directory. Its vote has the changes.
fn life_without_a_saved_map(folder: &Scratch, dir: &str, flags: &[&str], dialogue: &str) {
    let file = folder.join(dir).join("map");
    let old = fs::read(&file).unwrap();
    life(folder, flags, dialogue);
    fs::write(file, old).unwrap();
}

/// The ports on which a process listens for TCP or has bound for UDP.
fn open_ports(node: &Node) -> Vec<u16> {
    let links = fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap().flatten();
    let own = Vec::from_iter(links.filter_map(|link| fs::read_link(link.path()).ok()?.to_str().map(str::to_owned)));
    let mut ports = Vec::new();
    for (table, state) in [("tcp", "0A"), ("udp", "07")] {
        for line in fs::read_to_string(format!("/proc/{}/net/{table}", node.pid())).unwrap().lines() {
            let words = Vec::from_iter(line.split_whitespace());
            if words[3] == state && own.contains(&format!("socket:[{}]", words[9])) {
                ports.push(u16::from_str_radix(words[1].split_once(':').unwrap().1, 16).unwrap());
            }
        }
    }
    ports.sort_unstable();
    ports.dedup();
    ports
}

fn assert_private(path: &Path) {
    assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
    fs::read_dir(path).into_iter().flatten().flatten().for_each(|below| assert_private(&below.path()));
}

#[test]
fn keys_users_settings_and_functions_outlast_a_kill_in_private_files() {
    for (flags, dir) in [(&[][..], "gridkv-data"), (&["--dir", "d"], "d"), (&["--peer-listen", "none"], "gridkv-data")]
    {
        let folder = Scratch::new("defaults");
        let node = start(&folder, flags);
        let library = "#!lua name=kept\nredis.register_function('one', function() return 1 end)";
        assert_eq!(text(&node.connect().call(&["FUNCTION", "LOAD", library])), "kept");
        check(
            &mut node.connect(),
            "SET k v => OK\nACL SETUSER ann on >sesame ~* +get => OK\nCONFIG SET timeout 77 => OK",
        );
        let first = node.output().lines().next().unwrap().to_owned();
        assert!(first.contains(&folder.at(dir)) && first.contains("--backend memory"), "{first}");
        drop(node);
        let kept = "CONFIG GET timeout => timeout 77\nCONFIG GET appendfsync => appendfsync always\nFCALL one 0 => 1";
        life(&folder, flags, &format!("{kept}\nAUTH ann sesame => OK\nGET k => v"));
        assert_private(&folder.join(dir));
    }
}

#[test]
fn a_node_in_memory_makes_no_file_and_a_cache_still_reads_the_data_that_it_finds() {
    let (folder, cache) = (Scratch::new("defaults"), ["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"]);
    for flags in [&["--backend", "memory"][..], &cache, &["--replication", "leaderless"]] {
        assert!(life(&folder, flags, "SET k v => OK").contains("in memory only"));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "{flags:?}");
    }
    life(&folder, &[], "SET k v => OK");
    life(&folder, &cache, "GET k => v");
    assert!(refusal(&folder, &["--backend", "memory", "--dir", "gridkv-data"]).contains("holds data"));
}

#[test]
fn a_directory_keeps_its_backend_and_a_single_node_takes_its_users_from_memory_to_disk() {
    let folder = Scratch::new("defaults");
    life(&folder, &["--dir", "d", "--backend", "memory"], "ACL SETUSER ann on >sesame ~* +@all => OK");
    assert!(life(&folder, &["--dir", "d"], "AUTH ann sesame => OK").contains("in memory only"));
    for backend in ["memory", "file"] {
        let log = refusal(&folder, &["--dir", "d", "--backend", backend, "--peer-listen", "none"]);
        assert!(log.contains("has users and settings"), "{log}");
    }
    life_without_a_saved_map(&folder, "d", &["--dir", "d"], "ACL SETUSER bob on >word => OK");
    life(&folder, &["--dir", "d", "--backend", "file"], "AUTH ann sesame => OK\nSET k v => OK\nAUTH bob word => OK");
    life(&folder, &["--dir", "d"], "AUTH ann sesame => OK\nGET k => v");
}

#[test]
fn the_peer_port_opens_only_on_request_and_the_data_stays_either_way() {
    let (folder, peer) = (Scratch::new("defaults"), free_peer_address());
    for (life, flags) in [&[][..], &["--peer-listen", &peer.to_string()], &[]].into_iter().enumerate() {
        let node = start(&folder, flags);
        let mut expected = vec![node.resp.port(), node.http.port()];
        expected.extend((!flags.is_empty()).then_some(peer.port()));
        expected.sort_unstable();
        assert_eq!(open_ports(&node), expected);
        assert_eq!(ask(&mut node.connect(), "INCR lives").integer(), life as i64 + 1);
    }
}

#[test]
fn a_peer_port_without_a_secret_never_stands_beside_a_password() {
    let (folder, peer) = (Scratch::new("defaults"), free_peer_address().to_string());
    let open = ["--peer-listen", &peer];
    folder.file("users.acl", &[b"user ann on >sesame ~* +@all\n"]);
    for login in [["--requirepass", "sesame"], ["--aclfile", "users.acl"]] {
        assert!(refusal(&folder, &[open, login].concat()).contains("without a login"), "{login:?}");
    }
    let node = start(&folder, &open);
    for line in
        ["CONFIG SET requirepass x", "ACL SETUSER default >x", "ACL SETUSER default off", "ACL SETUSER default -get"]
    {
        let reply = ask(&mut node.connect(), line);
        assert!(reply.is_error() && text(&reply).contains("--secret-file"), "{line}: {reply:?}");
    }
    check(&mut node.connect(), "ACL SETUSER ann on >sesame => OK\nSET k v => OK");
    drop(node);
    life_without_a_saved_map(&folder, "gridkv-data", &[], "CONFIG SET requirepass sesame => OK");
    let log = refusal(&folder, &open);
    assert!(log.contains("without a login") && !log.contains("is a member of its cluster"), "{log}");
    for protection in [&["--insecure"][..], &["--secret-file", &new_secret(&folder)]] {
        life(&folder, &[&open, protection].concat(), "AUTH sesame => OK\nGET k => v");
    }
}

#[test]
fn the_web_page_shows_no_details_of_a_node_that_has_only_a_private_socket() {
    let folder = Scratch::public("defaults");
    let details = |flags: &[&str]| start(&folder, flags).http_get("/ui/details").unwrap().0;
    assert_eq!(details(&[]), 200);
    assert_eq!(details(&["--listen", "none", "--unixsocket", "socket"]), 401);
}

#[test]
fn clients_see_one_plain_server_until_a_setting_asks_for_more_and_the_directory_keeps_that_mode() {
    let folder = Scratch::new("defaults");
    let seen = |flags: &[&str]| {
        let node = start(&folder, flags);
        let is_cluster = text(&ask(&mut node.connect(), "INFO cluster")).contains("cluster_enabled:1");
        assert_eq!(ask(&mut node.connect(), "CLUSTER INFO").is_error(), !is_cluster);
        (is_cluster, !ask(&mut node.connect(), "SENTINEL MASTERS").is_error())
    };
    assert_eq!(seen(&[]), (false, false));
    assert_eq!(seen(&["--sentinel-name", "mymaster"]), (false, true));
    assert_eq!(seen(&["--sentinel-listen", &free_address().to_string()]), (false, true));
    assert_eq!(seen(&["--server-mode", "auto"]), (true, true));
    assert_eq!(seen(&[]), (true, true));
    assert_eq!(seen(&["--server-mode", "standalone"]), (false, false));
    assert_eq!(seen(&[]), (false, false));
}

#[test]
fn a_flag_beats_what_config_set_has_stored_under_both_names_of_the_order() {
    let folder = Scratch::new("defaults");
    life(&folder, &[], "CONFIG SET pipeline-order off => OK");
    for flags in [&["--pipeline-order", "auto"][..], &[]] {
        life(&folder, flags, "CONFIG GET pipeline-order => pipeline-order auto");
    }
}

#[test]
fn the_flags_of_a_single_node_beat_what_config_set_has_stored() {
    for kind in [&[][..], &["--peer-listen", "none"]] {
        let folder = Scratch::new("defaults");
        let flags = [kind, &["--requirepass", "sesame", "--timeout", "50"]].concat();
        let changes = "AUTH sesame => OK\nCONFIG SET timeout 60 slowlog-max-len 7 => OK";
        let restarted = "AUTH sesame => OK\nCONFIG GET timeout slowlog-max-len => slowlog-max-len 7 timeout 50";
        for password in ["", "other"] {
            let node = start(&folder, &flags);
            let mut client = node.connect();
            check(&mut client, changes);
            assert_eq!(text(&client.call(&["CONFIG", "SET", "requirepass", password])), "OK");
            drop(node);
            let node = start(&folder, &flags);
            assert!(text(&ask(&mut node.connect(), "GET k")).starts_with("NOAUTH"));
            assert!(ask(&mut node.connect(), "AUTH other").is_error());
            check(&mut node.connect(), restarted);
        }
        life(&folder, kind, "GET k =~ NOAUTH\nAUTH sesame => OK\nCONFIG GET timeout => timeout 0");
    }
}
