//! What the functions of the sandbox share. All that a script can set is in [`ScriptSettings`], and lasts for one run.

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;

use crate::budget::ScriptBudget;
use crate::garbage::CollectionPace;

/// The deepest nesting of JSON and MessagePack. It bounds the recursion on the thread's stack.
pub(crate) const MOST_NESTING: u32 = 1000;

const MOST_KEPT_BYTES: usize = 32 << 10;

pub(crate) struct ScriptState {
    pub(crate) budget: ScriptBudget,
    pub(crate) pace: CollectionPace,
    pub(crate) settings: Cell<ScriptSettings>,
    /// The generator of scripts that set no seed. It runs on from script to script.
    pub(crate) random: Cell<u64>,
    /// The source of the code that runs, for the texts of errors.
    pub(crate) source: RefCell<Rc<[u8]>>,
    /// Whether the body of a library has called `redis.log`.
    pub(crate) has_load_logged: Cell<bool>,
    /// Builtins run no Lua code, so only one at a time needs these.
    scratch: RefCell<Vec<u8>>,
    reply: RefCell<Vec<u8>>,
}

impl ScriptState {
    pub(crate) fn new(budget: ScriptBudget) -> Self {
        let (settings, source, has_load_logged, scratch, reply) = Default::default();
        let pace = CollectionPace::new(budget.memory_bytes);
        Self { budget, pace, settings, random: Cell::new(0x1234_abcd_330e), source, has_load_logged, scratch, reply }
    }

    /// An empty buffer that is reused from call to call.
    pub(crate) fn scratch(&self) -> RefMut<'_, Vec<u8>> {
        emptied(&self.scratch)
    }

    /// Another one, for the reply of a command.
    pub(crate) fn reply(&self) -> RefMut<'_, Vec<u8>> {
        emptied(&self.reply)
    }

    pub(crate) fn release_large_buffers(&self) {
        self.scratch().shrink_to(MOST_KEPT_BYTES);
        self.reply().shrink_to(MOST_KEPT_BYTES);
    }

    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut ScriptSettings) -> T) -> T {
        let mut settings = self.settings.get();
        let answer = change(&mut settings);
        self.settings.set(settings);
        answer
    }
}

fn emptied(buffer: &RefCell<Vec<u8>>) -> RefMut<'_, Vec<u8>> {
    let mut buffer = buffer.borrow_mut();
    buffer.clear();
    buffer
}

#[derive(Clone, Copy, Default)]
pub(crate) struct ScriptSettings {
    /// Set by `redis.setresp`.
    pub(crate) resp3: bool,
    /// The script's own generator, after `math.randomseed`.
    pub(crate) random: Option<u64>,
    pub(crate) json: JsonSettings,
}

/// The fields are named after the functions of `cjson` that set them.
#[derive(Clone, Copy)]
pub(crate) struct JsonSettings {
    pub(crate) encode_max_depth: u32,
    pub(crate) decode_max_depth: u32,
    pub(crate) encode_number_precision: u32,
    /// `None` writes them as `null`.
    pub(crate) encode_invalid_numbers: Option<bool>,
    pub(crate) decode_invalid_numbers: bool,
    /// Has no effect.
    pub(crate) encode_keep_buffer: bool,
    pub(crate) sparse_convert: bool,
    pub(crate) sparse_ratio: u32,
    pub(crate) sparse_safe: u32,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            encode_max_depth: MOST_NESTING,
            decode_max_depth: MOST_NESTING,
            encode_number_precision: 14,
            encode_invalid_numbers: Some(false),
            decode_invalid_numbers: true,
            encode_keep_buffer: true,
            sparse_convert: false,
            sparse_ratio: 2,
            sparse_safe: 10,
        }
    }
}
