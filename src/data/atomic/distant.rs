//! A large collection of which this node has no copy is *distant*: it stays with its owner, and its commands travel.
//!
//! ```text
//!   a run ── the steps on that key ──▶ the owner runs them on a frozen view
//!   the next run ◀── their replies, and the edits ──┘
//! ```
//!
//! The scratch store has an empty string in its place. A step without a reply dooms its run, which goes on with nil to
//! find further steps. The edits go into the owner's share like those of any lent key.
//!
//! ```text
//!   steps    fields: inner key │ u64 time, seed, is limited │ each step: u8 protocol, one packed command
//!   answer   READ_DONE │ fields: u64 bytes of the key, grows │ its change, if any │ each step: u8 exists, reply
//! ```
//!
//! Not here: which commands become such steps (`distant_commands`), and sending them (`coordinate/spanning/`).

use std::collections::BTreeMap;
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::coding::{push_field, take_numbers};
use gridkv_engine::command::{AtomicRole, CommandRefusal, Spec};
use gridkv_engine::hash::Keyspace;
use gridkv_engine::store::{RemoteEntry, Store};
use gridkv_net::budget::ClientBudget;
use gridkv_net::request::packed::{Transaction, fields, joined, packed};
use gridkv_net::resp::Protocol;

use super::WorkTools;
use crate::data::run::account::CoreAccounts;
use crate::data::run::whole::writes;
use crate::data::run::{CallSender, Runner, StoreRole, WorkPart};
use crate::data::share::{MOST_SHARED, READ_DONE, READ_REFUSED, READ_TOO_LARGE};
use crate::data::terms::ReplyTerms;

/// A collection of so many bytes costs about as much to send as a further exchange.
pub(crate) const SMALL: usize = 128 << 10;
/// After so many exchanges any key that fits into a message travels after all.
const MOST_EXCHANGES: usize = 64;
/// Most bytes of the steps of a run.
const MOST_STEP_BYTES: usize = MOST_SHARED / 2;

/// What an owner is asked.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DistantSteps<'a> {
    pub(crate) key: &'a [u8],
    terms: StepTerms,
    steps: Vec<&'a [u8]>,
}

/// What the steps share with their run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StepTerms {
    pub(crate) now: Millis,
    pub(crate) seed: u64,
    pub(crate) is_limited: bool,
}

impl<'a> DistantSteps<'a> {
    fn to_bytes(&self) -> Vec<u8> {
        let terms = [self.terms.now, self.terms.seed, self.terms.is_limited.into()].map(u64::to_le_bytes);
        joined([self.key, terms.as_flattened()].iter().chain(&self.steps))
    }

    /// `None` unless each step is a sound command for that key alone.
    pub(crate) fn read(bytes: &'a [u8]) -> Option<DistantSteps<'a>> {
        let [key, mut terms, ref steps @ ..] = fields(bytes)?[..] else { return None };
        let [now, seed, is_limited] = take_numbers(&mut terms)?;
        let is_unsound = |spec: &'static Spec, args: &[&[u8]]| {
            spec.atomic_role() != AtomicRole::Keyed
                || !spec.accepts(args.len())
                || CommandRefusal::keyless(spec, args).is_some()
                || spec.key_pattern(args).is_some()
                || spec.keys(args).any(|at| args[at] != key)
        };
        let is_sound = |step: &&[u8]| {
            step.get(1..).and_then(|it| Transaction::read(it).ok()).is_some_and(|it| !it.any(is_unsound))
        };
        let terms = StepTerms { now, seed, is_limited: is_limited != 0 };
        steps.iter().all(is_sound).then(|| DistantSteps { key, terms, steps: steps.to_vec() })
    }

    /// Runs them on a copy, and appends the answer. The owner's store does not change.
    pub(crate) fn answer(
        &self,
        (own, tools, accounts): (&mut Store, &WorkTools, CoreAccounts<'_>),
        budget: &Arc<ClientBudget>,
        to: &mut Vec<u8>,
    ) {
        let entry = match own.lend(self.key.to_vec(), true, 0) {
            Ok(entry) => entry,
            Err(error) => return to.extend([READ_REFUSED].into_iter().chain(error.to_string().bytes())),
        };
        let (StepTerms { now, seed, is_limited }, bytes) = (self.terms, entry.bytes() as u64);
        let (mut scratch, mut replies, mut reply) = (tools.scratch.take_for(own), Vec::new(), Vec::new());
        scratch.budget_mut().seed_draws(seed);
        let mut changed = scratch.run_on_lent(vec![entry], now, |store| {
            let runner = Runner { store, role: StoreRole::Lent, now, sender: CallSender::APPLICATION, accounts };
            let mut part = WorkPart::new(runner, ReplyTerms::new(is_limited.then_some(budget), false), 0);
            for step in self.steps.iter().filter_map(|step| step.split_first()) {
                if replies.len() > MOST_SHARED {
                    break;
                }
                reply.splice(.., [0]);
                Transaction::each_command(step.1, |spec, args| {
                    part.command(spec, args, Protocol::from_flag(*step.0), &mut reply);
                });
                let store = &mut *part.runner.store;
                reply[0] = store.exists(store.locate(self.key), self.key, now).into();
                push_field(&mut replies, &reply);
            }
        });
        tools.scratch.keep(scratch);
        let (changed, mut change) = (changed.pop_if(|entry| entry.key == self.key), Vec::new());
        if replies.len() + changed.as_ref().map_or(0, RemoteEntry::bytes) > MOST_SHARED {
            return to.push(READ_TOO_LARGE);
        }
        changed.iter().for_each(|entry| entry.write(&mut change));
        let facts = [bytes, changed.is_some_and(|entry| entry.grows).into()].map(u64::to_le_bytes);
        to.push(READ_DONE);
        [facts.as_flattened(), &change].into_iter().for_each(|field| push_field(to, field));
        to.append(&mut replies);
    }
}

/// What work knows of one distant key.
#[derive(Debug, Default)]
struct DistantKey {
    /// The steps of the present run, each with whether it or an earlier one writes.
    steps: Vec<(Vec<u8>, bool)>,
    /// How many of the first have a reply.
    answered: usize,
    /// The steps of the last exchange, each with its field of the answer; and what they have changed.
    asked: Vec<(Vec<u8>, Vec<u8>)>,
    change: Option<RemoteEntry>,
    exchanges: usize,
    bytes: usize,
}

impl DistantKey {
    fn has_written(&self) -> bool {
        self.steps.last().is_some_and(|(_, writes)| *writes)
    }

    /// Whether the last exchange has all replies of the run, and exactly its changes.
    fn is_settled(&self) -> bool {
        self.answered == self.steps.len() && (self.answered == self.asked.len() || !self.has_written())
    }
}

/// The distant keys of some work.
#[derive(Debug, Default)]
pub(crate) struct DistantKeys {
    keys: BTreeMap<Vec<u8>, DistantKey>,
    /// The key of each step of the run, in their order.
    order: Vec<Vec<u8>>,
    step_bytes: usize,
    /// Whether the run has lacked a reply, or at its end the changes.
    pub(super) has_questions: bool,
    /// Whether steps of the run were undone. No further work may follow: its steps would take their place.
    pub(super) has_undone: bool,
}

impl DistantKeys {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.keys.keys()
    }

    pub(super) fn insert(&mut self, key: Vec<u8>) {
        self.keys.entry(key).or_default();
    }

    /// Its value has come.
    pub(super) fn remove(&mut self, key: &[u8]) {
        self.keys.remove(key);
    }

    pub(crate) fn has_answers(&self) -> bool {
        self.keys.values().any(|key| !key.asked.is_empty())
    }

    /// The time of the run has changed.
    pub(crate) fn forget_answers(&mut self) {
        self.keys.values_mut().for_each(|key| (key.asked, key.change) = Default::default());
    }

    pub(super) fn begin_run(&mut self) {
        self.keys.values_mut().for_each(|key| (key.steps, key.answered) = Default::default());
        (self.order, self.step_bytes, self.has_questions, self.has_undone) = Default::default();
    }

    /// Adds the changes of the distant keys to those of the scratch store, if they are known.
    pub(super) fn end_run(&mut self, changed: &mut Vec<RemoteEntry>) {
        self.has_questions |= !self.keys.values().all(DistantKey::is_settled);
        let written = self.keys.values().filter(|key| key.has_written() && !self.has_questions);
        changed.extend(written.filter_map(|key| key.change.clone()));
    }

    /// Whether a step of the run writes a key.
    pub(super) fn is_written(&self, key: &[u8]) -> bool {
        self.keys.get(key).is_some_and(DistantKey::has_written)
    }

    /// Whether a key exists after the steps so far, as far as that is known.
    pub(super) fn exists(&self, key: &[u8]) -> bool {
        let known = self.keys.get(key).filter(|key| key.answered == key.steps.len());
        known.and_then(|key| key.asked.get(key.answered.checked_sub(1)?)).is_none_or(|(_, field)| field[0] != 0)
    }

    /// Whether a further step of about so many bytes may travel.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.step_bytes + bytes <= MOST_STEP_BYTES
    }

    /// Adds a step. Returns its reply, if that is known.
    pub(super) fn step(&mut self, key: &[u8], command: (&Spec, &[&[u8]]), protocol: Protocol) -> Option<&[u8]> {
        let (known, step) = (self.keys.get_mut(key)?, [&[protocol.flag()][..], &packed(&[command])].concat());
        let (at, is_next) = (known.answered, known.answered == known.steps.len());
        let is_answered = is_next && known.asked.get(at).is_some_and(|(asked, _)| *asked == step);
        self.step_bytes += step.len() + key.len();
        self.order.push(key.to_vec());
        known.steps.push((step, known.has_written() || writes(command.0)));
        known.answered += usize::from(is_answered);
        self.has_questions |= !is_answered;
        is_answered.then(|| &known.asked[at].1[1..])
    }

    /// The number of the run's steps, for [`DistantKeys::undo`].
    pub(super) fn mark(&self) -> usize {
        self.order.len()
    }

    /// Takes the steps since a mark back, unless their replies are still to be asked for.
    pub(super) fn undo(&mut self, mark: usize) {
        for key in self.order.drain(if self.has_questions { self.order.len() } else { mark }..) {
            let known = self.keys.get_mut(&key).expect("it has had a step");
            known.steps.pop();
            (known.answered, self.has_undone) = (known.steps.len(), true);
        }
    }

    /// The keys that the last run has questions about, each with the bytes of its [`DistantSteps`]; or with `None` if
    /// it is cheaper to fetch the value. With `is_slow` each further run costs too much.
    pub(crate) fn questions(&self, terms: StepTerms, is_slow: bool) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let question = |(key, known): (&Vec<u8>, &DistantKey)| {
            let is_dear = is_slow || known.exchanges >= MOST_EXCHANGES.min(2 + known.bytes / SMALL);
            let travels = is_dear && (1..=MOST_SHARED).contains(&known.bytes);
            let steps = known.steps.iter().map(|(step, _)| &step[..]).collect();
            (key.clone(), (!travels).then(|| DistantSteps { key, terms, steps }.to_bytes()))
        };
        self.keys.iter().filter(|(_, known)| !known.is_settled()).map(question).collect()
    }

    /// Takes the answer to one of those, behind [`READ_DONE`]. `None` if it is malformed.
    pub(crate) fn on_answer(&mut self, key: &[u8], answer: &[u8], keyspace: Keyspace) -> Option<()> {
        let [mut facts, change, ref replies @ ..] = fields(answer)?[..] else { return None };
        let ([bytes, grows], known) = (take_numbers(&mut facts)?, self.keys.get_mut(key)?);
        (replies.len() == known.steps.len() && replies.iter().all(|field| field.len() > 1)).then_some(())?;
        known.change = RemoteEntry::read_all(change, keyspace, true)?.pop().filter(|entry| entry.key == key);
        known.change.iter_mut().for_each(|entry| entry.grows = grows != 0);
        known.asked = known.steps.drain(..).zip(replies).map(|((step, _), field)| (step, field.to_vec())).collect();
        (known.exchanges, known.bytes, known.answered) = (known.exchanges + 1, bytes as usize, 0);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::command;

    use super::*;
    use crate::recorded::assert_recorded;

    const TERMS: StepTerms = StepTerms { now: 1, seed: 2, is_limited: true };

    fn step(keys: &mut DistantKeys, words: &str) -> Option<Vec<u8>> {
        let args = Vec::from_iter(words.split(' ').map(str::as_bytes));
        keys.step(b"q", (command::resolve(&args).unwrap(), &args), Protocol::Resp2).map(<[u8]>::to_vec)
    }

    fn after(steps: &[&str]) -> DistantKeys {
        let mut keys = DistantKeys::default();
        keys.insert(b"q".into());
        steps.iter().for_each(|words| assert_eq!(step(&mut keys, words), None));
        keys
    }

    #[test]
    fn a_reply_counts_only_behind_the_same_steps_and_a_change_only_for_all_of_them() {
        let mut keys = after(&["lpop q", "lpop q"]);
        let question = keys.questions(TERMS, false).remove(0).1.unwrap();
        assert_eq!(
            DistantSteps::read(&question).map(|it| (it.key, it.terms, it.steps.len())),
            Some((&b"q"[..], TERMS, 2))
        );
        let answer = joined([&[0; 16][..], b"", b"\x01first", b"\0last"]);
        assert_recorded("distant-steps-9.txt", &[question, answer.clone()], |bytes, to| to.extend(bytes));
        keys.on_answer(b"q", &answer, Keyspace::default()).unwrap();
        for (steps, expected, is_settled) in [
            (&["lpop q", "lpop q"][..], "first last", true),
            (&["lpop q"], "first", false),
            (&["llen q", "lpop q"], "- -", false),
            (&[], "", true),
        ] {
            keys.begin_run();
            let replies = Vec::from_iter(steps.iter().map(|words| step(&mut keys, words).unwrap_or(b"-".into())));
            assert_eq!((replies.join(&b' '), keys.exists(b"q")), (expected.into(), expected != "first last"));
            keys.end_run(&mut Vec::new());
            assert_eq!(keys.has_questions, !is_settled, "{steps:?}");
        }
    }

    #[test]
    fn an_owner_takes_no_step_for_another_key() {
        for words in ["lpop other", "rpoplpush q other", "sort q by w*", "ping"] {
            assert_eq!(DistantSteps::read(&after(&[words]).questions(TERMS, false).remove(0).1.unwrap()), None);
        }
    }
}
