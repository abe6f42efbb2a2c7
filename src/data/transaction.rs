//! Runs a transaction on the core that owns its shard. No other request runs between its commands.

use gridkv_cluster::log::ShardHistory;
use gridkv_engine::command::Flags;
use gridkv_engine::hlc::Version;
use gridkv_engine::reply::Reply;
use gridkv_engine::store::StoreError;
use gridkv_net::resp::{Protocol, Writer};
use gridkv_net::session::transaction::{MalformedTransaction, Transaction, TransactionStep, WatchedState, discarded};

use crate::data::replies::RespReply;
use crate::data::room::{self, TransactionRoom};
use crate::data::run::{Asker, Runner};
use crate::data::terms::ReplyTerms;
use crate::data::work::{self, TOO_MUCH_WORK};

/// What a request knows of the replicated log of its shard.
#[derive(Clone, Copy)]
pub(crate) struct ShardPast<'a> {
    pub(crate) history: &'a dyn ShardHistory,
    /// How often the shard has lost its data. After a loss, other records may get the indexes of committed ones.
    pub(crate) losses: u32,
    /// Whether the request must change nothing.
    pub(crate) is_read: bool,
}

impl ShardPast<'_> {
    /// The state for a WATCH of a key with this version.
    pub(crate) fn state_of(&self, version: Option<Version>) -> WatchedState {
        let absent = || WatchedState::AbsentAt { index: self.history.index(), losses: self.losses as u16 };
        version.map_or_else(absent, WatchedState::Present)
    }
}

/// Whether a watched key, which has this version now, is known not to have changed.
pub(super) fn is_unchanged(
    past: Option<ShardPast<'_>>,
    key: &[u8],
    watched: WatchedState,
    version: Option<Version>,
) -> bool {
    match (watched, past) {
        (WatchedState::Present(watched), _) => version == Some(watched),
        (WatchedState::Absent, None) => version.is_none(),
        (WatchedState::AbsentAt { index, losses }, Some(past)) => {
            let is_known = losses == past.losses as u16 && index <= past.history.index();
            version.is_none() && is_known && !past.history.has_changed(key, index)
        }
        // The shard has got a log since the WATCH, or has ceased to write one.
        (WatchedState::Absent, Some(_)) | (WatchedState::AbsentAt { .. }, None) => false,
    }
}

/// Runs a packed transaction and writes EXEC's reply. The reply is only a null if a watched key has changed, and an
/// error if one of the commands may need memory and none is left, or if a client's commands (those with a `room`) are
/// too much [`work`]. All that is checked before the first command runs.
///
/// A command that panics, or whose reply has no `room`, gets an error as its reply; the commands behind it still run,
/// as after any other error.
pub(crate) fn run(
    on: &mut Runner<'_>,
    room: Option<TransactionRoom<'_>>,
    past: Option<ShardPast<'_>>,
    packed: &[u8],
    protocol: Protocol,
    asker: Asker<'_>,
    out: &mut Vec<u8>,
) -> Result<(), MalformedTransaction> {
    let ran = check_and_run(on, room, past, packed, protocol, asker, out);
    on.store.hold_together(false);
    ran
}

fn check_and_run(
    on: &mut Runner<'_>,
    room: Option<TransactionRoom<'_>>,
    past: Option<ShardPast<'_>>,
    packed: &[u8],
    protocol: Protocol,
    asker: Asker<'_>,
    out: &mut Vec<u8>,
) -> Result<(), MalformedTransaction> {
    let mut transaction = Transaction::new(packed);
    // Check this first: it may evict entries, and a watched key may be among them.
    let full = if on.store.budget().is_disk_full() { Some(StoreError::DiskFull) } else { None };
    let may_evict = past.is_none_or(|past| !past.is_read);
    let full = full.or_else(|| (may_evict && on.store.is_full(on.now)).then_some(StoreError::OutOfMemory));
    if full.is_none() && on.own.is_some() {
        on.store.allow_overdraft(packed.len(), on.now);
    }
    if !transaction.watched(|hash, key, state| is_unchanged(past, key, state, on.store.version(hash, key, on.now)))? {
        Writer::new(protocol, out).null_array();
        return Ok(());
    }
    if let Some(why) = full
        && takes_memory(transaction.clone())?
    {
        Writer::new(protocol, out).error(&discarded(&why.to_string()));
        return Ok(());
    }
    if room.is_some() && work::is_too_much(on.store, on.now, transaction.clone())? {
        Writer::new(protocol, out).error(&discarded(TOO_MUCH_WORK));
        return Ok(());
    }
    // A later command must still find what an earlier one has written or read.
    on.store.hold_together(true);
    run_steps(on, room, transaction, protocol, asker, out)
}

fn run_steps(
    on: &mut Runner<'_>,
    mut room: Option<TransactionRoom<'_>>,
    mut transaction: Transaction<'_>,
    protocol: Protocol,
    asker: Asker<'_>,
    out: &mut Vec<u8>,
) -> Result<(), MalformedTransaction> {
    let steps = transaction.steps()?;
    Writer::new(protocol, out).array(steps as usize);
    let asker = Asker { in_transaction: true, ..asker };
    let (mut args, mut terms) = (Vec::new(), ReplyTerms::new(room.as_ref().map(|room| room.budget), false));
    for _ in 0..steps {
        match transaction.step(&mut args)? {
            TransactionStep::Raw(reply) => out.extend_from_slice(reply),
            TransactionStep::Command(spec) => {
                let reply = &mut RespReply::new(protocol, out);
                match room.as_mut().map(|room| room.take(room::of_command(on.store, on.now, spec, &args))) {
                    Some(Err(text)) => on.refuse(spec.id, &text, asker, reply),
                    _ => _ = on.command(spec, &args, asker, &mut terms, reply),
                }
            }
        }
    }
    Ok(())
}

/// Whether a full store would refuse one of the remaining commands.
fn takes_memory(mut transaction: Transaction<'_>) -> Result<bool, MalformedTransaction> {
    let mut args = Vec::new();
    for _ in 0..transaction.steps()? {
        if let TransactionStep::Command(spec) = transaction.step(&mut args)?
            && spec.flags.contains(Flags::DENYOOM)
        {
            return Ok(true);
        }
    }
    Ok(false)
}
