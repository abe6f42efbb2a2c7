//! An interpreter with a small host. Replies are shown as text, with `|` for a line end.

use std::cell::Cell;
use std::rc::Rc;

use bstr::ByteSlice;
use gridkv_lua::{Interpreter, Invocation, STACK_BYTES, ScriptAbort, ScriptEnd, ScriptHash, ScriptHost};

pub(crate) const MEMORY_BYTES: usize = 16 << 20;
const EARLIER_REPLY: &[u8] = b"+earlier\r\n";

#[derive(Default)]
pub(crate) struct SmallHost {
    /// The names of the commands, and the lines of the log.
    pub(crate) seen: Vec<String>,
}

impl ScriptHost for SmallHost {
    fn call(&mut self, args: &[&[u8]], resp3: bool, reply: &mut Vec<u8>) -> Result<(), ScriptAbort> {
        self.seen.push(shown(args[0]));
        match args {
            [b"ping"] => reply.extend(b"+PONG\r\n"),
            [b"get", _] => reply.extend(if resp3 { "_\r\n" } else { "$-1\r\n" }.bytes()),
            [b"echo", .., text] => reply.extend([format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat()),
            [b"join", words @ ..] => reply.extend([b"+", &*words.join(&b' '), b"\r\n"].concat()),
            [b"reply", text] => reply.extend(text.replace("|", "\r\n")),
            [b"abort"] => return Err(ScriptAbort),
            [b"panic"] => panic!("the host fails"),
            _ => reply.extend(b"-ERR Unknown Redis command called from script\r\n"),
        }
        Ok(())
    }

    fn may_call(&mut self, args: &[&[u8]]) -> Result<bool, String> {
        match args[0] {
            b"nothing" => Err("Invalid command passed to redis.acl_check_cmd()".into()),
            name => Ok(name == b"ping"),
        }
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        self.seen.push(format!("{level}: {}", shown(text)));
    }
}

pub(crate) struct Rig {
    pub(crate) lua: Interpreter,
    pub(crate) host: SmallHost,
    pub(crate) resp3: bool,
    /// `must_stop` is true only once, at the poll that finds zero here.
    pub(crate) polls_left: Rc<Cell<u64>>,
}

impl Rig {
    pub(crate) fn new() -> Self {
        let polls_left = Rc::new(Cell::new(u64::MAX));
        let left = Rc::clone(&polls_left);
        let lua = Interpreter::new(MEMORY_BYTES, Rc::new(move || left.replace(left.get().wrapping_sub(1)) == 0));
        Self { lua: lua.unwrap(), host: SmallHost::default(), resp3: false, polls_left }
    }

    /// The reply, the compiler's error, or the name of another end.
    pub(crate) fn eval(&mut self, source: &str) -> String {
        self.eval_with(source, &[b"a1"])
    }

    pub(crate) fn eval_with(&mut self, source: &str, args: &[&[u8]]) -> String {
        let hash = ScriptHash::of(source.as_bytes());
        if self.lua.flags_of(hash).is_none()
            && let Err(error) = self.lua.compile(hash, source.as_bytes())
        {
            return error;
        }
        let call = self.invocation(args);
        outcome(|out| self.lua.run(hash, &call, &mut self.host, out)).replace(&hash.to_string(), "SHA")
    }

    pub(crate) fn load(&mut self, body: &str) -> Result<ScriptHash, String> {
        let source = format!("#!lua name=mine\n{body}");
        let hash = ScriptHash::of(source.as_bytes());
        self.lua.load_library(hash, source.as_bytes()).map(|_| hash)
    }

    pub(crate) fn fcall(&mut self, library: ScriptHash, name: &str) -> String {
        let call = self.invocation(&[b"a1"]);
        outcome(|out| self.lua.run_function(library, name.as_bytes(), &call, &mut self.host, out))
    }

    fn invocation<'a>(&self, args: &'a [&'a [u8]]) -> Invocation<'a> {
        Invocation { keys: &[b"k1", b"k2"], args, resp3: self.resp3, most_reply_bytes: 1 << 20 }
    }
}

fn outcome(run: impl FnOnce(&mut Vec<u8>) -> ScriptEnd) -> String {
    let mut out = EARLIER_REPLY.to_vec();
    let end = run(&mut out);
    let reply = shown(out.strip_prefix(EARLIER_REPLY).expect("earlier replies stay"));
    if end == ScriptEnd::Replied { reply } else { format!("{end:?}{reply}") }
}

fn shown(bytes: &[u8]) -> String {
    let show = |byte| if matches!(byte, b' '..=b'~') { char::from(byte).into() } else { format!("\\x{byte:02x}") };
    bytes.replace("\r\n", "|").into_iter().map(show).collect()
}

pub(crate) fn on_large_stack(test: fn()) {
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(test).unwrap().join().unwrap();
}

#[track_caller]
pub(crate) fn assert_has(found: &str, part: &str, source: &str) {
    assert!(found.contains(part), "{source:.200}\n  gave {found:.300}\n  without {part}");
}
