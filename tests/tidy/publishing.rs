//! Checks the facts that a release publishes about itself: its version, its features, and no address of a repository.

use std::fs;

use crate::code::{complain, files, read, root};

/// The release that `tests/releases/promised/` records.
const LAST_RELEASE: &str = "0.1.2";

fn text_of(file: &str) -> String {
    read(&root().join(file))
}

/// The rest of the first line that begins with `start`, without quotes.
fn value<'a>(text: &'a str, start: &str) -> &'a str {
    let rest = text.lines().find_map(|line| line.strip_prefix(start));
    rest.unwrap_or_else(|| panic!("no line begins with {start:?}")).trim_matches('"')
}

/// The lines of a manifest's table.
fn table<'a>(manifest: &'a str, heading: &str) -> Vec<&'a str> {
    manifest.lines().skip_while(|line| *line != heading).skip(1).take_while(|line| !line.starts_with('[')).collect()
}

/// Apt upgrades only to a higher version.
#[test]
fn the_version_rises_with_each_release() {
    let manifest = text_of("Cargo.toml");
    let numbers = |version: &str| -> Vec<u32> {
        let parts = version.split('-').take(1).flat_map(|numbers| numbers.split('.'));
        parts.map(|part| part.parse().unwrap_or_else(|_| panic!("{version} is no version"))).collect()
    };
    let version = value(&manifest, "version = ");
    assert!(numbers(version) > numbers(LAST_RELEASE), "raise the version of Cargo.toml: {LAST_RELEASE} is released");
}

#[test]
fn the_chart_and_both_lock_files_have_the_version_of_the_workspace() {
    let manifest = text_of("Cargo.toml");
    let version = value(&manifest, "version = ");
    for key in ["version: ", "appVersion: "] {
        assert_eq!(value(&text_of("deploy/chart/Chart.yaml"), key), version, "{key}in deploy/chart/Chart.yaml");
    }
    for file in ["Cargo.lock", "tests/fuzz/Cargo.lock"] {
        for package in text_of(file).split("[[package]]").skip(1).filter(|package| !package.contains("\nsource = ")) {
            let (name, found) = (value(package, "name = "), value(package, "version = "));
            // Cargo gives 0.0.0 to a package without a version, which cannot be published.
            assert!(found == version || found == "0.0.0", "{name} has the version {found} in {file}");
        }
    }
}

#[test]
fn the_published_documentation_has_every_feature() {
    let mut missing = Vec::new();
    for folder in [".", "cluster", "engine", "engine/lua", "engine/search", "net", "tests/judge"] {
        let manifest = text_of(&format!("{folder}/Cargo.toml"));
        let built = table(&manifest, "[package.metadata.docs.rs]").concat();
        let lines = table(&manifest, "[features]").into_iter().filter(|line| !line.starts_with('#'));
        for (feature, _) in lines.filter_map(|line| line.split_once(" = ")) {
            if folder == "." && feature != "default" && !text_of("src/lib.rs").contains(&format!("//! | `{feature}`")) {
                missing.push(format!("{feature} in the table of src/lib.rs"));
            }
            // `glommio-ng` has the items of `glommio`. The last three are for tests.
            let is_left_out = ["default", "glommio", "fault-injection", "planted", "testing"].contains(&feature);
            if !is_left_out && !built.contains(&format!("\"{feature}\"")) {
                missing.push(format!("{feature} in [package.metadata.docs.rs] of {folder}/Cargo.toml"));
            }
        }
    }
    complain("these features are missing", &missing);
}

/// Anybody could register such an address, and users would then trust a stranger.
#[test]
fn no_file_names_an_account_or_a_domain_of_the_project() {
    let accounts = ["github.com", "gitlab.com", "ghcr.io", "docker.io", "quay.io"].map(|host| format!("{host}/gridkv"));
    let domains = ["com", "dev", "io", "net", "org"].into_iter();
    let domains = domains.flat_map(|end| ["//", "www.", "@"].map(|start| format!("{start}gridkv.{end}")));
    let addresses: Vec<String> = domains.chain(accounts).collect();
    let mut found = Vec::new();
    for path in files(root()) {
        let Ok(text) = fs::read_to_string(root().join(&path)) else { continue };
        for line in text.lines().filter(|line| line.contains("gridkv")) {
            let named = addresses.iter().filter(|address| line.contains(*address));
            found.extend(named.map(|address| format!("{}: {address}", path.display())));
        }
    }
    complain("give the address to `scripts/release --repository` instead", &found);
}
