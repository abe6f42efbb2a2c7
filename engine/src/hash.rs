//! Where a key belongs: its hash, and the shard that follows from the hash.
//!
//! ```text
//!   63          56 55                    ...                       16 15    8 7 6 5     0
//!  ┌──────────────┬─────────────────────────────────────────────────┬────────┬───┬───────┐
//!  │ shard        │ segment of the shard's table (as many as needed)│ tag    │   │bucket │
//!  └──────────────┴─────────────────────────────────────────────────┴────────┴───┴───────┘
//!   log2(shards) bits, 8 by default
//! ```
//!
//! The hash is xxh3-64 of the whole key, with the cluster's seed. If a key has a hash tag, like `user:{42}:name`,
//! its shard bits come from the tag alone. So keys with the same tag are in one shard, and can be used in one
//! atomic command. An inner key with a [`Database`] has the hash of the key in it; only the bits below the shard
//! differ.
//!
//! If a keyspace is [`Keyspace::by_slots`], the shard bits are the first bits of Redis Cluster's slot, the CRC16
//! of the key or its tag. A shard is then a range of slots, and clients that know slots find its owner. A key that
//! is kept together with others has the slot of its group ([`slot_of_inner`]). That holds in any keyspace.
//!
//! **This mapping is a protocol**: nodes of a cluster, and data on disk, must agree on every bit. The golden
//! vectors below must never change.
//!
//! Not here: which core or node owns a shard.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::database::{Database, KeyGroup, is_marked, prefix_of};
use crate::record::{ends, words_have};

/// The number of shards: a power of two, fixed when a cluster is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ShardCount {
    log2: u8,
}

impl ShardCount {
    /// The fewest shards: 32.
    pub const MIN: ShardCount = ShardCount { log2: 5 };
    /// The most shards: 16384, Redis's number of slots.
    pub const MAX: ShardCount = ShardCount { log2: 14 };

    /// 256.
    pub const DEFAULT: ShardCount = ShardCount { log2: 8 };

    /// `None` unless `count` is a power of two from 32 to 16384.
    pub const fn new(count: u32) -> Option<ShardCount> {
        if count.is_power_of_two() && count >= 32 && count <= 16384 {
            Some(ShardCount { log2: count.trailing_zeros() as u8 })
        } else {
            None
        }
    }

    /// The number of shards.
    #[inline]
    pub const fn get(self) -> u16 {
        1 << self.log2
    }

    /// How many top bits of a hash select the shard.
    #[inline]
    pub const fn bits(self) -> u32 {
        self.log2 as u32
    }

    /// The core that owns a shard on a node with so many cores. Each owns a contiguous range.
    #[doc(hidden)]
    #[inline]
    pub fn core_of(self, shard: ShardId, cores: u16) -> u16 {
        (((u32::from(shard.0) + 1) * u32::from(cores.max(1)) - 1) >> self.log2) as u16
    }
}

impl Default for ShardCount {
    fn default() -> ShardCount {
        ShardCount::DEFAULT
    }
}

/// One shard of the key space, counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ShardId(pub u16);

impl ShardId {
    /// As an index.
    #[inline]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// The hash of a key, which is also its position in the order of all walks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyHash(pub u64);

impl KeyHash {
    /// The lowest position, where walks begin.
    pub const MIN: KeyHash = KeyHash(0);
    /// The highest position.
    pub const MAX: KeyHash = KeyHash(u64::MAX);

    /// The next position; `None` after the highest.
    #[inline]
    pub const fn next(self) -> Option<KeyHash> {
        match self.0.checked_add(1) {
            Some(next) => Some(KeyHash(next)),
            None => None,
        }
    }
}

/// Number of low bits that a position has and a SCAN cursor does not have.
const BELOW_STOP: u32 = 32;

/// **Stops** are the positions where the steps of a walk end. There are so few that ten digits are enough to number
/// them: a client in Lua prints a cursor with 14 digits at most.
impl KeyHash {
    /// The last stop that is not after this position.
    pub fn stop_before(self) -> KeyHash {
        KeyHash(self.0 >> BELOW_STOP << BELOW_STOP)
    }

    /// The first stop after this position; `None` if there is none.
    pub fn stop_behind(self) -> Option<KeyHash> {
        self.stop_before().0.checked_add(1 << BELOW_STOP).map(KeyHash)
    }

    /// The position of a cursor; `None` if the number has more than 32 bits.
    pub fn of_cursor(cursor: u64) -> Option<KeyHash> {
        cursor.checked_mul(1 << BELOW_STOP).map(KeyHash)
    }

    /// The number of a stop, which is below 2³². Another position gets that of the stop before it.
    pub fn cursor(self) -> u64 {
        self.0 >> BELOW_STOP
    }
}

/// The mapping of keys to hashes and shards that a whole cluster shares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keyspace {
    /// Seed of the hash. Random for each cluster, so that attackers cannot choose keys that collide.
    pub seed: u64,
    /// Number of shards.
    pub shards: ShardCount,
    /// Shards are ranges of Redis Cluster's slots, not of the hash, so clients that know slots know the shard.
    /// Costs a CRC16 for each key.
    pub by_slots: bool,
}

impl Keyspace {
    /// The hash of `key`: of all its bytes, but with the shard bits of its hash tag, if it has one, or of its
    /// slot.
    ///
    /// Only the hash itself is inlined, which is a dozen instructions where the caller knows the key's length.
    #[inline(always)]
    pub fn locate(&self, key: &[u8]) -> KeyHash {
        if is_marked(key) { self.locate_in_database(key) } else { self.locate_key(key) }
    }

    /// As [`Keyspace::locate`], for a key that is known to be in the shard of `other`.
    #[inline]
    pub(crate) fn locate_beside(&self, other: KeyHash, key: &[u8]) -> KeyHash {
        if is_marked(key) {
            self.locate_in_database(key)
        } else {
            self.steer(other.0, xxh3_64_with_seed(key, self.seed))
        }
    }

    #[inline(never)]
    fn locate_in_database(&self, inner: &[u8]) -> KeyHash {
        if let Some(ShardId(shard)) = shard_of_hidden(inner) {
            return self.steer(self.first_hash(ShardId(shard)).0, xxh3_64_with_seed(inner, self.seed));
        }
        let (database, key) = Database::of(inner);
        // An odd number with well distributed bits: a different one for each database, 0 for the first.
        let spread = (database.index() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let hash = match KeyGroup::of(inner) {
            None => self.locate_key(key),
            Some(_) => self.steer_to_slot(slot_of_inner(inner), xxh3_64_with_seed(key, self.seed)),
        };
        KeyHash(hash.0 ^ (spread & (u64::MAX >> self.shards.bits())))
    }

    #[inline(always)]
    fn locate_key(&self, key: &[u8]) -> KeyHash {
        let hash = xxh3_64_with_seed(key, self.seed);
        match (has_brace(key), self.by_slots) {
            (false, false) => KeyHash(hash),
            (false, true) => self.locate_in_slot(key, hash),
            (true, _) => self.locate_tagged(key, hash),
        }
    }

    /// `hash` with the shard bits of the slot of `name`, which is a key without a tag, or a tag.
    #[inline(never)]
    fn locate_in_slot(&self, name: &[u8], hash: u64) -> KeyHash {
        self.steer_to_slot(crc16(name) % SLOTS, hash)
    }

    #[inline]
    fn steer_to_slot(&self, slot: u16, hash: u64) -> KeyHash {
        self.steer(u64::from(slot) << (u64::BITS - SLOTS.trailing_zeros()), hash)
    }

    #[cold]
    #[inline(never)]
    fn locate_tagged(&self, key: &[u8], hash: u64) -> KeyHash {
        match hash_tag(key) {
            tag if self.by_slots => self.locate_in_slot(tag.unwrap_or(key), hash),
            Some(tag) => self.steer(xxh3_64_with_seed(tag, self.seed), hash),
            None => KeyHash(hash),
        }
    }

    /// `hash` with the shard bits of `to`.
    #[inline]
    fn steer(&self, to: u64, hash: u64) -> KeyHash {
        let low = u64::MAX >> self.shards.bits();
        KeyHash((to & !low) | (hash & low))
    }

    /// The shard of a hash.
    #[inline]
    pub const fn shard(&self, hash: KeyHash) -> ShardId {
        ShardId((hash.0 >> (64 - self.shards.bits())) as u16)
    }

    /// The lowest hash of a shard.
    #[inline]
    pub const fn first_hash(&self, shard: ShardId) -> KeyHash {
        KeyHash((shard.0 as u64) << (64 - self.shards.bits()))
    }

    /// The highest hash of a shard.
    #[inline]
    pub const fn last_hash(&self, shard: ShardId) -> KeyHash {
        KeyHash(self.first_hash(shard).0 | (u64::MAX >> self.shards.bits()))
    }
}

/// The part of a key that selects its shard: the bytes between the first `{` and the next `}`, if there are any.
pub fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let open = memchr::memchr(b'{', key)?;
    let rest = &key[open + 1..];
    match memchr::memchr(b'}', rest) {
        None | Some(0) => None,
        Some(close) => Some(&rest[..close]),
    }
}

/// A map whose keys are numbers that no client chooses: hashes of keys, counters, places.
pub type NumberMap<K, V> = HashMap<K, V, BuildHasherDefault<NumberHasher>>;

/// Spreads such a number with one multiplication.
#[derive(Debug, Default)]
pub struct NumberHasher(u64);

impl Hasher for NumberHasher {
    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|&byte| self.write_u64(self.0 ^ u64::from(byte)));
    }

    #[inline]
    fn write_u32(&mut self, number: u32) {
        self.write_u64(number.into());
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        self.0 = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32);
    }
}

/// Number of slots in Redis Cluster.
pub const SLOTS: u16 = 16384;

/// The slot of a key in Redis Cluster, from its hash tag if it has one.
pub fn slot_of(key: &[u8]) -> u16 {
    crc16(hash_tag(key).unwrap_or(key)) % SLOTS
}

/// The slot in which an inner key lies: that of its group, if it has one.
pub fn slot_of_inner(inner: &[u8]) -> u16 {
    let (database, key) = Database::of(inner);
    match KeyGroup::of(inner) {
        None => slot_of(key),
        Some(KeyGroup::Prefix(parts)) => slot_of(prefix_of(key, parts)),
        // 16383, 8191, 12287, 4095, …: far from each other, and from the first core, which runs the control plane.
        Some(KeyGroup::Database) => SLOTS - 1 - ((database.index() as u16).reverse_bits() >> 2),
    }
}

/// CRC16 as in Redis Cluster: polynomial 0x1021, starting from 0, not reflected (XMODEM). It processes eight bytes
/// at a time. Each has a table with its effect after the following bytes (Kounavis, Berry 2005).
#[inline]
fn crc16(bytes: &[u8]) -> u16 {
    const TABLES: [[u16; 256]; 8] = {
        let mut tables = [[0; 256]; 8];
        let mut at = 0;
        while at < 256 {
            let (mut crc, mut bit) = ((at as u16) << 8, 0);
            while bit < 8 {
                crc = if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 };
                bit += 1;
            }
            tables[0][at] = crc;
            at += 1;
        }
        let mut later = 1;
        while later < 8 {
            let mut at = 0;
            while at < 256 {
                let crc = tables[later - 1][at];
                tables[later][at] = crc << 8 ^ tables[0][(crc >> 8) as usize];
                at += 1;
            }
            later += 1;
        }
        tables
    };
    static CRC: [[u16; 256]; 8] = TABLES;
    let (words, rest) = bytes.as_chunks::<8>();
    let crc = words.iter().fold(0, |crc: u16, word| {
        let [high, low] = crc.to_be_bytes();
        let word = [word[0] ^ high, word[1] ^ low, word[2], word[3], word[4], word[5], word[6], word[7]];
        (0..8).fold(0, |crc, at| crc ^ CRC[7 - at][usize::from(word[at])])
    });
    rest.iter().fold(crc, |crc, &byte| crc << 8 ^ CRC[0][usize::from((crc >> 8) as u8 ^ byte)])
}

/// Whether the key has a `{`. Short keys are checked as two words, which is faster than a call.
#[inline]
fn has_brace(key: &[u8]) -> bool {
    match ends(key) {
        Some((head, tail)) if key.len() <= 16 => words_have(head, tail, b'{'),
        _ => memchr::memchr(b'{', key).is_some(),
    }
}

/// The inner key of a [ledger](crate::ledger) without its shard. Its first two bytes are no mark of a database.
pub(crate) const LEDGER_NAME: &[u8; 16] = b"\xff\xf0gridkv:ledger:";

/// The same for a copy of the [layout](crate::together::layout).
pub(crate) const LAYOUT_NAME: &[u8; 16] = b"\xff\xf0gridkv:layout:";

/// The shard whose ledger or layout has this inner key, if it is such a key.
#[inline]
pub(crate) fn shard_of_hidden(key: &[u8]) -> Option<ShardId> {
    let shard = key.strip_prefix(LEDGER_NAME).or_else(|| key.strip_prefix(LAYOUT_NAME))?;
    Some(ShardId(u16::from_be_bytes(shard.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Computed once with the reference implementation of xxHash (0.8). If this fails, nodes of two builds
    /// disagree about the places of keys.
    #[test]
    fn golden_vectors() {
        let plain = Keyspace::default();
        let seeded = Keyspace { seed: 0x9E37_79B9_7F4A_7C15, shards: ShardCount::MAX, by_slots: false };
        let long: Vec<u8> = (0..300).map(|i| (i % 251) as u8).collect();
        for (key, hash, hash_seeded) in GOLDEN {
            let key: &[u8] = if *key == b"<long>" { &long } else { key };
            assert_eq!(plain.locate(key).0, *hash, "{:?}", String::from_utf8_lossy(key));
            assert_eq!(seeded.locate(key).0, *hash_seeded, "{:?}", String::from_utf8_lossy(key));
        }
    }

    const GOLDEN: &[(&[u8], u64, u64)] = &[
        (b"", 0x2d06_8005_38d3_94c2, 0x602b_0e2c_d666_2c8b),
        (b"a", 0xe6c6_32b6_1e96_4e1f, 0x7b01_3ec7_3230_c3a1),
        (b"key", 0xbbea_0d63_a051_65e3, 0xae76_ebdd_9630_6996),
        (b"hello", 0x9555_e855_5c62_dcfd, 0x3746_83d7_a799_4223),
        (b"key:0000000001", 0x4787_7eae_4eed_5970, 0x1b31_0742_9c10_9638),
        (b"user:1000:profile", 0x1a84_625c_2ea2_88c9, 0xaf3e_5fa4_787a_186d),
        (b"{user1000}.following", 0xb01a_3a54_c0f4_68a5, 0x21a6_419c_f412_2d91),
        (b"foo{}{bar}", 0xc183_e667_8835_189c, 0x70a2_7944_2d48_5e06),
        (b"\x00\xff\x80", 0x2682_fcb6_5dac_5d83, 0x7598_9c8b_2d0a_746e),
        (b"xxxxxxxxxxxxxxxx", 0xdf76_ff0d_7f0d_9edf, 0x9912_0580_d09d_500a),
        (&[b'y'; 64], 0x3d6f_fb0e_f08e_dd58, 0xd2b4_b1fe_edc1_0b59),
        (&[b'z'; 129], 0x4e15_1cfc_44a9_680c, 0x801d_8e08_5202_061f),
        (b"<long>", 0xd2da_6967_cf02_1dbc, 0xdcd3_589a_b378_fc7a),
    ];

    /// The slots are the replies of `CLUSTER KEYSLOT` in redis-server 7.0. Nodes and clients must agree on them.
    #[test]
    fn shards_by_slots_follow_redis_cluster() {
        let by_slots = Keyspace { seed: 7, by_slots: true, ..Keyspace::default() };
        let by_hash = Keyspace { by_slots: false, ..by_slots };
        for (key, slot) in SLOTS_OF_REDIS {
            assert_eq!(slot_of(key.as_bytes()), *slot, "{key}");
            assert_eq!(by_slots.shard(by_slots.locate(key.as_bytes())).0, slot >> 6, "{key}");
            let below = |keyspace: Keyspace| keyspace.locate(key.as_bytes()).0 << 8;
            assert_eq!(below(by_slots), below(by_hash), "{key}: below the shard nothing differs");
        }
        let most = Keyspace { shards: ShardCount::MAX, ..by_slots };
        assert_eq!(most.shard(most.locate(b"foo")).0, 12182);
    }

    const SLOTS_OF_REDIS: &[(&str, u16)] = &[
        ("", 0),
        ("a", 15495),
        ("foo", 12182),
        ("bar", 5061),
        ("key:0000000001", 10712),
        ("user:1000:profile", 8918),
        ("{user1000}.following", 3443),
        ("foo{}{bar}", 8363),
        ("foo{{bar}}zap", 4015),
        ("foo{bar", 15278),
        ("123456789", 12739),
        ("a-key-of-more-than-sixteen-bytes", 16325),
        ("exactly8", 7272),
        ("sixteen-bytes-16", 14420),
        ("schlüssel", 7677),
    ];

    #[test]
    fn hash_tags_follow_redis_rule() {
        for (key, tag) in [
            ("foo{bar}zap", Some("bar")),
            ("{user1000}.following", Some("user1000")),
            ("foo{}{bar}", None),
            ("foo{{bar}}zap", Some("{bar")),
            ("foo{bar}{zap}", Some("bar")),
            ("foo{bar", None),
            ("foo}bar{", None),
            ("", None),
        ] {
            assert_eq!(hash_tag(key.as_bytes()), tag.map(str::as_bytes), "{key}");
        }
    }

    #[test]
    fn keys_of_one_tag_share_a_shard_and_little_else() {
        let keyspace = Keyspace { seed: 7, shards: ShardCount::MAX, by_slots: false };
        let (a, b) = (keyspace.locate(b"{user:1}:name"), keyspace.locate(b"orders:{user:1}"));
        assert_eq!(keyspace.shard(a), keyspace.shard(b));
        assert_eq!(keyspace.shard(a), keyspace.shard(keyspace.locate(b"user:1")));
        assert_ne!(a, b);
    }

    #[test]
    fn a_key_has_one_shard_and_another_place_in_each_database() {
        let keyspace = Keyspace { seed: 7, shards: ShardCount::MAX, by_slots: true };
        for key in [&b"user:1"[..], b"{user:1}:name", b"", b"\xff\x01"] {
            let mut hashes: Vec<_> = Database::all().map(|database| keyspace.locate(&database.inner(key))).collect();
            assert!(hashes.iter().all(|hash| keyspace.shard(*hash) == keyspace.shard(hashes[0])));
            hashes.sort_unstable();
            hashes.dedup();
            assert_eq!(hashes.len(), Database::COUNT);
        }
        assert_eq!(keyspace.locate(b"\xff\x00\xff\x01"), keyspace.locate_key(b"\xff\x01"));
    }

    #[test]
    fn shard_counts_are_powers_of_two_within_bounds() {
        let valid: Vec<u32> = (0..=70_000).filter(|n| ShardCount::new(*n).is_some()).collect();
        assert_eq!(valid, [32, 64, 128, 256, 512, 1024, 2048, 4096, 8192, 16384]);
        assert_eq!(ShardCount::default().get(), 256);
        assert_eq!((ShardCount::MIN.get(), ShardCount::MAX.get()), (32, 16384));
    }

    #[test]
    fn shards_cut_the_hashes_into_contiguous_ranges() {
        let keyspace = Keyspace { shards: ShardCount::MIN, ..Keyspace::default() };
        let mut expected = Some(KeyHash::MIN);
        for shard in (0..32).map(ShardId) {
            let (first, last) = (keyspace.first_hash(shard), keyspace.last_hash(shard));
            assert_eq!(Some(first), expected);
            assert_eq!((keyspace.shard(first), keyspace.shard(last)), (shard, shard));
            expected = last.next();
        }
        assert_eq!(expected, None);
    }

    proptest! {
        #[test]
        fn the_short_cut_for_braces_sees_what_memchr_sees(
            key in proptest::collection::vec(any::<u8>(), 0..40),
            at in 0usize..40,
            put in any::<bool>(),
        ) {
            let mut key = key;
            if put && at < key.len() {
                key[at] = b'{';
            }
            prop_assert_eq!(has_brace(&key), key.contains(&b'{'));
        }
    }
}
