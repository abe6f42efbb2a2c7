//! The RESP of a long value, when its memory was made ahead.

use gridkv_engine::backend::{DEFAULT_BACKEND, Registry};
use gridkv_engine::buffer::LONG;
use gridkv_engine::command::{CommandContext, resolve};
use gridkv_engine::store::{RequestName, Store, StoreConfig};

use crate::resp::{Protocol, Writer};

#[test]
#[cfg_attr(miri, ignore)]
fn a_reply_goes_on_in_the_copy_of_the_old_value_whatever_is_before_it() {
    let (old, new) = (Vec::from_iter((0..LONG).map(|at| at as u8)), vec![7; LONG]);
    let (args, config, head) = (&[b"GETSET", &b"k"[..], &new], StoreConfig::default(), format!("${LONG}\r\n"));
    let spec = resolve(args).unwrap();
    let capacities = ["", "+OK\r\n"].map(|before| {
        let backend = Registry::default().make(DEFAULT_BACKEND, &config.backend()).unwrap();
        let (store, mut reply) = (&mut Store::new(config.clone(), backend), Vec::from(before));
        store.set(store.locate(b"k"), b"k", &old, 0, 1).unwrap();
        loop {
            store.name_request(Some(RequestName::Queued(1)));
            if spec.prepare_copies(args, store).unwrap() {
                break;
            }
            store.step_prepared(1);
        }
        let out = &mut Writer::new(Protocol::Resp2, &mut reply);
        spec.run.unwrap()(&mut CommandContext { store, args, now: 1, out, aux: 0 });
        assert!(reply == [before.as_bytes(), head.as_bytes(), &old, b"\r\n"].concat(), "{before}");
        reply.capacity()
    });
    assert_eq!(capacities[0], capacities[1], "a buffer that has grown depends on what it had");
}
