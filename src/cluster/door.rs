//! Why a node cannot join its cluster yet: who refuses it, who does not answer, and whether waiting can help.
//!
//! The first refusal is logged as a warning on both nodes, with its reason and the addresses. If every node that
//! it asks has refused it for good, the new node stops with the reason. Otherwise it logs every few seconds what
//! it waits for. Only links that this node has dialled count, so no message from outside can stop it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use gridkv_cluster::founding::DoubtfulSeeds;
use gridkv_engine::Millis;
use gridkv_net::peer::Reason;

use crate::metrics::seldom::Seldom;

/// How often a node that is not a member yet logs what it waits for.
const TELL_MS: Millis = 5000;
/// How often a member checks whether its seeds belong to another cluster.
const LOOK_MS: Millis = 10_000;
/// Time between two warnings of the same kind about an address.
const AGAIN_MS: Millis = 60_000;
/// How long a node that has refused this one may be silent before it counts as gone.
const SILENT_MS: Millis = 10_000;
/// For so long after its link has come up, a seed may still answer that it knows a cluster.
const ANSWER_MS: Millis = 1000;
/// When a node that still waits ends with the reason. Soon after, it would end without one.
const LAST_MS: Millis = 58_000;
/// Most addresses remembered.
const MOST: usize = 1024;

/// Why a link to an address is not up.
#[derive(Debug)]
struct JoinRefusal {
    why: String,
    /// Whether the reason may be gone a moment later.
    may_pass: bool,
    listener: SeedListener,
    /// When the link failed.
    at: Millis,
}

/// What listens at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SeedListener {
    /// Nothing, or no node.
    Nobody,
    /// It does not answer in time, or hangs up on TLS without a word.
    Silent,
    /// A node that refuses this one.
    Refusing,
}

/// The refusals that this node has received and given.
#[derive(Debug, Default)]
pub(crate) struct JoinDoor {
    answers: BTreeMap<SocketAddr, JoinRefusal>,
    /// Addresses whose links have come up, and have not failed since, with that time.
    linked: BTreeMap<SocketAddr, Millis>,
    /// Nodes that were refused here: when that was logged, and why.
    turned_away: BTreeMap<SocketAddr, (Millis, String)>,
    /// By reason, of which the ring has a few fixed ones.
    untrusted: BTreeMap<String, Seldom>,
    tell_at: Millis,
    look_at: Millis,
}

impl JoinDoor {
    /// A link that this node dialled has failed.
    pub(crate) fn on_failed(&mut self, now: Millis, at: SocketAddr, reason: &Reason) {
        self.linked.remove(&at);
        let listener = match reason {
            Reason::Refused(_) | Reason::TurnedAway(_) | Reason::Untrusted(_) | Reason::NoSecret(_) => {
                SeedListener::Refusing
            }
            Reason::TooSlow | Reason::Silent | Reason::NoTls(_) => SeedListener::Silent,
            _ => SeedListener::Nobody,
        };
        let has_refused = |last: &JoinRefusal| last.listener == SeedListener::Refusing && now < last.at + SILENT_MS;
        if listener == SeedListener::Silent && self.answers.get(&at).is_some_and(has_refused) {
            return;
        }
        let (why, may_pass) = match reason {
            Reason::Refused(why) | Reason::TurnedAway(why) | Reason::Untrusted(why) => (why.clone(), false),
            Reason::Format(_) => {
                let why = "the server there does not speak the protocol between nodes: name a --peer-listen address, not the port for clients or HTTP";
                (why.to_owned(), false)
            }
            reason => (reason.to_string(), true),
        };
        let known = self.answers.get(&at).is_some_and(|answer| answer.why == why);
        if !known && !may_pass {
            tracing::warn!(%at, why, "another node refuses this one");
        }
        if known || self.answers.len() < MOST {
            self.answers.insert(at, JoinRefusal { why, may_pass, listener, at: now });
        }
    }

    /// A link that this node dialled is up.
    pub(crate) fn on_up(&mut self, now: Millis, at: SocketAddr) {
        self.answers.remove(&at);
        if self.linked.len() < MOST {
            self.linked.entry(at).or_insert(now);
        }
    }

    /// This node has refused the node that listens at `peer`.
    pub(crate) fn on_turned_away(&mut self, now: Millis, peer: SocketAddr, why: &str) {
        self.turned_away.retain(|_, (at, _)| *at + AGAIN_MS > now);
        let known = self.turned_away.get(&peer).is_some_and(|(_, known)| known == why);
        if !known && self.turned_away.len() < MOST {
            self.turned_away.insert(peer, (now, why.to_owned()));
            tracing::warn!(%peer, why, "this node refuses another one");
        }
    }

    /// A connection has not proved the secret. Anybody can cause that, so each reason is logged now and then only.
    pub(crate) fn on_untrusted(&mut self, now: Millis, from: SocketAddr, why: &str) {
        if let Some(left_out) = self.untrusted.entry(why.to_owned()).or_default().due(now) {
            tracing::warn!(from = %from.ip(), why, left_out, "this node refuses another one");
        }
    }

    /// Whether a member should check again for seeds that belong to another cluster.
    pub(crate) fn is_due(&mut self, now: Millis) -> bool {
        let due = now >= self.look_at;
        if due {
            self.look_at = now + LOOK_MS;
        }
        due
    }

    /// Whether one of these seeds refuses this node for good.
    pub(crate) fn refused_by(&self, seeds: &[SocketAddr]) -> bool {
        seeds.iter().any(|at| self.answers.get(at).is_some_and(|answer| !answer.may_pass))
    }

    /// A node among these that refuses this one, and why.
    pub(crate) fn refusing_node(&self, asked: &[SocketAddr]) -> Option<(SocketAddr, &str)> {
        let refusal = |at| self.answers.get(at).filter(|answer| answer.listener == SeedListener::Refusing);
        asked.iter().find_map(|at| Some((*at, refusal(at)?.why.as_str())))
    }

    /// The addresses among these that may have a member of a cluster, which has had no chance to say so.
    pub(crate) fn doubtful(&self, now: Millis, asked: &[SocketAddr]) -> DoubtfulSeeds {
        let is_silent = |at: &SocketAddr| match self.linked.get(at) {
            Some(since) => now < since + ANSWER_MS,
            None => self.answers.get(at).is_none_or(|last| last.listener == SeedListener::Silent),
        };
        let refusing = self.refusing_node(asked).map(|(at, _)| at);
        DoubtfulSeeds { refusing, silent: asked.iter().copied().find(is_silent) }
    }

    /// Why waiting is useless: all addresses have refused this node for good, or the time for admission is nearly
    /// over and the node knows what it `waits_for`.
    pub(crate) fn verdict(&self, now: Millis, asked: &[SocketAddr], waits_for: Option<&str>) -> Option<String> {
        if now >= LAST_MS {
            let refusal = self.refusing_node(asked).map(|(at, why)| format!("{at} refuses it, {why}"));
            return refusal.or(waits_for.map(str::to_owned));
        }
        let refuses = |at: &SocketAddr| self.answers.get(at).filter(|answer| !answer.may_pass);
        let all = asked.iter().map(refuses).collect::<Option<Vec<&JoinRefusal>>>()?;
        Some(format!("{} refuses it, {}", asked.first()?, all.first()?.why))
    }

    /// Logs now and then what a node waits for before it is a member.
    pub(crate) fn tell(&mut self, now: Millis, asked: &[SocketAddr], waits_for: Option<String>) {
        if self.tell_at == 0 {
            self.tell_at = now + TELL_MS / 2;
        }
        if now < self.tell_at {
            return;
        }
        self.tell_at = now + TELL_MS;
        let (waits_for, failed) = self.awaited(asked, waits_for.as_deref());
        tracing::warn!(waits_for, ?asked, ?failed, "this node is not a member of a cluster yet");
    }

    /// The same as a sentence.
    pub(crate) fn obstacle(&self, asked: &[SocketAddr], waits_for: Option<&str>) -> String {
        let (awaited, failed) = self.awaited(asked, waits_for);
        let sentence = waits_for.map_or_else(|| format!("it waits for {awaited}"), str::to_owned);
        if failed.is_empty() { sentence } else { format!("{sentence} ({})", failed.join("; ")) }
    }

    /// What the node waits for, and why some of its links have failed.
    fn awaited<'a>(&self, asked: &[SocketAddr], waits_for: Option<&'a str>) -> (&'a str, Vec<String>) {
        let failure = |at: &SocketAddr| Some(format!("{at}: {}", self.answers.get(at)?.why));
        let awaited = waits_for.unwrap_or(match asked.is_empty() {
            true => {
                "the address of another node. If every seed is this node itself, start it without --seed to found \
                 a cluster, or with --expect-nodes on all nodes"
            }
            false => "a member of the cluster that admits it",
        });
        (awaited, asked.iter().filter_map(failure).take(8).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gives_up_only_when_everybody_refuses_it_for_good() {
        let [one, two] = ["10.0.0.1:7380", "10.0.0.2:7380"].map(|at| at.parse().unwrap());
        let mut door = JoinDoor::default();
        assert_eq!(door.verdict(0, &[], None), None, "whoever asks nobody waits for a seed");
        door.on_failed(0, one, &Reason::Refused("the cluster has 32 shards: start it with --shards 32".into()));
        door.on_failed(0, two, &Reason::Broken("connection refused".into()));
        assert_eq!(door.verdict(0, &[one, two], None), None, "the other one may start yet");
        let why = "10.0.0.1:7380 refuses it, the cluster has 32 shards: start it with --shards 32";
        assert_eq!(door.verdict(0, &[one], None).as_deref(), Some(why));
        assert_eq!(door.verdict(LAST_MS, &[two, one], None).as_deref(), Some(why), "the other one has not started");
        assert_eq!(door.verdict(LAST_MS, &[two], Some("other replicas")).as_deref(), Some("other replicas"));
        door.on_up(0, one);
        assert_eq!(door.verdict(0, &[one], None), None);
    }

    /// A member that has stood still takes the link first, and sends its invitation a moment later.
    #[test]
    fn a_seed_stays_doubtful_until_it_has_had_time_to_answer_on_its_link() {
        let (at, mut door) = ("10.0.0.1:7380".parse().unwrap(), JoinDoor::default());
        door.on_up(2500, at);
        assert_eq!([2500, 3499, 3500].map(|now| door.doubtful(now, &[at]).silent), [Some(at), Some(at), None]);
    }

    /// The old nodes stood still for four seconds, and the new ones forgot that they had been refused.
    #[test]
    fn a_node_that_has_refused_is_gone_when_its_port_is_closed_or_it_is_silent_for_long() {
        let at: SocketAddr = "10.0.0.1:7380".parse().unwrap();
        let (refusing, silent) =
            (DoubtfulSeeds { refusing: Some(at), silent: None }, DoubtfulSeeds { refusing: None, silent: Some(at) });
        let mut door = JoinDoor::default();
        assert_eq!(door.doubtful(0, &[at]), silent, "it has not answered yet");
        for (now, reason, doubtful) in [
            (0, Reason::Untrusted("another secret".into()), refusing),
            (9_999, Reason::TooSlow, refusing),
            (10_000, Reason::TooSlow, silent),
            (11_000, Reason::NoSecret("it has none".into()), refusing),
            (11_001, Reason::Broken("connection refused".into()), DoubtfulSeeds::default()),
        ] {
            door.on_failed(now, at, &reason);
            assert_eq!(door.doubtful(now, &[at]), doubtful, "at {now}");
        }
    }
}
