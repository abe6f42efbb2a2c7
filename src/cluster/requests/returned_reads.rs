//! Which reads must go back to their connection, because an earlier read of it has done so for lack of memory.
//!
//! The earlier one will run again, and could then show a newer value than those behind it.
//!
//! Not here: requests that begin afterwards ([`Returning`](gridkv_net::returns::Returning)).

use gridkv_engine::hash::ShardId;

const PLACE_BITS: u32 = 12;

/// By a hash of connection and shard: the serial of the core's newest request when a read was last returned. If two
/// share a place, some reads are returned without need.
#[derive(Default)]
pub(super) struct ReturnedReads(Vec<u64>);

fn place_of(reader: u64, shard: ShardId) -> usize {
    const MIX: u64 = 0x9E37_79B9_7F4A_7C15;
    ((reader.wrapping_mul(MIX) ^ u64::from(shard.0)).wrapping_mul(MIX) >> (u64::BITS - PLACE_BITS)) as usize
}

impl ReturnedReads {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, reader: u64, shard: ShardId, newest_serial: u64) {
        self.0.resize(1 << PLACE_BITS, 0);
        self.0[place_of(reader, shard)] = newest_serial;
    }

    /// Whether the read with this serial was under way when one of its connection and shard was returned.
    pub(super) fn is_followed_by(&self, reader: u64, shard: ShardId, serial: u64) -> bool {
        self.0.get(place_of(reader, shard)).is_some_and(|newest| (1..=*newest).contains(&serial))
    }
}
