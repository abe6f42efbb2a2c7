//! A type that exists only in tests, and the example for a new one: how often each word was counted.
//!
//! Nothing but its line in `kind.rs` names it. The tests that go through every kind take it through restarts, backups
//! and `tiered` (`disk/tests/collections.rs`), and through replicas and full syncs (`store/collections/tests.rs`).

use crate::collection::CollectionKind::Tally;
use crate::collection::Element;
use crate::command::elements::{bulk_or_null, integer};
use crate::command::failure::CommandResult;
use crate::command::{CommandContext, Spec, row::commands};
use crate::store::Growth;
use crate::types::TypeDescription;

pub(crate) const DESCRIPTION: TypeDescription = TypeDescription { has_private_elements: false, ..TypeDescription::NEW };

#[rustfmt::skip]
pub(crate) const ROWS: &[Spec] = &commands! {
    -1 "tadd" 3 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(add),
        writes("d:tadd", Update, Verbatim); "test" "7.2.0" "O(log N)" "Counts a word."
    -2 "tget" 3 "readonly fast" (1 1 1 "RO access") "" Key, Some(get); "test" "7.2.0" "O(log N)" "The count of a word."
};

fn add(ctx: &mut CommandContext<'_>) -> CommandResult {
    let mut tally = ctx.store.write_collection(ctx.args[1], Tally, Growth::of(ctx.args), ctx.now)?;
    let count = tally.view().get(ctx.args[2]).map_or(Ok(0), |word| integer(word.value))? + 1;
    tally.put(Element::pair(ctx.args[2], count.to_string().as_bytes()));
    ctx.out.integer(count);
    Ok(())
}

fn get(ctx: &mut CommandContext<'_>) -> CommandResult {
    let tally = ctx.store.collection(ctx.args[1], Tally, ctx.now)?;
    bulk_or_null(ctx.out, tally.and_then(|tally| tally.get(ctx.args[2])).map(|word| word.value));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cold::ColdShape;
    use crate::collection::{CollectionChange, CollectionEdit};
    use crate::command::testing::Console;
    use crate::journal::Changes;

    #[test]
    fn it_is_a_type_of_its_own_also_after_dump_and_restore() {
        for words in [1, 2000] {
            let mut console = Console::new();
            (0..words).chain([0]).for_each(|word| _ = console.run(&format!("tadd t w{word}")));
            let payload = console.run("dump t");
            console.script(&format!("restore u 0 {payload} => OK\n type u => tally\n tadd u w0 => (integer) 3"));
            assert_eq!(console.run("tget t w0"), "\"2\"");
            assert_eq!(console.run("object encoding u"), "\"raw\"");
            assert!(console.run("hlen u").contains("WRONGTYPE"));
        }
    }

    #[test]
    fn a_transaction_undoes_its_edits_and_the_feed_has_those_that_stay() {
        let mut console = Console::new();
        let (hash, now) = (console.store.locate(b"t"), console.now);
        let shard = console.store.keyspace().shard(hash);
        console.script("tadd t a => (integer) 1");
        console.store.recorder_mut().limit_backlog(1 << 20);
        console.store.read_backlog(shard, (now, now), |_, _, _| ());
        for is_kept in [false, true] {
            console.store.begin_attempt(now);
            console.store.attempt_on(hash);
            console.script("tadd t a => (integer) 2");
            console.store.end_attempt(is_kept).unwrap();
        }
        console.store.read_backlog(shard, (now, now), |_, _, backlog| {
            let changes =
                Changes::new(backlog.changes(1).unwrap()).map(|it| CollectionChange::of(&it.unwrap()).unwrap());
            let edits = changes.flat_map(|it| CollectionEdit::all(it.kind, it.edits).map(move |edit| (it.kind, edit)));
            assert_eq!(Vec::from_iter(edits), [(Tally, CollectionEdit::Put(Element::pair(b"a", b"2")))]);
        });
    }

    #[test]
    fn on_disk_its_number_stands_behind_the_reserved_one() {
        let shape = ColdShape { len: 0x1234, kind: Some(Tally) };
        assert_eq!((shape.to_word(), ColdShape::of(0xe00f_1234)), (0xe00f_1234, shape));
        assert_eq!([0xe00f_1234, 0xe00e_1234, 0xe001_1234].map(ColdShape::is_valid), [true, false, false]);
    }
}
