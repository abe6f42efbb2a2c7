//! The cursor of `SCAN`: a position in hash space, and whether its walk has promised the whole cluster. Pure.
//!
//! ```text
//!   a stop's number            below 2³²                a walk of one node, or of one core's port
//!   2³² + a stop's number      below 2³³                a walk of the cluster
//!   a long cursor              from 2³³ to 2⁵³          a walk of one node, as earlier releases write it
//!   2⁵³ + a long cursor        only even ones           a walk of the cluster, likewise
//! ```
//!
//! The first two kinds have ten digits at most, so they survive Lua's `tostring`. A node of an earlier release takes
//! them for positions near the beginning. A walk that comes back from such a node keeps the long form, or it would
//! begin again each time. The shards of such a node also end their pages between two stops, which needs that form.

use gridkv_engine::command::number::parse_i64;
use gridkv_engine::command::scan::{long_cursor, of_long_cursor, parse_cursor};
use gridkv_engine::hash::KeyHash;

const OF_CLUSTER: u64 = 1 << 32;
const LEAST_LONG: u64 = 2 * OF_CLUSTER;
const LONG_OF_CLUSTER: u64 = 1 << 53;

pub(crate) const NARROWER: &str = "ERR invalid cursor: this scan began on the whole cluster, and would miss keys here; \
                                   go on at the common port of a node whose scan_scope is cluster, or begin again";

/// The last position with an even long cursor that is not after this one. Each stop is such a position.
pub(crate) fn even_position_before(hash: KeyHash) -> KeyHash {
    of_long_cursor(long_cursor(hash) & !1).expect("it is not above a long cursor")
}

/// Where a walk goes on, at a port that has the keys of the whole cluster or not. The walk of a node may become one of
/// the cluster, as when other nodes join: it still gets all keys of that node.
///
/// # Errors
/// The text for the client.
pub(crate) fn read(text: &[u8], has_all_keys: bool) -> Result<KeyHash, &'static str> {
    let of_cluster = match number_in(text) {
        number @ OF_CLUSTER..LEAST_LONG => KeyHash::of_cursor(number - OF_CLUSTER),
        number @ LONG_OF_CLUSTER.. if number.is_multiple_of(2) => of_long_cursor(number - LONG_OF_CLUSTER),
        _ => None,
    };
    match of_cluster {
        Some(from) if has_all_keys => Ok(from),
        Some(_) => Err(NARROWER),
        None => parse_cursor(text),
    }
}

/// The cursor that follows `last` in a walk through shards, which goes on at an even position or has ended. `None` if
/// no cursor names that position: the walk must go further.
pub(crate) fn write(last: &[u8], next: Option<KeyHash>, has_all_keys: bool) -> Option<u64> {
    let Some(next) = next else { return Some(0) };
    match (next == next.stop_before() && number_in(last) < LEAST_LONG, has_all_keys) {
        (true, true) => Some(OF_CLUSTER + next.cursor()),
        (true, false) => Some(next.cursor()),
        (false, true) => Some(LONG_OF_CLUSTER + long_cursor(next)),
        (false, false) => Some(long_cursor(next)).filter(|long| *long >= LEAST_LONG),
    }
}

fn number_in(text: &[u8]) -> u64 {
    parse_i64(text).and_then(|number| u64::try_from(number).ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn both(number: u64) -> [Result<KeyHash, &'static str>; 2] {
        [true, false].map(|has_all_keys| read(number.to_string().as_bytes(), has_all_keys))
    }

    #[test]
    fn a_cursor_has_ten_digits_and_one_of_the_cluster_holds_only_where_all_keys_are() {
        for stop in [1 << 32, 0x9e37_79b9_7f4a_7c15, u64::MAX].map(|hash| KeyHash(hash).stop_before()) {
            let [wide, narrow] = [true, false].map(|has_all_keys| write(b"0", Some(stop), has_all_keys).unwrap());
            assert_eq!([both(wide), both(narrow)], [[Ok(stop), Err(NARROWER)], [Ok(stop); 2]]);
            assert!(wide.max(narrow) < 10_u64.pow(10));
        }
        for number in [LONG_OF_CLUSTER + 1, 2 * LONG_OF_CLUSTER, u64::MAX] {
            assert_eq!(both(number), [Err("ERR invalid cursor"); 2]);
        }
    }

    #[test]
    fn a_walk_that_has_met_an_earlier_release_has_long_cursors() {
        let (between, stop) = (KeyHash(0x9e37_79b9_7f4a_7000), KeyHash(0x9e37_79ba << 32));
        for (last, next) in [(&b"0"[..], between), (b"9007199254740994", stop)] {
            let [wide, narrow] = [true, false].map(|has_all_keys| write(last, Some(next), has_all_keys).unwrap());
            assert_eq!([wide, narrow], [(1 << 53) + (next.0 >> 11), next.0 >> 11]);
            assert_eq!([both(wide), both(narrow)], [[Ok(next), Err(NARROWER)], [Ok(next); 2]]);
        }
        assert_eq!(write(b"0", Some(KeyHash(1 << 12)), false), None, "it would be read as the number of a stop");
    }
}
