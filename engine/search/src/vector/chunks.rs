//! An array and a set of numbers that grow without copying or zeroing a large block.

use std::ops::{Index, IndexMut};

const CHUNK: usize = 1024;

/// An array in chunks of 1,024 items. Only the last chunk may be short, and none is empty.
#[derive(Debug)]
pub(super) struct ChunkedArray<T> {
    chunks: Vec<Vec<T>>,
}

impl<T> ChunkedArray<T> {
    pub(super) fn new() -> ChunkedArray<T> {
        ChunkedArray { chunks: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.chunks.last().map_or(0, |last| (self.chunks.len() - 1) * CHUNK + last.len())
    }

    #[inline]
    pub(super) fn get(&self, place: u32) -> Option<&T> {
        self.chunks.get(place as usize / CHUNK)?.get(place as usize % CHUNK)
    }

    pub(super) fn push(&mut self, item: T) {
        match self.chunks.last_mut() {
            Some(last) if last.len() < CHUNK => last.push(item),
            _ => self.chunks.push(vec![item]),
        }
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let item = self.chunks.last_mut()?.pop();
        self.chunks.pop_if(|last| last.is_empty());
        if self.chunks.is_empty() {
            self.chunks = Vec::new();
        }
        item
    }

    /// Without what the items point to.
    pub(super) fn memory_bytes(&self) -> usize {
        let items = self.chunks.last().map_or(0, |last| (self.chunks.len() - 1) * CHUNK + last.capacity());
        items * size_of::<T>() + self.chunks.capacity() * size_of::<Vec<T>>()
    }
}

impl<T> Index<u32> for ChunkedArray<T> {
    type Output = T;

    #[inline]
    fn index(&self, place: u32) -> &T {
        &self.chunks[place as usize / CHUNK][place as usize % CHUNK]
    }
}

impl<T> IndexMut<u32> for ChunkedArray<T> {
    #[inline]
    fn index_mut(&mut self, place: u32) -> &mut T {
        &mut self.chunks[place as usize / CHUNK][place as usize % CHUNK]
    }
}

const PAGE_WORDS: usize = 256;

/// The numbers that one walk has met: a bitmap whose pages exist once they are used.
#[derive(Default)]
pub(super) struct SeenNumbers {
    pages: Vec<Option<Box<[u64; PAGE_WORDS]>>>,
}

impl SeenNumbers {
    /// Whether the number is new.
    #[inline]
    pub(super) fn insert(&mut self, number: u32) -> bool {
        let (word, bit) = (number as usize / 64, 1 << (number % 64));
        if self.pages.len() <= word / PAGE_WORDS {
            self.pages.resize(word / PAGE_WORDS + 1, None);
        }
        let page = self.pages[word / PAGE_WORDS].get_or_insert_with(|| Box::new([0; PAGE_WORDS]));
        let before = page[word % PAGE_WORDS];
        page[word % PAGE_WORDS] |= bit;
        before & bit == 0
    }
}
