//! Writes the changes of a feed to this node's cluster, as ordinary writes.
//!
//! Only the last change of each key is written, and none that a later one wipes out. So first the wiped slots are
//! emptied, and then all other writes can travel at once, in any order.
//! The edits of a collection since it was last replaced travel as one command, so none passes one that was refused.

use std::collections::{BTreeMap, HashSet};

use gridkv_engine::database::Database;
use gridkv_engine::hash::{SLOTS, slot_of};
use gridkv_engine::hlc::Hlc;
use gridkv_engine::store::MirroredChange;
use gridkv_net::frame::{Batch, FrameHead, ReplyStatus};
use gridkv_net::request::Request;

use super::{check_key, check_value, hop, spec_of};
use crate::cluster::Level;
use crate::commands::changes::batch::expiry_ms;
use crate::commands::emptying;
use crate::data::LOCAL;
use crate::data::choice::KeyChoice;
use crate::data::replies::OwnedReply;
use crate::{Change, Error, GridKv};

/// A key with its database, and its new value and expiry, unless it goes.
type KeyWrite<'a> = (u8, &'a [u8], Option<(&'a [u8], u64)>);

/// What some changes amount to.
#[derive(Debug, Default, PartialEq)]
struct NetChanges<'a> {
    /// By slot, whether it is emptied; empty if none is.
    wiped: Vec<bool>,
    writes: Vec<KeyWrite<'a>>,
    /// By database and key, the last change first.
    edits: BTreeMap<(u8, &'a [u8]), Vec<MirroredChange<'a>>>,
}

impl<'a> NetChanges<'a> {
    fn of(changes: &'a [Change]) -> NetChanges<'a> {
        let (mut net, mut seen) = (NetChanges::default(), HashSet::with_capacity(changes.len()));
        for change in changes.iter().rev() {
            let write: KeyWrite<'_> = match change {
                Change::Set { database, key, value, expires_at } => {
                    (*database, key, Some((value, expiry_ms(*expires_at))))
                }
                Change::Edit { database, key, replaces, version, edits, expires_at } => {
                    let name = (*database, &key[..]);
                    if !net.is_wiped(key) && !seen.contains(&name) {
                        let later = net.edits.entry(name).or_default();
                        later.push(MirroredChange {
                            kind: edits.kind(),
                            replaces: *replaces,
                            version: Hlc(*version),
                            // The source has kept the key until its last edit, though an earlier expiry may be over.
                            expires_at: later.first().map_or(expiry_ms(*expires_at), |last| last.expires_at),
                            edits: &edits.bytes,
                        });
                        seen.extend(replaces.then_some(name));
                    }
                    continue;
                }
                Change::Patch { .. } => unreachable!("no call of the library asks for patches"),
                Change::Remove { database, key, .. } => (*database, key, None),
                Change::Clear { slots } | Change::Reset { slots } => {
                    net.wiped.resize(SLOTS.into(), false);
                    slots.clone().filter(|slot| *slot < SLOTS).for_each(|slot| net.wiped[usize::from(slot)] = true);
                    continue;
                }
            };
            if !net.is_wiped(write.1) && seen.insert((write.0, write.1)) {
                net.edits.remove(&(write.0, write.1));
                net.writes.push(write);
            }
        }
        net.writes.reverse();
        net
    }

    fn is_wiped(&self, key: &[u8]) -> bool {
        !self.wiped.is_empty() && self.wiped[usize::from(slot_of(key))]
    }
}

impl GridKv {
    /// Writes changes of [another node's feed](GridKv::changes) here, with ordinary writes. The two may differ in their
    /// nodes, cores, shards and backends.
    ///
    /// **[`Change::Reset`] and [`Change::Clear`] delete this cluster's keys** of their slots, whoever wrote them. A
    /// feed from the start begins with a reset of all slots. So a mirror must have no data of its own.
    ///
    /// # Errors
    /// Those of [`GridKv::set`]. Some changes may be written: apply the same ones again, before any later ones.
    pub async fn apply(&self, changes: &[Change]) -> Result<(), Error> {
        let net = NetChanges::of(changes);
        // Changes that cannot be written are refused before any key is deleted.
        let numbers = net.writes.iter().map(|write| write.0).chain(net.edits.keys().map(|key| key.0));
        let databases = match numbers.max() {
            None | Some(0) => 1,
            Some(_) => self.call(0, |it| it.core().state.borrow().settings.databases()).await?,
        };
        let writes = self.requests_for(&net, databases)?;
        if net.wiped.contains(&true) {
            self.wipe(&net).await?;
        }
        self.write_all(writes, net.writes.len() + net.edits.len()).await
    }

    async fn wipe(&self, net: &NetChanges<'_>) -> Result<(), Error> {
        let slots: Vec<u16> = (0..SLOTS).filter(|slot| net.wiped[usize::from(*slot)]).collect();
        let slots = slots.chunk_by(|a, b| a + 1 == *b).map(|run| run[0]..=run[run.len() - 1]).collect();
        let choice = Some(KeyChoice { slots, ..KeyChoice::default() });
        let wipe =
            self.task_on(0, move |handle| async move { emptying::delete(handle.core(), choice, Level::Quorum).await });
        wipe.await?.map(drop).map_err(|refused| Error::from_reply(refused.to_string().as_bytes()))
    }

    /// A batch for each core of a node with so many databases.
    fn requests_for(
        &self,
        NetChanges { writes, edits, .. }: &NetChanges<'_>,
        databases: usize,
    ) -> Result<Vec<Batch>, Error> {
        let (owners, cores) = (&self.topology().owners, self.cores());
        let mut batches: Vec<Batch> = (0..cores).map(|_| hop::batch_for(writes.len() / cores)).collect();
        let edited = edits.iter().map(|(&(database, key), edits)| ((database, key, None), &edits[..]));
        let all = writes.iter().map(|write| (*write, &[][..])).chain(edited);
        for (index, ((database, key, entry), edits)) in (0..).zip(all) {
            let no_database =
                || Error::Reply(format!("ERR there is no database {database}: the last one is {}", databases - 1));
            let key: &[u8] = &owners.rules().inner(Database::among(databases, database).ok_or_else(no_database)?, key);
            check_key(key)?;
            entry.iter().try_for_each(|(value, _)| check_value(value))?;
            let (owner, hash, _) = self.locate(key);
            let head = FrameHead { conn: LOCAL, hash: hash.0, index, ..FrameHead::default() };
            let edits: Vec<Vec<u8>> = edits.iter().rev().map(|change| change.to_bytes()).collect();
            let words: Vec<&[u8]>;
            let request = match entry {
                Some((value, expires_at)) => Request::Set(key, value, expires_at),
                None if edits.is_empty() => Request::Delete(key),
                None => {
                    words = [&b"APPLYEDITS"[..], key].into_iter().chain(edits.iter().map(Vec::as_slice)).collect();
                    Request::Command(spec_of(&words), &words, None)
                }
            };
            request.write(head, &mut batches[owner.index()]);
        }
        Ok(batches)
    }

    async fn write_all(&self, batches: Vec<Batch>, writes: usize) -> Result<(), Error> {
        let done = |reply: OwnedReply| if reply.status == ReplyStatus::Integer { Ok(()) } else { reply.done() };
        self.collect(batches, writes, done).await?.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RemovalCause;

    #[test]
    fn only_the_last_change_of_a_key_is_written_unless_its_slot_is_wiped_later() {
        let set = |database, key: &'static str, value: &'static str| Change::Set {
            database,
            key: key.into(),
            value: value.into(),
            expires_at: None,
        };
        let changes = [
            set(0, "{a}old", "1"),
            set(0, "b", "1"),
            set(1, "b", "2"),
            Change::Reset { slots: slot_of(b"a")..=slot_of(b"a") },
            set(0, "{a}new", "3"),
            Change::Remove { database: 0, key: "b".into(), cause: RemovalCause::Expired },
        ];
        let net = NetChanges::of(&changes);
        let expected: [KeyWrite<'_>; 3] =
            [(1, b"b", Some((b"2", 0))), (0, b"{a}new", Some((b"3", 0))), (0, b"b", None)];
        assert_eq!(net.writes, expected);
        assert_eq!(net.wiped.iter().filter(|is_wiped| **is_wiped).count(), 1);
    }
}
