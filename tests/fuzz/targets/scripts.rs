//! Any script ends with one whole reply or with none, and leaves the interpreter as it has found it.
//!
//! ```text
//!   schedule\n     the client's protocol, the longest reply, and how long the script may run
//!   source         a script, or a library with the function `f`
//!   \n==\n         optional
//!   argument       `ARGV[1]`: bytes for the decoders, or a reply for the command `reply`
//! ```
//!
//! The heap is as small as it can be, so that Luau raises its errors anywhere in the binding.
#![no_main]

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::rc::Rc;

use gridkv_lua::{Interpreter, Invocation, ScriptAbort, ScriptEnd, ScriptHash, ScriptHost};
use libfuzzer_sys::fuzz_target;

const MEMORY_BYTES: usize = 2 << 20;
const SEPARATOR: &[u8] = b"\n==\n";
const EARLIER: &[u8] = b"+earlier\r\n";
/// Shows the inputs, the settings and the host.
const PROBE: &[u8] = b"return {#KEYS + #ARGV, cjson.encode({{1/3}}), redis.call('echo', 7)}";
const PROBE_REPLY: &[u8] = b"*3\r\n:0\r\n$20\r\n[[0.33333333333333]]\r\n$1\r\n7\r\n";

#[derive(Default)]
struct FuzzedHost {
    has_aborted: bool,
    has_panicked: bool,
}

impl ScriptHost for FuzzedHost {
    fn call(&mut self, args: &[&[u8]], _: bool, reply: &mut Vec<u8>) -> Result<(), ScriptAbort> {
        assert!(!self.has_aborted && !self.has_panicked && reply.is_empty());
        match args {
            [b"echo", .., text] => reply.extend([format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat()),
            [b"reply", bytes] => reply.extend_from_slice(bytes),
            [b"abort"] => self.has_aborted = true,
            [b"panic"] => {
                self.has_panicked = true;
                // Unlike `panic!`, this passes the fuzzer's hook.
                panic::resume_unwind(Box::new(()));
            }
            _ => reply.extend_from_slice(b"-ERR unknown command\r\n"),
        }
        if self.has_aborted { Err(ScriptAbort) } else { Ok(()) }
    }

    fn may_call(&mut self, args: &[&[u8]]) -> Result<bool, String> {
        if args.len() < 3 { Ok(args.len() == 1) } else { Err("too many".into()) }
    }

    fn log(&mut self, level: u8, _: &[u8]) {
        assert!(level <= 3 && !self.has_aborted && !self.has_panicked);
    }
}

/// What follows the reply at the start of the bytes.
fn after_reply(bytes: &[u8]) -> &[u8] {
    let end = bytes.iter().position(|byte| matches!(byte, b'\r' | b'\n')).expect("a line ends");
    let rest = bytes[end..].strip_prefix(b"\r\n").expect("with both bytes");
    let count = || str::from_utf8(&bytes[1..end]).unwrap().parse::<usize>().unwrap();
    match bytes[0] {
        b'$' if &bytes[..end] == b"$-1" => rest,
        b'$' | b'=' => rest[count()..].strip_prefix(b"\r\n").expect("a string has its length"),
        b'*' | b'~' => (0..count()).fold(rest, |rest, _| after_reply(rest)),
        b'%' => (0..2 * count()).fold(rest, |rest, _| after_reply(rest)),
        b'+' | b'-' | b':' | b'_' | b'#' | b',' | b'(' => rest,
        other => panic!("a reply begins with {other}"),
    }
}

fuzz_target!(|input: &[u8]| {
    let (mut schedule, rest) = gridkv_fuzz::split(input);
    let end = rest.windows(SEPARATOR.len()).position(|window| window == SEPARATOR);
    let (source, argument) = end.map_or((rest, &[][..]), |end| (&rest[..end], &rest[end + SEPARATOR.len()..]));
    let (resp3, most_reply_bytes) = (schedule.below(2) == 1, [1 << 20, 200][schedule.below(2)]);
    let polls = Rc::new(Cell::new(1_usize << schedule.below(6)));
    let left = Rc::clone(&polls);
    let mut lua =
        Interpreter::new(MEMORY_BYTES, Rc::new(move || left.replace(left.get().saturating_sub(1)) == 0)).unwrap();

    let (hash, is_library) = (ScriptHash::of(source), source.starts_with(b"#!lua name="));
    let compiled =
        if is_library { lua.load_library(hash, source).map(drop) } else { lua.compile(hash, source).map(drop) };
    let (mut host, mut out) = (FuzzedHost::default(), EARLIER.to_vec());
    let call = Invocation { keys: &[b"key"], args: &[argument], resp3, most_reply_bytes };
    let end = panic::catch_unwind(AssertUnwindSafe(|| match is_library {
        true => lua.run_function(hash, b"f", &call, &mut host, &mut out),
        false => lua.run(hash, &call, &mut host, &mut out),
    }));
    assert_eq!(end.is_err(), host.has_panicked);
    let reply = out.strip_prefix(EARLIER).expect("earlier replies stay");
    match end {
        Ok(ScriptEnd::Replied) => assert!(after_reply(reply).is_empty() && !host.has_aborted),
        _ => assert!(reply.is_empty()),
    }
    assert!(compiled.is_ok() || reply.starts_with(b"-"));
    assert!(lua.used_bytes() <= MEMORY_BYTES);

    polls.set(usize::MAX);
    let (probe, mut out) = (ScriptHash::of(PROBE), Vec::new());
    lua.compile(probe, PROBE).expect("the heap has room again");
    let call = Invocation { keys: &[], args: &[], resp3: false, most_reply_bytes: 100 };
    assert_eq!(lua.run(probe, &call, &mut FuzzedHost::default(), &mut out), ScriptEnd::Replied);
    assert_eq!(out, PROBE_REPLY);
});
