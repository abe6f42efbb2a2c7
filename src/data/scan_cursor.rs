//! The cursor of `SCAN`: a position in hash space, and whether its walk has promised the whole cluster. Pure.
//!
//! ```text
//!   below 2⁵³             the number of a stop      a walk of one node, or of one core's port
//!   2⁵³ + such a number   only even ones            a walk of the cluster
//! ```
//!
//! A double holds every even number below 2⁵⁴, so clients in JavaScript and Lua send both kinds back unchanged.
//! Programs that know only the first kind refuse the second.

use gridkv_engine::command::number::parse_i64;
use gridkv_engine::command::scan::parse_cursor;
use gridkv_engine::hash::KeyHash;

const OF_CLUSTER: u64 = 1 << 53;

pub(crate) const NARROWER: &str = "ERR invalid cursor: this scan began on the whole cluster, and would miss keys here; \
                                   go on at the common port of a node whose scan_scope is cluster, or begin again";

/// The last stop with an even number that is not after this position.
pub(crate) fn even_stop_before(hash: KeyHash) -> KeyHash {
    KeyHash::of_cursor(hash.stop_before().cursor() & !1).expect("it is not above the number of a stop")
}

/// Where a walk goes on, at a port that has the keys of the whole cluster or not. The walk of a node may become one of
/// the cluster, as when other nodes join: it still gets all keys of that node.
///
/// # Errors
/// The text for the client.
pub(crate) fn read(text: &[u8], has_all_keys: bool) -> Result<KeyHash, &'static str> {
    let stop = parse_i64(text).and_then(|number| u64::try_from(number).ok()?.checked_sub(OF_CLUSTER));
    match stop.filter(|stop| stop.is_multiple_of(2)).and_then(KeyHash::of_cursor) {
        Some(from) if has_all_keys => Ok(from),
        Some(_) => Err(NARROWER),
        None => parse_cursor(text),
    }
}

/// The cursor of a walk of the cluster that goes on at an even stop; `None` is the end.
pub(crate) fn of_cluster(next: Option<KeyHash>) -> u64 {
    next.map_or(0, |next| OF_CLUSTER + next.cursor())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_of_the_cluster_fits_a_double_and_holds_only_where_all_keys_are() {
        let both = |number: u64| [true, false].map(|has_all_keys| read(number.to_string().as_bytes(), has_all_keys));
        for hash in [1 << 12, 3 << 11, 0x9e37_79b9_7f4a_7c15, u64::MAX].map(KeyHash) {
            let (stop, even) = (hash.stop_before(), even_stop_before(hash));
            assert_eq!(both(stop.cursor()), [Ok(stop); 2]);
            assert_eq!(both(of_cluster(Some(even)) as f64 as u64), [Ok(even), Err(NARROWER)]);
        }
        for number in [OF_CLUSTER + 1, 2 * OF_CLUSTER, u64::MAX] {
            assert_eq!(both(number), [Err("ERR invalid cursor"); 2]);
        }
    }
}
