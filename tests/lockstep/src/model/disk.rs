//! The files of one machine, and what a power cut leaves of them.
//!
//! A sync of a file saves the edits that were made before the sync began. A sync of any folder saves all earlier
//! changes of names, as a journal does. A power cut keeps some first part of each file's other edits, of which the last
//! may be torn, and some first part of the other changes of names. Paths are absolute, and have no `.` or `..`.

use std::collections::{BTreeMap, VecDeque};

use libc::{EEXIST, ENOENT, ENOTEMPTY};

use super::Errno;
use super::chance::Chance;
use super::time::Nanos;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileId(pub(crate) usize);

/// How many changes the disk had seen at some moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DiskMark(u64);

#[derive(Debug)]
pub(crate) enum FileEdit {
    Write { at: usize, bytes: Vec<u8> },
    Resize(usize),
}

impl FileEdit {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            FileEdit::Resize(len) => content.resize(*len, 0),
            FileEdit::Write { at, bytes } => {
                content.resize(content.len().max(at + bytes.len()), 0);
                content[*at..at + bytes.len()].copy_from_slice(bytes);
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct StoredFile {
    pub(crate) is_folder: bool,
    pub(crate) content: Vec<u8>,
    /// By the machine's wall clock.
    pub(crate) modified: Nanos,
    saved: Vec<u8>,
    unsaved: VecDeque<(DiskMark, FileEdit)>,
}

type FileNames = BTreeMap<String, FileId>;

#[derive(Debug)]
pub(crate) struct Disk {
    files: Vec<StoredFile>,
    /// Never empty. The first state is saved, and the last one is the present.
    names: VecDeque<(DiskMark, FileNames)>,
    mark: DiskMark,
}

impl Disk {
    pub(crate) fn new() -> Disk {
        let (root, mark) = (StoredFile { is_folder: true, ..StoredFile::default() }, DiskMark(0));
        Disk { files: vec![root], names: [(mark, [(String::new(), FileId(0))].into())].into(), mark }
    }

    /// Adds or replaces a saved file, and adds its missing folders.
    pub(crate) fn install(&mut self, path: &str, text: &str) {
        self.add_saved(path, StoredFile { content: text.into(), saved: text.into(), ..StoredFile::default() });
        for (end, _) in path.match_indices('/') {
            if self.find(&path[..end]).is_err() {
                self.add_saved(&path[..end], StoredFile { is_folder: true, ..StoredFile::default() });
            }
        }
    }

    fn add_saved(&mut self, path: &str, file: StoredFile) {
        let id = FileId(self.files.len());
        self.files.push(file);
        self.names.iter_mut().for_each(|(_, names)| names.extend([(path.to_owned(), id)]));
    }

    fn names(&self) -> &FileNames {
        &self.names.back().expect("there is a present").1
    }

    fn change_names(&mut self) -> &mut FileNames {
        self.mark.0 += 1;
        self.names.push_back((self.mark, self.names().clone()));
        &mut self.names.back_mut().expect("there is a present").1
    }

    pub(crate) fn find(&self, path: &str) -> Result<FileId, Errno> {
        self.names().get(path).copied().ok_or(ENOENT)
    }

    fn find_folder_of(&self, path: &str) -> Result<FileId, Errno> {
        self.find(path.rsplit_once('/').map_or("", |(folder, _)| folder))
    }

    pub(crate) fn file(&self, id: FileId) -> &StoredFile {
        &self.files[id.0]
    }

    pub(crate) fn paths_of(&self, id: FileId) -> impl Iterator<Item = &str> {
        self.names().iter().filter(move |(_, other)| **other == id).map(|(path, _)| path.as_str())
    }

    pub(crate) fn list(&self, folder: &str) -> impl Iterator<Item = (&str, FileId)> {
        let below = self.names().iter().filter_map(move |(path, id)| Some((path.strip_prefix(folder)?, *id)));
        below.filter_map(|(rest, id)| Some((rest.strip_prefix('/').filter(|name| !name.contains('/'))?, id)))
    }

    pub(crate) fn create(&mut self, date: Nanos, path: &str, is_folder: bool) -> Result<FileId, Errno> {
        let id = FileId(self.files.len());
        self.link(id, path)?;
        self.files.push(StoredFile { is_folder, modified: date, ..StoredFile::default() });
        Ok(id)
    }

    pub(crate) fn link(&mut self, id: FileId, path: &str) -> Result<(), Errno> {
        self.find_folder_of(path)?;
        if self.find(path).is_ok() {
            return Err(EEXIST);
        }
        self.change_names().insert(path.to_owned(), id);
        Ok(())
    }

    pub(crate) fn remove(&mut self, path: &str, is_folder: bool) -> Result<(), Errno> {
        match (self.file(self.find(path)?).is_folder, is_folder) {
            (true, false) => Err(libc::EISDIR),
            (false, true) => Err(libc::ENOTDIR),
            _ if self.list(path).next().is_some() => Err(ENOTEMPTY),
            _ => self.change_names().remove(path).map(drop).ok_or(ENOENT),
        }
    }

    pub(crate) fn rename(&mut self, source: &str, target: &str) -> Result<(), Errno> {
        self.find(source).and(self.find_folder_of(target))?;
        if self.list(target).next().is_some() {
            return Err(ENOTEMPTY);
        }
        let (names, within) = (self.change_names(), format!("{source}/"));
        let (moved, kept): (FileNames, _) =
            std::mem::take(names).into_iter().partition(|(path, _)| path == source || path.starts_with(&within));
        *names = kept;
        names.extend(moved.into_iter().map(|(path, id)| (path.replacen(source, target, 1), id)));
        Ok(())
    }

    pub(crate) fn edit(&mut self, date: Nanos, id: FileId, edit: FileEdit) {
        let file = &mut self.files[id.0];
        edit.apply(&mut file.content);
        self.mark.0 += 1;
        file.modified = date;
        file.unsaved.push_back((self.mark, edit));
    }

    pub(crate) fn mark(&self) -> DiskMark {
        self.mark
    }

    /// Ends a sync that began at the mark `begun`.
    pub(crate) fn sync(&mut self, id: FileId, begun: DiskMark) {
        let file = &mut self.files[id.0];
        let covered = file.unsaved.partition_point(|(mark, _)| *mark <= begun);
        file.unsaved.drain(..covered).for_each(|(_, edit)| edit.apply(&mut file.saved));
        while file.is_folder && self.names.get(1).is_some_and(|(mark, _)| *mark <= begun) {
            self.names.pop_front();
        }
    }

    pub(crate) fn lose_power(&mut self, chance: &mut Chance) {
        self.names = self.names.remove(chance.below(self.names.len())).into_iter().collect();
        for file in self.files.iter_mut().filter(|file| !file.unsaved.is_empty()) {
            let kept = chance.below(file.unsaved.len() + 1);
            let mut edits = file.unsaved.drain(..).map(|(_, edit)| edit);
            edits.by_ref().take(kept).for_each(|edit| edit.apply(&mut file.saved));
            if let Some(FileEdit::Write { at, mut bytes }) = edits.next().filter(|_| chance.one_in(2)) {
                // The new length may reach the disk without the bytes.
                if chance.one_in(2) {
                    file.saved.resize(file.saved.len().max(at + bytes.len()), 0);
                }
                bytes.truncate(chance.below(bytes.len() + 1));
                FileEdit::Write { at, bytes }.apply(&mut file.saved);
            }
            file.content.clone_from(&file.saved);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// All that `/file` can hold after a story and a power cut.
    fn outcomes(story: impl Fn(&mut Disk)) -> Vec<String> {
        let outcome = |seed| {
            let mut disk = Disk::new();
            disk.install("/file", "a");
            story(&mut disk);
            disk.lose_power(&mut Chance::new(seed, ""));
            String::from_utf8(disk.file(disk.find("/file").unwrap()).content.clone()).unwrap()
        };
        (0..300).map(outcome).collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn a_sync_saves_only_the_writes_before_its_start() {
        let found = outcomes(|disk| {
            let id = disk.find("/file").unwrap();
            disk.edit(0, id, FileEdit::Write { at: 1, bytes: "b".into() });
            let begun = disk.mark();
            disk.edit(0, id, FileEdit::Write { at: 2, bytes: "cd".into() });
            disk.sync(id, begun);
        });
        assert_eq!(found, ["ab", "ab\0\0", "abc", "abc\0", "abcd"]);
    }

    #[test]
    fn a_replacement_is_safe_only_with_syncs_of_the_file_and_its_folder() {
        let replaced = |synced: &[&str]| {
            outcomes(|disk| {
                let id = disk.create(0, "/new", false).unwrap();
                disk.edit(0, id, FileEdit::Write { at: 0, bytes: "b".into() });
                disk.rename("/new", "/file").unwrap();
                synced.iter().for_each(|path| disk.sync(disk.find(path).unwrap(), disk.mark()));
            })
        };
        assert_eq!(replaced(&["/file", ""]), ["b"]);
        assert_eq!(replaced(&["/file"]), ["a", "b"]);
        assert_eq!(replaced(&[""]), ["", "\0", "b"]);
    }
}
