//! Publish and subscribe through the crate.

use gridkv::{GridKv, Lagged};

use crate::support::until;

#[test]
fn an_application_is_told_how_many_messages_it_has_missed() {
    let db = GridKv::builder().start().unwrap().blocking();
    let (mut news, mut all) = (db.subscribe(["news"]).unwrap(), db.subscribe_patterns(["n*"]).unwrap());
    for n in 0..12 {
        assert_eq!(db.publish("news", vec![n; 1 << 20]).unwrap(), 2);
        let message = all.next().unwrap().unwrap();
        assert_eq!((message.payload[0], &message.pattern.unwrap()[..]), (n, &b"n*"[..]));
    }
    drop(all);
    until("a dropped stream is no subscriber", || (db.publish("none", "").unwrap() == 0).then_some(()));
    db.close().unwrap();
    let Some(Err(Lagged(missed))) = news.next() else { panic!("12 MiB do not fit") };
    assert!(news.map(|message| message.unwrap().payload[0]).eq(missed as u8..12));
}
