//! The replicas of this node's primaries, for `admin status`, the metrics page and the log: how far they are behind,
//! and whether one is full or has differed. Also the repairs of this node's disk.
//!
//! Only a shard's primary knows what its replicas lack. So each node reports on the shards whose primary it is, and
//! never on itself. Primaries are spread over all nodes, so a slow node shows in the reports of the others.
//!
//! Not here: how lag is measured ([`gridkv_cluster::log::LogShards::lags`]).

use std::collections::BTreeMap;
use std::net::SocketAddr;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::{ReplicaLag, ReplicationStats};
use gridkv_cluster::map::Member;
use gridkv_engine::disk::DataDirectory;
use serde_json::{Value, json};

use crate::cluster::NodeView;
use crate::cores::CoreRc;
use crate::cores::gather::each_core;
use crate::metrics::{MetricKind, MetricsPage};

/// What the replicated logs of one core report; all zero in a leaderless cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct CoreLogReport {
    pub(crate) stats: ReplicationStats,
    pub(crate) lags: BTreeMap<NodeNo, ReplicaLag>,
    /// The node whose memory limit its primaries meet before their own.
    pub(crate) fullest: Option<SocketAddr>,
}

/// The report of this core.
pub(crate) fn of_core(core: &CoreRc) -> CoreLogReport {
    let part = core.cluster_part.borrow();
    let report = part.as_ref().and_then(|part| {
        let log = part.log()?;
        let fullest = log.fullest_replica().and_then(|no| log.view().map.member(no)).map(|member| member.about.peer);
        Some(CoreLogReport { stats: log.stats(), lags: log.lags(part.now()), fullest })
    });
    report.unwrap_or_default()
}

/// Logs what the copies of this core have found wrong. `before` has the counts that are already logged.
pub(crate) fn report_faults(core: &CoreRc, before: &mut [u64; 3]) {
    let Some(stats) = core.replicated_log().map(|log| log.stats()) else { return };
    let all = [stats.mismatches, stats.lost_commits, stats.damaged_values];
    let [shards, times, values] = std::array::from_fn(|at| all[at].saturating_sub(before[at]));
    *before = all;
    if shards > 0 {
        tracing::error!(
            core = core.id.0,
            shards,
            "replicas on this node differed from their primaries, and are replaced by a full sync; the cause is faulty \
             memory or a bug: please report it"
        );
    }
    if times > 0 {
        tracing::error!(
            core = core.id.0,
            times,
            "data may be lost: a replica had committed writes that the log of its primary on this node lacks; check \
             whether disks have lost synced data, or old directories were put back"
        );
    }
    if values > 0 {
        tracing::error!(
            core = core.id.0,
            values,
            "values on disk cannot be read: their shards are fetched from other replicas; check this node's disk"
        );
    }
}

/// The lag of each member that has a replica of a shard whose primary is this node.
fn by_member<'a>(view: &'a NodeView, cores: &[CoreLogReport]) -> Vec<(&'a Member, ReplicaLag)> {
    let follows = |member: &&Member| {
        member.no != view.me && view.map.placements.iter().any(|p| p.primary == view.me && p.names(member.no))
    };
    let summed = |member: &'a Member| {
        let mut sum = ReplicaLag::default();
        for lag in cores.iter().filter_map(|core| core.lags.get(&member.no)) {
            sum.records += lag.records;
            sum.syncing += lag.syncing;
            sum.ms = sum.ms.max(lag.ms);
        }
        (member, sum)
    };
    view.map.present().filter(follows).map(summed).collect()
}

fn seconds(lag: &ReplicaLag) -> f64 {
    lag.ms as f64 / 1e3
}

/// Adds the replicated log to the JSON of `admin status`.
pub(crate) async fn add_to_status(core: &CoreRc, view: &NodeView, status: &mut Value) {
    add(view, &each_core(core, of_core).await, status);
    let dir = core.state.borrow().kept.as_ref().map(|kept| kept.log.borrow().place().dir().to_owned());
    if let Some(dir) = dir.filter(|_| view.map.has_log()) {
        status["here"]["damaged_files"] =
            json!(DataDirectory::damaged_files(&dir).map(|path| path.display().to_string()));
    }
}

fn add(view: &NodeView, cores: &[CoreLogReport], status: &mut Value) {
    if !view.map.has_log() {
        status["lag"] = Value::Null;
        return;
    }
    let lags = by_member(view, cores);
    let of = |(member, lag): &(&Member, ReplicaLag)| {
        json!({
            "no": member.no.0,
            "peer": member.about.peer.to_string(),
            "records": lag.records,
            "seconds": seconds(lag),
            "syncing": lag.syncing,
        })
    };
    let primaries = view.map.placements.iter().filter(|placement| placement.primary == view.me).count();
    status["lag"] = json!({ "primary_of": primaries, "replicas": lags.iter().map(of).collect::<Vec<_>>() });
    let sum = |count: fn(&ReplicationStats) -> u64| json!(cores.iter().map(|core| count(&core.stats)).sum::<u64>());
    status["here"]["mismatches"] = sum(|stats| stats.mismatches);
    status["here"]["returning"] = sum(|stats| stats.returning);
    status["here"]["open_batches"] = sum(|stats| stats.open_batches);
    status["here"]["lost_commits"] = sum(|stats| stats.lost_commits);
    status["here"]["damaged_values"] = sum(|stats| stats.damaged_values);
}

/// Writes the lag of each replica. Its label is its address, which unlike its number outlasts a restart.
pub(crate) fn write_metrics(page: &mut MetricsPage, view: &NodeView, cores: &[CoreLogReport]) {
    let lags: BTreeMap<SocketAddr, ReplicaLag> =
        by_member(view, cores).into_iter().map(|(member, lag)| (member.about.peer, lag)).collect();
    let mut family = |name: &str, help: &str, value: fn(&ReplicaLag) -> f64| {
        let samples = lags.iter().map(|(peer, lag)| (peer.to_string(), value(lag)));
        page.labelled(&format!("gridkv_cluster_replica_{name}"), MetricKind::Gauge, help, "replica", samples);
    };
    family("lag_records", "Records of this node's primaries that a replica has not confirmed.", |l| l.records as f64);
    family("lag_seconds", "For how long a replica has lacked a record of this node's primaries.", seconds);
    family("syncing_shards", "Shards of this node's primaries that a replica gets by a full sync.", |l| {
        l.syncing as f64
    });
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::commands::cluster::tests::three;
    use crate::metrics::page;
    use crate::metrics::tests::{node, parse_page, value};

    /// The view of the first node, which is the primary of all shards.
    fn of_primary() -> NodeView {
        let view = three();
        NodeView { me: NodeNo(1), map: Arc::new((*view.map).clone().with_log()), ..view }
    }

    /// A core behind which the third node lags.
    fn core(records: u64, ms: u64) -> CoreLogReport {
        let mut lag = ReplicaLag::default();
        (lag.records, lag.ms) = (records, ms);
        CoreLogReport { lags: [(NodeNo(3), lag)].into(), ..CoreLogReport::default() }
    }

    fn status(view: &NodeView, cores: &[CoreLogReport]) -> Value {
        let mut status = json!({});
        add(view, cores, &mut status);
        status
    }

    #[test]
    fn the_status_has_each_replica_of_this_nodes_primaries() {
        let seen = status(&of_primary(), &[core(5, 300), core(2, 1500)]);
        let replicas = json!([
            { "no": 2, "peer": "10.0.0.2:7380", "records": 0, "seconds": 0.0, "syncing": 0 },
            { "no": 3, "peer": "10.0.0.3:7380", "records": 7, "seconds": 1.5, "syncing": 0 },
        ]);
        assert_eq!(seen["lag"], json!({ "primary_of": 32, "replicas": replicas }));
        let of_replica = NodeView { me: NodeNo(2), ..of_primary() };
        assert_eq!(status(&of_replica, &[])["lag"], json!({ "primary_of": 0, "replicas": [] }));
        assert_eq!(status(&three(), &[])["lag"], Value::Null, "a leaderless cluster has no lag");
    }

    #[test]
    fn each_replica_has_its_own_samples() {
        let mut page = page(&node());
        write_metrics(&mut page, &of_primary(), &[core(5, 300), core(2, 1500)]);
        let samples = parse_page(&page.text());
        let at = |name: &str, peer| value(&samples, &format!("gridkv_cluster_replica_{name}"), &[("replica", peer)]);
        assert_eq!([at("lag_records", "10.0.0.3:7380"), at("lag_seconds", "10.0.0.3:7380")], [7.0, 1.5]);
        assert_eq!([at("lag_records", "10.0.0.2:7380"), at("syncing_shards", "10.0.0.2:7380")], [0.0, 0.0]);
    }
}
