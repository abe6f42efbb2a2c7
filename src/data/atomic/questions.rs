//! A script's calls of commands about the node, such as `INFO`. Pure.
//!
//! Such a command awaits other cores, and a script cannot wait. So the script is undone, a task runs the command as it
//! does for a client, and the script runs again and finds the reply.
//!
//! ```text
//!   on its client's node   halt ─▶ the client's task asks ─▶ the answer stays with that work
//!   on a primary           halt ─▶ a task of that core asks ─▶ the answer lies on the shelf ─▶ the work is sent again
//! ```
//!
//! Not here: the tasks (`commands/coordinated.rs`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use gridkv_engine::command::Spec;
use gridkv_engine::database::Database;
use gridkv_net::resp::Protocol;

/// The most answers that one work holds.
pub(crate) const MOST_ANSWERS: usize = 16;
/// The most answers and questions on a shelf.
const SHELF_PLACES: usize = 4 * MOST_ANSWERS;
const LONGEST_REPLY: usize = 1 << 20;
/// How long an answer lies on the shelf. Work comes again after 10 ms and a round trip.
const SHELF_LIFE: Duration = Duration::from_millis(500);

pub(crate) const TOO_MANY_QUESTIONS: &str = "ERR a script may make 16 different calls of commands about the node, such as \
    INFO; nothing was done: send them outside the script";
const TOO_LONG_REPLY: &[u8] = b"-ERR a script gets at most 1 MiB from a command about the node: ask for less\r\n";

/// One call.
#[derive(Clone, Debug)]
pub(crate) struct NodeQuestion {
    pub(crate) spec: &'static Spec,
    pub(crate) args: Vec<Vec<u8>>,
    pub(crate) protocol: Protocol,
    pub(crate) database: Database,
}

impl PartialEq for NodeQuestion {
    fn eq(&self, other: &NodeQuestion) -> bool {
        (&self.args, self.protocol, self.database) == (&other.args, other.protocol, other.database)
    }
}

#[derive(Debug)]
pub(crate) struct NodeAnswer {
    pub(super) question: NodeQuestion,
    pub(super) reply: Vec<u8>,
}

impl NodeAnswer {
    pub(crate) fn new(question: NodeQuestion, reply: Vec<u8>) -> Arc<NodeAnswer> {
        let reply = if reply.len() > LONGEST_REPLY { TOO_LONG_REPLY.to_vec() } else { reply };
        Arc::new(NodeAnswer { question, reply })
    }
}

/// Why a script has halted.
#[derive(Debug)]
pub(crate) struct OpenQuestion {
    pub(crate) question: NodeQuestion,
    /// The answers to its earlier calls, which its next try needs, too.
    pub(super) used: Vec<Arc<NodeAnswer>>,
}

/// A core's recent answers, for the scripts that it runs as a primary.
#[derive(Default)]
pub(crate) struct AnswerShelf {
    /// With the time when each has come, in that order.
    answers: Vec<(Instant, Arc<NodeAnswer>)>,
    /// Questions without an answer; a task has the first `asked`.
    open: Vec<NodeQuestion>,
    asked: usize,
}

impl AnswerShelf {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.answers.is_empty() && self.open.is_empty()
    }

    pub(crate) fn answers(&mut self, now: Instant) -> Vec<Arc<NodeAnswer>> {
        self.drop_old(now);
        self.answers.iter().map(|(_, answer)| answer.clone()).collect()
    }

    /// Notes all that the next try of a script will ask. Its first answer need not last for all of its tries.
    pub(crate) fn on_halt(&mut self, open: OpenQuestion) {
        open.used.iter().for_each(|answer| self.on_question(answer.question.clone()));
        self.on_question(open.question);
    }

    /// Notes a question. On a full shelf the oldest answer gives way; if there is none, the work brings it again.
    fn on_question(&mut self, question: NodeQuestion) {
        if self.open.len() == SHELF_PLACES || self.open.contains(&question) {
            return;
        }
        if self.answers.len() + self.open.len() == SHELF_PLACES {
            self.answers.remove(0);
        }
        self.open.push(question);
    }

    /// The questions that need a task.
    pub(crate) fn take_questions(&mut self, now: Instant) -> Vec<NodeQuestion> {
        self.drop_old(now);
        let asked = std::mem::replace(&mut self.asked, self.open.len());
        self.open[asked..].to_vec()
    }

    /// Call it once for each question that was taken.
    pub(crate) fn on_answer(&mut self, now: Instant, answer: Arc<NodeAnswer>) {
        self.open.retain(|question| *question != answer.question);
        self.answers.retain(|(_, old)| old.question != answer.question);
        self.asked -= 1;
        self.answers.push((now, answer));
    }

    fn drop_old(&mut self, now: Instant) {
        self.answers.retain(|(since, _)| now.saturating_duration_since(*since) < SHELF_LIFE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn question(section: usize) -> NodeQuestion {
        let (spec, args) =
            (gridkv_engine::command::lookup(b"info").unwrap(), vec![b"info".to_vec(), vec![section as u8]]);
        NodeQuestion { spec, args, protocol: Protocol::Resp2, database: Database::FIRST }
    }

    #[test]
    fn a_script_gets_all_its_answers_though_its_tries_outlast_the_first_one() {
        let (mut shelf, mut now) = (AnswerShelf::default(), Instant::now());
        for asked in 0..MOST_ANSWERS {
            let used = shelf.answers(now);
            assert_eq!(used.len(), asked);
            shelf.on_halt(OpenQuestion { question: question(asked), used });
            shelf.take_questions(now).into_iter().for_each(|it| shelf.on_answer(now, NodeAnswer::new(it, Vec::new())));
            now += SHELF_LIFE / 2;
        }
    }

    #[test]
    fn a_shelf_asks_each_question_once_and_holds_few_answers_for_a_short_time() {
        let (mut shelf, now) = (AnswerShelf::default(), Instant::now());
        (0..200).for_each(|n| shelf.on_question(question(n / 2)));
        let asked = shelf.take_questions(now);
        assert_eq!(asked, (0..SHELF_PLACES).map(question).collect::<Vec<_>>());
        assert_eq!(shelf.take_questions(now), []);
        asked.into_iter().rev().for_each(|question| shelf.on_answer(now, NodeAnswer::new(question, Vec::new())));
        assert_eq!(shelf.answers(now + SHELF_LIFE / 2).len(), SHELF_PLACES);
        shelf.on_question(question(200));
        assert_eq!(shelf.take_questions(now), [question(200)]);
        shelf.on_answer(now, NodeAnswer::new(question(200), Vec::new()));
        assert_eq!(shelf.answers(now).len(), SHELF_PLACES);
        assert!(shelf.take_questions(now + SHELF_LIFE).is_empty() && shelf.is_empty());
    }
}
