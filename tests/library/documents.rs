//! The handle of a JSON document, and documents in the change feed.

use gridkv::{Change, ChangeCursor, Error, FeedState, GridKv};
use serde_json::{Value, json};

fn embedded() -> gridkv::Blocking {
    GridKv::builder().cores("1").unwrap().start().unwrap().blocking()
}

#[test]
fn a_document_is_edited_by_paths() {
    let db = embedded();
    let cart = db.document("cart");
    assert_eq!((cart.get::<Value>().wait(), cart.get_at::<u8>("$.n").wait()), (Ok(None), Ok(vec![])));
    assert_eq!([(); 2].map(|()| cart.set_if_absent(&json!({"n": 1, "tags": []})).wait().unwrap()), [true, false]);
    assert_eq!(cart.incr_at("$.*", 2).wait(), Ok(vec![3]));
    assert_eq!(cart.push_at("$.*", &"new").wait(), Ok(vec![1]));
    assert_eq!(["$.owner", "$.no.owner"].map(|path| cart.set_at(path, &"ann").wait().unwrap()), [true, false]);
    let patch = json!({"n": null, "paid": 0.1});
    assert_eq!(["$", "$.no.patch"].map(|path| cart.merge_at(path, &patch).wait().unwrap()), [true, false]);
    assert_eq!(cart.remove_at("$.tags[0]").wait(), Ok(1));
    assert_eq!(cart.get().wait(), Ok(Some(json!({"tags": [], "owner": "ann", "paid": 0.1}))));
    assert!(matches!(cart.get_at::<u8>("$.owner").wait(), Err(Error::Json { .. })));
    for path in ["owner", "$owner"] {
        assert!(matches!(cart.remove_at(path).wait(), Err(Error::Reply(text)) if text.contains("begin with $")));
    }
    db.set("text", "").unwrap();
    assert_eq!(db.document("text").set(&1).wait(), Err(Error::WrongType));
}

#[test]
fn a_mirror_makes_each_opaque_edit_once() {
    let (source, mirror) = (embedded(), embedded());
    let (large, mut changes) = (source.document("large"), source.changes(ChangeCursor::start()));
    large.set(&Vec::from_iter(0..50_000)).wait().unwrap();
    let mut follow = || {
        let mut all = Vec::new();
        for batch in changes.by_ref().map(Result::unwrap) {
            (0..2).for_each(|_| mirror.apply(&batch.changes).unwrap());
            all.extend(batch.changes);
            if batch.state == FeedState::Current {
                break;
            }
        }
        all
    };
    follow();
    large.push_at("$", &7).wait().unwrap();
    large.set_at("$[20000]", &"edited").wait().unwrap();
    let is_opaque =
        |it: &Change| matches!(it, Change::Edit { edits, .. } if edits.are_opaque() && edits.iter().count() == 0);
    assert_eq!(Vec::from_iter(follow().iter().map(is_opaque)), [true, true]);
    assert_eq!(mirror.document("large").get::<Value>().wait(), large.get().wait());
}
