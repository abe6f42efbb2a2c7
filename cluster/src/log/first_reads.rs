//! Tells primaries which keys other nodes have read, so that `OBJECT IDLETIME` calls none of them idle.
//!
//! A store names a key once in about two minutes. Nothing is sent again: if a primary may have missed some hashes, all
//! its keys count as just read. A `Reads` without hashes tells it so.
//!
//! Not here: the marks (`store/idle.rs` of the engine).

use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::Store;

use super::links::CoreLinks;
use crate::ids::Now;
use crate::view::View;

/// Sends them, and the samples for eviction. Call it a hundred times a second, or less often while nothing is read.
pub(super) fn report(now: Now, store: &mut Store, links: &mut CoreLinks, view: &View) {
    let tells = links.iter().next().is_some();
    // A node that is out of reach may still answer reads.
    store.doubt_reads_while(links.iter().any(|link| link.leads && !link.is_alive), now.wall);
    let (mut hashes, mut samples) = (store.take_first_reads(tells), store.entries_mut().take_read_samples());
    if !samples.is_empty() {
        // One read is one use, and a look such as that of `TTL` is none.
        hashes.sort_unstable();
        samples.retain(|sample| hashes.binary_search(sample).is_err() && store.may_be_read(*sample, now.wall));
        hashes.append(&mut samples);
    }
    for hash in hashes {
        let shard = view.shard(hash);
        if let Some(link) = links.find(view.map.placement(shard).primary, shard) {
            links[link].reads.add(hash);
        }
    }
    links.send_reads();
}

/// Counts the reads of another node, also as uses.
pub(super) fn on_reads(now: Now, store: &mut Store, hashes: &[u8]) {
    if hashes.is_empty() {
        store.doubt_reads(now.wall);
    }
    let hashes = hashes.as_chunks().0.iter().map(|hash| KeyHash(u64::from_le_bytes(*hash)));
    hashes.clone().for_each(|hash| store.entries().prefetch_place(hash));
    for hash in hashes {
        store.entries_mut().count_use(hash);
        store.note_read(hash, now.wall);
    }
}
