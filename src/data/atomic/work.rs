//! Atomic work and its result, as values and as the bytes that go to a shard's primary and back. Pure.
//!
//! ```text
//!   work     fields: flags │ packed transaction │ the user's name │ rules │ texts of scripts …
//!   result   0 reply   │   1 fields: reply, then place and arguments of each deferred command   │   2 (send the texts)
//!            in a round of works also   3 (it needs further shards)   │   4 (a key is locked)
//!            with messages also         5 as 1, with a first field: the ticket of its messages; empty if unheard
//!                                       6 fields: the keys that its scripts have used, and any other result
//!            if it is monitored also    7 fields: the lines of its scripts, and any other result
//!            with an allowance also     8 u32: the length of a reply that exceeds it
//!   flags    protocol │ kind │ its limits │ is read-only │ [1, for a cache [signature]]
//!   kind     its allowance in 7 bits, and whether it is a transaction
//!   limits   0 none │ 1 a client's │ 2 a client's, and it is monitored
//! ```

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use gridkv_cluster::spanning::tickets::{MessageTicket, TicketName};
use gridkv_engine::Millis;
use gridkv_engine::coding::take_field;
use gridkv_engine::command::rights::Rights;
use gridkv_engine::command::{self, AtomicRole, CommandRefusal, Property, Spec, script_keys};
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::Store;
use gridkv_engine::together::TogetherRules;
use gridkv_net::budget::{ClientBudget, Reservation};
use gridkv_net::request::SessionUser;
use gridkv_net::request::packed::{MalformedTransaction, Transaction, fields, joined};
use gridkv_net::resp::Protocol;

use super::error::WorkError;
use super::questions::OpenQuestion;
use super::sources::{KnownScripts, ScriptSource};
use crate::data::run::{CallSender, Runner, WorkPart};
use crate::data::terms::ReplyTerms;
use crate::messages::CoreMessages;
use crate::messages::authors::{KeyAuthor, TrackedWork, UsedKeys};
use crate::messages::monitor::ScriptLines;
use crate::messages::topics::TopicKind;
use crate::users::address::{ClientLabel, OF_CLUSTER};
use crate::users::whole_rules;

/// Works that run in a row stop when their replies have so many bytes.
pub(crate) const ROUND_BYTES: usize = 32 << 10;

const TOO_LARGE: &str = "ERR work over several shards may have 1,048,576 keys and 320 MiB (48 MiB before `gridkv-node \
    admin upgrade`), use 65,535 undeclared keys, read 48 MiB or get 64 MiB of replies from a shard, and list a \
    database of 200,000 keys; nothing was done: work in several calls";

/// The longest reply that the sender of some work has room for, in steps of at most a quarter. A primary of cluster
/// version 10 knows only [`ReplyAllowance::ANY`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplyAllowance(u8);

impl ReplyAllowance {
    pub(crate) const ANY: ReplyAllowance = ReplyAllowance(0);
    /// 32 KiB, for which no room is made.
    pub(crate) const SHORT: ReplyAllowance = ReplyAllowance(52);

    pub(crate) fn at_least(bytes: usize) -> ReplyAllowance {
        (Self::SHORT.0..128).map(ReplyAllowance).find(|it| it.bytes() >= bytes).unwrap_or(Self::ANY)
    }

    #[inline]
    pub(crate) fn bytes(self) -> usize {
        if self == Self::ANY { usize::MAX } else { usize::from(4 + (self.0 & 3)) << (self.0 >> 2) }
    }
}

/// A transaction, or a single command.
#[derive(Debug)]
pub(crate) struct AtomicWork {
    /// A script is named by its hash here, also in `EVAL`; a function by its library's, and then its name.
    pub(crate) packed: Vec<u8>,
    pub(crate) is_transaction: bool,
    /// Whether it is a script that no task waits for. It has neither `packed`, `sources` nor its own `client`.
    pub(crate) is_direct: bool,
    pub(crate) protocol: Protocol,
    /// Whether it is a client's, whose memory and work are limited.
    pub(crate) is_limited: bool,
    /// Whether it is a client's, whose node has monitors.
    pub(crate) is_monitored: bool,
    /// Whether the node follows a server.
    pub(crate) is_read_only: bool,
    /// Whose rights its scripts have; `None` if that is all.
    pub(crate) user: Option<Arc<SessionUser>>,
    pub(crate) sources: Vec<Arc<ScriptSource>>,
    /// For `SCRIPT KILL`; `None` on a primary.
    pub(crate) known: Option<Arc<KnownScripts>>,
    pub(crate) client: Arc<ClientLabel>,
    /// How many of its commands earlier tries have accounted. The next try repeats them, and does not account them.
    pub(crate) accounted: AtomicUsize,
    pub(crate) tracking: Option<TrackedWork>,
    pub(crate) allowance: ReplyAllowance,
}

/// A command that the client's node runs when the work is safe.
#[derive(Debug)]
pub(crate) struct DeferredCommand {
    /// Where its reply belongs; `None` for that of a script.
    pub(crate) at: Option<usize>,
    pub(crate) spec: &'static Spec,
    pub(crate) args: Vec<Vec<u8>>,
}

impl DeferredCommand {
    /// The kind, the channel and the text of its message, if it publishes one.
    pub(crate) fn message(&self) -> Option<(TopicKind, &[u8], &[u8])> {
        let [_, channel, text] = &self.args[..] else { return None };
        self.spec.has(Property::PUBLISHES).then(|| (TopicKind::of_command(self.spec.name), &channel[..], &text[..]))
    }
}

/// When the messages of some work are published.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum MessageTurn {
    /// At once: it has no key, or the cluster knows no tickets.
    #[default]
    Any,
    /// Never: they had no subscriber at the commit. A later one would get them behind newer ones.
    Unheard,
    Ticket(MessageTicket),
}

#[derive(Debug, Default)]
pub(crate) struct WorkResult {
    pub(crate) reply: Vec<u8>,
    pub(crate) deferred: Vec<DeferredCommand>,
    pub(crate) counted: Reservation,
    /// For the monitors of the client's node, or else of the node where the work has run.
    pub(crate) shown: ScriptLines,
    /// The last `FLUSHALL` or `FLUSHDB`, for the log.
    pub(crate) flush: Option<&'static Spec>,
    /// The keys that it has used in one place, if its messages may need a ticket from there.
    pub(crate) used: BTreeSet<KeyHash>,
    pub(crate) turn: MessageTurn,
    /// The keys that its scripts have used, if its client keeps a cache.
    pub(crate) of_scripts: Option<Box<UsedKeys>>,
}

impl WorkResult {
    pub(crate) fn messages(&self) -> impl Iterator<Item = (TopicKind, &[u8], &[u8])> {
        self.deferred.iter().filter_map(DeferredCommand::message)
    }

    /// Gives its messages their turn, on the core where it has just run. Unless it `is_committed` by that, further
    /// subscribers may still come in time.
    pub(crate) fn take_turn(&mut self, now: Millis, messages: &mut CoreMessages, is_committed: bool) {
        let note =
            |messages: &mut CoreMessages, name, used: BTreeSet<_>| messages.note_publisher(now, name, used.into_iter());
        self.take_turn_by((now, messages), is_committed, note);
    }

    /// The same if `note` knows the publishers of its keys.
    pub(crate) fn take_turn_by(
        &mut self,
        (now, messages): (Millis, &mut CoreMessages),
        is_committed: bool,
        note: impl FnOnce(&mut CoreMessages, TicketName, BTreeSet<KeyHash>) -> Vec<TicketName>,
    ) {
        let used = std::mem::take(&mut self.used);
        let is_heard =
            self.messages().map(|(kind, channel, _)| !is_committed || messages.may_be_heard(kind, channel)).max();
        self.turn = match is_heard {
            Some(false) => MessageTurn::Unheard,
            Some(true) if !used.is_empty() => {
                let name = messages.new_name();
                if !is_committed {
                    messages.expect_ticket(now, name, self.messages());
                }
                MessageTurn::Ticket(MessageTicket { name, after: note(messages, name, used) })
            }
            _ => MessageTurn::Any,
        };
    }
}

/// Why work has no result. Nothing of it was done, unless its error says so.
#[derive(Debug)]
pub(crate) enum WorkHalt {
    /// This inner key is beyond the span.
    Beyond(Vec<u8>),
    /// This command needs all shards.
    AllShards(&'static str),
    /// A transaction over several shards or cores has locked one of its keys. A node that is alone tells which.
    Locked(Option<KeyHash>),
    /// It exceeds the limits of such a transaction.
    TooLarge,
    /// The primary has not compiled one of the scripts.
    NoSource,
    /// Its reply has at least so many bytes, which exceeds its allowance.
    Cramped(usize),
    /// A direct script does what needs a task.
    NeedsTask,
    /// A script needs the answer to this.
    Asks(Box<OpenQuestion>),
    /// The error for the client.
    Error(WorkError),
}

impl From<WorkError> for WorkHalt {
    fn from(error: WorkError) -> WorkHalt {
        WorkHalt::Error(error)
    }
}

impl From<MalformedTransaction> for WorkHalt {
    fn from(error: MalformedTransaction) -> WorkHalt {
        WorkHalt::refused(error)
    }
}

/// The arguments of a packed command, and the database of one that has no inner keys. `None` if that is malformed.
pub(crate) fn in_database<'a>(spec: &Spec, args: &'a [&'a [u8]]) -> Option<(&'a [&'a [u8]], Database)> {
    if spec.first_key != 0 {
        return Some((args, Database::FIRST));
    }
    let (number, args) = args.split_last()?;
    Some((args, Database::any(*number.first()?)?))
}

/// Checks the steps that another node has packed.
fn is_sound(packed: &[u8]) -> Result<(), MalformedTransaction> {
    Transaction::read(packed)?.try_each(|spec, args| {
        let (args, _) =
            in_database(spec, args).filter(|(args, _)| spec.accepts(args.len())).ok_or(MalformedTransaction)?;
        let has_keys = spec.first_key == 0 || CommandRefusal::keyless(spec, args).is_none();
        has_keys.then_some(()).ok_or(MalformedTransaction)
    })
}

impl AtomicWork {
    /// Calls `each` with the inner keys that its commands name, and that its scripts declare.
    pub(crate) fn each_key(&self, rules: &TogetherRules, each: &mut dyn FnMut(&[u8])) {
        Transaction::each_command(&self.packed, |spec, args| match (spec.atomic_role(), in_database(spec, args)) {
            (AtomicRole::Script, Some((args, database))) => {
                let declared = script_keys(args).map_or(&[][..], |declared| &args[declared]);
                declared.iter().for_each(|key| each(&rules.inner(database, key)));
            }
            (AtomicRole::Keyed, _) => spec.keys(args).for_each(|at| each(args[at])),
            _ => {}
        });
    }

    /// Who signs its changes.
    pub(crate) fn author(&self) -> Option<KeyAuthor> {
        self.tracking?.author
    }

    /// One store's part in it.
    pub(crate) fn part<'a>(&'a self, runner: Runner<'a>, budget: &'a Arc<ClientBudget>) -> WorkPart<'a> {
        let terms = ReplyTerms::new(self.is_limited.then_some(budget), false);
        WorkPart::new(Runner { sender: CallSender::Known(&self.client), ..runner }, terms, self.packed.len())
    }

    pub(crate) fn to_bytes(&self, has_sources: bool, allowance: ReplyAllowance) -> Vec<u8> {
        let limits = u8::from(self.is_limited) << u8::from(self.is_monitored);
        let flags =
            [self.protocol.flag(), allowance.0 << 1 | u8::from(self.is_transaction), limits, self.is_read_only.into()];
        let tracking = self
            .tracking
            .iter()
            .flat_map(|it| [1].into_iter().chain(it.author.into_iter().flat_map(KeyAuthor::signature)));
        let flags: Cow<'_, [u8]> =
            if self.tracking.is_some() { flags.into_iter().chain(tracking).collect() } else { flags[..].into() };
        let (name, rules) = self.user.as_ref().map(|user| (&*user.name, user.rights.describe())).unwrap_or_default();
        let sources = self.sources.iter().filter(|_| has_sources).map(|source| &*source.text);
        joined([&flags[..], &self.packed, name.as_bytes(), &rules].into_iter().chain(sources))
    }

    /// Whether the work with these bytes has watched keys.
    pub(crate) fn watches_keys(mut bytes: &[u8]) -> bool {
        let packed = take_field(&mut bytes).and_then(|_| take_field(&mut bytes)).unwrap_or_default();
        Transaction::read(packed).is_ok_and(|all| all.watched().next().is_some())
    }

    /// Whether it is a single command that may have to be computed in slices, by the values in this store, even
    /// expired ones.
    pub(crate) fn has_long_inputs(mut bytes: &[u8], store: &mut Store) -> bool {
        let mut is_long = false;
        if let (Some([_, kind, ..]), Some(packed)) = (take_field(&mut bytes), take_field(&mut bytes))
            && kind & 1 == 0
            && is_sound(packed).is_ok()
        {
            Transaction::each_command(packed, |spec, args| is_long |= spec.has_long_inputs(args, store, 0));
        }
        is_long
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<AtomicWork> {
        let [&[protocol, kind, limited, read_only, ref tracking @ ..], packed, name, rules, ref texts @ ..] =
            fields(bytes)?[..]
        else {
            return None;
        };
        is_sound(packed).ok()?;
        let mut user = None;
        if !rules.is_empty() {
            let (mut rights, words) = (Rights::default(), rules.split(|byte| *byte == b' ').collect::<Vec<_>>());
            whole_rules(&words).ok()?.iter().try_for_each(|rule| rights.apply(rule)).ok()?;
            user = Some(Arc::new(SessionUser { id: 0, name: String::from_utf8_lossy(name).into(), rights }));
        }
        // A node without scripts says so when one is to run.
        let sources = texts.iter().filter_map(|text| Some(ScriptSource::new(super::script::name_of(text).ok()?, text)));
        Some(AtomicWork {
            packed: packed.to_vec(),
            is_transaction: kind & 1 == 1,
            allowance: ReplyAllowance(kind >> 1),
            is_direct: false,
            protocol: Protocol::from_flag(protocol),
            is_limited: limited != 0,
            is_monitored: limited == 2,
            is_read_only: read_only != 0,
            tracking: tracking.get(1..).map(|signature| TrackedWork { author: KeyAuthor::split_from(signature).0 }),
            user,
            sources: sources.collect(),
            known: None,
            client: Arc::new(OF_CLUSTER.clone()),
            accounted: 0.into(),
        })
    }
}

impl WorkHalt {
    pub(crate) fn refused(text: impl Into<String>) -> WorkHalt {
        WorkHalt::Error(WorkError::Refused(text.into()))
    }

    /// The error for the client, if there is no further try.
    pub(crate) fn into_text(self) -> String {
        match self {
            WorkHalt::Error(error) => error.into(),
            WorkHalt::AllShards(name) => format!(
                "CROSSSLOT '{name}' works on all shards, and a script in this cluster within one; nothing was done: send \
                 it outside the script"
            ),
            WorkHalt::TooLarge => TOO_LARGE.into(),
            WorkHalt::Beyond(_)
            | WorkHalt::Locked(_)
            | WorkHalt::NoSource
            | WorkHalt::NeedsTask
            | WorkHalt::Asks(_)
            | WorkHalt::Cramped(_) => "TRYAGAIN the cluster has changed meanwhile; nothing was done".into(),
        }
    }
}

/// The answer of a primary, or the text of its error.
pub(crate) fn write_result(result: Result<WorkResult, WorkHalt>, may_span: bool) -> Result<Vec<u8>, String> {
    match result {
        Ok(mut result) if result.shown.are_for_sender && !result.shown.is_empty() => {
            let lines = std::mem::take(&mut result.shown).to_bytes();
            Ok([vec![7], joined([lines, write_result(Ok(result), may_span)?])].concat())
        }
        Ok(mut result @ WorkResult { of_scripts: Some(_), .. }) => {
            let used = result.of_scripts.take().unwrap_or_default().to_bytes();
            Ok([vec![6], joined([used, write_result(Ok(result), may_span)?])].concat())
        }
        Ok(WorkResult { reply, deferred, .. }) if deferred.is_empty() => Ok([&[0][..], &reply].concat()),
        Ok(WorkResult { reply, deferred, turn, .. }) => {
            let place = |it: &DeferredCommand| it.at.map_or(Vec::new(), |at| (at as u32).to_le_bytes().to_vec());
            let commands = deferred.iter().flat_map(|it| [place(it), joined(&it.args)]);
            let (kind, ticket) = match turn {
                MessageTurn::Any => (1, None),
                MessageTurn::Unheard => (5, Some(Vec::new())),
                MessageTurn::Ticket(ticket) => (5, Some(ticket.to_bytes())),
            };
            Ok([vec![kind], joined(ticket.into_iter().chain([reply]).chain(commands))].concat())
        }
        Err(WorkHalt::NoSource) => Ok(vec![2]),
        Err(WorkHalt::Cramped(bytes)) => {
            Ok([&[8][..], &u32::try_from(bytes).unwrap_or(u32::MAX).to_le_bytes()].concat())
        }
        Err(WorkHalt::Beyond(_) | WorkHalt::AllShards(_)) if may_span => Ok(vec![3]),
        Err(WorkHalt::Locked(_)) if may_span => Ok(vec![4]),
        Err(halt) => Err(halt.into_text()),
    }
}

pub(crate) fn read_result(bytes: &[u8]) -> Result<WorkResult, WorkHalt> {
    let result = match bytes {
        [0, reply @ ..] => Some(WorkResult { reply: reply.to_vec(), ..WorkResult::default() }),
        [1, rest @ ..] => fields(rest).and_then(|fields| with_deferred(&fields)),
        [5, rest @ ..] => fields(rest).and_then(|fields| {
            let turn = MessageTicket::read(fields.first()?).map_or(MessageTurn::Unheard, MessageTurn::Ticket);
            Some(WorkResult { turn, ..with_deferred(&fields[1..])? })
        }),
        [6, rest @ ..] => fields(rest).and_then(|fields| match fields[..] {
            [used, result @ [0..6, ..]] => {
                Some(WorkResult { of_scripts: Some(UsedKeys::read(used)?.into()), ..read_result(result).ok()? })
            }
            _ => None,
        }),
        [7, rest @ ..] => fields(rest).and_then(|fields| match fields[..] {
            [lines, result @ [0..7, ..]] => {
                Some(WorkResult { shown: ScriptLines::read(lines)?, ..read_result(result).ok()? })
            }
            _ => None,
        }),
        [2] => return Err(WorkHalt::NoSource),
        [3] => return Err(WorkHalt::Beyond(Vec::new())),
        [4] => return Err(WorkHalt::Locked(None)),
        &[8, a, b, c, d] => return Err(WorkHalt::Cramped(u32::from_le_bytes([a, b, c, d]) as usize)),
        _ => None,
    };
    let unreadable = "UNKNOWN the reply of another node cannot be read: read to find out";
    result.ok_or_else(|| WorkError::Unknown(unreadable.into()).into())
}

fn with_deferred(all: &[&[u8]]) -> Option<WorkResult> {
    let [reply, ref commands @ ..] = all[..] else { return None };
    let mut deferred = Vec::new();
    for [place, args] in commands.as_chunks().0 {
        let args = fields(args).filter(|args| !args.is_empty())?;
        let spec = command::resolve(&args).ok().filter(|spec| spec.atomic_role() == AtomicRole::Deferred)?;
        let at = place.first_chunk().map(|at| u32::from_le_bytes(*at) as usize);
        deferred.push(DeferredCommand { at, spec, args: owned(&args) });
    }
    let is_sound = deferred.iter().filter_map(|command| command.at).chain([reply.len()]).is_sorted();
    is_sound.then(|| WorkResult { reply: reply.to_vec(), deferred, ..WorkResult::default() })
}

pub(super) fn owned(args: &[&[u8]]) -> Vec<Vec<u8>> {
    args.iter().map(|arg| arg.to_vec()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::recorded::assert_recorded;

    fn result_with(at: usize, args: &[&[u8]]) -> Vec<u8> {
        let deferred = vec![DeferredCommand { at: Some(at), spec: command::resolve(args).unwrap(), args: owned(args) }];
        write_result(Ok(WorkResult { reply: b"*1\r\n".to_vec(), deferred, ..WorkResult::default() }), false).unwrap()
    }

    #[test]
    fn a_primary_can_defer_only_harmless_commands_to_places_within_its_reply() {
        let read = read_result(&result_with(4, &[b"time"])).unwrap();
        assert_eq!(
            (&read.reply[..], read.deferred[0].at, read.deferred[0].spec.name),
            (&b"*1\r\n"[..], Some(4), "time")
        );
        assert!(read_result(&result_with(5, &[b"time"])).is_err());
        assert!(read_result(&result_with(4, &[b"shutdown"])).is_err());
    }

    proptest! {
        #[test]
        fn changed_work_is_refused_or_has_sound_steps(at: prop::sample::Index, byte: u8) {
            let packed = gridkv_net::request::packed::packed(&[(command::lookup(b"get").unwrap(), &[b"get", b"k"])]);
            let mut bytes = joined([&[2, 1, 1, 0][..], &packed, b"ann", b"~k* +get (~a +set)"]);
            prop_assert!(AtomicWork::read(&bytes).is_some_and(|work| work.packed == packed && work.user.is_some()));
            *at.get_mut(&mut bytes) = byte;
            if let Some(work) = AtomicWork::read(&bytes) {
                let is_unsound = |spec: &Spec, args: &[&[u8]]| !spec.accepts(in_database(spec, args).unwrap().0.len());
                prop_assert!(!Transaction::read(&work.packed).unwrap().any(is_unsound));
            }
        }
    }

    #[test]
    fn work_and_its_results_have_their_recorded_bytes() {
        let mut rights = Rights::default();
        for rule in ["~k*", "%R~r*", "&news", "+@read", "-keys", "(~a +set)"] {
            rights.apply(rule.as_bytes()).unwrap();
        }
        let words = [&b"evalsha"[..], &[b'a'; 40], b"1", b"key", b"argument"];
        let work = AtomicWork {
            tracking: None,
            allowance: ReplyAllowance::ANY,
            is_direct: false,
            packed: gridkv_net::request::packed::packed(&[(command::resolve(&words).unwrap(), &words)]),
            is_transaction: false,
            protocol: Protocol::Resp3,
            is_limited: true,
            is_monitored: false,
            is_read_only: false,
            user: Some(Arc::new(SessionUser { id: 0, name: "ann".into(), rights })),
            sources: vec![ScriptSource::new([b'a'; 40], b"return 1")],
            known: None,
            client: Arc::new(OF_CLUSTER.clone()),
            accounted: 0.into(),
        };
        let cramped =
            [work.to_bytes(false, ReplyAllowance::SHORT), write_result(Err(WorkHalt::Cramped(7)), true).unwrap()];
        assert_eq!(AtomicWork::read(&cramped[0]).map(|work| work.allowance.bytes()), Some(32 << 10));
        assert!(matches!(read_result(&cramped[1]), Err(WorkHalt::Cramped(7))));
        assert_recorded("work-11.txt", &cramped, |bytes, to| to.extend(bytes));
        let samples = [
            work.to_bytes(true, ReplyAllowance::ANY),
            AtomicWork { is_transaction: true, user: None, ..work }.to_bytes(false, ReplyAllowance::ANY),
            write_result(Ok(WorkResult { reply: b":1\r\n".to_vec(), ..WorkResult::default() }), false).unwrap(),
            result_with(4, &[b"time"]),
            write_result(Err(WorkHalt::NoSource), false).unwrap(),
        ];
        assert_recorded("work-7.txt", &samples, |bytes, to| to.extend(bytes));
        let halts =
            [WorkHalt::Beyond(Vec::new()), WorkHalt::Locked(None)].map(|halt| write_result(Err(halt), true).unwrap());
        assert_recorded("work-8.txt", &halts, |bytes, to| to.extend(bytes));
        let ticket = MessageTicket::read(&[7; 32]).unwrap();
        let turns = [MessageTurn::Unheard, MessageTurn::Ticket(ticket)].map(|turn| {
            let result = read_result(&result_with(4, &[b"publish", b"news", b"text"])).unwrap();
            let bytes = write_result(Ok(WorkResult { turn: turn.clone(), ..result }), true).unwrap();
            assert_eq!(read_result(&bytes).unwrap().turn, turn);
            bytes
        });
        assert_recorded("work-9.txt", &turns, |bytes, to| to.extend(bytes));
    }
}
