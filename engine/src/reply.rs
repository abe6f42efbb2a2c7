//! The reply of a command, independent of the wire format.
//!
//! A command pushes the parts of exactly one reply, in order. A composite announces its length first; its parts
//! follow. The encoder for the wire (RESP2, RESP3) is implemented elsewhere. Tests record the parts. When a
//! command ran on several cores, the merge drops the parts and reads [`crate::command::CommandContext::aux`].
//!
//! Implementations must not fail: the connection handles what cannot be sent, later.

/// Receiver of one reply.
pub trait Reply {
    /// A status, such as `OK`.
    fn simple(&mut self, text: &str);
    /// An error: one line of text, with its prefix (`ERR …`, `OOM …`).
    fn error(&mut self, text: &str);
    /// A number.
    fn integer(&mut self, value: i64);
    /// A byte string.
    fn bulk(&mut self, value: &[u8]);
    /// Null in place of a byte string.
    fn null(&mut self);
    /// Null in place of an array (an EXEC that was aborted).
    fn null_array(&mut self);
    /// `len` parts follow.
    fn array(&mut self, len: usize);
    /// `len` pairs follow: key, value, key, value.
    fn map(&mut self, len: usize);
    /// `len` distinct parts follow.
    fn set(&mut self, len: usize);
    /// A floating-point number; in RESP2 a byte string.
    fn double(&mut self, value: f64);
    /// A boolean; in RESP2 1 or 0.
    fn boolean(&mut self, value: bool);
    /// Text meant for people; in RESP2 a byte string.
    fn verbatim(&mut self, text: &str);

    /// Whether the client speaks RESP3, where some replies have another shape.
    fn is_resp3(&self) -> bool {
        false
    }

    /// A floating-point number with these digits; in RESP2 a byte string.
    fn decimal(&mut self, digits: &str) {
        match digits.parse() {
            Ok(value) if self.is_resp3() => self.double(value),
            _ => self.bulk(digits.as_bytes()),
        }
    }

    /// The status `OK`.
    fn ok(&mut self) {
        self.simple("OK");
    }
}

/// A reply that nobody reads.
#[derive(Clone, Copy, Debug, Default)]
pub struct Discard;

impl Reply for Discard {
    fn simple(&mut self, _: &str) {}
    fn error(&mut self, _: &str) {}
    fn integer(&mut self, _: i64) {}
    fn bulk(&mut self, _: &[u8]) {}
    fn null(&mut self) {}
    fn null_array(&mut self) {}
    fn array(&mut self, _: usize) {}
    fn map(&mut self, _: usize) {}
    fn set(&mut self, _: usize) {}
    fn double(&mut self, _: f64) {}
    fn boolean(&mut self, _: bool) {}
    fn verbatim(&mut self, _: &str) {}
}
