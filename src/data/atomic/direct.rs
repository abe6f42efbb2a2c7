//! Runs a script without a task, on a node that is alone: for a session of this core, or from a sibling's frame.
//!
//! ```text
//!   frame   a command: its arguments │ the script's name │ the user's name
//!           aux: the version of the users, or 0 if this one may do everything
//!           index: database << 1 | whether it follows others of its run
//! ```
//!
//! Not here: what may follow such a script (`net/src/session/scripts.rs`), and the task of one that comes back
//! (`commands/batch.rs`).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use gridkv_engine::command::{self, CommandId, Spec, script_keys};
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::reply::Reply;
use gridkv_net::budget::FREE_BYTES;
use gridkv_net::frame::{Batch, Frame, FrameHead, Frames, Mark, ReplyStatus};
use gridkv_net::mesh::{CoreId, REPLIES_PER_TURN};
use gridkv_net::request::packed::joined;
use gridkv_net::request::{CallEnd, ClientAccess, KeyPlacement, SessionUser};
use gridkv_net::resp::{Protocol, Writer};
use gridkv_net::session::{Client, ScriptHome, ScriptTry};

use super::sources::{KnownScripts, ScriptSource};
use super::{AtomicWork, KeySpan, ROUND_BYTES, WorkHalt, WorkPart, WorkReach, WorkResult, script};
use crate::data::CoreState;
use crate::data::pace::{SLICE, TurnPace};
use crate::data::progress::note_progress;
use crate::data::run::{CallSender, CoreAccounts, Runner, StoreRole};
use crate::data::serve::is_script;
use crate::data::terms::ReplyTerms;
use crate::error::PANIC_REPLY;
use crate::metrics::slowlog;
use crate::users::address::OF_CLUSTER;

const WHOLE: &str = "batches inside a node are whole";
const SKIPPED: ScriptTry = ScriptTry { accounted: 0, has_strayed: false, is_late: true };

/// What a core reuses for such scripts.
pub(crate) struct ScriptRunner {
    /// The terms of the present one.
    work: AtomicWork,
    /// By sibling: its last run.
    runs: Vec<RunSoFar>,
    /// What the scripts of siblings have taken in this turn.
    pub(crate) served_for: Duration,
    inner_key: Vec<u8>,
}

/// The rest of a run comes back when one of its scripts has, or they have used the time or the bytes of a round. Its
/// task then waits for a client that does not read, and the like.
#[derive(Clone, Copy, Default)]
struct RunSoFar {
    is_halted: bool,
    spent: Duration,
    bytes: usize,
}

/// A call of a script, and who makes it.
pub(crate) struct DirectCall<'a> {
    pub(crate) spec: &'static Spec,
    pub(crate) args: &'a [&'a [u8]],
    pub(crate) name: &'a [u8],
    pub(crate) database: Database,
    pub(crate) protocol: Protocol,
    /// `None` if it may do everything.
    pub(crate) user: Option<Arc<SessionUser>>,
    pub(crate) sender: CallSender<'a>,
}

/// The user of a client, unless it may do everything.
pub(crate) fn limited_user(client: &Client) -> Option<&Arc<SessionUser>> {
    client.user.as_ref().filter(|user| !user.rights.needs_no_check())
}

impl ScriptRunner {
    pub(crate) fn new(known: Arc<KnownScripts>, cores: usize) -> ScriptRunner {
        let work = AtomicWork {
            packed: Vec::new(),
            is_transaction: false,
            is_direct: true,
            protocol: Protocol::Resp2,
            is_limited: true,
            is_monitored: false,
            is_read_only: false,
            user: None,
            sources: Vec::new(),
            known: Some(known),
            client: Arc::new(OF_CLUSTER.clone()),
            accounted: 0.into(),
            tracking: None,
            allowance: super::ReplyAllowance::ANY,
        };
        ScriptRunner { work, runs: vec![RunSoFar::default(); cores], served_for: Duration::ZERO, inner_key: Vec::new() }
    }
}

impl CoreState {
    /// Where a script can run directly; `None` if it is unknown, publishes, or declares keys of several cores.
    pub(crate) fn home_of_script(
        &mut self,
        owners: &KeyPlacement,
        (spec, args, database): (&Spec, &[&[u8]], Database),
    ) -> Option<ScriptHome> {
        let ScriptRunner { work, inner_key, .. } = &mut self.scripts;
        let name_of = |source: &Arc<ScriptSource>| (!source.publishes.load(Ordering::Relaxed)).then_some(source.name);
        let name = match work.known.as_ref()? {
            known if spec.name.starts_with("fcall") => name_of(&known.functions.load().source_of(args[1]).ok()?),
            known if spec.name.starts_with("evalsha") => known.with(args[1], name_of)?,
            known => known.with(&script::name_of(args[1]).ok()?, name_of)?,
        }?;
        let (rules, keyspace) = (self.store.together(), owners.keyspace());
        let mut hashes = args[script_keys(args).ok()?].iter().map(|key| match rules.mark(database, key) {
            Some(mark) if key.len() <= FREE_BYTES => {
                inner_key.clear();
                mark.write_before(key, inner_key);
                keyspace.locate(inner_key)
            }
            _ => keyspace.locate(&rules.inner(database, key)),
        });
        let first = hashes.next();
        let core = first.map_or(self.mesh.here(), |hash| owners.owner_of(hash));
        let home = ScriptHome { core, hash: first.unwrap_or(KeyHash::MIN), name };
        hashes.all(|hash| owners.owner_of(hash) == core).then_some(home)
    }

    /// Appends a script to the lane to its home. `head` says who waits for its reply.
    pub(crate) fn send_script(
        &mut self,
        (head, follows): (FrameHead, bool),
        client: &Client,
        home: &ScriptHome,
        (spec, args): (&Spec, &[&[u8]]),
    ) {
        let (aux, user) = limited_user(client).map_or((0, ""), |user| (self.users.version as i64, &user.name));
        let (index, flag) = ((client.database.index() as u32) << 1 | u32::from(follows), client.protocol.flag());
        let head = FrameHead { hash: home.hash.0, spec: spec.id.0, aux, index, flag, ..head };
        self.mesh.command_with(home.core, head, args, &[&home.name, user.as_bytes()]);
    }

    /// Runs and accounts a script, and appends its reply. Returns its time.
    pub(crate) fn run_script(&mut self, call: DirectCall<'_>, out: &mut Vec<u8>) -> Result<Duration, ScriptTry> {
        if !self.solo || self.messages.is_monitored() || !self.make_way_for_script() {
            return Err(SKIPPED);
        }
        let DirectCall { spec, args, name, database, protocol, user, sender } = call;
        let CoreState { store, metrics, settings, logs, flushes, messages, mesh, scripts, tools, .. } = self;
        let (work, start) = (&mut scripts.work, out.len());
        (work.protocol, work.user, work.accounted) = (protocol, user, 0.into());
        work.is_read_only = self.following.access() != ClientAccess::Full;
        note_progress();
        let (role, accounts) = (StoreRole::Own { flushes, solo: true }, CoreAccounts { metrics, logs, settings });
        let runner = Runner { store, role, now: self.now, sender, accounts };
        let bytes = args.iter().map(|arg| 4 + arg.len()).sum();
        let part = WorkPart::new(runner, ReplyTerms::new(Some(mesh.budget()), false), bytes);
        let mut reach = WorkReach::new(work, part, KeySpan::Core, messages, tools, Vec::new());
        let (began, function) = (reach.began, if spec.name.starts_with("fcall") { args[1] } else { b"" });
        let result = &mut WorkResult::default();
        let run = || script::run(&mut reach, (spec, args, database), (name, function), result, out);
        let ran = catch_unwind(AssertUnwindSafe(run));
        drop(reach);
        self.store.keep_arrivals(self.now);
        let (took, accounted) = (began.elapsed(), *work.accounted.get_mut() as u32);
        if took > SLICE {
            // Other requests of this turn follow.
            self.read_clock();
        }
        match ran {
            Ok(Ok(())) => {}
            Ok(Err(halt)) => {
                out.truncate(start);
                let has_strayed = matches!(halt, WorkHalt::Beyond(_) | WorkHalt::AllShards(_) | WorkHalt::Locked(None));
                return Err(ScriptTry { accounted, has_strayed, is_late: true });
            }
            Err(_) => {
                out.truncate(start);
                self.metrics.panics += 1;
                Writer::new(protocol, out).error(PANIC_REPLY);
            }
        }
        let end = CallEnd::of_reply(&out[start..]);
        self.accounts().account(sender, spec, &|| slowlog::shown(args), Some(took.into()), end);
        self.serve_waiters();
        Ok(took)
    }

    /// Serves a sibling's scripts from `mark` on, while there is time. Returns the place of the next request, if any.
    pub(crate) fn serve_scripts(
        &mut self,
        from: CoreId,
        (requests, mark): (&Batch, Mark),
        pace: &mut TurnPace,
    ) -> Option<Mark> {
        let mut args = Vec::new();
        for frame in Frames::from(requests.bytes(), mark.at).map(|frame| frame.expect(WHOLE)) {
            // A run has its own limits.
            let begins_run = frame.head.index & 1 == 0;
            if !is_script(&frame)
                || begins_run && (self.mesh.waiting_replies(from) >= REPLIES_PER_TURN || !pace.allows(true))
            {
                return Some(Mark { at: frame.at(), keys: 0 });
            }
            self.serve_script(from, &frame, &mut args);
        }
        None
    }

    /// Answers the frame of a script, or sends it back.
    pub(crate) fn serve_script<'f>(&mut self, from: CoreId, frame: &Frame<'f>, args: &mut Vec<&'f [u8]>) {
        let (head, all) = (&frame.head, frame.args(args).expect(WHOLE));
        let (args, &[name, user]) = all.split_last_chunk().expect("`send_script` has written it");
        let mut run = if head.index & 1 == 0 { RunSoFar::default() } else { self.scripts.runs[from.index()] };
        let user = self.users.get(user).filter(|_| head.aux == self.users.version as i64).map(|it| it.seen.clone());
        let mut reply = std::mem::take(&mut self.buffer);
        reply.clear();
        let ran = match run.is_halted || run.spent > SLICE || run.bytes > ROUND_BYTES || head.aux != 0 && user.is_none()
        {
            true => Err(SKIPPED),
            false => {
                let spec = command::by_id(CommandId(head.spec)).expect(WHOLE);
                let database = Database::any(head.index >> 1).expect("`send_script` has written it");
                let (protocol, sender) = (Protocol::from_flag(head.flag), CallSender::Connection(from, head.conn));
                self.run_script(DirectCall { spec, args, name, database, protocol, user, sender }, &mut reply)
            }
        };
        match ran {
            Ok(took) => {
                self.scripts.served_for += took;
                (run.spent, run.bytes) = (run.spent + took, run.bytes + reply.len());
                self.mesh.replies(from).push_reply(head, ReplyStatus::Encoded, 0, &reply);
            }
            Err(tried) => {
                run.is_halted = true;
                self.mesh.replies(from).push_reply(head, ReplyStatus::Done, tried.to_aux(), &joined(args));
            }
        }
        if reply.capacity() <= ROUND_BYTES {
            self.buffer = reply;
        }
        self.scripts.runs[from.index()] = run;
    }
}
