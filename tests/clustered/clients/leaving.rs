//! A client that closes without reading its replies.

use super::{everywhere, send, until_info};
use crate::support::dialogue::{check, flat};
use crate::support::resp::ask;
use crate::support::{Node, until};

fn assert_all_runs(nodes: &[Node]) {
    let writes = "EVAL redis.call('INCR','count') 1 @; GET @; INFO; MULTI; SET @ 1; INCR count; EXEC; INCR count";
    let all = Vec::from_iter((0..40).map(|nth| writes.replace('@', &nth.to_string()))).join("; ");
    let observer = &mut nodes[0].connect();
    for has_unread_reply in [false, true] {
        let mut client = nodes[0].connect();
        if has_unread_reply {
            // Then its kernel resets the connection at once.
            send(&mut client, "PING");
            client.socket().peek(&mut [0]).unwrap();
        }
        send(&mut client, &format!("{all}; BLPOP jobs 0"));
    }
    until("all writes are made", || (flat(&ask(observer, "GET count")) == "240").then_some(()));
    until_info(&nodes[0], "connected_clients:2");
    check(observer, "RPUSH jobs first => 1\nLLEN jobs => 1");
}

#[test]
fn what_has_arrived_is_run_but_no_blocking_pop() {
    everywhere(assert_all_runs);
    assert_all_runs(&[Node::start(&["--io", "poll"])]);
}

#[test]
fn an_endless_wait_ends_with_the_reset_of_its_connection() {
    everywhere(|nodes| {
        for wait in ["WAIT 5 0", "CHANGES $ BLOCK 0"] {
            let mut client = nodes[0].connect();
            send(&mut client, &format!("PING; {wait}; PING"));
            client.socket().peek(&mut [0]).unwrap();
        }
        until_info(&nodes[0], "connected_clients:1");
    });
}
