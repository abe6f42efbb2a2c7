//! Packs coordinated work for the core or the node that will run it, and finds the keys that it names.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use gridkv_cluster::map::HIGHEST_VERSION;
use gridkv_engine::command::{AtomicRole, CommandId, Property, Spec, script_keys};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_net::frame::OF_PRIMARY;
use gridkv_net::mesh::CoreId;
use gridkv_net::request::packed::{Packer, Transaction, TransactionStep, Watched};
use gridkv_net::request::{CallEnd, ClientAccess, KeyPlacement};
use gridkv_net::sequence::ClusterSequencer;
use gridkv_net::session::ScriptTry;

use crate::clients::Caller;
use crate::cores::CoreRc;
use crate::data::atomic::questions::NodeAnswer;
use crate::data::atomic::sources::{ScriptSource, UNKNOWN_SCRIPT};
use crate::data::atomic::{AtomicWork, ReplyAllowance, in_database, script};
use crate::data::progress::note_progress;
use crate::data::replies::error_reply;
use crate::data::run::whole::writes;
use crate::data::share::MOST_SHARED;
use crate::metrics::Watch;

/// The value of [`ScriptSource::impatient_calls`] after a call that has needed locks.
const IMPATIENT_CALLS: u8 = 64;

/// Whether work with so many keys and bytes would hold a core of a cluster for too long if it ran in one go. It runs
/// alone, shard by shard, under locks.
pub(super) fn is_oversized(keys: usize, bytes: usize) -> bool {
    keys > 65_535 || bytes > MOST_SHARED
}

/// The keys that work is known to use.
#[derive(Clone, Debug, Default)]
pub(super) struct KeySet {
    pub(super) first: Option<KeyHash>,
    others: Vec<KeyHash>,
    /// Whether it is known to use others, too, whose names only a run can tell.
    pub(super) is_open: bool,
    /// Whether a sequencer cannot run it.
    pub(super) needs_locks: bool,
}

impl KeySet {
    pub(super) fn add(&mut self, key: KeyHash) {
        if *self.first.get_or_insert(key) != key {
            self.others.push(key);
        }
    }

    /// The same keys, and any others.
    pub(super) fn opened(&self) -> KeySet {
        KeySet { is_open: true, ..self.clone() }
    }

    /// The same, for work that a sequencer has refused.
    pub(super) fn with_locks(&self) -> KeySet {
        KeySet { needs_locks: true, ..self.opened() }
    }

    pub(super) fn hashes(&self) -> impl Iterator<Item = KeyHash> {
        self.first.iter().chain(&self.others).copied()
    }

    /// The owners of its keys; each may come several times.
    fn cores<'a>(&'a self, owners: &'a KeyPlacement) -> impl Iterator<Item = CoreId> + 'a {
        self.hashes().map(|key| owners.owner_of(key))
    }

    /// The one shard that has all keys, if there is one.
    pub(super) fn shard(&self, keyspace: Keyspace) -> Option<ShardId> {
        let shard = keyspace.shard(self.first.filter(|_| !self.is_open)?);
        self.others.iter().all(|key| keyspace.shard(*key) == shard).then_some(shard)
    }

    /// Whether it has no key, and is not known to need any.
    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none() && !self.is_open
    }

    /// The one core that has all keys, if there is one. Without a key that is the core which asks.
    pub(super) fn home(&self, core: &CoreRc) -> Option<CoreId> {
        let mut cores = self.cores(&core.topology.owners);
        let home = cores.next().unwrap_or(core.id);
        (!self.is_open && cores.all(|other| other == home)).then_some(home)
    }
}

/// Work, with what its coordination must know.
pub(crate) struct PlacedWork {
    pub(crate) work: AtomicWork,
    pub(super) level: u32,
    pub(super) keys: KeySet,
    /// The version of the layout by which they are named.
    pub(super) layout: u64,
    /// Whether it has got a key under an older name.
    is_outdated: bool,
    /// Whether it is one command of a pipeline that only reads.
    pub(super) is_read: bool,
    pub(super) since: Instant,
    /// What its scripts have asked in earlier tries.
    answers: Mutex<Vec<Arc<NodeAnswer>>>,
}

impl PlacedWork {
    /// A script, a command, or an `EXEC`. The one argument of that is its packed transaction.
    pub(crate) fn of(core: &CoreRc, caller: &Caller, spec: &'static Spec, args: &[&[u8]]) -> PlacedWork {
        match spec.id {
            CommandId::EXEC => PlacedWork::transaction(core, caller, args[1]),
            _ => {
                let is_read = spec.atomic_role() == AtomicRole::Keyed && !writes(spec);
                PlacedWork { is_read, ..PlacedWork::command(core, caller, spec, args) }
            }
        }
    }

    /// The same work, which has had this try.
    pub(crate) fn after(mut self, tried: ScriptTry) -> PlacedWork {
        if tried.has_strayed {
            self.keys.is_open = true;
            self.note_need_of_locks();
        }
        self.work.accounted = (tried.accounted as usize).into();
        self
    }

    /// A script, or a command with inner keys of any cores.
    pub(crate) fn command(core: &CoreRc, caller: &Caller, spec: &'static Spec, args: &[&[u8]]) -> PlacedWork {
        let (mut placed, mut packer) = (PlacedWork::new(core, caller, false), Packer::default());
        if let Err(text) = placed.add(core, (spec, args, caller.database), &mut packer) {
            packer.raw(&error_reply(&text));
        }
        placed.finish(core, packer)
    }

    /// A transaction that this node has packed.
    pub(super) fn transaction(core: &CoreRc, caller: &Caller, packed: &[u8]) -> PlacedWork {
        let (mut placed, sound) = (PlacedWork::new(core, caller, true), "this node has checked and packed it");
        let (mut steps, mut args) = (Transaction::read(packed).expect(sound), Vec::new());
        let (mut packer, mut loads) = (Packer::new(&steps.watched().collect::<Vec<_>>()), BTreeMap::new());
        for watched in steps.watched() {
            placed.is_outdated |= core.state.borrow().store.together().is_outdated(watched.key);
            placed.keys.add(watched.hash);
        }
        while let Some(step) = steps.next_step(&mut args).expect(sound) {
            let spec = match step {
                TransactionStep::Command(spec) => spec,
                TransactionStep::Raw(reply) => {
                    packer.raw(reply);
                    continue;
                }
            };
            let (args, database) = in_database(spec, &args).expect(sound);
            // `SCRIPT LOAD` is deferred, but a later command may call its script.
            if spec.name == "script|load" {
                loads.extend(script::name_of(args[2]).map(|name| (name.to_vec(), (spec, args[2].to_vec()))));
            } else if spec.name.starts_with("evalsha")
                && let Some((load, text)) = loads.get(&args[1].to_ascii_lowercase())
            {
                _ = source_of(core, load, text);
            }
            let watch = (spec.atomic_role() == AtomicRole::Script).then(Watch::each);
            if let Err(text) = placed.add(core, (spec, args, database), &mut packer) {
                let end = CallEnd::Failed(text.as_bytes());
                core.state.borrow_mut().accounts().end(caller.sender(), spec, args, watch, end);
                packer.raw(&error_reply(&text));
            }
        }
        placed.finish(core, packer)
    }

    fn new(core: &CoreRc, caller: &Caller, is_transaction: bool) -> PlacedWork {
        let is_followed = caller.level == OF_PRIMARY;
        let is_limited = caller.client.id != 0 && !is_followed;
        let work = AtomicWork {
            packed: Vec::new(),
            is_transaction,
            is_direct: false,
            protocol: caller.protocol,
            is_limited,
            is_monitored: is_limited && core.state.borrow().messages.is_monitored(),
            is_read_only: !is_followed && core.state.borrow().following.access() != ClientAccess::Full,
            user: caller.user.clone().filter(|user| !user.rights.needs_no_check()),
            sources: Vec::new(),
            known: None,
            client: caller.client.clone(),
            accounted: 0.into(),
            tracking: caller.tracking,
            allowance: ReplyAllowance::ANY,
        };
        PlacedWork::without_keys(core, work, caller.level)
    }

    fn without_keys(core: &CoreRc, work: AtomicWork, level: u32) -> PlacedWork {
        let (layout, (keys, is_outdated, answers)) =
            (core.state.borrow().store.together().version(), Default::default());
        PlacedWork { work, level, keys, layout, is_outdated, is_read: false, since: Instant::now(), answers }
    }

    /// The same work, with the names that this core gives its keys now.
    pub(super) fn renamed(&self, core: &CoreRc) -> PlacedWork {
        let AtomicWork { user, sources, known, client, accounted, .. } = &self.work;
        let (user, sources, known, client) = (user.clone(), sources.clone(), known.clone(), client.clone());
        let accounted = accounted.load(Ordering::Relaxed).into();
        let work = AtomicWork { packed: Vec::new(), user, sources, known, client, accounted, ..self.work };
        let mut placed = PlacedWork::without_keys(core, work, self.level);
        (placed.answers, placed.is_read, placed.since) = (self.answers().clone().into(), self.is_read, self.since);
        let (rules, sound) = (core.state.borrow().store.together().clone(), "this node has packed it");
        let (mut steps, mut args) = (Transaction::read(&self.work.packed).expect(sound), Vec::new());
        let owned = |it: Watched<&[u8]>| Watched { key: it.key.to_vec(), hash: it.hash, state: it.state };
        let mut watched = Vec::from_iter(steps.watched().map(owned));
        for watched in &mut watched {
            watched.follow(&rules, core.topology.owners.keyspace());
            placed.keys.add(watched.hash);
        }
        let mut packer = Packer::new(&watched);
        while let Some(step) = steps.next_step(&mut args).expect(sound) {
            match step {
                TransactionStep::Raw(reply) => packer.raw(reply),
                TransactionStep::Command(spec) => {
                    let (args, database) = in_database(spec, &args).expect(sound);
                    let mut names = Vec::from_iter(args.iter().copied().map(Cow::Borrowed));
                    spec.keys(args).filter(|_| spec.first_key != 0).for_each(|at| names[at] = rules.renamed(args[at]));
                    let args = Vec::from_iter(names.iter().map(AsRef::as_ref));
                    placed.add_keys(core, (spec, &args, database));
                    packer.command_in(database, spec, &args);
                }
            }
        }
        placed.work.packed = packer.into_bytes();
        placed
    }

    /// Notes the keys of a command, or those that a script declares.
    fn add_keys(&mut self, core: &CoreRc, (spec, args, database): (&'static Spec, &[&[u8]], Database)) {
        let (state, owners, role) = (core.state.borrow(), &core.topology.owners, spec.atomic_role());
        let (rules, keyspace) = (state.store.together(), owners.keyspace());
        note_progress();
        if role == AtomicRole::Script {
            let declared = script_keys(args).map_or(&[][..], |declared| &args[declared]);
            return declared.iter().for_each(|key| self.keys.add(keyspace.locate(&rules.inner(database, key))));
        }
        self.keys.needs_locks |= role == AtomicRole::AllShards || owners.leaves_shard(spec, args);
        // In cluster version 10 a primary may defer fewer commands. With locks, this node runs the work.
        self.keys.needs_locks |=
            role == AtomicRole::Deferred && !spec.has(Property::PUBLISHES) && may_meet_old_primary(core);
        self.keys.is_open |= self.keys.needs_locks;
        for key in spec.keys(args).map(|at| args[at]) {
            self.is_outdated |= rules.is_outdated(key);
            self.keys.add(keyspace.locate(key));
        }
    }

    /// It needs locks, whatever other work does. Its scripts will probably need them again.
    pub(super) fn note_need_of_locks(&self) {
        let counts = self.work.sources.iter().map(|source| &source.impatient_calls);
        // The cores must not share a word that changes with each call.
        let low = counts.filter(|calls| calls.load(Ordering::Relaxed) < IMPATIENT_CALLS / 2);
        low.for_each(|calls| calls.store(IMPATIENT_CALLS, Ordering::Relaxed));
    }

    /// It has met a lock. Returns whether it should take locks itself, because a wait would probably be in vain.
    pub(super) fn is_impatient(&self) -> bool {
        let take = |calls: &AtomicU8| calls.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1));
        self.work.sources.iter().any(|source| take(&source.impatient_calls).is_ok())
    }

    /// The inner keys that it watches, names or declares.
    pub(super) fn named_keys(&self, core: &CoreRc) -> Vec<Vec<u8>> {
        let (state, mut keys) = (core.state.borrow(), Vec::new());
        let steps = Transaction::read(&self.work.packed).expect("this node has packed it");
        keys.extend(steps.watched().map(|watched| watched.key.to_vec()));
        self.work.each_key(state.store.together(), &mut |key| keys.push(key.to_vec()));
        keys
    }

    /// Packs a command, and notes its keys. Fails if it calls a script that cannot run.
    fn add(
        &mut self,
        core: &CoreRc,
        (spec, args, database): (&'static Spec, &[&[u8]], Database),
        packer: &mut Packer,
    ) -> Result<(), Cow<'static, str>> {
        if spec.atomic_role() != AtomicRole::Script {
            self.add_keys(core, (spec, args, database));
            packer.command_in(database, spec, args);
            return Ok(());
        }
        // As in Redis, only a missing function is reported before wrong keys.
        if !spec.name.starts_with("fcall") {
            script_keys(args)?;
        }
        let source = source_of(core, spec, args[1])?;
        script_keys(args)?;
        self.add_keys(core, (spec, args, database));
        let name = [&source.name[..], if spec.name.starts_with("fcall") { args[1] } else { b"" }].concat();
        packer.command_in(database, spec, &[&[args[0], &name], &args[2..]].concat());
        self.work.sources.push(source);
        Ok(())
    }

    fn finish(mut self, core: &CoreRc, packer: Packer) -> PlacedWork {
        let AtomicWork { packed, sources, known, .. } = &mut self.work;
        sources.sort_unstable_by_key(|source| source.name);
        sources.dedup_by_key(|source| source.name);
        (*packed, *known) = (packer.into_bytes(), (!sources.is_empty()).then(|| core.topology.scripts.clone()));
        if self.is_outdated { self.renamed(core) } else { self }
    }

    /// Whether it can run in one round with other work, because both need the same core or shard, or both need
    /// several.
    pub(super) fn shares_round_with(&self, other: &PlacedWork, core: &CoreRc) -> bool {
        if !core.topology.flushes.is_shared() {
            // Plain commands cost a transaction over several cores less than a hop of their own.
            let joins_any = self.work.sources.is_empty() && other.work.sources.is_empty() && !other.keys.is_empty();
            return self.keys.home(core).is_none() && joins_any || self.keys.home(core) == other.keys.home(core);
        }
        let are_small = !self.is_oversized() && !other.is_oversized();
        let (owners, [own, other]) = (&core.topology.owners, [&self.keys, &other.keys]);
        owners.spans()
            && are_small
            && !own.is_empty()
            && !other.is_empty()
            && (own.shard(owners.keyspace()) == other.shard(owners.keyspace()) || has_sequencer(core, self.level))
    }

    pub(super) fn is_oversized(&self) -> bool {
        is_oversized(self.keys.others.len(), self.work.packed.len())
    }

    /// Whether it is a transaction whose commands may run one by one if it is too large.
    pub(crate) fn may_run_in_parts(&self, owners: &KeyPlacement) -> bool {
        let steps = Transaction::read(&self.work.packed).expect("this node has packed it");
        let is_apart = KeySet { is_open: false, ..self.keys.clone() }.shard(owners.keyspace()).is_none();
        let needs_whole = |spec: &'static Spec, args: &[&[u8]]| is_apart && owners.needs_whole(spec, args);
        self.work.is_transaction
            && self.work.sources.is_empty()
            && steps.watched().next().is_none()
            && !steps.any(needs_whole)
    }

    /// The length of its reply, if its scripts have had long ones of late.
    pub(super) fn expected_reply(&self) -> Option<usize> {
        let bytes = self.work.sources.iter().map(|source| source.reply_bytes.load(Ordering::Relaxed)).max();
        bytes.filter(|bytes| *bytes > ReplyAllowance::SHORT.bytes())
    }

    /// A primary has made a reply of so many bytes for it.
    pub(super) fn note_reply(&self, bytes: usize) {
        let known = self.expected_reply().unwrap_or(0);
        // Short replies must not make the cores share a changing word.
        if known.max(bytes) > ReplyAllowance::SHORT.bytes() {
            let bytes = bytes.max(known - known / 4);
            self.work.sources.iter().for_each(|source| source.reply_bytes.store(bytes, Ordering::Relaxed));
        }
    }

    pub(crate) fn answers(&self) -> MutexGuard<'_, Vec<Arc<NodeAnswer>>> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn may_meet_old_primary(core: &CoreRc) -> bool {
    core.topology.flushes.is_shared()
        && core.topology.owners.spans()
        && core.replicated_log().is_some_and(|log| log.view().map.version < HIGHEST_VERSION)
}

/// Whether work at this level goes to a sequencer.
pub(super) fn has_sequencer(core: &CoreRc, level: u32) -> bool {
    core.cluster_part.borrow().as_ref().is_some_and(|part| part.sequencer(level) == ClusterSequencer::Present)
}

/// Whether that has one core with all primaries, and all other nodes have copies of them.
pub(super) fn has_lone_sequencer_core(core: &CoreRc) -> bool {
    core.cluster_part.borrow().as_ref().is_some_and(|part| part.has_lone_sequencer_core())
}

/// The script that this command names by its text or by its hash; or the library of a function.
pub(crate) fn source_of(core: &CoreRc, spec: &Spec, script: &[u8]) -> Result<Arc<ScriptSource>, Cow<'static, str>> {
    let known = &core.topology.scripts;
    if spec.name.starts_with("fcall") {
        return Ok(known.functions.load().source_of(script)?);
    }
    if spec.name.starts_with("evalsha") {
        return known.get(script).ok_or(UNKNOWN_SCRIPT.into());
    }
    let name = script::name_of(script)?;
    if let Some(source) = known.get(&name) {
        return Ok(source);
    }
    let source = ScriptSource::new(name, script);
    script::check(&source, &core.state.borrow())?;
    known.remember(&source);
    Ok(source)
}
