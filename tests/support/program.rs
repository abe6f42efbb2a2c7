//! Finds the program `gridkv-node`, and runs it to its end. `node.rs` has the processes that go on running.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use crate::scratch::target_tmp;
use crate::{PATIENCE, Scratch};

/// The root of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("this package is a folder of the repository")
}

/// The node's binary: `$GRIDKV_NODE` if set, as by `scripts/test`. Otherwise it is built with the profile and the
/// features of `cargo test --workspace`.
pub fn node_binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(given) = std::env::var_os("GRIDKV_NODE") {
            return PathBuf::from(given);
        }
        let test = std::env::current_exe().expect("a running test has a path");
        let profile = test.parent().and_then(Path::parent).expect("tests lie in target/<profile>/deps");
        let mut build = Command::new(env!("CARGO"));
        // Without a test among the targets, cargo would choose other features and compile the same crates again.
        build.args(["build", "--quiet", "--workspace", "--bin", "gridkv-node", "--test", "tidy"]).current_dir(root());
        build.args(cfg!(all(feature = "glommio-ng", not(feature = "glommio"))).then_some("--no-default-features"));
        build.args(cfg!(feature = "glommio-ng").then_some("--features=glommio-ng"));
        // Cargo has set these for the test. A build script that watches them would run again.
        remove_variables(&mut build, &["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"]);
        if profile.ends_with("release") {
            build.arg("--release");
        }
        assert!(build.status().expect("cargo runs").success(), "gridkv-node does not build");
        profile.join("gridkv-node")
    })
}

/// How many CPUs this process may use.
pub fn cpus() -> usize {
    std::thread::available_parallelism().map_or(1, |n| n.get())
}

/// A command line for `gridkv-node` without the GridKV variables of this environment. The node is in memory, unless the
/// arguments name a backend or a file of settings; [`default_command`] leaves that to the node.
pub fn node_command(arguments: &[&str]) -> Command {
    command_of(node_binary(), arguments)
}

/// A command line for a node that gets only these arguments, and runs in this folder.
pub fn default_command(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = node_command(arguments);
    command.env_remove("GRIDKV_BACKEND").current_dir(folder);
    command
}

pub(crate) fn command_of(program: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    remove_variables(&mut command, &["GRIDKV_"]);
    if !arguments.contains(&"--config") {
        command.env("GRIDKV_BACKEND", "memory-sharded");
    }
    command
}

fn remove_variables(command: &mut Command, prefixes: &[&str]) {
    for (name, _) in std::env::vars_os() {
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
}

/// The exit status and output of a node that refused to start.
pub struct Refusal {
    pub status: ExitStatus,
    pub output: String,
}

/// Runs `gridkv-node`, which must end by itself.
pub fn refused(arguments: &[&str]) -> Refusal {
    let (log, path) = log_file();
    let mut child = node_command(arguments)
        .stdout(log.try_clone().expect("a file handle"))
        .stderr(log)
        .spawn()
        .expect("gridkv-node starts");
    let status = wait_for_exit(&mut child, &format!("gridkv-node {arguments:?} ends by itself"));
    Refusal { status, output: std::fs::read_to_string(path).expect("the log can be read") }
}

/// Writes a new cluster secret to the file `secret` of a folder. Returns its path.
pub fn new_secret(folder: &Scratch) -> String {
    let ended = refused(&["secret", "init", &folder.at("secret")]);
    assert!(ended.status.success(), "{}", ended.output);
    folder.at("secret")
}

pub(crate) fn wait_for_exit(child: &mut Child, what: &str) -> ExitStatus {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(status) = child.try_wait().expect("our own child can be waited for") {
            return status;
        }
        if Instant::now() > deadline {
            let _ = child.kill();
            let _ = child.wait();
            panic!("still not so after {PATIENCE:?}: {what}");
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

pub(crate) fn log_file() -> (File, PathBuf) {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let path = target_tmp().join(format!("node-{}-{count}.log", std::process::id()));
    (File::create(&path).expect("a log file in target/tmp"), path)
}
