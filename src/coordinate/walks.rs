//! Walks over all shards while keys may move: `SCAN`, `KEYS`, `DBSIZE`, and deleting in slices.
//!
//! A key may move from a shard that a walk has not reached to one that it has passed. So a walk counts only if it
//! begins and ends in one even [epoch](GroupLayout::epoch). Otherwise it is repeated, and the move pauses for it.
//! Between two pauses the move gets its share of the time.

use std::time::{Duration, Instant};

use gridkv_cluster::planted::Planted;
use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::moving::is_whole_walk;
use gridkv_engine::Millis;
use gridkv_engine::together::layout::GroupLayout;

use super::layout;
use crate::clock::unix_ms;
use crate::cores::CoreRc;
use crate::data::scan_cursor::WalkMark;
use crate::executor;

/// The time in which keys move between two pauses.
const BETWEEN_PAUSES: Millis = 250;
/// The first pause for a walk within one command, and the longest.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(60));
/// The pause for a repeated `SCAN`. Each of its steps renews it.
const SCAN_PAUSE: Duration = Duration::from_millis(250);

/// Has all keys stay where they are for about so long, unless they do already. Returns the layout then.
pub(super) async fn pause_moves(core: &CoreRc, time: Duration) -> Result<GroupLayout, String> {
    let is_paused = |layout: &GroupLayout| !layout.is_moving() && layout::rests(layout);
    let known = layout::known(core);
    if known.is_changing() && !is_paused(&known) {
        let left = (known.rests_until + BETWEEN_PAUSES).saturating_sub(unix_ms());
        executor::sleep(Duration::from_millis(left.min(BETWEEN_PAUSES))).await;
    }
    let pause = &mut |layout: &mut GroupLayout| {
        layout.rests_until = unix_ms() + time.as_millis() as Millis;
        Ok(())
    };
    layout::rest(core, |layout| !is_paused(layout), pause).await.map_err(|why| why.to_string())
}

/// The layout at the end of a walk. A client that accepts old values asks no other node.
async fn layout_at_end(core: &CoreRc, level: Level) -> Result<GroupLayout, String> {
    if level == Level::One { Ok(layout::known(core)) } else { layout::present(core).await }
}

/// Repeats a walk until no key has moved meanwhile.
pub(crate) async fn at_rest<T, E: From<String>>(
    core: &CoreRc,
    level: Level,
    mut walk: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    let (mut layout, mut pause) = (layout::known(core), PAUSES.0);
    loop {
        let is_exact = level != Level::One || !core.topology.flushes.is_shared();
        if layout.is_changing() && is_exact || pause > 4 * PAUSES.0 && layout.epoch > 0 {
            layout = pause_moves(core, pause).await?;
        }
        let (began, result) = (Instant::now(), walk().await?);
        let epoch = std::mem::replace(&mut layout, layout_at_end(core, level).await?).epoch;
        if is_whole_walk(epoch, &layout, Planted::default()) || !is_exact && epoch == layout.epoch {
            return Ok(result);
        }
        pause = PAUSES.1.min(2 * (pause + began.elapsed()));
    }
}

/// The mark of a `SCAN` with this cursor, and the cursor without it.
pub(crate) fn read_cursor(core: &CoreRc, text: &[u8]) -> (WalkMark, Vec<u8>) {
    let (mark, text) = WalkMark::split(text);
    (mark.unwrap_or_else(|| WalkMark::at(core.topology.owners.rules().layout(), false)), text)
}

/// The cursor for the client after a step that has ended at this one.
pub(crate) async fn write_cursor(core: &CoreRc, mark: WalkMark, cursor: u64, level: Level) -> Result<u64, String> {
    Ok(match after_step(core, mark, cursor == 0, level).await? {
        Some(again) => again.on(0),
        None if cursor == 0 => 0,
        None => mark.on(cursor),
    })
}

/// Call it after each step of a walk. Returns a new mark if the walk must begin again.
pub(crate) async fn after_step(
    core: &CoreRc,
    mark: WalkMark,
    is_last: bool,
    level: Level,
) -> Result<Option<WalkMark>, String> {
    if !is_last {
        let (rules, half) = (core.topology.owners.rules().clone(), SCAN_PAUSE.as_millis() as Millis / 2);
        let Some(known) = rules.layout().filter(|known| !known.is_moving()) else { return Ok(None) };
        if !known.is_changing() && mark.is_before(known) {
            return Ok(Some(WalkMark::at(Some(known), true)));
        } else if mark.is_repeated
            && mark.is_of(Some(known))
            && known.is_changing()
            && known.rests_until < unix_ms() + half
        {
            let renew = &mut |layout: &mut GroupLayout| {
                layout.rests_until = if layout.is_moving() { layout.rests_until } else { unix_ms() + 2 * half };
                Ok(())
            };
            // If it fails, the end of the walk shows whether keys have moved.
            let _ = layout::edit(core, renew).await;
        }
        return Ok(None);
    }
    let mut layout = layout_at_end(core, level).await?;
    if !layout.is_moving() && mark.is_of(Some(&layout)) {
        return Ok(None);
    } else if layout.is_changing() || mark.is_repeated && layout.epoch > 0 {
        layout = pause_moves(core, SCAN_PAUSE).await?;
    }
    Ok(Some(WalkMark::at(Some(&layout), true)))
}
