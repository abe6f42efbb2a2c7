//! HyperLogLogs have the bytes and the counts that Valkey gives them.

use proptest::prelude::*;

use super::*;
use crate::command::testing::{Console, Transcript};

#[test]
fn a_small_one_is_a_sparse_string() {
    Console::new().script(
        r#"
        pfadd h a        => (integer) 1
        pfadd h a        => (integer) 0
        get h            => "HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80q\xa6\x84NW"
        pfdebug decode h => "Z:12711 v:2,1 Z:3672"
        pfadd i a b c    => (integer) 1
        expire h 9       => (integer) 1
        pfmerge h i none => OK
        pfcount h        => (integer) 3
        ttl h            => (integer) 9
        pfcount none     => (integer) 0
        append h x       => (integer) 28
        pfcount h        => INVALIDOBJ Corrupted HLL object detected
        set h x          => OK
        pfadd h a        => WRONGTYPE Key is not a valid HyperLogLog string value.
        sadd s a         => (integer) 1
        pfcount s        => WRONGTYPE Operation against a key holding the wrong kind of value
        "#,
    );
}

#[test]
fn a_large_one_is_dense_and_an_addition_makes_a_cached_count_stale() {
    let mut console = Console::new();
    let items: Vec<String> = (0..20_000).map(|nth| format!("the-item-{nth}")).collect();
    console.run(&format!("pfadd h {}", items[100..].join(" ")));
    console.script(r#"setrange h 15 "\x00" => (integer) 12304"#);
    items[..100].iter().for_each(|item| _ = console.run(&format!("pfadd h {item}")));
    console.script("pfcount h => (integer) 19885");
    console.script(r#"getrange h 15 15 => "\x80""#);
}

#[test]
fn the_self_test_passes() {
    let mut out = Transcript::default();
    test_hyperloglog(&mut out);
    assert_eq!(out.finish(), "OK");
}

proptest! {
    #[test]
    fn runs_split_and_join_without_losing_a_register(raised in prop::collection::vec((1..20_usize, 1..3_u8), 0..60)) {
        let (mut hll, mut registers) = (EMPTY.to_vec(), [0; REGISTERS]);
        for (index, value) in raised.into_iter().map(|(back, value)| (REGISTERS - back, value)) {
            format::raise(&mut hll, (index, value)).unwrap();
            registers[index] = registers[index].max(value);
        }
        assert!(format::decode(&hll) == Ok(registers));
        format::raise(&mut hll, (REGISTERS - 1, 51)).unwrap();
        registers[REGISTERS - 1] = 51;
        assert!(format::is_dense(&hll) && format::decode(&hll) == Ok(registers));
    }

    #[test]
    fn an_addition_hides_no_damage(junk in prop::collection::vec(any::<u8>(), 1..9), index in 0..REGISTERS) {
        let mut hll = [EMPTY, &junk].concat();
        assert!(format::decode(&hll).is_err());
        assert!(format::raise(&mut hll, (index, 1)).and_then(|_| format::decode(&hll)).is_err());
    }
}
