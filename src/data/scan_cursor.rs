//! The cursor of `SCAN`: a position in hash space, and whether its walk has promised the whole cluster. Pure.
//!
//! ```text
//!   a stop's number            below 2³²                a walk of one node, or of the slots of a port
//!   2³² + a stop's number      below 2³³                a walk of the cluster
//!   2³³ × a mark + one of those  below 10¹⁴             either, after the rules of `together` have changed
//!   a long cursor              from 2³³ to 2⁵³          a walk of one node, as earlier releases write it
//!   2⁵³ + a long cursor        only even ones           a walk of the cluster, likewise
//! ```
//!
//! The first three kinds have 14 digits at most, so they survive Lua's `tostring`. A node of an earlier release takes
//! them for positions near the beginning. A walk that comes back from such a node keeps the long form, or it would
//! begin again each time. The shards of such a node also end their pages between two stops, which needs that form.

use gridkv_engine::command::number::parse_i64;
use gridkv_engine::command::scan::{long_cursor, of_long_cursor, parse_cursor};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::together::layout::GroupLayout;

const OF_CLUSTER: u64 = 1 << 32;
const LEAST_LONG: u64 = 2 * OF_CLUSTER;
const LONG_OF_CLUSTER: u64 = 1 << 53;

pub(crate) const NARROWER: &str = "ERR invalid cursor: this scan began on the whole cluster, and would miss keys here; \
                                   go on at the common port of a node whose scan_scope is cluster, or begin again";

/// Times of layouts that a cursor tells apart. The number is even.
const TIMES: u64 = 5800;

/// Where the keys were when a walk began. If they have moved since, it may have missed some, and must be repeated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WalkMark {
    /// It is odd while keys move.
    time: u64,
    /// Keys wait for such a walk.
    pub(crate) is_repeated: bool,
}

impl WalkMark {
    /// That of a walk which begins under this layout, if there is one.
    pub(crate) fn at(layout: Option<&GroupLayout>, is_repeated: bool) -> WalkMark {
        let time = layout.map_or(0, |it| if it.is_moving() { 2 * it.version + 1 } else { it.epoch });
        WalkMark { time: time % TIMES, is_repeated }
    }

    /// Whether no step of a move has been committed between it and this layout.
    pub(crate) fn is_of(self, layout: Option<&GroupLayout>) -> bool {
        self.time == WalkMark::at(layout, false).time
    }

    /// Whether this layout is a later one. A node may know only an earlier one.
    pub(crate) fn is_before(self, layout: &GroupLayout) -> bool {
        self.time % 2 == 1 || (1..TIMES / 2).contains(&((layout.epoch % TIMES + TIMES - self.time) % TIMES))
    }

    /// The mark of a cursor, unless its walk begins now; and the cursor without it. `has_marks` says that no node of an
    /// earlier release has written it.
    pub(crate) fn split(text: &[u8], has_marks: bool) -> (Option<WalkMark>, Vec<u8>) {
        match (number_in(text), number_in(text) / LEAST_LONG) {
            (0, _) => (None, text.to_vec()),
            (number, mark) if has_marks && mark < 2 * TIMES => (
                Some(WalkMark { time: mark / 2, is_repeated: mark % 2 == 1 }),
                (number % LEAST_LONG).to_string().into(),
            ),
            _ => (Some(WalkMark::default()), text.to_vec()),
        }
    }

    /// A cursor with this mark. A long one has no room for it.
    pub(crate) fn on(self, cursor: u64) -> u64 {
        if cursor < LEAST_LONG { (2 * self.time + u64::from(self.is_repeated)) * LEAST_LONG + cursor } else { cursor }
    }
}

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
    fn a_mark_survives_lua_and_tells_whether_keys_have_moved() {
        let layout = |epoch| GroupLayout { epoch, version: 3 * epoch, ..GroupLayout::default() };
        for epoch in [0, 2, TIMES - 2, TIMES - 1, TIMES, 7 * TIMES + 4] {
            let mark = WalkMark::at(Some(&layout(epoch)), true);
            let cursor = mark.on(LEAST_LONG - 1);
            assert!(cursor < 10_u64.pow(14) && mark.on(0) != 0);
            assert_eq!(WalkMark::split(cursor.to_string().as_bytes(), true), (Some(mark), b"8589934591".to_vec()));
            let later = layout((epoch | 1) + 1);
            assert!(mark.is_of(Some(&layout(epoch))) && !mark.is_of(Some(&later)) && mark.is_before(&later));
        }
        assert!(!WalkMark::at(Some(&layout(4)), false).is_before(&layout(2)));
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
