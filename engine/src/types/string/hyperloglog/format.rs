//! A HyperLogLog as bytes, in the format of Redis: 16384 registers of six bits.
//!
//! ```text
//!   header   "HYLL"  0 dense | 1 sparse  3 unused bytes  count:u64, which is stale if its top bit is set
//!   dense    the registers, lowest bits first
//!   sparse   runs:  00nnnnnn  n+1 zeros    01nnnnnn nnnnnnnn  n+1 zeros    1vvvvvnn  n+1 times v+1
//! ```
//!
//! Clients can write any bytes into such a string, so nothing here trusts them.

use std::ops::Range;

use crate::command::failure::CommandFailure;

pub(super) const INDEX_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
pub(super) const EMPTY: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff";
const HEADER: usize = 16;
const DENSE_LEN: usize = HEADER + REGISTERS / 4 * 3;
/// Beyond this length or this value of a register, a sparse one becomes dense.
const SPARSE_LEN: usize = 3000;
const SPARSE_VALUE: u8 = 32;
const CORRUPT: CommandFailure = CommandFailure::Text("INVALIDOBJ Corrupted HLL object detected");

/// A byte for each register.
pub(super) type HllRegisters = [u8; REGISTERS];

/// Checks the header and the length. All other functions rely on that.
pub(super) fn check(hll: &[u8]) -> Result<&[u8], CommandFailure> {
    match (hll.strip_prefix(b"HYLL"), hll.len()) {
        (Some([1, ..]), len) if len > HEADER + 2 * REGISTERS => Err(CORRUPT),
        (Some([0, ..]), DENSE_LEN) | (Some([1, ..]), HEADER..) => Ok(hll),
        _ => Err(CommandFailure::Text("WRONGTYPE Key is not a valid HyperLogLog string value.")),
    }
}

pub(super) fn is_dense(hll: &[u8]) -> bool {
    hll[4] == 0
}

pub(super) fn cached_count(hll: &[u8]) -> Option<i64> {
    hll[8..].first_chunk().copied().map(i64::from_le_bytes).filter(|count| *count >= 0)
}

/// Where a register of a dense one is: in two bytes, from a bit on.
#[derive(Clone, Copy, Debug)]
pub(super) struct DenseRegister {
    at: usize,
    shift: usize,
}

impl DenseRegister {
    pub(super) fn new(index: usize) -> DenseRegister {
        let bit = 8 * HEADER + 6 * index;
        let at = (bit / 8).min(DENSE_LEN - 2);
        DenseRegister { at, shift: bit - 8 * at }
    }

    pub(super) fn bytes(self) -> Range<usize> {
        self.at..self.at + 2
    }

    pub(super) fn get(self, hll: &[u8]) -> u8 {
        (u16::from_le_bytes([hll[self.at], hll[self.at + 1]]) >> self.shift) as u8 & 63
    }

    /// Changes its two bytes.
    pub(super) fn set(self, bytes: &mut [u8], value: u8) {
        let others = u16::from_le_bytes([bytes[0], bytes[1]]) & !(63 << self.shift);
        bytes.copy_from_slice(&(others | u16::from(value) << self.shift).to_le_bytes());
    }
}

/// Equal registers of a sparse one.
#[derive(Clone, Debug)]
pub(super) struct RegisterRun {
    pub(super) bytes: Range<usize>,
    pub(super) registers: Range<usize>,
    pub(super) value: u8,
}

pub(super) fn runs(hll: &[u8]) -> impl Iterator<Item = RegisterRun> {
    let (mut at, mut index) = (HEADER, 0);
    std::iter::from_fn(move || {
        let (width, more, value) = match *hll.get(at)? {
            code @ 0..0x40 => (1, usize::from(code), 0),
            code @ 0x40..0x80 => (2, usize::from(code & 63) << 8 | usize::from(*hll.get(at + 1)?), 0),
            code => (1, usize::from(code & 3), (code >> 2 & 31) + 1),
        };
        let run = RegisterRun { bytes: at..at + width, registers: index..index + more + 1, value };
        (at, index) = (run.bytes.end, run.registers.end);
        Some(run)
    })
}

fn push_run(to: &mut Vec<u8>, value: u8, len: usize) {
    match (value, len) {
        (0, 1..=64) => to.push(len as u8 - 1),
        (0, 65..) => to.extend((0x4000 | (len as u16 - 1)).to_be_bytes()),
        _ => to.extend((0..len).step_by(4).map(|done| 0x80 | (value - 1) << 2 | ((len - done).min(4) as u8 - 1))),
    }
}

/// Raises each register to that of `hll`.
pub(super) fn merge(hll: &[u8], into: &mut HllRegisters) -> Result<(), CommandFailure> {
    if is_dense(hll) {
        for (&[a, b, c], four) in hll[HEADER..].as_chunks().0.iter().zip(into.as_chunks_mut::<4>().0) {
            let values = [a, a >> 6 | b << 2, b >> 4 | c << 4, c >> 2];
            four.iter_mut().zip(values).for_each(|(known, value)| *known = (value & 63).max(*known));
        }
        return Ok(());
    }
    let mut ends = (0, 0);
    for run in runs(hll) {
        ends = (run.bytes.end, run.registers.end);
        if run.value > 0 {
            into.get_mut(run.registers).ok_or(CORRUPT)?.iter_mut().for_each(|known| *known = run.value.max(*known));
        }
    }
    if ends == (hll.len(), REGISTERS) { Ok(()) } else { Err(CORRUPT) }
}

pub(super) fn decode(hll: &[u8]) -> Result<HllRegisters, CommandFailure> {
    let mut registers = [0; REGISTERS];
    merge(hll, &mut registers).map(|()| registers)
}

pub(super) fn encode(registers: &HllRegisters, may_be_sparse: bool) -> Vec<u8> {
    let mut hll = EMPTY[..HEADER].to_vec();
    if may_be_sparse && registers.iter().all(|value| *value <= SPARSE_VALUE) {
        registers.chunk_by(u8::eq).for_each(|run| push_run(&mut hll, run[0], run.len()));
        if hll.len() <= SPARSE_LEN {
            return hll;
        }
        hll.truncate(HEADER);
    }
    hll[4] = 0;
    hll.extend(registers.as_chunks().0.iter().flat_map(|&[a, b, c, d]| [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]));
    hll
}

/// Raises a register to a value. Returns whether it was lower.
pub(super) fn raise(hll: &mut Vec<u8>, (index, value): (usize, u8)) -> Result<bool, CommandFailure> {
    if is_dense(hll) {
        let register = DenseRegister::new(index);
        if register.get(hll) >= value {
            return Ok(false);
        }
        register.set(&mut hll[register.bytes()], value);
    } else {
        let mut previous = HEADER;
        let run = runs(hll).find(|run| {
            previous = if run.registers.end <= index { run.bytes.start } else { previous };
            run.registers.end > index
        });
        let (run, mut pieces) = (run.ok_or(CORRUPT)?, Vec::new());
        if run.value >= value {
            return Ok(false);
        }
        push_run(&mut pieces, run.value, index - run.registers.start);
        push_run(&mut pieces, value, 1);
        push_run(&mut pieces, run.value, run.registers.end - index - 1);
        if value > SPARSE_VALUE || hll.len() + pieces.len() - run.bytes.len() > SPARSE_LEN.max(hll.len()) {
            *hll = encode(&decode(hll)?, false);
            return raise(hll, (index, value));
        }
        hll.splice(run.bytes, pieces);
        join_runs(hll, previous);
    }
    hll[HEADER - 1] |= 0x80;
    Ok(true)
}

/// Joins equal neighbours among five runs: three new ones at most, and one on each side.
fn join_runs(hll: &mut Vec<u8>, mut at: usize) {
    for _ in 0..5 {
        match hll.get(at..).unwrap_or_default() {
            &[one @ 0x80..=0xff, next, ..] if one >> 2 == next >> 2 && (one & 3) + (next & 3) < 3 => {
                hll[at] += (next & 3) + 1;
                hll.remove(at + 1);
            }
            [0x40..0x80, ..] => at += 2,
            _ => at += 1,
        }
    }
}
