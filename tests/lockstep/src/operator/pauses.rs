//! `CLIENT PAUSE`, and its judge: while the writes of all nodes are paused, no key changes.

use std::rc::Rc;

use super::fleet::Fleet;
use crate::clients::prefix;
use crate::judges::{Fate, Violation};
use crate::model::chance::Chance;
use crate::model::time::{MILLI, Nanos};
use crate::options::Workload;
use crate::stage::{Connection, Exchange, Reply, Request, Stage};

const MOST_KEYS: usize = 40;

pub(super) async fn pause(fleet: &Fleet, node: usize, chance: &mut Chance) {
    if chance.one_in(4) {
        return fleet.order(node, &format!("CLIENT PAUSE {} ALL", chance.magnitude(1, 200)), &[]).await;
    }
    let stage = &fleet.stage;
    let Some(mut reader) = Connection::open(stage, node).await else { return };
    let all = reader.call("KEYS *").await.reply.unwrap_or(Reply::Nil);
    // Registers and documents may expire.
    let mut keys = Vec::from_iter(all.items().iter().filter_map(Reply::text));
    keys.retain(|key| ![Workload::Registers, Workload::Searches].iter().any(|it| key.starts_with(prefix(*it))));
    while keys.len() > MOST_KEYS {
        keys.swap_remove(chance.below(keys.len()));
    }
    let mut looks = Vec::from_iter(keys.iter().map(|key| format!("DUMP {key}")));

    let millis = chance.between(200, 300);
    looks.extend(begin_late_write(stage, node, chance, millis * MILLI / 3).await);
    fleet.rush(chance, false).await;
    let (began, mut are_all_paused) = (stage.now(), true);
    stage.note(format!("all nodes pause their writes for {millis} ms"));
    stage.excuses.borrow_mut().paused_until = Nanos::MAX;
    let begin = |node| stage.simulation.spawn(pause_writes(stage.clone(), node, millis));
    for paused in Vec::from_iter(fleet.members().into_iter().map(begin)) {
        are_all_paused &= paused.await;
    }
    stage.excuses.borrow_mut().paused_until = stage.now() + (millis + 1) * MILLI;
    let before = look(stage, &mut reader, &looks).await;
    stage.simulation.sleep(millis * MILLI * 2 / 3).await;
    let after = look(stage, &mut reader, &looks).await;

    // During faults, a write whose client got `UNKNOWN` may still take effect.
    if !are_all_paused || stage.excuses.borrow().is_troubled(began..stage.now()) {
        return;
    }
    for (first, second) in before.iter().zip(&after).filter(|(_, it)| it.attempt.ended < began + (millis - 1) * MILLI) {
        if first.reply.as_ref().zip(second.reply.as_ref()).is_some_and(|(first, second)| first != second) {
            let requests = [first.attempt.id, second.attempt.id];
            stage.report([Violation::new("pause", "a key has changed while all writes were paused", requests)]);
        }
    }
}

async fn pause_writes(stage: Rc<Stage>, node: usize, millis: u64) -> bool {
    let Some(mut connection) = Connection::open(&stage, node).await else { return false };
    connection.call(format!("CLIENT PAUSE {millis} WRITE")).await.attempt.fate == Fate::Done
}

/// Has the node admit a write that could run only after `delay`, when the pause has begun. It is queued in a
/// transaction, or held behind a long reply that its client does not read yet. Returns the read that would show it.
async fn begin_late_write(stage: &Rc<Stage>, node: usize, chance: &mut Chance, delay: Nanos) -> Option<String> {
    let (mut writer, key) = (Connection::open(stage, node).await?, format!("late:{}", stage.next_id()));
    let (write, stage_of_task) = (format!("RPUSH {key} late"), stage.clone());
    if chance.one_in(2) {
        writer.call("MULTI").await.reply?;
        writer.call(write).await.reply?;
        drop(stage.simulation.spawn(async move {
            stage_of_task.simulation.sleep(delay).await;
            writer.call("EXEC").await
        }));
    } else {
        writer.call(format!("RPUSH {key}{}", format!(" {}", "x".repeat(2_000)).repeat(300))).await.reply?;
        let commands = [format!("LRANGE {key} 0 -1"), write, format!("DEL {key}")];
        let requests = commands.map(|command| Request::single(stage.next_id(), command));
        writer.read_pause = delay;
        drop(stage.simulation.spawn(async move { writer.send(&requests).await }));
    }
    Some(format!("LLEN {key}"))
}

async fn look(stage: &Stage, reader: &mut Connection, commands: &[String]) -> Vec<Exchange> {
    reader.send(&Vec::from_iter(commands.iter().map(|command| Request::single(stage.next_id(), command)))).await
}
