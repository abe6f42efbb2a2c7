//! Accounts for every message and keyspace event of one channel, by the guarantees in MESSAGES.
//!
//! A publisher appends the id of its message to the channel's *log*, which is a list, and publishes that id. A
//! subscriber reads the length of the log after it has subscribed. All later entries were committed after the
//! subscription, so it must get their messages, or be disconnected.

use std::collections::{BTreeMap, BTreeSet};

use super::excuses::Excuses;
use super::{Attempt, Fate, Violation};

#[derive(Debug)]
pub(crate) struct Publication {
    pub(crate) attempt: Attempt,
    /// The length of the log with this message, if the publisher has learned it.
    pub(crate) position: Option<usize>,
    /// Whether one transaction or script has appended and published. Otherwise a pipeline has.
    pub(crate) is_atomic: bool,
}

#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) attempt: Attempt,
    /// The id of the read after the subscription, and the length that it has found.
    pub(crate) first_look: Option<(u64, usize)>,
    pub(crate) messages: Vec<u64>,
    /// Messages that the log lacked after their arrival.
    pub(crate) early: Vec<u64>,
    /// The number of keyspace events of the log, if they are on.
    pub(crate) events: Option<usize>,
    /// Whether its connection was open until all messages had had time to arrive.
    pub(crate) has_lasted: bool,
}

#[derive(Debug, Default)]
pub(crate) struct ChannelHistory {
    pub(crate) publications: BTreeMap<u64, Publication>,
    /// By connection.
    pub(crate) subscriptions: BTreeMap<u64, Subscription>,
}

impl ChannelHistory {
    pub(crate) fn judge(&self, excuses: &Excuses) -> Vec<Violation> {
        let judge =
            |it| [self.judge_arrivals(it, excuses), self.judge_losses(it, excuses), self.judge_events(it, excuses)];
        self.subscriptions.values().flat_map(judge).flatten().collect()
    }

    fn judge_arrivals(&self, subscription: &Subscription, excuses: &Excuses) -> Option<Violation> {
        let (mut seen, subscriber) = (BTreeSet::new(), subscription.attempt.id);
        for &id in &subscription.messages {
            let sent = self.publications.get(&id).filter(|it| it.attempt.fate != Fate::Refused && !seen.contains(&id));
            let Some(this) = sent else {
                return Some(Violation::new(
                    "extra-message",
                    format!("{id} is doubled, or was refused"),
                    [subscriber, id],
                ));
            };
            if this.position.is_some() && subscription.early.contains(&id) {
                return Some(Violation::new("early-message", format!("{id} came before its write"), [subscriber, id]));
            }
            if let Some(&other) = seen.iter().find(|other| this.precedes(&self.publications[other], excuses)) {
                return Some(Violation::new(
                    "message-order",
                    format!("{other} came before {id}"),
                    [subscriber, id, other],
                ));
            }
            seen.insert(id);
        }
        None
    }

    /// The acknowledged publications that were committed after the subscription.
    fn due(&self, subscription: &Subscription) -> impl Iterator<Item = &Publication> {
        self.publications.values().filter(|Publication { attempt, position, .. }| {
            let is_unseen = position.zip(subscription.first_look).is_some_and(|(position, (_, len))| position > len);
            let is_later = attempt.sent > subscription.attempt.ended || is_unseen;
            subscription.has_lasted && attempt.fate == Fate::Done && is_later
        })
    }

    fn judge_losses(&self, subscription: &Subscription, excuses: &Excuses) -> Option<Violation> {
        let is_troubled = |attempt: &Attempt| excuses.is_troubled(attempt.sent..attempt.ended);
        // Only the nodes in reach learn of a subscription.
        let may_go_unnoticed = |it: &Attempt| {
            is_troubled(it) && (is_troubled(&subscription.attempt) || excuses.is_before_death(it.sent..it.ended))
        };
        let mut due = self.due(subscription).map(|it| it.attempt);
        let lost = due.find(|it| !subscription.messages.contains(&it.id) && !may_go_unnoticed(it))?.id;
        let requests = [subscription.attempt.id, lost].into_iter().chain(subscription.first_look.map(|(id, _)| id));
        Some(Violation::new("lost-message", format!("a connected subscriber has not got {lost}"), requests))
    }

    fn judge_events(&self, subscription: &Subscription, excuses: &Excuses) -> Option<Violation> {
        // A failover that loses events disconnects their subscribers. Only the nodes in reach know of those.
        let is_safe = |Publication { attempt, position, .. }: &&Publication| {
            let is_known = !excuses.is_troubled(subscription.attempt.sent..subscription.attempt.ended);
            let is_calm = !excuses.is_troubled(attempt.sent..attempt.ended);
            position.is_some() && (is_calm || is_known && !excuses.has_old_nodes)
        };
        let (least, most) = (self.due(subscription).filter(is_safe).count(), self.publications.len());
        let events = subscription.events.filter(|events| !(least..=most).contains(events))?;
        let requests = self.publications.keys().copied().chain(subscription.first_look.map(|(id, _)| id));
        let text = format!("a subscriber has got {events} keyspace events, not {least} to {most}");
        Some(Violation::new("events", text, requests.chain([subscription.attempt.id])))
    }
}

impl Publication {
    fn precedes(&self, other: &Publication, excuses: &Excuses) -> bool {
        let (this, that) = (self.attempt, other.attempt);
        let is_troubled = excuses.is_troubled(this.sent.min(that.sent)..this.ended.max(that.ended));
        let by_commit = self.is_atomic && other.is_atomic && self.position < other.position && !is_troubled;
        let by_sender = this.connection == that.connection && this.id < that.id;
        this.fate == Fate::Done && (by_commit || by_sender)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The messages 1 to 3 are committed in this order. The subscriber has found the first one in the log.
    fn broken(messages: &[u64], change: impl Fn(&mut Subscription)) -> Vec<&'static str> {
        let attempt = |id| Attempt::example(id, Fate::Done);
        let publication = |id| (id, Publication { attempt: attempt(id), position: Some(id as usize), is_atomic: true });
        let (messages, early, first_look) = (messages.to_vec(), Vec::new(), Some((9, 1)));
        let mut it = Subscription { attempt: attempt(2), first_look, messages, early, events: None, has_lasted: true };
        change(&mut it);
        let history =
            ChannelHistory { publications: [1, 2, 3].map(publication).into(), subscriptions: [(0, it)].into() };
        history.judge(&Excuses::default()).iter().map(|it| it.rule).collect()
    }

    #[test]
    fn a_subscriber_gets_each_later_message_once_and_in_order_or_is_disconnected() {
        assert!(broken(&[2, 3], |_| {}).is_empty() && broken(&[], |it| it.has_lasted = false).is_empty());
        assert_eq!(broken(&[1, 3], |_| {}), ["lost-message"]);
        assert_eq!(broken(&[2, 3, 3], |_| {}), ["extra-message"]);
        assert_eq!(broken(&[3, 2], |_| {}), ["message-order"]);
        assert_eq!(broken(&[2, 3], |it| it.early.push(2)), ["early-message"]);
    }

    #[test]
    fn each_later_write_has_one_event() {
        assert_eq!([1, 2, 3, 4].map(|events| broken(&[2, 3], |it| it.events = Some(events)).len()), [1, 0, 0, 1]);
    }
}
