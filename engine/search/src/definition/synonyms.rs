//! The groups of synonyms of an index. Only queries read them, so they hold for all documents alike.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::options::bad_option;
use crate::text::lowered;
use crate::{ReplyValue, SearchError};

/// The words of all groups together. A definition is read without a pause.
const MOST_WORDS: usize = 10_000;
/// Of a word, and of the name of a group.
const MOST_BYTES: usize = 256;

/// Words that find each other.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SynonymGroups {
    /// The words of each group, in lower case and ascending.
    groups: BTreeMap<Arc<[u8]>, Vec<Arc<[u8]>>>,
    /// Ascending.
    memberships: Vec<SynonymMembership>,
}

/// A word, and the name of a group that has it.
type SynonymMembership = (Arc<[u8]>, Arc<[u8]>);

impl SynonymGroups {
    /// Adds words to a group, which may be new. [`SynonymGroups::settle`] must follow the last call.
    pub(super) fn add(&mut self, option: &str, group: &[u8], words: &[&[u8]]) -> Result<(), SearchError> {
        if words.is_empty() || words.len() > MOST_WORDS {
            return Err(bad_option(option, &format!("a group needs 1 to {MOST_WORDS} words")));
        }
        let group: Arc<[u8]> = group.into();
        for word in words.iter().map(|word| lowered(word)) {
            if word.is_empty() || word.len().max(group.len()) > MOST_BYTES {
                let why = format!("a word needs 1 to {MOST_BYTES} bytes, and the name of a group at most as many");
                return Err(bad_option(option, &why));
            }
            self.memberships.push((word.into(), group.clone()));
        }
        Ok(())
    }

    /// Sorts what was added, and forgets what came twice.
    pub(super) fn settle(&mut self) -> Result<(), SearchError> {
        self.memberships.sort();
        self.memberships.dedup();
        if self.memberships.len() > MOST_WORDS {
            return Err(SearchError::new(format!("ERR the synonyms of an index may have at most {MOST_WORDS} words")));
        }
        self.groups.clear();
        for (word, group) in &self.memberships {
            self.groups.entry(group.clone()).or_default().push(word.clone());
        }
        Ok(())
    }

    /// All words of each group that has this word, which is in lower case. A word may come twice.
    pub(crate) fn of<'a>(&'a self, word: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let first = self.memberships.partition_point(|own| *own.0 < *word);
        let groups = self.memberships[first..].iter().take_while(move |own| *own.0 == *word);
        groups.flat_map(|own| &self.groups[&own.1]).map(|other| &**other)
    }

    pub(super) fn push_arguments(&self, out: &mut Vec<Vec<u8>>) {
        for (group, words) in &self.groups {
            out.extend(["SYNONYMS".into(), group.to_vec(), words.len().to_string().into()]);
            out.extend(words.iter().map(|word| word.to_vec()));
        }
    }

    /// Each word with the names of its groups.
    pub(super) fn listed(&self) -> impl Iterator<Item = (ReplyValue, ReplyValue)> {
        self.memberships.chunk_by(|one, other| one.0 == other.0).map(|own| {
            (ReplyValue::bulk(&own[0].0), ReplyValue::Array(own.iter().map(|own| ReplyValue::bulk(&own.1)).collect()))
        })
    }
}
