//! What decides whom a node trusts: secret files, sealed datagrams, rules for users. Arbitrary bytes are read or
//! refused; nobody is heard who does not have the secret.
#![no_main]

use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr};

use gridkv_engine::command::rights::Rights;
use gridkv_fuzz::split;
use gridkv_net::seal::Seal;
use gridkv_net::trust::ClusterSecret;
use libfuzzer_sys::fuzz_target;

/// Two nodes of one cluster.
type Nodes = (Seal, Seal);

thread_local! {
    static NODES: RefCell<Nodes> = RefCell::new({
        let secret = ClusterSecret::random().expect("random numbers");
        let node = || Seal::new(&secret).expect("random numbers");
        (node(), node())
    });
}

/// A datagram from elsewhere, then one of the other node that was changed on its way, then the true one.
fn datagrams((one, two): &mut Nodes, bytes: &[u8], at: usize) {
    let from = SocketAddr::from((Ipv4Addr::LOCALHOST, 7380));
    assert!(two.open(from, &mut bytes.to_vec()).is_err(), "nobody sealed it");
    let mut sealed = Vec::new();
    one.seal(bytes, &mut sealed);
    let mut changed = sealed.clone();
    let at = at % changed.len();
    changed[at] ^= bytes.first().map_or(1, |byte| byte | 1);
    assert!(two.open(from, &mut changed).is_err(), "byte {at} was changed");
    assert_eq!(two.open(from, &mut sealed).expect("it is whole, and new"), bytes);
}

/// Rights that are described and read again are the same. Without parentheses, in which spaces separate rules, too.
fn rules(bytes: &[u8]) {
    let apply = |rules: &[u8], separator: u8| {
        let mut rights = Rights::default();
        for rule in rules.split(|byte| *byte == separator).filter(|rule| !rule.starts_with(b"(")) {
            let _ = rights.apply(rule);
        }
        rights.describe()
    };
    let described = apply(bytes, b'\n');
    assert_eq!(apply(&described, b' '), described, "{}", String::from_utf8_lossy(&described));
}

fuzz_target!(|input: &[u8]| {
    let (mut schedule, bytes) = split(input);
    match schedule.below(3) {
        0 => NODES.with_borrow_mut(|nodes| datagrams(nodes, bytes, schedule.below(256))),
        1 => rules(bytes),
        _ => {
            if let Ok(secret) = ClusterSecret::parse(&String::from_utf8_lossy(bytes)) {
                assert!(ClusterSecret::parse(&secret.to_file()) == Ok(secret));
            }
        }
    }
});
