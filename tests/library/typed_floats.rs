//! Typed maps and collections return each float exactly, or refuse it.

use std::collections::BTreeMap;

use futures_lite::future::block_on;
use gridkv::{Error, GridKv};
use serde::{Deserialize, Serialize};

/// Its tag makes serde read each number as an `f64` first.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Reading {
    Wide { number: Option<f64> },
    Narrow { numbers: BTreeMap<String, (f32,)> },
}

fn readings(number: f64) -> [Reading; 2] {
    [Reading::Wide { number: Some(number) }, Reading::Narrow { numbers: [("a".to_owned(), (number as f32,))].into() }]
}

#[test]
fn finite_floats_come_back_exactly() {
    let map = GridKv::builder().cores("1").unwrap().start().unwrap().map("prices");
    let edges = [-0.0, 5e-324, f32::MAX.into(), 7.038531e-26f32.into()];
    for written in (1..300).map(|cents| f64::from(cents) * 0.0119).chain(edges).map(readings) {
        block_on(map.set("k", &written)).unwrap();
        assert_eq!(format!("{:?}", block_on(map.get("k")).unwrap().unwrap()), format!("{written:?}"));
    }
}

#[test]
fn a_float_that_json_lacks_is_refused() {
    let db = GridKv::builder().cores("1").unwrap().start().unwrap();
    for value in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY].into_iter().flat_map(readings) {
        assert!(matches!(block_on(db.map("m").set("k", &value)), Err(Error::Json { .. })), "{value:?}");
        assert!(matches!(db.list("l").json::<Reading>().push_back(&value).wait(), Err(Error::Json { .. })));
        assert!(matches!(block_on(db.map("m").get_or_load("k", async || Ok(value))), Err(Error::Json { .. })));
    }
    assert_eq!(block_on(db.get("m:k")), Ok(None));
}
