//! JSON documents and Bloom filters outside their own commands: in transactions, scripts, the feed, on disk, in
//! backups, exports and comparisons.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use crate::support::dialogue::{check, flat};
use crate::support::resp::{Client, Reply, ask};
use crate::support::{Cluster, Node, Scratch, node_command, refused, until};

const MODULES: [&str; 3] = ["ReJSON", "bf", "search"];

fn fill(client: &mut Client) {
    let items = Vec::from_iter((0..3000).map(|n| format!(r#"{{"n":{n},"text":"item {n}"}}"#))).join(",");
    assert_eq!(client.call(&["JSON.SET", "large", "$", &format!(r#"{{"items":[{items}]}}"#)]), Reply::ok());
    check(
        client,
        r#"JSON.SET small $ {"a":[1,2.5],"b":"é"} => OK
        PEXPIRE small 999999999 => 1
        JSON.NUMINCRBY large $.items[1500].n 7 => [1507]
        BF.RESERVE seen 0.001 50000 => OK
        BF.MADD seen ann bob => 1 1"#,
    );
}

fn comparison(one: &Node, other: &Node) -> (Option<i32>, String) {
    let addresses = ["compare", "--from", &one.resp.to_string(), "--with", &other.resp.to_string()];
    let output = node_command(&addresses).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[track_caller]
fn assert_equal(one: &Node, other: &Node) {
    let (code, said) = comparison(one, other);
    assert_eq!(code, Some(0), "{said}");
    check(&mut other.connect(), "JSON.GET large $.items[1500].n => [1507]\nBF.MEXISTS seen bob cid => 1 0");
}

#[test]
fn they_outlast_a_kill_and_come_back_from_a_backup_and_an_export() {
    let (folder, files) = (Scratch::new("documents"), Scratch::new("copies"));
    let start = || Node::start(&["--cores", "2", "--backend", "file", "--dir", folder.path()]);
    let mut node = start();
    fill(&mut node.connect());
    node.signal(libc::SIGKILL);
    node.wait();
    let node = start();
    let from = node.resp.to_string();
    assert!(refused(&["backup", "--to", &files.at("backups"), "--node", &from]).status.success());
    let export = refused(&["export", &files.at("dump.rdb"), "--from", &from]);
    assert!(export.status.success() && export.output.contains("warning: 3 keys are JSON"), "{}", export.output);
    for source in [&[&*files.at("backups/latest")][..], &[&files.at("dump.rdb")], &["--from", &from]] {
        let copy = Node::with_cores(1);
        let import = refused(&[&["import"], source, &["--into", &copy.resp.to_string()]].concat());
        assert!(import.status.success(), "{}", import.output);
        assert_equal(&node, &copy);
        check(&mut copy.connect(), "JSON.SET large $.items[7].n 0 => OK\nBF.ADD seen dan => 1");
        let (code, said) = comparison(&node, &copy);
        assert!(code == Some(1) && said.matches("differs in its content").count() == 2, "{said}");
    }
}

/// An address at which a node passes for a Redis with its modules: an export refuses to write into GridKV.
fn disguised(node: &Node) -> SocketAddr {
    let (listener, address) = (TcpListener::bind("127.0.0.1:0").unwrap(), node.resp);
    let own = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let Ok(mut server) = TcpStream::connect(address) else { return };
            let (mut requests, mut to_server) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut requests, &mut to_server));
            std::thread::spawn(move || {
                for line in BufReader::new(&mut server).split(b'\n') {
                    let mut line = line?;
                    if line.starts_with(b"gridkv_version:") {
                        line[0] = b'_';
                    }
                    client.write_all(&[&line[..], b"\n"].concat())?;
                }
                std::io::Result::Ok(())
            });
        }
    });
    own
}

#[test]
fn the_feed_has_the_text_of_a_small_document_and_an_export_follows_all() {
    let (node, target) = (Node::with_cores(2), Node::with_cores(1));
    let client = &mut node.connect();
    fill(client);
    let cursor = flat(&ask(client, "CHANGES $").elements()[0]);
    check(client, "JSON.SET small $ [true] => OK\nJSON.SET large $.items[0].n 5 => OK");
    let changes = flat(&ask(client, &format!("CHANGES {cursor}")).elements()[2]);
    assert!(changes.contains("json [true]") && changes.contains("opaque") && changes.len() < 300, "{changes}");

    let addresses = ["export", "--follow", "--from", &node.resp.to_string(), "--into", &disguised(&target).to_string()];
    let _exporter = Node::spawn(node_command(&addresses));
    until("the copy has come", || (ask(&mut target.connect(), "EXISTS small large seen").integer() == 3).then_some(()));
    check(
        client,
        "JSON.ARRAPPEND small $ 1 => 2\nJSON.DEL large $.items[2999] => 1\nBF.ADD seen eve => 1\nPERSIST small => 1",
    );
    until("the changes have come", || (comparison(&node, &target).0 == Some(0)).then_some(()));
    check(&mut target.connect(), "JSON.GET small => [true,1]\nTTL small => -1\nBF.EXISTS seen eve => 1");
}

#[test]
fn several_documents_change_as_one_step_on_cores_and_in_a_cluster() {
    let (node, cluster) = (Node::with_cores(3), Cluster::with_cores([2, 1, 2], &[]));
    for (writer, reader) in [(&node, &node), (&cluster.nodes[0], &cluster.nodes[1])] {
        check(
            &mut writer.connect(),
            r#"JSON.MSET a $ {"n":1} b $ {"n":2} c $ {"n":3} => OK
            JSON.MSET a $.n 9 new $.n 9 =~ ERR
            MULTI => OK
            JSON.NUMINCRBY b $.n 10 => QUEUED
            BF.ADD seen x => QUEUED
            JSON.MGET a b none $.n => QUEUED
            EXEC => [12] 1 [1] [12] nil
            EVAL return(redis.call('JSON.MERGE',KEYS[1],'$',redis.call('JSON.GET',KEYS[2]))) 2 c b => OK
            EVAL redis.call('JSON.CLEAR','a');redis.call('BF.ADD','seen','y');('x'):rep(2^30) 2 a seen =~ nothing was"#,
        );
        check(&mut reader.connect(), "JSON.MGET a b c new $.n => [1] [12] [12] nil\nBF.MEXISTS seen x y => 1 0");
        let modules = ask(&mut reader.connect(), "MODULE LIST");
        assert_eq!(Vec::from_iter(modules.elements().iter().map(|it| flat(&it.elements()[1]))), MODULES);
        check(&mut reader.connect(), "INFO modules =~ module:name=search,");
    }
}
