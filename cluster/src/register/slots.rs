//! The voter's file: two slots that are written in turn, so that a torn write never destroys both.
//!
//! ```text
//!   slot A: even generations        slot B: odd generations, the first is 1
//!
//!   0        8    12   16           24      32        32+length
//!   ┌────────┬────┬────┬────────────┬───────┬───────────┐
//!   │ magic  │ver │len │ generation │ xxh3  │ state     │      little endian; the checksum is over all the rest
//!   └────────┴────┴────┴────────────┴───────┴───────────┘
//!   state: promised ballot (18) │ 0, or 1 and accepted ballot (18) and value to the end
//! ```
//!
//! A voter writes generation g + 1 over the older slot, syncs it, and only then answers. So if the newer slot is
//! broken, nobody has seen an answer based on it, and the older one is valid. This protects against torn writes,
//! but not against a disk that damages a slot much later. Such a voter forgets its last answer, like any voter
//! with a single disk.
//!
//! Pure: bytes in, bytes out. The caller must know whether the file should exist.

use gridkv_engine::coding::{take_u16, take_u32, take_u64};
use xxhash_rust::xxh3::Xxh3;

use super::{AcceptorState, Ballot, MAX_VALUE};
use crate::ids::NodeNo;

const MAGIC: &[u8; 8] = b"GRIDVOTE";
const VERSION: u32 = 1;
const HEADER: usize = 32;
const BALLOT: usize = 18;

/// Most bytes of a slot.
pub const MAX_SLOT: usize = HEADER + 2 * BALLOT + 1 + MAX_VALUE;

/// The slot of a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slot {
    /// Even generations.
    A,
    /// Odd generations.
    B,
}

impl Slot {
    /// The slot of a generation.
    pub fn of(generation: u64) -> Slot {
        if generation.is_multiple_of(2) { Slot::A } else { Slot::B }
    }
}

/// The contents of a voter's file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The generation of the slot that was read. The next write uses one more.
    pub generation: u64,
    /// The voter's state.
    pub state: AcceptorState,
}

/// Neither slot is readable, although the file was once written completely. Promises may be forgotten, so the
/// voter must not vote. The cluster replaces it like a dead one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the voter file is damaged in both slots: this voter must be replaced")]
pub struct Corrupt;

/// Encodes a slot, to be written to the place given by [`Slot::of`].
pub fn encode_slot(generation: u64, state: &AcceptorState) -> Vec<u8> {
    let state = encode_state(state);
    let mut slot = Vec::with_capacity(HEADER + state.len());
    slot.extend_from_slice(MAGIC);
    slot.extend_from_slice(&VERSION.to_le_bytes());
    let length = u32::try_from(state.len()).expect("a state is bounded by MAX_VALUE");
    slot.extend_from_slice(&length.to_le_bytes());
    slot.extend_from_slice(&generation.to_le_bytes());
    slot.extend_from_slice(&checksum(&slot, &state).to_le_bytes());
    slot.extend_from_slice(&state);
    slot
}

/// Reads the state from the two slots. Each argument is the bytes found in a slot's place: they may be too long,
/// empty or all zeros. Returns `None` if no write was ever completed.
///
/// # Errors
/// [`Corrupt`].
pub fn recover(slot_a: &[u8], slot_b: &[u8]) -> Result<Option<Recovered>, Corrupt> {
    let read = |bytes, slot| decode_slot(bytes).filter(|found: &Recovered| Slot::of(found.generation) == slot);
    let is_empty = |bytes: &[u8]| bytes.iter().all(|&byte| byte == 0);
    match (read(slot_a, Slot::A), read(slot_b, Slot::B)) {
        (Some(a), Some(b)) => Ok(Some(if a.generation > b.generation { a } else { b })),
        (Some(one), None) | (None, Some(one)) => Ok(Some(one)),
        // The first write goes to slot B, the second to A. So if A was never written, no completed write can be
        // lost.
        (None, None) if is_empty(slot_a) => Ok(None),
        (None, None) => Err(Corrupt),
    }
}

fn checksum(header: &[u8], state: &[u8]) -> u64 {
    let mut hasher = Xxh3::new();
    hasher.update(header);
    hasher.update(state);
    hasher.digest()
}

fn decode_slot(bytes: &[u8]) -> Option<Recovered> {
    let mut rest = bytes;
    let known = rest.split_off(..8)? == MAGIC && take_u32(&mut rest)? == VERSION;
    let length = take_u32(&mut rest)? as usize;
    let generation = take_u64(&mut rest)?;
    let sum = take_u64(&mut rest)?;
    if !known || length > MAX_SLOT - HEADER {
        return None;
    }
    let state = rest.split_off(..length)?;
    (checksum(&bytes[..HEADER - 8], state) == sum).then_some(())?;
    Some(Recovered { generation, state: decode_state(state)? })
}

/// Encodes a state.
pub fn encode_state(state: &AcceptorState) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(2 * BALLOT + 1 + state.accepted.as_ref().map_or(0, |(_, value)| value.len()));
    put_ballot(&mut bytes, state.promised);
    match &state.accepted {
        None => bytes.push(0),
        Some((ballot, value)) => {
            bytes.push(1);
            put_ballot(&mut bytes, *ballot);
            bytes.extend_from_slice(value);
        }
    }
    bytes
}

/// Decodes a state; `None` if the bytes are invalid.
pub fn decode_state(mut bytes: &[u8]) -> Option<AcceptorState> {
    let promised = ballot_of(&mut bytes)?;
    let accepted = match (bytes.split_off(..1)?, bytes.len()) {
        ([0], 0) => None,
        ([1], _) => Some((ballot_of(&mut bytes)?, bytes.to_vec())),
        _ => return None,
    };
    let sound = accepted.as_ref().is_none_or(|(ballot, value)| *ballot <= promised && value.len() <= MAX_VALUE);
    sound.then_some(AcceptorState { promised, accepted })
}

fn put_ballot(bytes: &mut Vec<u8>, ballot: Ballot) {
    bytes.extend_from_slice(&ballot.counter.to_le_bytes());
    bytes.extend_from_slice(&ballot.node.0.to_le_bytes());
    bytes.extend_from_slice(&ballot.incarnation.to_le_bytes());
}

fn ballot_of(rest: &mut &[u8]) -> Option<Ballot> {
    Some(Ballot { counter: take_u64(rest)?, node: NodeNo(take_u16(rest)?), incarnation: take_u64(rest)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(counter: u64) -> AcceptorState {
        let ballot = Ballot { counter, node: NodeNo(3), incarnation: 7 };
        AcceptorState { promised: ballot, accepted: Some((ballot, vec![counter as u8; 40])) }
    }

    #[test]
    fn the_newer_slot_counts() {
        let (a, b) = (encode_slot(4, &state(4)), encode_slot(5, &state(5)));
        assert_eq!(recover(&a, &b), Ok(Some(Recovered { generation: 5, state: state(5) })));
        let a = encode_slot(6, &AcceptorState::default());
        assert_eq!(recover(&a, &b), Ok(Some(Recovered { generation: 6, state: AcceptorState::default() })));
    }

    #[test]
    fn any_torn_or_flipped_slot_leaves_the_other() {
        let (a, b) = (encode_slot(4, &state(4)), encode_slot(5, &state(5)));
        let older = Ok(Some(Recovered { generation: 4, state: state(4) }));
        let former = encode_slot(3, &state(3));
        for at in 0..b.len() {
            assert_eq!(recover(&a, &b[..at]), older, "cut at {at}");
            let mut flipped = b.clone();
            flipped[at] ^= 0x10;
            assert_eq!(recover(&a, &flipped), older, "flipped at {at}");
            let torn: Vec<u8> = b[..at].iter().chain(&former[at..]).copied().collect();
            let found = recover(&a, &torn).expect("slot A is whole").expect("slot A is whole");
            assert_eq!(found.generation, 4, "torn at {at}");
        }
    }

    #[test]
    fn a_file_never_written_is_empty_and_a_lost_one_is_corrupt() {
        let (a, b) = (encode_slot(2, &state(2)), encode_slot(1, &state(1)));
        assert_eq!(recover(&[], &[]), Ok(None));
        assert_eq!(recover(&[0; 64], &b[..20]), Ok(None), "the first write was torn");
        assert_eq!(recover(&a[..20], &b[..20]), Err(Corrupt));
        assert_eq!(recover(&a[..20], &[]), Err(Corrupt));
        assert_eq!(recover(&b, &a), Err(Corrupt), "slots in each other's place");
    }

    #[test]
    fn a_slot_may_be_followed_by_what_was_there_before() {
        let mut b = encode_slot(1, &AcceptorState::default());
        b.extend_from_slice(&[0xAB; 100]);
        assert_eq!(recover(&[], &b), Ok(Some(Recovered { generation: 1, state: AcceptorState::default() })));
    }
}
