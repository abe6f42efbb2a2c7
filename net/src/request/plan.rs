//! The second step of every request: where an admitted command or a transaction runs.
//!
//! | its keys | on a node that is alone | in a cluster |
//! |---|---|---|
//! | one shard | its owner | its owner |
//! | one core | that core | as the next row |
//! | any | coordinated | coordinated if it [spans](KeyPlacement::spans); else refused, or in parts |
//!
//! Scripts are always coordinated, and so are transactions with messages, commands for all shards, or patterns of SORT.
//! A transaction in parts runs its commands in order, each on its own. The session refuses it instead, unless the
//! settings allow parts.

use gridkv_engine::command::{AtomicRole, CommandRefusal, Flags, Merge, Property, Route, Spec, blocking};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::together;

use super::packed::{QueuedCommand, Watched};
use super::placement::KeyPlacement;

/// Most keys of a transaction over several shards of a cluster.
pub const MOST_SPANNING_KEYS: usize = 1 << 20;
/// Most bytes of its commands or its changes.
pub const MOST_SPANNING_BYTES: usize = 320 << 20;
/// A longer request does not fit into a message to its shard, so it is coordinated like one over several.
pub const MOST_DIRECT_BYTES: usize = (64 << 20) + (96 << 10);

/// Why a request cannot run as one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartsCause {
    /// It exceeds [`MOST_SPANNING_KEYS`] or [`MOST_SPANNING_BYTES`].
    Size,
    /// It has this command, which no step can wait for.
    Command(&'static str),
    /// Its keys are in several shards, or it needs all, and the cluster does not [span](KeyPlacement::spans).
    Shards,
}

impl PartsCause {
    /// The error for the client, if the node refuses parts.
    #[cold]
    pub fn refusal(self) -> String {
        match self {
            PartsCause::Size => format!(
                "ERR one step of a cluster may have {MOST_SPANNING_KEYS} keys and {} MiB; nothing was done: send \
                 fewer keys or bytes at once",
                MOST_SPANNING_BYTES >> 20
            ),
            PartsCause::Command(name) => format!(
                "ERR '{}' cannot run in one step with a transaction; nothing was done: send it outside MULTI",
                name.replace('|', " ")
            ),
            PartsCause::Shards => "ERR this cluster runs one step only within one shard, because it follows a server \
                or has a custom backend; nothing was done: send a command for each key \
                outside MULTI, give the keys one hash tag, or set refuse-parts to no"
                .into(),
        }
    }
}

/// Whether other nodes hold copies of this node's shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardSharing {
    /// None does. Each core serves its requests in order.
    Alone,
    /// They do, and a request may end before an earlier one. Only SETs of one key keep their order.
    Unordered,
    /// They do, through a replicated log: all writes of one key keep their order.
    Logged,
}

/// Where a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestPlan {
    /// In the session of its connection.
    Session,
    /// In a task of the node.
    Node,
    /// On the core of this key, which has all its keys.
    Owner(KeyHash),
    /// In parts, on the cores of its keys.
    Split(Merge),
    /// On every core.
    Every(Merge),
    /// At its keys in turn, and again when they change.
    Wait,
    /// As one step on several cores, or on keys that it does not name.
    Coordinated,
}

/// Where a transaction runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionPlan {
    /// On the core of this key, which has all its keys. Without a key it touches no data.
    Owner(Option<KeyHash>),
    /// As [`RequestPlan::Coordinated`].
    Coordinated,
    /// Each command by itself.
    InParts {
        /// `None` if no other client can notice that.
        cause: Option<PartsCause>,
    },
}

/// Whether another client could notice that these commands run one by one. It cannot if none uses keys, and only one is
/// an order to the node. A Sentinel follows its order with `CLIENT KILL`, which therefore does not count.
fn are_parts_noticed(queue: &[QueuedCommand]) -> bool {
    let uses_keys = |spec: &Spec| match spec.atomic_role() {
        AtomicRole::Keyed | AtomicRole::AllShards | AtomicRole::Script => true,
        AtomicRole::Session | AtomicRole::Deferred => false,
        AtomicRole::Apart => matches!(spec.name, "delprefix" | "cluster|countkeysinslot" | "cluster|getkeysinslot"),
    };
    let is_order = |spec: &&Spec| spec.atomic_role() == AtomicRole::Apart && spec.name != "client|kill";
    let specs = || queue.iter().map(|step| step.spec);
    specs().any(uses_keys) || specs().filter(is_order).count() > 1
}

impl KeyPlacement {
    /// Plans a command. One that blocks answers at once unless it `may_wait`.
    ///
    /// # Errors
    /// The error for the client.
    #[inline]
    pub fn plan(
        &self,
        sharing: ShardSharing,
        spec: &Spec,
        args: &[&[u8]],
        may_wait: bool,
    ) -> Result<RequestPlan, String> {
        Ok(match spec.route {
            Route::Session => RequestPlan::Session,
            Route::Node if spec.atomic_role() == AtomicRole::Script || spec.has(Property::COORDINATED) => {
                RequestPlan::Coordinated
            }
            Route::Node => RequestPlan::Node,
            Route::Every(merge) => RequestPlan::Every(merge),
            _ if self.leaves_shard(spec, args) && sharing == ShardSharing::Alone => RequestPlan::Coordinated,
            // A pattern may name a key that is locked.
            _ if spec.key_pattern(args).is_some() && sharing != ShardSharing::Alone && self.spans() => {
                RequestPlan::Coordinated
            }
            Route::Key => RequestPlan::Owner(self.keyspace().locate(args[spec.first_key as usize])),
            Route::Shard | Route::Split(_) => return self.plan_several(sharing, spec, args, may_wait),
        })
    }

    fn plan_several(
        &self,
        sharing: ShardSharing,
        spec: &Spec,
        args: &[&[u8]],
        may_wait: bool,
    ) -> Result<RequestPlan, String> {
        if spec.first_key == 1 && !(args.len() - 1).is_multiple_of(spec.step as usize) {
            return Err(CommandRefusal::arity(spec).to_string());
        }
        let (route, is_alone) = (spec.route_of(args), sharing == ShardSharing::Alone);
        let bytes = || args.iter().map(|arg| 4 + arg.len()).sum::<usize>();
        let is_within_limits = || spec.keys(args).count() <= MOST_SPANNING_KEYS && bytes() < MOST_SPANNING_BYTES - 64;
        let (spans, by_core) = match route {
            Route::Shard => (!is_alone && self.spans(), is_alone),
            _ if self.is_all_atomic(sharing) => (is_within_limits(), false),
            _ => (is_alone && !self.together.is_loose(), true),
        };
        let (first, apart) = self.first_and_apart(spec.keys(args).map(|at| args[at]), by_core);
        // In a cluster, a read of streams in several shards visits them in turn even without `BLOCK`.
        if may_wait && spec.awaits_keys() && (!is_alone && apart.is_some() || blocking::may_wait(spec, args)) {
            return Ok(RequestPlan::Wait);
        }
        match (apart, route) {
            (None, Route::Split(_)) if !is_alone && spans && bytes() > MOST_DIRECT_BYTES => {
                Ok(RequestPlan::Coordinated)
            }
            (None, _) => Ok(RequestPlan::Owner(first.expect("a command without its keys is not admitted"))),
            (Some(_), _) if spans => Ok(RequestPlan::Coordinated),
            (Some(_), Route::Split(merge)) => Ok(RequestPlan::Split(merge)),
            (Some(_), _) if is_alone => Ok(RequestPlan::Coordinated),
            (Some([a, b]), _) => Err(together::apart(a, b)),
        }
    }

    /// Plans a transaction. Unless it `may_be_split`, it is never planned in parts.
    ///
    /// # Errors
    /// The error for the client.
    pub fn plan_transaction(
        &self,
        sharing: ShardSharing,
        queue: &[QueuedCommand],
        watched: &[Watched],
        may_be_split: bool,
    ) -> Result<TransactionPlan, String> {
        let (is_alone, is_watching) = (sharing == ShardSharing::Alone, !watched.is_empty());
        let spans = !is_alone && self.spans();
        let (first, apart) = self.first_and_apart(QueuedCommand::keys(queue, watched), is_alone);
        let (mut is_coordinated, mut has_script, mut obstacle) = (false, false, None);
        for QueuedCommand { spec, args } in queue {
            let role = spec.atomic_role();
            let fits = match role {
                AtomicRole::Keyed if is_alone && self.leaves_shard(spec, args) => true,
                AtomicRole::Keyed if spans && spec.name.starts_with("sort") => true,
                AtomicRole::Session | AtomicRole::Keyed => continue,
                AtomicRole::Script | AtomicRole::Deferred => spans || sharing != ShardSharing::Unordered,
                AtomicRole::AllShards => is_alone || self.is_all_atomic(sharing),
                AtomicRole::Apart => false,
            };
            (is_coordinated, has_script) = (true, has_script || role == AtomicRole::Script);
            obstacle = obstacle.or((!fits && may_be_split).then_some(*spec));
        }
        let bytes = || queue.iter().flat_map(|step| &step.args).map(|arg| 6 + arg.len()).sum::<usize>();
        let is_too_large =
            || bytes() > MOST_SPANNING_BYTES || QueuedCommand::keys(queue, watched).count() > MOST_SPANNING_KEYS;
        let may_be_split = may_be_split && !is_watching;
        let in_parts = |cause| TransactionPlan::InParts { cause: are_parts_noticed(queue).then_some(cause) };
        match (apart, obstacle) {
            (None, _) if !is_coordinated && !(spans && bytes() > MOST_DIRECT_BYTES) => {
                Ok(TransactionPlan::Owner(first))
            }
            _ if may_be_split && (apart.is_some() || has_script) && self.together.is_loose() => {
                Ok(in_parts(PartsCause::Shards))
            }
            (Some([a, b]), _) if !is_alone && (!spans || is_too_large()) => {
                let needs_whole = |step: &QueuedCommand| self.needs_whole(step.spec, &step.args);
                match may_be_split && !queue.iter().any(needs_whole) {
                    true => Ok(in_parts(if spans { PartsCause::Size } else { PartsCause::Shards })),
                    // It is refused where it would run.
                    false if spans && obstacle.is_none() => Ok(TransactionPlan::Coordinated),
                    false => Err(together::apart(a, b)),
                }
            }
            (_, None) => Ok(TransactionPlan::Coordinated),
            (_, Some(spec)) if may_be_split && spec.atomic_role() == AtomicRole::Apart => {
                Ok(in_parts(PartsCause::Command(spec.name)))
            }
            (_, Some(_)) if may_be_split => Ok(in_parts(PartsCause::Shards)),
            (_, Some(Spec { name, .. })) => Err(format!(
                "ERR '{name}' works on all shards or on the node; a transaction with WATCH cannot have it: send it apart"
            )),
        }
    }

    /// Whether a transaction over several shards that has this command must not run in parts. Applications count on
    /// the atomicity of writes to collections, and a command over several shards may fail: RENAME, then DEL.
    pub fn needs_whole(&self, spec: &Spec, args: &[impl AsRef<[u8]>]) -> bool {
        let crosses = || self.first_and_apart(spec.keys(args).map(|at| args[at].as_ref()), false).1.is_some();
        spec.atomic_role() == AtomicRole::Script
            || spec.flags.contains(Flags::WRITE) && spec.shows_elements() && spec.group != "hyperloglog"
            || spec.route == Route::Shard && crosses()
    }

    /// Why a command that is planned as [`RequestPlan::Split`] is not one step, unless settings ask for that.
    /// Reads stay possible without transactions, so that a cluster that follows a server can be compared with it.
    pub fn why_split(&self, sharing: ShardSharing, spec: &Spec) -> Option<PartsCause> {
        if self.is_all_atomic(sharing) {
            return Some(PartsCause::Size);
        }
        let lacks_transactions = sharing != ShardSharing::Alone && !self.spans();
        (lacks_transactions && spec.flags.contains(Flags::WRITE)).then_some(PartsCause::Shards)
    }

    /// Whether even commands like `MSET` are transactions, unless they are too large.
    #[inline]
    pub fn is_all_atomic(&self, sharing: ShardSharing) -> bool {
        sharing != ShardSharing::Alone && self.spans() && !self.together.is_loose()
    }

    /// Whether a command may read keys of other shards than those of the keys that it names.
    #[inline]
    pub fn leaves_shard(&self, spec: &Spec, args: &[impl AsRef<[u8]>]) -> bool {
        spec.has_patterns() && spec.may_leave_shard(args, self.keyspace(), &self.rules())
    }

    /// The hash of the first key; and that key with one of another core, or shard, if there is one.
    fn first_and_apart<'k>(
        &self,
        mut keys: impl Iterator<Item = &'k [u8]>,
        by_core: bool,
    ) -> (Option<KeyHash>, Option<[&'k [u8]; 2]>) {
        let (Some(first), keyspace) = (keys.next(), self.keyspace()) else { return (None, None) };
        let place = |hash| if by_core { self.owner_of(hash).0 } else { keyspace.shard(hash).0 };
        let hash = keyspace.locate(first);
        (Some(hash), keys.find(|key| place(keyspace.locate(key)) != place(hash)).map(|other| [first, other]))
    }
}
