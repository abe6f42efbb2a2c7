//! Keeps the directory of an array and the index of an object in step with their runs.
//!
//! A page that is too full is split, and one that is empty is removed. Pages are never merged, so their number follows
//! the most children that a node has had. Not here: their format (`layout.rs`), and lookups (`document.rs`).

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::document::{FoundRun, LOOKUP_WORK};
use super::editor::{JsonEditor, new_label};
use super::layout::{JsonNode, NodeHead, PageEntry, PieceClass, halves, page_entry};
use super::meter::{DAMAGED, JsonResult};

/// Most entries of a page. A lookup adds up those of a directory, but halves those of an index.
const DIRECTORY_ENTRIES: usize = if cfg!(test) { 4 } else { 128 };
const INDEX_ENTRIES: usize = if cfg!(test) { 8 } else { 512 };

/// As few pages as can hold the entries, of about equal size.
fn even_pages(entries: &[PageEntry], most: usize) -> impl Iterator<Item = &[PageEntry]> {
    entries.chunks(entries.len().div_ceil(entries.len().div_ceil(most).max(1)).max(1))
}

impl JsonEditor<'_> {
    /// Puts the entries of any number of runs into the place of one. An array without items has no such run.
    pub(super) async fn replace_in_directory(
        &mut self,
        node: JsonNode,
        head: &mut NodeHead,
        replaced: &FoundRun,
        mut entries: Vec<PageEntry>,
    ) -> JsonResult<()> {
        for &(label, at) in replaced.pages.iter().rev() {
            let page = self.document().directory_page(node, label)?;
            let page = [page.get(..at).ok_or(DAMAGED)?, &entries, page.get(at + 1..).ok_or(DAMAGED)?].concat();
            entries = self.put_directory_pages(node, head, Some(label), &page).await?;
        }
        while entries.len() > 1 {
            entries = self.put_directory_pages(node, head, None, &entries).await?;
            head.height += 1;
        }
        let Some(&top) = entries.first() else {
            (head.top, head.height) = (0, 0);
            return Ok(());
        };
        head.top = halves(top).0;
        while head.height > 0
            && let &[only] = self.document().directory_page(node, head.top)?
        {
            self.put(node.name(PieceClass::Directory, head.top.into()).bytes(), &[])?;
            (head.top, head.height) = (halves(only).0, head.height - 1);
        }
        Ok(())
    }

    /// Writes entries in the place of a page, or into new ones. Returns the entries of these pages.
    async fn put_directory_pages(
        &mut self,
        node: JsonNode,
        head: &mut NodeHead,
        mut old_label: Option<u32>,
        entries: &[PageEntry],
    ) -> JsonResult<Vec<PageEntry>> {
        let (name, mut above) = (|label: u32| node.name(PieceClass::Directory, label.into()), Vec::new());
        for page in even_pages(entries, DIRECTORY_ENTRIES) {
            let label = old_label.take().map_or_else(|| new_label(head), Ok)?;
            let count = page.iter().try_fold(0u32, |sum, entry| sum.checked_add(halves(*entry).1));
            above.push(page_entry(label, count.ok_or(DAMAGED)?));
            self.put(name(label).bytes(), page.as_flattened())?;
            self.meter.tick(0).await?;
        }
        old_label.map_or(Ok(()), |label| self.put(name(label).bytes(), &[]))?;
        Ok(above)
    }

    pub(super) async fn add_to_index(
        &mut self,
        node: JsonNode,
        mut added: BinaryHeap<Reverse<PageEntry>>,
    ) -> JsonResult<()> {
        while let Some(&Reverse(first)) = added.peek() {
            let (document, first) = (self.document(), u64::from_be_bytes(first));
            let (lowest, page) = document.piece_until(node, PieceClass::Index, first)?.unwrap_or_default();
            let next_page = document.piece_from(node, PieceClass::Index, first.saturating_add(1))?;
            let end = next_page.map(|(lowest, _)| lowest).filter(|lowest| *lowest > first);
            let (mut entries, mut taken) = (page.as_chunks().0.to_vec(), 0);
            while taken < INDEX_ENTRIES
                && let Some(&Reverse(entry)) = added.peek()
                && end.is_none_or(|end| u64::from_be_bytes(entry) < end)
            {
                if let Err(at) = entries.binary_search(&entry) {
                    entries.insert(at, entry);
                }
                added.pop();
                taken += 1;
            }
            for (nth, page) in even_pages(&entries, INDEX_ENTRIES).enumerate() {
                let lowest = if nth == 0 { lowest } else { u64::from_be_bytes(page[0]) };
                self.put(node.name(PieceClass::Index, lowest).bytes(), page.as_flattened())?;
            }
            self.meter.tick(LOOKUP_WORK * (2 + taken)).await?;
        }
        Ok(())
    }

    pub(super) async fn remove_from_index(&mut self, node: JsonNode, entry: PageEntry) -> JsonResult<()> {
        let found = self.document().piece_until(node, PieceClass::Index, u64::from_be_bytes(entry))?;
        let (lowest, page) = found.ok_or(DAMAGED)?;
        let mut entries = page.as_chunks().0.to_vec();
        entries.remove(entries.binary_search(&entry).map_err(|_| DAMAGED)?);
        self.put(node.name(PieceClass::Index, lowest).bytes(), entries.as_flattened())?;
        self.meter.tick(LOOKUP_WORK).await
    }
}
