//! The network as the probes show it, and what the layout cannot bear, for `admin status` and the metrics page.
//!
//! Not here: the words for broken links and slow members (`troubles`).

use std::collections::BTreeMap;

use gridkv_cluster::ids::NodeNo;
use serde_json::{Value, json};

use crate::cluster::NodeView;
use crate::cluster::network_news::too_few_shards;
use crate::commands::troubles::list;
use crate::metrics::{MetricKind, MetricsPage};

/// What to do if the zones of some members look like mistakes: each name counts as a zone, and so does none.
pub(super) fn doubtful_zones(view: &NodeView) -> Option<String> {
    let zones = members_by_zone(view);
    if zones.len() > 1 && zones.contains_key("") {
        let without = view.map.present().filter(|it| it.about.zone.is_empty()).map(|it| it.about.peer);
        return Some(format!("give {} a --zone, as the other nodes have", list(without)));
    }
    let twin = |zone: &&str| zones.keys().find(|other| *other > zone && other.eq_ignore_ascii_case(zone));
    let (one, other) = zones.keys().find_map(|zone| Some((zone, twin(zone)?)))?;
    Some(format!("correct --zone: {one:?} and {other:?} count as two zones"))
}

/// What to do if all of a zone's several members are away. The cluster takes that for a fault of the network.
pub(super) fn lost_zone(view: &NodeView) -> Option<String> {
    let runs = |zone: &str| view.map.present().any(|it| it.about.zone == zone && view.alive.contains(&it.no));
    let (zone, _) = members_by_zone(view).into_iter().find(|&(zone, members)| members > 1 && !runs(zone))?;
    Some(format!(
        "the cluster does not replace the whole zone {zone:?} by itself: if that is gone for good, run \
         `gridkv-node admin remove` for each of its nodes"
    ))
}

fn members_by_zone(view: &NodeView) -> BTreeMap<&str, usize> {
    let mut zones = BTreeMap::new();
    view.map.present().for_each(|member| *zones.entry(member.about.zone.as_str()).or_default() += 1);
    zones
}

/// What to do about zones that the cluster cannot lose. With enough zones and copies, it spreads by itself.
pub(super) fn zone_advice(view: &NodeView) -> Option<String> {
    let cure = match () {
        () if members_by_zone(view).len() < 3 => "run nodes in three zones",
        () if view.map.quorums.n < 3 => "keep three copies of each shard",
        () => return None,
    };
    let named =
        view.facts().reach.critical_zones().iter().map(|zone| format!("{zone:?}")).reduce(|a, b| a + " or " + &b);
    Some(format!("the loss of the zone {} would stop the cluster: {cure}", named?))
}

/// Adds to the JSON of `admin status`.
pub(super) fn add_to_status(view: &NodeView, status: &mut Value) {
    status["zones"] = json!(members_by_zone(view));
    status["critical_zones"] = json!(view.facts().reach.critical_zones());
    status["too_few_shards"] = json!(view.map.cores_beyond_shards().map(|cores| too_few_shards(&view.map, cores)));
}

/// Writes the metrics. A member's label is its address, which unlike its number outlasts a restart.
pub(super) fn write_metrics(page: &mut MetricsPage, view: &NodeView) {
    let (found, critical) = (&view.network, view.facts().reach.critical_zones().len());
    page.single("gridkv_cluster_critical_zones", MetricKind::Gauge, "Zones whose loss would stop shards.", critical);
    let mut family = |name: &str, help: &str, value: &dyn Fn(NodeNo) -> Option<f64>| {
        let others = view.map.present().filter(|member| member.no != view.me);
        let samples: BTreeMap<_, _> =
            others.filter_map(|it| Some((it.about.peer.to_string(), value(it.no)?))).collect();
        page.labelled(&format!("gridkv_cluster_peer_{name}"), MetricKind::Gauge, help, "peer", samples.into_iter());
    };
    family("round_trip_seconds", "The usual time in which another member answers this node.", &|no| {
        found.round_trips.get(&no).map(|&ms| ms as f64 / 1e3)
    });
    family("link_broken", "1 while this node cannot reach a member that others can.", &|no| {
        Some(found.is_broken(view.me, no).into())
    });
    family("link_lossy", "1 while the link to a member loses many packets, or flaps.", &|no| {
        Some(found.is_lossy(view.me, no).into())
    });
    family("slow", "1 while a member is much slower than the others.", &|no| Some(found.slow.contains_key(&no).into()));
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use gridkv_cluster::health::{ClusterState, NetworkFindings};

    use super::*;
    use crate::commands::advice::next_steps;
    use crate::commands::cluster::tests::three;
    use crate::metrics::page;
    use crate::metrics::tests::{node, parse_page, value};

    fn with(found: NetworkFindings) -> NodeView {
        NodeView { network: Arc::new(found), map: (*three().map).clone().with_log().into(), ..three() }
    }

    fn to_do(view: &NodeView) -> String {
        next_steps(view, &view.verdict_by_map()).unwrap_or_default()
    }

    #[test]
    fn a_lossy_link_is_named_and_blocks_nothing() {
        let view = with(NetworkFindings { lossy: [(NodeNo(1), NodeNo(2))].into(), ..Default::default() });
        assert_eq!(to_do(&view), "check the network between 10.0.0.1:7380 and 10.0.0.2:7380, which loses packets");
        assert_eq!(view.verdict_by_map().state, ClusterState::Degraded);
        assert!(!view.facts().is_out_of_touch());
    }

    #[test]
    fn a_broken_link_and_a_slow_member_are_named() {
        let broken = with(NetworkFindings { broken: [(NodeNo(1), NodeNo(2))].into(), ..Default::default() });
        assert_eq!(to_do(&broken), "check the network between 10.0.0.2:7380 and 10.0.0.1:7380, which is broken");
        let both = with(NetworkFindings {
            broken: [1, 3].map(|no| (NodeNo(no.min(2)), NodeNo(no.max(2)))).into(),
            ..Default::default()
        });
        let mut alone = NodeView { alive: [NodeNo(2)].into(), ..both };
        Arc::make_mut(&mut alone.map).voters = vec![NodeNo(2)];
        assert!(to_do(&alone).starts_with("check the network") && !to_do(&alone).contains("loss"), "{}", to_do(&alone));
        let (slow, round_trips) = ([(NodeNo(3), 210)].into(), [(NodeNo(3), 200)].into());
        let slow = with(NetworkFindings { slow, round_trips, ..Default::default() });
        assert!(to_do(&slow).contains("10.0.0.3:7380") && to_do(&slow).contains("210 ms"), "{}", to_do(&slow));
        assert_eq!(slow.verdict_by_map().state, ClusterState::Degraded);
        assert!(slow.verdict_by_map().allows_restart(), "a restart may be the cure");

        let mut page = page(&node());
        write_metrics(&mut page, &slow);
        let samples = parse_page(&page.text());
        let of = |name| value(&samples, &format!("gridkv_cluster_peer_{name}"), &[("peer", "10.0.0.3:7380")]);
        assert_eq!(["round_trip_seconds", "slow", "link_broken"].map(of), [0.2, 1.0, 0.0]);
    }

    #[test]
    fn a_forgotten_zone_one_in_another_case_and_a_lost_one_have_their_advice() {
        let in_zones = |zones: [&str; 3]| {
            let mut view = with(NetworkFindings::default());
            let members = Arc::make_mut(&mut view.map).members.iter_mut();
            members.zip(zones).for_each(|(member, zone)| member.about.zone = zone.into());
            view
        };
        assert_eq!(to_do(&in_zones(["a", "b", ""])), "give 10.0.0.3:7380 a --zone, as the other nodes have");
        assert_eq!(to_do(&in_zones(["a", "b", "A"])), "correct --zone: \"A\" and \"a\" count as two zones");
        let lost = |zones| lost_zone(&NodeView { alive: [NodeNo(2)].into(), ..in_zones(zones) });
        assert!(lost(["a", "b", "a"]).unwrap().contains("whole zone \"a\"") && lost(["a", "b", "c"]).is_none());
    }

    #[test]
    fn the_status_warns_of_a_critical_zone_and_of_cores_without_shards() {
        let mut view = with(NetworkFindings::default());
        for (member, zone) in Arc::make_mut(&mut view.map).members.iter_mut().zip(["a", "b", "a"]) {
            (member.about.zone, member.about.cores) = (zone.into(), 16);
        }
        assert!(to_do(&view).starts_with("the loss of the zone \"a\" would stop the cluster"), "{}", to_do(&view));
        let mut status = json!({});
        add_to_status(&view, &mut status);
        assert_eq!(status["critical_zones"], json!(["a"]));
        assert!(status["too_few_shards"].as_str().unwrap().contains("48 cores and only 32 shards"), "{status}");
    }
}
