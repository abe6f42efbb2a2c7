//! Readers that wait at streams for seconds. Each must get the entry that wakes it, although the next command trims
//! that entry away (BLOCKING, "Order"). A fault excuses a miss, and so does a rule that moves the stream.

use std::cell::RefCell;
use std::rc::Rc;

use super::client::{self, Client};
use crate::judges::{Fate, Violation};
use crate::model::time::{MILLI, SECOND};
use crate::stage::{Connection, Exchange, Reply, Request, Stage};

/// A reader gives up after so long, and its writer has sent its entries by half of that time.
const BLOCK_MS: u64 = 16_000;

pub(super) async fn run(stage: &Rc<Stage>) {
    // A waiting reader costs no CPU time, and a change concerns only some shards. So there are many.
    let teams = [0, 1, 2].map(|team| client::start(stage, &format!("readers {team}"), &Rc::default(), work));
    for team in teams {
        team.await;
    }
}

async fn work(mut writer: Client, _: &RefCell<()>) {
    writer.is_restless = false;
    while writer.goes_on().await {
        wake_one_reader(&mut writer).await;
    }
}

async fn is_blocked(asker: &mut Connection, client: i64) -> bool {
    let line = asker.call(format!("CLIENT LIST ID {client}")).await.reply;
    line.as_ref().and_then(Reply::text).is_some_and(|line| line.contains(" flags=b"))
}

async fn wake_one_reader(writer: &mut Client) -> Option<()> {
    let stage = writer.stage.clone();
    let (key, is_group) = (format!("woken:{}", stage.next_id()), writer.chance.one_in(2));
    let mut reader = Connection::open(&stage, writer.connected().await.node()).await?;
    let id = reader.call("CLIENT ID").await.reply?.number()?;
    reader.call(format!("XGROUP CREATE {key} g 0 MKSTREAM")).await.reply?;
    let (name, from) = if is_group { ("XREADGROUP GROUP g reader", ">") } else { ("XREAD", "$") };
    let (command, began) = (format!("{name} BLOCK {BLOCK_MS} STREAMS {key} {from}"), stage.now());
    let read = stage.simulation.spawn(async move { reader.call(command).await });
    let has_time = || stage.now() < began + BLOCK_MS * MILLI / 2;

    let mut is_waiting = false;
    while !is_waiting && has_time() && writer.connection().is_open() {
        stage.simulation.sleep((stage.now() - began).clamp(MILLI, SECOND)).await;
        // A paused client has the same flag. The write between the two looks ends after the pause.
        let asker = writer.connection();
        is_waiting = is_blocked(asker, id).await
            && asker.call(format!("XDEL {key} 1")).await.reply.is_some()
            && is_blocked(asker, id).await;
    }
    let rarity = writer.chance.pick(&[2, 8, 32]);
    while has_time() && writer.goes_on().await && !writer.chance.one_in(rarity) {}

    let adds = [format!("XADD {key} 5 f v"), format!("XADD {key} MAXLEN 1 6 f w")];
    let adds = writer.send(&adds.map(|add| Request::single(stage.next_id(), add))).await;
    let Exchange { attempt, reply, .. } = read.await;
    let is_due = is_waiting
        && adds[0].attempt.fate == Fate::Done
        && adds[0].attempt.ended < began + (BLOCK_MS - 1_000) * MILLI
        && !stage.excuses.borrow().is_troubled(attempt.sent..attempt.ended)
        && !stage.excuses.borrow().may_move(&key, adds[0].attempt.sent..attempt.ended);
    let first = reply?.leaves().get(1).and_then(|id| id.text()).map(str::to_owned);
    if is_due && first.as_deref() != Some("5-0") {
        let requests = adds.iter().map(|add| add.attempt.id).chain([attempt.id]);
        stage.report([Violation::new("missed-entry", "a reader has not got the entry that woke it", requests)]);
    }
    Some(())
}
