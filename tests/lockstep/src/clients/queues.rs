//! Producers and workers of job queues, which are lists, sorted sets or streams. Workers pop with and without blocking.

use std::cell::RefCell;
use std::rc::Rc;

use super::client::{self, Client, final_reads};
use super::wake_ups;
use crate::judges::queues::{Pop, QueueHistory};
use crate::model::time::{MILLI, Nanos, seconds};
use crate::stage::{Exchange, Reply, Request, Stage};

#[derive(Clone, Copy)]
enum QueueKind {
    List,
    /// A list whose workers move each job to a second list.
    Moved,
    SortedSet,
    /// A stream with one consumer group, whose jobs stay pending.
    Stream,
}

struct QueueRecord {
    kind: QueueKind,
    job_bytes: usize,
    queues: Vec<QueueHistory>,
}

/// What a request does, with the numbers of its queues.
enum QueueStep {
    Push(usize),
    Pop { queues: Vec<usize>, wait: Nanos },
}

pub(super) async fn run(stage: &Rc<Stage>) {
    use QueueKind::{List, Moved, SortedSet, Stream};
    let mut chance = stage.chance("kind of queues");
    let (kind, count) = (chance.pick(&[List, List, Moved, SortedSet, Stream]), chance.pick(&[2, 4, 16]));
    let queues = (0..count).map(|_| QueueHistory::default()).collect();
    let record = Rc::new(RefCell::new(QueueRecord { kind, job_bytes: chance.pick(&[0, 200, 2_000, 20_000]), queues }));
    if matches!(kind, Stream) {
        let create = |queue| Request::single(stage.next_id(), format!("XGROUP CREATE queue:{queue} g 0 MKSTREAM"));
        Client::new(stage, "groups").connected().await.send(&Vec::from_iter((0..count).map(create))).await;
    }
    let workers = client::start(stage, "workers", &record, wait_for_jobs);
    let quiet_queues = client::start(stage, "quiet queues", &Rc::default(), wake_ups::work);
    client::start(stage, "producers", &record, push_and_pop).await;
    workers.await;
    quiet_queues.await;

    let reads = (0..count).flat_map(|queue| match kind {
        List | Moved => [format!("LRANGE queue:{queue}:taken 0 -1"), format!("LRANGE queue:{queue} 0 -1")],
        SortedSet => ["PING".into(), format!("ZRANGE queue:{queue} 0 -1")],
        Stream => ["0", ">"].map(|from| format!("XREADGROUP GROUP g worker STREAMS queue:{queue} {from}")),
    });
    let replies = final_reads(stage, reads).await;
    for (queue, replies) in record.borrow_mut().queues.iter_mut().zip(replies.chunks(2)) {
        queue.kept = matches!(kind, Moved | Stream).then(|| numbers_after("job:", &replies[0]));
        queue.left = numbers_after("job:", &replies[1]);
        stage.report(queue.judge(&stage.excuses.borrow()).err());
    }
}

/// The numbers of the jobs or queues in a reply.
fn numbers_after(prefix: &str, reply: &Reply) -> Vec<u64> {
    let rests = reply.leaves().into_iter().filter_map(|it| it.text()?.strip_prefix(prefix));
    rests.map(|rest| rest.trim_end_matches('.').parse().unwrap_or(0)).collect()
}

async fn push_and_pop(mut client: Client, record: &RefCell<QueueRecord>) {
    while client.goes_on().await {
        let mut steps = Vec::new();
        for id in client.next_ids() {
            let queue = client.chance.below(record.borrow().queues.len());
            let pop = QueueStep::Pop { queues: vec![queue], wait: 0 };
            steps.push((id, if client.chance.below(5) < 2 { pop } else { QueueStep::Push(queue) }));
        }
        send(&mut client, record, &steps).await;
    }
}

async fn wait_for_jobs(mut client: Client, record: &RefCell<QueueRecord>) {
    let (kind, count) = (record.borrow().kind, record.borrow().queues.len());
    while client.goes_on().await {
        let first = client.chance.below(count);
        let takes_two = matches!(kind, QueueKind::List | QueueKind::SortedSet) && client.chance.one_in(2);
        let queues = [first].into_iter().chain(takes_two.then_some((first + 1) % count)).collect();
        let longest = if client.stage.rush.get().is_last { 50 } else { 4_000 };
        let step =
            (client.stage.next_id(), QueueStep::Pop { queues, wait: client.chance.magnitude(2, longest) * MILLI });
        send(&mut client, record, &[step]).await;
    }
}

async fn send(client: &mut Client, record: &RefCell<QueueRecord>, steps: &[(u64, QueueStep)]) {
    let mut requests = Vec::new();
    for (id, step) in steps {
        let command = record.borrow().command(*id, step);
        requests.push(match !matches!(step, QueueStep::Pop { wait: 1.., .. }) && client.chance.one_in(6) {
            true => client.atomically(*id, vec!["INCR queue-count".into(), command]),
            false => Request::single(*id, command),
        });
    }
    for ((id, step), Exchange { attempt, reply, error, .. }) in steps.iter().zip(client.send(&requests).await) {
        let (histories, reply) = (&mut record.borrow_mut().queues, reply.unwrap_or(Reply::Nil));
        match step {
            QueueStep::Push(queue) => drop(histories[*queue].pushes.insert(*id, attempt)),
            QueueStep::Pop { queues, wait } => {
                let (job, named) = (numbers_after("job:", &reply).pop(), numbers_after("queue:", &reply).pop());
                for queue in queues.iter().filter(|queue| named.is_none_or(|named| named == **queue as u64)) {
                    histories[*queue].pops.push(Pop { attempt, wait: *wait, job, has_error: error.is_some() });
                }
            }
        }
    }
}

impl QueueRecord {
    fn command(&self, id: u64, step: &QueueStep) -> String {
        use QueueKind::{List, Moved, SortedSet, Stream};
        let (queues, wait) = match step {
            QueueStep::Pop { queues, wait } => (queues, *wait),
            QueueStep::Push(queue) => {
                let job = format!("job:{id}{}", ".".repeat(self.job_bytes));
                return match self.kind {
                    List | Moved => format!("RPUSH queue:{queue} {job}"),
                    SortedSet => format!("ZADD queue:{queue} {id} {job}"),
                    Stream => format!("XADD queue:{queue} * body {job}"),
                };
            }
        };
        let keys = Vec::from_iter(queues.iter().map(|queue| format!("queue:{queue}"))).join(" ");
        let block = if wait == 0 { String::new() } else { format!(" BLOCK {}", wait / MILLI) };
        let pop = match self.kind {
            List => format!("LPOP {keys}"),
            Moved => format!("LMOVE {keys} {keys}:taken LEFT RIGHT"),
            SortedSet => format!("ZPOPMIN {keys}"),
            Stream => return format!("XREADGROUP GROUP g worker COUNT 1{block} STREAMS {keys} >"),
        };
        if wait == 0 { pop } else { format!("B{pop} {}", seconds(wait)) }
    }
}
