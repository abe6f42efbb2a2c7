//! Checks the documentation and code rules: the code map, module heads, names, line widths, where `unsafe` is.
//!
//! Documentation becomes wrong if no machine checks it. These tests use only the files in the repository, so they
//! need neither git nor a build. The node's own tests check `docs/CONFIGURATION.md`, and `pages.rs` the links.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Folders with Rust source.
const SOURCE: [&str; 8] = ["src", "engine", "net", "cluster", "bin", "bench", "examples", "tests"];
/// Folders that are never read.
const NOT_OURS: [&str; 6] = ["target", "node_modules", ".git", ".venv", "corpus", "artifacts"];

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this package is tests/tidy")
}

pub(crate) fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// All files below a folder, as paths from the root of the repository.
pub(crate) fn files(below: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![below.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display())) {
            let path = entry.expect("a folder can be listed").path();
            let name = path.file_name().expect("an entry has a name").to_string_lossy().into_owned();
            if NOT_OURS.contains(&name.as_str()) {
                continue;
            }
            if path.is_dir() {
                folders.push(path);
            } else {
                found.push(path.strip_prefix(root()).expect("below the root").to_path_buf());
            }
        }
    }
    found.sort();
    found
}

pub(crate) fn rust_files() -> Vec<PathBuf> {
    let all = SOURCE.iter().flat_map(|folder| files(&root().join(folder)));
    // Its folders are records of releases.
    let is_record = |path: &Path| path.strip_prefix("tests/releases").is_ok_and(|rest| rest.components().count() > 1);
    all.filter(|path| path.extension().is_some_and(|extension| extension == "rs") && !is_record(path)).collect()
}

fn documents() -> Vec<PathBuf> {
    files(root()).into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "md")).collect()
}

/// The part of a document below a heading, up to the next heading of the same kind.
fn section(text: &str, heading: &str) -> String {
    let start = text.find(heading).unwrap_or_else(|| panic!("no {heading:?}")) + heading.len();
    let rest = &text[start..];
    rest[..rest.find("\n## ").unwrap_or(rest.len())].to_owned()
}

/// Everything between backticks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

pub(crate) fn complain(what: &str, found: &[String]) {
    assert!(found.is_empty(), "{what}:\n  {}", found.join("\n  "));
}

#[test]
fn the_code_map_names_every_folder_and_nothing_else() {
    let map = section(&read(&root().join("docs/internals/ARCHITECTURE.md")), "## Code map");
    let named: BTreeSet<&str> = quoted(&map).filter(|word| word.contains('/')).collect();

    let gone: Vec<String> =
        named.iter().filter(|name| !root().join(name).exists()).map(|name| (*name).to_owned()).collect();
    complain("docs/internals/ARCHITECTURE.md maps what does not exist", &gone);

    // The map must name the `src/` of each crate and the folders directly in it; of other code, the top folder.
    let folder_of = |path: &PathBuf| {
        let folders: Vec<_> = path.parent().expect("a file lies in a folder").iter().collect();
        let depth = folders.iter().position(|name| *name == "src").map_or(1, |at| at + 2);
        folders.iter().take(depth).map(|name| format!("{}/", name.display())).collect::<String>()
    };
    let folders: BTreeSet<String> = rust_files().iter().map(folder_of).collect();
    let missing: Vec<String> = folders.into_iter().filter(|folder| !named.contains(folder.as_str())).collect();
    complain("docs/internals/ARCHITECTURE.md does not map", &missing);
}

/// The code map lists the folders of `src/` from the top down; each imports only from those below it. The drawing shows
/// from which.
#[test]
fn folders_of_src_import_only_from_those_below() {
    let map = section(&read(&root().join("docs/internals/ARCHITECTURE.md")), "### `src/`");
    let map = &map[..map.find("\n### ").unwrap_or(map.len())];
    let rows = map.lines().filter_map(|line| line.strip_prefix("| `src/")?.split('`').next());
    let layers: Vec<&str> = rows.filter_map(|row| row.strip_suffix('/').or(row.strip_suffix(".rs"))).collect();
    let rank = |name: &str| layers.iter().position(|layer| *layer == name);
    // A name exported at the crate's root belongs to the folder that defines it.
    let front = read(&root().join("src/lib.rs"));
    let shown: Vec<(&str, &str)> = front
        .lines()
        .filter_map(|line| line.strip_prefix("pub use ")?.split_once("::"))
        .flat_map(|(layer, names)| names.split(|c: char| !c.is_alphanumeric()).map(move |name| (name, layer)))
        .collect();

    let (mut upward, mut imports) = (Vec::new(), BTreeSet::new());
    for path in files(&root().join("src")) {
        let Some(own) = path.components().nth(1).and_then(|part| part.as_os_str().to_str()) else { continue };
        let own = own.trim_end_matches(".rs");
        let Some(own_rank) = rank(own).filter(|_| own != "lib") else { continue };
        let text = read(&root().join(&path));
        let code = text.split("#[cfg(test)]").next().expect("a split has a first part");
        for (number, line) in code.lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with("//")) {
            for rest in line.split("crate::").skip(1) {
                let names = rest.strip_prefix('{').map_or(rest, |list| list.split('}').next().unwrap_or(list));
                let one = !rest.starts_with('{');
                let names =
                    names.split(|c: char| !c.is_alphanumeric() && c != '_').take(if one { 1 } else { usize::MAX });
                for name in names.filter(|name| !name.is_empty()) {
                    let layer = shown.iter().find(|(shown, _)| *shown == name).map_or(name, |(_, layer)| *layer);
                    imports.extend(rank(layer).map(|rank| (own_rank, rank)));
                    if rank(layer).is_some_and(|rank| rank < own_rank) {
                        upward.push(format!("{}:{}: {}", path.display(), number + 1, line.trim()));
                    }
                }
            }
        }
    }
    complain("a folder of src/ imports from one above it", &upward);

    let folders = || layers.iter().enumerate().filter(|(_, name)| root().join("src").join(name).is_dir());
    let mut drawing = String::new();
    for (own, name) in folders() {
        let used = folders().filter(|(other, _)| *other != own && imports.contains(&(own, *other)));
        let used: Vec<&str> = used.map(|(_, name)| *name).collect();
        drawing += format!("   {name:10}{:2} ─▶ {}", used.len(), used.join(" ")).trim_end_matches(" ─▶ ");
        drawing.push('\n');
    }
    assert!(read(&root().join("docs/internals/ARCHITECTURE.md")).contains(&drawing), "the layers are now:\n{drawing}");
}

/// The folder of the leaderless mode. The exceptions [`AMBIGUOUS`] hold only there.
const LEADERLESS: &str = "cluster/src/leaderless";

/// The parts of a folder that import from each other in a circle. This list may only shrink.
const CIRCLES: &[(&str, &str)] = &[
    ("bench/src/measure/embed", "maps stage"),
    ("bench/src/measure/embed/callers", "cluster crew stores"),
    ("cluster/src/leaderless", "purge replica sync"),
    // The table collects the rows of the types, whose commands are written against it.
    ("engine/src", "command types"),
    ("engine/src/backend", "collections memory tiered"),
    ("engine/src/command", "double number"),
    ("net/src/resp", "decode skip"),
    ("net/src/ring", "kernel listen poll uring"),
    ("src/clients", "backplane connections"),
    ("src/cluster", "control part sharing"),
    ("src/cluster/requests", "direct runner"),
    ("src/config", "hints settings table"),
    ("src/data", "cold run"),
    ("src/data/atomic", "calls libraries script sources work"),
];

/// For each file or folder directly in `folder`, the names that its code imports from `module`. Tests do not count.
fn imports_of_parts(folder: &str, module: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for path in files(&root().join(folder)).iter().filter(|path| path.extension().is_some_and(|end| end == "rs")) {
        let within = path.strip_prefix(folder).expect("it is below");
        let part = within.components().next().expect("a file has a name").as_os_str().to_string_lossy();
        let part = part.trim_end_matches(".rs").to_owned();
        let is_test = within.components().any(|name| name.as_os_str().to_string_lossy().starts_with("test"));
        if is_test || part == "lib" || part == "main" {
            continue;
        }
        let text = read(&root().join(path));
        let code = text.split("#[cfg(test)]\nmod tests {").next().expect("a split has a first part");
        let code: String = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        // Enough steps of `super` lead to that module too, and more lead out of it.
        let up = "super::".repeat(within.components().count() - usize::from(within.ends_with("mod.rs")));
        let code = if up.is_empty() { code } else { code.replace(&format!("{up}super::"), "").replace(&up, module) };
        let found = imports.entry(part.clone()).or_default();
        for rest in code.split(module).skip(1) {
            let names = rest.strip_prefix('{').map_or(rest, |list| list.split('}').next().unwrap_or(list));
            let most = if rest.starts_with('{') { usize::MAX } else { 1 };
            let names = names.split(|c: char| !c.is_alphanumeric() && c != '_').take(most);
            found.extend(names.filter(|name| !name.is_empty() && *name != part).map(str::to_owned));
        }
    }
    imports
}

/// So no shared module depends on a replication mode, and no mode on another one.
#[test]
fn only_the_seam_and_the_switch_import_from_a_replication_mode() {
    for mode in ["leaderless", "log"] {
        let mut imports = imports_of_parts("cluster/src", "crate::");
        imports.retain(|_, names| names.contains(mode));
        assert_eq!(Vec::from_iter(imports.keys()), ["replication", "switch"], "move what is shared out of {mode}/");
    }
}

#[test]
fn no_parts_of_a_crate_import_from_each_other_in_a_circle() {
    let mut circles = BTreeSet::new();
    let sources = rust_files();
    let folders = sources.iter().flat_map(|path| path.ancestors().skip(1)).filter_map(Path::to_str);
    for folder in folders.collect::<BTreeSet<_>>() {
        let Some((_, within)) = folder.split_once("src") else { continue };
        let imports = imports_of_parts(folder, &format!("crate{}::", within.replace('/', "::")));
        let reached = |from: &str| {
            let (mut seen, mut next) = (BTreeSet::new(), vec![from.to_owned()]);
            while let Some(names) = next.pop().and_then(|name| imports.get(&name)) {
                next.extend(
                    names.iter().filter(|name| imports.contains_key(*name) && seen.insert((*name).clone())).cloned(),
                );
            }
            seen
        };
        let own = imports.keys().filter(|part| reached(part).contains(*part));
        circles.extend(own.map(|part| format!("{folder}/{part}")));
    }
    let known = CIRCLES.iter().flat_map(|(folder, parts)| parts.split(' ').map(move |part| format!("{folder}/{part}")));
    let known: BTreeSet<String> = known.collect();
    let only_in = |these: &BTreeSet<String>, those| these.difference(those).cloned().collect::<Vec<_>>();
    complain("these parts import from others that import from them", &only_in(&circles, &known));
    complain("these parts are in no circle: take them off the list", &only_in(&known, &circles));
}

/// The thread-locals of the product: the file, their names, and why no owner can pass them. This list may only shrink.
const THREAD_LOCALS: &[(&str, &str, &str)] = &[
    ("bin/src/allocator.rs", "ALLOCATIONS", "an allocator gets no context"),
    ("src/cores/lanes.rs", "TAKEN KNOWN", "each thread of the application has its own lane"),
    ("src/cores/mod.rs", "ON_CORE", "a handle must know whether its caller is a core"),
    ("src/data/buffers.rs", "KEPT", "threads of the application reuse buffers without a lock"),
    ("src/data/calls.rs", "KEPT", "threads of the application reuse parcels without a lock"),
    ("src/data/progress.rs", "PROGRESS", "it tells whether a thread is stuck, whichever code that runs"),
    ("src/executor/agenda.rs", "AGENDA", "a timer gets no context from its executor"),
    ("src/executor/leftovers.rs", "LEFTOVERS", "it drops the tasks that hold a core, so that core cannot own it"),
    ("src/executor/poll.rs", "CURRENT", "a future finds its executor by its thread"),
    ("src/handle/blocking.rs", "BLOCKS_CORE PARKER", "a blocking call parks the thread of its caller"),
    ("src/handle/cache/thread.rs", "CURRENT OTHERS", "threads share a handle, and each has a read cache"),
    ("src/handle/waiting.rs", "YIELDED HABIT HITS_LEFT SLICES", "threads share a handle, and each waits in its way"),
];

/// No signature shows who uses a thread-local.
#[test]
fn every_thread_local_has_a_reason() {
    let mut found = BTreeSet::new();
    let product = ["src", "engine/src", "net/src", "cluster/src", "engine/lua/src", "engine/search/src", "bin/src"];
    for path in rust_files().iter().filter(|path| product.iter().any(|folder| path.starts_with(folder))) {
        let text = read(&root().join(path)).replace("#[cfg(test)]\nthread_local!", "");
        let code = text.split("mod tests {").next().expect("a split has a first part");
        for rest in code.split("thread_local!").skip(1) {
            let lines = rest.lines().map(str::trim).take_while(|line| *line != "}");
            let code = lines.filter(|line| !line.starts_with("//"));
            let names = code.filter_map(|line| line.split_once("static ")?.1.split_once(':'));
            found.extend(names.map(|(name, _)| format!("{}: {name}", path.display())));
        }
    }
    let mut gone = Vec::new();
    for (path, names, _reason) in THREAD_LOCALS {
        gone.extend(names.split(' ').map(|name| format!("{path}: {name}")).filter(|name| !found.remove(name)));
    }
    complain("give this state an owner, such as the core or its store, and pass it", &Vec::from_iter(found));
    complain("these thread-locals are gone: take them off the list", &gone);
}

/// To use another executor, only these two files need to change.
#[test]
fn one_file_names_the_executor_and_one_how_it_sleeps() {
    // Composed here, so that the test does not find this file.
    let name = format!("glom{}", "mio::");
    let named: Vec<String> = rust_files()
        .iter()
        .filter(|path| !path.starts_with("net/tests") && read(&root().join(path)).contains(&name))
        .map(|path| path.display().to_string())
        .collect();
    assert_eq!(named, ["src/executor/uring.rs", "net/src/sleeper/uring.rs"], "use `crate::executor`");
}

/// Copies of these steps would drift apart, and a command would then depend on the way that it came.
#[test]
fn one_place_admits_plans_and_accounts() {
    for (call, place) in [
        (".check_in(", "net/src/request/rights.rs"),
        (".may_leave_shard(", "net/src/request/plan.rs src/data/atomic/reach.rs"),
        (".record_command(", "src/data/run/account.rs"),
        (".record_rejected(", "src/data/run/account.rs"),
        (".record_error(", "src/data/run/account.rs src/data/run/short.rs"),
        ("slow.record(", "src/data/run/account.rs"),
        ("refusals.record(", "src/data/run/account.rs"),
    ] {
        let calls = |path: &PathBuf| read(&root().join(path)).split("mod tests {").next().unwrap().contains(call);
        let files = ["net/src", "src"].into_iter().flat_map(|folder| files(&root().join(folder)));
        let files = files.filter(|path| path.extension().is_some_and(|end| end == "rs")).filter(calls);
        assert_eq!(files.map(|path| path.display().to_string()).collect::<Vec<_>>().join(" "), place, "{call}");
    }
}

/// A decision that looks for words in an error changes unnoticed when somebody rewords that error.
#[test]
fn only_the_borders_look_for_codes_in_errors() {
    const BORDERS: [&str; 3] = ["net/src/errors.rs", "net/src/feed/refusals.rs", "src/follow/refusals.rs"];
    let known = read(&root().join(BORDERS[0]));
    let codes = Vec::from_iter(known.lines().filter_map(|line| line.trim().strip_prefix("b\"")?.split('"').next()));
    assert!(codes.contains(&"TRYAGAIN"), "{codes:?}");
    let begins_with_code = |operand: &str| {
        let text = operand.trim_start_matches('b').strip_prefix('"').unwrap_or_default();
        text.trim_start_matches('-').split([' ', '"']).next().is_some_and(|word| codes.contains(&word))
    };
    let tests = ["starts_with(", "contains(", "== ", "!= ", "Some("];
    let mut found = Vec::new();
    for path in rust_files() {
        let is_product = ["src", "net/src", "cluster/src", "engine"].iter().any(|folder| path.starts_with(folder));
        if !is_product || path.to_string_lossy().contains("test") || BORDERS.iter().any(|it| path == Path::new(it)) {
            continue;
        }
        let text = read(&root().join(&path));
        let code = text.split("mod tests {").next().expect("a split has a first part");
        for (number, line) in (1..).zip(code.lines()).filter(|(_, line)| !line.contains("assert")) {
            if tests.iter().any(|test| line.split(test).skip(1).any(begins_with_code)) {
                found.push(format!("{}:{number}: {}", path.display(), line.trim()));
            }
        }
    }
    complain("decide by an enum, or by `ErrorCode` or `ErrorCause` of `gridkv_net::errors`", &found);
}

#[test]
fn what_a_session_needs_is_small_traits_without_defaults() {
    let text = read(&root().join("net/src/session/backplane.rs"));
    let bodies: Vec<&str> = text.split("\npub trait ").skip(2).map(|rest| rest.split("\n}").next().unwrap()).collect();
    assert!(bodies.len() > 1);
    for body in bodies {
        assert!((1..=12).contains(&body.matches("\n    fn ").count()), "too many methods: {body}");
        assert!(!body.lines().skip(1).any(|line| line.ends_with(['{', '}'])), "a method has a default: {body}");
    }
}

/// A port to another operating system changes these files, and no others.
#[test]
fn few_files_name_an_operating_system() {
    // Composed here, so that the test does not find this file.
    let name = format!("target_{}", "os");
    let named = rust_files().into_iter().filter(|path| read(&root().join(path)).contains(&name));
    let named: Vec<String> = named.map(|path| path.display().to_string()).collect();
    let meant = [
        "src/executor/mod.rs",
        "src/node/system.rs",
        "engine/src/system.rs",
        "net/src/ring/kernel.rs",
        "net/src/ring/mod.rs",
        "net/src/sleeper/mod.rs",
        "net/src/system.rs",
        "net/tests/ring_in_executor.rs",
        "bin/src/system.rs",
        "bin/src/systemd.rs",
        "tests/lockstep/src/lib.rs",
        "tests/lockstep/src/main.rs",
    ];
    assert_eq!(named, meant, "put what differs into the `system.rs` of the crate");
}

/// Its next version changes these files, and no others.
#[test]
fn only_keys_handshakes_and_records_name_the_tls_library() {
    let name = format!("rust{}", "ls::");
    let is_meant = |path: &PathBuf| {
        ["net/src/trust", "net/src/ring/tls.rs", "net/src/ring/records.rs", "net/src/ring/overflow.rs"]
            .iter()
            .any(|place| path.starts_with(place))
    };
    let named = rust_files().into_iter().filter(|path| !is_meant(path) && read(&root().join(path)).contains(&name));
    let named: Vec<String> = named.map(|path| path.display().to_string()).collect();
    complain("use `gridkv_net::trust` here", &named);
}

#[test]
fn every_source_file_says_first_what_it_is() {
    let silent: Vec<String> = rust_files()
        .iter()
        .filter(|path| !read(&root().join(path)).starts_with("//! "))
        .map(|path| path.display().to_string())
        .collect();
    complain("these files do not open with `//! ` and a sentence", &silent);
}

/// The width comes from `rustfmt.toml`. rustfmt itself does not change comments or the bodies of macros.
#[test]
fn no_line_is_wider_than_rustfmt_makes_them() {
    let format = read(&root().join("rustfmt.toml"));
    let width = format.lines().find_map(|line| line.strip_prefix("max_width = ")).expect("a width is set");
    let width: usize = width.parse().expect("a number");
    // Quoted text does not count, because a split message cannot be searched for. A row of a table is one line.
    let columns = |line: &str| match line.trim_start().starts_with("//") {
        true if line.contains("//! |") || line.contains("/// |") => 0,
        true => line.chars().count(),
        false => line.split('"').step_by(2).map(|code| code.chars().count()).sum(),
    };
    let mut wide = Vec::new();
    for path in rust_files() {
        for (number, line) in read(&root().join(&path)).lines().enumerate().filter(|(_, line)| columns(line) > width) {
            wide.push(format!("{}:{}: {}", path.display(), number + 1, line.trim()));
        }
    }
    for path in documents() {
        let text = read(&root().join(&path));
        let lines = text.lines().enumerate().filter(|(_, line)| !line.starts_with('|') && line.chars().count() > width);
        wide.extend(lines.map(|(number, line)| format!("{}:{}: {line}", path.display(), number + 1)));
    }
    complain(&format!("break these lines, comments too: they have more than {width} characters"), &wide);
}

/// Names that types in [`LEADERLESS`] share with other types. Outside that folder each stands for one type at most.
/// This list may only shrink.
const AMBIGUOUS: [&str; 3] = ["Limits", "Phase", "Session"];

/// A reader must know which type is meant without looking at the imports.
#[test]
fn a_name_stands_for_one_type() {
    let type_of = |line: &str| {
        let public = line.strip_prefix("pub").map(|rest| rest.split_once(' ').map_or("", |(_, rest)| rest));
        let (kind, rest) = public.unwrap_or(line).split_once(' ')?;
        let name = rest.split(|c: char| !c.is_alphanumeric()).next()?;
        ["struct", "enum", "trait", "type"].contains(&kind).then(|| name.to_owned())
    };
    let mut places: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for folder in ["src", "engine/src", "net/src", "cluster/src", "engine/lua/src", "engine/search/src"] {
        // Types that only tests use may have short names.
        let product = files(&root().join(folder))
            .into_iter()
            .filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
            .filter(|path| !["tests.rs", "testing.rs", "world.rs"].iter().any(|name| path.ends_with(name)));
        for path in product {
            let text = read(&root().join(&path));
            let code = text.split("mod tests {").next().expect("a split has a first part");
            for name in code.lines().filter_map(type_of) {
                places.entry(name).or_default().push(path.display().to_string());
            }
        }
    }
    places.retain(|_, places| places.len() > 1);
    let unique: Vec<&str> = AMBIGUOUS.into_iter().filter(|name| !places.contains_key(*name)).collect();
    assert!(unique.is_empty(), "take the names off the list that stand for one type now: {unique:?}");
    for name in AMBIGUOUS {
        places.entry(name.to_owned()).or_default().retain(|path| !path.starts_with(LEADERLESS));
    }
    places.retain(|_, places| places.len() > 1);
    let shared: Vec<String> = places.iter().map(|(name, places)| format!("{name}: {}", places.join(", "))).collect();
    complain("one name stands for several types; say in each name what it is", &shared);
}

#[test]
fn nothing_is_left_for_later_in_secret() {
    // Composed here, so that the test does not find this file.
    let forbidden: Vec<String> = ["todo", "unimplemented", "dbg"].iter().map(|word| format!("{word}!(")).collect();
    let marks: Vec<String> =
        ["TO", "FIX", "XX"].iter().zip(["DO", "ME", "X"]).map(|(a, b)| format!("{a}{b}")).collect();
    let mut found = Vec::new();
    for path in rust_files() {
        for (number, line) in read(&root().join(&path)).lines().enumerate() {
            let marked = line.split(|c: char| !c.is_alphanumeric()).any(|word| marks.iter().any(|mark| mark == word));
            if marked || forbidden.iter().any(|word| line.contains(word.as_str())) {
                found.push(format!("{}:{}: {}", path.display(), number + 1, line.trim()));
            }
        }
    }
    complain("a limit is written as a fact or as a decision page, not as a mark in the code", &found);
}

#[test]
fn unsafe_code_is_where_the_architecture_says() {
    let said = section(&read(&root().join("docs/internals/ARCHITECTURE.md")), "## Where unsafe code is");
    let said: BTreeSet<String> = quoted(&said).filter(|word| word.contains('/')).map(str::to_owned).collect();
    let word = format!("un{}", "safe");
    let openings = [format!("{word} {{"), format!("{word} impl"), format!("{word} fn"), format!("{word} extern")];
    let found: BTreeSet<String> = rust_files()
        .iter()
        .filter(|path| {
            let text = read(&root().join(path));
            let mut code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
            code.any(|line| openings.iter().any(|opening| line.contains(opening.as_str())))
        })
        .map(|path| path.to_string_lossy().into_owned())
        .collect();
    assert_eq!(found, said, "left: files that have it; right: files that docs/internals/ARCHITECTURE.md names");
}

#[test]
fn every_decision_is_listed() {
    let list = read(&root().join("docs/internals/decisions/README.md"));
    let missing: Vec<String> = files(&root().join("docs/internals/decisions"))
        .iter()
        .map(|path| path.file_name().expect("a file has a name").to_string_lossy().into_owned())
        .filter(|name| name != "README.md" && !list.contains(&format!("({name})")))
        .collect();
    complain("docs/internals/decisions/README.md does not list", &missing);
}

#[test]
fn scripts_can_be_run_and_stop_at_errors() {
    use std::os::unix::fs::PermissionsExt;

    let mut wrong = Vec::new();
    let library = Path::new("scripts/lib");
    for path in files(&root().join("scripts")).iter().filter(|path| !path.starts_with(library)) {
        let full = root().join(path);
        if fs::metadata(&full).expect("the file is there").permissions().mode() & 0o111 == 0 {
            wrong.push(format!("{} is not executable", path.display()));
        }
        if !read(&full).contains("set -euo pipefail") {
            wrong.push(format!("{} does not say `set -euo pipefail`", path.display()));
        }
    }
    complain("scripts", &wrong);
}

/// The names of all packages that `Cargo.lock` lists for one, also those that only its tests use.
fn dependencies(lock: &str, package: &str) -> Vec<String> {
    let entry = lock.split("[[package]]").find(|entry| entry.contains(&format!("name = \"{package}\"\n")));
    let lines = entry.unwrap_or_else(|| panic!("Cargo.lock has no {package}")).lines();
    lines.filter_map(|line| line.strip_prefix(" \"")?.split([' ', '"']).next()).map(str::to_owned).collect()
}

/// Otherwise each edit in `src/` would compile them again.
#[test]
fn neither_these_rules_nor_the_tests_of_processes_depend_on_gridkv() {
    let lock = read(&root().join("Cargo.lock"));
    complain("gridkv-tidy runs before anything is built, but depends on", &dependencies(&lock, "gridkv-tidy"));
    let mut ours = dependencies(&lock, "gridkv-tests");
    ours.retain(|name| name.starts_with("gridkv"));
    assert_eq!(ours, ["gridkv-cluster", "gridkv-net"], "a test that embeds a node belongs in tests/library");
}

/// Cargo builds nothing if the manifest of one member is missing.
#[test]
fn the_build_of_the_image_sees_every_member_of_the_workspace() {
    let (manifest, ignored) = (read(&root().join("Cargo.toml")), read(&root().join(".dockerignore")));
    let members = manifest.split_once("\nmembers = [").expect("a workspace has members").1;
    let members = members.split_once(']').expect("the list ends").0;
    let is_seen = |member: &str| {
        let file = Path::new(member).join("Cargo.toml");
        ignored.lines().filter_map(|line| line.strip_prefix('!')).any(|seen| file.starts_with(seen))
    };
    let unseen: Vec<String> =
        members.split('"').skip(1).step_by(2).filter(|m| !is_seen(m)).map(str::to_owned).collect();
    complain(".dockerignore hides these members", &unseen);
}

#[test]
fn every_page_has_a_title_and_a_text() {
    let pages = documents().into_iter().filter(|path| path.starts_with("docs"));
    let empty: Vec<String> = pages
        .filter(|path| {
            let text = read(&root().join(path));
            !text.starts_with("# ") || text.lines().filter(|line| !line.trim().is_empty()).count() < 3
        })
        .map(|path| path.to_string_lossy().into_owned())
        .collect();
    complain("pages without a title or a text", &empty);
}
