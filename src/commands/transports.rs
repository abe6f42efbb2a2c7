//! Which transports carry the links of this node: for `INFO`, `admin status` and the metrics page.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use gridkv_net::peer::LinkCarrier;
use gridkv_net::transport::Tcp;
use serde_json::{Value, json};

use crate::clients::connections::Connections;
use crate::cores::CoreRc;
use crate::cores::gather::each_core;
use crate::metrics::{MetricKind, MetricsPage};

/// The links of all cores that are up, dialled or accepted.
#[derive(Clone, Debug)]
pub(crate) struct TransportUse {
    pub(crate) chosen: &'static str,
    /// By transport. TCP and the chosen one are always there.
    pub(crate) links: BTreeMap<&'static str, u64>,
    /// The nodes with a link that has not moved to the chosen transport, and why, if this node knows.
    on_tcp: BTreeMap<SocketAddr, Option<String>>,
}

/// `None` for a standalone node.
pub(crate) async fn gather(core: &CoreRc) -> Option<TransportUse> {
    core.cluster_part.borrow().as_ref()?;
    let chosen = core.state.borrow().settings.config.chosen_transport().map_or(Tcp::NAME, |chosen| chosen.name());
    let of = |core: &CoreRc| {
        let mut connections = core.connections.borrow_mut();
        connections.as_mut().and_then(Connections::links).map_or(Vec::new(), |(links, _)| links.carriers().collect())
    };
    let mut used = TransportUse { chosen, links: [(Tcp::NAME, 0), (chosen, 0)].into(), on_tcp: BTreeMap::new() };
    for LinkCarrier { peer, transport, problem, .. } in each_core(core, of).await.into_iter().flatten() {
        *used.links.entry(transport).or_default() += 1;
        if transport != chosen {
            let known = used.on_tcp.entry(peer).or_default();
            *known = known.take().or(problem);
        }
    }
    Some(used)
}

impl TransportUse {
    pub(crate) fn status(&self) -> Value {
        let on_tcp: Vec<Value> =
            self.on_tcp.iter().map(|(peer, why)| json!({ "peer": peer, "problem": why })).collect();
        json!({ "chosen": self.chosen, "links": self.links, "on_tcp": on_tcp })
    }

    pub(crate) fn write_metrics(&self, page: &mut MetricsPage) {
        let samples = self.links.iter().map(|(name, links)| (name.to_string(), *links as f64));
        let help = "Links with other nodes that are up, by the transport that carries them.";
        page.labelled("gridkv_cluster_transport_links", MetricKind::Gauge, help, "transport", samples);
    }
}
