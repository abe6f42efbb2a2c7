//! `APPLYEDITS`: whatever edits a client sends, they leave a whole collection on which every command answers.
//!
//! ```text
//!   input    kind:u8 elements:u8 change*          commands make the first collection, so that a stream is a real one
//!   change   options:u8 len:u8 edits
//! ```
//!
//! The console checks each reply and the store's invariants. Not here: edits from a primary (`collection_edits`).
#![no_main]

use gridkv_engine::collection::CollectionKind;
use gridkv_engine::command::testing::Console;
use gridkv_engine::hash::{Keyspace, ShardCount};
use gridkv_engine::hlc::Hlc;
use gridkv_engine::store::{MirroredChange, StoreConfig};
use libfuzzer_sys::fuzz_target;

const KEY: &[u8] = b"k";

// The bits of a change's options.
const REPLACES: u8 = 1;
const EXPIRES: u8 = 2;
const IS_OLD: u8 = 4;
const IS_OF_NEXT_KIND: u8 = 8;
/// Its bytes are the whole argument, head included.
const IS_RAW: u8 = 16;
const THEN_WAIT: u8 = 32;
const THEN_WRITE: u8 = 64;

/// The commands that add the element `#`, that read, and that write.
fn commands(kind: CollectionKind) -> [&'static str; 3] {
    match kind.name() {
        "hash" => [
            "hset k # v",
            "hgetall k|hlen k|hget k f|hscan k 0|hrandfield k -3 withvalues|httl k fields 2 f g|\
             hexpiretime k fields 2 f g",
            "hincrby k f 1|hpexpire k 5 gt fields 1 g|hpersist k fields 1 f|hdel k g",
        ],
        "list" => ["rpush k #", "lrange k 0 -1|lindex k -1|lpos k f|sort_ro k alpha", "lrem k 0 f|lpush k f|rpop k 2"],
        "set" => ["sadd k #", "smembers k|sismember k f|sscan k 0|srandmember k 3|sinter k k", "sadd k f|spop k 2"],
        "zset" => [
            "zadd k # #",
            "zrange k 0 -1 withscores|zcount k (0 inf|zlexcount k [f +|zrank k f|zscan k 0|zunion 2 k k|geopos k f",
            "zincrby k 1 f|zpopmax k|zremrangebyscore k 0 2",
        ],
        _ => [
            "xadd k # f #|xgroup create k g 0|xreadgroup group g c streams k >",
            "xlen k|xrange k - +|xrevrange k + -|xread streams k 1|xinfo stream k|xinfo stream k full|xinfo groups k|\
             xinfo consumers k g|xpending k g|xpending k g - + 9 c",
            "xadd k minid 2 * f v|xreadgroup group g c streams k k > 0|xautoclaim k g d 0 0|xack k g 2|xdel k 3|\
             xgroup delconsumer k g d|xgroup create k h $|xgroup destroy k h",
        ],
    }
}

fn run_all(console: &mut Console, lines: &str) {
    lines.split('|').for_each(|line| _ = console.run(line));
}

/// Checks the key's collection, if it has one, and returns its kind.
fn checked_kind(console: &mut Console) -> Option<CollectionKind> {
    let hash = console.store.locate(KEY);
    let (view, _) = console.store.entries_mut().raw_collection(hash, KEY)?;
    view.invariants();
    assert!(!view.is_empty(), "the last element takes its key along");
    Some(view.kind())
}

fuzz_target!(|input: &[u8]| {
    let Some((&[first_kind, elements], mut input)) = input.split_first_chunk() else { return };
    let kind_after = |steps: usize| CollectionKind::ALL[(usize::from(first_kind) + steps) % CollectionKind::ALL.len()];
    let keyspace = Keyspace { seed: 7, shards: ShardCount::MIN, by_slots: true };
    let console = &mut Console::with(StoreConfig { keyspace, owned: 0..ShardCount::MIN.get(), ..Default::default() });
    let [adds, ..] = commands(kind_after(0));
    (1..=elements).for_each(|number| run_all(console, &adds.replace('#', &format!("{number:060}"))));

    while let Some(&[options, len]) = input.split_off(..2)
        && let Some(edits) = input.split_off(..usize::from(len))
    {
        let has = |option: u8| options & option != 0;
        let known = console.store.version(console.store.locate(KEY), KEY, console.now).map_or(0, |it| it.hlc.0);
        let change = MirroredChange {
            kind: kind_after(has(IS_OF_NEXT_KIND).into()),
            replaces: has(REPLACES),
            version: Hlc(if has(IS_OLD) { 1 } else { known + 1 }),
            expires_at: if has(EXPIRES) { console.now + 15 } else { 0 },
            edits,
        };
        console.run_args(&[b"applyedits", KEY, &if has(IS_RAW) { edits.to_vec() } else { change.to_bytes() }]);
        if has(THEN_WAIT) {
            console.now += 10;
            console.store.sweep(console.now, 10);
        }
        let Some([_, reads, writes]) = checked_kind(console).map(commands) else { continue };
        run_all(console, "dump k|dumppart k 0|ttl k|expiretime k|memory usage k|object encoding k");
        run_all(console, reads);
        if has(THEN_WRITE) {
            run_all(console, writes);
            checked_kind(console);
        }
    }
});
