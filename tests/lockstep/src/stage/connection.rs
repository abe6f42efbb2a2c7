//! A Redis client's connection. It sends pipelines, records them, and reports what no workload may see: an error or a
//! close without an excuse, a malformed reply, or no reply at all.

use std::rc::Rc;

use super::resp::{NoReply, Reply, decode, encode, shortened};
use super::shared::Stage;
use super::wire::Wire;
use crate::judges::excuses::fate_of_error;
use crate::judges::{Attempt, Fate, Violation};
use crate::model::time::{NEVER, Nanos, SECOND, seconds};
use crate::scenario::CLIENT_PORT;

/// Far longer than any fault, and than the timeouts of a node.
const PATIENCE: Nanos = 60 * SECOND;
/// The history has so many words of a command.
const WORDS_SHOWN: usize = 64;

/// One command, or those from `MULTI` to `EXEC`.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) id: u64,
    pub(crate) commands: Vec<String>,
}

impl Request {
    pub(crate) fn single(id: u64, command: impl Into<String>) -> Request {
        Request { id, commands: vec![command.into()] }
    }

    pub(crate) fn multi(id: u64, commands: impl IntoIterator<Item = String>) -> Request {
        Request { id, commands: ["MULTI".into()].into_iter().chain(commands).chain(["EXEC".into()]).collect() }
    }

    /// A script that runs the commands, and returns their replies. The first argument of each must be a key, and the
    /// script declares so many of those. If it then `asks` about the node, the node may have to run it twice.
    pub(crate) fn script(id: u64, commands: &[String], declared: usize, asks: bool) -> Request {
        const SCRIPT: &str = "local\tall,at={},1\twhile\tARGV[at]\tdo\tlocal\tlast=at+ARGV[at]\t\
            all[#all+1]=redis.call(unpack(ARGV,at+1,last))at=last+1\tend\t";
        let question = if asks { "redis.call('INFO','server')" } else { "" };
        let keys = commands.iter().take(declared).filter_map(|it| it.split(' ').nth(1)).map(str::to_owned);
        let calls = commands.iter().map(|it| format!("{} {it}", it.split(' ').count()));
        let (count, arguments) = (keys.clone().count(), Vec::from_iter(keys.chain(calls)).join(" "));
        Request::single(id, format!("EVAL {SCRIPT}{question}return\tall {count} {arguments}"))
    }
}

/// A request with its result.
#[derive(Clone, Debug)]
pub(crate) struct Exchange {
    pub(crate) attempt: Attempt,
    pub(crate) node: usize,
    /// The reply to its last command, if the request is done.
    pub(crate) reply: Option<Reply>,
    pub(crate) error: Option<String>,
}

pub(crate) struct Connection {
    pub(crate) id: u64,
    /// Messages and invalidations that have come so far.
    pub(crate) pushes: Vec<Reply>,
    /// After it has sent a pipeline, the client reads nothing for so long.
    pub(crate) read_pause: Nanos,
    /// If a reply takes longer than this, the client hangs up, and blames nobody.
    pub(crate) hangs_up_after: Option<Nanos>,
    /// Whether the caller judges errors by itself, as for admin commands.
    pub(crate) expects_errors: bool,
    stage: Rc<Stage>,
    node: usize,
    /// After the end of the connection: the fate of the requests without a reply.
    wire: Result<Wire, Fate>,
    /// When the node last had the connection open for certain.
    last_open: Nanos,
}

impl Connection {
    pub(crate) async fn open(stage: &Rc<Stage>, node: usize) -> Option<Connection> {
        let (id, last_open) = (stage.next_id(), stage.now());
        let (wire, stage) = (Ok(Wire::open(stage, node, CLIENT_PORT).await?), stage.clone());
        let (pushes, read_pause, hangs_up_after, expects_errors) = Default::default();
        Some(Connection { id, pushes, read_pause, hangs_up_after, expects_errors, stage, node, wire, last_open })
    }

    pub(crate) fn node(&self) -> usize {
        self.node
    }

    pub(crate) fn is_open(&self) -> bool {
        self.wire.is_ok()
    }

    pub(crate) fn hang_up(&mut self) {
        self.wire = Err(Fate::Unknown);
    }

    pub(crate) async fn call(&mut self, command: impl Into<String>) -> Exchange {
        self.send(&[Request::single(self.stage.next_id(), command)]).await.remove(0)
    }

    /// Sends a command whose reply is a series of pages, and reads up to the `OK` or the error at its end.
    pub(crate) async fn call_for_pages(&mut self, command: &str) {
        let (request, sent) = (Request::single(self.stage.next_id(), command), self.stage.now());
        if let Ok(wire) = &mut self.wire {
            wire.output.extend(encode(command).as_bytes());
            wire.flush();
        }
        let end = loop {
            match self.next_reply(request.id, None).await {
                Some(Reply::Text(page)) if page != "OK" => {}
                end => break end,
            }
        };
        self.conclude(&request, sent, end.as_slice(), false);
    }

    /// Sends all requests at once, and waits for their replies.
    pub(crate) async fn send(&mut self, requests: &[Request]) -> Vec<Exchange> {
        let sent = self.stage.now();
        let flushes = requests.iter().filter(|request| request.commands == ["FLUSHDB"]);
        self.stage.excuses.borrow_mut().flushes.extend(flushes.map(|request| (request.id, sent..NEVER)));
        if let Ok(wire) = &mut self.wire {
            if !wire.has_got_end() {
                self.last_open = self.last_open.max(sent.saturating_sub(self.stage.scenario.links.delay));
            }
            requests.iter().flat_map(|it| &it.commands).for_each(|it| wire.output.extend(encode(it).as_bytes()));
            wire.flush();
        }
        self.stage.simulation.sleep(self.read_pause).await;
        let mut exchanges = Vec::new();
        for request in requests {
            let follows_failure = exchanges.iter().any(|it: &Exchange| it.attempt.fate != Fate::Done);
            let mut replies = Vec::new();
            for command in &request.commands {
                // The request that has failed may have been the push that this pop counts on.
                let may_block = follows_failure && command.starts_with("BLPOP ") && command.ends_with(" 0");
                let patience = self.hangs_up_after.or(may_block.then_some(PATIENCE));
                replies.extend(self.next_reply(request.id, patience).await);
            }
            exchanges.push(self.conclude(request, sent, &replies, follows_failure));
        }
        exchanges
    }

    /// Waits at most so long for a push, and collects all that have come.
    pub(crate) async fn listen(&mut self, time: Nanos) {
        let mut deadline = self.stage.now() + time;
        while let Some(reply) = self.receive(deadline, None).await {
            if !is_push(&reply) {
                self.blame("protocol", &format!("has sent {reply} without a request"), None);
            }
            self.pushes.push(reply);
            deadline = 0;
        }
    }

    async fn next_reply(&mut self, request: u64, hangs_up_after: Option<Nanos>) -> Option<Reply> {
        let deadline = self.stage.now() + hangs_up_after.unwrap_or(PATIENCE);
        while let Some(reply) = self.receive(deadline, Some(request)).await {
            if !is_push(&reply) {
                return Some(reply);
            }
            self.pushes.push(reply);
        }
        match hangs_up_after {
            _ if !self.is_open() => {}
            Some(_) => self.hang_up(),
            None => self.blame("progress", "has not replied for a minute", Some(request)),
        }
        None
    }

    async fn receive(&mut self, deadline: Nanos, request: Option<u64>) -> Option<Reply> {
        loop {
            let wire = self.wire.as_mut().ok()?;
            let mut rest = &wire.input[..];
            match decode(&mut rest) {
                Ok(reply) => {
                    wire.input.drain(..wire.input.len() - rest.len());
                    if is_push(&reply) {
                        let (now, text) = (self.stage.now(), format!("connection {} gets {reply}", self.id));
                        self.stage.history.borrow_mut().add(now, now, Some(self.id), text);
                    }
                    return Some(reply);
                }
                Err(NoReply::Malformed) => self.blame("protocol", "has sent a malformed reply", request),
                Err(NoReply::Incomplete) if wire.has_ended => self.on_close(request),
                Err(NoReply::Incomplete) => {
                    if !wire.fill(deadline).await && !wire.has_ended {
                        return None;
                    }
                }
            }
        }
    }

    fn on_close(&mut self, request: Option<u64>) {
        let fate = self.stage.excuses.borrow().allow_close(self.node, self.last_open..self.stage.now());
        match fate {
            Some(fate) => self.wire = Err(fate),
            None => self.blame("closed", "has closed the connection", request),
        }
    }

    fn blame(&mut self, rule: &'static str, deed: &str, request: Option<u64>) {
        let text = format!("node {} {deed} (connection {}, at {})", self.node, self.id, seconds(self.stage.now()));
        self.stage.report([Violation::new(rule, text, request)]);
        self.wire = Err(Fate::Unknown);
    }

    fn conclude(&mut self, request: &Request, sent: Nanos, replies: &[Reply], follows_failure: bool) -> Exchange {
        let (id, ended, last) = (request.id, self.stage.now(), replies.get(request.commands.len() - 1));
        let mut leaves = replies.iter().flat_map(Reply::leaves);
        let error = leaves.find_map(|it| if let Reply::Error(text) = it { Some(text.clone()) } else { None });
        let fate = match last {
            None => *self.wire.as_ref().err().expect("only the end of a connection ends the wait for a reply"),
            Some(Reply::Error(text)) => fate_of_error(text),
            Some(_) if error.is_some() => Fate::Unknown,
            Some(_) => Fate::Done,
        };
        if last.is_some() {
            self.last_open = sent;
        }
        // The request that has failed may have been the one to make the key.
        let is_consequence = |text: &str| follows_failure && text.contains("no such key");
        let attempt = Attempt { id, connection: self.id, sent, ended, fate };
        self.stage.excuses.borrow_mut().flushes.entry(id).and_modify(|flush| flush.end = ended);
        if let Some(text) = error.as_ref().filter(|text| !self.expects_errors && !is_consequence(text)) {
            self.stage.report(self.stage.excuses.borrow().blame(self.node, attempt, text));
        }

        let commands =
            request.commands.iter().map(|it| Vec::from_iter(it.split(' ').take(WORDS_SHOWN).map(shortened)).join(" "));
        let (commands, result) =
            (Vec::from_iter(commands).join("; "), last.map_or("no reply".into(), Reply::to_string));
        let text =
            format!("to {} #{id} node {} connection {}: {commands} => {result}", seconds(ended), self.node, self.id);
        let mut history = self.stage.history.borrow_mut();
        history.add(sent, ended, Some(id), text);
        history.count(fate);
        let reply = last.filter(|_| fate == Fate::Done).cloned();
        Exchange { attempt, node: self.node, reply, error }
    }
}

/// Goes by the first word, so that it also holds in RESP2. No client stores these words.
fn is_push(reply: &Reply) -> bool {
    matches!(reply.items().first().and_then(Reply::text), Some("message" | "pmessage" | "smessage" | "invalidate"))
}
