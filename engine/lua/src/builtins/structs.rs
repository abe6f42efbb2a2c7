//! `struct`: packs values into the bytes of a C structure. Sizes and the default order are those of x86-64.

use mlua::{Error, Result};

use super::MOST_RESULTS;
use crate::binding::{Builtin, LuaCall, LuaItem};
use crate::numbers;

const MOST_INTEGER_BYTES: usize = 32;

pub(super) const FUNCTIONS: &[Builtin] = &[("pack", pack), ("unpack", unpack), ("size", size)];

#[derive(Clone, Copy, PartialEq)]
enum StructKind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// With the size 0: the whole string when packing, and as many bytes as the value before says when unpacking.
    Characters,
    /// A string that ends with a NUL.
    Terminated,
}

struct StructField {
    kind: StructKind,
    /// The aligned offset.
    start: usize,
    size: usize,
}

struct StructFormat<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    /// A power of two.
    most_alignment: usize,
}

impl<'a> StructFormat<'a> {
    fn new(format: &'a [u8]) -> Self {
        Self { rest: format, is_big_endian: false, most_alignment: 1 }
    }

    /// The next field, which follows `offset` bytes.
    fn next_field(&mut self, call: &LuaCall, offset: usize) -> Result<Option<StructField>> {
        while let Some(&letter) = self.rest.split_off_first() {
            call.state().budget.spend(1)?;
            let integer = if letter.is_ascii_lowercase() { StructKind::Signed } else { StructKind::Unsigned };
            let (kind, size) = match letter {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => (integer, self.count_or(4)?),
                b'f' => (StructKind::Float, 4),
                b'd' => (StructKind::Float, 8),
                b'x' => (StructKind::Padding, 1),
                b'c' => (StructKind::Characters, self.count_or(1)?),
                b's' => (StructKind::Terminated, 0),
                _ => {
                    self.set_option(call, letter)?;
                    continue;
                }
            };
            if kind == integer && size > MOST_INTEGER_BYTES {
                return Err(Error::runtime(format!(
                    "integral size {size} is larger than limit of {MOST_INTEGER_BYTES}"
                )));
            }
            let alignment = if kind == StructKind::Characters { 1 } else { size.clamp(1, self.most_alignment) };
            // For a size such as 3 this is no true alignment, but it is the layout that Redis gives.
            let mask = alignment - 1;
            let padding = (alignment - (offset & mask)) & mask;
            return Ok(Some(StructField { kind, start: offset + padding, size }));
        }
        Ok(None)
    }

    fn set_option(&mut self, call: &LuaCall, letter: u8) -> Result<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => match self.count_or(8)? {
                alignment if alignment.is_power_of_two() => self.most_alignment = alignment,
                other => return Err(Error::runtime(format!("alignment {other} is not a power of 2"))),
            },
            _ => return Err(call.bad(0, &format!("invalid format option '{}'", char::from(letter)))),
        }
        Ok(())
    }

    fn count_or(&mut self, default: usize) -> Result<usize> {
        let (digits, rest) = self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let count = String::from_utf8_lossy(digits).parse::<i32>();
        count.map(|count| count as usize).map_err(|_| Error::runtime("integral size overflow"))
    }

    fn write_number(&self, field: &StructField, number: f64, out: &mut Vec<u8>) {
        let bits = match field.kind {
            StructKind::Float if field.size == 4 => (number as f32).to_bits().into(),
            StructKind::Float => number.to_bits(),
            _ if number < 0.0 => number as i64 as u64,
            _ => number as u64,
        };
        out.extend(bits.to_le_bytes());
        out.resize(field.start + field.size, 0);
        if self.is_big_endian {
            out[field.start..].reverse();
        }
    }

    fn read_number(&self, kind: StructKind, bytes: &[u8]) -> f64 {
        let shift_in = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = if self.is_big_endian { bytes.iter().fold(0, shift_in) } else { bytes.iter().rfold(0, shift_in) };
        let unused = 64 - 8 * bytes.len().clamp(1, 8);
        match kind {
            StructKind::Float if bytes.len() == 4 => f32::from_bits(bits as u32).into(),
            StructKind::Float => f64::from_bits(bits),
            StructKind::Signed => ((bits << unused) as i64 >> unused) as f64,
            _ => bits as f64,
        }
    }
}

fn pack(call: &mut LuaCall) -> Result<()> {
    let (format, budget) = (call.string(0)?, &call.state().budget);
    let (mut format, mut out, mut at) = (StructFormat::new(&format), call.state().scratch(), 0);
    while let Some(field) = format.next_field(call, out.len())? {
        budget.grow(out.len(), MOST_INTEGER_BYTES)?;
        out.resize(field.start, 0);
        at += usize::from(field.kind != StructKind::Padding);
        match field.kind {
            StructKind::Padding => out.push(0),
            StructKind::Characters | StructKind::Terminated => {
                let text = call.string(at)?;
                call.require(text.len() >= field.size, at, "string too short")?;
                budget.append(&mut out, if field.size == 0 { &text } else { &text[..field.size] })?;
                out.extend((field.kind == StructKind::Terminated).then_some(0));
            }
            _ => format.write_number(&field, call.number(at)?, &mut out),
        }
    }
    call.push(LuaItem::String(&out))
}

/// The last result is the position of the first byte that was not read.
fn unpack(call: &mut LuaCall) -> Result<()> {
    let (format, input, position) = (call.string(0)?, call.string(1)?, call.integer_or(2, 1)?);
    call.require(position > 0, 2, "offset must be 1 or greater")?;
    let (mut format, first, mut offset) = (StructFormat::new(&format), call.len(), position as usize - 1);
    let too_short = |call: &LuaCall| call.bad(1, "data string too short");
    while let Some(StructField { kind, start, size }) = format.next_field(call, offset)? {
        call.require(call.len() - first < MOST_RESULTS, 0, "too many results")?;
        let rest = input.get(start..).ok_or_else(|| too_short(call))?;
        let size = match kind {
            StructKind::Terminated => memchr::memchr(0, rest).ok_or("unfinished string in data"),
            StructKind::Characters if size == 0 => {
                let last = (first..call.len()).next_back();
                let size = last.and_then(|last| call.as_number(last));
                call.truncate(last.unwrap_or(first));
                size.map(|size| numbers::truncate(size) as usize).ok_or("format 'c0' needs a previous size")
            }
            _ => Ok(size),
        };
        let bytes = rest.get(..size.map_err(Error::runtime)?).ok_or_else(|| too_short(call))?;
        offset = start + bytes.len() + usize::from(kind == StructKind::Terminated);
        call.push(match kind {
            StructKind::Padding => continue,
            StructKind::Characters | StructKind::Terminated => LuaItem::String(bytes),
            _ => LuaItem::Number(format.read_number(kind, bytes)),
        })?;
    }
    call.push(LuaItem::Number((offset + 1) as f64))
}

fn size(call: &mut LuaCall) -> Result<()> {
    let format = call.string(0)?;
    let (mut format, mut offset) = (StructFormat::new(&format), 0);
    while let Some(StructField { kind, start, size }) = format.next_field(call, offset)? {
        call.require(kind != StructKind::Terminated, 0, "option 's' has no fixed size")?;
        call.require(kind != StructKind::Characters || size > 0, 0, "option 'c0' has no fixed size")?;
        offset = start + size;
    }
    call.push(LuaItem::Number(offset as f64))
}
