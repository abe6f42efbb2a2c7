//! Cargo chooses the features of each crate by the packages that a command names, and compiles a crate again for each
//! choice. `--workspace` always gives the same choice, but cannot select the unit tests of one library. So
//! `scripts/test` names that library's package, the two programs, and this package, which asks for all other features.

use std::collections::BTreeSet;
use std::process::Command;

/// Each crate that the tests of these packages need, with its features.
fn crates_of(packages: &[&str]) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--frozen", "--color", "never", "--prefix", "none", "--format", "{p} {f}"]);
    let output = tree.args(packages).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn one_package_is_built_with_the_features_of_the_workspace() {
    let all = crates_of(&["--workspace"]);
    let some = crates_of(&["--package=gridkv-features", "--package=gridkv-node", "--package=gridkv-bench"]);
    let others: Vec<_> = some.difference(&all).collect();
    assert!(
        others.is_empty(),
        "these have more features in the workspace; ask for them in tests/features: {others:#?}"
    );
}
