//! A folder for the files of one test.

use std::ffi::OsStr;
use std::fs;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// The folder `target/tmp`. Cargo does not tell a library where that is.
pub(crate) fn target_tmp() -> PathBuf {
    let test = std::env::current_exe().expect("a running test has a path");
    let tmp = test.ancestors().nth(3).expect("tests lie in target/<profile>/deps").join("tmp");
    fs::create_dir_all(&tmp).expect("target/tmp can be made");
    tmp
}

/// An empty folder that no other test has. It is removed when it is dropped, unless its test has failed.
pub struct Scratch(PathBuf);

impl Scratch {
    /// In `target/tmp`; that of a unit test is public. The name helps to find it.
    pub fn new(name: &str) -> Scratch {
        if cfg!(test) { Scratch::public(name) } else { Scratch::below(&target_tmp(), name) }
    }

    /// Where every user can reach it, and with a short path.
    pub fn public(name: &str) -> Scratch {
        Scratch::below(&std::env::temp_dir(), &format!("gridkv-{name}"))
    }

    fn below(parent: &Path, name: &str) -> Scratch {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let path = parent.join(format!("{name}-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed)));
        // A failed test of a process with the same number may have left it.
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).expect("a folder for the test");
        Scratch(path.canonicalize().expect("it was made"))
    }

    /// Its path, for a command line.
    pub fn path(&self) -> &str {
        self.0.to_str().expect("a path that can be printed")
    }

    /// The path of something in it, for a command line.
    pub fn at(&self, name: &str) -> String {
        format!("{}/{name}", self.path())
    }

    /// Writes a file of these parts.
    pub fn file(&self, name: &str, parts: &[&[u8]]) -> PathBuf {
        fs::write(self.join(name), parts.concat()).expect("a file for the test");
        self.join(name)
    }
}

impl Deref for Scratch {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

impl AsRef<Path> for Scratch {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl AsRef<OsStr> for Scratch {
    fn as_ref(&self) -> &OsStr {
        self.0.as_os_str()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}
