//! Pipelines whose size sends them on ways of their own: work in slices, replies that wait for memory, and transactions
//! that meet a limit halfway. Each has new keys, so all its replies are known.

use super::client::Client;
use crate::judges::Fate;
use crate::stage::{Reply, Request};

/// A node works on so many members in slices.
const MEMBERS: i64 = 4_200;

pub(super) async fn send_one(client: &mut Client) {
    let id = client.stage.next_id();
    let prefix = if client.chance.one_in(2) { format!("private:{{{id}}}") } else { format!("private:{id}:") };
    let [key, other] = ['a', 'b'].map(|name| format!("{prefix}{name}"));
    let steps = match client.chance.below(if client.stage.scenario.sets("maxmemory-clients") { 3 } else { 1 }) {
        0 => large_sets(&key, &other),
        1 => long_replies(&key),
        _ => outgrow_limit(client, &key, &other).await,
    };
    let (commands, expected): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
    let commands = commands.into_iter().chain([format!("DEL {key} {other}")]);
    let requests = Vec::from_iter(commands.map(|it| Request::single(client.stage.next_id(), it)));
    client.send_predicted(&requests, &expected).await;
}

fn large_sets(key: &str, other: &str) -> Vec<(String, Reply)> {
    let members = String::from_iter((0..MEMBERS).map(|member| format!(" m{member}")));
    let steps = [
        (format!("SADD {key}{members}"), MEMBERS),
        (format!("SREM {key} m1"), 1),
        (format!("SUNIONSTORE {other} {key} {other}"), MEMBERS - 1),
        (format!("SREM {key} m2"), 1),
        (format!("SCARD {other}"), MEMBERS - 1),
    ];
    steps.map(|(command, count)| (command, Reply::Number(count))).into()
}

fn long_replies(key: &str) -> Vec<(String, Reply)> {
    let round = |nth: u8| {
        let value = nth.to_string().repeat(80_000);
        let write = (format!("SET {key} {value}"), Reply::Text("OK".into()));
        [write].into_iter().chain(vec![(format!("GET {key}"), Reply::Text(value)); 6])
    };
    (0..3).flat_map(round).collect()
}

/// Sends a transaction whose replies may not fit. Returns the read that must find all its writes, or none.
async fn outgrow_limit(client: &mut Client, key: &str, other: &str) -> Vec<(String, Reply)> {
    let writes = [format!("SET {key} 1"), format!("SETRANGE {other} 200000 x")];
    let request = Request::multi(client.stage.next_id(), writes.into_iter().chain(vec![format!("GET {other}"); 6]));
    let count = match client.send(&[request]).await[0].attempt.fate {
        Fate::Done => 2,
        Fate::Refused => 0,
        Fate::Unknown => return Vec::new(),
    };
    vec![(format!("EXISTS {key} {other}"), Reply::Number(count))]
}
