//! What a shutdown of the cluster costs, which members it misses, and whether the operator has agreed to both.
//!
//! All is a function of the map and the members' reports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::map::{Map, Member, Placement};
use serde_json::{Value, json};

use crate::cluster::NodeView;
use crate::cluster::shutdown_calls::ShutdownReport;

/// What the operator has agreed to.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShutdownConsent {
    pub(super) to_cost: bool,
    /// To stop the others if some members cannot be stopped.
    pub(super) to_leave_out: bool,
}

struct PlannedMember {
    no: NodeNo,
    peer: SocketAddr,
    client: SocketAddr,
    report: Option<ShutdownReport>,
}

/// The members of a cluster, and what each has reported.
pub(super) struct ShutdownPlan {
    is_on_disk: bool,
    members: Vec<PlannedMember>,
}

impl ShutdownPlan {
    pub(super) fn new(map: &Map, reports: &BTreeMap<NodeNo, ShutdownReport>) -> ShutdownPlan {
        let planned = |member: &Member| PlannedMember {
            no: member.no,
            peer: member.about.peer,
            client: member.about.client,
            report: reports.get(&member.no).copied(),
        };
        ShutdownPlan { is_on_disk: map.is_on_disk(), members: map.present().map(planned).collect() }
    }

    /// The members that get the order. A silent one might read it much later, when the cluster runs again.
    pub(super) fn answered(&self) -> impl Iterator<Item = NodeNo> {
        self.members.iter().filter(|member| member.report.is_some()).map(|member| member.no)
    }

    /// The members that may still answer.
    pub(super) fn silent(&self) -> impl Iterator<Item = NodeNo> {
        self.members.iter().filter(|member| member.report.is_none()).map(|member| member.no)
    }

    fn reports(&self) -> impl Iterator<Item = ShutdownReport> {
        self.members.iter().filter_map(|member| member.report)
    }

    fn left_out(&self) -> usize {
        self.silent().count()
    }

    /// Keys on the members that have answered. Too few if a silent member should count some, but 0 only if none exists.
    fn keys(&self) -> u64 {
        let counted = self.reports().map(|report| report.counted).fold(0, u64::saturating_add);
        self.reports().map(|report| report.held).fold(counted, u64::max)
    }

    /// What is lost, if anything.
    pub(super) fn cost(&self) -> Option<String> {
        let keys = amount(self.keys(), "key");
        let data = (!self.is_on_disk && self.keys() > 0).then(|| match self.left_out() {
            0 => format!("all data is lost, because it is only in memory: {keys}"),
            _ => format!("the nodes that stop lose their data, because it is only in memory: at least {keys}"),
        });
        let embedded = self.reports().filter(|report| report.is_embedded).count() as u64;
        let applications = (embedded > 0).then(|| {
            format!("applications go on without a node, and their requests fail: {}", amount(embedded, "embedded node"))
        });
        data.into_iter().chain(applications).reduce(|first, second| format!("{first}; {second}"))
    }

    /// # Errors
    /// The reply if the consent does not cover the plan.
    pub(super) fn check(&self, consent: ShutdownConsent) -> Result<(), String> {
        if self.left_out() > 0 && !consent.to_leave_out {
            return Err(format!(
                "ERR nothing was stopped: the command cannot reach {}. FORCE (--force) stops the others",
                amount(self.left_out() as u64, "member")
            ));
        }
        match self.cost().filter(|_| !consent.to_cost) {
            Some(cost) => Err(format!("ERR nothing was stopped; this would cost: {cost}. YES (--yes) accepts that")),
            None => Ok(()),
        }
    }

    /// The reply. `stopping` has the members that have confirmed the order, if it was given.
    pub(super) fn describe(&self, stopping: Option<&BTreeSet<NodeNo>>) -> Value {
        let describe = |member: &PlannedMember| {
            let state = match (member.report, stopping) {
                (None, _) => "unreachable",
                (Some(_), None) => "reachable",
                (Some(_), Some(stopping)) if stopping.contains(&member.no) => "stopping",
                (Some(_), Some(_)) => "unconfirmed",
            };
            json!({
                "no": member.no.0,
                "peer": member.peer,
                "client": (member.client.port() != 0).then_some(member.client),
                "embedded": member.report.map(|report| report.is_embedded),
                "state": state,
            })
        };
        let members: Vec<Value> = self.members.iter().map(describe).collect();
        json!({ "cost": self.cost(), "on_disk": self.is_on_disk, "keys": self.keys(), "members": members })
    }
}

/// The shards whose keys this node counts: it is their primary, or else their first complete copy in reach.
pub(super) fn counted_here(view: &NodeView) -> Vec<u16> {
    let counter = |placement: &Placement| {
        let mut holders = placement.orderer().into_iter().chain(placement.written());
        holders.find(|no| placement.is_readable(*no) && view.alive.contains(no))
    };
    let shards = (0..).zip(&view.map.placements);
    shards.filter(|(_, placement)| counter(placement) == Some(view.me)).map(|(shard, _)| shard).collect()
}

fn amount(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::cluster::tests::three;

    #[test]
    fn keys_that_nobody_counts_are_a_loss_and_an_order_without_an_answer_is_no_success() {
        let report = ShutdownReport { held: 1, counted: 0, is_embedded: false };
        let reports = [(NodeNo(1), report), (NodeNo(2), report)].into();
        let plan = ShutdownPlan::new(&three().map, &reports);
        assert!(plan.cost().unwrap().ends_with("at least 1 key"));
        for (to_cost, to_leave_out) in [(false, false), (true, false), (false, true), (true, true)] {
            assert_eq!(plan.check(ShutdownConsent { to_cost, to_leave_out }).is_ok(), to_cost && to_leave_out);
        }
        let reply = plan.describe(Some(&[NodeNo(1)].into()));
        let states = [0, 1, 2].map(|at: usize| reply["members"][at]["state"].as_str().unwrap());
        assert_eq!(states, ["stopping", "unconfirmed", "unreachable"]);
    }
}
