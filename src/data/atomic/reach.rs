//! The keys that atomic work may use.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gridkv_cluster::log::UsedShards;
use gridkv_cluster::planted::Planted;
use gridkv_cluster::spanning::moving::is_below_floor;
use gridkv_engine::command::{Property, Spec};
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;
use gridkv_engine::together::{self, TogetherRules};
use gridkv_net::request::CallEnd;
use gridkv_net::request::packed::{Watched, WatchedState};
use gridkv_net::resp::Protocol;

use super::distant_commands::spares_value;
use super::error::WorkError;
use super::questions::{MOST_ANSWERS, NodeAnswer, NodeQuestion, OpenQuestion, TOO_MANY_QUESTIONS};
use super::remote_keys::{RemoteKeysRun, SEQUENCED_SCRIPT};
use super::{AtomicWork, WorkHalt, WorkPart, WorkTools};
use crate::config::settings::Settings;
use crate::messages::CoreMessages;
use crate::metrics::Watch;

/// Which keys work may use.
pub(crate) enum KeySpan<'a, 'h> {
    /// None: in a cluster its shard is not known yet.
    Nothing,
    /// Those of one shard that are not locked, on its primary. With whether its sender can go on with further ones.
    Shard(ShardId, bool),
    /// Those that several shards or cores have lent.
    Lent(&'a mut RemoteKeysRun<'h>),
    /// Those of this core that are not locked, on a node that is alone.
    Core,
}

/// What widens a [`KeySpan::Shard`] on the sequencer: it may use all keys of its core that are not locked.
pub(crate) struct FurtherShards<'a> {
    pub(crate) used: &'a mut UsedShards,
    /// The oldest version of the layout by which its keys are named.
    pub(crate) layout: u64,
}

/// Whether the sequencer must leave a key alone: it is locked, or may have left its shard since this layout.
#[inline]
pub(crate) fn is_in_the_way(store: &mut Store, layout: u64, (hash, key): (KeyHash, &[u8])) -> bool {
    let shard = store.keyspace().shard(hash);
    is_below_floor(layout, store.layout_floor(shard), Planted::default()) || store.is_barred(hash, key)
}

impl Settings {
    /// How long a script may run.
    pub(crate) fn script_time(&self) -> Duration {
        Some(self.config.script_time_limit).filter(|time| !time.is_zero()).unwrap_or(Duration::from_secs(60))
    }
}

#[cfg_attr(not(feature = "lua"), expect(dead_code))]
pub(crate) struct WorkReach<'a, 'h> {
    pub(super) work: &'a AtomicWork,
    pub(super) own: WorkPart<'a>,
    pub(super) span: KeySpan<'a, 'h>,
    pub(crate) further: Option<FurtherShards<'a>>,
    pub(super) settings: &'a Settings,
    pub(super) together: TogetherRules,
    pub(super) messages: &'a CoreMessages,
    pub(super) tools: &'a WorkTools,
    /// The answers that are at hand; the first `used_answers` have been used in this try.
    answers: Vec<Arc<NodeAnswer>>,
    used_answers: usize,
    pub(super) began: Instant,
    /// What its scripts have taken, and what they may not take here.
    pub(super) script_time: Duration,
    /// The first key in the shard, for the error about one beyond.
    first_key: Option<Vec<u8>>,
    /// The keys that it has used, if its messages may need a ticket from this place.
    pub(super) used: Option<BTreeSet<KeyHash>>,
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
        tools: &'a WorkTools,
        answers: Vec<Arc<NodeAnswer>>,
    ) -> WorkReach<'a, 'h> {
        let (settings, began) = (own.runner.accounts.settings, Instant::now());
        let (used_answers, first_key, ended, last_error) = Default::default();
        let is_sequenced = matches!(&span, KeySpan::Lent(lent) if lent.is_sequenced);
        let script_time =
            if is_sequenced { settings.script_time().saturating_sub(SEQUENCED_SCRIPT) } else { Duration::ZERO };
        let has_tickets = !work.is_direct
            && match span {
                KeySpan::Lent(_) => is_sequenced,
                KeySpan::Shard(..) => true,
                KeySpan::Nothing | KeySpan::Core => messages.has_channels(),
            };
        WorkReach {
            used: has_tickets.then(BTreeSet::new),
            together: own.runner.store.together().clone(),
            work,
            own,
            span,
            further: None,
            settings,
            messages,
            tools,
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
            _ if self.used_answers == MOST_ANSWERS => Err(WorkHalt::refused(TOO_MANY_QUESTIONS)),
            Some(at) => {
                self.answers.swap(at, self.used_answers);
                self.used_answers += 1;
                Ok(&self.answers[self.used_answers - 1].reply)
            }
            None => Err(WorkHalt::Asks(Box::new(OpenQuestion {
                question,
                used: self.answers[..self.used_answers].to_vec(),
            }))),
        }
    }

    /// Whether it runs on a node that is alone.
    #[cfg_attr(not(feature = "lua"), expect(dead_code))]
    pub(super) fn is_alone(&self) -> bool {
        match &self.span {
            KeySpan::Lent(lent) => lent.is_alone,
            span => matches!(span, KeySpan::Core),
        }
    }

    /// Whether it runs for a client of another node or core, of which this one knows nothing.
    #[cfg_attr(not(feature = "lua"), expect(dead_code))]
    pub(super) fn is_on_primary(&self) -> bool {
        match &self.span {
            KeySpan::Lent(lent) => lent.is_sequenced,
            span => matches!(span, KeySpan::Shard(..)),
        }
    }

    /// The running script may exceed the limit of a full store by a little.
    #[cfg_attr(not(feature = "lua"), expect(dead_code))]
    pub(super) fn let_finish(&mut self) {
        match &mut self.span {
            KeySpan::Lent(lent) => lent.may_finish = true,
            _ if self.own.full.is_some() => self.own.runner.store.allow_to_finish(),
            _ => {}
        }
    }

    /// Halts the work unless it may use an inner key.
    pub(super) fn admit_key(&mut self, key: &[u8]) -> Result<(), WorkHalt> {
        let store = &mut *self.own.runner.store;
        let hash = store.locate(key);
        if let Some(used) = &mut self.used {
            used.insert(hash);
        }
        match (&mut self.span, hash) {
            (KeySpan::Lent(lent), _) => lent.on_use(store, key),
            (KeySpan::Core, hash) if store.pins().holder_of(hash, key).is_some() => Err(WorkHalt::Locked(Some(hash))),
            (KeySpan::Core, _) if store.together().is_outdated(key) => Err(WorkError::Moved.into()),
            (KeySpan::Core, hash) if store.entries().owns(hash) => Ok(()),
            (KeySpan::Core | KeySpan::Nothing, _) => Err(WorkHalt::Beyond(key.to_vec())),
            (KeySpan::Shard(shard, may_span), hash) => {
                if let Some(FurtherShards { used, layout }) = &mut self.further {
                    if !store.entries().owns(hash) {
                        return Err(WorkHalt::Beyond(key.to_vec()));
                    }
                    used.add(store.keyspace().shard(hash));
                    return if is_in_the_way(store, *layout, (hash, key)) {
                        Err(WorkHalt::Locked(None))
                    } else {
                        Ok(())
                    };
                }
                let first = self.first_key.get_or_insert_with(|| key.to_vec());
                match store.keyspace().shard(hash) == *shard {
                    true if store.is_barred(hash, key) => Err(WorkHalt::Locked(None)),
                    true => Ok(()),
                    false if *may_span => Err(WorkHalt::Beyond(key.to_vec())),
                    false => Err(WorkHalt::refused(together::apart(first, key))),
                }
            }
        }
    }

    /// The same for a watched key. Only a version can be checked without the history of its shard.
    pub(super) fn admit_watched(&mut self, watched: &Watched<&[u8]>) -> Result<(), WorkHalt> {
        if self.is_further(watched.key) && !matches!(watched.state, WatchedState::Present(_)) {
            return Err(WorkHalt::Beyond(watched.key.to_vec()));
        }
        self.admit_key(watched.key)
    }

    /// Whether a key is in one of the [`FurtherShards`].
    fn is_further(&self, key: &[u8]) -> bool {
        let store = &self.own.runner.store;
        self.further.is_some()
            && !matches!(self.span, KeySpan::Shard(shard, _) if shard == store.keyspace().shard(store.locate(key)))
    }

    /// As [`WorkReach::admit_key`], for all keys of a command. Those of the patterns of `SORT` on remote keys show only
    /// when it runs.
    pub(super) fn admit_keys(&mut self, spec: &Spec, args: &[&[u8]]) -> Result<(), WorkHalt> {
        // A scratch store does not know how its keys were used.
        if matches!(&self.span, KeySpan::Lent(lent) if lent.is_leased) && spec.has(Property::INSPECTS) {
            return Err(WorkHalt::NeedsTask);
        }
        let store = &self.own.runner.store;
        if spec.key_pattern(args).is_some() {
            let may_leave = spec.may_leave_shard(args, store.keyspace(), &self.together);
            match self.span {
                _ if spec.keys(args).any(|at| self.is_further(args[at])) => return Err(WorkHalt::AllShards(spec.name)),
                KeySpan::Shard(shard, _) if store.entries().has_ledger(shard) => return Err(WorkHalt::Locked(None)),
                KeySpan::Core if !store.pins().is_empty() => return Err(WorkHalt::Locked(None)),
                KeySpan::Core | KeySpan::Shard(_, true) if may_leave => return Err(WorkHalt::AllShards(spec.name)),
                // The command itself refuses a key of another shard.
                _ => {}
            }
        }
        let is_blind =
            matches!(&self.span, KeySpan::Lent(lent) if !lent.bare.is_empty()) && super::is_blind(spec, args);
        let spares = matches!(&self.span, KeySpan::Lent(lent) if !lent.distant.is_empty()) && spares_value(spec, args);
        spec.keys(args).try_for_each(|at| match &mut self.span {
            KeySpan::Lent(lent) if spares && lent.distant.has(args[at]) => lent.count_use(args[at]),
            KeySpan::Lent(lent) if is_blind && lent.bare.contains(args[at]) => Ok(()),
            _ => self.admit_key(args[at]),
        })
    }

    /// Runs a command with inner keys, and appends its reply.
    pub(super) fn command(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), WorkHalt> {
        self.admit_keys(spec, args)?;
        if let KeySpan::Lent(lent) = &self.span {
            if spec.key_pattern(args).is_some() {
                return self.sort_on_lent(spec, args, protocol, out);
            } else if spec.keys(args).any(|at| lent.distant.has(args[at])) && spares_value(spec, args) {
                return self.on_distant(spec, args, protocol, out);
            }
        }
        self.own.command(spec, args, protocol, out);
        Ok(())
    }

    /// Runs `work` so that it changes nothing if it fails.
    pub(super) fn attempt<T, E>(
        &mut self,
        is_script: bool,
        work: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let (flushed, steps) =
            if let KeySpan::Lent(lent) = &self.span { (lent.flushed, lent.distant.mark()) } else { Default::default() };
        self.own.begin_attempt(is_script);
        let result = work(self);
        self.own.end_attempt(result.is_ok());
        if let (KeySpan::Lent(lent), Err(_)) = (&mut self.span, &result) {
            lent.flushed = flushed;
            lent.distant.undo(steps);
        }
        result
    }
}
