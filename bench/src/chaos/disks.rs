//! What happens to the directory of a killed node: it is emptied, damaged, or replaced by an older one.
//!
//! Not here: when, and to which node ([`super::fault`]).

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::figures::failure::RunFailure;

/// Removes the data, and every second time the node's identity and votes too.
pub(super) fn wipe(dir: &Path, random: &mut SmallRng) -> Result<(), RunFailure> {
    let gone = if random.random() { dir.join("data") } else { dir.to_owned() };
    fs::remove_dir_all(&gone).map_err(RunFailure::io(format!("removing {}", gone.display())))
}

/// Flips one bit of a log or a snapshot.
pub(super) fn corrupt(dir: &Path, random: &mut SmallRng) -> Result<(), RunFailure> {
    flip_bit(&dir.join("data"), random).map_err(RunFailure::io(format!("damaging a file in {}", dir.display())))
}

/// Copies the directory, for [`rewind`].
pub(super) fn keep_copy(dir: &Path) -> Result<(), RunFailure> {
    copy(dir, &copy_of(dir)).map_err(RunFailure::io(format!("copying {}", dir.display())))
}

/// Puts that copy in the directory's place.
pub(super) fn rewind(dir: &Path) -> Result<(), RunFailure> {
    let replaced = fs::remove_dir_all(dir).and_then(|()| fs::rename(copy_of(dir), dir));
    replaced.map_err(RunFailure::io(format!("replacing {}", dir.display())))
}

fn copy_of(dir: &Path) -> PathBuf {
    dir.with_extension("old")
}

fn copy(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir(target)?;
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
