//! Seeded properties of the decoders: they read what an encoder wrote, and refuse noise without a panic.

use std::cell::RefCell;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use serde_json::Value;

use crate::rig::Rig;

fn check<S: Strategy>(inputs: S, property: impl Fn(&mut Rig, S::Value)) {
    let config = Config { cases: 1000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() };
    let rig = RefCell::new(Rig::new());
    let outcome = TestRunner::new(config).run(&inputs, |input| {
        property(&mut rig.borrow_mut(), input);
        Ok(())
    });
    outcome.unwrap();
}

#[test]
fn a_document_survives_json_and_messagepack() {
    let text = "[\\x00-\\x7f]{0,40}";
    let leaf = prop_oneof![
        any::<bool>().prop_map(Value::from),
        (any::<i64>(), 20..64_u32).prop_map(|(number, shift)| Value::from(number >> shift)),
        any::<i32>().prop_map(|number| Value::from(f64::from(number) + 0.5)),
        text.prop_map(Value::from),
    ];
    let documents = leaf.prop_recursive(3, 30, 18, move |inner| {
        prop_oneof![
            vec(inner.clone(), 1..18).prop_map(Value::from),
            btree_map(text, inner, 0..18).prop_map(Value::from_iter)
        ]
    });
    check(documents, |rig, document| {
        let source = "return {ok = cjson.encode(cmsgpack.unpack(cmsgpack.pack(cjson.decode(ARGV[1]))))}";
        let reply = rig.eval_with(source, &[format!("{document:#}").as_bytes()]);
        assert_eq!(serde_json::from_str::<Value>(&reply[1..reply.len() - 1]).unwrap(), document);
    });
}

#[test]
fn an_integer_survives_struct() {
    check((any::<i64>(), 1..=6_u32, "[<>]!?x?"), |rig, (number, bytes, options)| {
        let (format, number) = (format!("{options}i{bytes}"), (number >> (64 - 8 * bytes)).to_string());
        let source = "return struct.unpack(ARGV[1], struct.pack(ARGV[1], ARGV[2]))";
        assert_eq!(rig.eval_with(source, &[format.as_bytes(), number.as_bytes()]), format!(":{number}|"));
    });
}

#[test]
fn noise_gives_a_value_or_an_error() {
    for (call, noise) in [
        ("cjson.decode(text)", r#"([\[\]{},:"\\ 019.eEx+-]|\\ud83d|\\u00|null|inf){0,12}"#),
        ("cjson.decode(bytes)", ""),
        ("cmsgpack.unpack_limit(bytes, 9, text)", "-?[0-9](e[19]9)?"),
        ("struct.unpack(text, bytes)", "([bHlfdxs<>]|[iIc!][0-9]{0,2}){0,6}"),
        ("struct.pack(text, 1e300, -1, 0/0, bytes)", "([bHlfdxs<>]|[iIc!][0-9]{0,2}){0,6}"),
        ("redis.call('reply', text)", r"([*$%~=:,_#+(-]?(-1|[0-3]|9{12}|a:)?\|){0,6}"),
        ("loadstring(text)", r#"(return |--|[\[\]='"\\xu\x00\n`]){0,10}"#),
    ] {
        let source = format!("local text, bytes = unpack(ARGV) {call} return 1");
        check((noise, vec(any::<u8>(), 0..40)), |rig, (text, bytes)| {
            let reply = rig.eval_with(&source, &[text.as_bytes(), &bytes]);
            assert!(reply == ":1|" || reply.ends_with("on @user_script:1.|"), "{call}: {reply}");
        });
    }
}
