//! The parts of which records and messages are made. Each `take_` function takes one from the front of some bytes,
//! and returns `None` if it is cut short. Numbers are little endian.
//!
//! ```text
//!   field    length:u32 bytes
//!   varint   seven bits a byte, the lowest first; all but the last byte have bit 7
//! ```

pub(crate) const LONGEST_VARINT: usize = 10;

#[inline(always)]
pub fn take_array<const N: usize>(from: &mut &[u8]) -> Option<[u8; N]> {
    from.split_off(..N)?.try_into().ok()
}

#[inline(always)]
pub fn take_u16(from: &mut &[u8]) -> Option<u16> {
    take_array(from).map(u16::from_le_bytes)
}

#[inline(always)]
pub fn take_u32(from: &mut &[u8]) -> Option<u32> {
    take_array(from).map(u32::from_le_bytes)
}

#[inline(always)]
pub fn take_u64(from: &mut &[u8]) -> Option<u64> {
    take_array(from).map(u64::from_le_bytes)
}

#[inline]
pub fn take_numbers<const N: usize>(from: &mut &[u8]) -> Option<[u64; N]> {
    Some(from.split_off(..8 * N)?.as_chunks().0.first_chunk::<N>()?.map(u64::from_le_bytes))
}

#[inline]
pub fn push_field(to: &mut Vec<u8>, field: &[u8]) {
    to.extend_from_slice(&(field.len() as u32).to_le_bytes());
    to.extend_from_slice(field);
}

/// Takes nothing unless the field is whole, so a caller can tell the end from a field that is cut short.
#[inline(always)]
pub fn take_field<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = from.split_first_chunk()?;
    let (field, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    *from = rest;
    Some(field)
}

/// Returns its length.
#[inline]
pub(crate) fn write_varint(mut number: u64, to: &mut [u8]) -> usize {
    let mut at = 0;
    while number >= 0x80 {
        to[at] = number as u8 | 0x80;
        (number, at) = (number >> 7, at + 1);
    }
    to[at] = number as u8;
    at + 1
}

#[inline]
pub fn push_varint(to: &mut Vec<u8>, number: u64) {
    if number < 0x80 {
        return to.push(number as u8);
    }
    let mut bytes = [0; LONGEST_VARINT];
    let len = write_varint(number, &mut bytes);
    to.extend_from_slice(&bytes[..len]);
}

#[inline(always)]
pub fn take_varint(from: &mut &[u8]) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    while shift < 64 {
        let [byte, rest @ ..] = *from else { return None };
        (number, *from) = (number | u64::from(byte & 0x7f) << shift, rest);
        if *byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
    None
}

/// Takes bytes that follow their length as a varint.
#[inline]
pub(crate) fn take_sized<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = take_varint(from)?.try_into().ok()?;
    from.split_off(..len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_that_is_cut_short_stays() {
        let bytes = b"\x02\0\0\0ab";
        for len in 0..bytes.len() {
            let mut rest = &bytes[..len];
            assert_eq!((take_field(&mut rest), rest.len()), (None, len));
        }
        assert_eq!(take_field(&mut &bytes[..]), Some(&b"ab"[..]));
    }
}
