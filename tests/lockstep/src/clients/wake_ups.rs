//! A few clients block at a new list, which gets one job for each and then stays quiet. Each must get its job.
//!
//! At a busy queue, the next push would make up for a lost wake-up.

use std::cell::RefCell;

use super::client::Client;
use crate::judges::Violation;
use crate::model::time::{MICRO, Nanos, SECOND, seconds};
use crate::stage::{Connection, Reply, Request};

/// The timeout of the pops. The jobs must have come by half of it.
const BLOCK: Nanos = 4 * SECOND;

pub(super) async fn work(mut producer: Client, _: &RefCell<()>) {
    producer.is_restless = false;
    while producer.goes_on().await {
        if producer.chance.one_in(3) {
            wake_all(&mut producer).await;
        }
    }
}

async fn wake_all(producer: &mut Client) -> Option<()> {
    let stage = producer.stage.clone();
    let (key, mut node) = (format!("queue:quiet:{}", stage.next_id()), producer.connected().await.node());
    let (began, mut pops) = (stage.now(), Vec::new());
    for _ in 0..producer.chance.between(1, 3) {
        let serving = stage.serving.borrow().clone();
        if producer.chance.one_in(3) && !serving.is_empty() {
            node = producer.chance.pick(&serving);
        }
        let (mut worker, pop) = (Connection::open(&stage, node).await?, format!("BLPOP {key} {}", seconds(BLOCK)));
        pops.push(stage.simulation.spawn(async move { worker.call(pop).await }));
    }

    let (mut owed, mut ids) = (pops.len(), Vec::new());
    while owed > 0 {
        stage.simulation.sleep(producer.chance.magnitude(MICRO, 4 * stage.scenario.links.delay)).await;
        // A job that its producer takes back wakes a worker in vain, and the next job arrives during that attempt.
        let thefts = producer.chance.pick(&[0, 0, 1, 2]);
        let jobs = producer.chance.between(1, owed as u64) as usize;
        let commands = [format!("RPUSH {key} job"), format!("LPOP {key}")].into_iter().cycle().take(2 * thefts);
        let commands = commands.chain([format!("RPUSH {key}{}", " job".repeat(jobs))]);
        let requests = Vec::from_iter(commands.map(|command| Request::single(stage.next_id(), command)));
        ids.extend(requests.iter().map(|request| request.id));
        let replies = producer.send(&requests).await.into_iter().map(|it| it.reply).collect::<Option<Vec<_>>>()?;
        let stolen = replies.iter().filter(|reply| reply.text().is_some()).count();
        owed = (owed + stolen).saturating_sub(thefts + jobs);
    }

    let is_in_time = stage.now() < began + BLOCK / 2;
    for pop in pops {
        let pop = pop.await;
        if is_in_time && pop.reply == Some(Reply::Nil) && !stage.excuses.borrow().is_troubled(began..stage.now()) {
            let text = format!("{} was not woken, although {key} had a job for it", pop.attempt.id);
            stage.report([Violation::new("overlooked-job", text, ids.iter().copied().chain([pop.attempt.id]))]);
        }
    }
    Some(())
}
