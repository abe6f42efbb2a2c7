//! The layouts of keys in a world with lists: what its nodes know, and the requests that moves and walks send.
//!
//! Not here: the tasks that send them (`moves`), and the judgement (`world/log/moves.rs`).

use std::collections::BTreeMap;

use gridkv_cluster::log::RequestRun;
use gridkv_cluster::spanning::step::PASSED;
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::{MovingKeys, RemoteEntry, Store};
use gridkv_engine::together::TogetherRules;
use gridkv_engine::together::layout::GroupLayout;

use super::lists::ListCells;

/// No other request begins so.
const MARK: [u8; 8] = [252; 8];
/// A step takes so few keys along that a group needs several.
const MOVED_KEYS: usize = 3;

#[derive(Debug, Default)]
pub struct KnownLayouts {
    /// The newest one that the process of each node has seen.
    pub by_node: BTreeMap<usize, TogetherRules>,
    /// All that any node has seen.
    pub by_version: BTreeMap<u64, TogetherRules>,
    /// The first version that was seen with two contents.
    pub forked: Option<u64>,
    /// What the first walk has got wrong, and when.
    pub wrong_walk: Option<(u64, String)>,
    /// Keys that committed steps have moved, moves that they have finished, and walks that were judged.
    pub counts: [u64; 3],
}

impl KnownLayouts {
    /// The rules by which a node names keys.
    pub fn of(&self, node: usize) -> TogetherRules {
        self.by_node.get(&node).cloned().unwrap_or(TogetherRules::NONE)
    }

    /// A node has seen a layout.
    pub fn adopt(&mut self, node: usize, layout: GroupLayout) {
        let (version, rules) = (layout.version, TogetherRules::NONE.with_layout(layout));
        if self.by_version.entry(version).or_insert_with(|| rules.clone()).layout() != rules.layout() {
            self.forked.get_or_insert(version);
        }
        if version > self.of(node).version() {
            self.by_node.insert(node, rules);
        }
    }

    /// A node takes over the copies that one of its stores has got, committed or not.
    pub fn adopt_copies(&mut self, node: usize, store: &mut Store) {
        for shard in store.entries_mut().take_layout_news() {
            store.layout_after(shard, self.of(node).version()).into_iter().for_each(|it| self.adopt(node, it));
        }
    }
}

/// A request that no floor refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayoutRequest<'a> {
    /// Reads the shard's copy.
    Copy,
    /// The same, after the change that has locked it.
    FinalCopy,
    /// The check of a lock. It passes, and tells whether the shard has keys.
    Check,
    /// Tells the numbers of the lists in the shard.
    Walk,
    /// Lends the next keys of the layout with these bytes.
    Sweep(&'a [u8]),
    /// Takes these entries over.
    Changes(&'a [u8]),
}

/// The reply to [`LayoutRequest::Check`] in a shard without keys.
pub const EMPTY_SHARD: [u8; 2] = [PASSED, 0];

impl<'a> LayoutRequest<'a> {
    /// Its bytes.
    pub fn to_bytes(self) -> Vec<u8> {
        let (kind, rest) = match self {
            LayoutRequest::Copy => (0, &[][..]),
            LayoutRequest::FinalCopy => (1, &[][..]),
            LayoutRequest::Check => (2, &[][..]),
            LayoutRequest::Walk => (3, &[][..]),
            LayoutRequest::Sweep(layout) => (4, layout),
            LayoutRequest::Changes(entries) => (5, entries),
        };
        [&MARK[..], &[kind], rest].concat()
    }

    /// `None` for any other request.
    pub fn read(request: &'a [u8]) -> Option<LayoutRequest<'a>> {
        use LayoutRequest::*;
        let (kind, rest) = request.strip_prefix(&MARK)?.split_first()?;
        Some([Copy, FinalCopy, Check, Walk, Sweep(rest), Changes(rest)][usize::from(*kind)])
    }

    /// Runs it.
    pub fn run(self, RequestRun { store, shard, wall, .. }: RequestRun<'_>, cells: &ListCells, reply: &mut Vec<u8>) {
        match self {
            LayoutRequest::Copy | LayoutRequest::FinalCopy => {
                reply.extend(store.layout_after(shard, 0).iter().flat_map(GroupLayout::to_bytes));
            }
            LayoutRequest::Check => reply.extend([PASSED, (store.count_in(shard, None) > 0).into()]),
            LayoutRequest::Walk => {
                store.list_keys(shard, KeyHash::MIN, usize::MAX, 0, &mut |_, entry, _| {
                    reply.extend(cells.list_named(Database::of(entry.key).1).map(|list| list as u8));
                });
            }
            LayoutRequest::Sweep(layout) => {
                let layout = GroupLayout::read(layout).expect("a mover has written it");
                let MovingKeys { entries, next } = store.lend_moving(&layout).expect("it is in memory");
                let next = entries.get(MOVED_KEYS).map(|left| store.locate(&left.key)).or(next);
                reply.extend(next.unwrap_or(KeyHash::MIN).0.to_le_bytes());
                entries.iter().take(MOVED_KEYS).for_each(|entry| entry.write(reply));
            }
            LayoutRequest::Changes(entries) => {
                for entry in RemoteEntry::read_all(entries, store.keyspace(), false).expect("a mover has written them")
                {
                    store.take_over(entry, wall).expect("such a world has no limits");
                }
            }
        }
    }
}

/// The keys in the reply to a [`LayoutRequest::Sweep`].
pub fn swept(reply: &[u8], cells: &ListCells) -> MovingKeys {
    let (next, entries) = reply.split_first_chunk().expect("it begins with a position");
    MovingKeys {
        entries: RemoteEntry::read_all(entries, cells.keyspace, false).expect("a store has written them"),
        next: Some(KeyHash(u64::from_le_bytes(*next))).filter(|next| *next != KeyHash::MIN),
    }
}
