//! The writes of one short string that a thread can decide by itself, and [post](gridkv_engine::posts). Pure.
//!
//! Each does what its command does. Whatever that command would refuse is left to it.

use std::time::Duration;

use gridkv_engine::Millis;
use gridkv_engine::command::number::parse_i64;

use super::{Condition, SetOptions};
use crate::data::posts::PostedCall;

/// A longer TTL is left to the command, which checks it.
const LONGEST_TTL: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A live key, or an absent one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyState<'a> {
    pub(super) value: Option<&'a [u8]>,
    /// 0 = never.
    pub(super) expires_at: Millis,
}

impl KeyState<'_> {
    pub(super) const ABSENT: KeyState<'static> = KeyState { value: None, expires_at: 0 };
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ShortWrite<'a> {
    /// Its result is whether it has written.
    Set(&'a [u8], &'a SetOptions),
    /// The same, only if the key has the first value. Without a TTL the expiry stays; without a new value it deletes.
    Replace(&'a [u8], Option<(&'a [u8], Option<Duration>)>),
    /// Its result is whether the key has existed.
    Delete,
    /// The result of these two is the new number. A new counter gets the TTL.
    Add(i64, Option<Duration>),
    Subtract(i64),
}

impl<'a> ShortWrite<'a> {
    /// Whether it depends on the key.
    #[inline(always)]
    pub(super) fn reads(&self) -> bool {
        !matches!(self, ShortWrite::Set(_, options) if options.condition.is_none() && !options.keep_ttl)
    }

    /// The value that it was given.
    #[inline(always)]
    pub(super) fn value(&self) -> &'a [u8] {
        if let ShortWrite::Set(value, _) | ShortWrite::Replace(_, Some((value, _))) = self { value } else { b"" }
    }

    #[inline(always)]
    pub(super) fn call(&self) -> PostedCall {
        match self {
            ShortWrite::Set(..) | ShortWrite::Replace(_, Some(_)) => PostedCall::Set,
            ShortWrite::Replace(_, None) => PostedCall::DeleteIfEqual,
            ShortWrite::Delete => PostedCall::Delete,
            ShortWrite::Add(_, None) => PostedCall::Increment,
            ShortWrite::Add(_, Some(_)) => PostedCall::IncrementWithTtl,
            ShortWrite::Subtract(_) => PostedCall::Decrement,
        }
    }

    /// The new state of a key, unless the write leaves it alone, and the result. `None` if the command must run.
    #[inline(always)]
    pub(super) fn on(
        &self,
        found: KeyState<'_>,
        now: impl FnOnce() -> Millis,
        digits: &'a mut itoa::Buffer,
    ) -> Option<(Option<KeyState<'a>>, i64)> {
        let deadline = |ttl: Duration| (ttl <= LONGEST_TTL).then(|| now() + (ttl.as_millis() as Millis).max(1));
        let (exists, kept) = (found.value.is_some(), found.value.map_or(0, |_| found.expires_at));
        let (by, ttl) = match *self {
            ShortWrite::Set(value, options) => {
                let expires_at = options.ttl.map_or(Some(if options.keep_ttl { kept } else { 0 }), deadline)?;
                let holds = options.condition.is_none_or(|condition| (condition == Condition::Present) == exists);
                return Some((holds.then_some(KeyState { value: Some(value), expires_at }), holds.into()));
            }
            ShortWrite::Replace(expected, new) => {
                let expires_at = new.map_or(Some(0), |(_, ttl)| ttl.map_or(Some(kept), deadline))?;
                let (holds, value) = (found.value == Some(expected), new.map(|(value, _)| value));
                return Some((holds.then_some(KeyState { value, expires_at }), holds.into()));
            }
            // The delete of an absent key ends the loads of that key.
            ShortWrite::Delete => return Some((Some(KeyState::ABSENT), exists.into())),
            ShortWrite::Add(by, ttl) => (by, ttl),
            ShortWrite::Subtract(by) => (by.checked_neg()?, None),
        };
        let (sum, first) = (found.value.map_or(Some(0), parse_i64)?.checked_add(by)?, ttl.map_or(Some(0), deadline)?);
        let value = Some(digits.format(sum).as_bytes());
        Some((Some(KeyState { value, expires_at: if exists { kept } else { first } }), sum))
    }
}
