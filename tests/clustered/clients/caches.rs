//! `CLIENT TRACKING`: a client's own writes, and what its scripts read.

use super::{everywhere, exchange};
use crate::support::Node;
use crate::support::dialogue::{check, flat};
use crate::support::resp::{Client, ask};

/// Each way in which a write of the key `@` can go.
const WRITES: [&str; 9] = [
    "SET @ 1",
    "INCR @",
    "MSET @ 1 @b 1 @c 1",
    "MULTI; SET @ 1; EXEC",
    "MULTI; INCR @; INCR @b; INCR @c; EXEC",
    "SET @b 1; RENAME @b @",
    "EVAL redis.call('INCR',KEYS[1]) 1 @",
    "EVAL redis.call('INCR','@') 0",
    "EVAL redis.call('MSET','@b',1,'@c',1,'@',1) 1 @b",
];

fn tracker(node: &Node, options: &str) -> Client {
    let mut client = node.connect();
    ask(&mut client, "HELLO 3");
    check(&mut client, &format!("CLIENT TRACKING {options} => OK"));
    client
}

/// The keys that are invalidated before this one.
fn invalidated_before(client: &mut Client, key: &str) -> Vec<String> {
    std::iter::repeat_with(|| flat(&client.receive())).take_while(|push| !push.split(' ').any(|it| it == key)).collect()
}

#[test]
fn the_invalidation_of_an_own_write_comes_before_the_next_reply() {
    everywhere(|nodes| {
        // On one node, as in Redis, a broadcast follows all replies of its packet.
        for (mode, options) in ["on", "on BCAST"].into_iter().take(nodes.len()).enumerate() {
            let client = &mut tracker(&nodes[0], options);
            for (nth, write) in WRITES.iter().cycle().take(4 * WRITES.len()).enumerate() {
                let got = exchange(client, &format!("GET @; {write}").replace('@', &format!("k{mode}:{nth}")));
                assert!(got.contains(&format!("invalidate k{mode}:{nth}")), "{options}, {write}: {got:?}");
            }
        }
        assert_eq!(exchange(&mut tracker(&nodes[0], "on"), "GET a; FLUSHALL"), ["nil", "OK", "invalidate nil"]);
    });
}

#[test]
fn noloop_spares_the_writer_and_nobody_else() {
    everywhere(|nodes| {
        for (mode, options) in ["on NOLOOP", "on NOLOOP BCAST"].into_iter().enumerate() {
            let [own, other] = &mut [&nodes[0], &nodes[nodes.len() / 3]].map(|node| tracker(node, options));
            for (nth, write) in WRITES.iter().cycle().take(4 * WRITES.len()).enumerate() {
                let key = format!("{{k{mode}:{nth}}}");
                let fill = |lines: &str| {
                    lines.replace("@b", &format!("b{nth}")).replace("@c", &format!("c{nth}")).replace('@', &key)
                };
                exchange(other, &fill("GET @"));
                let mut got = exchange(own, &fill(&format!("GET @; GET @last; {write}")));
                invalidated_before(other, &key);
                // The changes of one shard keep their order.
                exchange(other, &fill("SET @last 1"));
                got.extend(invalidated_before(own, &fill("@last")));
                assert!(!got.iter().any(|it| it.starts_with("invalidate")), "{options}, {write}: {got:?}");
            }
        }
    });
}

#[test]
fn a_script_tracks_the_keys_that_it_reads_and_no_others() {
    let reads = [
        "EVAL_RO redis.call('GET','@') 1 @unused",
        "EVAL redis.call('MGET','a','b','@') 0",
        "MULTI; EVAL redis.call('EXISTS','@') 0; EXEC",
    ];
    everywhere(|nodes| {
        let (reader, writer) = (&mut tracker(&nodes[0], "on OPTIN"), &mut nodes[nodes.len() - 1].connect());
        for (nth, read) in reads.iter().cycle().take(18).enumerate() {
            let key = format!("{{k{nth}}}");
            exchange(
                reader,
                &format!("EVAL redis.call('GET','@unused') 0; CLIENT CACHING yes; {read}").replace('@', &key),
            );
            check(writer, &format!("SET {key}unused 1 => OK\nSET {key} 1 => OK"));
            assert_eq!(invalidated_before(reader, &key), [""; 0], "{read}");
        }
    });
}
