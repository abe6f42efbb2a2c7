//! Unpacks the compressed snapshots of Valkey, so that they are read like any other.
//!
//! ```text
//!   "VCS" │ u8 version 1 │ u8 codec: 1 is LZ4 │ u8 0 │ u8 content: 1 is an RDB file │ one frame of that codec
//! ```
//!
//! The head is that of `src/compression_stream.h` in Valkey.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use lz4_flex::frame::FrameDecoder;

use super::BUFFER;
use crate::refusal::Refusal;

const MAGIC: &[u8] = b"VCS";
const OF_LZ4: &[u8] = b"VCS\x01\x01\x00\x01";

/// The bytes of a file, unpacked if need be, and whether they were.
pub(super) fn unpacked(name: &str, mut file: impl Read + 'static) -> Result<(Box<dyn BufRead>, bool), Refusal> {
    let mut head = Vec::new();
    let read = file.by_ref().take(OF_LZ4.len() as u64).read_to_end(&mut head);
    read.map_err(|error| Refusal::new(format!("{name} cannot be read: {error}")))?;
    let (file, is_packed): (Box<dyn Read>, _) = match head.strip_prefix(MAGIC) {
        _ if head == OF_LZ4 => (Box::new(FrameDecoder::new(file)), true),
        Some([version, codec, _, content]) => {
            let kind = format!("version {version}, codec {codec}, content {content}");
            return Err(Refusal::new(format!(
                "{name} is a compressed file of Valkey ({kind}), and only LZ4 can be read"
            ))
            .with_hint("have Valkey save it with `rdbcompression yes`, or use `gridkv-node import --from HOST`"));
        }
        // Those who look at the start of the file must get more than the head.
        _ => {
            let start = BufReader::with_capacity(BUFFER, &mut file).fill_buf().map(<[u8]>::to_vec);
            head.extend(start.map_err(|error: io::Error| Refusal::new(format!("{name} cannot be read: {error}")))?);
            (Box::new(Cursor::new(head).chain(file)), false)
        }
    };
    Ok((Box::new(BufReader::with_capacity(BUFFER, file)), is_packed))
}
