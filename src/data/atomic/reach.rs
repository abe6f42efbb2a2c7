//! The keys that atomic work may use, and the way to the stores that have them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gridkv_engine::command::{Flags, Spec};
use gridkv_engine::hash::ShardId;
use gridkv_engine::together::{self, TogetherRules};
use gridkv_net::request::CallEnd;
use gridkv_net::request::packed::{fields, joined};
use gridkv_net::resp::Protocol;

use super::hold::HeldCores;
use super::questions::{MOST_ANSWERS, NodeAnswer, NodeQuestion, TOO_MANY_QUESTIONS};
use super::{AtomicWork, LentKeys, WorkHalt, WorkPart};
use crate::config::settings::Settings;
use crate::messages::CoreMessages;
use crate::metrics::Watch;

/// Which keys work may use.
pub(crate) enum KeySpan<'a, 'h> {
    /// None: in a cluster its shard is not known yet.
    Nothing,
    /// Those of one shard that are not locked, on its primary. With whether its sender can go on with further ones.
    Shard(ShardId, bool),
    /// Those that several shards have lent.
    Lent(&'a mut LentKeys),
    /// Those of this core.
    Core,
    /// All.
    Node(&'a mut HeldCores<'h>),
}

/// The settings that work follows.
#[cfg_attr(not(feature = "lua"), expect(dead_code))]
pub(crate) struct WorkSettings {
    pub(super) together: TogetherRules,
    pub(super) time: Duration,
    /// See [`Settings::may_be_busy`].
    pub(super) may_be_busy: bool,
    pub(super) max_key: usize,
    pub(super) memory_for_clients: usize,
}

impl Settings {
    /// How long a script may run.
    pub(crate) fn script_time(&self) -> Duration {
        Some(self.config.script_time_limit).filter(|time| !time.is_zero()).unwrap_or(Duration::from_secs(60))
    }

    pub(crate) fn for_work(&self) -> WorkSettings {
        WorkSettings {
            together: self.together.clone(),
            time: self.script_time(),
            may_be_busy: self.may_be_busy,
            max_key: self.config.limits.max_key,
            memory_for_clients: self.config.limits.maxmemory_clients,
        }
    }
}

#[cfg_attr(not(feature = "lua"), expect(dead_code))]
pub(crate) struct WorkReach<'a, 'h> {
    pub(super) work: &'a AtomicWork,
    pub(super) own: WorkPart<'a>,
    pub(super) span: KeySpan<'a, 'h>,
    pub(super) settings: WorkSettings,
    pub(super) messages: &'a CoreMessages,
    /// The answers that are at hand; the first `used_answers` have been used in this try.
    answers: Vec<Arc<NodeAnswer>>,
    used_answers: usize,
    pub(super) began: Instant,
    /// What its scripts have taken.
    pub(super) script_time: Duration,
    /// The first key in the shard, for the error about one beyond.
    first_key: Option<Vec<u8>>,
    /// The commands that have ended in this try.
    ended: usize,
    /// The error of the last command that has failed.
    pub(super) last_error: Option<Vec<u8>>,
}

impl<'a, 'h> WorkReach<'a, 'h> {
    pub(crate) fn new(
        work: &'a AtomicWork,
        own: WorkPart<'a>,
        span: KeySpan<'a, 'h>,
        messages: &'a CoreMessages,
        answers: Vec<Arc<NodeAnswer>>,
    ) -> WorkReach<'a, 'h> {
        let (settings, began) = (own.runner.accounts.settings.for_work(), Instant::now());
        let (used_answers, script_time, first_key, ended, last_error) = Default::default();
        WorkReach {
            work,
            own,
            span,
            settings,
            messages,
            answers,
            used_answers,
            began,
            script_time,
            first_key,
            ended,
            last_error,
        }
    }

    /// Notes that so many commands end. Returns whether they must be accounted, because no earlier try has done that.
    pub(super) fn are_new(&mut self, commands: usize) -> bool {
        if matches!(&self.span, KeySpan::Lent(lent) if lent.is_doomed()) {
            return false;
        }
        self.ended += commands;
        let are_new = self.ended > self.work.accounted.load(Ordering::Relaxed);
        if are_new {
            self.work.accounted.store(self.ended, Ordering::Relaxed);
        }
        are_new
    }

    /// Accounts a command of a transaction or a script, which has this reply.
    #[inline]
    pub(super) fn account(&mut self, spec: &Spec, args: &[&[u8]], watch: Option<Watch>, reply: &[u8]) {
        let end = CallEnd::of_reply(reply);
        if let CallEnd::Failed(text) = end {
            self.last_error = Some(text.to_vec());
        }
        if self.are_new(1) {
            self.own.runner.accounts.end(self.own.runner.sender, spec, args, watch, end);
        }
    }

    /// A script ends with this reply. If that passes on the error of its last call, only the script's error counts.
    #[cfg_attr(not(feature = "lua"), expect(dead_code))]
    pub(super) fn end_script(&mut self, reply: &[u8]) {
        if let (Some(text), CallEnd::Failed(own)) = (self.last_error.take(), CallEnd::of_reply(reply))
            && own.starts_with(&text)
            && self.ended >= self.work.accounted.load(Ordering::Relaxed)
        {
            self.own.runner.accounts.pass_on(&text);
        }
    }

    /// The reply to a script's command about the node.
    #[cfg_attr(not(feature = "lua"), expect(dead_code))]
    pub(super) fn reply_to(&mut self, question: NodeQuestion) -> Result<&[u8], WorkHalt> {
        match self.answers.iter().position(|answer| answer.question == question) {
            Some(at) if at < self.used_answers => Ok(&self.answers[at].reply),
            _ if self.used_answers == MOST_ANSWERS => Err(WorkHalt::Error(TOO_MANY_QUESTIONS.into())),
            Some(at) => {
                self.answers.swap(at, self.used_answers);
                self.used_answers += 1;
                Ok(&self.answers[self.used_answers - 1].reply)
            }
            None => Err(WorkHalt::Asks(Box::new(question))),
        }
    }

    /// The number of cores. Without holds this one is the only one.
    pub(super) fn cores(&self) -> usize {
        if let KeySpan::Node(held) = &self.span { held.owners.cores() } else { 1 }
    }

    pub(super) fn here(&self) -> usize {
        if let KeySpan::Node(held) = &self.span { held.here } else { 0 }
    }

    /// The core of an inner key.
    pub(super) fn owner(&mut self, key: &[u8]) -> Result<usize, WorkHalt> {
        let store = &mut *self.own.runner.store;
        match (&mut self.span, store.locate(key)) {
            (KeySpan::Node(held), hash) => Ok(held.owners.owner_of(hash).index()),
            (KeySpan::Lent(lent), _) => lent.on_use(key).map(|()| 0),
            (KeySpan::Core, hash) if store.entries().owns(hash) => Ok(0),
            (KeySpan::Core | KeySpan::Nothing, _) => Err(WorkHalt::Beyond(key.to_vec())),
            (KeySpan::Shard(shard, may_span), hash) => {
                let first = self.first_key.get_or_insert_with(|| key.to_vec());
                match store.keyspace().shard(hash) == *shard {
                    true if store.lock_of(hash).is_some() => Err(WorkHalt::Locked),
                    true => Ok(0),
                    false if *may_span => Err(WorkHalt::Beyond(key.to_vec())),
                    false => Err(WorkHalt::Error(together::apart(first, key))),
                }
            }
        }
    }

    /// The core of all keys of a command; `None` if there may be several.
    pub(super) fn sole_owner(&mut self, spec: &Spec, args: &[&[u8]]) -> Result<Option<usize>, WorkHalt> {
        let (mut first, mut is_sole) = (None, true);
        let store = &self.own.runner.store;
        match self.span {
            KeySpan::Lent(_) if spec.key_pattern(args).is_some() => return Ok(None),
            KeySpan::Shard(shard, _) if spec.key_pattern(args).is_some() && store.entries().has_ledger(shard) => {
                return Err(WorkHalt::Locked);
            }
            _ => {}
        }
        if spec.may_leave_shard(args, store.keyspace(), &self.settings.together) {
            match self.span {
                KeySpan::Node(_) => return Ok(None),
                KeySpan::Core | KeySpan::Shard(_, true) => return Err(WorkHalt::AllShards(spec.name)),
                // The command itself refuses a key of another shard.
                KeySpan::Nothing | KeySpan::Shard(..) | KeySpan::Lent(_) => {}
            }
        }
        for at in spec.keys(args) {
            let owner = self.owner(args[at])?;
            is_sole &= *first.get_or_insert(owner) == owner;
        }
        Ok(first.filter(|_| is_sole))
    }

    /// Runs a job on several cores at once, each with its own input. The results are in the order of the inputs.
    pub(super) fn on_each<I: Send + 'static, T: Send + 'static>(
        &mut self,
        inputs: impl IntoIterator<Item = (usize, I)>,
        job: impl Fn(&mut WorkPart<'_>, I) -> T + Copy + Send + 'static,
    ) -> Result<Vec<T>, WorkHalt> {
        let KeySpan::Node(held) = &mut self.span else {
            return Ok(inputs.into_iter().map(|(_, input)| job(&mut self.own, input)).collect());
        };
        let (mut cores, mut own) = (Vec::new(), None);
        for (core, input) in inputs {
            cores.push(core);
            if core == held.here { own = Some(input) } else { held.begin(core, move |part| job(part, input)) }
        }
        let mut own = own.map(|input| job(&mut self.own, input));
        cores.into_iter().map(|core| own.take_if(|_| core == held.here).map_or_else(|| held.result(core), Ok)).collect()
    }

    pub(super) fn note_use(&mut self, core: usize, spec: &Spec) {
        if let KeySpan::Node(held) = &mut self.span
            && spec.flags.contains(Flags::WRITE)
        {
            held.note_write(core);
        }
    }

    /// Runs a command with inner keys, and appends its reply.
    pub(super) fn command(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), WorkHalt> {
        let core = match self.sole_owner(spec, args)? {
            Some(core) => core,
            None if matches!(self.span, KeySpan::Lent(_)) => return self.sort_on_lent(spec, args, protocol, out),
            None => return self.across(spec, args, protocol, out),
        };
        self.note_use(core, spec);
        if core == self.here() {
            self.own.command(spec, args, protocol, out);
            return Ok(());
        }
        let run = move |part: &mut WorkPart<'_>, args: Vec<u8>| part.reply_to(spec, &args, protocol).0;
        out.append(&mut self.on_each([(core, joined(args))], run)?[0]);
        Ok(())
    }

    /// Runs `work` so that it changes nothing if it fails.
    pub(super) fn attempt<T, E>(
        &mut self,
        is_script: bool,
        work: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        self.own.begin_attempt(is_script);
        if let KeySpan::Node(held) = &mut self.span {
            held.tell_all(move |part| part.begin_attempt(is_script));
        }
        let result = work(self);
        if let KeySpan::Node(held) = &mut self.span {
            let is_kept = result.is_ok();
            held.tell_all(move |part| part.end_attempt(is_kept));
        }
        self.own.end_attempt(result.is_ok());
        result
    }
}

impl WorkPart<'_> {
    /// [`WorkPart::command`] with [`joined`] arguments.
    pub(super) fn reply_to(&mut self, spec: &'static Spec, args: &[u8], protocol: Protocol) -> (Vec<u8>, i64) {
        let mut reply = Vec::new();
        let aux = self.command(spec, &fields(args).expect("the holder has joined them"), protocol, &mut reply);
        (reply, aux)
    }
}
