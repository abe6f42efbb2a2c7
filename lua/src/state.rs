//! What the functions of the sandbox share. All that a script can set is in [`ScriptSettings`], and lasts for one run.

use std::cell::Cell;

use crate::budget::ScriptBudget;

/// The deepest nesting of JSON and MessagePack. It bounds the recursion on the thread's stack.
pub(crate) const MOST_NESTING: u32 = 1000;

pub(crate) struct ScriptState {
    pub(crate) budget: ScriptBudget,
    pub(crate) settings: Cell<ScriptSettings>,
    /// The generator of scripts that set no seed. It runs on from script to script.
    pub(crate) random: Cell<u64>,
}

impl ScriptState {
    pub(crate) fn new(budget: ScriptBudget) -> Self {
        Self { budget, settings: Cell::default(), random: Cell::new(0x1234_abcd_330e) }
    }

    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut ScriptSettings) -> T) -> T {
        let mut settings = self.settings.get();
        let answer = change(&mut settings);
        self.settings.set(settings);
        answer
    }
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
