//! The habits that all clients have: when they send, where they connect, and how they misbehave.

use std::cell::RefCell;
use std::rc::Rc;

use crate::judges::{Attempt, Fate, Violation};
use crate::model::chance::Chance;
use crate::model::time::{MICRO, MILLI, Nanos, SECOND};
use crate::stage::{Connection, Exchange, Reply, Request, Rush, Stage};

/// After this time without a fault, abandoned requests have run, and messages and invalidations have arrived.
pub(super) const QUIET: Nanos = 2 * SECOND;

pub(super) struct Client {
    pub(super) stage: Rc<Stage>,
    pub(super) chance: Chance,
    /// The commands with which each connection begins.
    pub(super) greeting: Vec<String>,
    /// Whether it sometimes hangs up, with or without open requests.
    pub(super) is_restless: bool,
    /// Whether the workload passes each exchange to [`Client::judge_error`], because some errors are proper replies.
    pub(super) expects_errors: bool,
    is_slow_reader: bool,
    deepest_pipeline: u64,
    connection: Option<Connection>,
    /// The latest rush, with the pipelines that this client has not sent yet.
    rush: Rush,
}

/// Starts a few clients that share a record. The result of the future is what each has returned.
pub(super) fn start<R: 'static, T: 'static, W: AsyncFn(Client, &RefCell<R>) -> T + Copy + 'static>(
    stage: &Rc<Stage>,
    name: &str,
    record: &Rc<RefCell<R>>,
    work: W,
) -> impl Future<Output = Vec<T>> + use<R, T, W> {
    let spawn = |nth| {
        let (client, record) = (Client::new(stage, &format!("{name} {nth}")), record.clone());
        stage.simulation.spawn(async move { work(client, &record).await })
    };
    // Where requests cost less CPU time, there are more.
    let most = if stage.scenario.is_cluster() { 4 } else { 7 };
    let tasks = Vec::from_iter((0..stage.chance(name).between(2, most)).map(spawn));
    async move {
        let mut results = Vec::new();
        for task in tasks {
            results.push(task.await);
        }
        results
    }
}

/// Waits until all is quiet, and then sends reads that must succeed.
pub(super) async fn final_reads(stage: &Rc<Stage>, commands: impl IntoIterator<Item = String>) -> Vec<Reply> {
    timed_final_reads(stage, commands).await.into_iter().map(|(_, reply)| reply).collect()
}

/// The same, with the times of each read.
pub(super) async fn timed_final_reads(
    stage: &Rc<Stage>,
    commands: impl IntoIterator<Item = String>,
) -> Vec<(Attempt, Reply)> {
    stage.simulation.sleep(QUIET).await;
    let (mut client, mut replies) = (Client::new(stage, "final reads"), Vec::new());
    let requests = Vec::from_iter(commands.into_iter().map(|it| Request::single(stage.next_id(), it)));
    // A node may close a client whose long replies do not fit into a small limit together.
    let at_once = if stage.scenario.sets("maxmemory-clients") { 1 } else { requests.len().max(1) };
    for requests in requests.chunks(at_once) {
        for Exchange { attempt, reply, .. } in client.connected().await.send(requests).await {
            match reply {
                Some(reply) => replies.push((attempt, reply)),
                None => stage.give_up(Violation::new("progress", "a final read has failed", [attempt.id])).await,
            }
        }
    }
    replies
}

impl Client {
    pub(super) fn new(stage: &Rc<Stage>, name: &str) -> Client {
        let mut chance = stage.chance(name);
        Client {
            stage: stage.clone(),
            greeting: Vec::from_iter(chance.one_in(2).then(|| "HELLO 3".into())),
            // Abandoned requests excuse some losses, so most seeds have none.
            is_restless: chance.one_in(2) && stage.chance("restless clients").one_in(3),
            expects_errors: false,
            is_slow_reader: chance.one_in(4),
            deepest_pipeline: chance.pick(&[1, 4, 8, 24]),
            connection: None,
            rush: Rush::default(),
            chance,
        }
    }

    /// Waits until the next pipeline is due. Returns false when the client must stop.
    pub(super) async fn goes_on(&mut self) -> bool {
        let deadline = self.stage.now() + self.chance.between(0, 2 * SECOND);
        loop {
            if self.stage.rush.get().began != self.rush.began {
                self.rush = self.stage.rush.get();
            }
            if self.rush.pipelines > 0 {
                self.rush.pipelines -= 1;
                let (now, Rush { pause, is_in_step, .. }) = (self.stage.now(), self.rush);
                let pause = if is_in_step { now.next_multiple_of(pause) - now } else { self.chance.between(0, pause) };
                self.stage.simulation.sleep(pause).await;
                return true;
            }
            if self.rush.is_last || self.stage.now() >= deadline {
                return !self.rush.is_last;
            }
            self.stage.simulation.wait(None, deadline).await;
        }
    }

    /// The ids for the requests of the next pipeline.
    pub(super) fn next_ids(&mut self) -> Vec<u64> {
        (0..self.chance.magnitude(1, self.deepest_pipeline)).map(|_| self.stage.next_id()).collect()
    }

    /// The latest connection, even if it has ended.
    pub(super) fn connection(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("the client has connected before")
    }

    pub(super) async fn connected(&mut self) -> &mut Connection {
        while !self.connection.as_ref().is_some_and(Connection::is_open) {
            self.connection = self.try_to_connect().await;
            if self.connection.is_none() {
                self.stage.simulation.sleep(20 * MILLI).await;
            }
        }
        self.connection()
    }

    async fn try_to_connect(&mut self) -> Option<Connection> {
        let serving = self.stage.serving.borrow().clone();
        let node = (!serving.is_empty()).then(|| self.chance.pick(&serving))?;
        let mut connection = Connection::open(&self.stage, node).await?;
        let greeting = Vec::from_iter(self.greeting.iter().map(|it| Request::single(self.stage.next_id(), it)));
        let is_greeted = connection.send(&greeting).await.iter().all(|it| it.attempt.fate == Fate::Done);
        connection.expects_errors = self.expects_errors;
        is_greeted.then_some(connection)
    }

    /// Sends a pipeline, on a new connection if necessary.
    pub(super) async fn send(&mut self, requests: &[Request]) -> Vec<Exchange> {
        let mut sometimes = |has_habit: bool, one_in, longest| {
            (has_habit && self.chance.one_in(one_in)).then(|| self.chance.magnitude(10 * MICRO, longest))
        };
        let pause = sometimes(self.is_slow_reader, 4, 100 * MILLI).unwrap_or(0);
        let patience = sometimes(self.is_restless, 10, 20 * MILLI);
        if self.is_restless && self.chance.one_in(10) {
            self.connection = None;
        }
        let connection = self.connected().await;
        (connection.read_pause, connection.hangs_up_after) = (pause, patience);
        let exchanges = connection.send(requests).await;
        (connection.read_pause, connection.hangs_up_after) = (0, None);
        exchanges
    }

    /// Judges the replies up to the first request that fails. Returns whether all were the expected ones.
    pub(super) async fn send_predicted(&mut self, requests: &[Request], expected: &[Reply]) -> bool {
        let exchanges = self.send(requests).await;
        let Some(at) = exchanges.iter().zip(expected).position(|(it, due)| it.reply.as_ref() != Some(due)) else {
            return true;
        };
        if exchanges[at].reply.is_some() {
            let text = format!("the reply to {} should be {}", requests[at].id, expected[at]);
            self.stage.report([Violation::new("model", text, requests[at.saturating_sub(8)..].iter().map(|it| it.id))]);
        }
        false
    }

    /// A transaction or a script with these commands. Both reply with a list.
    pub(super) fn atomically(&mut self, id: u64, commands: Vec<String>) -> Request {
        match self.chance.one_in(2) {
            true => Request::multi(id, commands),
            false => {
                let declared = self.chance.pick(&[0, 1, usize::MAX, usize::MAX]);
                Request::script(id, &commands, declared, self.chance.one_in(10))
            }
        }
    }

    /// Reports an error that has neither an excuse nor the expected words.
    pub(super) fn judge_error(&self, exchange: &Exchange, expected: Option<&str>) {
        let error = exchange.error.as_ref().filter(|text| !expected.is_some_and(|words| text.contains(words)));
        self.stage
            .report(error.and_then(|text| self.stage.excuses.borrow().blame(exchange.node, exchange.attempt, text)));
    }

    /// Reports a reply that its command cannot have.
    pub(super) fn reject(&self, exchange: &Exchange) {
        self.stage.report([Violation::new("reply", "the reply does not fit its request", [exchange.attempt.id])]);
    }
}
