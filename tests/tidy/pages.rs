//! Checks the Markdown pages: they state the present, their links resolve, and a reader can find each of them.
//!
//! An example is a fenced block. Dates and numbers may also stand in inline code. A cited source is a link to another
//! site. These tests read only the files of the repository, so they need neither git nor a build.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Component, Path, PathBuf};

use crate::code::root;

/// Folders that are never read.
const NOT_OURS: [&str; 7] = ["target", "node_modules", ".git", ".venv", "corpus", "artifacts", "__pycache__"];
/// Pages that may name a release by its commit.
const NAME_RELEASES: [&str; 1] = ["docs/COMPATIBILITY.md"];
const MONTHS: &str = "January February March April May June July August September October November December";

/// All text files below a folder, as their path from the root and their text.
fn texts(folder: &Path) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(folder)).unwrap_or_else(|error| panic!("{}: {error}", folder.display())) {
        let path = folder.join(entry.expect("a folder can be listed").file_name());
        if NOT_OURS.iter().any(|name| path.ends_with(name)) {
            continue;
        }
        if !root().join(&path).is_dir() {
            found.extend(fs::read_to_string(root().join(&path)).ok().map(|text| (path, text)));
        } else if folder != Path::new("tests/releases") {
            // Its folders are records of releases.
            found.extend(texts(&path));
        }
    }
    found.sort();
    found
}

fn is_page(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

fn pages() -> Vec<(PathBuf, String)> {
    texts(Path::new("")).into_iter().filter(|(path, _)| is_page(path)).collect()
}

fn complain(what: &str, found: &[String]) {
    assert!(found.is_empty(), "{what}:\n  {}", found.join("\n  "));
}

/// The text with empty lines in place of its fenced blocks.
fn without_examples(text: &str) -> String {
    let mut inside = false;
    let lines = text.lines().map(|line| {
        let is_fence = line.trim_start().starts_with("```");
        inside ^= is_fence;
        if inside || is_fence { "" } else { line }
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// As many blanks as the text has bytes, and its line ends.
fn blank(text: &str) -> String {
    text.bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }).collect()
}

/// The text with blanks in place of its inline code. Each other byte keeps its position.
fn without_code(text: &str) -> String {
    let paragraphs = text.split("\n\n").map(|paragraph| {
        let parts = paragraph.split('`').enumerate();
        parts.map(|(at, part)| if at % 2 == 0 { part.to_owned() } else { blank(part) }).collect::<Vec<_>>().join(" ")
    });
    paragraphs.collect::<Vec<_>>().join("\n\n")
}

/// A link in a text without examples.
struct Link {
    /// From its `[` to its end.
    bytes: std::ops::Range<usize>,
    /// `None` for `[words][label]` if the page does not define the label.
    target: Option<String>,
}

/// The links `[words](target)` and `[words][label]`, and the definitions `[label]: target`.
fn links(text: &str) -> Vec<Link> {
    let plain = without_code(text);
    let defined = |label: &str| {
        let (_, rest) = text.split_once(&format!("\n[{label}]: "))?;
        rest.split_whitespace().next().map(str::to_owned)
    };
    let link = |close: usize| {
        let open = plain[..close].rfind('[')?;
        let rest = text.get(close + 2..)?;
        let (inner, target) = match plain.as_bytes()[close + 1] {
            b'(' => rest.split_once(')').map(|(target, _)| (target, Some(target.trim().to_owned())))?,
            b'[' => rest.split_once(']').map(|(label, _)| (label, defined(label)))?,
            b':' if plain[..open].ends_with('\n') => rest.lines().next().map(|to| (to, Some(to.trim().to_owned())))?,
            _ => return None,
        };
        Some(Link { bytes: open..(close + 3 + inner.len()).min(text.len()), target })
    };
    plain.match_indices(']').filter_map(|(close, _)| link(close)).collect()
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let mut words = heading.to_owned();
    while let Some((before, (_, after))) = words.split_once("](").and_then(|(a, b)| Some((a, b.split_once(')')?))) {
        words = [before, after].concat();
    }
    let kept = words.trim().chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// The anchors of a page. A heading that comes again gets a number. `<a id="…">` keeps the anchor of a former heading.
fn anchors(page: &str) -> BTreeSet<String> {
    let kept = page.split("<a id=\"").skip(1).filter_map(|rest| rest.split('"').next());
    let mut found: BTreeSet<String> = kept.map(str::to_owned).collect();
    for line in without_examples(page).lines().filter(|line| line.starts_with('#')) {
        let first = anchor(line.trim_start_matches('#'));
        let (mut name, mut number) = (first.clone(), 0);
        while !found.insert(name) {
            number += 1;
            name = format!("{first}-{number}");
        }
    }
    found
}

/// The file that a link on `page` leads to, from the root, and the anchor. `None` for another site.
fn follow<'a>(page: &Path, target: &'a str) -> Option<(PathBuf, &'a str)> {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    if file.contains(':') {
        return None;
    }
    let joined = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    let mut path = PathBuf::new();
    for part in joined.components().filter(|part| *part != Component::CurDir) {
        if part != Component::ParentDir || !path.pop() {
            path.push(part);
        }
    }
    Some((path, anchor))
}

fn resolves(file: &Path, anchor: &str) -> bool {
    let full = root().join(file);
    if anchor.is_empty() || !is_page(file) {
        return full.exists();
    }
    fs::read_to_string(full).is_ok_and(|page| anchors(&page).contains(anchor))
}

fn line_of(text: &str, byte: usize) -> usize {
    text[..byte].matches('\n').count() + 1
}

/// The dates, commit hashes and issue numbers of a page, each with its line.
fn history(page: &str) -> Vec<(usize, String)> {
    let mut text = without_examples(page);
    for link in links(&text) {
        let is_cited = link.target.is_some_and(|target| follow(Path::new("page"), &target).is_none());
        let words = if is_cited { 0 } else { text[link.bytes.clone()].find(']').unwrap_or(0) };
        let hidden = link.bytes.start + words..link.bytes.end;
        text.replace_range(hidden.clone(), &blank(&text[hidden]));
    }
    let is_number = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit());
    let is_month = |word: &str| MONTHS.split(' ').any(|month| month == word);
    let is_hash = |word: &&str| {
        let is_hex = word.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let is_mixed = word.contains(char::is_numeric) && !is_number(word);
        (7..=40).contains(&word.len()) && is_hex && is_mixed && *word != "ed25519"
    };
    let mut found = Vec::new();
    for (number, (line, plain)) in (1..).zip(text.lines().zip(without_code(&text).lines())) {
        found.extend(line.split(|c: char| !c.is_alphanumeric()).filter(is_hash).map(|hash| (number, hash.to_owned())));
        let mut before = "";
        for word in plain.split_whitespace().map(|word| word.trim_matches(|c: char| !c.is_alphanumeric() && c != '#')) {
            let shape: String = word.chars().map(|c| if c.is_ascii_digit() { '9' } else { c }).collect();
            let is_numbered = word.split_once('#').is_some_and(|(_, rest)| is_number(rest)) && before != "PKCS";
            let names_issue = ["issue", "issues", "pr"].contains(&before.to_lowercase().as_str());
            if shape.contains("9999-99-99") || is_numbered {
                found.push((number, word.to_owned()));
            } else if is_number(word) && (is_month(before) || names_issue) {
                found.push((number, format!("{before} {word}")));
            }
            before = word;
        }
    }
    found
}

/// The pages that a line names, as `docs/NAME` or as `NAME.md`, each with its anchor. A heading in quotes beside the
/// name is an anchor too: `"Heading" in NAME.md`, `NAME.md, "Heading"`.
fn mentions(line: &str) -> Vec<(String, String)> {
    let line = line.replace("\\\"", "\"");
    let mut found = Vec::new();
    for word in line.split(|c: char| !c.is_alphanumeric() && !"/._-#".contains(c)) {
        let word = word.trim_end_matches('.');
        let (file, named) = word.split_once('#').unwrap_or((word, ""));
        let file = file.trim_start_matches("../");
        let is_capital = |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_uppercase());
        if !file.starts_with("docs/") && !file.strip_suffix(".md").is_some_and(is_capital) {
            continue;
        }
        let (before, after) = line.split_once(word).expect("the word is from this line");
        let before = before.strip_suffix("\" in ").and_then(|rest| rest.rsplit('"').next());
        let after = after.strip_prefix(", \"").and_then(|rest| rest.split('"').next());
        found.push((file.to_owned(), before.or(after).map_or(named.to_owned(), anchor)));
    }
    found
}

#[test]
fn pages_have_no_dates_commit_hashes_or_issue_numbers() {
    let mut found = Vec::new();
    for (path, text) in pages() {
        let names_releases = NAME_RELEASES.iter().any(|name| path == Path::new(name));
        for (line, word) in history(&text) {
            if !(names_releases && root().join("tests/releases/stored").join(&word).is_dir()) {
                found.push(format!("{}:{line}: {word}", path.display()));
            }
        }
    }
    complain("a page states the present; leave these to the commits, or put an example into a fenced block", &found);
}

#[test]
fn links_lead_to_files_and_headings() {
    let mut broken = Vec::new();
    for (path, text) in pages() {
        let text = without_examples(&text);
        for Link { bytes, target } in links(&text) {
            if !target.is_some_and(|to| follow(&path, &to).is_none_or(|(file, anchor)| resolves(&file, anchor))) {
                broken.push(format!("{}:{}: {}", path.display(), line_of(&text, bytes.start), text[bytes].trim()));
            }
        }
    }
    complain("links that lead nowhere", &broken);
}

/// Comments, messages, scripts and the files of `deploy/` send their readers to pages, too.
#[test]
fn pages_and_headings_that_any_file_names_exist() {
    let mut broken = Vec::new();
    for (path, text) in texts(Path::new("")).into_iter().filter(|(path, _)| !path.ends_with("tests/tidy/pages.rs")) {
        for (number, line) in (1..).zip(text.lines()) {
            for (file, anchor) in mentions(line) {
                let below = ["", "docs", "docs/internals"].map(|folder| Path::new(folder).join(&file));
                if !below.iter().chain([&path.with_file_name(&file)]).any(|place| resolves(place, &anchor)) {
                    broken.push(format!("{}:{number}: {file} {anchor}", path.display()));
                }
            }
        }
    }
    complain("these pages or headings do not exist", &broken);
}

#[test]
fn links_lead_from_the_readme_to_every_page() {
    let mut unreached = pages();
    // The front page of a crate is found in the registry.
    unreached.retain(|(path, _)| {
        let manifest = fs::read_to_string(root().join(path).with_file_name("Cargo.toml")).unwrap_or_default();
        path == Path::new("README.md") || !(path.ends_with("README.md") && manifest.contains("\nreadme = "))
    });
    let mut next = vec![PathBuf::from("README.md")];
    while let Some(reached) = next.pop() {
        // A folder shows its README, or else a list of its files.
        let front = reached.join("README.md");
        let is_listed = |path: &Path| path.parent() == Some(&reached) && !root().join(&front).exists();
        for (path, text) in unreached.extract_if(.., |(path, _)| *path == reached || *path == front || is_listed(path))
        {
            let targets = links(&without_examples(&text)).into_iter().filter_map(|link| link.target);
            next.extend(targets.filter_map(|target| Some(follow(&path, &target)?.0)));
        }
    }
    let unreached: Vec<String> = unreached.iter().map(|(path, _)| path.display().to_string()).collect();
    complain("no chain of links leads from README.md to", &unreached);
}

#[test]
fn pages_and_headings_that_a_release_names_still_exist() {
    let list = fs::read_to_string(root().join("tests/releases/links.txt")).expect("the list is in the repository");
    let named = list.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let is_gone = |link: &&str| !follow(Path::new("page"), link).is_some_and(|(file, anchor)| resolves(&file, anchor));
    let gone: Vec<String> = named.filter(is_gone).map(str::to_owned).collect();
    complain("released programs and files send their readers here; leave a page or an anchor that leads on", &gone);
}

#[test]
fn the_index_lists_every_page_for_users() {
    let index = Path::new("docs/README.md");
    let text = fs::read_to_string(root().join(index)).expect("the manual has an index");
    let targets = links(&text).into_iter().filter_map(|link| link.target);
    let listed: BTreeSet<PathBuf> = targets.filter_map(|target| Some(follow(index, &target)?.0)).collect();
    let paths = pages().into_iter().map(|(path, _)| path).filter(|path| path.parent() == index.parent());
    let missing = paths.filter(|path| path != index && !listed.contains(path));
    complain("docs/README.md does not list", &missing.map(|path| path.display().to_string()).collect::<Vec<_>>());
}

#[test]
fn troubleshooting_explains_every_error_code_that_a_node_counts() {
    let read = |path: &str| fs::read_to_string(root().join(path)).expect("a file of the repository");
    let (page, metrics) = (read("docs/TROUBLESHOOTING.md"), read("src/metrics/mod.rs"));
    let list = metrics.split("const ERROR_KINDS").nth(1).and_then(|rest| rest.split("];").next()).expect("the codes");
    let codes: Vec<&str> = list.split('"').skip(1).step_by(2).filter(|code| *code != "other").collect();
    assert!(codes.contains(&"CLUSTERDOWN"), "{codes:?}");
    let missing = codes.into_iter().filter(|code| !page.contains(&format!("`{code}`"))).map(str::to_owned);
    complain("docs/TROUBLESHOOTING.md does not explain", &missing.collect::<Vec<_>>());
}

/// These pages give settings as `name = value`, in inline code or as the lines of a file.
#[test]
fn the_checklist_and_the_table_for_redis_conf_name_only_settings_that_exist() {
    let read = |path: &str| fs::read_to_string(root().join(path)).expect("a file of the repository");
    let example = read("docs/gridkv.example.toml");
    for path in ["docs/PRODUCTION.md", "docs/REDIS_CONF.md"] {
        let page = read(path);
        let names: Vec<&str> = page.split(['`', '\n']).filter_map(|part| Some(part.split_once(" = ")?.0)).collect();
        assert!(names.contains(&"maxmemory"), "{path}: {names:?}");
        let unknown = names.into_iter().filter(|name| !example.contains(&format!("\n#{name} = "))).map(str::to_owned);
        complain(&format!("{path} names settings that do not exist"), &unknown.collect::<Vec<_>>());
    }
}

#[test]
fn history_is_told_from_examples_and_sources() {
    for (text, expected) in [
        ("Measured on 2031-01-02, and in March 2031.", &["2031-01-02", "March 2031"][..]),
        ("Since `12ab34c` ([see 56de78f](A.md)).", &["12ab34c", "56de78f"]),
        ("See #12, other#7 and issue 33.", &["#12", "other#7", "issue 33"]),
        ("```\n2031-01-02 12ab34c #12\n```\n`--until 2031-01-02`", &[]),
        ("[other#7,\n12ab34c](https://example.org/12ab34c) [#8][b]\n\n[b]: https://example.org/2031-01-02", &[]),
        ("PKCS #12, ed25519, 1048576 defaced keys, [step](#1-start)", &[]),
    ] {
        assert_eq!(history(text).into_iter().map(|(_, word)| word).collect::<Vec<_>>(), expected, "{text}");
    }
}

#[test]
fn links_headings_and_mentions_are_found() {
    let found = links("[a\nb](A.md#c) `[d](e)` [`f`][g] [h][i] [j]\n\n[g]: ../G.md");
    let targets: Vec<_> = found.iter().map(|link| link.target.as_deref()).collect();
    assert_eq!(targets, [Some("A.md#c"), Some("../G.md"), None, Some("../G.md")]);
    assert_eq!(follow(Path::new("docs/a/B.md"), "../G.md#h"), Some((PathBuf::from("docs/G.md"), "h")));
    let found = anchors("# `max_value`, [TLS](A.md)\n## Set-up\n```\n# comment\n```\n## Set-up");
    assert_eq!(Vec::from_iter(found), ["max_value-tls", "set-up", "set-up-1"]);
    assert_eq!(Vec::from_iter(anchors("# New\n<a id=\"old\"></a>")), ["new", "old"]);
    for line in [r#"see \"Lost voters\" in A.md"#, r#"A.md, "Lost voters"."#, "[a](A.md#lost-voters)."] {
        assert_eq!(mentions(line), [("A.md".to_owned(), "lost-voters".to_owned())], "{line}");
    }
}
