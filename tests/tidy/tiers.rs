//! Keeps the lists of `.config/nextest.toml` true. Nextest itself accepts a name that no test has.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::code::{complain, files, read, root};

/// The tests of a file, and whether each is ignored.
fn tests_in(path: &Path) -> Vec<(String, bool)> {
    let test = |rest: &str| {
        let (attributes, rest) = rest.split_once("fn ")?;
        Some((rest.split_once('(')?.0.to_owned(), attributes.contains("#[ignore")))
    };
    read(&root().join(path)).split("#[test]").skip(1).filter_map(test).collect()
}

fn rust_files(folders: &[&str]) -> Vec<PathBuf> {
    let all = folders.iter().flat_map(|folder| files(&root().join(folder)));
    all.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

fn configuration() -> String {
    read(&root().join(".config/nextest.toml"))
}

/// The functions that the filters in this text name.
fn named(text: &str) -> BTreeSet<String> {
    text.split("test(=").skip(1).filter_map(|rest| Some(rest.split(')').next()?.rsplit(':').next()?.into())).collect()
}

#[test]
fn each_listed_test_exists() {
    let all = rust_files(&["src", "engine", "net", "cluster", "bin", "bench", "examples", "tests"]);
    let tests: BTreeSet<String> = all.iter().flat_map(|path| tests_in(path)).map(|(name, _)| name).collect();
    let gone: Vec<String> = named(&configuration()).difference(&tests).cloned().collect();
    complain(".config/nextest.toml names tests that do not exist", &gone);
}

/// A file is excused if each of its tests needs something or runs alone. So each has a test in real time.
#[test]
fn the_first_tier_has_a_test_of_each_file_that_starts_nodes() {
    let configuration = configuration();
    let (alone, rest) = configuration.split_once("test-group = ").expect("groups follow the tests that run alone");
    let (_, first) = rest.split_once("[profile.quick]").expect("the profile of the first tier");
    let (alone, first) = (named(alone), named(first));
    let is_left_out = |path: &&PathBuf| {
        let mut tests = tests_in(path);
        tests.retain(|(_, is_ignored)| !is_ignored);
        tests.iter().any(|(name, _)| !alone.contains(name)) && tests.iter().all(|(name, _)| !first.contains(name))
    };
    let all = rust_files(&["tests/standalone", "tests/clustered", "tests/limits", "tests/library"]);
    let left_out: Vec<String> = all.iter().filter(is_left_out).map(|path| path.display().to_string()).collect();
    complain("add a short test of each of these files to the profile `quick` in .config/nextest.toml", &left_out);
}
