//! The version and the commit that a program names. The real `bin/build.rs` runs here in a tiny workspace.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::{env, fs};

use crate::support::{Node, Scratch, node_command, root};

#[test]
fn the_flag_the_first_line_of_the_log_and_info_name_the_same_build() {
    let printed = text(node_command(&["--version"]).output().unwrap());
    let words: Vec<&str> = printed.split(' ').collect();
    assert_eq!(words[0], "gridkv-node");
    let commit = words.get(2).map_or("00000000", |word| word.trim_matches(['(', ')']));

    // The variable belongs to the build. A node neither takes it nor warns of it.
    let mut node = Node::begin_in(&[("GRIDKV_COMMIT", "0123abcd")], &[]);
    node.until_ready();
    let log = node.output();
    assert!(log.lines().next().unwrap().contains(&format!("{printed} starts")), "{log}");
    assert!(!log.contains("GRIDKV_COMMIT"), "{log}");
    let info = String::from_utf8(node.connect().call(&["INFO", "server"]).bytes().to_vec()).unwrap();
    for field in [
        format!("gridkv_version:{}", words[1]),
        format!("redis_git_sha1:{}", commit.trim_end_matches("-dirty")),
        format!("redis_git_dirty:{}", u8::from(commit.ends_with("-dirty"))),
    ] {
        assert!(info.lines().any(|line| line == field), "{field} is missing in {info}");
    }
}

#[test]
fn a_build_follows_its_clone_and_a_commit_compiles_only_the_program() {
    let scratch = Scratch::new("commit-of-clone");
    let clone = workspace(scratch.join("clone"));
    let first = commit(&clone);
    assert_eq!(build(&clone), format!("0.1.7 ({first}), compiled: gridkv program"));
    fs::write(clone.join("README.md"), "no source").unwrap();
    git(&clone, "add README.md");
    git(&clone, "branch other");
    assert_eq!(build(&clone), format!("0.1.7 ({first}), compiled:"));

    fs::write(clone.join("src/lib.rs"), "pub struct Changed;").unwrap();
    assert_eq!(build(&clone), format!("0.1.7 ({first}-dirty), compiled: gridkv program"));
    let follows_a_commit = |folder: &Path| {
        let next = commit(folder);
        assert_eq!(build(folder), format!("0.1.7 ({next}), compiled: program"));
        assert_eq!(build(folder), format!("0.1.7 ({next}), compiled:"));
    };
    follows_a_commit(&clone);
    for (change, folder) in
        [("pack-refs --all", "clone"), ("checkout --detach", "clone"), ("worktree add ../linked other", "linked")]
    {
        let folder = scratch.join(folder);
        git(&clone, change);
        build(&folder);
        assert!(build(&folder).ends_with("compiled:"), "after {change}");
        follows_a_commit(&folder);
    }
}

#[test]
fn a_vendored_copy_names_only_a_commit_that_is_given() {
    let application = Scratch::new("commit-of-copy");
    let copy = workspace(application.join("vendored"));
    commit(&application);
    assert_eq!(build(&copy), "0.1.7, compiled: gridkv program");
    commit(&application);
    assert_eq!(build(&copy), "0.1.7, compiled:");

    let given = |hash: &str| cargo(&copy, "run").env("GRIDKV_COMMIT", hash).output().unwrap();
    assert_eq!(text(given("0123ABCDEF456789")), "0.1.7 (0123abcd)");
    assert_eq!(text(given("")), "0.1.7");
    for wrong in ["v0.1.7-final", "abc"] {
        let output = given(wrong);
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("hexadecimal digits"));
    }
}

#[test]
fn a_published_crate_names_the_commit_from_which_it_was_packed() {
    let scratch = Scratch::new("commit-of-crate");
    let clone = workspace(scratch.join("clone"));
    // No registry has the library.
    fs::write(clone.join("bin/Cargo.toml"), manifest("program")).unwrap();
    let packed = commit(&clone);
    text(cargo(&clone, "package --no-verify").output().unwrap());
    text(command(&scratch, "tar", "-xf clone/target/package/program-0.1.7.crate").output().unwrap());
    let unpacked = scratch.join("program-0.1.7");
    // Otherwise cargo would take it for a part of the workspace around the scratch folder.
    fs::write(unpacked.join("Cargo.toml"), manifest("program") + "[workspace]").unwrap();
    assert_eq!(build(&unpacked), format!("0.1.7 ({packed}), compiled: program"));
}

fn manifest(name: &str) -> String {
    format!("[package]\nname = \"{name}\"\nversion = \"0.1.7\"\nedition = \"2024\"\n")
}

/// Writes an empty library `gridkv`, and a program that prints its version.
fn workspace(folder: PathBuf) -> PathBuf {
    for (name, content) in [
        (".gitignore", "target\nCargo.lock\n".to_owned()),
        ("Cargo.toml", manifest("gridkv") + "[workspace]\nmembers = [\"bin\"]\n"),
        ("src/lib.rs", String::new()),
        ("bin/Cargo.toml", manifest("program") + "[dependencies]\ngridkv.path = \"..\"\n"),
        ("bin/build.rs", fs::read_to_string(root().join("bin/build.rs")).unwrap()),
        ("bin/src/main.rs", "fn main() { print!(env!(\"BUILD_VERSION\")) }".to_owned()),
    ] {
        fs::create_dir_all(folder.join(name).parent().unwrap()).unwrap();
        fs::write(folder.join(name), content).unwrap();
    }
    folder
}

/// Commits all files of the folder, and returns the short hash.
fn commit(folder: &Path) -> String {
    if !folder.join(".git").exists() {
        git(folder, "init");
    }
    git(folder, "add --all");
    git(folder, "-c user.name=Ann -c user.email=ann@example.org commit --allow-empty --message next");
    git(folder, "rev-parse HEAD")[..8].to_owned()
}

/// The output of the program, and the packages that cargo compiled for it.
fn build(folder: &Path) -> String {
    let output = cargo(folder, "run").output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr).into_owned();
    let compiled = [" gridkv", " program"].into_iter().filter(|name| log.contains(&format!("Compiling{name} ")));
    format!("{}, compiled:{}", text(output), compiled.collect::<String>())
}

fn cargo(folder: &Path, words: &str) -> Command {
    command(folder, env!("CARGO"), &format!("{words} --package program --offline --color never --target-dir target"))
}

fn git(folder: &Path, words: &str) -> String {
    text(command(folder, "git", words).output().unwrap())
}

/// A command without the user's settings for git, and without those of the build that runs this test.
fn command(folder: &Path, program: &str, words: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        if ["GIT_", "GRIDKV_", "CARGO_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    // A home of its own, so that cargo waits for the lock of no other build.
    command.env("CARGO_HOME", folder.join("target/home"));
    command.envs([("GIT_CONFIG_GLOBAL", "/dev/null"), ("GIT_CONFIG_NOSYSTEM", "1")]);
    command.current_dir(folder).args(words.split(' '));
    command
}

fn text(output: Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}
