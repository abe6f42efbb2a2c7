//! Calls: bytes that the driver of one member sends to that of another, as for a backup of the cluster.
//!
//! A call may be lost, and nothing answers or repeats it here. Only present lives send and receive them.

use super::events::ControlOutput;
use super::life::OwnLife;
use super::message::{Body, Sender};
use crate::ids::NodeNo;
use crate::map::{MAX_MEMBERS, Member};

/// The present life with that number, if this life is a member.
pub(super) fn partner(life: &OwnLife, no: NodeNo) -> Option<&Member> {
    life.map_as_member()?.present().find(|member| member.no == no)
}

/// Whether a message is from a present life, if this life is a member.
pub(super) fn is_member(life: &OwnLife, sender: &Sender) -> bool {
    partner(life, sender.no).is_some_and(|member| (member.about.id, member.about.boot) == (sender.id, sender.boot))
}

pub(super) fn send(life: &OwnLife, to: NodeNo, bytes: Vec<u8>, out: &mut ControlOutput) {
    if let Some(member) = partner(life, to) {
        life.send(member.about.peer, Body::Call(bytes), out);
    }
}

pub(super) fn on_call(life: &OwnLife, sender: &Sender, bytes: Vec<u8>, out: &mut ControlOutput) {
    if is_member(life, sender) && out.calls.len() < MAX_MEMBERS {
        out.calls.push((sender.no, bytes));
    }
}
