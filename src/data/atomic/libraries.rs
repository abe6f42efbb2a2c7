//! The libraries of `FUNCTION LOAD`. Each node has all, and merges what it hears from the others. Pure.
//!
//! Each name has a stamp, and the higher one wins. A deleted library leaves its name, so that a node which has missed
//! that cannot bring it back; `FUNCTION FLUSH` ends all names up to its own stamp.
//!
//! The bytes, in a file and between nodes: the xxh3 of the rest in 16 hexadecimal digits, then JSON.
//!
//! Not here: the commands, the file and the other nodes (`commands/functions/`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::script;
use super::sources::ScriptSource;

const FORMAT: u32 = 1;
/// Of all libraries and names. Nodes that were apart may bring twice as much together.
const MOST_BYTES: usize = 1 << 20;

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
    #[serde(skip)]
    source: OnceLock<Result<Arc<ScriptSource>, &'static str>>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FunctionCatalog {
    flushed: u64,
    libraries: BTreeMap<String, StoredLibrary>,
}

impl FunctionCatalog {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let json = serde_json::to_string(&(FORMAT, self)).expect("it has only text and numbers");
        format!("{:016x}{json}", xxh3_64(json.as_bytes())).into_bytes()
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<FunctionCatalog> {
        let (_, json) =
            bytes.split_at_checked(16).filter(|(sum, json)| *sum == format!("{:016x}", xxh3_64(json)).as_bytes())?;
        serde_json::from_slice::<(u32, _)>(json)
            .ok()
            .filter(|(format, _)| *format == FORMAT)
            .map(|(_, catalog)| catalog)
    }

    pub(crate) fn libraries(&self) -> impl Iterator<Item = (&String, &StoredLibrary)> + Clone {
        self.libraries.iter().filter(|(_, library)| !library.functions.is_empty())
    }

    /// The numbers of libraries and of functions.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.libraries().count(), self.libraries().map(|(_, library)| library.functions.len()).sum())
    }

    /// The library that has a function. If two nodes have taken one name at once, the first library has it.
    pub(crate) fn source_of(&self, function: &[u8]) -> Result<Arc<ScriptSource>, &'static str> {
        let has = |it: &&StoredLibrary| it.functions.iter().any(|it| it.name.as_bytes().eq_ignore_ascii_case(function));
        let StoredLibrary { code, source, .. } = self.libraries.values().find(has).ok_or("ERR Function not found")?;
        source.get_or_init(|| Ok(ScriptSource::new(script::name_of(code.as_bytes())?, code.as_bytes()))).clone()
    }

    fn next_stamp(&self, now_us: u64) -> u64 {
        self.libraries.values().map(|library| library.stamp).fold(self.flushed, u64::max).saturating_add(1).max(now_us)
    }

    /// Adds a library. After an error the catalog must be dropped.
    pub(crate) fn add(
        &mut self,
        (name, functions): (String, Vec<StoredFunction>),
        code: String,
        replaces: bool,
        now_us: u64,
    ) -> Result<(), String> {
        if !replaces && self.libraries().any(|(known, _)| *known == name) {
            return Err(format!("ERR Library '{name}' already exists"));
        }
        let others = self.libraries().filter(|(known, _)| **known != name).flat_map(|(_, it)| &it.functions);
        let taken: BTreeSet<String> = others.map(|function| function.name.to_ascii_lowercase()).collect();
        if let Some(twice) = functions.iter().find(|function| taken.contains(&function.name.to_ascii_lowercase())) {
            return Err(format!("ERR Function {} already exists", twice.name));
        }
        self.libraries
            .insert(name, StoredLibrary { stamp: self.next_stamp(now_us), code, functions, source: OnceLock::new() });
        if self.to_bytes().len() > MOST_BYTES {
            return Err("OOM all libraries together may have 1 MiB: delete some, or send FUNCTION FLUSH".into());
        }
        Ok(())
    }

    pub(crate) fn delete(&mut self, name: &str, now_us: u64) -> Result<(), &'static str> {
        let stamp = self.next_stamp(now_us);
        let library =
            self.libraries.get_mut(name).filter(|it| !it.functions.is_empty()).ok_or("ERR Library not found")?;
        *library = StoredLibrary { stamp, ..StoredLibrary::default() };
        Ok(())
    }

    pub(crate) fn flush(&mut self, now_us: u64) {
        *self = FunctionCatalog { flushed: self.next_stamp(now_us), libraries: BTreeMap::new() };
    }

    /// What both know; `None` if that is nothing new, or too much.
    pub(crate) fn merged(&self, other: FunctionCatalog) -> Option<FunctionCatalog> {
        let mut both = FunctionCatalog { flushed: self.flushed.max(other.flushed), ..self.clone() };
        for (name, library) in other.libraries {
            let known = both.libraries.entry(name).or_default();
            if (library.stamp, &library.code) > (known.stamp, &known.code) {
                *known = library;
            }
        }
        both.libraries.retain(|_, library| library.stamp > both.flushed);
        let bytes = both.to_bytes();
        (bytes.len() <= 2 * MOST_BYTES && bytes != self.to_bytes()).then_some(both)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(catalog: &mut FunctionCatalog, name: &str, now_us: u64) {
        let function = StoredFunction { name: name.to_uppercase(), description: None, flags: vec!["no-writes".into()] };
        catalog.add((name.into(), vec![function]), "code".into(), true, now_us).unwrap();
    }

    #[test]
    fn nodes_agree_in_any_order_and_nothing_deleted_returns() {
        let mut old = FunctionCatalog::default();
        add(&mut old, "a", 10);
        let (mut deleted, mut flushed) = (old.clone(), old.clone());
        // Their clocks are behind.
        deleted.delete("a", 1).unwrap();
        flushed.flush(1);
        add(&mut old, "b", 20);
        for new in [deleted, flushed] {
            let (one, other) = (old.merged(new.clone()).unwrap(), new.merged(old.clone()).unwrap());
            assert_eq!(one.libraries().map(|(name, _)| name).collect::<Vec<_>>(), ["b"]);
            assert_eq!(one.to_bytes(), other.to_bytes());
            assert!(one.merged(other).is_none());
        }
    }

    #[test]
    fn the_bytes_keep_their_form_and_show_any_damage() {
        let mut catalog = FunctionCatalog::default();
        add(&mut catalog, "a", 10);
        let bytes = catalog.to_bytes();
        let head = r#"[1,{"flushed":0,"libraries":{"a":{"stamp":10,"code":"code","#;
        let functions = r#""functions":[{"name":"A","description":null,"flags":["no-writes"]}]}}}]"#;
        assert_eq!(&bytes[16..], [head, functions].concat().as_bytes());
        assert_eq!(FunctionCatalog::read(&bytes).unwrap().to_bytes(), bytes);
        for at in 0..bytes.len() {
            let damaged = [&bytes[..at], &[bytes[at] ^ 1], &bytes[at + 1..]].concat();
            assert!(FunctionCatalog::read(&damaged).is_none() && FunctionCatalog::read(&bytes[..at]).is_none());
        }
    }
}
