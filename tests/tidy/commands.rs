//! Checks that commands use only a narrow part of the store, and that its owners never use the store.
//!
//! It also checks that commands are known by their rows, and not by lists of their names.
//!
//! The compiler cannot check the first: a release has promised the public field `CommandContext::store` with its type.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::code::{complain, read, root, rust_files};

/// What a command may call on its store. Replay, snapshots, attempts and settings are for the code that runs commands.
const FOR_COMMANDS: [(&str, &str); 8] = [
    ("where a key is", "keyspace locate owned together entries.owns"),
    (
        "reads",
        "allows_collections bring collection count describe exists find get kind_of note_read_of peek peek_string \
         read_at scan string_len type_of value version entries.has_large_collections entries.is_cold \
         entries.large_len entries.raw_collection",
    ),
    (
        "writes",
        "clear delete draft_of edit edit_parts expire_before_write install install_all install_mirrored install_on \
         mirror new_draft open_collection rename rename_collection set set_expiry write_collection",
    ),
    (
        "room for a write or a result",
        "admit_growth foresee foresee_all logged_bytes result_room room_for_edits room_for_items budget.admit_deadline \
         budget.check_write budget.grant_rest budget.longest_value entries.free_dropped_trees",
    ),
    (
        "long commands, and events",
        "add_event dry_run due_changes is_preparing mirroring prepare request_name take_prepared \
         forget_prepared observers.event_mark observers.announce observers.notes_events \
         observers.remove_events_since observers.swap_announced",
    ),
    (
        "long strings",
        "copy_of has_long_strings has_undo logs_of prepare_copies ready_memory reserve_request string_in_memory \
         write_at entries.copied_ahead",
    ),
    ("the entries that wake readers", "arrival_since deliver_arrival expect_arrival note_arrival"),
    ("facts about keys, and chance", "config heat budget.draw entries.tree_bytes entries.uses"),
];
const OWNERS: [&str; 5] = ["entries", "budget", "recorder", "tiers", "observers"];

/// The code of the product at or below these paths, without comments and tests.
fn code_of(paths: &[&str]) -> Vec<(PathBuf, String)> {
    let is_product = |path: &PathBuf| !path.to_string_lossy().contains("test");
    let is_asked = |path: &PathBuf| paths.iter().any(|below| path.starts_with(below));
    let code = |path: PathBuf| {
        let text = read(&root().join(&path));
        let product = text.split("#[cfg(test)]\nmod tests {").next().expect("a split has a first part");
        let product = product.replace("#[cfg(doc)]\n", "// ");
        (path, product.lines().map(str::trim).filter(|line| !line.starts_with("//")).collect::<Vec<_>>().join(" "))
    };
    rust_files().into_iter().filter(is_asked).filter(is_product).map(code).collect()
}

/// The method whose call `code` begins with, and the code behind its opening bracket.
fn first_call(code: &str) -> Option<(&str, &str)> {
    let (name, rest) = code.trim_start().strip_prefix('.')?.split_once('(')?;
    name.chars().all(|c| c.is_alphanumeric() || c == '_').then_some((name, rest))
}

#[test]
fn commands_only_read_and_write_keys_of_their_store() {
    let allowed: BTreeSet<&str> = FOR_COMMANDS.iter().flat_map(|(_, names)| names.split_whitespace()).collect();
    let (mut called, mut wrong) = (BTreeSet::new(), Vec::new());
    for (path, code) in code_of(&["engine/src/command", "engine/src/types"]) {
        // Calls are found by the name `store`, so no store may have another.
        for (name, rest) in code.match_indices(": &").map(|(at, _)| (&code[..at], &code[at + 3..])) {
            let kind = rest.split([' ', ',', ')', '|']).find(|word| *word != "mut" && !word.starts_with('\''));
            if kind == Some("Store") && !name.ends_with("store") {
                wrong.push(format!("{}: a store with another name than `store`", path.display()));
            }
        }
        for (name, rest) in code.split("store").skip(1).filter_map(first_call) {
            let owner = name.trim_end_matches("_mut");
            let name = match rest.strip_prefix(')').and_then(first_call) {
                Some((method, _)) if OWNERS.contains(&owner) => format!("{owner}.{method}"),
                _ => name.to_owned(),
            };
            if !allowed.contains(name.as_str()) {
                wrong.push(format!("{}: {name}", path.display()));
            }
            called.insert(name);
        }
    }
    complain("commands use more of the store than `FOR_COMMANDS` allows", &wrong);
    let unused: Vec<String> = allowed.into_iter().filter(|name| !called.contains(*name)).map(str::to_owned).collect();
    complain("no command calls these: take them off the list", &unused);
}

#[test]
fn the_owners_of_the_state_of_a_store_never_see_the_store() {
    let paths =
        ["entries", "budget", "recorder", "tiers.rs", "observers"].map(|name| format!("engine/src/store/{name}"));
    let code = code_of(&paths.each_ref().map(String::as_str));
    assert!(paths.iter().all(|owner| code.iter().any(|(path, _)| path.starts_with(owner))), "an owner has moved");
    let names_store = |code: &str| code.split(|c: char| !c.is_alphanumeric()).any(|word| word == "Store");
    let wrong: Vec<String> =
        code.iter().filter(|(_, code)| names_store(code)).map(|(path, _)| path.display().to_string()).collect();
    complain("pass the owners that these files need, not the store", &wrong);
}

/// The files that may tell more than two commands on keys apart by their names. This list may only shrink.
const NAME_LISTS: [(&str, &str); 2] = [
    ("engine/src/command/movable.rs", "Redis has several wordings for a wrong number of keys"),
    ("src/commands/functions/mod.rs", "these are words of FUNCTION"),
];

#[test]
fn no_code_keeps_a_list_of_the_commands_on_keys() {
    let product = code_of(&["src", "engine/src", "net/src", "cluster/src", "bin/src", "engine/lua/src"]);
    let tables = product.iter().filter(|(_, code)| code.contains("commands! {"));
    let rows: String = tables.map(|(path, _)| read(&root().join(path))).collect();
    let on_keys = rows.lines().filter(|row| row.contains(", Some(") && !row.contains("(0 0 0)"));
    let names: BTreeSet<&str> = on_keys.filter_map(|row| row.split('"').nth(1)).collect();
    assert!(names.len() > 200, "the rows have moved");
    let mut wrong = Vec::new();
    for (path, code) in &product {
        let pieces = Vec::from_iter(code.split('"'));
        let is_test_of_name = |around: &&[&str]| {
            let (before, behind) = (around[0].trim_end_matches('b'), around[2]);
            let is_compared = ["== ", "!= ", "| ", "name, "].iter().any(|sign| before.ends_with(sign));
            is_compared
                || [" =>", " | ", " if ", ", _)", ", [", "].contains", "].iter"]
                    .iter()
                    .any(|sign| behind.starts_with(sign))
        };
        let listed: BTreeSet<&str> = pieces.windows(3).filter(is_test_of_name).map(|around| around[1]).collect();
        let listed = Vec::from_iter(listed.intersection(&names));
        // An array whose last name is compared counts whole.
        let has_array = pieces
            .windows(5)
            .any(|it| it[1] == ", " && it[3] == ", " && listed.contains(&&it[4]) && names.contains(it[0]));
        if (listed.len() > 2 || has_array) != NAME_LISTS.iter().any(|(known, _)| path.ends_with(known)) {
            wrong.push(format!("{}: {listed:?}", path.display()));
        }
    }
    complain("give these rows a property or a function, or take the file off `NAME_LISTS`", &wrong);
}
