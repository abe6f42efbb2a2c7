//! Clusters of embedded nodes under the replicated log.

mod busy;

use std::time::Duration;

use futures_lite::future::block_on;
use gridkv::config::ClusterConfig;
use gridkv::{Builder, Config, CoreHandle, Error, GridKv, Level, ReplicationMode, SetOptions};

use crate::support::{cpus, until};

const SHARDS: usize = 32;

fn embedded(cores: usize, seed: Option<&GridKv>) -> GridKv {
    let cluster = Some(ClusterConfig { timeout: Duration::from_secs(20), ..ClusterConfig::default() });
    let builder = Builder::from_config(Config { cluster, listen: None, http: None, ..Config::default() })
        .cores(&cores.min(cpus()).to_string())
        .unwrap()
        .shards(SHARDS as u32)
        .unwrap();
    // Each node has its share of the primaries.
    let builder = builder.replication(ReplicationMode::Log).sequence(false).peer_listen("127.0.0.1:0".parse().unwrap());
    let seeds = seed.map(|seed| seed.peer_addr().unwrap().to_string());
    builder.shutdown_timeout(Duration::ZERO).seeds(seeds).start().unwrap()
}

#[test]
fn embedded_nodes_share_the_data_of_a_node_that_was_alone() {
    let first = embedded(2, None);
    let keys: Vec<String> = (0..3000).map(|key| format!("key:{key}")).collect();
    let pairs: Vec<(&String, &String)> = keys.iter().zip(&keys).collect();
    assert!(block_on(first.set_many(&pairs)).unwrap().iter().all(Result::is_ok));
    let write_in_place = |core: CoreHandle| async move {
        core.write((0..).map(|key| format!("own:{key}")).find(|key| core.owns(key)).unwrap(), "x")
    };
    block_on(first.on_core(0, write_in_place)).unwrap().expect("a node that is alone writes in place");
    assert_eq!(block_on(first.get("key:1")).unwrap().unwrap(), "key:1");

    let nodes = [embedded(1, Some(&first)), embedded(2, Some(&first)), first];
    until("three copies everywhere", || {
        let views = nodes.each_ref().map(|node| block_on(node.cluster_status()).unwrap().unwrap());
        let mut placements = views.iter().flat_map(|view| &view.map.placements);
        placements.all(|it| it.replicas.iter().filter(|replica| !replica.filling).count() == 3).then_some(())
    });
    block_on(async {
        assert!(matches!(nodes[2].on_core(0, write_in_place).await.unwrap(), Err(Error::Reply(_))));
        let mut transfer = nodes[1].transaction().watch("key:2").await.unwrap();
        let replies = Vec::from_iter((1..=8).map(|n| transfer.incr(format!("account:{n}"), n)));
        let done = transfer.commit().await.expect("a transaction may use any shards");
        assert!(replies.into_iter().map(|reply| done.get(reply).unwrap()).eq(1..=8));
        let mut transfer = nodes[1].transaction().watch("account:1").await.unwrap();
        (2..=8).for_each(|n| _ = transfer.delete(format!("account:{n}")));
        nodes[0].incr("account:1", 1).await.unwrap();
        assert!(matches!(transfer.commit().await, Err(Error::Conflict)));
        assert_eq!(nodes[2].get("account:8").await.unwrap().unwrap(), "8");
        // The read cache of the first node has the old value.
        nodes[0].set("key:1", "new").await.unwrap();
        assert_eq!(nodes[2].get("key:1").await.unwrap().unwrap(), "new");
        nodes[1].set_with("key:1", "key:1", SetOptions::default().level(Level::All)).await.unwrap();
        for (at, node) in (1..).zip(&nodes) {
            let values = node.get_many(&keys).await.unwrap();
            assert!(keys.iter().enumerate().all(|(nth, key)| values.get(nth) == Some(key.as_bytes())));
            assert_eq!(node.incr("n", 1).await.unwrap(), at * 2 - 1);
            let on_core = node.on_core(0, |core| async move {
                let found = core.get_many(&["key:1", "none", "key:2"]).await?;
                Ok::<_, Error>((core.incr("n", 1).await?, found.get(2).map(<[u8]>::to_vec)))
            });
            assert_eq!(on_core.await.unwrap().unwrap(), (at * 2, Some(b"key:2".to_vec())));
            assert_eq!(node.incr_with_ttl("brief", 1, Duration::from_secs(1000)).await.unwrap(), at);
            assert_eq!(node.command("EXISTS").args(&keys[..100]).arg("none").await.unwrap().as_i64(), Some(100));
        }
        assert!(nodes[0].incr("key:1", 1).await.is_err());
        assert!(nodes[1].delete_many(&keys).await.unwrap().into_iter().all(|deleted| deleted.unwrap()));
        assert_eq!(nodes[0].get("key:2999").await.unwrap(), None);
    });
}
