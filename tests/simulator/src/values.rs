//! The values that simulated clients write: a number, and bytes that follow from it.

/// The bytes of a value: its number, then a padding whose length depends on the number.
pub fn bytes_of(value: u64, most: usize) -> Vec<u8> {
    let len = if most == 0 { 0 } else { (value.wrapping_mul(0x9e37_79b9) >> 8) as usize % (most + 1) };
    let mut bytes = value.to_le_bytes().to_vec();
    bytes.resize(8 + len, value as u8);
    bytes
}

/// The number in a value; `u64::MAX` if the bytes are invalid.
pub fn value_of(bytes: &[u8]) -> u64 {
    let Some((head, rest)) = bytes.split_first_chunk::<8>() else { return u64::MAX };
    let value = u64::from_le_bytes(*head);
    if rest.iter().all(|&byte| byte == value as u8) { value } else { u64::MAX }
}
