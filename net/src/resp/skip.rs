//! Drops the rest of a refused command as it arrives, and keeps none of it. The client then reads its error, and the
//! connection goes on with the next command.

use super::decode::ProtocolError;

/// What is missing of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SkippedCommand {
    /// Arguments, with the present one.
    arguments: u32,
    place: SkippedPart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SkippedPart {
    /// Before an argument.
    Dollar,
    /// In its length: the number so far.
    Length(u32),
    /// So many bytes are missing up to its end, line ends included.
    Bytes(u64),
}

impl SkippedCommand {
    /// A command that lacks so many arguments. If the length of the first is known, its first byte comes next.
    pub(super) fn new(arguments: u32, bulk: Option<u32>) -> SkippedCommand {
        let place = bulk.map_or(SkippedPart::Dollar, |len| SkippedPart::Bytes(u64::from(len) + 2));
        SkippedCommand { arguments, place }
    }

    /// Takes bytes. Returns those behind the command once it has ended.
    pub(crate) fn skip<'a>(&mut self, mut bytes: &'a [u8]) -> Result<Option<&'a [u8]>, ProtocolError> {
        while self.arguments > 0 {
            let Some(&byte) = bytes.first() else { return Ok(None) };
            let mut taken = 1;
            self.place = match (self.place, byte) {
                (SkippedPart::Dollar, b'$') => SkippedPart::Length(0),
                (SkippedPart::Dollar, _) => return Err(ProtocolError::NoDollar(byte)),
                (SkippedPart::Length(len), b'0'..=b'9') => {
                    let len = len.checked_mul(10).and_then(|len| len.checked_add(u32::from(byte - b'0')));
                    SkippedPart::Length(len.ok_or(ProtocolError::BulkLength)?)
                }
                (SkippedPart::Length(len), b'\r') => SkippedPart::Bytes(u64::from(len) + 3),
                (SkippedPart::Length(_), _) => return Err(ProtocolError::BulkLength),
                // As in the decoder: a client that miscounts must not go on with shifted bytes.
                (SkippedPart::Bytes(2), b'\r') => SkippedPart::Bytes(1),
                (SkippedPart::Bytes(1), b'\n') => {
                    self.arguments -= 1;
                    SkippedPart::Dollar
                }
                (SkippedPart::Bytes(..=2), _) => return Err(ProtocolError::NoLineEnd),
                (SkippedPart::Bytes(left), _) => {
                    taken = (left - 2).min(bytes.len() as u64) as usize;
                    SkippedPart::Bytes(left - taken as u64)
                }
            };
            bytes = &bytes[taken..];
        }
        Ok(Some(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{DecodeLimits, Decoder};

    #[test]
    fn a_command_is_skipped_from_wherever_the_decoder_stands() {
        let command = b"*4\r\n$4\r\nMSET\r\n$0\r\n\r\n$12\r\n$1\r\n*2\r\n4567\r\n$1\r\nv\r\n";
        let input = [&command[..], b"next"].concat();
        for (cut, piece) in (4..command.len()).flat_map(|cut| [(cut, 1), (cut, 3), (cut, 100)]) {
            let mut decoder = Decoder::new();
            decoder.parse(&input[..cut], &DecodeLimits::default(), &mut Vec::new()).unwrap();
            let (mut skipped, from) = decoder.give_up().expect("the command has begun");
            let rest: Vec<u8> =
                input[from..].chunks(piece).flat_map(|bytes| skipped.skip(bytes).unwrap()).flatten().copied().collect();
            assert_eq!(rest, b"next", "cut at {cut}, pieces of {piece}");
        }
    }

    #[test]
    fn bytes_that_are_no_command_are_not_skipped() {
        for (bytes, error) in [
            (&b"x"[..], ProtocolError::NoDollar(b'x')),
            (b"$-1\r\n", ProtocolError::BulkLength),
            (b"$99999999999\r\n", ProtocolError::BulkLength),
            (b"$1\r\nab\r\n", ProtocolError::NoLineEnd),
        ] {
            assert_eq!(SkippedCommand::new(1, None).skip(bytes), Err(error));
        }
    }
}
