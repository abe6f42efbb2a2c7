//! `APPLYEDITS`, with which the library's `apply` writes collections. `store/collections/mirrored.rs` has its rules.

use super::failure::{CommandFailure, CommandResult};
use super::{CommandContext, ahead, long};
use crate::hlc::Clock;
use crate::store::MirroredChange;

const MALFORMED: CommandFailure =
    CommandFailure::Text("ERR the change is malformed; APPLYEDITS is for `apply` of the Rust library");
const AHEAD: CommandFailure = CommandFailure::Text(
    "TRYAGAIN the change is ahead of this node's clock; synchronize the clocks of source and mirror",
);

/// `APPLYEDITS key change [change ...]`. It stops at the first change that is refused.
pub(super) fn applyedits(ctx: &mut CommandContext<'_>) -> CommandResult {
    let changes: Option<Vec<_>> = ctx.args[2..].iter().map(|bytes| MirroredChange::read(bytes)).collect();
    let (key, changes, now) = (ctx.args[1], changes.ok_or(MALFORMED)?, ctx.now);
    // The store's clock follows the version.
    let is_ahead = |change: &MirroredChange<'_>| change.version.millis() > now + Clock::DEFAULT_MAX_DRIFT_MS;
    let count = changes.len() as i64;
    if ahead::is_dry_run(ctx) {
        if !changes.iter().any(is_ahead)
            && let Some(due) = ctx.store.due_changes(key, &changes, now)
            && let Some(work) = ctx.store.mirroring(key, &due, now)
        {
            ahead::leave(ctx, async move {
                let (draft, room) = work.await;
                Ok((draft, long::keeping(room, long::integer(count))))
            });
        }
        return Ok(());
    }
    if let Some(result) = ahead::take(ctx)
        && let Some(due) = ctx.store.due_changes(key, &changes, now)
    {
        ctx.store.install_mirrored(key, result?.0, &due, now)?;
    } else {
        for change in changes {
            if is_ahead(&change) {
                return Err(AHEAD);
            }
            ctx.store.mirror(key, change, now)?;
        }
    }
    ctx.out.integer(count);
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::testing::Console;
    use super::*;
    use crate::collection::CollectionKind;
    use crate::hlc::Hlc;

    fn apply(console: &mut Console, kind: CollectionKind, version: u64, edits: &[u8]) -> String {
        let change = MirroredChange { kind, replaces: version == 1, version: Hlc(version), expires_at: 0, edits };
        console.run_args(&[b"APPLYEDITS", b"k", &change.to_bytes()])
    }

    #[test]
    fn a_list_takes_each_change_once_and_none_that_is_malformed_or_from_the_future() {
        let mut console = Console::new();
        for version in [1, 2, 3, 2, 3] {
            apply(&mut console, CollectionKind::List, version, b"\x01\x01a");
        }
        assert!(apply(&mut console, CollectionKind::List, 4, b"\x01\x01a\x09").contains("malformed"));
        assert!(apply(&mut console, CollectionKind::List, u64::MAX, b"\x01\x01a").contains("TRYAGAIN"));
        assert_eq!(console.run("LLEN k"), console.run("RPUSH three a a a"));
    }

    proptest! {
        #[test]
        fn any_edits_leave_a_key_that_can_be_read(
            kind in 0usize..5,
            parts in vec((1u8..5, vec(prop_oneof![0u8..7, 16u8..19], 0..12)), 0..60),
        ) {
            let mut console = Console::new();
            apply(&mut console, CollectionKind::ALL[kind], 1, b"\x01\x09\x02\0\0\0\0\0\0\0\0");
            for (version, (code, body)) in (2..).zip(parts) {
                let edit = [&[code, body.len() as u8][..], &body].concat();
                apply(&mut console, CollectionKind::ALL[kind], version, &edit);
                for line in ["DUMP k", "XRANGE k - +", "XINFO STREAM k FULL", "HGETALL k", "ZRANGE k 0 -1"] {
                    prop_assert!(!console.run(line).is_empty());
                }
            }
        }
    }
}
