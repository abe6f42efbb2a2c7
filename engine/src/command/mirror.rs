//! `APPLYEDITS`, with which the library's `apply` writes collections. `store/collections/mirrored.rs` has its rules.

use super::CommandContext;
use super::failure::{CommandFailure, or_error};
use crate::hlc::Clock;
use crate::store::MirroredChange;

const MALFORMED: CommandFailure =
    CommandFailure::Text("ERR the change is malformed; APPLYEDITS is for `apply` of the Rust library");
const AHEAD: CommandFailure = CommandFailure::Text(
    "TRYAGAIN the change is ahead of this node's clock; synchronize the clocks of source and mirror",
);

/// `APPLYEDITS key change [change ...]`. It stops at the first change that is refused.
pub(super) fn applyedits(ctx: &mut CommandContext<'_>) {
    or_error(ctx, |ctx| {
        let changes: Option<Vec<_>> = ctx.args[2..].iter().map(|bytes| MirroredChange::read(bytes)).collect();
        for change in changes.ok_or(MALFORMED)? {
            // The store's clock follows the version.
            if change.version.millis() > ctx.now + Clock::DEFAULT_MAX_DRIFT_MS {
                return Err(AHEAD);
            }
            ctx.store.mirror(ctx.args[1], change, ctx.now)?;
        }
        ctx.out.integer(ctx.args.len() as i64 - 2);
        Ok(())
    });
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
