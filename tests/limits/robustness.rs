//! Tests a node against bad clients (malformed input, floods, stalls, lost connections), signals at bad moments,
//! and an environment where it cannot start. In every case the node answers or refuses with one clear line, keeps
//! its memory bounded, and goes on serving other clients.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::support::resp::{Client, Reply, encode};
use crate::support::{self, Node, PATIENCE, RaiseOnDrop, Scratch, refused, until};

const MIB: u64 = 1 << 20;

// ---- starting ----------------------------------------------------------------------------------------------------

/// A refusal is an exit code and a readable line, never a panic or a stack trace.
fn assert_plain(refusal: &support::Refusal, words: &[&str]) {
    assert!(!refusal.status.success(), "it should have refused:\n{}", refusal.output);
    let text = refusal.output.to_lowercase();
    for word in words {
        assert!(text.contains(&word.to_lowercase()), "no {word:?} in:\n{}", refusal.output);
    }
    assert!(!text.contains("panicked"), "{}", refusal.output);
    let lines = refusal.output.lines().filter(|line| !line.trim().is_empty()).count();
    assert!((1..=12).contains(&lines), "one error and a hint, not {lines} lines:\n{}", refusal.output);
}

#[test]
fn a_port_that_is_taken_is_named() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("an address").to_string();
    let http = support::free_address().to_string();
    assert_plain(&refused(&["--listen", &address, "--http", &http, "--cores", "1"]), &[&address, "in use"]);
    assert_plain(&refused(&["--listen", &http, "--http", &address, "--cores", "1"]), &[&address, "in use"]);
}

/// The reset comes while the node has not read all that is before it.
#[test]
fn a_client_that_is_reset_within_a_long_request_loses_its_place() {
    let (node, request) = (Node::with_cores(1), encode(&["SET", "k", &"v".repeat(8 << 20)]));
    let mut other = node.connect();
    for _ in 0..20 {
        let mut socket = TcpStream::connect(node.resp).unwrap();
        socket.write_all(&request[..request.len() - 10]).unwrap();
        socket2::SockRef::from(&socket).set_linger(Some(Duration::ZERO)).unwrap();
    }
    let is_alone = |info: Reply| String::from_utf8_lossy(info.bytes()).contains("connected_clients:1\r");
    until("the clients are gone", || is_alone(other.call(&["INFO", "clients"])).then_some(()));
}

#[test]
fn two_nodes_on_one_port_do_not_share_it_by_accident() {
    let node = Node::with_cores(1);
    let http = support::free_address().to_string();
    let refusal = refused(&["--listen", &node.resp.to_string(), "--http", &http, "--cores", "1"]);
    assert_plain(&refusal, &[&node.resp.to_string(), "in use"]);
}

/// Resources that a test holds until it drops them.
type Held = Box<dyn std::any::Any>;
/// A function that takes a resource, the flags that make the node need it, and its name in the log.
type Case<'a> = (&'a dyn Fn() -> Held, &'a [&'a str], &'a str);

/// A node that was killed and restarted at once used to refuse: the kernel keeps the sockets of an io_uring for
/// some 10 ms after the process is gone, and all its open files while it frees its memory.
#[test]
fn a_node_waits_for_what_a_process_that_ends_still_holds() {
    let held = support::free_peer_address();
    let scratch = Scratch::new("held");
    let directory = scratch.join("node");
    let dir = directory.to_str().expect("a plain path");
    let address = held.to_string();
    let peer = support::free_peer_address().to_string();
    let tcp = || -> Held { Box::new(TcpListener::bind(held).expect("a free port")) };
    let udp = || -> Held { Box::new(UdpSocket::bind(held).expect("a free port")) };
    let lock = |path: &str| -> Held {
        let path = directory.join(path);
        std::fs::create_dir_all(path.parent().expect("a file has a directory")).expect("a directory in target/tmp");
        let file = std::fs::File::create(path).expect("a file in target/tmp");
        file.lock().expect("nobody else has it");
        Box::new(file)
    };
    let file = ["--backend", "file", "--peer-listen", "none", "--dir", dir];
    let (locked, data_locked) = (|| lock("LOCK"), || lock("data/LOCK"));
    let clients = ["--listen", &address, "--http", "none", "--peer-listen", "none"];
    let http = ["--listen", "127.0.0.1:0", "--http", &address, "--peer-listen", "none"];
    let peers = ["--listen", "127.0.0.1:0", "--http", "none", "--peer-listen", &address];
    let identity = ["--listen", "127.0.0.1:0", "--http", "none", "--peer-listen", &peer, "--dir", dir];
    let data = [&["--listen", "127.0.0.1:0", "--http", "none"][..], &file].concat();
    let cases: [Case<'_>; 6] = [
        (&tcp, &clients, &address),
        (&tcp, &http, &address),
        (&tcp, &peers, &address),
        (&udp, &peers, &address),
        (&locked, &identity, dir),
        (&data_locked, &data, dir),
    ];
    for (hold, flags, what) in cases {
        let holder = hold();
        let mut node = Node::launch(&[flags, &["--cores", "1", "--shards", "32"]].concat());
        let waits = |line: &str| line.contains("waiting") && line.contains(what);
        until("the node says what it waits for", || node.output().lines().any(waits).then_some(()));
        drop(holder);
        until("the node is ready", || node.output().contains("ready").then_some(()));
        assert_eq!(node.output().lines().filter(|line| waits(line)).count(), 1, "said once");
        node.signal(libc::SIGTERM);
        assert!(node.wait().success());
    }
}

/// Each core once locked 6 MiB. With more than two cores, or two nodes of one user, that exceeded the usual limit
/// of 8 MiB, and the executor logged five lines at each start.
#[test]
fn a_core_locks_little_memory_and_a_start_is_a_few_lines() {
    let node = Node::with_cores(2);
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("the node runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmPin:")).expect("VmPin in /proc/<pid>/status");
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().expect("a number");
    assert!(kib <= 2 * 256, "{kib} KiB of locked memory");
    let output = node.output();
    assert!(output.lines().count() <= 4 && output.lines().all(|line| line.contains("INFO")), "{output}");
}

#[test]
fn a_core_that_does_not_exist_is_named() {
    let (resp, http) = (support::free_address().to_string(), support::free_address().to_string());
    assert_plain(&refused(&["--listen", &resp, "--http", &http, "--cores", "0,1999"]), &["1999", "core"]);
}

#[test]
fn options_that_make_no_sense_are_named() {
    assert_plain(&refused(&["--shards", "100"]), &["100"]);
    assert_plain(&refused(&["--port", "6379"]), &["--port", "`--listen`", "127.0.0.1:7379"]);
    assert_plain(&refused(&["--listen", "6379"]), &["6379", "127.0.0.1:6379"]);
    assert_plain(&refused(&["redis.conf"]), &["a redis.conf is not read", "`--config redis.conf`"]);
    assert_plain(&refused(&["--maxmem=1gb"]), &["--maxmem", "`--maxmemory`"]);
    assert_plain(&refused(&["--backend", "abacus"]), &["abacus"]);
    assert_plain(&refused(&["--maxmemory", "lots"]), &["lots"]);
    assert_plain(&refused(&["--listen", "not an address"]), &["not an address"]);
    assert_plain(&refused(&["--config", "/nonexistent/gridkv.toml"]), &["/nonexistent/gridkv.toml"]);
}

#[test]
fn a_configuration_file_with_an_unknown_word_is_refused() {
    let scratch = Scratch::new("unknown-word");
    let path = scratch.join("unknown-word.toml");
    std::fs::write(&path, "lissten = \"127.0.0.1:1\"\n").expect("a file in target/tmp");
    assert_plain(&refused(&["--config", path.to_str().expect("a plain path")]), &["lissten"]);
    std::fs::write(&path, "listen = = 3\n").expect("a file in target/tmp");
    assert_plain(&refused(&["--config", path.to_str().expect("a plain path")]), &["unknown-word.toml"]);
}

// ---- stopping ----------------------------------------------------------------------------------------------------

#[test]
fn sigterm_and_sigint_stop_an_idle_node_with_success() {
    for signal in [libc::SIGTERM, libc::SIGINT] {
        let mut node = Node::with_cores(2);
        let mut client = node.connect();
        assert_eq!(client.call(&["SET", "k", "v"]), Reply::ok());
        node.signal(signal);
        let status = node.wait();
        assert_eq!(status.code(), Some(0), "{status}:\n{}", node.output());
        assert_eq!(client.try_receive(), None, "the connection was closed");
    }
}

/// Clients are busy when the signal arrives: each gets only whole replies before the end, and the node ends with 0.
/// `timeout` signals a process and then its group, and a terminal may do the same: the second signal once ended a node
/// that was about to stop.
#[test]
fn one_order_to_stop_may_come_as_two_signals() {
    let mut node = Node::with_cores(1);
    node.signal(libc::SIGTERM);
    node.signal(libc::SIGINT);
    let status = node.wait();
    assert!(status.success(), "{status}, {}", node.output());
}

#[test]
fn sigterm_under_load_cuts_no_reply_in_half() {
    let mut node = Node::with_cores(2);
    let replies = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for worker in 0..8 {
            let (replies, mut client) = (&replies, node.connect());
            scope.spawn(move || {
                for round in 0.. {
                    let batch: Vec<u8> = (0..32)
                        .flat_map(|n| encode(&["SET".into(), format!("k{worker}:{n}"), format!("{round:0>100}")]))
                        .collect();
                    if client.socket().write_all(&batch).is_err() {
                        return;
                    }
                    for _ in 0..32 {
                        match client.try_receive() {
                            Some(reply) => assert_eq!(reply, Reply::ok()),
                            None => return,
                        }
                        replies.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
        until("the load flows", || (replies.load(Ordering::Relaxed) > 5_000).then_some(()));
        node.signal(libc::SIGTERM);
        let status = node.wait();
        assert_eq!(status.code(), Some(0), "{status}:\n{}", node.output());
    });
}

#[test]
fn shutdown_as_a_command_stops_the_node() {
    let mut node = Node::with_cores(2);
    let mut client = node.connect();
    client.send_raw(&encode(&["SHUTDOWN", "NOSAVE"]));
    assert_eq!(node.wait().code(), Some(0));
    assert_eq!(client.try_receive(), None);
}

// ---- malformed bytes ---------------------------------------------------------------------------------------------

/// Redis sends these error texts and then closes the connection.
#[test]
fn protocol_errors_have_redis_texts() {
    let mut node = Node::with_cores(1);
    for (bytes, text) in [
        (&b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$2000000000\r\n"[..], "Protocol error: invalid bulk length"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$-10\r\n", "Protocol error: invalid bulk length"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\nfooz\r\n", "Protocol error: expected '$', got 'f'"),
        (b"*20000000000\r\n", "Protocol error: invalid multibulk length"),
        (b"*x\r\n", "Protocol error: invalid multibulk length"),
        (b"SET \"unbalanced\r\n", "Protocol error: unbalanced quotes in request"),
    ] {
        let mut client = node.connect();
        client.send_raw(bytes);
        assert_eq!(client.receive(), Reply::Error(format!("ERR {text}")), "{}", bytes.escape_ascii());
        assert_eq!(client.try_receive(), None, "closed after {}", bytes.escape_ascii());
    }
    node.assert_well();
}

/// Found in use: the connection was reset while the client was still writing, so it never saw the reason.
#[test]
fn who_sends_too_long_a_value_reads_the_limit() {
    let mut node = Node::start(&["--cores", "1", "--max-value", "1mb"]);
    let limit = (1 << 20).to_string();
    let mut client = node.connect();
    let shown = client.call(&["CONFIG", "GET", "proto-max-bulk-len"]);
    assert_eq!(shown, Reply::Array(vec![Reply::bulk("proto-max-bulk-len"), Reply::bulk(&limit)]));
    // More than the buffers of both sockets can hold.
    client
        .socket()
        .write_all(&encode(&["SET", "k", &"v".repeat(64 << 20)]))
        .expect("the node takes what it was told of");
    let Reply::Error(text) = client.receive() else { panic!("no error") };
    assert!(text.starts_with("ERR Protocol error: invalid bulk length") && text.contains(&limit), "{text}");
    assert_eq!(client.try_receive(), None, "closed");
    assert!(node.output().lines().any(|line| line.contains("invalid bulk length") && line.contains(&limit)));

    // If a client announces a long value and then sends nothing, the node does not wait for it.
    let mut silent = node.connect();
    silent.send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2000000\r\n");
    assert!(matches!(silent.receive(), Reply::Error(_)));
    assert_eq!(silent.try_receive(), None, "closed");
    node.assert_well();
}

/// Found in use: any web page could send commands to a node on its reader's machine, with a form that posts to the
/// node's port.
#[test]
fn another_protocol_runs_nothing_on_any_port() {
    let peers = support::free_peer_address();
    let mut node = Node::start(&["--cores", "1", "--peer-listen", &peers.to_string()]);
    const COMMANDS: &str = "SET hacked yes\r\n*3\r\n$3\r\nSET\r\n$6\r\nhacked\r\n$3\r\nyes\r\n";
    const HEADERS: &str = "Host: rebound.example:7379\r\nContent-Type: text/plain\r\nContent-Length: 99\r\n\r\n";
    for port in [node.resp, node.http, peers] {
        for first in [
            "POST / HTTP/1.1\r\n",
            "GET / HTTP/1.1\r\n",
            "PUT /x HTTP/1.1\r\n",
            "OPTIONS * HTTP/1.1\r\n",
            "CONNECT a:1 HTTP/1.1\r\n",
            "SET /hacked HTTP/1.1\r\n",
            "EHLO mail.example\r\n",
            "\x16\x03\x01\x02\x00\x01\x00\r\n",
            "\0\0\0\r\n",
        ] {
            // Send it in one piece, and also with a pause after the head.
            for pause in [false, true] {
                let mut stream = TcpStream::connect(port).expect("a connection");
                stream.set_read_timeout(Some(PATIENCE)).expect("an option of a socket");
                let _ = match pause {
                    false => stream.write_all(format!("{first}{HEADERS}{COMMANDS}").as_bytes()),
                    true => stream.write_all(format!("{first}{HEADERS}").as_bytes()).and_then(|()| {
                        let _ = stream.read(&mut [0; 1000]);
                        stream.write_all(COMMANDS.as_bytes())
                    }),
                };
                let mut said = Vec::new();
                match stream.read_to_end(&mut said) {
                    Ok(_) => {}
                    Err(error) => {
                        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{port} stays open after {first:?}")
                    }
                }
                assert!(!said.windows(5).any(|said| said == b"+OK\r\n"), "{}", said.escape_ascii());
            }
        }
    }
    assert_eq!(node.connect().call(&["EXISTS", "hacked", "/hacked"]), Reply::Integer(0));
    let lines = node.output().lines().filter(|line| line.contains("does not belong on this port")).count();
    assert!((1..=12).contains(&lines), "{lines} lines for 51 connections");
    node.assert_well();
}

#[test]
fn the_log_tells_of_another_protocol_whatever_its_port() {
    for port in 0..3 {
        let peers = support::free_peer_address();
        let node = Node::start(&["--cores", "1", "--peer-listen", &peers.to_string()]);
        let mut stream = TcpStream::connect([node.resp, node.http, peers][port]).expect("a connection");
        let bytes: &[u8] = if port == 1 { &encode(&["PING"]) } else { b"POST / HTTP/1.1\r\nHost: x\r\n\r\n" };
        stream.write_all(bytes).expect("it is taken");
        let from = stream.local_addr().expect("an address").to_string();
        until("the log names the port's visitor", || {
            let is_told = |line: &str| line.contains("does not belong on this port") && line.contains(&from);
            node.output().lines().any(is_told).then_some(())
        });
    }
}

/// A person who types a wrong command gets an error and can go on.
#[test]
fn who_types_may_mistype() {
    let node = Node::with_cores(1);
    let mut client = node.connect();
    client.send_raw(b"PING\r\n");
    assert_eq!(client.receive(), Reply::Simple("PONG".into()));
    for (line, prefix) in [
        ("SETT a b\r\n", "ERR unknown command 'SETT'"),
        ("SET a\r\n", "ERR wrong number"),
        ("failover\n", "ERR 'failover'"),
    ] {
        client.send_raw(line.as_bytes());
        assert!(matches!(client.receive(), Reply::Error(text) if text.starts_with(prefix)), "{line}");
    }
    client.send_raw(b"SET a \"GET / HTTP/1.1\"\r\nGET a\r\n");
    assert_eq!((client.receive(), client.receive()), (Reply::ok(), Reply::bulk("GET / HTTP/1.1")));
}

#[test]
fn empty_requests_are_ignored() {
    let node = Node::with_cores(1);
    let mut client = node.connect();
    client.send_raw(b"\r\n\r\n*0\r\n*-1\r\n   \r\nPING\r\n");
    assert_eq!(client.receive(), Reply::Simple("PONG".into()));
}

/// A line without an end is cut off at a limit, long before memory becomes a problem.
#[test]
fn an_endless_line_is_cut_off() {
    let mut node = Node::with_cores(1);
    for first in *b"a*$" {
        let mut client = node.connect();
        client.socket().set_write_timeout(Some(Duration::from_secs(20))).expect("an option of a socket");
        let line = vec![first; 64 * 1024];
        let started = Instant::now();
        let mut sent = 0_u64;
        while client.socket().write_all(&line).is_ok() {
            sent += line.len() as u64;
            assert!(sent < 512 * MIB && started.elapsed() < PATIENCE, "the node swallowed {sent} bytes of one line");
        }
        let said = String::from_utf8_lossy(&client.drain()).into_owned();
        assert!(said.is_empty() || said.starts_with("-ERR"), "{said}");
    }
    node.assert_well();
}

/// Sends random bytes, randomly cut requests, and requests with one changed byte.
#[test]
fn noise_hurts_nobody() {
    let mut node = Node::with_cores(2);
    let mut state = 0x5eed_u64;
    let mut next = move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    let good: Vec<u8> = (0..20).flat_map(|n| encode(&["SET".to_owned(), format!("k{n}"), "v".repeat(n * 7)])).collect();
    for round in 0..400 {
        let mut bytes: Vec<u8> = match round % 3 {
            0 => (0..next() % 3000).map(|_| next() as u8).collect(),
            1 => good[..(next() as usize) % good.len()].to_vec(),
            _ => good.clone(),
        };
        if round % 3 == 2 {
            for _ in 0..=next() % 3 {
                let at = (next() as usize) % bytes.len();
                bytes[at] = next() as u8;
            }
        }
        let mut client = node.connect();
        // The node may close the connection early.
        let _ = client.socket().write_all(&bytes);
        let _ = client.socket().shutdown(Shutdown::Write);
        client.drain();
    }
    node.assert_well();
}

/// One byte per packet is slow, but not wrong.
#[test]
fn requests_may_come_byte_by_byte() {
    let node = Node::with_cores(2);
    let mut client = node.connect();
    for byte in encode(&["SET", "key", "a value\r\nwith a line break"]).into_iter().chain(*b"GET key\r\n") {
        client.send_raw(&[byte]);
    }
    assert_eq!(client.receive(), Reply::ok());
    assert_eq!(client.receive(), Reply::bulk("a value\r\nwith a line break"));
}

// ---- clients that flood, stall or vanish -------------------------------------------------------------------------

/// Sends requests without reading replies until the node accepts no more. Returns how many were sent.
fn ask_until_blocked(stream: &mut TcpStream, request: &[u8]) -> u64 {
    stream.set_nonblocking(true).expect("an option of a socket");
    let batch = request.repeat((64 * 1024 / request.len()).max(1));
    let mut sent = 0_u64;
    let mut stalled_since = Instant::now();
    while sent < 256 * MIB {
        match stream.write(&batch[(sent as usize) % request.len()..]) {
            Ok(0) => break,
            Ok(count) => {
                sent += count as u64;
                stalled_since = Instant::now();
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                if stalled_since.elapsed() > Duration::from_secs(2) {
                    break;
                }
                std::thread::sleep(Duration::from_millis(5));
            }
            // The node may also close the connection.
            Err(_) => break,
        }
    }
    sent / request.len() as u64
}

/// A client that never reads costs limited memory, because the node stops reading from it.
#[test]
fn a_client_that_never_reads_costs_bounded_memory() {
    let cores = support::cpus().min(2).to_string();
    let mut node = Node::start(&["--cores", &cores, "--client-output-buffer-limit", "8mb"]);
    let mut client = node.connect();
    for n in 0..8 {
        assert_eq!(client.call(&[b"SET".as_slice(), format!("big{n}").as_bytes(), &vec![b'x'; 1 << 20]]), Reply::ok());
    }
    let before = node.resident_bytes();
    let mut lazy: Vec<TcpStream> = (0..8).map(|_| TcpStream::connect(node.resp).expect("a connection")).collect();
    let asked: u64 = lazy
        .iter_mut()
        .enumerate()
        .map(|(n, stream)| ask_until_blocked(stream, &encode(&["GET".to_owned(), format!("big{n}")])))
        .sum();
    let grown = node.resident_bytes().saturating_sub(before);
    println!("{asked} replies of 1 MiB were asked for and not read; the node grew by {} MiB", grown / MIB);
    assert!(asked > 1_000, "the node should take some requests before it stops: {asked}");
    assert!(grown < 512 * MIB, "grew by {} MiB for 8 clients that never read", grown / MIB);
    node.assert_well();
    drop(lazy);
    until("the memory of closed connections comes back", || (node.resident_bytes() < before + 256 * MIB).then_some(()));
}

/// Sends everything before it reads anything, as redis-py's `pipeline(transaction=False)` does.
fn write_all_first(client: &mut Client, bytes: &[u8]) {
    client.socket().set_write_timeout(Some(PATIENCE)).expect("an option of a socket");
    client.send_raw(bytes);
}

/// Found in use: the node stopped reading while replies waited, the client did not read while it wrote, and both
/// waited for ever.
#[test]
fn a_client_may_write_all_its_requests_before_it_reads() {
    const COUNT: usize = 400_000;
    for cores in [1, 2] {
        let mut node = Node::with_cores(cores);
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let _stop = RaiseOnDrop(&stop);
            let (stop, mut good) = (&stop, node.connect());
            scope.spawn(move || {
                let value = "g".repeat(50_000);
                while !stop.load(Ordering::Relaxed) {
                    let asked = Instant::now();
                    assert_eq!(good.call(&["SET", "good", &value]), Reply::ok());
                    assert_eq!(good.call(&["GET", "good"]), Reply::bulk(&value));
                    assert!(asked.elapsed() < Duration::from_secs(5), "a good client waits for a greedy one");
                }
            });
            let mut client = node.connect();
            for n in 0..100 {
                assert_eq!(client.call(&["SET".to_owned(), format!("k{n}"), format!("{n:0>100}")]), Reply::ok());
            }
            // Small requests with larger replies.
            let gets: Vec<u8> = (0..COUNT).flat_map(|n| encode(&["GET".to_owned(), format!("k{}", n % 100)])).collect();
            write_all_first(&mut client, &gets);
            for n in 0..COUNT {
                assert_eq!(client.receive(), Reply::bulk(format!("{:0>100}", n % 100)), "reply {n}");
            }
            // Large requests with small replies: far more bytes than a client may make us hold.
            let sets = encode(&["SET".to_owned(), "large".into(), "v".repeat(1000)]).repeat(COUNT / 2);
            write_all_first(&mut client, &sets);
            (0..COUNT / 2).for_each(|n| assert_eq!(client.receive(), Reply::ok(), "reply {n}"));
            // Mix in commands that several cores or the whole node must answer.
            let mixed: Vec<u8> = (0..COUNT / 20)
                .flat_map(|n| {
                    [encode(&["MGET", "k1", "k2", "k3", "k4"]), encode(&["GET", "k5"]), encode(&["TIME"])][n % 3]
                        .clone()
                })
                .collect();
            write_all_first(&mut client, &mixed);
            (0..COUNT / 20).for_each(|n| assert!(!client.receive().is_error(), "reply {n}"));
        });
        node.assert_well();
    }
}

/// A client over the limit that does not read is disconnected, and the log names the setting. Others notice nothing.
#[test]
fn a_client_that_holds_too_much_and_never_reads_is_closed_with_a_reason() {
    for (flags, setting) in [
        (["--client-output-buffer-limit", "1mb"], "client_output_buffer_limit"),
        (["--maxmemory-clients", "4mb"], "maxmemory_clients"),
    ] {
        let mut node = Node::start(&[&["--cores", "1"][..], &flags].concat());
        let mut good = node.connect();
        assert_eq!(good.call(&["SET", "k", &"v".repeat(1000)]), Reply::ok());
        let greedy = node.connect();
        greedy.socket().set_write_timeout(Some(PATIENCE)).expect("an option of a socket");
        let mut writer = greedy.socket().try_clone().expect("a copy");
        let writing = std::thread::spawn(move || {
            let batch = encode(&["GET", "k"]).repeat(10_000);
            while writer.write_all(&batch).is_ok() {}
        });
        until("the log names the setting", || {
            let asked = Instant::now();
            assert_eq!(good.call(&["STRLEN", "k"]), Reply::Integer(1000));
            assert!(asked.elapsed() < Duration::from_secs(5), "a good client waits for a greedy one");
            node.output().lines().any(|line| line.contains("does not read") && line.contains(setting)).then_some(())
        });
        writing.join().expect("it sees the end of the connection");
        drop(greedy);
        node.assert_well();
    }
}

/// A client that reads late gets everything, in order.
#[test]
fn a_client_that_reads_late_gets_every_reply_in_order() {
    const ASKED: usize = 4_000;
    let node = Node::with_cores(2);
    let mut client = node.connect();
    for n in 0..50 {
        assert_eq!(client.call(&["SET".to_owned(), format!("k{n}"), format!("{n:0>16384}")]), Reply::ok());
    }
    let mut sender = client.socket().try_clone().expect("a second handle");
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for n in 0..ASKED {
                sender
                    .write_all(&encode(&["GET".to_owned(), format!("k{}", n % 50)]))
                    .expect("the node takes requests again");
            }
        });
        // The client starts to read only now; most requests wait in the node or in the sockets.
        until("the other clients are served meanwhile", || {
            (node.connect().call(&["PING"]) == Reply::Simple("PONG".into())).then_some(())
        });
        for n in 0..ASKED {
            assert_eq!(client.receive(), Reply::bulk(format!("{:0>16384}", n % 50)), "reply {n}");
        }
    });
}

/// One huge pipeline over all cores, whose replies are read at the end.
#[test]
fn a_pipeline_of_a_hundred_thousand_is_answered_in_order() {
    const COUNT: usize = 100_000;
    let node = Node::with_cores(2);
    let mut client = node.connect();
    let mut sender = client.socket().try_clone().expect("a second handle");
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let bytes: Vec<u8> =
                (0..COUNT).flat_map(|n| encode(&["INCRBY".to_owned(), format!("k{}", n % 997), "1".into()])).collect();
            sender.write_all(&bytes).expect("the node takes it");
        });
        for n in 0..COUNT {
            assert_eq!(client.receive(), Reply::Integer((n / 997) as i64 + 1), "reply {n}");
        }
    });
}

/// Lets this test process hold thousands of sockets.
fn raise_file_limit() -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls get a pointer to a whole rlimit that lives on this stack frame.
    unsafe {
        assert_eq!(libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit), 0);
        limit.rlim_cur = limit.rlim_max;
        assert_eq!(libc::setrlimit(libc::RLIMIT_NOFILE, &limit), 0);
    }
    limit.rlim_cur
}

/// A client that does not read its replies can still be killed.
#[test]
fn a_client_that_never_reads_can_be_killed() {
    let mut node = Node::with_cores(2);
    let mut client = node.connect();
    assert_eq!(client.call(&[b"SET".as_slice(), b"big", &vec![b'x'; 1 << 20]]), Reply::ok());
    let mut lazy = node.connect();
    let id = lazy.call(&["CLIENT", "ID"]).integer();
    ask_until_blocked(&mut lazy.socket().try_clone().expect("a copy"), &encode(&["GET", "big"]));
    assert_eq!(client.call(&["CLIENT", "KILL", "ID", &id.to_string()]), Reply::Integer(1));
    until("the client is gone", || {
        let listed = String::from_utf8_lossy(client.call(&["CLIENT", "LIST"]).bytes()).into_owned();
        (!listed.lines().any(|line| line.starts_with(&format!("id={id} ")))).then_some(())
    });
    node.assert_well();
}

/// An HTTP client that never reads its replies costs limited memory.
#[test]
fn an_http_client_that_never_reads_costs_bounded_memory() {
    let mut node = Node::with_cores(1);
    let before = node.resident_bytes();
    let mut lazy = TcpStream::connect(node.http).expect("a connection");
    ask_until_blocked(&mut lazy, b"GET /nothing HTTP/1.1\r\nHost: x\r\n\r\n");
    let grown = node.resident_bytes().saturating_sub(before);
    assert!(grown < 32 * MIB, "grew by {} MiB", grown / MIB);
    node.assert_well();
}

/// Thousands of connections at once are all served, and leave nothing behind.
#[test]
fn thousands_of_connections_come_and_go() {
    let count = (raise_file_limit() / 2).min(3_000) as usize;
    let mut node = Node::with_cores(2);
    let idle = node.open_files();
    for round in 0..2 {
        let mut clients: Vec<Client> = (0..count).map(|_| node.connect()).collect();
        for (n, client) in clients.iter_mut().enumerate() {
            client.send_raw(&encode(&["SET".to_owned(), format!("k{n}"), format!("{round}")]));
        }
        for client in &mut clients {
            assert_eq!(client.receive(), Reply::ok());
        }
        drop(clients);
        until("the node has closed what its clients closed", || (node.open_files() <= idle + 20).then_some(()));
    }
    node.assert_well();
}

/// Connections that are closed at once, some in the middle of a request, some before the reply is read.
#[test]
fn connections_that_vanish_leak_nothing() {
    let mut node = Node::with_cores(2);
    let mut client = node.connect();
    assert_eq!(client.call(&[b"SET".as_slice(), b"big", &vec![0; 200_000]]), Reply::ok());
    let churn = |rounds: usize| {
        for n in 0..rounds {
            let mut stream = TcpStream::connect(node.resp).expect("a connection");
            let _ = match n % 4 {
                0 => Ok(()),
                1 => stream.write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\nonly a part"),
                2 => stream.write_all(&encode(&["GET", "big"]).repeat(20)),
                _ => stream.write_all(&encode(&["MGET", "a", "b", "big", "c", "d"])),
            };
        }
    };
    churn(1_000);
    let files = node.open_files();
    // The allocator keeps the memory of the largest burst, so one round may cost memory. A leak would cost some in
    // every round.
    let mut memory = node.resident_bytes();
    let settled = (0..10).any(|_| {
        churn(2_000);
        until("the files of vanished connections are closed", || (node.open_files() <= files + 20).then_some(()));
        let before = std::mem::replace(&mut memory, node.resident_bytes());
        memory < before + 16 * MIB
    });
    assert!(settled, "every one of ten rounds of 2000 vanishing connections cost 16 MiB or more");
    node.assert_well();
}

/// Half a request must not block other clients, however many clients send one.
#[test]
fn half_requests_do_not_block_others() {
    let mut node = Node::with_cores(1);
    let stuck: Vec<TcpStream> = (0..200)
        .map(|_| {
            let mut stream = TcpStream::connect(node.resp).expect("a connection");
            stream.write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5000000\r\nabc").expect("the node takes it");
            stream
        })
        .collect();
    let mut client = node.connect();
    for n in 0..1_000 {
        assert_eq!(client.call(&["INCR", "n"]), Reply::Integer(n + 1));
    }
    // Memory for announced bytes is not reserved before they arrive.
    assert!(node.resident_bytes() < 600 * MIB, "{} MiB", node.resident_bytes() / MIB);
    drop(stuck);
    node.assert_well();
}

// ---- limits ------------------------------------------------------------------------------------------------------

#[test]
fn connections_beyond_the_limit_are_told_so() {
    let node = Node::start(&["--cores", "1", "--max-connections", "10"]);
    let mut kept = Vec::new();
    let refusal = until("a connection is refused", || {
        let mut client = node.connect();
        client.send_raw(&encode(&["PING"]));
        match client.try_receive() {
            Some(Reply::Simple(_)) => {
                kept.push(client);
                assert!(kept.len() <= 10, "more than the limit were served");
                None
            }
            other => Some(other),
        }
    });
    assert_eq!(refusal, Some(Reply::Error("ERR max number of clients reached".into())));
    assert!(kept.len() >= 8, "only {} were served", kept.len());
    assert_eq!(node.http_get("/healthz").map(|(status, _)| status), Some(200), "a probe finds a healthy node");
    drop(kept);
    until("there is room again", || {
        let mut client = node.connect();
        client.send_raw(&encode(&["PING"]));
        (client.try_receive() == Some(Reply::Simple("PONG".into()))).then_some(())
    });
}

/// Idle HTTP connections take no client's place and make room for each other, so a probe is served.
#[test]
fn connections_of_http_are_no_clients() {
    let node = Node::start(&["--cores", "1", "--max-connections", "10"]);
    let idle: Vec<TcpStream> = (0..200).map(|_| TcpStream::connect(node.http).expect("a connection")).collect();
    // There may be fewer places than this until the first connections are closed.
    until("a probe is served", || (node.http_get("/healthz")?.0 == 200).then_some(()));
    let mut clients: Vec<Client> = (0..10).map(|_| node.connect()).collect();
    for client in &mut clients {
        assert_eq!(client.call(&["PING"]), Reply::Simple("PONG".into()));
    }
    // The connection that was idle for longest is closed, not the newest.
    let (mut first, mut last) = (&idle[0], TcpStream::connect(node.http).expect("a connection"));
    first.set_read_timeout(Some(Duration::from_secs(20))).expect("an option of a socket");
    assert_eq!(first.read(&mut [0]).expect("the end of the stream"), 0);
    last.write_all(b"GET /healthz HTTP/1.1\r\nConnection: close\r\n\r\n").expect("it is open");
    let mut text = String::new();
    last.read_to_string(&mut text).expect("an answer");
    assert!(text.starts_with("HTTP/1.1 200 "), "{text}");
}

/// At `maxmemory`, writes are refused with Redis's error text, reads and deletes go on, and freed memory can be
/// used again.
#[test]
fn maxmemory_is_enforced() {
    let mut node = Node::start(
        &["--cores", "2", "--maxmemory", "32mb"]
            .map(|word| if word == "2" && support::cpus() < 2 { "1" } else { word }),
    );
    let mut client = node.connect();
    let value = vec![b'v'; 10_000];
    let mut refused = 0;
    let mut stored = Vec::new();
    for n in 0..10_000 {
        let key = format!("k{n}");
        match client.call(&[b"SET".as_slice(), key.as_bytes(), &value]) {
            Reply::Simple(_) => stored.push(key),
            Reply::Error(text) => {
                assert_eq!(text, "OOM command not allowed when used memory > 'maxmemory'.");
                refused += 1;
            }
            other => panic!("{other:?}"),
        }
    }
    let bytes = stored.len() as u64 * 10_000;
    assert!(refused > 5_000 && (16 * MIB..=34 * MIB).contains(&bytes), "{} MiB stored, {refused} refused", bytes / MIB);
    assert!(node.resident_bytes() < 400 * MIB);
    for key in &stored {
        assert_eq!(client.call(&["STRLEN", key]), Reply::Integer(10_000));
    }
    for key in &stored {
        assert_eq!(client.call(&["DEL", key]), Reply::Integer(1));
    }
    until("room that was made can be used", || {
        (!client.call(&[b"SET".as_slice(), b"again", &value]).is_error()).then_some(())
    });
    node.assert_well();
}

#[test]
fn a_password_is_asked_for() {
    let node = Node::start(&["--cores", "1", "--requirepass", "open sesame"]);
    let mut client = node.connect();
    assert_eq!(client.call(&["GET", "k"]), Reply::Error("NOAUTH Authentication required.".into()));
    assert!(matches!(client.call(&["AUTH", "wrong"]), Reply::Error(text) if text.starts_with("WRONGPASS")));
    assert_eq!(client.call(&["AUTH", "open sesame"]), Reply::ok());
    assert_eq!(client.call(&["SET", "k", "v"]), Reply::ok());
    let mut client = node.connect();
    assert!(matches!(client.call(&["HELLO", "3", "AUTH", "default", "open sesame"]), Reply::Map(_)));
    assert_eq!(client.call(&["GET", "k"]), Reply::bulk("v"));
}

// ---- HTTP --------------------------------------------------------------------------------------------------------

#[test]
fn the_metrics_page_counts_what_was_done() {
    let node = Node::with_cores(2);
    let mut client = node.connect();
    for n in 0..100 {
        assert_eq!(client.call(&["SET".to_owned(), format!("k{n}"), "v".into()]), Reply::ok());
    }
    let (status, body) = node.http_get("/metrics").expect("an answer");
    assert_eq!(status, 200);
    assert!(body.contains("# TYPE") && body.contains("# HELP"), "{body}");
    assert!(body.lines().any(|line| line.starts_with("gridkv_") && !line.starts_with('#')), "{body}");
    assert_eq!(node.http_get("/healthz").expect("an answer").0, 200);
    assert_eq!(node.http_get("/nothing-here").expect("an answer").0, 404);
}

/// The HTTP port is as robust as the RESP port.
#[test]
fn noise_on_the_http_port_hurts_nobody() {
    let mut node = Node::with_cores(1);
    for bytes in [
        &b"\0\xff\r\n\r\n"[..],
        b"GET",
        b"GET /metrics",
        b"POST /metrics HTTP/1.1\r\nContent-Length: 99999999999\r\n\r\n",
        &[b'a'; 200_000],
    ] {
        let mut stream = TcpStream::connect(node.http).expect("a connection");
        stream.set_read_timeout(Some(Duration::from_secs(20))).expect("an option of a socket");
        let _ = stream.write_all(bytes);
        let _ = stream.shutdown(Shutdown::Write);
        let _ = stream.read_to_end(&mut Vec::new());
    }
    let silent: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(node.http).expect("a connection")).collect();
    assert_eq!(node.http_get("/healthz").expect("an answer beside silent connections").0, 200);
    drop(silent);
    node.assert_well();
}

/// While one client floods the node, a second one gets its replies.
#[test]
fn a_flood_does_not_starve_others() {
    let node = Node::with_cores(1);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            let (stop, mut client) = (&stop, node.connect());
            scope.spawn(move || {
                let commands: Vec<Vec<Vec<u8>>> =
                    (0..1_000).map(|n| vec![b"GET".to_vec(), format!("k{n}").into_bytes()]).collect();
                while !stop.load(Ordering::Relaxed) {
                    client.pipeline(&commands);
                }
            });
        }
        // The flood must end with this test in any case, or the scope would wait for ever.
        let _flood = RaiseOnDrop(&stop);
        let mut client = node.connect();
        let mut slowest = Duration::ZERO;
        for n in 0..500 {
            let asked = Instant::now();
            assert_eq!(client.call(&["INCR", "n"]), Reply::Integer(n + 1));
            slowest = slowest.max(asked.elapsed());
        }
        println!("slowest answer beside a flood: {slowest:?}");
        assert!(slowest < Duration::from_secs(5), "{slowest:?}");
    });
}
