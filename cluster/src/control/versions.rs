//! What the programs of other nodes speak, and what follows for the cluster version.
//!
//! The greeting of a link names the highest version of its program, and the driver passes that on with each control
//! message. So one message of an incarnation, of any kind, proves what that incarnation speaks.
//!
//! - A cluster is founded at the highest version that all instances speak which have taken part.
//! - An upgrade asks every member anew, and is proposed when all have answered.
//! - A node gives up if the cluster that should admit it runs at a version below this program's oldest.
//!
//! Not here: the rules that the register enforces (`map/version.rs`).

use std::collections::BTreeMap;
use std::net::SocketAddr;

use gridkv_engine::Millis;

use super::events::ControlOutput;
use super::incarnation::OwnIncarnation;
use super::message::{Body, Sender};
use super::sequence_choice::SequenceChoice;
use super::settings::NewCluster;
use crate::ids::{NodeNo, Now};
use crate::map::{CatalogLog, HIGHEST_VERSION, MAX_MEMBERS, Map, MapChange, Member, OLDEST_VERSION, ReplicationMode};
use crate::migrations::is_older_map;

/// How long an upgrade waits for the answers of the members.
const ANSWER_MS: Millis = 3000;
/// How often it asks those that have not answered.
const ASK_MS: Millis = 500;
/// Most members that a refusal names.
const NAMED: usize = 8;

/// An operator's upgrade, which waits for the members.
#[derive(Debug)]
struct UpgradeRound {
    token: u64,
    ask_at: Millis,
    until: Millis,
    /// The highest version of each incarnation that has sent a message since the order.
    answers: BTreeMap<NodeNo, u16>,
}

/// What this node knows of the programs of others, and what it wants of a cluster that it founds.
#[derive(Debug, Default)]
pub(super) struct PeerVersions {
    /// The instances without a cluster whose programs are older than this one, and the highest version of each.
    old_instances: BTreeMap<SocketAddr, u16>,
    upgrade: Option<UpgradeRound>,
    /// See [`super::Control::found_aged`].
    pub(super) age: Option<(u64, u16)>,
    /// See [`super::Control::found_at`].
    pub(super) first_version: Option<u16>,
    /// The catalog of a cluster that this node founds.
    pub(super) first_catalog: Option<CatalogLog>,
    /// Set if this node takes part in the first choice about the sequence.
    pub(super) sequence: Option<SequenceChoice>,
    /// The databases that this node wants its cluster to have at least, if it has said so.
    pub(super) databases: Option<u8>,
}

impl PeerVersions {
    /// Notes a message from a program that speaks versions up to `highest`.
    pub(super) fn on_heard(&mut self, now: Now, incarnation: &OwnIncarnation, sender: &Sender, highest: u16) {
        if highest >= HIGHEST_VERSION {
            self.old_instances.remove(&sender.peer);
        } else if incarnation.map().is_none() && self.old_instances.len() < MAX_MEMBERS {
            self.old_instances.insert(sender.peer, highest);
        }
        let Some(map) = incarnation.map() else { return };
        let Some(member) = map.life_of(sender.id).filter(|member| member.about.boot == sender.boot) else {
            return;
        };
        if let Some(choice) = &mut self.sequence {
            choice.on_heard(map, member.no, highest);
            choice.on_heard(map, incarnation.me(), HIGHEST_VERSION);
        }
        if let Some(round) = &mut self.upgrade {
            round.answers.insert(member.no, highest);
            if map.present().all(|member| round.answers.contains_key(&member.no)) {
                round.ask_at = now.mono;
            }
        }
    }

    /// The first map of the cluster that this node founds.
    pub(super) fn first_map(&self, incarnation: &OwnIncarnation, new: NewCluster) -> Map {
        let mut map = Map::create(new.cluster, new.seed, new.shards, new.quorums, incarnation.about().clone());
        (map.epoch, map.next_no) = self.age.unwrap_or((map.epoch, map.next_no));
        map.version = self.old_instances.values().copied().chain(self.first_version).min().unwrap_or(HIGHEST_VERSION);
        map.databases = self.databases.unwrap_or(map.databases);
        if new.replication == ReplicationMode::Leaderless {
            return map;
        }
        if let Some(is_wanted) = self.sequence.as_ref().and_then(|choice| choice.of_founder(&map)) {
            map.choose_sequence(is_wanted);
        }
        Map { catalog: self.first_catalog.clone(), ..map.with_log() }
    }

    /// Begins an operator's upgrade.
    pub(super) fn begin_upgrade(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        token: u64,
        out: &mut ControlOutput,
    ) {
        if self.upgrade.is_some() {
            let error = super::ProposalError::Failed("this node is upgrading the cluster already".into());
            return out.proposed.push((token, Err(error)));
        }
        let answers = [(incarnation.me(), HIGHEST_VERSION)].into();
        self.upgrade = Some(UpgradeRound { token, ask_at: now.mono, until: now.mono + ANSWER_MS, answers });
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.upgrade.as_ref().map(|round| round.ask_at)
    }

    /// Asks the members that have not answered, or ends the round. Returns the operator's token and the proposal if all
    /// members speak the new version.
    pub(super) fn on_deadline(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        out: &mut ControlOutput,
    ) -> Option<(u64, MapChange)> {
        let mut round = self.upgrade.take_if(|round| round.ask_at <= now.mono)?;
        let result = match incarnation.map_as_member() {
            None => Err("this node is not a member of its cluster: ask another one".into()),
            Some(map) if map.version >= HIGHEST_VERSION => Ok(()),
            Some(map) => {
                let mut silent = map.present().filter(|member| !round.answers.contains_key(&member.no)).peekable();
                if silent.peek().is_some() && now.mono < round.until {
                    silent.for_each(|member| {
                        incarnation.send(member.about.peer, Body::ClockAsked { sent: now.mono }, out)
                    });
                    round.ask_at = now.mono + ASK_MS;
                    self.upgrade = Some(round);
                    return None;
                }
                match obstacle(map, &round.answers) {
                    Some(why) => Err(why),
                    None => {
                        let confirmed = map.speakers().map(|member| member.no).collect();
                        return Some((round.token, MapChange::Upgrade { confirmed }));
                    }
                }
            }
        };
        out.proposed.push((round.token, result.map_err(super::ProposalError::Failed)));
        None
    }
}

/// Whether a message shows that the cluster which should admit this node runs at a version that it does not speak. A
/// sender with an older map than this node's proves nothing: the cluster may have gone on without it.
pub(super) fn shows_older_cluster(incarnation: &OwnIncarnation, sender: &Sender, highest: u16, body: &Body) -> bool {
    let is_asked = sender.cluster == incarnation.cluster() || matches!(body, Body::JoinAgain { .. });
    let is_older = highest < OLDEST_VERSION || matches!(body, Body::Map(bytes) if is_older_map(bytes));
    is_older && is_asked && sender.no != NodeNo(0) && sender.epoch >= incarnation.epoch()
}

/// Checks whether a program that speaks versions up to `highest` may be in a cluster with this node.
///
/// # Errors
/// The reason, for the log of that program.
pub(super) fn check_program(incarnation: &OwnIncarnation, highest: u16) -> Result<(), String> {
    crate::map::check_program(incarnation.map().map_or(OLDEST_VERSION, |map| map.version), highest)
}

/// Why the cluster cannot be upgraded after these answers, and what to do.
fn obstacle(map: &Map, answers: &BTreeMap<NodeNo, u16>) -> Option<String> {
    let names = |is_meant: fn(Option<u16>) -> bool| {
        let meant: Vec<&Member> = map.speakers().filter(|m| is_meant(answers.get(&m.no).copied())).collect();
        let named: Vec<String> = meant.iter().take(NAMED).map(|m| format!("{} ({})", m.no, m.about.peer)).collect();
        let more = if meant.len() > NAMED { format!(" and {} more", meant.len() - NAMED) } else { String::new() };
        let noun = if meant.len() == 1 { "member" } else { "members" };
        (!meant.is_empty()).then(|| format!("{noun} {}{more}", named.join(", ")))
    };
    if let Some(old) = names(|highest| highest.is_some_and(|highest| highest < HIGHEST_VERSION)) {
        return Some(format!(
            "an older program runs on {old}: restart each node with the new program first; nothing was changed"
        ));
    }
    names(|highest| highest.is_none()).map(|silent| {
        format!("no answer from {silent}: start each with the new program, or remove it; nothing was changed")
    })
}
