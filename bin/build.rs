//! Finds the commit from which `gridkv-node` or `gridkv-bench` is built. `bench/build.rs` is a link to this file.
//!
//! The first of these sources that exists decides:
//!
//! 1. the variable `GRIDKV_COMMIT`: a hash, or empty for no commit;
//! 2. the file that cargo puts into a published crate;
//! 3. git, if the repository is GridKV's own. A program that vendors GridKV has other commits.
//!
//! The program gets `BUILD_COMMIT`, which is `0123abcd`, `0123abcd-dirty` or empty, and `BUILD_VERSION`, such as
//! `1.2.3 (0123abcd)`. The libraries have no such script, so a new commit compiles only the two programs again.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// As many as Redis shows in `redis_git_sha1`.
const DIGITS: usize = 8;
/// An uncommitted change in these makes a build dirty. Cargo watches them, so tests and pages are left out.
const SOURCES: [&str; 3] = ["src", "Cargo.toml", "Cargo.lock"];
/// The packages of a program, from its own folder.
const PACKAGES: [&str; 8] =
    [".", "..", "../cluster", "../engine", "../engine/lua", "../engine/search", "../net", "../tests/judge"];

fn main() {
    println!("cargo::rerun-if-env-changed=GRIDKV_COMMIT");
    let commit = if let Some(given) = env::var_os("GRIDKV_COMMIT") {
        let commit = given.to_str().and_then(|hash| name_of(hash, false));
        if commit.is_none() && !given.is_empty() {
            println!("cargo::error=GRIDKV_COMMIT is {given:?}: give 7 to 64 hexadecimal digits, or leave it empty");
        }
        commit
    } else if let Ok(json) = fs::read_to_string(".cargo_vcs_info.json") {
        commit_of_crate(&json)
    } else {
        commit_of_clone()
    };
    let suffix = commit.as_ref().map(|commit| format!(" ({commit})")).unwrap_or_default();
    println!("cargo::rustc-env=BUILD_VERSION={}{suffix}", env!("CARGO_PKG_VERSION"));
    println!("cargo::rustc-env=BUILD_COMMIT={}", commit.unwrap_or_default());
}

fn name_of(hash: &str, is_dirty: bool) -> Option<String> {
    let is_hash = (7..=64).contains(&hash.len()) && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash.then(|| format!("{hash:.DIGITS$}{}", if is_dirty { "-dirty" } else { "" }).to_ascii_lowercase())
}

/// Cargo writes this small file, so a JSON library would only make the build longer.
fn commit_of_crate(json: &str) -> Option<String> {
    let json: String = json.split_whitespace().collect();
    let field = |name: &str| json.split_once(&format!("\"{name}\":\""))?.1.split('"').next();
    if !matches!(field("path_in_vcs")?, "bin" | "bench") {
        return None;
    }
    name_of(field("sha1")?, json.contains("\"dirty\":true"))
}

fn commit_of_clone() -> Option<String> {
    let is_in_workspace = fs::read_to_string("../Cargo.toml").ok()?.lines().any(|line| line == "name = \"gridkv\"");
    if !is_in_workspace || git(&["rev-parse", "--show-cdup"])? != "../" {
        return None;
    }
    watch_head()?;
    let sources = PACKAGES.iter().flat_map(|package| SOURCES.map(|source| format!("{package}/{source}")));
    let sources: Vec<String> = sources.collect();
    let mut status = vec!["status", "--porcelain", "--untracked-files=no", "--"];
    for source in &sources {
        watch(Path::new(source));
        status.push(source);
    }
    name_of(&git(&["rev-parse", "HEAD"])?, !git(&status)?.is_empty())
}

/// Watches the files that change with the commit. The index is not among them: even `git status` writes it.
fn watch_head() -> Option<()> {
    let place_of = |name: &str| git(&["rev-parse", "--git-path", name]);
    watch(Path::new(&place_of("HEAD")?));
    watch(Path::new(&place_of("reftable")?));
    if let Some(branch) = git(&["symbolic-ref", "--quiet", "HEAD"]) {
        // A packed branch has no file until its next commit, which then changes the folder.
        watch(Path::new(&place_of(&branch)?).ancestors().find(|path| path.exists())?);
    }
    Some(())
}

fn watch(path: &Path) {
    // For cargo, a missing file has changed before every build.
    if path.exists() {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}

fn git(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    // In a hook of git, these may name another repository.
    for variable in ["GIT_DIR", "GIT_COMMON_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
        command.env_remove(variable);
    }
    let output = command.arg("--no-optional-locks").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}
