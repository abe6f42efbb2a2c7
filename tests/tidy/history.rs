//! Today's code describes today's product. Only folders named `migrations` name a release or an old cluster version.

use std::fs;
use std::path::Path;

use crate::code::{complain, read, root, rust_files};

/// The folders of the product.
const PRODUCT: [&str; 5] = ["src", "engine", "net", "cluster", "bin"];
/// The oldest cluster version that the program speaks.
const OLDEST_VERSION: u32 = 10;
/// Its versions are those of the files of Redis.
const RDB: &str = "engine/src/rdb";

fn is_todays_product(path: &Path) -> bool {
    let is_apart = |name: &str| ["migrations", "tests", "tests.rs"].contains(&name) || name.ends_with("_tests.rs");
    PRODUCT.iter().any(|folder| path.starts_with(folder)) && !path.iter().any(|name| is_apart(&name.to_string_lossy()))
}

/// Whether a line has the commit of one of these releases, or a version `0.1.N`.
fn names_release(line: &str, releases: &[String]) -> bool {
    let mut words = line.split(|c: char| !c.is_ascii_alphanumeric() && c != '.').map(|word| word.trim_matches('.'));
    let is_number = |word: &str| word.strip_prefix("0.1.").is_some_and(|rest| rest.parse::<u8>().is_ok());
    words.any(|word| is_number(word) || releases.iter().any(|release| !release.contains('.') && word == release))
}

/// Whether a line names a cluster version below the oldest, in words or in code. The first one was 6.
fn names_old_version(line: &str) -> bool {
    // A constant names one, and a variant with its number does not.
    let line = line.to_lowercase().replace(": u16 =", "").replace(" = ", " is ");
    let words = line.split(|c: char| !c.is_ascii_alphanumeric() && !".[".contains(c));
    let words = Vec::from_iter(words.map(|word| word.trim_matches('.')).filter(|word| !word.is_empty()));
    words.array_windows().any(|[name, number]| {
        name.trim_end_matches('s').ends_with("version")
            && number.parse().is_ok_and(|it| (6..OLDEST_VERSION).contains(&it))
    })
}

#[test]
fn only_migrations_name_a_release_or_an_old_cluster_version() {
    let recorded = fs::read_dir(root().join("tests/releases/stored")).expect("the recordings are there");
    let releases = Vec::from_iter(recorded.map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned()));
    let mut found = Vec::new();
    let has_digit = |line: &str| line.bytes().any(|byte| byte.is_ascii_digit());
    for path in rust_files().into_iter().filter(|path| is_todays_product(path)) {
        let text = read(&root().join(&path));
        let code = text.split("#[cfg(test)]\nmod tests {").next().expect("a split has a first part");
        for (number, line) in code.lines().enumerate().filter(|(_, line)| has_digit(line)) {
            if names_release(line, &releases) || names_old_version(line) && !path.starts_with(RDB) {
                found.push(format!("{}:{}: {}", path.display(), number + 1, line.trim()));
            }
        }
    }
    complain("move what reads old data to a folder `migrations`, and describe the rest as it is today", &found);
}

#[test]
fn the_rule_knows_a_release_and_a_version_from_other_numbers() {
    let releases = ["a327891".to_owned(), "0.2.0".to_owned()];
    for (line, is_old) in [
        ("/// Nodes before 0.1.2 do not tell.", true),
        ("// As in `a327891`.", true),
        ("/// From cluster version 9 on.", true),
        ("pub const LOG_VERSION: u16 = 7;", true),
        ("if map.version >= 8 {", true),
        ("/// From cluster version 10 on, and in 0.2.0.", false),
        ("connect(\"10.1.2.3\", \"127.0.1.2\")", false),
        ("Version = 7,", false),
        ("with_version([7, 4, 0])", false),
        ("/// Redis has it from version 7.4 on.", false),
    ] {
        assert_eq!(names_release(line, &releases) || names_old_version(line), is_old, "{line}");
    }
}
