//! The libraries of `FUNCTION LOAD`. Each node has all, and merges what it hears from the others. Pure.
//!
//! Each name has a stamp, and the higher one wins. A deleted library leaves its name, so that a node which has missed
//! that cannot bring it back; `FUNCTION FLUSH` ends all names up to its own stamp.
//!
//! ```text
//!   command ─▶ plan ─▶ records of the changed names ─▶ merge ─▶ records that were new ─▶ other nodes ─▶ merge
//! ```
//!
//! So a change costs as much as the libraries that it names. Only a flush and the bytes of the whole catalog walk all.
//!
//! The bytes, in a file and between nodes: the xxh3 of the rest in 16 hexadecimal digits, then JSON. They also carry
//! the [definitions of indexes](crate::data::definitions), and have the format 2 if there has been any.
//!
//! Not here: the commands, the file and the other nodes (`commands/functions/`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::script;
use super::sources::ScriptSource;
use crate::data::definitions::IndexRecords;

const FORMAT: u32 = 1;
const FORMAT_WITH_INDEXES: u32 = 2;
/// Of all libraries and names. Nodes that were apart may bring twice as much together.
const MOST_BYTES: usize = 1 << 20;
/// Most bytes around the libraries: the checksum, the format and the stamp of the last flush.
const AROUND_LIBRARIES: usize = 68;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredFunction {
    pub(crate) name: String,
    pub(crate) description: Option<String>,
    pub(crate) flags: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StoredLibrary {
    stamp: u64,
    pub(crate) code: String,
    /// Empty if it is deleted.
    pub(crate) functions: Vec<StoredFunction>,
    /// The name and the fields above as a member of a JSON object, so that saving all libraries only copies bytes.
    #[serde(skip)]
    json: String,
    #[serde(skip)]
    source: OnceLock<Result<Arc<ScriptSource>, &'static str>>,
}

impl StoredLibrary {
    pub(crate) fn new(code: String, functions: Vec<StoredFunction>) -> StoredLibrary {
        StoredLibrary { code, functions, ..StoredLibrary::default() }
    }

    fn is_deleted(&self) -> bool {
        self.functions.is_empty()
    }

    /// With the comma behind it.
    fn bytes(&self) -> usize {
        self.json.len() + 1
    }
}

/// What a load does about the libraries that are there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadPolicy {
    Append,
    Replace,
    Flush,
}

/// The last state of some names: those of one change, or all that a node knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct LibraryRecords {
    flushed: u64,
    libraries: BTreeMap<String, Arc<StoredLibrary>>,
    indexes: IndexRecords,
}

impl LibraryRecords {
    /// A change of indexes alone.
    pub(crate) fn of_indexes(indexes: IndexRecords) -> LibraryRecords {
        LibraryRecords { indexes, ..LibraryRecords::default() }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        bytes_of(self.flushed, self.walk(), &self.indexes)
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<LibraryRecords> {
        #[derive(Deserialize)]
        struct Written {
            flushed: u64,
            libraries: BTreeMap<String, StoredLibrary>,
            #[serde(default)]
            indexes: IndexRecords,
        }
        let (_, json) =
            bytes.split_at_checked(16).filter(|(sum, json)| *sum == format!("{:016x}", xxh3_64(json)).as_bytes())?;
        let (FORMAT | FORMAT_WITH_INDEXES, Written { flushed, libraries, indexes }) =
            serde_json::from_slice(json).ok()?
        else {
            return None;
        };
        let mut records = LibraryRecords { flushed, indexes, ..LibraryRecords::default() };
        libraries.into_iter().for_each(|(name, library)| records.put(name, library));
        Some(records)
    }

    /// As [`FunctionCatalog::stamp_of`].
    pub(crate) fn stamp_of(&self, wanted: &[(String, StoredLibrary)]) -> Option<u64> {
        let stamp_of = |(name, library): &(String, StoredLibrary)| {
            Some(self.libraries.get(name).filter(|known| known.code == library.code)?.stamp)
        };
        wanted.iter().map(stamp_of).reduce(|all, next| all.filter(|_| all == next))?
    }

    fn put(&mut self, name: String, mut library: StoredLibrary) {
        let json = serde_json::to_string(&name).and_then(|name| Ok(name + ":" + &serde_json::to_string(&library)?));
        library.json = json.expect("it has only text and numbers");
        self.libraries.insert(name, Arc::new(library));
    }

    /// All work that grows with the number of names passes here, where a test counts it.
    fn walk(&self) -> impl Iterator<Item = (&String, &Arc<StoredLibrary>)> + Clone {
        self.libraries.iter().inspect(|_| count_visit())
    }
}

fn bytes_of<'a>(
    flushed: u64,
    libraries: impl Iterator<Item = (&'a String, &'a Arc<StoredLibrary>)>,
    indexes: &IndexRecords,
) -> Vec<u8> {
    let members: Vec<&str> = libraries.map(|(_, library)| &*library.json).collect();
    let (format, indexes) = match indexes.is_empty() {
        true => (FORMAT, String::new()),
        false => (FORMAT_WITH_INDEXES, format!(r#","indexes":{}"#, indexes.to_json())),
    };
    let json = format!(r#"[{format},{{"flushed":{flushed},"libraries":{{{}}}{indexes}}}]"#, members.join(","));
    format!("{:016x}{json}", xxh3_64(json.as_bytes())).into_bytes()
}

/// All libraries that a node knows. The other fields follow from `records`.
#[derive(Debug, Default)]
pub(crate) struct FunctionCatalog {
    records: LibraryRecords,
    /// The libraries that have a function, by its name in lower case. Several, if nodes have taken one name at once.
    owners: BTreeMap<Vec<u8>, BTreeSet<String>>,
    newest_stamp: u64,
    /// The sum of [`StoredLibrary::bytes`].
    bytes: usize,
    /// The numbers of libraries and of functions.
    counts: (usize, usize),
}

fn folded(function: &StoredFunction) -> Vec<u8> {
    function.name.as_bytes().to_ascii_lowercase()
}

impl FunctionCatalog {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        self.records.to_bytes()
    }

    /// The bytes that it will have after a planned change.
    pub(crate) fn to_bytes_with(&self, change: &LibraryRecords) -> Vec<u8> {
        let stays = |(name, library): &(&String, &Arc<StoredLibrary>)| {
            library.stamp > change.flushed && !change.libraries.contains_key(*name)
        };
        let libraries = self.records.walk().filter(stays).chain(change.walk());
        bytes_of(self.records.flushed.max(change.flushed), libraries, &self.records.indexes.with(&change.indexes))
    }

    pub(crate) fn indexes(&self) -> &IndexRecords {
        &self.records.indexes
    }

    pub(crate) fn libraries(&self) -> impl Iterator<Item = (&String, &StoredLibrary)> + Clone {
        self.records.walk().map(|(name, library)| (name, &**library)).filter(|(_, library)| !library.is_deleted())
    }

    /// The numbers of libraries and of functions.
    pub(crate) fn counts(&self) -> (usize, usize) {
        self.counts
    }

    /// Whether merges have made it larger than loads can. Another node may then have had no room for a part of it.
    pub(crate) fn is_overfull(&self) -> bool {
        self.bytes + AROUND_LIBRARIES > MOST_BYTES
    }

    /// The library that has a function. If two nodes have taken one name at once, the first library has it.
    pub(crate) fn source_of(&self, function: &[u8]) -> Result<Arc<ScriptSource>, &'static str> {
        let owners = self.owners.get(function).or_else(|| self.owners.get(&function.to_ascii_lowercase()));
        let name = owners.and_then(BTreeSet::first).ok_or("ERR Function not found")?;
        let StoredLibrary { code, source, .. } = &*self.records.libraries[name];
        source.get_or_init(|| Ok(ScriptSource::new(script::name_of(code.as_bytes())?, code.as_bytes()))).clone()
    }

    fn has(&self, name: &str) -> bool {
        self.records.libraries.get(name).is_some_and(|library| !library.is_deleted())
    }

    /// The stamp of the one change that has given all these names this code. That of a deleted library is empty.
    pub(crate) fn stamp_of(&self, wanted: &[(String, StoredLibrary)]) -> Option<u64> {
        self.records.stamp_of(wanted)
    }

    fn next_stamp(&self, now_us: u64) -> u64 {
        self.newest_stamp.saturating_add(1).max(now_us)
    }

    /// The change that adds all these libraries at once, so a function may move from one of them to another.
    pub(crate) fn plan_load(
        &self,
        libraries: Vec<(String, StoredLibrary)>,
        policy: LoadPolicy,
        now_us: u64,
    ) -> Result<LibraryRecords, String> {
        let (stamp, flushes) = (self.next_stamp(now_us), policy == LoadPolicy::Flush);
        let mut change = LibraryRecords { flushed: if flushes { stamp } else { 0 }, ..LibraryRecords::default() };
        for (name, library) in libraries {
            if change.libraries.contains_key(&name) || policy == LoadPolicy::Append && self.has(&name) {
                return Err(format!("ERR Library '{name}' already exists"));
            }
            change.put(name, StoredLibrary { stamp: stamp.saturating_add(flushes.into()), ..library });
        }
        let (mut taken, stays) = (BTreeSet::new(), |owner: &String| !flushes && !change.libraries.contains_key(owner));
        for function in change.walk().flat_map(|(_, library)| &library.functions) {
            let name = folded(function);
            if self.owners.get(&name).is_some_and(|owners| owners.iter().any(stays)) || !taken.insert(name) {
                return Err(format!("ERR Function {} already exists", function.name));
            }
        }
        if !change.libraries.is_empty() && self.bytes_with(&change) > MOST_BYTES {
            return Err("OOM all libraries together may have 1 MiB: delete some, or send FUNCTION FLUSH".into());
        }
        Ok(change)
    }

    pub(crate) fn plan_delete(&self, name: &str, now_us: u64) -> Result<LibraryRecords, String> {
        if !self.has(name) {
            return Err("ERR Library not found".into());
        }
        let mut change = LibraryRecords::default();
        change.put(name.to_owned(), StoredLibrary { stamp: self.next_stamp(now_us), ..StoredLibrary::default() });
        Ok(change)
    }

    /// Takes over what is newer in `other`, and returns that; `None` if there is nothing new, or too much.
    pub(crate) fn merge(&mut self, other: LibraryRecords) -> Option<LibraryRecords> {
        let news = self.news_in(other).filter(|news| self.bytes_with(news) <= 2 * MOST_BYTES)?;
        self.apply(&news);
        Some(news)
    }

    /// What several nodes knew together, however much that is.
    pub(crate) fn of_all(nodes: impl IntoIterator<Item = LibraryRecords>) -> FunctionCatalog {
        let mut catalog = FunctionCatalog::default();
        for records in nodes {
            catalog.news_in(records).inspect(|news| catalog.apply(news));
        }
        catalog
    }

    fn news_in(&self, mut other: LibraryRecords) -> Option<LibraryRecords> {
        let flushed = self.records.flushed.max(other.flushed);
        other.libraries.retain(|name, library| {
            let known = self.records.libraries.get(name);
            library.stamp > flushed && known.is_none_or(|it| (library.stamp, &library.code) > (it.stamp, &it.code))
        });
        other.indexes = self.records.indexes.news_in(other.indexes);
        let is_new = flushed > self.records.flushed || !other.libraries.is_empty() || !other.indexes.is_empty();
        is_new.then_some(LibraryRecords { flushed, ..other })
    }

    /// The names whose present record the news end.
    fn ended_by<'a>(&'a self, news: &'a LibraryRecords) -> BTreeSet<&'a String> {
        let all = (news.flushed > self.records.flushed).then(|| self.records.walk()).into_iter().flatten();
        let replaced = news.libraries.keys().filter(|name| self.records.libraries.contains_key(*name));
        all.filter(|(_, library)| library.stamp <= news.flushed).map(|(name, _)| name).chain(replaced).collect()
    }

    fn bytes_with(&self, news: &LibraryRecords) -> usize {
        let ended: usize = self.ended_by(news).into_iter().map(|name| self.records.libraries[name].bytes()).sum();
        AROUND_LIBRARIES + self.bytes - ended + news.walk().map(|(_, library)| library.bytes()).sum::<usize>()
    }

    fn apply(&mut self, news: &LibraryRecords) {
        for name in self.ended_by(news).into_iter().cloned().collect::<Vec<_>>() {
            let library = self.records.libraries.remove(&name).expect("only known names end");
            self.bytes -= library.bytes();
            self.counts.0 -= usize::from(!library.is_deleted());
            self.counts.1 -= library.functions.len();
            for function in library.functions.iter().map(folded) {
                if self.owners.get_mut(&function).is_some_and(|owners| owners.remove(&name) && owners.is_empty()) {
                    self.owners.remove(&function);
                }
            }
        }
        if !news.indexes.is_empty() {
            self.records.indexes = self.records.indexes.with(&news.indexes);
        }
        self.records.flushed = news.flushed;
        self.newest_stamp = self.newest_stamp.max(news.flushed);
        for (name, library) in news.walk() {
            self.newest_stamp = self.newest_stamp.max(library.stamp);
            self.bytes += library.bytes();
            self.counts.0 += usize::from(!library.is_deleted());
            self.counts.1 += library.functions.len();
            for function in library.functions.iter().map(folded) {
                self.owners.entry(function).or_default().insert(name.clone());
            }
            self.records.libraries.insert(name.clone(), library.clone());
        }
    }
}

/// The catalog of a node, for all its cores. Nobody keeps the lock while a task waits.
#[derive(Debug, Default)]
pub(crate) struct SharedCatalog {
    catalog: RwLock<FunctionCatalog>,
    /// It rises after each change.
    changes: AtomicU64,
}

impl SharedCatalog {
    pub(crate) fn load(&self) -> RwLockReadGuard<'_, FunctionCatalog> {
        self.catalog.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Read it before the catalog, to learn later whether that has changed.
    #[cfg(feature = "search")]
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    pub(crate) fn has_indexes(&self) -> bool {
        self.load().indexes().all().next().is_some()
    }

    pub(crate) fn replace(&self, catalog: FunctionCatalog) {
        *self.catalog.write().unwrap_or_else(PoisonError::into_inner) = catalog;
        self.changes.fetch_add(1, Ordering::Release);
    }

    /// See [`FunctionCatalog::merge`].
    pub(crate) fn merge(&self, other: LibraryRecords) -> Option<LibraryRecords> {
        let news = self.catalog.write().unwrap_or_else(PoisonError::into_inner).merge(other);
        self.changes.fetch_add(1, Ordering::Release);
        news
    }
}

fn count_visit() {
    #[cfg(test)]
    tests::VISITS.set(tests::VISITS.get() + 1);
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::LoadPolicy::{Append, Flush, Replace};
    use super::*;

    thread_local! {
        pub(super) static VISITS: Cell<usize> = const { Cell::new(0) };
    }

    /// Plans a load of libraries, each written as its name and the names of its functions: `a:f,g`.
    fn plan(catalog: &FunctionCatalog, all: &str, policy: LoadPolicy, now_us: u64) -> Result<LibraryRecords, String> {
        let function =
            |name: &str| StoredFunction { name: name.into(), description: None, flags: vec!["no-writes".into()] };
        let libraries = all.split(' ').filter_map(|it| it.split_once(':')).map(|(name, functions)| {
            (name.to_owned(), StoredLibrary::new("code".into(), functions.split(',').map(function).collect()))
        });
        catalog.plan_load(libraries.collect(), policy, now_us)
    }

    fn load(catalog: &mut FunctionCatalog, all: &str, policy: LoadPolicy, now_us: u64) -> LibraryRecords {
        catalog.merge(plan(catalog, all, policy, now_us).unwrap()).unwrap()
    }

    fn copy(catalog: &FunctionCatalog) -> FunctionCatalog {
        FunctionCatalog::of_all(LibraryRecords::read(&catalog.to_bytes()))
    }

    fn names(catalog: &FunctionCatalog) -> Vec<&String> {
        catalog.libraries().map(|(name, _)| name).collect()
    }

    #[test]
    fn nodes_agree_in_any_order_and_nothing_deleted_returns() {
        let mut old = FunctionCatalog::default();
        load(&mut old, "a:A", Append, 10);
        let (mut deleted, mut flushed) = (copy(&old), copy(&old));
        // Their clocks are behind.
        deleted.merge(deleted.plan_delete("a", 1).unwrap()).unwrap();
        load(&mut flushed, "", Flush, 1);
        load(&mut old, "b:B", Append, 20);
        for new in [deleted, flushed] {
            let (mut one, mut other) = (copy(&old), copy(&new));
            one.merge(new.records.clone()).unwrap();
            other.merge(old.records.clone()).unwrap();
            assert_eq!(names(&one), ["b"]);
            assert_eq!((one.to_bytes(), &one.owners, one.counts), (other.to_bytes(), &other.owners, (1, 1)));
            assert!(one.merge(other.records).is_none());
        }
    }

    #[test]
    fn a_function_has_one_library_and_may_move_within_a_load() {
        let mut catalog = FunctionCatalog::default();
        load(&mut catalog, "a:f b:g", Append, 10);
        for (all, policy, error) in [
            ("a:h", Append, "ERR Library 'a' already exists"),
            ("c:h c:i", Replace, "ERR Library 'c' already exists"),
            ("a:G", Replace, "ERR Function G already exists"),
            ("c:h d:h", Flush, "ERR Function h already exists"),
        ] {
            assert_eq!(plan(&catalog, all, policy, 0).unwrap_err(), error);
        }
        for (all, policy, owner_of_f, counts) in [("a:g b:f,h", Replace, "b", (2, 3)), ("c:f", Flush, "c", (1, 1))] {
            let saved = catalog.to_bytes_with(&plan(&catalog, all, policy, 0).unwrap());
            load(&mut catalog, all, policy, 0);
            assert_eq!(LibraryRecords::read(&saved).unwrap().to_bytes(), catalog.to_bytes());
            assert_eq!(
                (Vec::from_iter(&catalog.owners[&b"f"[..]]), catalog.counts),
                (vec![&owner_of_f.into()], counts)
            );
            assert_eq!(catalog.bytes, copy(&catalog).bytes);
        }
    }

    #[test]
    fn a_change_and_a_call_visit_as_many_libraries_among_thousands_as_among_none() {
        let work = |others: usize| {
            let mut here = FunctionCatalog::default();
            (0..others).for_each(|n| _ = load(&mut here, &format!("l{n}:f{n}"), Append, 10_000));
            let mut there = copy(&here);
            VISITS.set(0);
            let mut sent = vec![load(&mut here, "z:z", Append, 20_000), load(&mut here, "z:z", Replace, 0)];
            assert_ne!(here.source_of(b"Z").err(), Some("ERR Function not found"));
            sent.extend(here.merge(here.plan_delete("z", 0).unwrap()));
            let sent: Vec<_> = sent.iter().map(LibraryRecords::to_bytes).collect();
            sent.iter().for_each(|bytes| _ = there.merge(LibraryRecords::read(bytes).unwrap()).unwrap());
            let work = (VISITS.get(), sent.concat().len());
            assert_eq!((there.to_bytes(), there.counts()), (here.to_bytes(), (others, others)));
            work
        };
        assert_eq!(work(3000), work(0));
    }

    #[test]
    fn loads_end_at_the_limit_and_merges_at_twice_as_much() {
        let filled = |name: &str| {
            let mut catalog = FunctionCatalog::default();
            let next = |catalog: &_, n| plan(catalog, &format!("{name}{n}:{name}{n:01000}"), Append, 1 << 50).ok();
            while let Some(change) = next(&catalog, catalog.counts.0) {
                catalog.merge(change).unwrap();
            }
            assert!((MOST_BYTES - 1200..=MOST_BYTES).contains(&catalog.to_bytes().len()) && !catalog.is_overfull());
            catalog
        };
        let mut catalog = filled("a");
        assert!(catalog.merge(filled("b").records).is_some() && catalog.is_overfull());
        assert!(catalog.merge(filled("c").records).is_none());
    }

    #[test]
    fn definitions_of_indexes_have_their_recorded_bytes_and_outlast_a_flush_of_functions() {
        use crate::data::definitions::{NameMeaning, StoredIndex, StoredWord};
        let (mut catalog, word) = (FunctionCatalog::default(), StoredWord::of);
        let index = NameMeaning::Index(StoredIndex::new(7, &[b"a".to_vec(), b"\xff".to_vec()]));
        let names =
            vec![(word(b"a"), index), (word(b"b"), NameMeaning::Alias(word(b"a"))), (word(b"c"), NameMeaning::Dropped)];
        catalog.merge(LibraryRecords::of_indexes(catalog.indexes().plan(names, 5).unwrap())).unwrap();
        load(&mut catalog, "a:A", Flush, 10);
        crate::recorded::assert_recorded("definitions-10.txt", &[catalog.to_bytes()], |bytes, to| to.extend(bytes));
        assert_eq!(copy(&catalog).indexes().commands().len(), 2);
    }

    #[test]
    fn the_bytes_keep_their_form_and_show_any_damage() {
        let mut catalog = FunctionCatalog::default();
        load(&mut catalog, "a:A", Append, 10);
        let bytes = catalog.to_bytes();
        let head = r#"[1,{"flushed":0,"libraries":{"a":{"stamp":10,"code":"code","#;
        let functions = r#""functions":[{"name":"A","description":null,"flags":["no-writes"]}]}}}]"#;
        assert_eq!(&bytes[16..], [head, functions].concat().as_bytes());
        assert_eq!(LibraryRecords::read(&bytes).unwrap().to_bytes(), bytes);
        for at in 0..bytes.len() {
            let damaged = [&bytes[..at], &[bytes[at] ^ 1], &bytes[at + 1..]].concat();
            assert!(LibraryRecords::read(&damaged).is_none() && LibraryRecords::read(&bytes[..at]).is_none());
        }
    }
}
