//! The calls on files, translated for the simulated disk. A process's working directory is the root.

use super::call::{CallContext, CallResult, NoResult, load_text};
use super::descriptors::OpenKind;
use crate::model::disk::{FileEdit, FileId};
use crate::model::time::{Nanos, SECOND};

/// In place of a folder's descriptor: the working directory.
pub(super) const HERE: u64 = libc::AT_FDCWD as u64;
const BLOCK: u64 = 4096;

impl CallContext<'_> {
    fn date(&self) -> Nanos {
        self.hardware.clock.wall(self.now)
    }

    /// The file behind a descriptor, and the position in it.
    pub(super) fn file(&mut self, descriptor: u64) -> CallResult<(FileId, usize)> {
        match self.process.descriptors.get(descriptor)?.kind {
            OpenKind::File { id, position } => Ok((id, position)),
            _ => Err(libc::ESPIPE.into()),
        }
    }

    fn path_of(&mut self, descriptor: u64) -> CallResult<String> {
        let (id, _) = self.file(descriptor)?;
        Ok(self.hardware.disk.paths_of(id).next().ok_or(libc::ENOENT)?.to_owned())
    }

    fn path(&mut self, folder: u64, name: u64) -> CallResult<String> {
        let name = load_text(self.memory, name)?;
        let is_from_root = name.starts_with('/') || folder as i32 == libc::AT_FDCWD;
        let mut path = if is_from_root { String::new() } else { self.path_of(folder)? };
        for part in name.split('/') {
            match part {
                "" | "." => {}
                ".." => path.truncate(path.rfind('/').unwrap_or(0)),
                _ => path.extend(["/", part]),
            }
        }
        Ok(path)
    }

    /// An empty name stands for the descriptor's own file.
    pub(super) fn find(&mut self, folder: u64, name: u64) -> CallResult<FileId> {
        if load_text(self.memory, name)?.is_empty() {
            return Ok(self.file(folder)?.0);
        }
        Ok(self.path(folder, name).map(|path| self.hardware.disk.find(&path))??)
    }

    pub(super) fn open(&mut self, folder: u64, name: u64, flags: i32) -> CallResult {
        let (path, date, has) = (self.path(folder, name)?, self.date(), |flag| flags & flag == flag);
        let disk = &mut self.hardware.disk;
        let id = match disk.find(&path) {
            _ if has(libc::O_DSYNC) || has(libc::O_TMPFILE) => return Err(NoResult::Unknown),
            Ok(_) if has(libc::O_CREAT | libc::O_EXCL) => return Err(libc::EEXIST.into()),
            Ok(id) if has(libc::O_DIRECTORY) && !disk.file(id).is_folder => return Err(libc::ENOTDIR.into()),
            Err(_) if has(libc::O_CREAT) => disk.create(date, &path, false)?,
            found => found?,
        };
        if has(libc::O_TRUNC) {
            disk.edit(date, id, FileEdit::Resize(0));
        }
        Ok(self.process.descriptors.add(OpenKind::File { id, position: 0 }, flags))
    }

    pub(super) fn make_folder(&mut self, folder: u64, name: u64) -> CallResult {
        let (path, date) = (self.path(folder, name)?, self.date());
        Ok(self.hardware.disk.create(date, &path, true).and(Ok(0))?)
    }

    pub(super) fn remove(&mut self, folder: u64, name: u64, is_folder: bool) -> CallResult {
        let path = self.path(folder, name)?;
        Ok(self.hardware.disk.remove(&path, is_folder).and(Ok(0))?)
    }

    pub(super) fn rename(&mut self, source: u64, target: u64) -> CallResult {
        let (source, target) = (self.path(HERE, source)?, self.path(HERE, target)?);
        Ok(self.hardware.disk.rename(&source, &target).and(Ok(0))?)
    }

    pub(super) fn link(&mut self, id: FileId, folder: u64, name: u64) -> CallResult {
        let path = self.path(folder, name)?;
        Ok(self.hardware.disk.link(id, &path).and(Ok(0))?)
    }

    pub(super) fn seek(&mut self, descriptor: u64, offset: i64, whence: i32) -> CallResult {
        let (id, position) = self.file(descriptor)?;
        let origin = match whence {
            libc::SEEK_SET => 0,
            libc::SEEK_CUR => position,
            libc::SEEK_END => self.hardware.disk.file(id).content.len(),
            _ => return Err(NoResult::Unknown),
        };
        let position = origin.checked_add_signed(offset as isize).ok_or(libc::EINVAL)?;
        self.process.descriptors.get(descriptor)?.kind = OpenKind::File { id, position };
        Ok(position as i64)
    }

    pub(super) fn read_at(&mut self, descriptor: u64, target: u64, most: u64, at: usize) -> CallResult {
        let (id, _) = self.file(descriptor)?;
        let rest = self.hardware.disk.file(id).content.get(at..).unwrap_or_default();
        self.store(target, &rest[..rest.len().min(most as usize)])
    }

    pub(super) fn edit(&mut self, descriptor: u64, edit: FileEdit) -> CallResult {
        let ((id, _), date) = (self.file(descriptor)?, self.date());
        let written = if let FileEdit::Write { bytes, .. } = &edit { bytes.len() } else { 0 };
        self.hardware.disk.edit(date, id, edit);
        Ok(written as i64)
    }

    pub(super) fn sync(&mut self, descriptor: u64) -> CallResult {
        let (id, _) = self.file(descriptor)?;
        self.wait_until(|call| {
            call.thread.sync_begun = call.hardware.disk.mark();
            Ok(call.now + call.chance.between(call.hardware.sync_time / 4, call.hardware.sync_time))
        })?;
        if self.hardware.syncs_fail {
            if self.path_of(descriptor).is_ok_and(|path| path.ends_with(".log")) {
                self.hardware.log_sync_failed.get_or_insert(self.now);
            }
            return Err(libc::EIO.into());
        }
        self.hardware.disk.sync(id, self.thread.sync_begun);
        Ok(0)
    }

    /// Fills a `stat`, or with `is_extended` a `statx`.
    pub(super) fn describe(&self, id: FileId, target: u64, is_extended: bool) -> CallResult {
        let (file, links) = (self.hardware.disk.file(id), self.hardware.disk.paths_of(id).count() as u64);
        let mode = u64::from(if file.is_folder { libc::S_IFDIR | 0o700 } else { libc::S_IFREG | 0o600 });
        let (inode, size) = (id.0 as u64 + 1, file.content.len() as u64);
        let (sectors, time) = (size.div_ceil(512), [file.modified / SECOND, file.modified % SECOND]);
        let words = if is_extended {
            let known = u64::from(libc::STATX_BASIC_STATS);
            [vec![known | BLOCK << 32, 0, links, mode << 32, inode, size, sectors, 0], time.repeat(4), vec![0; 16]]
        } else {
            [vec![0, inode, links, mode, 0, 0, size, BLOCK, sectors], time.repeat(3), vec![0; 3]]
        };
        self.store_words(target, &words.concat())
    }

    /// Fills a `statfs` for a large disk that is half empty.
    pub(super) fn describe_disk(&self, target: u64) -> CallResult {
        let (kind, all, free) = (libc::EXT4_SUPER_MAGIC as u64, 1 << 26, 1 << 25);
        self.store_words(target, &[kind, BLOCK, all, free, free, all, free, 0, 255, BLOCK, 0, 0, 0, 0, 0])
    }

    pub(super) fn list(&mut self, descriptor: u64, target: u64, most: u64) -> CallResult {
        let (folder, mut entries) = (self.path_of(descriptor)?, Vec::new());
        let (disk, listed) = (&self.hardware.disk, &mut self.process.descriptors.get(descriptor)?.listed);
        for (name, id) in disk.list(&folder) {
            // A `dirent64` has the inode, an offset, its length, the file's type, and the name with a zero.
            let (start, len) = (entries.len(), (20 + name.len()).next_multiple_of(8));
            if start + len > most as usize {
                break;
            }
            if name > listed.as_str() {
                entries.extend([id.0 as u64 + 1, 0].iter().flat_map(|word| word.to_le_bytes()));
                entries.extend((len as u16).to_le_bytes());
                entries.push(if disk.file(id).is_folder { libc::DT_DIR } else { libc::DT_REG });
                entries.extend(name.bytes());
                entries.resize(start + len, 0);
                name.clone_into(listed);
            }
        }
        self.store(target, &entries)
    }
}
