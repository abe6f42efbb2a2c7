//! Client-side caches under `CLIENT TRACKING`. At the end, every value in the cache of an open connection must be true.
//!
//! Each key is written only a few times, so that no later invalidation covers up a lost one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::client::{self, Client, final_reads};
use crate::judges::Violation;
use crate::model::time::MILLI;
use crate::stage::{Reply, Request, Stage};

/// By key: the value, and the id of the read that has brought it.
type Cache = BTreeMap<String, (Reply, u64)>;

/// One of the keys that are in use after so many writes.
fn key(client: &mut Client, writes: u64) -> String {
    format!("cached:{}", writes / 2 + client.chance.between(0, 3))
}

pub(super) async fn run(stage: &Rc<Stage>) {
    let writes = Rc::default();
    let readers = client::start(stage, "caches", &writes, read);
    client::start(stage, "writers", &writes, write).await;
    let readers = readers.await;
    let keys = Vec::from_iter(readers.iter().flat_map(|(_, cache)| cache.keys().cloned()));
    let values = final_reads(stage, keys.iter().map(|key| format!("GET {key}"))).await;
    let truth = BTreeMap::from_iter(keys.into_iter().zip(values));
    for (mut client, mut cache) in readers {
        loop {
            client.connection().listen(200 * MILLI).await;
            if invalidate(&mut client, &mut cache) == 0 {
                break;
            }
        }
        for (key, (value, id)) in cache.iter().filter(|(key, (value, _))| truth[*key] != *value) {
            let text = format!("{key} is {}, but a cache has kept {value}", truth[key]);
            let write = truth[key].number().map(|id| id as u64);
            stage.report([Violation::new("stale-cache", text, write.into_iter().chain([*id]))]);
        }
    }
}

async fn write(mut client: Client, writes: &RefCell<u64>) {
    while client.goes_on().await {
        let (id, count) = (client.stage.next_id(), writes.replace_with(|count| *count + 1));
        let [first, second] = [(); 2].map(|()| key(&mut client, count));
        let request = match client.chance.below(8) {
            0 => Request::single(id, format!("DEL {first}")),
            1 => Request::single(id, format!("MSET {first} {id} {second} {id}")),
            2 | 3 => client.atomically(id, vec![format!("SET {first} {id}"), format!("SET {second} {id}")]),
            _ => Request::single(id, format!("SET {first} {id}")),
        };
        client.send(&[request]).await;
    }
}

async fn read(mut client: Client, writes: &RefCell<u64>) -> (Client, Cache) {
    let mode = client.chance.pick(&["", "", " NOLOOP", " BCAST PREFIX cached:"]);
    (client.greeting, client.is_restless) = (vec!["HELLO 3".into(), format!("CLIENT TRACKING on{mode}")], false);
    let mut cache = Cache::new();
    while client.goes_on().await {
        let (id, keys) = (client.stage.next_id(), [(); 2].map(|()| key(&mut client, *writes.borrow())));
        let request = match client.chance.below(4) {
            0 => Request::single(id, format!("MGET {}", keys.join(" "))),
            1 => client.atomically(id, keys.iter().map(|key| format!("GET {key}")).collect()),
            _ => Request::single(id, format!("GET {}", keys[0])),
        };
        let reply = client.send(&[request]).await.remove(0).reply;
        // These invalidations came before the reply, and none may overtake the reply that it concerns.
        invalidate(&mut client, &mut cache);
        cache.extend(keys.into_iter().zip(reply.iter().flat_map(Reply::items).map(|value| (value.clone(), id))));
    }
    (client, cache)
}

/// Obeys the invalidations that have come, and returns their number.
fn invalidate(client: &mut Client, cache: &mut Cache) -> usize {
    let pushes = std::mem::take(&mut client.connection().pushes);
    for key in pushes.iter().flat_map(|push| push.leaves().into_iter().skip(1)) {
        match key.text() {
            Some(key) => drop(cache.remove(key)),
            None => cache.clear(),
        }
    }
    if !client.connection().is_open() {
        cache.clear();
    }
    pushes.len()
}
