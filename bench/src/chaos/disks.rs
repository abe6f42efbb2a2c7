//! What happens to the directory of a killed node: it is emptied, damaged, or replaced by an older one.
//!
//! Not here: when, and to which node ([`super::fault`]).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::figures::failure::RunFailure;
use crate::servers::nodes::NodeProcesses;

/// Most copies that are kept of one directory.
const COPIES: usize = 3;

/// Removes the data, and every second time the node's identity and votes too.
pub(super) fn wipe(dir: &Path, random: &mut SmallRng) -> Result<(), RunFailure> {
    let gone = if random.random() { dir.join("data") } else { dir.to_owned() };
    let removed = if gone == dir { empty(dir) } else { fs::remove_dir_all(&gone) };
    removed.map_err(RunFailure::io(format!("removing {}", gone.display())))
}

/// Flips one bit of a log or a snapshot.
pub(super) fn corrupt(dir: &Path, random: &mut SmallRng) -> Result<(), RunFailure> {
    flip_bit(&dir.join("data"), random).map_err(RunFailure::io(format!("damaging a file in {}", dir.display())))
}

/// Copies of the nodes' directories, from earlier moments of a run.
#[derive(Debug, Default)]
pub(super) struct EarlierDirectories {
    /// By node, the oldest first.
    copies: BTreeMap<usize, Vec<PathBuf>>,
    made: usize,
}

impl EarlierDirectories {
    /// Copies the directory of a node that is paused or does not run. A random older copy may go for it.
    pub(super) fn keep(&mut self, nodes: &NodeProcesses, at: usize, random: &mut SmallRng) -> Result<(), RunFailure> {
        let (dir, copies) = (nodes.directory(at), self.copies.entry(at).or_default());
        self.made += 1;
        let target = dir.with_extension(format!("old-{}", self.made));
        if copies.len() == COPIES {
            let _ = fs::remove_dir_all(copies.remove(random.random_range(..COPIES)));
        }
        copy(&dir, &target).map_err(RunFailure::io(format!("copying {}", dir.display())))?;
        copies.push(target);
        Ok(())
    }

    /// Gives a node that does not run one of its copies: every second time the newest, otherwise any.
    pub(super) fn put_back(&self, nodes: &NodeProcesses, at: usize, random: &mut SmallRng) -> Result<(), RunFailure> {
        let (dir, copies) = (nodes.directory(at), &self.copies[&at]);
        let old = if random.random() { copies.last() } else { copies.choose(random) }.expect("one was kept");
        empty(&dir).and_then(|()| copy(old, &dir)).map_err(RunFailure::io(format!("replacing {}", dir.display())))
    }

    /// Drops the copies of a node that may return as another one.
    pub(super) fn forget(&mut self, at: usize) {
        self.copies.remove(&at).into_iter().flatten().for_each(|copy| _ = fs::remove_dir_all(copy));
    }
}

/// The directory itself stays, for it may be a file system.
fn empty(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    }
    Ok(())
}

fn copy(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    fs::set_permissions(target, fs::metadata(source)?.permissions())?;
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let (source, target) = (entry.path(), target.join(entry.file_name()));
        if entry.file_type()?.is_dir() { copy(&source, &target) } else { fs::copy(source, target).map(drop) }?;
    }
    Ok(())
}

fn flip_bit(data: &Path, random: &mut SmallRng) -> io::Result<()> {
    let mut files = Vec::new();
    for entry in fs::read_dir(data)? {
        let path = entry?.path();
        if path.extension().is_some_and(|kind| kind == "log" || kind == "snapshot") {
            files.push((fs::metadata(&path)?.len(), path));
        }
    }
    files.retain(|(len, _)| *len > 0);
    files.sort();
    let (len, path) = files.choose(random).ok_or(io::ErrorKind::NotFound)?;
    let (file, at, mut byte) = (File::options().read(true).write(true).open(path)?, random.random_range(0..*len), [0]);
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ (1 << random.random_range(0..8))], at)
}
