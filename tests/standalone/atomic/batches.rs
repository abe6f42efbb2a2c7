//! Scripts in a pipeline act as if each had waited for the reply before it.

use super::{ACCOUNTS, assert_error, words};
use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Node, until};

fn script(text: &str, rest: &str) -> Vec<Vec<u8>> {
    [vec![b"EVAL".to_vec(), text.into()], words(rest)].concat()
}

fn count(client: &mut Client) -> i64 {
    match ask(client, "GET count") {
        Reply::Bulk(digits) => str::from_utf8(&digits).unwrap().parse().unwrap(),
        _ => 0,
    }
}

/// Scripts that stay on a core, hold cores, stray midway, publish, fail or are refused; and other commands.
#[test]
fn a_pipeline_gets_the_replies_of_single_calls() {
    let mut seed = 1_u64;
    let mut draw = |below: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) % below
    };
    let lines = Vec::from_iter((0..1500).map(|n| {
        let (a, b, own) = (n / 7 % 5, draw(5), "redis.call('INCR', KEYS[1])");
        match draw(20) {
            0 => words(&format!("INCR k{b}")),
            1 => script(&format!("{own} error('own')"), &format!("1 k{a}")),
            2 => script("return (", "0"),
            3 => words("EVALSHA none 0"),
            4 => words("EVAL"),
            5 => script("return 1", "1 forbidden"),
            6 => script(&format!("redis.call('PUBLISH', 'news', {own})"), &format!("1 k{a}")),
            7..=9 => script(&format!("return {{{own}, redis.call('INCR', 'k{b}'), {n}}}"), &format!("1 k{a}")),
            10..=13 => script(&format!("return {{{own}, redis.call('INCR', KEYS[2])}}"), &format!("2 k{a} k{b}")),
            _ => script(&format!("return {own}"), &format!("1 k{a}")),
        }
    }));
    let [single, piped] = [1, 100].map(|depth| {
        let node = Node::with_cores(2);
        let client = &mut node.connect();
        assert_eq!(ask(client, "ACL SETUSER default resetkeys ~k*"), Reply::ok());
        Vec::from_iter(lines.chunks(depth).flat_map(|lines| client.pipeline(lines)))
    });
    (0..lines.len()).for_each(|n| assert_eq!(piped[n], single[n], "line {n}"));
}

#[test]
fn a_script_that_is_undone_leaves_its_neighbours_done() {
    let node = Node::with_cores(2);
    let client = &mut node.connect();
    ask(client, "CONFIG SET script-time-limit 50");
    let text = "for _, key in KEYS do redis.call('INCR', key) end while ARGV[1] == 'for-ever' do end";
    for keys in ["1 a", "4 b c d e"] {
        let mut replies = client.pipeline(&["", "for-ever", ""].map(|end| script(text, &format!("{keys} {end}"))));
        assert_error(replies.remove(1), "nothing was done");
    }
    assert_eq!(ask(client, "MGET a b c d e").elements(), ["2"; 5].map(Reply::bulk));
}

/// The replies do not fit into the memory for clients together.
#[test]
fn scripts_wait_for_a_client_that_reads_late() {
    let node = Node::start(&["--cores", "1", "--maxmemory-clients", "32mb"]);
    let (client, other) = (&mut node.connect(), &mut node.connect());
    let line = script("redis.call('INCR', KEYS[1]) return string.rep('x', 3e6)", "1 count");
    client.send_raw(&encode(&line).repeat(16));
    until("the first script", || (count(other) > 0).then_some(()));
    // Each of these takes a turn, in which a script could run.
    (0..100).for_each(|_| assert!(count(other) < 8));
    (0..16).for_each(|_| assert_eq!(client.receive().bytes().len(), 3_000_000));
}

/// Pauses a node amid 16 scripts of the user `ann`. Returns her connection, another one, and how many have run.
fn amid_a_pipeline(node: &Node) -> (Client, Client, i64) {
    let (mut client, mut other) = (node.connect(), node.connect());
    ask(&mut other, "ACL SETUSER ann on >secret ~* +@all");
    assert_eq!(ask(&mut client, "AUTH ann secret"), Reply::ok());
    let line = script("for n = 1, 2e5 do end return redis.call('INCR', KEYS[1])", "1 count");
    client.send_raw(&encode(&line).repeat(16));
    assert_eq!(client.receive(), Reply::Integer(1));
    assert_eq!(ask(&mut other, "CLIENT PAUSE 600000 WRITE"), Reply::ok());
    let done = count(&mut other);
    (2..=done).for_each(|n| assert_eq!(client.receive(), Reply::Integer(n)));
    (client, other, done)
}

#[test]
fn a_pause_stops_a_pipeline_of_scripts_and_a_half_closed_connection_does_not() {
    let node = Node::with_cores(1);
    let (mut client, mut other, done) = amid_a_pipeline(&node);
    (0..20).for_each(|_| assert_eq!(count(&mut other), done));
    ask(&mut other, "CLIENT UNPAUSE");
    client.socket().shutdown(std::net::Shutdown::Write).unwrap();
    (done + 1..=16).for_each(|n| assert_eq!(client.receive(), Reply::Integer(n)));
}

#[test]
fn a_kill_and_changed_rights_reach_the_rest_of_a_pipeline() {
    for order in ["CLIENT KILL USER ann", "ACL DELUSER ann", "ACL SETUSER ann -eval", "ACL SETUSER ann -incr"] {
        let node = Node::with_cores(1);
        let (mut client, mut other, done) = amid_a_pipeline(&node);
        assert!(!ask(&mut other, order).is_error());
        ask(&mut other, "CLIENT UNPAUSE");
        assert!((done..16).map_while(|_| client.try_receive()).all(|reply| reply.is_error()), "{order}");
        assert_eq!(count(&mut other), done, "{order}");
    }
}

#[test]
fn a_node_that_stops_refuses_the_rest_of_a_pipeline() {
    let node = Node::with_cores(1);
    let (mut client, _other, done) = amid_a_pipeline(&node);
    node.signal(libc::SIGTERM);
    (done..16).for_each(|_| assert_error(client.receive(), "nothing was done"));
}

/// It takes more than a connection's time in a turn to pass on the first script, with its many arguments.
#[test]
fn a_slow_turn_does_not_cut_a_batch() {
    let node = Node::with_cores(1);
    let (mut client, mut other) = (node.connect(), node.connect());
    let line = |rest: &str| encode(&script("for n = 1, 2e6 do end return redis.call('INCR', KEYS[1])", rest));
    let pipeline = [line(&format!("1 count{}", " x".repeat(30_000))), line("1 count").repeat(15)].concat();
    assert_eq!(ask(&mut other, "CLIENT PAUSE 600000 WRITE"), Reply::ok());
    client.send_raw(&pipeline);
    until("the node has read it", || {
        let clients = text(&ask(&mut other, "CLIENT LIST"));
        clients.contains(&format!(" qbuf={} ", pipeline.len())).then_some(())
    });
    ask(&mut other, "CLIENT UNPAUSE");
    assert_eq!(client.receive(), Reply::Integer(1));
    assert_eq!(ask(&mut other, "CLIENT PAUSE 600000 WRITE"), Reply::ok());
    let done = count(&mut other);
    node.signal(libc::SIGTERM);
    (2..=done).for_each(|n| assert_eq!(client.receive(), Reply::Integer(n)));
    (done..16).for_each(|_| assert_error(client.receive(), "nothing was done"));
}

#[test]
fn a_script_is_unknown_before_its_eval() {
    let node = Node::with_cores(1);
    let client = &mut node.connect();
    let name = client.call(&["SCRIPT", "LOAD", "return 1"]);
    ask(client, "SCRIPT FLUSH");
    let by_name = words(&format!("EVALSHA {} 0", name.bytes().escape_ascii()));
    let lines = [script("for n = 1, 2e5 do end", "0"), by_name.clone(), script("return 1", "0"), by_name];
    let mut replies = client.pipeline(&lines);
    assert_eq!(replies[3], Reply::Integer(1));
    assert_error(replies.remove(1), "NOSCRIPT");
}

#[test]
fn a_script_behind_a_command_over_two_cores_may_use_all_others() {
    let node = crate::support::Node::start(&["--cores", "4", "--oversubscribe"]);
    let script = "for\tn=1,16\tdo\tredis.call('incr','n'..n)end\treturn\t1";
    let mut client = node.connect();
    for n in 0..8 {
        let lines = [format!("MSETNX a{n} 1 b{n} 1"), format!("EVAL {script} 4 n1 n2 n3 n4")];
        assert_eq!(client.pipeline(&lines.map(|line| super::words(&line))), [Reply::Integer(1), Reply::Integer(1)]);
    }
}

/// The requests that cores have served from their lanes.
fn hops_served(client: &mut Client) -> u64 {
    let page = text(&ask(client, "INFO everything"));
    page.split([',', ':']).filter_map(|part| part.strip_prefix("hops_served=")?.parse::<u64>().ok()).sum()
}

/// Every third script reaches for a key of its own choice, which the script behind it declares.
#[test]
fn scripts_travel_in_lanes_and_one_that_comes_back_is_not_overtaken() {
    // The number of hops follows from where the keys are.
    let node = Node::start(&["--cores", "2", "--oversubscribe", "--hash-seed", "3"]);
    let client = &mut node.connect();
    let code = "local n = redis.call('INCR', KEYS[1]) return ARGV[1] and redis.call('INCR', ARGV[1]) or n";
    let (mut lines, mut expected, mut counts) = (Vec::new(), Vec::new(), [0; ACCOUNTS]);
    for n in 0..600 {
        let (own, next, strays) = (n / 4 % ACCOUNTS, (n + 1) / 4 % ACCOUNTS, n % 3 == 0);
        lines.push(script(code, &format!("1 k{own}{}", if strays { format!(" k{next}") } else { String::new() })));
        counts[own] += 1;
        counts[next] += i64::from(strays);
        expected.push(Reply::Integer(counts[if strays { next } else { own }]));
    }
    assert_eq!(ask(client, "SELECT 3"), Reply::ok());
    assert_eq!(client.pipeline(&lines), expected);
    assert!(hops_served(client) >= 50);
    let page = text(&ask(client, "INFO commandstats"));
    assert!(page.contains("cmdstat_incr:calls=800,") && page.contains("cmdstat_eval:calls=600,"), "{page}");
}

#[test]
fn a_call_that_is_denied_on_another_core_is_logged_with_its_client() {
    let node = Node::with_cores(2);
    let (client, admin) = (&mut node.connect(), &mut node.connect());
    assert_eq!(ask(admin, "ACL SETUSER app on nopass ~* +@all -del"), Reply::ok());
    assert_eq!(client.pipeline(&["AUTH app any", "CLIENT SETNAME worker"].map(words)), [Reply::ok(), Reply::ok()]);
    for key in (0..ACCOUNTS).map(|n| format!("1 k{n}")) {
        let code = "redis.call('INCR', KEYS[1]) return redis.call(ARGV[1], KEYS[1])";
        let mut replies = client.pipeline(&["GET", "DEL", "GET"].map(|name| script(code, &format!("{key} {name}"))));
        assert_error(replies.remove(1), "permissions");
        assert_eq!(replies, ["1", "3"].map(Reply::bulk));
    }
    let log = ask(admin, "ACL LOG");
    assert!(!log.elements().is_empty());
    log.elements().iter().for_each(|entry| assert!(text(&entry.elements()[13]).contains("name=worker"), "{entry:?}"));
}

/// The script waits for the clock, and then reaches for keys of all cores.
#[test]
fn a_script_that_comes_back_waits_for_a_pause_that_began_meanwhile() {
    let node = Node::with_cores(2);
    let code = "local function now() local t = redis.call('TIME') return t[1] * 1000 + t[2] / 1000 end \
        while now() < tonumber(ARGV[1]) do end for n = 1, ARGV[2] do redis.call('INCR', 'k' .. n) end";
    let on_first_core = || {
        let mut client = node.connect();
        text(&ask(&mut client, "CLIENT INFO")).contains(" core=0 ").then_some(client)
    };
    let [client, other] = &mut [(); 2].map(|()| until("a connection to the first core", on_first_core));
    let is_on_sibling = |key: &String| {
        let before = hops_served(client);
        client.call(&script(code, &format!("1 {key} 0 0")));
        hops_served(client) > before
    };
    let mut keys = (0..100).map(|n| format!("own{n}")).filter(is_on_sibling);
    let Some(key) = keys.nth(1) else { return assert_eq!(crate::support::cpus(), 1) };
    let end = text(&ask(other, "TIME").elements()[0]).parse::<u64>().unwrap() * 1000 + 1300;
    client.send_raw(&encode(&script(code, &format!("1 {key} {end} 16"))));
    assert!(!ask(other, "PING").is_error(), "the first core has read the script by now");
    assert_eq!(ask(other, "CLIENT PAUSE 60000 WRITE"), Reply::ok());
    let seen = ask(other, "GET k1");
    // Such scripts pass through every core, behind the retry if that is not held.
    for _ in 0..10 {
        assert!(!other.call(&["EVAL_RO", "for n = 1, 16 do redis.call('GET', 'k' .. n) end", "0"]).is_error());
    }
    assert_eq!(ask(other, "GET k1"), seen);
    assert_eq!(ask(other, "CLIENT UNPAUSE"), Reply::ok());
    assert_eq!(client.receive(), Reply::Null);
}
