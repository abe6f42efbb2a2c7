//! The disk under a store: files whose pages leave the memory of the operating system, and what the disk gives to a
//! reader that does nothing else.
//!
//! [`read_at_random`] uses the ring that a node reads with. So it shows what requests, records and checks cost, and not
//! what another way to ask the kernel would gain.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use gridkv_engine::disk::BlockFile;
use gridkv_net::ring::{Io, Ring, RingConfig, RingEvent};
use rand::RngExt;
use rustix::fs::{Advice, fadvise};
use rustix::time::{ClockId, clock_gettime};

use crate::figures::failure::RunFailure;
use crate::load::random::seeded;

/// The files below a folder. One that a server removes meanwhile is left out.
fn files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() { found.extend(files(&path)?) } else { found.push(path) }
    }
    Ok(found)
}

/// Makes the operating system forget the contents of all files below a folder, so that reads need the disk.
pub(super) fn forget_pages(folder: &Path) -> Result<(), RunFailure> {
    let forget = || {
        for path in files(folder)? {
            let file = match File::open(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened?,
            };
            // Pages that are not on disk yet stay.
            file.sync_data()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
        Ok(())
    };
    forget().map_err(RunFailure::io(format!("dropping {} from the page cache", folder.display())))
}

/// Reads per second, and the CPU time of each in microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskReads {
    pub(super) rate: f64,
    pub(super) cpu_us: f64,
}

/// Reads `len` bytes at random places of a folder's files with that extension, `depth` reads at a time.
pub(super) fn read_at_random(
    folder: &Path,
    extension: &str,
    len: usize,
    depth: usize,
    time: Duration,
) -> Result<DiskReads, RunFailure> {
    let open = || -> io::Result<Vec<(BlockFile, u64)>> {
        let named = files(folder)?.into_iter().filter(|path| path.extension().is_some_and(|end| end == extension));
        let opened = named.map(|path| Ok((BlockFile::open(&path)?, path.metadata()?.len())));
        let opened = opened.collect::<io::Result<Vec<_>>>()?;
        Ok(opened.into_iter().filter(|(_, size)| *size > len as u64).collect())
    };
    let files = open().map_err(RunFailure::io(format!("opening files in {}", folder.display())))?;
    if files.is_empty() {
        let what = format!("there is no value on disk in {}: the node has moved none out of memory", folder.display());
        return Err(RunFailure::Usage(format!("{what}; use more --keys")));
    }
    let mut random = seeded(1, 1);
    let mut next = move || {
        let (file, size) = &files[random.random_range(..files.len())];
        file.read(random.random_range(..size - len as u64), len)
    };
    let mut ring = Ring::with_io(RingConfig { buffers: 1, max_connections: 1, ..RingConfig::default() }, Io::Auto)?;
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("CPU time is not negative");
    let (cpu, began, mut reads, mut failed) = (cpu_time(), Instant::now(), 0u64, None);
    for _ in 0..depth {
        ring.port().read_file(next(), 0);
    }
    while began.elapsed() < time && failed.is_none() {
        let turned = ring.wait(Some(time)).and_then(|()| {
            ring.turn(&mut |port, event| {
                if let RingEvent::FileRead { bytes, .. } = event {
                    reads += 1;
                    failed = bytes.err();
                    port.read_file(next(), 0);
                }
            })
        });
        failed = failed.or(turned.err());
    }
    match failed {
        Some(error) => Err(RunFailure::io(format!("reading files in {}", folder.display()))(error)),
        None => Ok(DiskReads {
            rate: reads as f64 / began.elapsed().as_secs_f64(),
            cpu_us: (cpu_time() - cpu).as_secs_f64() * 1e6 / reads.max(1) as f64,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::scratch::ScratchFolder;

    #[test]
    fn a_folder_is_read_and_goes_with_its_guard() {
        let scratch = ScratchFolder::new(&std::env::temp_dir()).unwrap();
        let folder = scratch.folder("data").unwrap();
        let path = folder.parent().unwrap().to_owned();
        let read = || read_at_random(&path, "cold", 1000, 8, Duration::from_millis(20));
        assert!(read().unwrap_err().to_string().contains("use more --keys"));
        fs::write(folder.join("1.cold"), vec![1; 100_000]).unwrap();
        forget_pages(&path).unwrap();
        let reads = read().unwrap();
        assert!(reads.rate > 0.0 && reads.cpu_us > 0.0, "{reads:?}");
        drop(scratch);
        assert!(!path.exists());
    }
}
