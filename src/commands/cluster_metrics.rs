//! The cluster part of the metrics page: this node's view, and the metrics of its cores' state machines and links.
//!
//! As everywhere on that page, a metric of the cores appears twice: as `gridkv_core_cluster_…` with a `core`
//! label, and as the sum `gridkv_cluster_…`. A value that exists once per node has only the second name. Shards
//! are counted by the same function as in `CLUSTER GRIDKV STATUS`; a moving shard may be degraded too.
//!
//! A node that stands alone, or that no cluster has admitted yet, shows none of this: a zero would mean that all
//! is well.

use std::collections::BTreeSet;

use gridkv_cluster::control::watch::at_risk;
use gridkv_cluster::health::{HealthVerdict, MemberTrouble};
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::leaderless::shards::ShardStats;
use gridkv_cluster::log::ReplicationStats;
use gridkv_net::peer::{LinkCounters, Priority};

use crate::cluster::NodeView;
use crate::cluster::control::Gossiped;
use crate::commands::{health, lag, process_metrics, saving, transports};
use crate::cores::CoreRc;
use crate::cores::gather::{each_core, on_core};
use crate::metrics::{MetricKind, MetricsPage, NodeMetrics, Number, number, page};

/// The metrics of one core's state machines and links.
#[derive(Clone, Copy, Debug, Default)]
struct CoreNumbers {
    machines: ShardStats,
    log: ReplicationStats,
    links: LinkCounters,
    unsent: u64,
}

/// Renders the metrics page of a node, with the part about its cluster.
pub(crate) async fn render(core: &CoreRc, node: &NodeMetrics) -> String {
    let mut page = page(node);
    let has_uring = core.state.borrow().settings.facts.io.io == crate::config::Io::IoUring;
    page.single(
        "gridkv_io_uring",
        MetricKind::Gauge,
        "1 if the I/O driver is io_uring, 0 if it is poll.",
        u8::from(has_uring),
    );
    process_metrics::write(&mut page, node.uptime).await;
    saving::write_metrics(core, &mut page).await;
    super::tool_reports::write_metrics(core, &mut page).await;
    if core.cluster_part.borrow().is_some() {
        let (cores, logs): (Vec<_>, Vec<_>) = each_core(core, numbers).await.into_iter().flatten().unzip();
        let seen = |core: &CoreRc| Some((super::view::seen(core)?, core.control.borrow().as_ref()?.gossiped()?));
        let seen = on_core(core, 0, seen).await.flatten();
        if let Some((view, gossiped)) = seen {
            write(&mut page, &view, &health::verdict(core, &view).await, &gossiped, &cores);
            lag::write_metrics(&mut page, &view, &logs);
            super::network::write_metrics(&mut page, &view);
            transports::gather(core).await.iter().for_each(|used| used.write_metrics(&mut page));
        }
    }
    page.text()
}

fn numbers(core: &CoreRc) -> Option<(CoreNumbers, lag::CoreLogReport)> {
    let (machines, unsent) = core.cluster_part.borrow().as_ref().map(|part| (part.stats(), part.unsent))?;
    let links = core.connections.borrow_mut().as_mut().and_then(|connections| Some(connections.links()?.0.counters()));
    let report = lag::of_core(core);
    Some((CoreNumbers { machines, log: report.stats, links: links.unwrap_or_default(), unsent }, report))
}

/// Every metric of a core.
static NUMBERS: [Number<CoreNumbers>; 72] = [
    number!(Counter "cluster_operations_total" "Operations on replicated keys that were started.",
        machines.coordinator.begun),
    number!(Gauge "cluster_operations_under_way" "Operations that wait for replicas now.",
        machines.coordinator.under_way),
    number!(Counter "cluster_operations_unknown_total" "Writes that ended with an unknown result: done or not.",
        machines.coordinator.unknown),
    number!(Counter "cluster_operations_failed_total" "Operations that failed and changed nothing.",
        machines.coordinator.failed),
    number!(Counter "cluster_operations_restarted_total" "Operations restarted because their shard had moved.",
        machines.coordinator.restarted),
    number!(Counter "cluster_operations_asked_again_total" "Operations that asked again because a replica did not answer.",
        machines.coordinator.asked_again),
    number!(Counter "cluster_read_repairs_total" "Reads that found different versions on the replicas.",
        machines.coordinator.read_repairs),
    number!(Counter "cluster_replica_writes_total" "Writes that this node confirmed as a replica.",
        machines.replica.writes),
    number!(Counter "cluster_replica_reads_total" "Reads that this node answered as a replica.",
        machines.replica.reads),
    number!(Counter "cluster_replica_refused_epoch_total" "Requests of other nodes refused because the two nodes' maps differed.",
        machines.replica.refused_epoch),
    number!(Counter "cluster_replica_refused_total" "Requests of other nodes refused for other reasons.",
        machines.replica.refused),
    number!(Counter "cluster_replica_sent_bytes_total" "Bytes of entries sent to fill or repair other replicas.",
        machines.replica.sent_bytes),
    number!(Gauge "cluster_hints" "Writes kept now for replicas that are away.", machines.hints.waiting),
    number!(Counter "cluster_hints_kept_total" "Writes that were kept for a replica that was away.",
        machines.hints.kept),
    number!(Counter "cluster_hints_delivered_total" "Kept writes delivered to their replica.",
        machines.hints.delivered),
    number!(Counter "cluster_hints_dropped_total" "Kept writes dropped: too old, no room, or the replica is gone.",
        machines.hints.dropped),
    number!(Gauge "cluster_fill_shards" "Shards of which this node's copy is not complete yet.",
        machines.fill.filling),
    number!(Gauge "cluster_fill_blocked_shards" "Shards that cannot be filled because too few sources can be reached.",
        machines.fill.blocked),
    number!(Counter "cluster_fill_completed_total" "Times that this node's copy of a shard became complete.",
        machines.fill.filled),
    number!(Counter "cluster_fill_dropped_shards_total" "Copies of shards deleted here because other nodes hold them now.",
        machines.fill.dropped),
    number!(Counter "cluster_fill_entries_total" "New entries received to fill shards.",
        machines.fill.sync.pulled),
    number!(Counter "cluster_fill_bytes_total" "Bytes transferred to fill shards.", machines.fill.sync.bytes),
    number!(Gauge "cluster_fill_rate_bytes" "Most bytes per second to fill shards; lower while clients are busy.",
        machines.fill.rate),
    number!(Counter "cluster_fill_failed_total" "Failed attempts to fill a shard.",
        machines.fill.sync.failed),
    number!(Counter "cluster_repair_cycles_total" "Repair rounds that compared all pairs of copies.",
        machines.repair.cycles),
    number!(Gauge "cluster_repair_dirty" "Pairs of copies that wait for an extra comparison.",
        machines.repair.dirty),
    number!(Counter "cluster_repair_comparisons_total" "Comparisons of a copy with that of another node.",
        machines.repair.sync.begun),
    number!(Counter "cluster_repair_equal_total" "Comparisons that found no difference.",
        machines.repair.sync.equal),
    number!(Counter "cluster_repair_differences_total" "Entries that differed from those of another node.",
        machines.repair.differences),
    number!(Counter "cluster_repair_bytes_total" "Bytes transferred to repair differences.",
        machines.repair.sync.bytes),
    number!(Counter "cluster_repair_failed_total" "Comparisons that failed.", machines.repair.sync.failed),
    number!(Counter "cluster_purge_rounds_total" "Rounds started to remove the old tombstones of a shard.",
        machines.purge.rounds),
    number!(Counter "cluster_purge_completed_total" "Rounds that ended with the old tombstones removed on every replica.",
        machines.purge.purged),
    number!(Counter "cluster_purge_failed_total" "Rounds to remove old tombstones that were given up.",
        machines.purge.failed),
    number!(Gauge "cluster_purge_blocked_shards" "Shards that keep old tombstones because a replica is away or incomplete.",
        machines.purge.blocked),
    number!(Gauge "cluster_log_primaries" "Shards whose primary is this node, under the replicated log.", log.primaries),
    number!(Counter "cluster_log_promotions_total" "Times that this node became a shard's primary, planned or by failover.",
        log.promotions),
    number!(Counter "cluster_log_records_total" "Records that this node wrote as a primary.", log.records),
    number!(Counter "cluster_log_forwarded_total" "Requests sent to another node to be run there.", log.forwarded),
    number!(Counter "cluster_log_sections_total" "Records, requests and other parts of messages sent to other nodes.",
        log.sections),
    number!(Counter "cluster_log_shard_turns_total" "Turns of a shard's machine; the usual request needs none.",
        log.shard_turns),
    number!(Gauge "cluster_log_tail_bytes" "Bytes of records that wait for their commit, with their undo.",
        log.tail_bytes),
    number!(Gauge "cluster_log_backlog_bytes" "Bytes of records kept for replicas that catch up.", log.backlog_bytes),
    number!(Counter "cluster_sequence_requests_total" "Pipelines and transactions that this node ran as the sequencer.",
        log.sequenced),
    number!(Gauge "cluster_sequence_open_batches" "Batches that this node has numbered, and that are not committed.",
        log.open_batches),
    number!(Counter "cluster_sequence_speculative_total" "Batches for which this node has saved a round trip.",
        log.speculative_batches),
    number!(Counter "cluster_sequence_misses_total" "Batches that this node has had to take back by ending its generation.",
        log.missed_batches),
    number!(Counter "cluster_hot_key_cache_hits_total" "Reads of other nodes' keys that a cache answered.",
        log.hot_hits),
    number!(Counter "cluster_hot_key_cache_misses_total" "Reads that missed that cache.", log.hot_misses),
    number!(Gauge "cluster_hot_key_cache_bytes" "Bytes of that cache.", log.hot_bytes),
    number!(Counter "cluster_log_mismatches_total" "Times that a replica differed from its primary at the same position.",
        log.mismatches),
    number!(Gauge "cluster_log_returning_shards" "Copies that are back from this node's disk, and have not caught up.",
        log.returning),
    number!(Counter "cluster_log_lost_commits_total" "Times that a replica had a committed record that its primary lacks.",
        log.lost_commits),
    number!(Counter "cluster_log_damaged_values_total" "Values on disk that could not be read, and were fetched again.",
        log.damaged_values),
    number!(Counter "cluster_unsent_total" "Messages about shards that could not be sent: no link took them.", unsent),
    number!(Counter "cluster_links_dialled_total" "Connections to other nodes started.", links.dialled),
    number!(Counter "cluster_links_accepted_total" "Connections of other nodes accepted.", links.accepted),
    number!(Counter "cluster_links_up_total" "Links to other nodes that came up.", links.ups),
    number!(Counter "cluster_links_down_total" "Links to other nodes that went down.", links.downs),
    number!(Counter "cluster_links_silent_total" "Links closed because the other node was silent.", links.silent),
    number!(Counter "cluster_links_malformed_total" "Links closed because of malformed data.", links.malformed),
    number!(Counter "cluster_links_refused_total" "Links that other nodes refused.", links.refused),
    number!(Counter "cluster_links_turned_away_total" "Connections that this node refused, such as those of another \
                                                       cluster.", links.turned_away),
    number!(Counter "cluster_received_messages_total" "Messages received from other nodes.", links.frames_in),
    number!(Counter "cluster_received_bytes_total" "Bytes of messages received from other nodes.", links.bytes_in),
    number!(Counter "cluster_sent_messages_total" "Messages sent to other nodes.", links.frames_out),
    number!(Counter "cluster_sent_bytes_total" "Bytes of messages sent to other nodes.", links.bytes_out),
    number!(Counter "cluster_sent_background_bytes_total" "Bytes sent to fill, repair and purge shards, and for kept writes.",
        links.bytes_out_at[Priority::Background as usize]),
    number!(Counter "cluster_sent_request_bytes_total" "Bytes sent for operations of clients.",
        links.bytes_out_at[Priority::Request as usize]),
    number!(Counter "cluster_sent_answer_bytes_total" "Bytes sent to answer other nodes.",
        links.bytes_out_at[Priority::Answer as usize]),
    number!(Counter "cluster_sent_control_bytes_total" "Bytes sent by the control plane.",
        links.bytes_out_at[Priority::Control as usize]),
    number!(Counter "cluster_links_full_total" "Messages not sent because a link was full.", links.full),
];

fn write(page: &mut MetricsPage, view: &NodeView, verdict: &HealthVerdict, gossiped: &Gossiped, cores: &[CoreNumbers]) {
    use MetricKind::{Counter, Gauge};
    let shards = verdict.shards;
    let troubled = |test: fn(MemberTrouble) -> bool| {
        let members: BTreeSet<NodeNo> = verdict.troubles.iter().filter(|it| test(it.0)).map(|it| it.1).collect();
        members.len() as u64
    };
    let present = view.map.present().count();
    let alive = view.map.present().filter(|member| view.alive.contains(&member.no)).count();
    let Gossiped { doubt, suspects, refused, datagrams } = *gossiped;
    let dropped =
        datagrams.too_long + refused.malformed + refused.version + refused.cluster + refused.full + refused.unusable;
    let once = [
        ("map_epoch", Gauge, "Version of the map that this node has adopted.", view.map.epoch),
        ("members", Gauge, "Members of the cluster.", present as u64),
        ("members_alive", Gauge, "Members that can be reached, this one included.", alive as u64),
        ("members_suspected", Gauge, "Members that do not answer and are not yet declared dead.", suspects),
        (
            "members_silent",
            Gauge,
            "Members that count as alive, and did not answer this node within half a second.",
            troubled(|trouble| trouble == MemberTrouble::Silent),
        ),
        ("members_full", Gauge, "Members whose memory or disk is full.", troubled(MemberTrouble::is_full)),
        ("isolated", Gauge, "1 while this node seems to be cut off from its cluster.", view.isolated.into()),
        (
            "quarantined",
            Gauge,
            "1 while this node coordinates no writes because its clock is wrong.",
            view.quarantined.into(),
        ),
        ("leader", Gauge, "1 if this node believes that it plans the changes of the map.", leads(view).into()),
        ("sequencer", Gauge, "1 if this node is the sequencer.", (view.map.sequencer() == Some(view.me)).into()),
        (
            "sequencer_missing",
            Gauge,
            "1 while the cluster should have a sequencer, and has none.",
            (view.map.keeps_sequence() && view.map.sequencer().is_none()).into(),
        ),
        (
            "disk_failed",
            Gauge,
            "1 after a write to the node's directory failed: it does not vote until it is restarted.",
            view.disk_failed.into(),
        ),
        ("shards", Gauge, "Shards in the cluster.", shards.total as u64),
        ("shards_normal", Gauge, "Shards that have all their copies and do not move.", shards.normal as u64),
        ("shards_moving", Gauge, "Shards that move to other nodes.", shards.moving as u64),
        ("shards_filling", Gauge, "Shards with an incomplete copy.", shards.filling as u64),
        ("shards_degraded", Gauge, "Shards with too few current copies in reach.", shards.degraded as u64),
        (
            "copies_missing",
            Gauge,
            "Copies of shards that should exist, minus those that are complete and in reach.",
            shards.copies_missing as u64,
        ),
        (
            "failures_tolerated",
            Gauge,
            "How many more nodes may fail, whichever they are, while all shards are served and most voters are left.",
            shards.failures_tolerated as u64,
        ),
        (
            "shards_blocked",
            Gauge,
            "Shards that cannot be read or written because too few copies are in reach, or follow.",
            shards.blocked as u64,
        ),
        (
            "shards_at_risk",
            Gauge,
            "Shards with too few complete copies in reach for a write, or with only one of several.",
            at_risk(&view.map, &view.alive) as u64,
        ),
        (
            "fill_seconds_left",
            Gauge,
            "Seconds until this node's copies are complete, at the present speed; 0 if they are complete or nothing arrives.",
            cores.iter().filter_map(|core| core.machines.fill.seconds_left()).max().unwrap_or(0),
        ),
        ("losses_total", Counter, "Times that the data of a shard was lost.", shards.losses),
        (
            "gossip_doubt",
            Gauge,
            "How much this node doubts its own view, 0 to 8; it then waits longer before it declares others dead.",
            doubt,
        ),
        ("gossip_received_total", Counter, "Datagrams received.", datagrams.received),
        ("gossip_sent_total", Counter, "Datagrams sent.", datagrams.sent),
        (
            "gossip_errors_total",
            Counter,
            "Datagrams that could not be sent or received.",
            datagrams.send_errors + datagrams.receive_errors,
        ),
        ("gossip_dropped_total", Counter, "Datagrams received and dropped.", dropped),
        (
            "gossip_foreign_total",
            Counter,
            "Datagrams dropped because their sender does not have the cluster's secret, or because they were changed.",
            datagrams.foreign,
        ),
        (
            "gossip_repeated_total",
            Counter,
            "Datagrams dropped because they had been received before.",
            datagrams.repeated,
        ),
        (
            "secret_behind",
            Gauge,
            "Members with another secret file than this node's, or not heard yet.",
            view.secret.as_ref().map_or(0, |secret| secret.behind.len() as u64),
        ),
        (
            "gossip_elsewhere_total",
            Counter,
            "Datagrams that came from another address than the known one of their sender.",
            refused.elsewhere,
        ),
    ];
    for (name, kind, help, value) in once {
        page.single(&format!("gridkv_cluster_{name}"), kind, help, value);
    }
    page.single(
        "gridkv_cluster_clock_offset_seconds",
        Gauge,
        "Largest difference between this node's clock and that of another node.",
        view.clock_offset_ms as f64 / 1e3,
    );
    let mut total = CoreNumbers::default();
    for (number, core) in NUMBERS.iter().flat_map(|number| cores.iter().map(move |core| (number, core))) {
        (number.add)(&mut total, (number.get)(core));
    }
    page.numbers(&NUMBERS, cores, &total);
}

fn leads(view: &NodeView) -> bool {
    view.leader == Some(view.me)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use gridkv_cluster::membership;
    use gridkv_net::gossip::GossipCounters;

    use super::*;
    use crate::commands::cluster::tests::three;
    use crate::metrics::tests::{node, parse_page, value};

    #[test]
    fn the_cluster_is_on_the_page() {
        let mut view = three();
        let map = Arc::make_mut(&mut view.map);
        // One copy of the first shard is incomplete and another is unreachable: one is left, but two are needed.
        map.placements[0].replicas[0].filling = true;
        map.placements[1].losses = 2;
        view.alive = [NodeNo(1), NodeNo(2)].into();
        let total = map.placements.len() as f64;
        let mut busy = CoreNumbers { unsent: 3, ..CoreNumbers::default() };
        busy.machines.coordinator.begun = 10;
        busy.machines.hints.waiting = 4;
        busy.links.full = 1;
        busy.log.tail_bytes = 70;
        let gossiped = Gossiped {
            doubt: 2,
            suspects: 1,
            refused: membership::RefusedPackets { cluster: 5, elsewhere: 9, ..Default::default() },
            datagrams: GossipCounters { too_long: 1, received: 100, ..Default::default() },
        };
        let mut page = page(&node());
        write(&mut page, &view, &view.verdict_by_map(), &gossiped, &[busy, CoreNumbers::default(), busy]);
        let samples = parse_page(&page.text());
        let at = |name: &str| value(&samples, &format!("gridkv_cluster_{name}"), &[]);
        assert_eq!(at("map_epoch"), view.map.epoch as f64);
        assert_eq!([at("members"), at("members_alive"), at("members_suspected")], [3.0, 2.0, 1.0]);
        assert_eq!([at("shards"), at("shards_degraded"), at("shards_normal")], [total, total, 0.0]);
        assert_eq!([at("shards_blocked"), at("shards_filling"), at("shards_moving")], [1.0, 1.0, 0.0]);
        assert_eq!(at("shards_at_risk"), 1.0);
        assert_eq!(at("losses_total"), 2.0);
        assert_eq!([at("isolated"), at("disk_failed"), at("gossip_doubt")], [0.0, 0.0, 2.0]);
        assert_eq!(
            [at("gossip_dropped_total"), at("gossip_received_total"), at("gossip_elsewhere_total")],
            [6.0, 100.0, 9.0]
        );
        assert_eq!(
            [at("operations_total"), at("hints"), at("unsent_total"), at("links_full_total")],
            [20.0, 8.0, 6.0, 2.0]
        );
        assert_eq!([at("log_tail_bytes"), at("log_mismatches_total")], [140.0, 0.0]);
        let of = |core: &str| value(&samples, "gridkv_core_cluster_operations_total", &[("core", core)]);
        assert_eq!([of("0"), of("1"), of("2")], [10.0, 0.0, 10.0]);
    }

    #[test]
    fn all_is_well_where_all_copies_are() {
        let view = NodeView { isolated: true, disk_failed: true, quarantined: true, clock_offset_ms: 900, ..three() };
        let mut page = page(&node());
        write(&mut page, &view, &view.verdict_by_map(), &Gossiped::default(), &[]);
        let samples = parse_page(&page.text());
        let at = |name: &str| value(&samples, &format!("gridkv_cluster_{name}"), &[]);
        assert_eq!(at("shards_normal"), view.map.placements.len() as f64);
        assert_eq!([at("shards_degraded"), at("shards_blocked"), at("shards_moving")], [0.0, 0.0, 0.0]);
        assert_eq!([at("isolated"), at("disk_failed"), at("losses_total")], [1.0, 1.0, 0.0]);
        assert_eq!([at("quarantined"), at("clock_offset_seconds")], [1.0, 0.9]);
    }
}
