//! How much memory the system has for this process: that of the machine, and the limit of its control group.
//!
//! ```text
//!   /proc/self/cgroup      0::/pods/a/b              the group, as a path in its hierarchy
//!   /proc/self/mountinfo   /pods on /sys/fs/cgroup   where a part of that hierarchy can be seen
//!                          /sys/fs/cgroup/a/b, /sys/fs/cgroup/a, /sys/fs/cgroup: the lowest limit counts
//! ```
//!
//! Only files are read, and each may be absent. Not here: what follows from the numbers (`budget.rs`).

use std::fs;
use std::path::{Component, Path, PathBuf};
use std::sync::LazyLock;

/// The memory that the system has for this process, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SystemMemory {
    /// Memory of the machine; `None` if it is not known.
    pub machine: Option<u64>,
    /// The lowest limit of the process's control group and of those above it, as a container sets one. `None` if no
    /// limit is below the memory of the machine.
    pub group: Option<u64>,
}

/// Version 1 writes "no limit" as a number near 2⁶³.
const UNLIMITED: u64 = 1 << 62;

impl SystemMemory {
    /// Reads the present values from `/proc` and from the control groups, of version 1 or 2.
    pub fn read() -> SystemMemory {
        // A host of containers has thousands of mounts, and `INFO` asks often.
        static MOUNTS: LazyLock<Vec<GroupMount>> =
            LazyLock::new(|| mounts(&read_text(Path::new("/proc/self/mountinfo")).unwrap_or_default()));
        SystemMemory::of(&MOUNTS, &read_text)
    }

    /// The most that the process can get; `None` if it is not known.
    pub fn total(&self) -> Option<u64> {
        self.group.or(self.machine)
    }

    fn of(mounts: &[GroupMount], read: &impl Fn(&Path) -> Option<String>) -> SystemMemory {
        let machine = read(Path::new("/proc/meminfo")).and_then(|text| field(&text, "MemTotal:")).map(|kib| kib << 10);
        let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
        let lowest = |mounts: &[GroupMount]| mounts.iter().filter_map(|mount| mount.limit(&groups, read)).min();
        let usual = [(GroupVersion::One, "/sys/fs/cgroup/memory"), (GroupVersion::Two, "/sys/fs/cgroup")];
        let usual = usual.map(|(version, at)| GroupMount { version, root: "/".into(), at: at.into() });
        let group = lowest(mounts).or_else(|| lowest(&usual));
        // A sandbox may show the limit of its group as the memory of its machine.
        SystemMemory { machine, group: group.filter(|limit| *limit <= machine.unwrap_or(UNLIMITED)) }
    }
}

/// Bytes of this process that the kernel cannot drop and read again from a file; `None` if that is not known.
pub(super) fn own_memory() -> Option<u64> {
    let status = read_text(Path::new("/proc/self/status"))?;
    field(&status, "RssAnon:").or_else(|| field(&status, "VmRSS:")).map(|kib| kib << 10)
}

fn read_text(path: &Path) -> Option<String> {
    fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// The number behind `name`, which begins a line.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GroupVersion {
    One,
    Two,
}

/// A place where control groups with memory limits can be seen.
#[derive(Debug)]
struct GroupMount {
    version: GroupVersion,
    /// The group that is at the top there.
    root: PathBuf,
    at: PathBuf,
}

fn mounts(mountinfo: &str) -> Vec<GroupMount> {
    let path = |text: &str| PathBuf::from(text.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\"));
    let mount = |line: &str| {
        let (place, kind) = line.split_once(" - ")?;
        let version = match kind.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => GroupVersion::Two,
            ["cgroup", _, options, ..] if names_memory(options) => GroupVersion::One,
            _ => return None,
        };
        let mut paths = place.split(' ').skip(3).map(path);
        Some(GroupMount { version, root: paths.next()?, at: paths.next()? })
    };
    mountinfo.lines().filter_map(mount).collect()
}

fn names_memory(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

impl GroupMount {
    /// The lowest limit from the process's group up to the top of this mount; `None` if no file of a limit is there.
    /// `groups` is the text of `/proc/self/cgroup`.
    fn limit(&self, groups: &str, read: &impl Fn(&Path) -> Option<String>) -> Option<u64> {
        let own = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_ours = match self.version {
                GroupVersion::One => names_memory(controllers),
                GroupVersion::Two => controllers.is_empty(),
            };
            is_ours.then_some(Path::new(path))
        })?;
        let below = match own.strip_prefix(&self.root) {
            Ok(below) if below.components().all(|part| part != Component::ParentDir) => below,
            // Mounted outside the process's namespace: the top is above its group, and the way down has no names.
            Err(_) if self.root.ends_with("..") => Path::new(""),
            _ => return None,
        };
        let limits = below.ancestors().flat_map(|group| {
            let text = |file: &str| read(&self.at.join(group).join(file));
            let number = |file: &str| text(file).map(|text| text.trim().parse().unwrap_or(u64::MAX));
            match self.version {
                // The statistics also tell of groups above that cannot be seen.
                GroupVersion::One => [
                    number("memory.limit_in_bytes"),
                    text("memory.stat").and_then(|text| field(&text, "hierarchical_memory_limit ")),
                ],
                // Above `memory.high` a process is not killed, but it nearly stands still.
                GroupVersion::Two => [number("memory.max"), number("memory.high")],
            }
        });
        limits.flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const TWO: &str = "30 24 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate";
    const NO_LIMIT: &str = "9223372036854771712\n";

    /// The limit in MiB on a machine of 4 GiB, with these files below `/sys/fs/cgroup`.
    fn limit(groups: &str, mountinfo: &str, files: &[(&str, &str)]) -> Option<u64> {
        let read = |path: &Path| match path.to_str().unwrap() {
            "/proc/meminfo" => Some("MemTotal:        4194304 kB\nMemFree: 1 kB\n".to_owned()),
            "/proc/self/cgroup" => Some(groups.to_owned()),
            _ => files.iter().find(|(name, _)| Path::new("/sys/fs/cgroup").join(name) == path).map(|f| f.1.to_owned()),
        };
        let memory = SystemMemory::of(&mounts(mountinfo), &read);
        assert_eq!(memory.machine, Some(4096 * MIB));
        assert_eq!(memory.total(), memory.group.or(memory.machine));
        memory.group.map(|bytes| bytes / MIB)
    }

    #[test]
    fn in_version_2_the_lowest_limit_from_the_group_upwards_counts() {
        let (max, high) = ("a/b/memory.max", "a/b/memory.high");
        for (files, expected) in [
            (&[(max, "268435456\n"), (high, "max\n")][..], Some(256)),
            (&[(max, "268435456\n"), (high, "134217728\n")], Some(128)),
            (&[(max, "max\n"), ("a/memory.max", "536870912\n")], Some(512)),
            (&[(max, "536870912\n"), ("a/memory.high", "268435456\n")], Some(256)),
            (&[("a/memory.max", "268435456\n")], Some(256)),
            (&[(max, "max\n"), ("a/c/memory.max", "1048576\n"), ("a/b/c/memory.max", "1048576\n")], None),
            (&[(max, "8589934592\n")], None),
            (&[(max, "")], None),
            (&[], None),
        ] {
            assert_eq!(limit("0::/a/b\n", TWO, files), expected, "{files:?}");
        }
    }

    #[test]
    fn a_container_finds_its_group_with_and_without_a_namespace() {
        let top = [("memory.max", "268435456\n")];
        assert_eq!(limit("0::/\n", TWO, &top), Some(256));
        assert_eq!(limit("0::/init.scope\n", TWO, &top), Some(256));
        assert_eq!(limit("0::/\n", "", &top), Some(256), "the usual place, if the mounts are not known");
        let part = |root: &str| format!("9 8 0:26 {root} /sys/fs/cgroup ro - cgroup2 cgroup rw");
        assert_eq!(limit("0::/pods/a b:c\n", &part("/pods/a\\040b:c"), &top), Some(256));
        assert_eq!(limit("0::/\n", &part("/../.."), &top), Some(256));
        assert_eq!(limit("0::/../other\n", TWO, &top), None, "the process has left that group");
    }

    #[test]
    fn version_1_is_found_beside_version_2_and_tells_of_hidden_groups() {
        let groups = "5:cpu,cpuacct:/\n4:hugetlb,memory:/docker/f0\n0::/\n";
        let hybrid = |root: &str| {
            format!(
                "37 36 0:33 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                 40 36 0:36 {root} /sys/fs/cgroup/m rw - cgroup cgroup rw,hugetlb,memory\n\
                 46 36 0:42 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n"
            )
        };
        let (own, above) = ("m/docker/f0/memory.limit_in_bytes", "m/docker/memory.limit_in_bytes");
        assert_eq!(limit(groups, &hybrid("/"), &[(own, "268435456\n"), (above, NO_LIMIT)]), Some(256));
        assert_eq!(limit(groups, &hybrid("/"), &[(own, NO_LIMIT), (above, "268435456\n")]), Some(256));
        assert_eq!(limit(groups, &hybrid("/"), &[(own, NO_LIMIT)]), None);
        let top = "m/memory.limit_in_bytes";
        assert_eq!(limit(groups, &hybrid("/docker/f0"), &[(top, "268435456\n")]), Some(256));
        assert_eq!(limit(groups, &hybrid("/docker/other"), &[(top, "268435456\n")]), None);
        let stat = ("m/memory.stat", "rss 4096\nhierarchical_memory_limit 134217728\nhierarchical_memsw_limit 1\n");
        assert_eq!(limit(groups, &hybrid("/docker/f0"), &[(top, NO_LIMIT), stat]), Some(128));
    }

    #[test]
    fn a_system_without_these_files_tells_nothing() {
        assert_eq!(SystemMemory::of(&[], &|_| None), SystemMemory::default());
    }
}
