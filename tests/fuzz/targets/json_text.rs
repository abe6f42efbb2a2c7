//! The parser of JSON documents: any bytes are refused or stored, and what is stored reads back as canonical text.
#![no_main]

use gridkv_engine::command::testing::Console;
use gridkv_engine::json;
use gridkv_fuzz::finish;
use libfuzzer_sys::fuzz_target;

/// The text of the document that these bytes make.
fn stored(console: &mut Console, text: &[u8]) -> Option<Vec<u8>> {
    (console.run_args(&[b"json.set", b"k", b"$", text]) == "OK").then_some(())?;
    let document = console.store.frozen_collection(console.store.locate(b"k"), b"k").expect("it was set");
    Some(finish(json::text(document.view())).expect("a stored document can be read"))
}

fuzz_target!(|input: &[u8]| {
    let console = &mut Console::new();
    let Some(text) = stored(console, input) else { return };
    assert_eq!(stored(console, &text).as_ref(), Some(&text), "canonical text stays as it is");
    // So many copies need several pieces.
    let copies = [b"[", &vec![&text[..]; 2 + 9000 / text.len()].join(&b',')[..], b"]"].concat();
    assert!(stored(console, &copies).is_none_or(|read| read == copies), "pieces give their text back");
});
