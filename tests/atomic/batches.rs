//! Scripts in a pipeline act as if each had waited for the reply before it.

use super::support::resp::{Client, Reply, ask, encode};
use super::support::{Node, until};
use super::{assert_error, words};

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

#[test]
fn a_pause_stops_a_pipeline_of_scripts() {
    let node = Node::with_cores(1);
    let (client, other) = (&mut node.connect(), &mut node.connect());
    let line = script("for n = 1, 2e5 do end return redis.call('INCR', KEYS[1])", "1 count");
    client.send_raw(&encode(&line).repeat(16));
    until("the first script", || (count(other) > 0).then_some(()));
    assert_eq!(ask(other, "CLIENT PAUSE 600000 WRITE"), Reply::ok());
    let at_pause = count(other);
    (0..20).for_each(|_| assert_eq!(count(other), at_pause));
    ask(other, "CLIENT UNPAUSE");
    (1..=16).for_each(|n| assert_eq!(client.receive(), Reply::Integer(n)));
}
