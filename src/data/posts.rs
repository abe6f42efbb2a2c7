//! What [posted writes](gridkv_engine::posts) do to a core's data, and when the core may take them.
//!
//! Not here: who posts ([`crate::handle`]), and the loop that applies the writes (`turn/posts.rs`).

use gridkv_engine::command::{CommandId, Flags, Property, Route};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::hot::KeyUse;
use gridkv_engine::posts::{MOST_COPIED, PostTarget, PostedEntry};
use gridkv_net::frame::{Batch, Frame, FrameKind};
use gridkv_net::request::Request;

use super::{CoreState, cold};
use crate::metrics::ShutReason;

/// A longer request shuts the core.
const LONGEST_OPEN_CALL: usize = 16 << 10;

/// The call that a posted write is accounted as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PostedCall {
    Set,
    Delete,
    DeleteIfEqual,
    Increment,
    Decrement,
    IncrementWithTtl,
}

impl PostedCall {
    const COMMANDS: [&[CommandId]; 6] = [
        &[CommandId::SET],
        &[CommandId::DEL],
        &[CommandId::DELIFEQ],
        &[CommandId::INCRBY],
        &[CommandId::DECRBY],
        &[CommandId::SET, CommandId::INCRBY, CommandId::EXEC],
    ];

    /// The note of its record. A write whose condition has failed `changes` nothing, and is only accounted.
    #[inline]
    pub(crate) fn note(self, changes: bool) -> u8 {
        (self as u8) << 1 | u8::from(changes)
    }
}

impl PostTarget for CoreState {
    #[inline]
    fn apply(&mut self, entry: &PostedEntry<'_>) {
        self.metrics.posted += 1;
        self.store.heat().note(entry.hash, entry.key, KeyUse::Write);
        for command in PostedCall::COMMANDS[usize::from(entry.note >> 1)] {
            self.accounts().count_cached(command.spec(), 1);
        }
        if entry.note & 1 == 1 {
            self.store.apply_post(entry, self.now);
        }
    }

    #[inline]
    fn may_have_copies(&self) -> bool {
        self.store.observers().has_stamps()
    }

    #[inline]
    fn prefetch(&self, hashes: &[KeyHash]) {
        hashes.iter().for_each(|hash| self.store.entries().prefetch_place(*hash));
        hashes.iter().for_each(|hash| self.store.entries().prefetch_entry(*hash));
    }
}

impl CoreState {
    /// Why this core takes no posts at present, apart from its memory and its tasks.
    pub(crate) fn obstacle_to_posts(&self) -> Option<ShutReason> {
        let (store, config) = (&self.store, &self.settings.config);
        Some(if self.kept.is_some() {
            ShutReason::Disk
        } else if !self.solo {
            ShutReason::Cluster
        } else if !store.entries().holds_collections() {
            ShutReason::Backend
        } else if self.following.is_on() {
            ShutReason::Following
        } else if store.notes_writes() || config.slowlog_threshold.is_some_and(|least| least.is_zero()) {
            ShutReason::Observed
        } else if store.together().is_changing() {
            ShutReason::Moving
        } else if !store.pins().is_empty() || !self.cold.is_empty() || self.sequence.is_active() {
            ShutReason::Busy
        } else {
            return None;
        })
    }

    /// Whether the request of a call uses only its own key, and runs at once. Then the core may stay open for it.
    pub(crate) fn runs_while_open(&mut self, requests: &Batch) -> bool {
        let (Some(Ok(frame)), args) = (requests.frames().next(), &mut Vec::new()) else { return false };
        let is_simple = matches!(frame.kind, FrameKind::Get | FrameKind::Set | FrameKind::Delete)
            || matches!(Request::read(&frame, args), Ok(Request::Command(spec, args, _))
                if spec.route == Route::Key
                    && (spec.flags.contains(Flags::FAST) || spec.id == CommandId::SET)
                    && !(spec.awaits_keys() || spec.has(Property::FILLS) || spec.may_be_prepared(args)));
        is_simple
            && requests.bytes().len() <= LONGEST_OPEN_CALL
            && !(self.may_hold_requests() && self.cold.must_any_wait(&mut self.store, requests))
    }

    /// Passes the key of a request to `look`, unless it is too long for a copy.
    pub(crate) fn with_key_of(&mut self, frame: &Frame<'_>, mut look: impl FnMut(&mut CoreState, &[u8])) {
        let mut is_found = false;
        cold::each_key_of_frame(self.store.keyspace(), frame, &mut Vec::new(), &mut |hash, key, _| {
            if hash.0 == frame.head.hash && key.len() <= MOST_COPIED && !std::mem::replace(&mut is_found, true) {
                look(self, key);
            }
        });
    }
}
