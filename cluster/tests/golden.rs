//! The bytes of maps and control messages never change within a cluster version.
//!
//! An archive of rkyv does not describe its layout: a new field or variant can move all others without a compiler
//! error. If a test here fails for a released version, mend the types, never the file. The other files in `golden/`
//! belong to the tests beside their messages.

#[path = "golden/payloads.rs"]
mod payloads;
#[path = "golden/recorded.rs"]
mod recorded;
#[path = "golden/samples.rs"]
mod samples;
#[path = "golden/stored_maps.rs"]
mod stored_maps;

use gridkv_cluster::control::message::{Body, Envelope, NodePace, ShardDoubt, SwitchReport};
use gridkv_cluster::generation::{GenerationReport, PartsReport};
use gridkv_cluster::hand_over::{EndingTerm, HandOverOrder, HandOverReport};
use gridkv_cluster::health::{CopyBehind, HealthReport, NodeFault, ProbedLink, Sighting, StuckLock};
use gridkv_cluster::ids::{LogPosition, NodeNo};
use gridkv_cluster::map::{ClusterSequence, GenerationStage, LeftOutShard, Map, NodeStorage, Stage, Standing};
use gridkv_cluster::register::RegisterMessage;
use gridkv_engine::cold::ColdPlace;
use gridkv_engine::hash::ShardId;
use gridkv_engine::hlc::{Hlc, Version};
use gridkv_engine::journal::JournalChange;
use gridkv_engine::record::Meta;
use recorded::{assert_each_variant, assert_recorded, recorded_bytes};

fn messages_of_log() -> Vec<Body> {
    let doubt = ShardDoubt { shard: 3, term: 4, last: Some(LogPosition { term: 5, index: 6 }), best: Some(NodeNo(7)) };
    vec![
        Body::Switch(SwitchReport::Working),
        Body::Switch(SwitchReport::Ready { expired_until: 77 }),
        Body::Switch(SwitchReport::WrongClock),
        Body::Switch(SwitchReport::Stopping),
        Body::Doubts { doubts: vec![doubt], is_unfit: true },
        Body::Syncing,
        Body::Call(vec![6, 7, 8]),
    ]
}

const FAULTS_OF_10: [NodeFault; 1] = [NodeFault::SequencerAtLimit];

fn health_poll_messages() -> [Body; 2] {
    use NodeFault::*;
    let faults = vec![DiskFull, DiskHangs, CannotVote, WrongClock, CutOff, Stopping, CannotStart];
    let all = faults.iter().copied().chain(FAULTS_OF_10);
    assert_each_variant!(
        all,
        DiskFull,
        DiskHangs,
        CannotVote,
        WrongClock,
        CutOff,
        Stopping,
        CannotStart,
        SequencerAtLimit
    );
    let (full_memory, behind) = (vec![NodeNo(4)], vec![CopyBehind { shard: 6, node: NodeNo(7), ms: 8 }]);
    let stuck_locks = vec![StuckLock { shard: 9, anchor: 10, ms: 11 }];
    let report = HealthReport { faults, full_memory, stalled: vec![5], behind, is_settling: true, stuck_locks };
    [Body::HealthAsked { round: 3 }, Body::HealthTold { round: 3, report: Box::new(report) }]
}

#[test]
fn a_health_poll_has_its_recorded_bytes() {
    assert_recorded("survey-8.txt", &health_poll_messages(), |body, to| {
        to.extend(samples::envelope(body.clone()).encode())
    });
    assert_recorded("survey-10.txt", &FAULTS_OF_10, |fault, to| {
        let report = Box::new(HealthReport { faults: vec![*fault], ..HealthReport::default() });
        to.extend(samples::envelope(Body::HealthTold { round: 3, report }).encode());
    });
}

fn probe_messages() -> [Body; 2] {
    use ProbedLink::*;
    let links = [Answers, Silent, Broken];
    assert_each_variant!(links, Answers, Silent, Broken);
    let sightings = (4..).zip(links).map(|(no, link)| Sighting {
        node: NodeNo(no),
        link,
        delay_ms: no.checked_sub(5),
        writes: no == 6,
    });
    let pace = NodePace { long_works: 7, delay_ms: 8, is_of_disk: true, cpu_percent: 9, has_backlog: true };
    [Body::Probe { sent: 3, sightings: sightings.collect() }, Body::Echo { sent: 3, pace }]
}

fn lossy_links() -> Body {
    Body::LossyLinks(vec![NodeNo(4), NodeNo(5)])
}

#[test]
fn lossy_links_have_their_recorded_bytes() {
    assert_recorded("probes-10.txt", &[lossy_links()], |body, to| to.extend(samples::envelope(body.clone()).encode()));
}

#[test]
fn a_probe_has_its_recorded_bytes() {
    assert_recorded("probes-9.txt", &probe_messages(), |body, to| to.extend(samples::envelope(body.clone()).encode()));
}

#[test]
fn control_messages_have_their_recorded_bytes() {
    for (file, bodies) in [("control-6.txt", samples::messages()), ("control-7.txt", messages_of_log())] {
        assert_recorded(file, &Vec::from_iter(bodies.into_iter().map(samples::envelope)), |envelope, to| {
            *to = envelope.encode();
            assert_eq!(Envelope::decode(to).as_ref(), Ok(envelope));
        });
    }
}

#[test]
fn each_variant_of_a_message_or_a_map_has_a_sample() {
    assert_each_variant!(
        samples::messages()
            .into_iter()
            .chain(messages_of_log())
            .chain(health_poll_messages())
            .chain(probe_messages())
            .chain([lossy_links()])
            .chain(hand_over_messages())
            .chain(generation_reports()),
        Body::Register { message: RegisterMessage::Prepare { .. }, .. },
        Body::Register { message: RegisterMessage::Promise { .. }, .. },
        Body::Register { message: RegisterMessage::Accept { .. }, .. },
        Body::Register { message: RegisterMessage::Accepted { .. }, .. },
        Body::Register { message: RegisterMessage::Refused { .. }, .. },
        Body::Gossip(_),
        Body::Hello(_),
        Body::Join { .. },
        Body::JoinAgain { .. },
        Body::Refused { .. },
        Body::Taken { .. },
        Body::MapWanted,
        Body::Map(_),
        Body::Status { .. },
        Body::ClockAsked { .. },
        Body::ClockTold { .. },
        Body::Switch(SwitchReport::Working),
        Body::Switch(SwitchReport::Ready { .. }),
        Body::Switch(SwitchReport::WrongClock),
        Body::Switch(SwitchReport::Stopping),
        Body::Doubts { .. },
        Body::Syncing,
        Body::Call(_),
        Body::HealthAsked { .. },
        Body::HealthTold { .. },
        Body::Probe { .. },
        Body::Echo { .. },
        Body::LossyLinks(_),
        Body::HandOver(_),
        Body::HandedOver(_),
        Body::Relieved { .. },
        Body::Answered,
        Body::GenerationReport(_),
    );
    let Map { members, placements, .. } = samples::map();
    use {NodeStorage::*, Stage::*, Standing::*};
    assert_each_variant!(members.iter().map(|member| member.standing), Up, Draining, Lost, Away);
    assert_each_variant!(members.iter().map(|member| member.about.storage), Memory, Scratch, EmptyDisk, UsedDisk);
    assert_each_variant!(placements.iter().map(|placement| placement.stage), Normal, WriteBoth, ReadNew);
}

fn hand_over_messages() -> [Body; 4] {
    [
        Body::HandOver(HandOverOrder { sent: 1, terms: vec![EndingTerm { shard: 2, term: 3, successor: NodeNo(4) }] }),
        Body::HandedOver(HandOverReport { sent: 1, shards: vec![2, 3] }),
        Body::Relieved { boot: 5 },
        Body::Answered,
    ]
}

#[test]
fn a_hand_over_has_its_recorded_bytes() {
    assert_recorded("hand-over-10.txt", &hand_over_messages(), |it, to| {
        to.extend(samples::envelope(it.clone()).encode())
    });
}

fn generation_reports() -> [Body; 3] {
    let (open, ends, shards, blocked, watermark) = (vec![(6, 7)], vec![(8, 9)], vec![4], vec![10], Some(14));
    let parts =
        PartsReport { generation: 1, epoch: 2, first_shard: 3, shards, blocked, committed: 5, open, ends, watermark };
    let returned = vec![LeftOutShard { shard: 11, generation: 12, cut: 13 }];
    let reports = [GenerationReport::Parts(parts), GenerationReport::Stalled(15), GenerationReport::Returned(returned)];
    assert_each_variant!(
        reports.clone(),
        GenerationReport::Parts(_),
        GenerationReport::Stalled(_),
        GenerationReport::Returned(_)
    );
    reports.map(|report| Body::GenerationReport(Box::new(report)))
}

#[test]
fn generations_have_their_recorded_bytes() {
    use GenerationStage::*;
    // The files have only the additions.
    let base_len = recorded_bytes("maps-6.txt")[0].len();
    assert_recorded("era-reports-10.txt", &generation_reports(), |it, to| {
        to.extend(samples::envelope(it.clone()).encode())
    });
    let stages = [Over, Open, Closed, Cut(3)];
    assert_each_variant!(stages, Over, Open, Closed, Cut(_));
    assert_recorded("eras-10.txt", &stages, |&stage, to| {
        let sequence = ClusterSequence { is_wanted: true, generation: 2, stage };
        let map = Map { sequence, ..samples::map() };
        to.extend(&map.encode()[base_len..]);
    });
    assert_recorded("databases-10.txt", &[1, 255], |&databases, to| {
        let map = Map { databases, ..samples::map() };
        assert_eq!(Map::decode(&map.encode()).as_ref(), Ok(&map));
        to.extend(&map.encode()[base_len..]);
    });
    assert_recorded("spread-eras-10.txt", &[LeftOutShard { shard: 1, generation: 4, cut: 5 }], |&left_out, to| {
        let sequence = ClusterSequence { is_wanted: true, generation: 6, stage: Open };
        let map = Map { sequence, left_out: vec![left_out], ..samples::map() };
        to.extend(&map.encode()[base_len..]);
    });
}

/// The records of the replicated log carry them from node to node.
#[test]
fn changes_have_their_recorded_bytes() {
    use JournalChange as Change;
    let (key, meta) = (&b"key"[..], Meta { version: Version { hlc: Hlc(5), node: 6 }, ..Meta::default() });
    let changes = [
        Change::Put { key, value: b"value", meta },
        Change::Put { key, value: b"", meta: Meta { tombstone: true, ..meta } },
        Change::Meta { key, meta: Meta { expires_at: 7, ..meta } },
        Change::Patch { key, at: 8, bytes: b"part", meta },
        Change::Edits { key, bytes: b"edits", meta },
        Change::Cold { key, len: 9, meta, place: ColdPlace::from_bits(10) },
        Change::Remove { key },
        Change::Clear { shard: ShardId(11) },
        Change::End { entries: 12 },
        Change::After { length: 13 },
    ];
    assert_each_variant!(
        changes,
        Change::Put { .. },
        Change::Meta { .. },
        Change::Patch { .. },
        Change::Edits { .. },
        Change::Cold { .. },
        Change::Remove { .. },
        Change::Clear { .. },
        Change::End { .. },
        Change::After { .. },
    );
    assert_recorded("changes-7.txt", &changes, |change, to| change.write(to));
}

#[test]
fn a_map_of_a_later_version_is_refused() {
    let bytes = Map { version: 99, ..samples::map() }.encode();
    assert!(Map::decode(&bytes).unwrap_err().contains("version 99"));
}
