//! What a first core knows of the messages for one other member: which have arrived, and which may be lost. Pure.
//!
//! ```text
//!   Awaited ── link up ──▶ Linked ◀── link up ── Broken          any of them ── Farewell ──▶ Left
//!      │                      └────── link down ──▶ ▲
//!      └──────────── no link in time ───────────────┘
//! ```
//!
//! While its subscriptions are unknown, a member counts as a subscriber of all channels. Its messages are then kept for
//! its first link, sent, or lost. Those that it has not confirmed when a link ends are lost, too. A *notice* tells it
//! their channels, and is repeated until it answers. A dead node never gets one. Its death disconnects only the
//! subscribers of keyspace events, if it has had primaries.
//!
//! Not here: sending (`broker`), and what a node does with a notice (`gaps`).

use std::ops::Range;

use gridkv_engine::Millis;

use super::broker_message::BrokerMessage;
use super::tally::{ChannelTally, TallyEntry};

/// For how long broker messages are kept for a first link.
const FIRST_LINK_MS: Millis = 5000;
/// The shortest time between two questions whether messages have arrived.
const ASK_MS: Millis = 10;
/// The time between two notices.
const NOTICE_MS: Millis = 250;

/// How a link has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkEnding {
    Closed,
    Silent,
}

impl LinkEnding {
    /// How much later the other end may notice it. Until then that end relies on the subscriptions that it knows.
    fn lag_ms(self) -> Millis {
        if self == LinkEnding::Silent { 1500 } else { 250 }
    }
}

#[derive(Debug)]
enum MemberContact {
    Awaited {
        since: Millis,
        broker_messages: Vec<u8>,
    },
    /// Its subscriptions are known once it has answered this round.
    Linked {
        doubt: Option<u64>,
    },
    Broken {
        since: Millis,
    },
    Left,
}

#[derive(Debug)]
pub(super) struct MemberMail {
    contact: MemberContact,
    /// The messages since the last question, and those that the answer to a round confirms.
    unasked: ChannelTally,
    asked: Option<(u64, ChannelTally)>,
    asked_at: Millis,
    /// The lost messages that are in no notice yet.
    lost: ChannelTally,
    /// The number and the tally of the notice that it has not answered.
    notice: Option<(u64, Vec<u8>)>,
    noticed_at: Millis,
    /// How many notices got no answer. That chooses the node which carries the next one.
    pub(super) failed_ways: usize,
    /// The number of its own last notice.
    heard_notice: u64,
    /// When it may not know yet that the link has ended.
    unaware: Range<Millis>,
    /// It has lost a primary while keyspace events were on, and has not answered since.
    is_deposed: bool,
}

impl MemberMail {
    pub(super) fn new(now: Millis) -> MemberMail {
        MemberMail {
            contact: MemberContact::Awaited { since: now, broker_messages: Vec::new() },
            unasked: ChannelTally::default(),
            asked: None,
            asked_at: 0,
            lost: ChannelTally::default(),
            notice: None,
            noticed_at: 0,
            failed_ways: 0,
            heard_notice: 0,
            unaware: 0..0,
            is_deposed: false,
        }
    }

    /// Whether it may have subscribers of whom this node does not know.
    pub(super) fn is_unknown(&self) -> bool {
        !matches!(self.contact, MemberContact::Linked { doubt: None } | MemberContact::Left)
    }

    /// Whether it would overlook a new subscriber of this node, although it gets no broker messages.
    pub(super) fn is_unaware(&self, now: Millis) -> bool {
        self.unaware.contains(&now)
    }

    pub(super) fn broken_since(&self) -> Option<Millis> {
        if let MemberContact::Broken { since } = self.contact { Some(since) } else { None }
    }

    /// The bytes that wait for its first link; `None` if it is not awaited.
    pub(super) fn kept_bytes(&self) -> Option<usize> {
        if let MemberContact::Awaited { broker_messages, .. } = &self.contact {
            Some(broker_messages.len())
        } else {
            None
        }
    }

    /// Another node has got one of its primaries. A new doubt must follow.
    pub(super) fn on_deposed(&mut self) {
        self.is_deposed = !matches!(self.contact, MemberContact::Left);
    }

    /// Whether the events of its last writes as a primary may not have come yet.
    pub(super) fn may_owe_events(&self) -> bool {
        self.is_deposed
    }

    /// Whether those will not come any more. True only once.
    pub(super) fn take_lost_events(&mut self) -> bool {
        self.broken_since().is_some() && std::mem::take(&mut self.is_deposed)
    }

    /// Whether messages are on their way to it.
    pub(super) fn has_unconfirmed(&self) -> bool {
        self.asked.is_some() || !self.unasked.is_empty()
    }

    /// Whether the passing of time may bring work.
    pub(super) fn is_waiting(&self) -> bool {
        self.kept_bytes().is_some() || !self.unasked.is_empty() || !self.lost.is_empty() || self.notice.is_some()
    }

    /// A broker message is meant for it.
    pub(super) fn on_broker_message(&mut self, broker_message: BrokerMessage<'_>) {
        let tally = match &mut self.contact {
            MemberContact::Awaited { broker_messages, .. } => {
                broker_message.write(broker_messages);
                &mut self.unasked
            }
            MemberContact::Linked { .. } => &mut self.unasked,
            MemberContact::Broken { .. } => &mut self.lost,
            MemberContact::Left => return,
        };
        match broker_message {
            BrokerMessage::Publish { kind, name, .. } => tally.note(kind, name, 1),
            BrokerMessage::Ordered { mut broker_messages, .. } => {
                while let Some(BrokerMessage::Publish { kind, name, .. }) = BrokerMessage::take(&mut broker_messages) {
                    tally.note(kind, name, 1);
                }
            }
            _ => {}
        }
    }

    /// The messages of a tally were lost within this node.
    pub(super) fn on_loss(&mut self, tally: &[u8]) {
        if !matches!(self.contact, MemberContact::Left) {
            TallyEntry::read_all(tally).for_each(|entry| self.lost.add(entry));
        }
    }

    /// It has a link, and its subscriptions are in doubt until it answers this round. Returns the kept broker messages.
    pub(super) fn on_doubt(&mut self, round: u64) -> Vec<u8> {
        let kept = match &mut self.contact {
            MemberContact::Left => return Vec::new(),
            MemberContact::Awaited { broker_messages, .. } => std::mem::take(broker_messages),
            _ => Vec::new(),
        };
        (self.contact, self.noticed_at) = (MemberContact::Linked { doubt: Some(round) }, 0);
        kept
    }

    pub(super) fn on_answer(&mut self, round: u64) {
        self.asked.take_if(|(asked, _)| *asked <= round);
        if let MemberContact::Linked { doubt } = &mut self.contact
            && doubt.take_if(|asked| *asked <= round).is_some()
        {
            (self.unaware, self.is_deposed) = (0..0, false);
        }
    }

    pub(super) fn on_link_down(&mut self, now: Millis, ending: LinkEnding) {
        if matches!(self.contact, MemberContact::Linked { .. }) {
            self.unaware = now..now + ending.lag_ms();
            self.break_off(now);
        }
    }

    pub(super) fn on_farewell(&mut self) {
        *self = MemberMail { contact: MemberContact::Left, heard_notice: self.heard_notice, ..MemberMail::new(0) };
    }

    /// Ends the wait for a first link if it is overdue, or has kept more than `most_bytes`.
    pub(super) fn limit_wait(&mut self, now: Millis, most_bytes: usize) {
        if let MemberContact::Awaited { since, broker_messages } = &self.contact
            && (now.abs_diff(*since) >= FIRST_LINK_MS || broker_messages.len() > most_bytes)
        {
            self.break_off(now);
        }
    }

    fn break_off(&mut self, now: Millis) {
        self.contact = MemberContact::Broken { since: now };
        self.lost.merge(&self.asked.take().unwrap_or_default().1);
        self.lost.merge(&std::mem::take(&mut self.unasked));
    }

    /// The round with which it must be asked now whether messages have arrived.
    pub(super) fn due_question(&mut self, now: Millis, last_round: &mut u64) -> Option<u64> {
        let is_due = self.asked.is_none() && !self.unasked.is_empty() && now.abs_diff(self.asked_at) >= ASK_MS;
        (is_due && matches!(self.contact, MemberContact::Linked { .. })).then(|| {
            *last_round += 1;
            (self.asked, self.asked_at) = (Some((*last_round, std::mem::take(&mut self.unasked))), now);
            *last_round
        })
    }

    /// The notice that must be sent now.
    pub(super) fn due_notice(&mut self, now: Millis, last_number: &mut u64) -> Option<BrokerMessage<'_>> {
        if now.abs_diff(self.noticed_at) < NOTICE_MS {
            return None;
        }
        if self.notice.is_some() {
            self.failed_ways += 1;
        } else {
            self.notice = Some((*last_number + 1, self.lost.take_bytes()?));
            *last_number += 1;
        }
        self.noticed_at = now;
        self.notice.as_ref().map(|(number, tally)| BrokerMessage::Gap { number: *number, tally })
    }

    /// It has answered a notice.
    pub(super) fn on_noted(&mut self, number: u64) {
        self.notice.take_if(|(sent, _)| *sent <= number);
    }

    /// It has sent a notice. Returns whether that is new.
    pub(super) fn on_notice(&mut self, number: u64) -> bool {
        let is_new = number > self.heard_notice;
        self.heard_notice = self.heard_notice.max(number);
        is_new
    }
}
