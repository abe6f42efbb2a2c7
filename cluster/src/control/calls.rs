//! Calls: bytes that the driver of one member sends to that of another, as for a backup of the cluster.
//!
//! A call may be lost, and nothing answers or repeats it here. Only present incarnations send and receive them.

use super::events::ControlOutput;
use super::incarnation::OwnIncarnation;
use super::message::{Body, Sender};
use crate::ids::NodeNo;
use crate::map::{MAX_MEMBERS, Member};

/// The present incarnation with that number, if this incarnation is a member.
pub(super) fn partner(incarnation: &OwnIncarnation, no: NodeNo) -> Option<&Member> {
    incarnation.map_as_member()?.present().find(|member| member.no == no)
}

/// Whether a message is from a present incarnation, if this incarnation is a member.
pub(super) fn is_member(incarnation: &OwnIncarnation, sender: &Sender) -> bool {
    partner(incarnation, sender.no)
        .is_some_and(|member| (member.about.id, member.about.boot) == (sender.id, sender.boot))
}

pub(super) fn send(incarnation: &OwnIncarnation, to: NodeNo, bytes: Vec<u8>, out: &mut ControlOutput) {
    if let Some(member) = partner(incarnation, to) {
        incarnation.send(member.about.peer, Body::Call(bytes), out);
    }
}

pub(super) fn on_call(incarnation: &OwnIncarnation, sender: &Sender, bytes: Vec<u8>, out: &mut ControlOutput) {
    if is_member(incarnation, sender) && out.calls.len() < MAX_MEMBERS {
        out.calls.push((sender.no, bytes));
    }
}
