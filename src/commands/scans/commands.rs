//! `SCAN`, `KEYS`, `DBSIZE` and `RANDOMKEY` in a cluster of several nodes.
//!
//! On a port for clients of Redis Cluster, the first three cover the slots that `CLUSTER SLOTS` gives to that port. So
//! a client that asks all masters gets each key once. Such a client sends nothing by which a node could know it, so the
//! port decides: it is a core's own one, or the common port of a node that was told to serve those clients there.

use gridkv_engine::command::glob;
use gridkv_engine::command::scan::{MAX_COUNT, Only, ScanOptions};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::reply::Reply;
use gridkv_engine::store::ValueType;
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Reservation, Urgency};

use super::{ShardScan, covers_cluster};
use crate::clients::Caller;
use crate::clock;
use crate::cluster::Level;
use crate::cluster::requests::level_of;
use crate::commands::keys::choose;
use crate::commands::{Answered, Refused, cluster};
use crate::config::{ScanScope, ServerMode};
use crate::coordinate::walks;
use crate::cores::CoreRc;
use crate::data::choice::KeyChoice;
use crate::data::scan::KeyPage;
use crate::data::scan_cursor;
use crate::users::address::ClientAddress;

/// Neighbouring keys among which `RANDOMKEY` chooses. The first one behind a position would favour those behind gaps.
const RANDOM_WINDOW: usize = 32;
/// Most bytes that a key takes in a page or a reply, besides its own.
const KEY_OVERHEAD: usize = 10;

/// The keys for a reply, with the memory for them and for their copies in it.
#[derive(Default)]
struct ListedKeys {
    pages: Vec<KeyPage>,
    bytes: usize,
    reserved: Reservation,
    /// The error for a reply that needs more pages.
    refusal: Option<String>,
}

impl ListedKeys {
    /// Keeps a page. Returns whether the memory for clients had room for it.
    fn take(&mut self, core: &CoreRc, caller: &Caller, page: KeyPage, urgency: Urgency) -> bool {
        let bytes: usize = page.chosen().map(|key| 2 * (key.len() + KEY_OVERHEAD)).sum();
        self.pages.extend((bytes > 0).then_some(page));
        self.bytes += bytes;
        let (state, need) = (core.state.borrow(), MemoryNeed::of(self.bytes - self.reserved.bytes()));
        let (budget, is_application) = (state.mesh.budget(), caller.client.id == 0);
        if need.bytes > FREE_BYTES && !is_application && !budget.grant(&mut self.reserved, need, urgency) {
            self.refusal = Some(budget.refusal(&self.reserved, need));
        }
        self.refusal.is_none()
    }

    fn write(&self, out: &mut dyn Reply) {
        let keys = || self.pages.iter().flat_map(KeyPage::chosen);
        out.array(keys().count());
        keys().for_each(|key| out.bulk(Database::of(key).1));
    }
}

/// Whether this caller's `SCAN` is answered here.
pub(crate) fn asks_shards(core: &CoreRc, caller: &Caller) -> bool {
    covers_cluster(core) || (caller.is_at_core || caller.scans_cluster) && core.topology.flushes.is_shared()
}

/// Whether the caller has come to a port that covers only its slots.
fn covers_slots(core: &CoreRc, caller: &Caller) -> bool {
    let config = &core.state.borrow().settings.config;
    // Plain clients would miss keys. A node may have some if it has only inherited its mode, or if rules make its
    // common port look like one server.
    let is_announced =
        config.server_mode == ServerMode::Auto && config.core_ports == 0 && !core.topology.owners.together.has_rules();
    let is_at_common_port = matches!(caller.client.addr, ClientAddress::Tcp(_)) && caller.reply_place.is_some();
    let has_chosen = caller.scans_cluster || config.scan_scope != ScanScope::Auto;
    caller.is_at_core || is_announced && is_at_common_port && !has_chosen && core.topology.flushes.is_shared()
}

/// The scan of all that the caller's port covers.
async fn of_port<'a>(
    core: &'a CoreRc,
    caller: &Caller,
    pattern: Option<&[u8]>,
    only_type: Option<ValueType>,
) -> Result<ShardScan<'a>, Refused> {
    let choice = KeyChoice { pattern: pattern.map(<[u8]>::to_vec), only_type, ..KeyChoice::of(caller.database) };
    let mut scan = ShardScan::new(core, &choice, level_of(caller.level));
    if caller.is_at_core && !core.topology.flushes.is_shared() {
        scan.shards = core.state.borrow().store.owned().map(ShardId).collect();
    } else if covers_slots(core, caller) {
        scan.shards = cluster::shards_of_port(core).await?;
        if !covers_cluster(core) {
            // This node's copy answers.
            scan.level = Level::One;
        }
    }
    Ok(scan)
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`. It ends early when the memory for clients runs short.
pub(crate) async fn scan(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let (mark, text) = walks::read_cursor(core, args[1]);
    let is_of_cluster = !covers_slots(core, caller);
    let from = scan_cursor::read(&text, is_of_cluster)?;
    let (options, wanted) = ScanOptions::parse_typed(&args[2..])?;
    let (mut found, mut cursor) = (ListedKeys::default(), 0);
    if options.only != Some(Only::Others) {
        let scan = of_port(core, caller, options.pattern, wanted).await?;
        let next = scan.step(from, options.count, |page| found.take(core, caller, page, Urgency::Ahead)).await?;
        cursor = walks::write_cursor(core, mark, scan_cursor::write(next, is_of_cluster), scan.level).await?;
    }
    out.array(2);
    out.bulk(cursor.to_string().as_bytes());
    found.write(out);
    Ok(())
}

/// `KEYS pattern`.
pub(crate) async fn keys(core: &CoreRc, caller: &Caller, pattern: &[u8], out: &mut dyn Reply) -> Answered {
    glob::check(pattern)?;
    let scan = of_port(core, caller, Some(pattern), None).await?;
    walks::at_rest(core, scan.level, async || matching(&scan, caller, pattern).await).await?.write(out);
    Ok(())
}

async fn matching(scan: &ShardScan<'_>, caller: &Caller, pattern: &[u8]) -> Result<ListedKeys, Refused> {
    let (core, mut found) = (scan.core, ListedKeys::default());
    if glob::literal_prefix(pattern) == pattern {
        // At most one key matches, and its position is known.
        let keyspace = core.topology.owners.keyspace();
        let hash = keyspace.locate(&core.topology.owners.rules().inner(caller.database, pattern));
        scan.only(keyspace.shard(hash)).step(hash, 1, |page| found.take(core, caller, page, Urgency::Next)).await?;
    } else {
        let mut next = Some(KeyHash::MIN);
        while let Some(from) = next.filter(|_| found.refusal.is_none()) {
            next = scan.step(from, MAX_COUNT, |page| found.take(core, caller, page, Urgency::Next)).await?;
        }
    }
    found.refusal.take().map_or(Ok(found), |refusal| Err(refusal.into()))
}

/// `DBSIZE`.
pub(crate) async fn count(core: &CoreRc, caller: &Caller, out: &mut dyn Reply) -> Answered {
    let scan = of_port(core, caller, None, None).await?;
    let counts = walks::at_rest(core, scan.level, async || scan.counts().await).await?;
    out.integer(counts.iter().sum::<u64>() as i64);
    Ok(())
}

/// `RANDOMKEY`: chooses a shard in proportion to its keys, then one of the keys behind a random position in it.
pub(crate) async fn random(core: &CoreRc, caller: &Caller, out: &mut dyn Reply) -> Answered {
    let all = ShardScan::new(core, &KeyChoice::of(caller.database), level_of(caller.level));
    let (keyspace, mut weights) = (core.topology.owners.keyspace(), all.counts().await?);
    // If all keys of a shard have expired, ask another shard, each once.
    while let Some(at) = choose(&weights, clock::random_seed()) {
        let (scan, first) = (all.only(all.shards[at]), keyspace.first_hash(all.shards[at]));
        let is_large = std::mem::take(&mut weights[at]) > RANDOM_WINDOW as u64;
        let middle = is_large.then(|| KeyHash(first.0 | clock::random_seed() >> keyspace.shards.bits()));
        let (mut chosen, mut seen) = (None, 0);
        for mut next in [middle, Some(first)] {
            while let Some(from) = next.filter(|_| seen < RANDOM_WINDOW) {
                let count = RANDOM_WINDOW - seen;
                let take = |page: KeyPage| {
                    seen += page.chosen().count();
                    // A rank beyond this page keeps the earlier choice, so all keys so far are equally likely.
                    let key = page.chosen().nth(clock::random_seed() as usize % seen.max(1));
                    chosen = key.map(<[u8]>::to_vec).or(chosen.take());
                    true
                };
                next = scan.step(from, count, take).await?;
            }
        }
        if let Some(key) = chosen {
            out.bulk(Database::of(&key).1);
            return Ok(());
        }
    }
    out.null();
    Ok(())
}
