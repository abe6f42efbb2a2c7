//! `SCAN` and `KEYS` over keys that exist throughout the run. Each walk must find them all, through any nodes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use super::client::{self, Client};
use crate::judges::Violation;
use crate::stage::{Reply, Request, Stage};

const KEYS: usize = 24;
/// A walk that is open when the clients stop must end within so many steps: a few for each shard.
const MOST_LATE_STEPS: usize = 1024;

pub(super) async fn run(stage: &Rc<Stage>) {
    let keys = Vec::from_iter((0..KEYS).map(|nth| format!("scanned:{nth}")));
    let writes = Vec::from_iter(keys.iter().map(|key| Request::single(stage.next_id(), format!("SET {key} 1"))));
    let exchanges = Client::new(stage, "scanned keys").connected().await.send(&writes).await;
    let stored = keys.into_iter().zip(exchanges).filter_map(|(key, exchange)| exchange.reply.and(Some(key)));
    client::start(stage, "scans", &Rc::new(RefCell::new(stored.collect())), work).await;
}

fn names(keys: &Reply) -> impl Iterator<Item = String> {
    keys.items().iter().filter_map(Reply::text).map(str::to_owned)
}

async fn work(mut client: Client, stored: &RefCell<BTreeSet<String>>) {
    let (mut cursor, mut found, mut steps) = (0, BTreeSet::new(), Vec::new());
    let mut late_steps = 0;
    loop {
        match client.goes_on().await {
            // A step asks many shards, which costs much CPU time.
            true if !client.chance.one_in(3) => continue,
            true => {}
            false if cursor == 0 => return,
            false if late_steps < MOST_LATE_STEPS => late_steps += 1,
            false => return client.stage.report([Violation::new("scan", "a walk does not end", steps)]),
        }
        let (id, takes_all) = (client.stage.next_id(), cursor == 0 && client.chance.one_in(4));
        let count = if late_steps > 0 { 1000 } else { client.chance.magnitude(2, 200) };
        let scan = format!("SCAN {cursor} MATCH scanned:* COUNT {count}");
        let exchange =
            client.send(&[Request::single(id, if takes_all { "KEYS scanned:*" } else { &scan })]).await.remove(0);
        let Some(reply) = &exchange.reply else { continue };
        let step = match reply.items() {
            all if takes_all => (BTreeSet::from_iter(names(reply)).len() == all.len()).then_some((0, reply)),
            [next, keys] => next.number().zip(Some(keys)),
            _ => None,
        };
        let Some((next, keys)) = step else { return client.reject(&exchange) };
        found.extend(names(keys));
        steps.push(id);
        cursor = next;
        if cursor == 0 {
            let missed = stored.borrow().difference(&found).next().map(|key| format!("a walk has missed {key}"));
            client.stage.report(missed.map(|text| Violation::new("scan", text, steps)));
            (found, steps) = Default::default();
        }
    }
}
