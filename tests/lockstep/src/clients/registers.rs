//! `GET`, `SET`, `DEL`, `INCR` and conditional writes on a few shared keys. Each key must be linearizable.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use gridkv_judge::{Answer, Judgement, Operation, Outcome, Request as KeyRequest, check};

use super::client::{self, Client, final_reads};
use crate::judges::{Fate, Violation};
use crate::model::time::MICRO;
use crate::stage::{Reply, Request, Stage};

const KEYS_IN_USE: u64 = 8;
/// A new key replaces the oldest one after so many requests, which keeps the search for an order short.
const REQUESTS_PER_KEY: u64 = 16;

#[derive(Default)]
struct RegisterRecord {
    requests: u64,
    /// The value that was last sent for each key, which a condition is likely to meet.
    latest: BTreeMap<u64, i64>,
    operations: BTreeMap<u64, Vec<Operation>>,
}

pub(super) async fn run(stage: &Rc<Stage>) {
    let record = Rc::default();
    client::start(stage, "registers", &record, work).await;
    let (operations, start_us) = (record.take().operations, stage.now() / MICRO + 1);
    let replies = final_reads(stage, operations.keys().map(|key| format!("GET register:{key}"))).await;
    for ((key, mut operations), reply) in operations.into_iter().zip(replies) {
        let outcome = Outcome::Answered(stage.now() / MICRO, Answer::Found(reply.number()));
        operations.push(Operation::new(0, start_us, KeyRequest::Get, outcome));
        let judgement = Some(check(&operations)).filter(|it| *it != Judgement::Linearizable);
        stage.report(judgement.map(|it| Violation::new("linearizable", format!("register:{key} is {it}"), [])));
    }
}

async fn work(mut client: Client, record: &RefCell<RegisterRecord>) {
    while client.goes_on().await {
        let (plans, requests): (Vec<_>, Vec<_>) =
            client.next_ids().into_iter().map(|id| draw(&mut client, &mut record.borrow_mut(), id)).unzip();
        for ((key, request), exchange) in plans.into_iter().zip(client.send(&requests).await) {
            let attempt = exchange.attempt;
            let outcome = match exchange.reply.as_ref().map(|reply| answer(request, reply)) {
                Some(Some(answer)) => Outcome::Answered(attempt.ended / MICRO, answer),
                None if attempt.fate == Fate::Refused => Outcome::Refused,
                None => Outcome::Unknown,
                Some(None) => {
                    client.reject(&exchange);
                    Outcome::Unknown
                }
            };
            let operation = Operation::new(attempt.connection as usize, attempt.sent / MICRO, request, outcome);
            record.borrow_mut().operations.entry(key).or_default().push(operation);
        }
    }
}

fn draw(client: &mut Client, record: &mut RegisterRecord, id: u64) -> ((u64, KeyRequest), Request) {
    record.requests += 1;
    let key = record.requests / REQUESTS_PER_KEY + client.chance.between(1, KEYS_IN_USE);
    let (name, value) = (format!("register:{key}"), id as i64 * 1000);
    let swap = |expected| KeyRequest::CompareAndSet { expected, new: Some(value) };
    let (request, command) = match client.chance.below(14) {
        0 => (KeyRequest::Delete, format!("DEL {name}")),
        1 | 2 => (KeyRequest::Increment, format!("INCR {name}")),
        3 => (swap(None), format!("SET {name} {value} NX")),
        4 => {
            let old = record.latest.insert(key, value).unwrap_or(1);
            (swap(Some(old)), format!("SET {name} {value} IFEQ {old}"))
        }
        5 => {
            let millis = client.chance.magnitude(1, 500);
            (KeyRequest::Set { value, expires: true }, format!("SET {name} {value} PX {millis}"))
        }
        6..9 => {
            record.latest.insert(key, value);
            (KeyRequest::Set { value, expires: false }, format!("SET {name} {value}"))
        }
        _ => (KeyRequest::Get, format!("GET {name}")),
    };
    ((key, request), Request::single(id, command))
}

fn answer(request: KeyRequest, reply: &Reply) -> Option<Answer> {
    Some(match (request, reply) {
        (KeyRequest::Get, Reply::Nil) => Answer::Found(None),
        (KeyRequest::Get, Reply::Text(_)) | (KeyRequest::Increment, Reply::Number(_)) => {
            Answer::Found(Some(reply.number()?))
        }
        (KeyRequest::Delete, Reply::Number(count @ (0 | 1))) => Answer::Changed(*count == 1),
        (KeyRequest::CompareAndSet { .. }, Reply::Nil) => Answer::Changed(false),
        (KeyRequest::CompareAndSet { .. }, Reply::Text(text)) if text == "OK" => Answer::Changed(true),
        (KeyRequest::Set { .. }, Reply::Text(text)) if text == "OK" => Answer::Done,
        _ => return None,
    })
}
