//! The parser of JSON paths: any bytes are refused or select values, and every command with them leaves a document.
#![no_main]

use gridkv_engine::command::testing::Console;
use gridkv_engine::json::{self, JsonPath};
use gridkv_fuzz::finish;
use libfuzzer_sys::fuzz_target;

const COMMANDS: &str = "get|resp|objkeys|arrindex 1|numincrby 1|strappend \"s\"|arrinsert 0 []|arrpop|toggle|\
    merge {\"a\":null,\"n\":{}}|arrtrim 1 -2|set [1]|clear|del";

fuzz_target!(|path: &[u8]| {
    let Ok(parsed) = JsonPath::parse(path) else { return };
    let (console, long) = (&mut Console::new(), "x".repeat(5000));
    let whole = format!(r#"{{"a":[1,2.5,"^x",{{"a":true,"b":[null,[]]}},"{long}"],"b":{{"a":"é","c":-1}}}}"#);
    assert_eq!(console.run_args(&[b"json.set", b"k", b"$", whole.as_bytes()]), "OK");
    for command in COMMANDS.split('|') {
        let Some(document) = console.store.frozen_collection(console.store.locate(b"k"), b"k") else { return };
        let text = finish(json::text(document.view())).expect("a stored document can be read");
        let found = finish(json::select(document.view(), &parsed, &Default::default())).ok().flatten();
        for text in found.iter().chain([&text]) {
            let reply = console.run_args(&[b"json.set", b"copy", b"$", text]);
            assert!(reply == "OK" || reply.contains("recursion limit"), "{reply}");
        }
        let (name, rest) = command.split_once(' ').unwrap_or((command, ""));
        let name = format!("json.{name}");
        let args = [name.as_bytes(), b"k", path].into_iter().chain(rest.split_whitespace().map(str::as_bytes));
        console.run_args(&Vec::from_iter(args));
    }
});
