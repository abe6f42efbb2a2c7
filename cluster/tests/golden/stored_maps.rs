//! The maps that releases have stored at the cluster versions 6 to 9 are read as maps of version 10.

use gridkv_cluster::ids::{NodeId, NodeNo};
use gridkv_cluster::map::{CatalogLog, CatalogRecord, ClusterFollowing, Map, MapChange, SwitchStage};
use gridkv_cluster::migrations::{is_older_map, raise_vote, read_stored_map};
use gridkv_cluster::register::Ballot;

use crate::recorded::recorded_bytes;
use crate::samples::{logged, map};

/// The bytes of each, and the map that they stand for.
fn stored_maps() -> Vec<(Vec<u8>, Map)> {
    let mut of_7 = vec![map(), logged()];
    of_7[1].placements[1].primary_epoch = 31;
    of_7.extend([SwitchStage::Repair, SwitchStage::Pause, SwitchStage::Seal].map(|stage| {
        let mut map = map();
        (map.switch.stage, map.switch.by, map.switch.expired_until) = (Some(stage), NodeNo(2), 77);
        map
    }));
    of_7.push(Map { following: Some(ClusterFollowing { by: NodeId(9), is_whole: true }), ..map() });
    let catalog = Some(CatalogLog { base: 3, records: vec![CatalogRecord { id: 4, bytes: b"change".into() }] });
    let of_8 = vec![map(), Map { catalog, ..logged() }];
    let maps = [vec![map()], of_7, of_8.clone(), of_8].concat();
    let bytes = Vec::from_iter((6..=9).flat_map(|version| recorded_bytes(&format!("maps-{version}.txt"))));
    assert_eq!(bytes.len(), maps.len());
    bytes.into_iter().zip(maps).collect()
}

#[test]
fn a_stored_map_and_a_vote_for_it_are_raised_to_the_same_bytes() {
    for (bytes, map) in stored_maps() {
        assert!(is_older_map(&bytes) && Map::decode(&bytes).is_err(), "no peer may send it");
        assert_eq!(read_stored_map(&bytes).as_ref(), Ok(&map));
        let mut vote = Some((Ballot::default(), bytes));
        // A node may be killed before or after it has stored the raised vote.
        for _ in 0..2 {
            raise_vote(&mut vote);
            assert_eq!(vote, Some((Ballot::default(), map.encode())));
        }
    }
}

#[test]
fn a_raised_map_without_a_lineage_is_the_ancestor_of_the_next_ones() {
    let raised = read_stored_map(&recorded_bytes("maps-7.txt")[1]).unwrap();
    let next = raised.after(&MapChange::Replicas(3)).unwrap();
    let later = next.after(&MapChange::Replicas(3)).unwrap();
    assert!(!next.has_parted_from(&raised) && !later.has_parted_from(&raised) && !later.has_parted_from(&next));
    assert!(next.placements.iter().zip(&raised.placements).all(|(new, old)| new.term() == old.term()));
    assert!(next.has_parted_from(&raised.after(&MapChange::Replicas(2)).unwrap()));
}

#[test]
fn a_damaged_map_is_read_or_refused() {
    for bytes in stored_maps().into_iter().map(|(bytes, _)| bytes).chain([logged().encode()]) {
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x81;
            for bytes in [&bytes[..at], &damaged] {
                assert_eq!(read_stored_map(bytes).map_or(Ok(()), |map| map.check()), Ok(()), "byte {at}");
            }
        }
    }
}
