//! Keeps a member of a cluster below version 10 from starting while the others still run a release up to 0.1.2.
//!
//! A start raises the node's files, and no release opens them afterwards. That is right only if the whole cluster has
//! stopped. So the node first asks the members of its stored map, and its seeds, for the greeting of a link.
//!
//! A greeting does not show the version of the map. So the node also ends if the others have run `admin upgrade` in its
//! absence: one start with 0.1.2 then gets it their map.
//!
//! Not here: how a map is raised, and what the control plane does if it meets such a cluster later
//! ([`gridkv_cluster::migrations`]).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use gridkv_cluster::map::HIGHEST_VERSION;
use gridkv_cluster::migrations::OLDER_CLUSTER;
use gridkv_net::peer::{PeerIdentity, ask_identity};

use crate::clock::{random_seed, unix_ms};
use crate::cluster::directory::{has_older_map, map_in};
use crate::cluster::seeds::Seeds;
use crate::node::keys::read_secret;
use crate::{Config, Error, StartError};

/// The highest cluster version that 0.1.2 speaks.
const OF_LAST_RELEASE: u16 = 10;
/// So many members are asked, and each for so long.
const MOST_ASKED: usize = 32;
const PATIENCE: Duration = Duration::from_secs(2);

/// Changes no file.
///
/// # Errors
/// [`OLDER_CLUSTER`], or that of a secret without which no member would answer.
pub(crate) fn refuse_if_running(config: &Config) -> Result<(), Error> {
    let Some(cluster) = &config.cluster else { return Ok(()) };
    let map = cluster.dir.as_deref().filter(|dir| has_older_map(dir)).and_then(map_in);
    let Some(map) = map.filter(|map| map.members.len() > 1 || !cluster.seeds.is_empty()) else { return Ok(()) };
    let members = map.remembering().take(MOST_ASKED).map(|member| member.about.peer);
    let asked = BTreeSet::from_iter(members.chain(Seeds::look_up(&cluster.seeds).addresses()));
    let secret = read_secret(config)?;
    // As a node without a cluster, it has no effect on those that it asks.
    let me = PeerIdentity {
        cluster: 0,
        number: 0,
        node: random_seed().into(),
        boot: unix_ms(),
        shards: map.placements.len() as u16,
        cores: 1,
        peer: cluster.advertise.unwrap_or(cluster.peer_listen),
        highest: HIGHEST_VERSION,
        rules: config.together_rules().digest(),
    };
    let runs_release = |at: SocketAddr| {
        let peer = ask_identity(at, me, secret.as_ref(), PATIENCE).ok();
        peer.filter(|peer| peer.cluster == map.cluster && peer.highest <= OF_LAST_RELEASE).map(|_| at)
    };
    let found = std::thread::scope(|scope| {
        let threads = Vec::from_iter(asked.iter().map(|&at| scope.spawn(move || runs_release(at))));
        threads.into_iter().find_map(|thread| thread.join().ok()?)
    });
    let Some(member) = found else { return Ok(()) };
    let hint = "if the cluster has run `admin upgrade` in this node's absence, start only this node once with 0.1.2";
    tracing::error!(%member, hint, "a member runs an older program, and this node's map has an older version");
    Err(StartError::refused(OLDER_CLUSTER).into())
}

/// Whether a start has ended with [`OLDER_CLUSTER`].
pub(crate) fn is_refusal(error: &StartError) -> bool {
    matches!(error, StartError::Cluster { why, .. } if OLDER_CLUSTER.starts_with(why.as_str()))
}
