//! Commands with several keys, in a database of their own. Each writes or removes all keys of a group, so no command
//! may find a group whose keys differ.

use std::cell::RefCell;
use std::rc::Rc;

use super::client::{self, Client};
use crate::judges::Violation;
use crate::model::time::{Nanos, SECOND};
use crate::stage::{Reply, Request, Stage};

pub(super) async fn run(stage: &Rc<Stage>) {
    client::start(stage, "groups", &Rc::default(), work).await;
}

async fn work(mut client: Client, _: &RefCell<()>) {
    client.greeting.push("SELECT 1".into());
    while client.goes_on().await {
        let (sizes, requests): (Vec<_>, Vec<_>) = client.next_ids().into_iter().map(|id| draw(&mut client, id)).unzip();
        for (size, exchange) in sizes.into_iter().zip(client.send(&requests).await) {
            let (sent, ended) = (exchange.attempt.sent, exchange.attempt.ended);
            let is_near = |setback: &Nanos| *setback <= ended && sent < setback + SECOND;
            let may_lack = client.stage.excuses.borrow().clock_setbacks.iter().any(is_near);
            let is_whole = match &exchange.reply {
                Some(Reply::Number(count)) => may_lack || [0, size].contains(&(*count as usize)),
                Some(Reply::List(items)) => {
                    let judged = Vec::from_iter(items.iter().filter(|it| !may_lack || it.text().is_some()));
                    items.len() == size && judged.windows(2).all(|pair| pair[0] == pair[1])
                }
                Some(other) => other.text() == Some("OK"),
                None => true,
            };
            let torn = || Violation::new("torn", "the keys of a group differ", [exchange.attempt.id]);
            client.stage.report((!is_whole).then(torn));
        }
    }
}

/// A request, after the size of its group.
fn draw(client: &mut Client, id: u64) -> (usize, Request) {
    let size = client.chance.pick(&[2, 3, 7]);
    let mut keys = Vec::from_iter((0..size).map(|nth| format!("group:{size}:{nth}")));
    keys.rotate_left(client.chance.below(size));
    let each = |name: &str, rest: &str| Vec::from_iter(keys.iter().map(|key| format!("{name} {key}{rest}")));
    let all = |name: &str| Request::single(id, format!("{name} {}", keys.join(" ")));
    let scenario = &client.stage.scenario;
    let request = match client.chance.below(16) {
        // With this setting, a flush may run in parts.
        0 if !scenario.sets("refuse-parts") && client.chance.one_in(4) => Request::single(id, "FLUSHDB"),
        // In a cluster, each key ends by the clock of its own primary.
        1 | 2 if !scenario.is_cluster() => client.atomically(id, each("SET", &format!(" {id} PX 1"))),
        3 => client.atomically(id, each("SET", &format!(" {id}"))),
        4 => client.atomically(id, each("GET", "")),
        5 => all(client.chance.pick(&["DEL", "UNLINK"])),
        6 => all(client.chance.pick(&["EXISTS", "TOUCH"])),
        7..11 => Request::single(id, format!("MSET{}", each("", &format!(" {id}")).concat())),
        _ => all("MGET"),
    };
    (size, request)
}
