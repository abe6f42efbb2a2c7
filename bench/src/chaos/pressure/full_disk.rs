//! The disks of some nodes fill up: another program takes most of the space, or every byte.
//!
//! Each node's directory is a tmpfs of its own, which needs root. If this process is killed, the mounts stay. Not here:
//! what must hold meanwhile ([`super::full`]).

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rand::RngExt;

use super::full::{self, FullNodes, FullResource};
use super::{REPLY, check_recovery, errors, pipeline, prepare};
use crate::chaos::scene::Scene;
use crate::figures::failure::RunFailure;
use crate::servers::child::run_quietly;
use crate::servers::nodes::NodeProcesses;

/// A tmpfs takes memory only for what it holds.
const ROOMY: &str = "size=4g";
/// What is left of a disk that is nearly full, and of one whose last bytes are about to be taken.
const NEARLY_FULL: u64 = 24 << 20;
const LAST_BYTES: u64 = 4 << 20;
/// The values that press on the full nodes. Together they are more than the space that a node holds for its log.
const KEYS: usize = 256;
const VALUE_BYTES: usize = 64 << 10;
const PASSES: usize = 6;
/// The file of the other program.
const OTHER_FILE: &str = "other";

/// The file systems of the nodes. They are unmounted when this is dropped.
#[derive(Debug)]
pub(in crate::chaos) struct OwnDisks(Vec<PathBuf>);

impl OwnDisks {
    /// Mounts one at the directory of each node, before any starts.
    pub(in crate::chaos) fn mount(nodes: &NodeProcesses) -> Result<OwnDisks, RunFailure> {
        OwnDisks::mount_with(nodes, |dir| mount(dir, &format!("{ROOMY},mode=700")))
    }

    /// The same for any kind of file system.
    pub(super) fn mount_with(
        nodes: &NodeProcesses,
        mount: impl Fn(&Path) -> Result<(), RunFailure>,
    ) -> Result<OwnDisks, RunFailure> {
        if !rustix::process::geteuid().is_root() {
            return Err(RunFailure::Usage(
                "this fault mounts file systems, which only root can; run this with sudo".into(),
            ));
        }
        let mut disks = OwnDisks(Vec::new());
        for dir in (0..nodes.count()).map(|at| nodes.directory(at)) {
            fs::create_dir_all(&dir).map_err(RunFailure::io(format!("making {}", dir.display())))?;
            mount(&dir)?;
            disks.0.push(dir);
        }
        Ok(disks)
    }
}

impl Drop for OwnDisks {
    fn drop(&mut self) {
        for dir in &self.0 {
            // The nodes may still run. What stays is in the list of mounts.
            let _ = Command::new("umount").arg("--lazy").arg(dir).status();
        }
    }
}

fn mount(dir: &Path, options: &str) -> Result<(), RunFailure> {
    run_quietly(
        "mount",
        &["-t".as_ref(), "tmpfs".as_ref(), "-o".as_ref(), options.as_ref(), "tmpfs".as_ref(), dir.as_ref()],
    )
}

/// Shrinks the disk of a node to what it holds and a little more. With `takes_all`, another file takes that too.
fn fill(nodes: &NodeProcesses, at: usize, takes_all: bool) -> Result<(), RunFailure> {
    let (dir, left) = (nodes.directory(at), if takes_all { LAST_BYTES } else { NEARLY_FULL });
    // It fails if the node has written more than that meanwhile.
    nodes.wait(REPLY, at, "has a disk that does not shrink", || {
        let disk = rustix::fs::statvfs(&dir).ok()?;
        mount(&dir, &format!("remount,size={}", (disk.f_blocks - disk.f_bfree) * disk.f_frsize + left)).ok()
    })?;
    if let Some(mut other) = takes_all.then(|| File::create(dir.join(OTHER_FILE)).ok()).flatten() {
        while other.write_all(&[0; 1 << 16]).is_ok() {}
    }
    Ok(())
}

/// Keeps the disks of the nodes `hit` full for that time.
pub(in crate::chaos) fn run(scene: &mut Scene<'_>, hit: &[usize], length: Duration) -> Result<(), RunFailure> {
    let keys: Vec<String> = (0..KEYS).map(|key| format!("bulk:{key}")).collect();
    let writes: Vec<String> = keys.iter().map(|key| format!("SET {key} {}", "v".repeat(VALUE_BYTES))).collect();
    let through = scene.nodes.live()[0];
    full::write_witnesses(scene.nodes)?;
    writes.chunks(16).try_for_each(|writes| prepare(scene.nodes, through, writes))?;

    hit.iter().try_for_each(|&at| fill(scene.nodes, at, scene.random.random()))?;
    let mut batches = std::iter::repeat_n(writes.chunks(32), PASSES).flatten();
    FullNodes { nodes: hit, resource: FullResource::Disk }.watch(scene, length, |nodes| {
        batches.by_ref().find(|writes| errors(&pipeline(nodes, through, writes)).count() == writes.len());
    });
    full::check_removal(scene, &keys, "bulk:*");

    for dir in hit.iter().map(|&at| scene.nodes.directory(at)) {
        let _ = fs::remove_file(dir.join(OTHER_FILE));
        mount(&dir, &format!("remount,{ROOMY}"))?;
    }
    check_recovery(scene);
    Ok(())
}
