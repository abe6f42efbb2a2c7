//! The writes of the workload `searches`, on hashes and JSON documents of one client, and the text of their fields.
//!
//! A document has a tag, a number `n`, and a padding that makes some documents larger than one piece of JSON.

use serde_json::Value;

use super::client::Client;
use crate::judges::Fate;
use crate::judges::documents::{DocumentEdit, DocumentFields, DocumentKey, DocumentWrite};
use crate::model::time::{MILLI, SECOND, unix_millis};
use crate::scenario::EvictedKeys;
use crate::stage::{Reply, Request};

pub(super) const TAGS: u64 = 3;
/// A number is a rank below `RANKS`, times `RANK_STEP`, plus an id.
pub(super) const RANKS: u64 = 100;
pub(super) const RANK_STEP: u64 = 1_000_000;
/// The rest of a padding by this says how often its text repeats it.
const PADDING_STEP: u64 = 10_000;
/// Of each kind, a client writes so many keys that the indexes cover, and one that they do not.
const COVERED_KEYS: usize = 4;
const DEEPEST_PIPELINE: usize = 8;
/// Makes a script fail at once for lack of memory, after its writes.
const GREED: &str = "string.rep('x',2^30)return\tall";

/// How the commands of a request are sent.
enum WriteForm {
    Plain,
    Atomic,
    Undone,
}

pub(super) struct DocumentWriter {
    keys: Vec<DocumentKey>,
}

fn padding_text(padding: u64) -> String {
    format!("{padding}.").repeat((padding % PADDING_STEP) as usize)
}

fn texts(fields: DocumentFields) -> impl Iterator<Item = (&'static str, String)> {
    let DocumentFields { tag, number, padding } = fields;
    let all = [
        ("tag", tag.map(|tag| format!("t{tag}"))),
        ("pad", padding.map(padding_text)),
        ("n", number.map(|number| number.to_string())),
    ];
    all.into_iter().filter_map(|(name, text)| Some((name, text?)))
}

fn json(fields: DocumentFields) -> String {
    let member = |(name, text)| if name == "n" { format!(r#""n":{text}"#) } else { format!(r#""{name}":"{text}""#) };
    format!("{{{}}}", Vec::from_iter(texts(fields).map(member)).join(","))
}

/// Reads names and values in turn, where `$` names a whole JSON document. `None` if no writer stores such fields.
pub(super) fn read_fields(pairs: &[Reply]) -> Option<DocumentFields> {
    let mut found = Vec::new();
    for pair in pairs.chunks(2) {
        match (pair[0].text()?, pair.get(1)?.text()?) {
            ("$", document) => {
                let Value::Object(members) = serde_json::from_str(document).ok()? else { return None };
                let text = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                found.extend(members.into_iter().map(|(name, value)| (name, text(value))));
            }
            (name, text) => found.push((name.to_owned(), text.to_owned())),
        }
    }
    let number = |name: &str| {
        let (_, text) = found.iter().find(|(other, _)| other == name)?;
        text.trim_start_matches('t').split('.').next()?.parse().ok()
    };
    let fields = DocumentFields { tag: number("tag"), number: number("n"), padding: number("pad") };
    let are_same = texts(fields).all(|(name, text)| found.contains(&(name.to_owned(), text)));
    (are_same && texts(fields).count() == found.len()).then_some(fields)
}

fn command(key: DocumentKey, edit: DocumentEdit) -> String {
    match edit {
        DocumentEdit::Set(fields) if !key.is_json => {
            format!("HSET {key}{}", String::from_iter(texts(fields).map(|(name, text)| format!(" {name} {text}"))))
        }
        DocumentEdit::Set(fields) if fields.padding.is_some() => format!("JSON.SET {key} $ {}", json(fields)),
        DocumentEdit::Set(fields) => format!("JSON.MERGE {key} $ {}", json(fields)),
        DocumentEdit::Renumber(number) => format!("JSON.SET {key} $.n {number} XX"),
        DocumentEdit::DropTag if key.is_json => format!("JSON.DEL {key} $.tag"),
        DocumentEdit::DropTag => format!("HDEL {key} tag"),
        DocumentEdit::Delete => format!("DEL {key}"),
        DocumentEdit::ExpireAt(time) => format!("PEXPIREAT {key} {}", unix_millis(time)),
        DocumentEdit::ExpireTagAt(time) => format!("HPEXPIREAT {key} {} FIELDS 1 tag", unix_millis(time)),
        DocumentEdit::Persist => format!("PERSIST {key}"),
        DocumentEdit::RenameTo(target) => format!("RENAME {key} {target}"),
    }
}

fn draw_fields(client: &mut Client) -> DocumentFields {
    let (id, chance) = (client.stage.next_id(), &mut client.chance);
    let repeats = if chance.one_in(3) { chance.between(600, 1_500) } else { 1 };
    DocumentFields {
        tag: Some(chance.between(1, TAGS)),
        number: Some(chance.between(0, RANKS - 1) * RANK_STEP + id),
        padding: Some(id * PADDING_STEP + repeats),
    }
}

/// An edit that cannot fail for the state of its key. Every hash keeps its number, so none becomes empty.
fn draw_edit(client: &mut Client, key: DocumentKey) -> DocumentEdit {
    let fields = draw_fields(client);
    // Half of these times are around the next requests, and the others in the pause behind them.
    let soon = client.stage.now() + client.chance.magnitude(4 * MILLI, SECOND);
    let evicts = client.stage.scenario.evicted_keys() == EvictedKeys::Expiring;
    client.chance.weighted(&[
        (DocumentEdit::Set(fields), 8, true),
        (DocumentEdit::Set(DocumentFields { padding: None, ..fields }), 4, true),
        (DocumentEdit::Set(DocumentFields { number: fields.number, ..DocumentFields::default() }), 5, !key.is_json),
        (DocumentEdit::Renumber(fields.number.unwrap_or_default()), 7, key.is_json),
        (DocumentEdit::DropTag, 1, true),
        (DocumentEdit::Delete, 2, true),
        (DocumentEdit::ExpireAt(soon), 1, true),
        (DocumentEdit::ExpireAt(soon + 86_400 * SECOND), if evicts { 5 } else { 1 }, true),
        (DocumentEdit::ExpireTagAt(soon), 2, !key.is_json),
        (DocumentEdit::Persist, 1, true),
    ])
}

impl DocumentWriter {
    pub(super) fn new(client: &Client) -> DocumentWriter {
        let key = |nth| DocumentKey { number: client.stage.next_id(), is_json: nth % 2 == 0, is_covered: nth >= 2 };
        DocumentWriter { keys: (0..2 * (COVERED_KEYS + 1)).map(key).collect() }
    }

    pub(super) async fn send_pipeline(&mut self, client: &mut Client) -> Vec<DocumentWrite> {
        let (mut requests, mut plans) = (Vec::new(), Vec::new());
        for id in client.next_ids().into_iter().take(DEEPEST_PIPELINE) {
            let (form, edits, commands) = self.draw(client);
            requests.push(match form {
                WriteForm::Plain => Request { id, commands },
                WriteForm::Atomic => client.atomically(id, commands),
                WriteForm::Undone => {
                    let script = Request::script(id, &commands, client.chance.pick(&[1, usize::MAX]), false);
                    Request::single(id, script.commands[0].replacen("return\tall", GREED, 1))
                }
            });
            plans.push((matches!(form, WriteForm::Undone), edits));
        }
        let mut writes = Vec::new();
        for ((is_undone, edits), exchange) in plans.into_iter().zip(client.send(&requests).await) {
            let renames = matches!(edits[0].1, DocumentEdit::RenameTo(_));
            let expected = if is_undone { Some("OOM the scripts of a core") } else { renames.then_some("no such key") };
            client.judge_error(&exchange, expected);
            if is_undone && exchange.reply.is_some() {
                client.reject(&exchange);
            }
            let mut attempt = exchange.attempt;
            // Such a script has no effect even if its reply is lost.
            attempt.fate = if is_undone { Fate::Refused } else { attempt.fate };
            writes.push(DocumentWrite { attempt, edits });
        }
        let in_doubt = writes.iter().skip_while(|write| write.attempt.fate != Fate::Unknown);
        for given_up in in_doubt.flat_map(DocumentWrite::keys) {
            self.keys.iter_mut().filter(|key| **key == given_up).for_each(|key| key.number = client.stage.next_id());
        }
        writes
    }

    fn draw(&self, client: &mut Client) -> (WriteForm, Vec<(DocumentKey, DocumentEdit)>, Vec<String>) {
        let (first, count) = (client.chance.pick(&self.keys), client.chance.between(2, 4));
        let its_kind =
            Vec::from_iter(self.keys.iter().copied().filter(|it| it.is_json == first.is_json && *it != first));
        let several = |client: &mut Client| {
            let keys = Vec::from_iter((0..count).map(|_| client.chance.pick(&self.keys)));
            Vec::from_iter(keys.into_iter().map(|key| (key, draw_edit(client, key))))
        };
        let whole = |client: &mut Client, key| (key, DocumentEdit::Set(draw_fields(client)));
        let (form, edits) = match client.chance.below(16) {
            0 | 1 if first.is_json => {
                let keys = [first, client.chance.pick(&its_kind), client.chance.pick(&its_kind)];
                let fields = keys.map(|key| (key, draw_fields(client)));
                let triples = String::from_iter(fields.map(|(key, fields)| format!(" {key} $ {}", json(fields))));
                let edits = fields.map(|(key, fields)| (key, DocumentEdit::Set(fields)));
                return (WriteForm::Plain, edits.into(), vec![format!("JSON.MSET{triples}")]);
            }
            2 => (WriteForm::Plain, vec![(first, DocumentEdit::RenameTo(client.chance.pick(&its_kind)))]),
            3 => (WriteForm::Atomic, vec![(first, DocumentEdit::Delete), whole(client, first)]),
            4..7 => (WriteForm::Atomic, several(client)),
            7 => (WriteForm::Undone, several(client)),
            8 => (WriteForm::Undone, vec![whole(client, first)]),
            _ => (WriteForm::Plain, vec![(first, draw_edit(client, first))]),
        };
        let commands = edits.iter().map(|(key, edit)| command(*key, *edit)).collect();
        (form, edits, commands)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_text_that_a_writer_stores_is_read_as_fields() {
        let fields = DocumentFields { tag: Some(2), number: Some(7), padding: Some(PADDING_STEP + 2) };
        let read = |text: &str| read_fields(&Vec::from_iter(text.split(' ').map(|it| Reply::Text(it.into()))));
        assert_eq!(read(&format!("$ {}", json(fields))), Some(fields));
        assert_eq!(read("n 7 pad 10002.10002. tag t2"), Some(fields));
        for text in ["n 7 pad 10002.", "n 7 pad 10002.20002.", "n 7 n 7", "n 7 other 1", "n x", "n", "$ [7]"] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
