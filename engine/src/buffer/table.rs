//! Tables of very many arguments. That of a million has 16 MiB, and a request needs it anew in each of its turns.
//!
//! So a store keeps touched tables while it has such a request, and a buffer for one copy of the arguments.
//!
//! Not here: when they are made and freed (`store/ahead/arguments.rs`).

use std::cell::RefCell;
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

use super::{LONG, ReadyBuffer, SLICE, fits};

/// To fill a table of so many arguments in fresh pages takes some milliseconds.
pub const LONG_TABLE: usize = SLICE / size_of::<&[u8]>();

/// The touched tables of a store. A clone lets a request borrow one while it uses that store.
#[derive(Clone, Debug, Default)]
pub struct KeptTables(Rc<RefCell<Vec<Vec<&'static [u8]>>>>);

impl KeptTables {
    /// A table for about so many arguments.
    #[inline]
    pub fn lend<'a>(&self, count: usize) -> ArgumentTable<'a> {
        let kept = (count >= LONG_TABLE).then(|| self.0.borrow_mut().pop()).flatten();
        let lender = ManuallyDrop::new(kept.is_some().then(|| self.clone()));
        ArgumentTable { lender, args: kept.unwrap_or_default() }
    }

    fn keep(&self, mut table: Vec<&[u8]>) {
        table.clear();
        // The standard library collects into the same memory.
        self.0.borrow_mut().push(table.into_iter().map(|_| &[][..]).collect());
    }

    pub(crate) fn free(&self) {
        self.0.take();
    }
}

/// An empty vector for the arguments of commands. One that was lent goes back.
#[derive(Debug, Default)]
pub struct ArgumentTable<'a> {
    args: Vec<&'a [u8]>,
    /// Only `give_back` drops it, so that the drop of a usual table is short enough to be inlined.
    lender: ManuallyDrop<Option<KeptTables>>,
}

impl ArgumentTable<'_> {
    #[cold]
    #[inline(never)]
    fn give_back(&mut self) {
        self.lender.take().inspect(|lender| lender.keep(std::mem::take(&mut self.args)));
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
        if self.lender.is_some() {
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

/// Tables while they are touched, and a buffer until it is taken.
#[derive(Debug, Default)]
pub(crate) struct ArgumentMemory {
    tables: Vec<Vec<&'static [u8]>>,
    buffer: Option<ReadyBuffer>,
}

impl ArgumentMemory {
    /// Adds what a need lacks, and returns whether that is anything. It frees only what is too small, so that two
    /// requests do not undo each other's work.
    pub(crate) fn add_missing(&mut self, need: ArgumentNeed, kept: &KeptTables) -> bool {
        kept.0.borrow_mut().retain(|table| table.capacity() >= need.count);
        self.tables = Vec::from_iter((kept.0.borrow().len()..need.tables).map(|_| Vec::with_capacity(need.count)));
        let lacks_buffer = need.bytes >= LONG && self.buffer.as_ref().is_none_or(|it| it.bytes.capacity() < need.bytes);
        self.buffer = lacks_buffer.then(|| ReadyBuffer::new(need.bytes)).or(self.buffer.take());
        lacks_buffer || !self.tables.is_empty()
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

    pub(crate) fn give_tables(&mut self, kept: &KeptTables) {
        self.tables.drain(..).for_each(|table| kept.keep(table));
    }

    pub(crate) fn has_buffer(&self, len: usize) -> bool {
        self.buffer.as_ref().is_some_and(|buffer| fits(&buffer.bytes, len))
    }

    pub(crate) fn take_buffer(&mut self, len: usize) -> Option<Vec<u8>> {
        self.buffer.take_if(|buffer| fits(&buffer.bytes, len)).map(|buffer| buffer.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(miri, ignore)]
    fn one_table_serves_the_arguments_of_one_request_after_the_other() {
        let need = ArgumentNeed { count: 2 * LONG_TABLE, tables: 1, bytes: 0 };
        let (mut memory, kept) = (ArgumentMemory::default(), KeptTables::default());
        assert!(memory.add_missing(need, &kept));
        let address = memory.tables[0].as_ptr().addr();
        memory.give_tables(&kept);
        for request in [vec![1], vec![2]] {
            assert_eq!(kept.lend(8).capacity(), 0, "a short command leaves it alone");
            let mut table = kept.lend(need.count);
            assert_eq!((table.as_ptr().addr(), table.len()), (address, 0));
            table.resize(need.count, &request);
        }
        assert!(!memory.add_missing(need, &kept));
        assert!(memory.add_missing(ArgumentNeed { tables: 2, ..need }, &kept));
    }
}
