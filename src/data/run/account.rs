//! The last step of every command: the statistics, the slow log, the latency monitor and `ACL LOG`.
//!
//! A command is accounted once, with its error, by the code that sees it end:
//!
//! | the command | is accounted |
//! |---|---|
//! | runs on one core of a node that is alone | there |
//! | runs on several cores, on replicated data, in a task, or waits | on its sender's node, when its reply is whole |
//! | is part of a transaction or a script | on the node that runs it |
//!
//! Not here: plain GET, SET and DEL, which count themselves with less (`short`), and which calls are samples
//! ([`crate::metrics::commands`]).

use std::time::Duration;

use gridkv_engine::coding::push_field;
use gridkv_engine::command::{self, AtomicRole, CommandId, Flags, Route, Spec};
use gridkv_engine::database::Database;
use gridkv_net::errors::ErrorCode;
use gridkv_net::frame::{FrameHead, FrameKind};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::packed::fields;
use gridkv_net::request::{AccessRefusal, CallEnd, PartedCall};

use crate::clock::unix_ms;
use crate::config::settings::Settings;
use crate::data::waiters::is_of_application;
use crate::metrics::latency::Monitor;
use crate::metrics::slowlog::{self, Slowlog};
use crate::metrics::{CallTime, CoreMetrics, Watch, is_refusal};
use crate::users::address::{APPLICATION, ClientLabel};
use crate::users::refusals::Refusals;

/// If the threshold of the slow log or the latency monitor is below this, every command is timed.
const FINE_THRESHOLD: Duration = Duration::from_millis(1);
/// A command with arguments of this size may be slow, so it is timed.
const LARGE: usize = 64 << 10;

/// Whose command it is.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallSender<'a> {
    Known(&'a ClientLabel),
    /// A connection of that core, which knows its label.
    Connection(CoreId, u64),
}

impl CallSender<'_> {
    pub(crate) const APPLICATION: CallSender<'static> = CallSender::Known(&APPLICATION);

    /// The sender of a frame, which has come from that core or else from a foreign thread.
    #[inline]
    pub(crate) fn of(head: &FrameHead, from: Option<CoreId>) -> CallSender<'static> {
        match from {
            Some(core) if !is_of_application(head.conn) => CallSender::Connection(core, head.conn),
            _ => CallSender::APPLICATION,
        }
    }
}

/// What a core keeps of single commands.
pub(crate) struct CallLogs {
    pub(crate) slow: Slowlog,
    pub(crate) latency: Monitor,
    pub(crate) refusals: Refusals,
}

impl CallLogs {
    /// For core `core` of `cores`.
    pub(crate) fn new(core: usize, cores: usize) -> CallLogs {
        CallLogs { slow: Slowlog::new(core, cores), latency: Monitor::default(), refusals: Refusals::new(core, cores) }
    }
}

/// The parts of a core that accounting needs.
pub(crate) struct CoreAccounts<'a> {
    pub(crate) metrics: &'a mut CoreMetrics,
    pub(crate) logs: &'a mut CallLogs,
    pub(crate) settings: &'a Settings,
}

impl CoreAccounts<'_> {
    /// The same for a shorter time.
    #[inline]
    pub(crate) fn lend(&mut self) -> CoreAccounts<'_> {
        CoreAccounts { metrics: self.metrics, logs: self.logs, settings: self.settings }
    }

    /// `None` if a call is not timed; otherwise whether it is a sample.
    #[inline]
    fn timing(&self, spec: &Spec, args: &[&[u8]]) -> Option<bool> {
        let is_timed = self.settings.is_slow(FINE_THRESHOLD - Duration::from_nanos(1)) || is_heavy(spec, args);
        (is_timed || self.metrics.is_next_due(spec.id)).then_some(!is_timed)
    }

    /// Call it before a command runs. A command that then does not end is not counted.
    #[inline]
    pub(crate) fn begin(&self, spec: &Spec, args: &[&[u8]]) -> Option<Watch> {
        self.timing(spec, args).map(|is_sample| if is_sample { Watch::sample() } else { Watch::each() })
    }

    /// Accounts that command.
    #[inline]
    pub(crate) fn end(
        &mut self,
        sender: CallSender<'_>,
        spec: &Spec,
        args: &[&[u8]],
        watch: Option<Watch>,
        end: CallEnd<'_>,
    ) {
        if watch.is_none() && end == CallEnd::Done {
            self.metrics.record_command(spec, 1);
        } else {
            let time = watch.map(|watch| self.metrics.time_of(&watch));
            self.account(sender, spec, &|| slowlog::shown(args), time, end);
        }
    }

    /// Call it before the parts of a command begin.
    pub(crate) fn begin_parts(&self, spec: &'static Spec, args: &[&[u8]]) -> PartedCall {
        let is_sample = self.timing(spec, args);
        parted(spec, args, is_sample, is_sample.and(self.settings.config.slowlog_threshold).is_some())
    }

    /// Accounts that command.
    pub(crate) fn end_parts(&mut self, sender: CallSender<'_>, call: &PartedCall, end: CallEnd<'_>) {
        let shown = || fields(&call.shown).into_iter().flatten().map(<[u8]>::to_vec).collect();
        let time = call.is_sample.map(|is_sample| CallTime { took: call.took, is_sample });
        self.account(sender, call.spec, &shown, time, end);
    }

    /// Accounts a command. `shown` makes its arguments for the slow log.
    pub(crate) fn account(
        &mut self,
        sender: CallSender<'_>,
        spec: &Spec,
        shown: &dyn Fn() -> Vec<Vec<u8>>,
        time: Option<CallTime>,
        end: CallEnd<'_>,
    ) {
        match end {
            CallEnd::Failed(text) if is_rejected(spec, text) => self.refuse(Some(spec.id), text),
            _ => {
                self.metrics.record_command(spec, 1);
                time.into_iter().for_each(|time| self.metrics.record_took(spec.id, time));
                if let CallEnd::Failed(text) = end {
                    self.metrics.record_failed(spec.id);
                    self.metrics.record_error(text);
                }
            }
        }
        if let Some(CallTime { took, .. }) = time.filter(|time| self.settings.is_slow(time.took)) {
            self.note_slow(sender, spec, shown, took);
        }
    }

    #[cold]
    fn note_slow(&mut self, sender: CallSender<'_>, spec: &Spec, shown: &dyn Fn() -> Vec<Vec<u8>>, took: Duration) {
        let (config, now) = (&self.settings.config, unix_ms());
        if config.latency_threshold().is_some_and(|least| took >= least) {
            self.logs.latency.record(now, took, spec.flags.contains(Flags::FAST));
        }
        if config.slowlog_threshold.is_some_and(|least| took >= least) && !spec.flags.contains(Flags::SKIP_SLOWLOG) {
            let client = match sender {
                CallSender::Known(client) => Ok((client.addr.to_string(), client.name.clone())),
                CallSender::Connection(core, conn) => Err((core, conn)),
            };
            // The slow log may have been off when a command in parts began.
            let shown = Some(shown()).filter(|shown| !shown.is_empty()).unwrap_or_else(|| vec![spec.name.into()]);
            self.logs.slow.record(now, took, shown, client, config.slowlog_len);
        }
    }

    /// Accounts the error for a command that has not run, or for no command.
    #[cold]
    pub(crate) fn refuse(&mut self, command: Option<CommandId>, text: &[u8]) {
        command.into_iter().for_each(|id| self.metrics.record_rejected(id));
        self.metrics.record_error(text);
    }

    /// Takes back the error of a script's call, because the script's own reply passes it on and counts it.
    pub(crate) fn pass_on(&mut self, text: &[u8]) {
        self.metrics.record_errors(text, -1);
    }

    /// Adds an entry to `ACL LOG`.
    #[cold]
    pub(crate) fn deny(&mut self, client: (&ClientLabel, Database), refusal: AccessRefusal<'_>) {
        self.logs.refusals.record(unix_ms(), refusal, client, self.settings.config.acllog_len);
    }

    /// Counts calls that the caches of application threads have answered.
    pub(crate) fn count_cached(&mut self, spec: &Spec, calls: u64) {
        self.metrics.record_command(spec, calls);
    }
}

/// Whether a command with this error counts as one that has not run.
fn is_rejected(spec: &Spec, text: &[u8]) -> bool {
    match spec.atomic_role() {
        // A script runs until one of its calls lacks memory.
        AtomicRole::Script if ErrorCode::of(text) == ErrorCode::OutOfMemory => false,
        // The commands of a connection, EXEC among them, have an effect whatever their error is.
        _ => is_refusal(text) && spec.route != Route::Session,
    }
}

/// The command that a request is accounted as.
pub(crate) fn command_of(kind: FrameKind, head: &FrameHead) -> Option<&'static Spec> {
    command::by_id(match kind {
        FrameKind::Get => CommandId::GET,
        FrameKind::Set => CommandId::SET,
        FrameKind::Delete => CommandId::DEL,
        FrameKind::Command => CommandId(head.spec),
        FrameKind::Exec => CommandId::EXEC,
        FrameKind::Version | FrameKind::Group | FrameKind::Reply => return None,
    })
}

/// A command whose parts are about to begin. Its arguments are kept if it `may_be_logged`.
pub(crate) fn parted(spec: &'static Spec, args: &[&[u8]], is_sample: Option<bool>, may_be_logged: bool) -> PartedCall {
    let mut shown = Vec::new();
    if may_be_logged {
        slowlog::show(args, args.len(), |word| push_field(&mut shown, word));
    }
    PartedCall { spec, is_sample, took: Duration::ZERO, shown }
}

/// Whether a command may take so long that it is always timed, because reading the clock costs little in
/// comparison. That holds for large arguments, and for short commands on large values.
#[inline]
pub(crate) fn is_heavy(spec: &Spec, args: &[&[u8]]) -> bool {
    let on_large = || spec.first_key == 0 || spec.flags.contains(Flags::READONLY) || spec.route == Route::Shard;
    !spec.flags.contains(Flags::FAST) && (args.len() > 8 || on_large()) || args.iter().any(|arg| arg.len() > LARGE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_take_long_is_timed_each_time() {
        let heavy = |words: &[&[u8]]| is_heavy(command::resolve(words).unwrap(), words);
        for line in ["LCS a b", "BITCOUNT k", "GETRANGE k 0 -1", "COPY a b", "RENAME a b", "KEYS *"] {
            assert!(heavy(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()), "{line}");
        }
        for line in
            ["GET k", "SET k v EX 9", "SETEX k 9 v", "INCR k", "DEL k", "MGET a b", "MSET a 1 b 2", "GETBIT k 7"]
        {
            assert!(!heavy(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()), "{line}");
        }
        assert!(heavy(&[b"SET", b"k", &[b'v'; LARGE + 1], b"XX"]));
        assert!(heavy(&[&b"DEL"[..]; 9]));
    }
}
