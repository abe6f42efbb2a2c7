//! What the map does not say about the members' addresses for clients: their host names, and their Sentinel ports.
//!
//! Core 0 asks each incarnation of a member once. It does so only if this node has a name or such a port itself.

use std::collections::BTreeMap;
use std::time::Duration;

use gridkv_cluster::ids::NodeNo;

use super::inquiries::{self, Candidacy, Inquiry, with_control};
use crate::cluster::NodeView;
use crate::cores::CoreRc;

/// A member that is silent for so long is named by its address, and asked again next time.
const PATIENCE: Duration = Duration::from_millis(200);

/// Learns them on core 0. Returns the host names.
pub(super) async fn learn(core: &CoreRc, view: &NodeView) -> BTreeMap<NodeNo, String> {
    let own = inquiries::candidacy(core, None);
    if own.host.is_none() && own.port.is_none() {
        return BTreeMap::new();
    }
    let mut unknown = inquiries::others(core);
    unknown.retain(|member| inquiries::runs(core, member.no));
    with_control(core, |control| {
        control.sentinel.addresses.retain(|no, _| view.map.member(*no).is_some());
        unknown.retain(|member| !control.sentinel.addresses.contains_key(&member.no));
    });
    for (member, told) in inquiries::ask::<Candidacy>(core, unknown, &Inquiry::Candidacy(None), PATIENCE).await {
        let Candidacy { port, host, .. } = told;
        with_control(core, |control| control.sentinel.addresses.insert(member.no, (port, host)));
    }
    let others = with_control(core, |control| control.sentinel.addresses.clone()).unwrap_or_default();
    let hosts = others.into_iter().map(|(no, (_, host))| (no, host)).chain([(view.me, own.host)]);
    hosts.filter_map(|(no, host)| Some((no, host?))).collect()
}
