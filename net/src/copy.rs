//! Appending many bytes behind a short head, without the slow case of AMD's processors.
//!
//! From about 2 KiB on the C library copies with `rep movsb`. On Zen 3 and 4 that is many times slower if the target
//! lies 1 to 31 bytes further in its page than the source. Long buffers begin where a page does, so a head in front of
//! the copy makes this the usual case. Shorter copies use vector instructions, which have no such case.

/// Bytes of one copy.
const STEP: usize = 2048;

/// As [`Vec::extend_from_slice`].
#[inline]
pub(crate) fn append(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len());
    bytes.chunks(STEP).for_each(|step| out.extend_from_slice(step));
}
