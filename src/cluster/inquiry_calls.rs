//! The calls with which a member asks others something, and the mail that pairs answers with their questions. Pure.
//!
//! A call may be lost, and none is repeated. Not here: what is asked, and for how long (`commands/inquiries.rs`).

use std::collections::BTreeMap;

use gridkv_cluster::ids::NodeNo;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Most inquiries that a node works on. It drops further ones.
const MOST_OPEN: usize = 1024;

/// A question of a member, and its answer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum InquiryCall {
    Inquiry { id: u64, about: Value },
    Finding { id: u64, found: Value },
}

/// An inquiry that this node must answer: who asks, with which id, and what.
pub(crate) type OpenInquiry = (NodeNo, u64, Value);

#[derive(Default)]
pub(crate) struct InquiryMail {
    /// Where the findings of this node's inquiries go, by their ids.
    pub(crate) awaited: BTreeMap<u64, flume::Sender<(NodeNo, Value)>>,
    /// Inquiries that were handed out, and are not answered yet.
    pub(crate) open: usize,
}

impl InquiryMail {
    pub(crate) fn on_call(&mut self, from: NodeNo, call: InquiryCall) -> Option<OpenInquiry> {
        match call {
            InquiryCall::Inquiry { id, about } if self.open < MOST_OPEN => {
                self.open += 1;
                Some((from, id, about))
            }
            InquiryCall::Inquiry { .. } => None,
            InquiryCall::Finding { id, found } => {
                let _ = self.awaited.get(&id)?.try_send((from, found));
                None
            }
        }
    }
}
