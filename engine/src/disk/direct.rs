//! Reads that go past the page cache (`O_DIRECT`), which need whole blocks of the device, in aligned memory.
//!
//! ```text
//!   file      ··· | block | block | block | ···
//!   wanted            [--------------)
//!   buffer    ··· [-----------------------)       the first block begins at an aligned address
//! ```
//!
//! A file system that has no such reads gets ordinary ones. Not here: who asks the kernel. A core has its ring do that.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use crate::system;

/// A file of which parts are read.
#[derive(Clone, Debug)]
pub struct BlockFile {
    file: Arc<File>,
    /// Offsets, lengths and addresses of reads are multiples of it.
    block: usize,
}

impl BlockFile {
    /// Opens a file for direct reads, or for ordinary ones where the file system has no others.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn open(path: &Path) -> io::Result<BlockFile> {
        let BlockFile { file, .. } = BlockFile::cached(path)?;
        let block = system::read_directly(&file).unwrap_or(1);
        Ok(BlockFile { file, block })
    }

    /// Opens a file that is read through the page cache.
    pub(super) fn cached(path: &Path) -> io::Result<BlockFile> {
        let file = File::open(path)?;
        // A read that notes its time waits for the journal of the file system.
        system::read_without_time(&file);
        Ok(BlockFile { file: Arc::new(file), block: 1 })
    }

    /// Prepares a read of `len` bytes from `offset` on. The file may end before.
    pub fn read(&self, offset: u64, len: usize) -> FileRead {
        let before = (offset % self.block as u64) as usize;
        let blocks = (before + len).next_multiple_of(self.block);
        let mut buffer = vec![0; blocks + self.block - 1];
        let start = buffer.as_ptr().addr().next_multiple_of(self.block) - buffer.as_ptr().addr();
        buffer.truncate(start + blocks);
        let wanted = start + before..start + before + len;
        FileRead { file: self.clone(), offset: offset - before as u64, buffer, filled: start, wanted }
    }
}

/// A read of a part of a file, with the memory for it. That memory stays in its place when the read is moved.
#[derive(Debug)]
pub struct FileRead {
    file: BlockFile,
    /// The place in the file for `buffer[filled]`.
    offset: u64,
    buffer: Vec<u8>,
    filled: usize,
    wanted: Range<usize>,
}

impl FileRead {
    /// What the kernel is to read next: file, offset, and memory.
    pub fn rest(&mut self) -> (&File, u64, &mut [u8]) {
        (&self.file.file, self.offset, &mut self.buffer[self.filled..])
    }

    /// The kernel has read that many bytes. Returns whether the read has ended: it is complete, or the file ends.
    pub fn advance(&mut self, bytes: usize) -> bool {
        self.offset += bytes as u64;
        self.filled += bytes;
        bytes == 0 || !bytes.is_multiple_of(self.file.block) || self.filled >= self.wanted.end
    }

    /// The wanted bytes, as far as they were read.
    pub fn bytes(&self) -> &[u8] {
        &self.buffer[self.wanted.start.min(self.filled)..self.wanted.end.min(self.filled)]
    }

    /// Reads on this thread, and waits for the disk.
    ///
    /// # Errors
    /// The system's error.
    pub fn wait(&mut self) -> io::Result<&[u8]> {
        loop {
            let (file, offset, memory) = self.rest();
            match file.read_at(memory, offset).map(|bytes| self.advance(bytes)) {
                Ok(true) => return Ok(self.bytes()),
                Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_part_of_a_file_is_read_with_any_size_of_blocks() {
        let path = std::env::temp_dir().join(format!("gridkv-direct-{}", std::process::id()));
        for size in [8192, 10_000] {
            let written: Vec<u8> = (0..size).map(|n: usize| (n % 251) as u8).collect();
            std::fs::write(&path, &written).unwrap();
            let plain = Arc::new(File::open(&path).unwrap());
            let others = [1, 512, 4096].map(|block| BlockFile { file: plain.clone(), block });
            for file in others.into_iter().chain([BlockFile::open(&path).unwrap()]) {
                for (from, len) in [(0, 0), (0, 1), (511, 2), (512, 512), (100, 9000), (8191, 5000), (20_000, 9)] {
                    let expected = &written[from.min(size)..(from + len).min(size)];
                    assert_eq!(file.read(from as u64, len).wait().unwrap(), expected, "{file:?}: {len} at {from}");
                }
            }
        }
        std::fs::remove_file(path).unwrap();
    }
}
