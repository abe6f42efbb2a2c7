//! The cursor of `SCAN`: a position in hash space, and whether its walk has promised the whole cluster. Pure.
//!
//! ```text
//!   a stop's number            below 2³²                a walk of one node, or of the slots of a port
//!   2³² + a stop's number      below 2³³                a walk of the cluster
//!   2³³ × a mark + one of those  below 10¹⁴             either, after the rules of `together` have changed
//! ```
//!
//! They have 14 digits at most, so they survive Lua's `tostring`.

use gridkv_engine::command::number::parse_i64;
use gridkv_engine::command::scan::parse_cursor;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::together::layout::GroupLayout;

const OF_CLUSTER: u64 = 1 << 32;
const LEAST_MARKED: u64 = 2 * OF_CLUSTER;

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

    /// The mark of a cursor, unless its walk begins now; and the cursor without it.
    pub(crate) fn split(text: &[u8]) -> (Option<WalkMark>, Vec<u8>) {
        match (number_in(text), number_in(text) / LEAST_MARKED) {
            (0, _) => (None, text.to_vec()),
            (number, mark) if mark < 2 * TIMES => (
                Some(WalkMark { time: mark / 2, is_repeated: mark % 2 == 1 }),
                (number % LEAST_MARKED).to_string().into(),
            ),
            _ => (Some(WalkMark::default()), text.to_vec()),
        }
    }

    /// A cursor with this mark.
    pub(crate) fn on(self, cursor: u64) -> u64 {
        (2 * self.time + u64::from(self.is_repeated)) * LEAST_MARKED + cursor
    }
}

/// Where a walk goes on, at a port that has the keys of the whole cluster or not. The walk of a node may become one of
/// the cluster, as when other nodes join: it still gets all keys of that node.
///
/// # Errors
/// The text for the client.
pub(crate) fn read(text: &[u8], has_all_keys: bool) -> Result<KeyHash, &'static str> {
    let of_cluster = match number_in(text) {
        number @ OF_CLUSTER..LEAST_MARKED => KeyHash::of_cursor(number - OF_CLUSTER),
        _ => None,
    };
    match of_cluster {
        Some(from) if has_all_keys => Ok(from),
        Some(_) => Err(NARROWER),
        None => parse_cursor(text),
    }
}

/// The cursor of a walk through shards, which goes on at a stop or has ended.
pub(crate) fn write(next: Option<KeyHash>, has_all_keys: bool) -> u64 {
    next.map_or(0, |next| next.cursor() + if has_all_keys { OF_CLUSTER } else { 0 })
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
            let [wide, narrow] = [true, false].map(|has_all_keys| write(Some(stop), has_all_keys));
            assert_eq!([both(wide), both(narrow)], [[Ok(stop), Err(NARROWER)], [Ok(stop); 2]]);
            assert!(wide.max(narrow) < 10_u64.pow(10));
        }
        for number in [LEAST_MARKED, 1 << 53, u64::MAX] {
            assert_eq!(both(number), [Err("ERR invalid cursor"); 2]);
        }
    }

    #[test]
    fn a_mark_survives_lua_and_tells_whether_keys_have_moved() {
        let layout = |epoch| GroupLayout { epoch, version: 3 * epoch, ..GroupLayout::default() };
        for epoch in [0, 2, TIMES - 2, TIMES - 1, TIMES, 7 * TIMES + 4] {
            let mark = WalkMark::at(Some(&layout(epoch)), true);
            let cursor = mark.on(LEAST_MARKED - 1);
            assert!(cursor < 10_u64.pow(14) && mark.on(0) != 0);
            assert_eq!(WalkMark::split(cursor.to_string().as_bytes()), (Some(mark), b"8589934591".to_vec()));
            let later = layout((epoch | 1) + 1);
            assert!(mark.is_of(Some(&layout(epoch))) && !mark.is_of(Some(&later)) && mark.is_before(&later));
        }
        assert!(!WalkMark::at(Some(&layout(4)), false).is_before(&layout(2)));
    }
}
