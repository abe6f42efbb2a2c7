//! Mirrors of all five types.

use super::mirror::Mirror;
use crate::support::Node;
use crate::support::collections::{edit, elements, fill, names, ordered, read};
use crate::support::resp::{Client, Reply, ask, text};

/// A collection as a Redis client keeps it, by the rules of the manual.
#[derive(Default)]
pub(crate) struct MirroredCollection {
    kind: String,
    version: String,
    expiry: i64,
    /// Names, with their values or scores.
    elements: Vec<(Vec<u8>, Vec<u8>)>,
}

impl MirroredCollection {
    pub(crate) fn apply(&mut self, change: &[Reply]) {
        let [kind, version, expiry, edits] = change else { panic!("{change:?}") };
        if text(version) <= self.version {
            return;
        }
        (self.kind, self.version, self.expiry) = (text(kind), text(version), expiry.integer());
        for edit in edits.elements().iter().map(Reply::elements) {
            let (verb, number) = (text(&edit[0]), |at: usize| edit[at].integer() as usize);
            if self.kind != "list" && verb != "cut" {
                self.elements.retain(|(name, _)| name != edit[1].bytes());
            }
            match verb.as_str() {
                "put" => {
                    self.elements.push((edit[1].bytes().into(), edit.get(2).map_or(vec![], |it| it.bytes().into())))
                }
                "insert" => self.elements.insert(number(2), (edit[1].bytes().into(), vec![])),
                "cut" => {
                    self.elements = self.ordered();
                    self.elements.drain(number(1)..self.elements.len().min(number(1) + number(2)));
                }
                _ => assert_eq!(verb, "remove"),
            }
        }
    }

    fn ordered(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        ordered(&self.kind, self.elements.clone())
    }
}

pub(crate) fn assert_mirrored(mirror: &Mirror, client: &mut Client) {
    let none = MirroredCollection::default();
    for (kind, key) in names() {
        let copy = mirror.collections.get(key.as_bytes()).unwrap_or(&none);
        assert_eq!(copy.expiry, read(client, &format!("PEXPIRETIME {key}")).integer().max(0), "{key}");
        if kind == "stream" {
            let entries = copy.elements.iter().filter(|(name, _)| name[0] >= 0x10).count();
            assert_eq!(entries as i64, read(client, &format!("XLEN {key}")).integer(), "{key}");
        } else {
            assert!(copy.ordered() == elements(client, kind, &key), "{key}");
        }
    }
}

#[test]
fn large_collections_come_in_pieces_while_they_are_written_and_then_as_edits() {
    let node = Node::start(&["--cores", "2"]);
    let (mut client, mut mirror, mut seed) = (node.connect(), Mirror::default(), 1);
    fill(&mut client, 1000);
    let batches = (0..500).position(|_| {
        edit(&mut client, &mut seed, 20);
        mirror.read(&mut client, &["BYTES", "30000"]).unwrap() != "copying"
    });
    assert!(batches.is_some_and(|batches| batches > 20), "{batches:?}");
    mirror.catch_up(&mut client);
    assert_mirrored(&mirror, &mut client);
    ask(&mut client, "SADD set0 new");
    ask(&mut client, "EXPIRE set0 5000");
    let reply = client.call(&["CHANGES", mirror.cursor.as_ref().unwrap()]);
    let edits = reply.elements()[2].elements().iter().map(|change| change.elements()[6].elements().len());
    assert_eq!(edits.collect::<Vec<_>>(), [1, 0]);
}
