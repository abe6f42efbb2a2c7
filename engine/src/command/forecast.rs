//! What a command will cost, as far as its arguments and the lengths of its strings tell before it runs.
//!
//! Not here: what follows from that for long copies (`copies.rs`), for the memory of clients and for transactions (the
//! crate `gridkv`). Work on the elements of collections is counted while it is done.

use super::number::parse_i64;
use super::{Property, Spec};
use crate::Millis;

/// What a command may do to the values of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueEffect {
    Nothing,
    /// It stores or removes elements, or a number.
    Update,
    /// Each key gets one of the two arguments behind it.
    Replace,
    /// It writes so many bytes at this offset of a string.
    Write(usize, usize),
    Append,
    /// It changes the expiry, to this time at the earliest.
    Expire(Millis),
    Remove,
    /// The second key gets the value of the first.
    Carry,
    /// The first key gets a string that is computed from those of the others.
    Combine,
}

/// Upper bounds, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct CommandForecast {
    pub effect: ValueEffect,
    /// What the reply has of each value.
    pub shown: usize,
    /// The other memory for its reply.
    pub besides: usize,
    /// What it scans, besides what its effect copies or fills.
    pub work: usize,
    /// From the first byte that it edits to the last, if it leaves gaps. A custom backend edits all of them.
    pub span: usize,
    /// The length of a new value that is no argument.
    pub made: usize,
    /// Whether it has a condition on the value.
    pub compares: bool,
}

/// Gives the length of the string under the key at a place among the arguments.
pub(crate) type KeyLengths<'a> = &'a mut dyn FnMut(usize) -> usize;
/// Corrects the forecast of a row for these arguments, whose number is right.
pub(crate) type Forecaster = fn(&mut CommandForecast, &[&[u8]], KeyLengths<'_>);

impl Spec {
    #[inline]
    pub fn forecast(&self, args: &[&[u8]], length: KeyLengths<'_>) -> CommandForecast {
        let shown = if self.has(Property::SHOWS_VALUES) { usize::MAX } else { 0 };
        let mut forecast =
            CommandForecast { effect: self.effect, shown, besides: 0, work: 0, span: 0, made: 0, compares: false };
        if let Some(correct) = self.forecaster.filter(|_| self.accepts(args.len())) {
            correct(&mut forecast, args, length);
        }
        forecast
    }

    /// Whether it can be more work than its request and its reply are long.
    pub fn may_work(&self, args: &[&[u8]]) -> bool {
        self.scans()
            || self.has(Property::FILLS)
            || self.has(Property::COMPARES) && self.forecast(args, &mut |_| 1).work > 0
    }

    /// The bytes that it makes or goes through by its numbers alone, such as an offset.
    #[inline]
    pub fn filled_bytes(&self, args: &[&[u8]]) -> usize {
        if !self.has(Property::FILLS) {
            return 0;
        }
        let forecast = self.forecast(args, &mut |_| 0);
        let end = if let ValueEffect::Write(offset, len) = forecast.effect { offset.saturating_add(len) } else { 0 };
        end.max(forecast.made).max(forecast.besides).max(forecast.work)
    }

    /// Whether its reply may have bytes of a stored string.
    pub fn shows_strings(&self, args: &[&[u8]]) -> bool {
        self.has(Property::LONG_REPLY) && self.forecast(args, &mut |_| 1).shown > 0
    }

    /// Whether it writes only if the value is as expected. Its result then tells whether a guess was right.
    pub fn compares_value(&self, args: &[&[u8]]) -> bool {
        self.has(Property::COMPARES) && self.forecast(args, &mut |_| 0).compares
    }
}

/// An argument that is an offset.
pub(crate) fn offset_in(arg: &[u8]) -> Option<usize> {
    usize::try_from(parse_i64(arg)?).ok()
}
