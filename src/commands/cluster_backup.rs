//! One backup of a cluster under the replicated log: the node that was asked conducts all that are primaries.
//!
//! ```text
//!   Prepare ─▶ Hold ─▶ Release ─▶ Link ─▶ Seal ─▶ Finish      a step begins when all have done the last
//!              └ one moment ┘                                  after a failure: Abort, and perhaps all again
//! ```
//!
//! Each core notes where its log is, and holds all later output until every core of every node has done so. A write
//! that the backup lacks was therefore answered after all the writes that it has were made. That needs no clocks.
//! Writes under way at that moment may be in it.
//!
//! Not here: what a node does in each step (`backup_part`), and the manifest ([`BackupManifest`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use gridkv_cluster::health::MemberTrouble;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::map::Map;
use gridkv_engine::Millis;
use gridkv_engine::disk::BackupManifest;
use serde::Serialize;

use crate::clock::unix_ms;
use crate::cluster::backup_calls::{BackupCall, BackupMail, BackupStep, StepDone, StepFailure};
use crate::commands::backup_part::{FOR_THE_DISK, HOLD, LOOK, with_mail};
use crate::commands::health;
use crate::commands::view::seen;
use crate::cores::gather::on_core;
use crate::cores::{CoreRc, spawn_counted};
use crate::executor;

/// For how long further attempts begin, and the pause before the second one. It doubles, since each may hold clients.
const ATTEMPTS: Duration = Duration::from_secs(10);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// Time between two copies of a step. They also tell a node that has answered to go on waiting.
const REPEAT: Duration = Duration::from_millis(100);
/// How long a node may take to link, write or remove files.
const FOR_FILES: Duration = Duration::from_secs(120);
/// How long an answer may travel.
const FOR_THE_NETWORK: Duration = Duration::from_secs(1);

const STOPS: &str = "this node is stopping";

/// The part of one node, as the reply names it.
#[derive(Debug, Serialize)]
pub(super) struct MadePart {
    /// The address for clients, and that for peers.
    pub(super) node: SocketAddr,
    pub(super) peer: SocketAddr,
    pub(super) path: String,
    pub(super) files: u64,
    pub(super) bytes: u64,
    #[serde(skip)]
    pub(super) is_here: bool,
}

/// Whether backups are of the whole cluster.
pub(super) fn is_shared(map: &Map) -> bool {
    map.has_log() && map.present().count() > 1
}

/// Makes a backup of the cluster. With `kept` it is a scheduled one: it has no history, and removes older ones.
pub(super) async fn make(core: &CoreRc, name: String, kept: Option<usize>) -> Result<Vec<MadePart>, String> {
    // A task of its own ends its work if the client leaves, and does not wait in the queue of background work.
    let start = move |core: &CoreRc| spawn_counted(core, async move |core| conduct(core, &name, kept).await);
    on_core(core, 0, start).await.ok_or(STOPS)?.await.map_err(|_| STOPS)?
}

async fn conduct(core: &CoreRc, name: &str, kept: Option<usize>) -> Result<Vec<MadePart>, String> {
    if with_mail(core, |mail| std::mem::replace(&mut mail.is_conducting, true)) != Some(false) {
        return Err("another backup is under way".to_owned());
    }
    let (until, mut pause) = (Instant::now() + ATTEMPTS, FIRST_PAUSE);
    let made = loop {
        let id = getrandom::u64().unwrap_or_else(|_| unix_ms());
        match attempt(core, id, name, kept).await {
            Err(failure) if failure.is_passing && Instant::now() + pause < until && !core.stopping() => {
                tracing::debug!(why = failure.why, "the backup of the cluster is tried again");
                // Two conductors must not meet again and again.
                executor::sleep(pause + Duration::from_millis(id % 64)).await;
                pause = (2 * pause).min(ATTEMPTS / 5);
            }
            Err(StepFailure { why, is_passing: true }) => {
                break Err(format!("{why}; see `gridkv-node admin status`, or back up single nodes with --local"));
            }
            made => break made.map_err(|failure| failure.why),
        }
    };
    with_mail(core, |mail| mail.is_conducting = false);
    made
}

async fn attempt(core: &CoreRc, id: u64, name: &str, kept: Option<usize>) -> Result<Vec<MadePart>, StepFailure> {
    let view = seen(core).filter(|view| view.me != NodeNo(0) && !view.isolated);
    let view = view.ok_or_else(|| StepFailure::passing("this node is cut off from its cluster"))?;
    let map = &*view.map;
    if map.following.is_some_and(|following| !following.is_whole) {
        return Err(StepFailure::lasting("the cluster has an incomplete copy of its primary's data"));
    }
    let mut nodes = BTreeMap::new();
    for (shard, placement) in map.placements.iter().enumerate() {
        let primary = map.member(placement.primary).filter(|member| view.alive.contains(&member.no));
        let primary = primary.ok_or_else(|| StepFailure::passing(format!("shard {shard} has no primary in reach")))?;
        nodes.insert(primary.no, (primary.about.client, primary.about.peer));
    }
    // One node may have all primaries. The parts of the others have their copies, in case that its disk is lost.
    if map.gathers_primaries() {
        let troubles = health::verdict(core, &view).await.troubles;
        let is_well = |no: &NodeNo| troubles.iter().all(|it| it.1 != *no || it.0 == MemberTrouble::MemoryFull);
        let others = map.holders().into_iter().filter(|no| view.alive.contains(no) && is_well(no));
        nodes.extend(others.filter_map(|no| map.member(no)).map(|it| (it.no, (it.about.client, it.about.peer))));
    }
    let backup = BackupAttempt { core, id, made: unix_ms(), map, me: view.me, nodes };
    let parts = backup.make_parts(name, kept.is_none()).await;
    // The result stands, whatever they answer. A node logs what it cannot remove.
    let last = if parts.is_ok() { BackupStep::Finish { kept } } else { BackupStep::Abort };
    let _ = backup.ask_all(FOR_THE_DISK + FOR_THE_NETWORK, |_| last.clone()).await;
    parts
}

/// One attempt, with one map.
struct BackupAttempt<'a> {
    core: &'a CoreRc,
    id: u64,
    made: Millis,
    map: &'a Map,
    me: NodeNo,
    /// The nodes that get a part, with their addresses for clients and for peers. Their order is that of the parts.
    nodes: BTreeMap<NodeNo, (SocketAddr, SocketAddr)>,
}

impl BackupAttempt<'_> {
    async fn make_parts(&self, name: &str, has_history: bool) -> Result<Vec<MadePart>, StepFailure> {
        let (epoch, made) = (self.map.epoch, self.made);
        let prepare = |_| BackupStep::Prepare { name: name.to_owned(), made, has_history };
        self.ask_all(FOR_THE_DISK + FOR_THE_NETWORK, prepare).await?;
        let held = self.ask_all(HOLD, |_| BackupStep::Hold { epoch }).await?;
        self.ask_all(FOR_THE_NETWORK, |_| BackupStep::Release { epoch }).await?;
        let manifest = self.manifest(held)?;
        let linked = self.ask_all(FOR_FILES, |_| BackupStep::Link).await?;
        let seal = |this| BackupStep::Seal { manifest: BackupManifest { this, ..manifest.clone() }.text() };
        self.ask_all(FOR_FILES, seal).await?;
        let part = |((no, &(node, peer)), done): ((&NodeNo, _), _)| match done {
            StepDone::Linked { path, files, bytes } => {
                Ok(MadePart { node, peer, path, files, bytes, is_here: *no == self.me })
            }
            _ => Err(StepFailure::lasting(format!("{peer} has not named its part"))),
        };
        self.nodes.iter().zip(linked).map(part).collect()
    }

    /// The manifest of the first part, if each shard was served.
    fn manifest(&self, held: Vec<StepDone>) -> Result<BackupManifest, StepFailure> {
        let mut shards = vec![None; self.map.placements.len()];
        for (part, done) in held.into_iter().enumerate() {
            let StepDone::Held(served) = done else { continue };
            for (shard, term, index) in served {
                shards.get_mut(usize::from(shard)).into_iter().for_each(|slot| *slot = Some((part, term, index)));
            }
        }
        if let Some(shard) = shards.iter().position(Option::is_none) {
            return Err(StepFailure::passing(format!("shard {shard} is not served")));
        }
        let parts = self.nodes.values().map(|(_, peer)| peer.to_string()).collect();
        let shards = shards.into_iter().flatten().collect();
        Ok(BackupManifest { cluster: self.map.cluster, id: self.id, made: self.made, this: 0, parts, shards })
    }

    /// Has each node do the step for its part. Returns their results in the order of the parts, or the first failure.
    async fn ask_all(&self, time: Duration, step: impl Fn(usize) -> BackupStep) -> Result<Vec<StepDone>, StepFailure> {
        let (core, id, began) = (self.core, self.id, Instant::now());
        with_mail(core, |mail| mail.await_answers(id, &step(0)));
        let (mut done, mut send_at, mut gone) = (BTreeMap::new(), began, BTreeSet::new());
        loop {
            if Instant::now() >= send_at {
                send_at = Instant::now() + REPEAT;
                for (part, no) in self.nodes.keys().enumerate() {
                    core.call_member(*no, &BackupCall::Step { id, step: step(part) });
                }
                let alive = seen(core).map(|view| view.alive).unwrap_or_default();
                gone = self.nodes.keys().copied().filter(|no| !alive.contains(no)).collect();
            }
            executor::sleep(LOOK).await;
            for (no, answer) in with_mail(core, BackupMail::take_answers).unwrap_or_default() {
                let Some((_, peer)) = self.nodes.get(&no) else { continue };
                let named = |failure: StepFailure| StepFailure { why: format!("{peer}: {}", failure.why), ..failure };
                done.insert(no, answer.map_err(named)?);
            }
            let mut silent = self.nodes.iter().filter(|(no, _)| !done.contains_key(*no)).peekable();
            if silent.peek().is_none() {
                return Ok(done.into_values().collect());
            }
            if core.stopping() {
                return Err(StepFailure::lasting(STOPS));
            }
            if let Some((_, (_, peer))) = silent.find(|(no, _)| began.elapsed() > time || gone.contains(*no)) {
                return Err(StepFailure::passing(format!("{peer} does not answer in time")));
            }
        }
    }
}
