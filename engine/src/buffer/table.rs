//! Tables of very many arguments. That of a million has 16 MiB, and a request needs it anew in each of its turns.
//!
//! So a thread keeps touched tables while it has such a request, and a buffer for one copy of the arguments.
//!
//! Not here: when they are made and freed (`store/ahead/arguments.rs`).

use std::ops::{Deref, DerefMut};

use super::{LONG, OFFERED, OfferedMemory, ReadyBuffer, SLICE, fits};

/// To fill a table of so many arguments in fresh pages takes some milliseconds.
pub const LONG_TABLE: usize = SLICE / size_of::<&[u8]>();

/// An empty vector for the arguments of commands. One that the thread has kept goes back to it.
#[derive(Debug, Default)]
pub struct ArgumentTable<'a> {
    args: Vec<&'a [u8]>,
    is_kept: bool,
}

impl ArgumentTable<'_> {
    /// For about so many arguments.
    #[inline]
    pub fn for_count(count: usize) -> Self {
        let kept = (count >= LONG_TABLE).then(|| OFFERED.with_borrow_mut(|it| it.arguments.tables.pop())).flatten();
        ArgumentTable { is_kept: kept.is_some(), args: kept.unwrap_or_default() }
    }

    /// For the arguments in so many bytes of frames or fields.
    #[inline]
    pub fn for_bytes(bytes: usize) -> Self {
        ArgumentTable::for_count(bytes / size_of::<u32>())
    }

    #[cold]
    fn give_back(&mut self) {
        self.args.clear();
        // The standard library collects into the same memory.
        let table = std::mem::take(&mut self.args).into_iter().map(|_| &[][..]).collect();
        OFFERED.with_borrow_mut(|it| it.arguments.tables.push(table));
    }
}

impl<'a> Deref for ArgumentTable<'a> {
    type Target = Vec<&'a [u8]>;

    #[inline]
    fn deref(&self) -> &Vec<&'a [u8]> {
        &self.args
    }
}

impl DerefMut for ArgumentTable<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.args
    }
}

impl Drop for ArgumentTable<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.is_kept {
            self.give_back();
        }
    }
}

/// What one turn of a request with many arguments fills.
#[derive(Clone, Copy, Debug)]
pub struct ArgumentNeed {
    /// Arguments.
    pub count: usize,
    /// Tables of them that exist at once.
    pub tables: usize,
    /// Bytes of a copy of them.
    pub bytes: usize,
}

impl ArgumentNeed {
    pub(crate) fn memory_bytes(self) -> usize {
        self.tables * self.count * size_of::<&[u8]>() + self.bytes
    }
}

/// Tables and a buffer, while they are touched or kept.
#[derive(Debug, Default)]
pub(crate) struct ArgumentMemory {
    tables: Vec<Vec<&'static [u8]>>,
    pub(super) buffer: Option<ReadyBuffer>,
}

impl ArgumentMemory {
    /// What the thread lacks for a need, if anything. It frees only what is too small, so that two requests do not
    /// undo each other's work.
    pub(crate) fn missing(need: ArgumentNeed) -> Option<ArgumentMemory> {
        OFFERED.with_borrow_mut(|OfferedMemory { arguments: kept, .. }| {
            kept.tables.retain(|table| table.capacity() >= need.count);
            kept.buffer.take_if(|buffer| buffer.bytes.capacity() < need.bytes);
            let tables = Vec::from_iter((kept.tables.len()..need.tables).map(|_| Vec::with_capacity(need.count)));
            let buffer = (kept.buffer.is_none() && need.bytes >= LONG).then(|| ReadyBuffer::new(need.bytes));
            (!tables.is_empty() || buffer.is_some()).then_some(ArgumentMemory { tables, buffer })
        })
    }

    /// Returns true, and touches nothing, once all is touched.
    pub(crate) fn touch_slice(&mut self) -> bool {
        match self.tables.iter_mut().find(|table| table.len() < table.capacity()) {
            Some(table) => {
                table.resize(table.capacity().min(table.len() + LONG_TABLE), &[]);
                false
            }
            None => self.buffer.as_mut().is_none_or(ReadyBuffer::touch_slice),
        }
    }

    /// Gives it to the thread, until [`ArgumentMemory::free_kept`].
    pub(crate) fn keep(mut self) {
        self.tables.iter_mut().for_each(Vec::clear);
        OFFERED.with_borrow_mut(|OfferedMemory { arguments: kept, .. }| {
            kept.tables.append(&mut self.tables);
            kept.buffer = self.buffer.or(kept.buffer.take());
        });
    }

    pub(crate) fn free_kept() {
        // It fails while the thread ends, which frees them, too.
        let _ = OFFERED.try_with(|offered| offered.borrow_mut().arguments = ArgumentMemory::default());
    }

    pub(crate) fn has_buffer(len: usize) -> bool {
        OFFERED.with_borrow(|it| it.arguments.buffer.as_ref().is_some_and(|buffer| fits(&buffer.bytes, len)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(miri, ignore)]
    fn one_table_serves_the_arguments_of_one_request_after_the_other() {
        let need = ArgumentNeed { count: 2 * LONG_TABLE, tables: 1, bytes: 0 };
        let memory = ArgumentMemory::missing(need).unwrap();
        let address = memory.tables[0].as_ptr().addr();
        memory.keep();
        for request in [vec![1], vec![2]] {
            assert_eq!(ArgumentTable::for_count(8).capacity(), 0, "a short command leaves it alone");
            let mut table = ArgumentTable::for_count(need.count);
            assert_eq!((table.as_ptr().addr(), table.len()), (address, 0));
            table.resize(need.count, &request);
        }
        assert!(ArgumentMemory::missing(need).is_none());
        assert!(ArgumentMemory::missing(ArgumentNeed { tables: 2, ..need }).is_some());
    }
}
