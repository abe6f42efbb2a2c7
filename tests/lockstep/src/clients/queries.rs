//! The queries of the workload `searches`: their indexes, their commands, and their replies in RESP2 and RESP3.

use super::client::Client;
use super::documents::{RANK_STEP, RANKS, TAGS, read_fields};
use crate::judges::Fate;
use crate::judges::documents::{DocumentFields, DocumentKey};
use crate::judges::searches::{AnsweredQuery, QueryConditions, ShownFields};
use crate::model::chance::Chance;
use crate::stage::{Exchange, Reply, Request};

/// An index that a client has tried to create, without a refusal.
#[derive(Clone, Copy, Debug)]
pub(super) struct CreatedIndex {
    id: u64,
    is_json: bool,
    /// Otherwise its creation has an unknown fate, or has met a fault. Then a node may lack it, or all may lose it.
    is_certain: bool,
}

impl CreatedIndex {
    /// Each try has a new name, so an earlier one that takes effect late does no harm.
    pub(super) async fn create(client: &mut Client, is_json: bool) -> Option<CreatedIndex> {
        let (id, sortable) = (client.stage.next_id(), client.chance.pick(&["", " SORTABLE"]));
        let (kind, root) = if is_json { ("JSON", "$.") } else { ("HASH", "") };
        let schema = format!("{root}tag AS tag TAG{sortable} {root}tag AS word TEXT {root}n AS n NUMERIC{sortable}");
        let command = format!("FT.CREATE index:{id} ON {kind} PREFIX 1 searched:in: SCHEMA {schema}");
        let exchange = client.send(&[Request::single(id, command)]).await.remove(0);
        client.judge_error(&exchange, None);
        let attempt = exchange.attempt;
        let is_troubled = client.stage.excuses.borrow().is_troubled(attempt.sent..attempt.ended);
        let is_certain = attempt.fate == Fate::Done && !is_troubled;
        (attempt.fate != Fate::Refused).then_some(CreatedIndex { id, is_json, is_certain })
    }

    pub(super) async fn remove(self, client: &mut Client) {
        let request = Request::single(client.stage.next_id(), format!("FT.DROPINDEX index:{}", self.id));
        let exchange = client.send(&[request]).await.remove(0);
        client.judge_error(&exchange, self.expected_error());
    }

    fn expected_error(self) -> Option<&'static str> {
        (!self.is_certain).then_some("no such index")
    }
}

/// What a query returns of its hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueryForm {
    Documents,
    Fields,
    Keys,
    /// So many with the lowest numbers.
    Page(usize),
    /// A row of `FT.AGGREGATE` for each.
    Rows,
    /// A row for each tag, with the keys and their count.
    Groups,
}

#[derive(Debug)]
pub(super) struct PlannedQuery {
    index: CreatedIndex,
    form: QueryForm,
    conditions: QueryConditions,
    /// Whether it looks for the tag as a word, whose score needs a round of its own.
    asks_for_word: bool,
}

impl PlannedQuery {
    /// A query for all documents.
    pub(super) fn new(index: CreatedIndex, form: QueryForm) -> PlannedQuery {
        let conditions = QueryConditions { is_json: index.is_json, ..QueryConditions::default() };
        PlannedQuery { index, form, conditions, asks_for_word: false }
    }

    pub(super) fn draw(index: CreatedIndex, chance: &mut Chance) -> PlannedQuery {
        use QueryForm::{Documents, Fields, Groups, Keys, Page, Rows};
        let page = Page(chance.below(5));
        let mut query = PlannedQuery::new(index, chance.pick(&[Documents, Fields, Fields, Keys, page, Rows, Groups]));
        let (conditions, tag) = (&mut query.conditions, Some(chance.between(1, TAGS)));
        (conditions.tag, conditions.other_than_tag) =
            chance.pick(&[(None, None), (tag, None), (tag, None), (None, tag)]);
        conditions.least_number = chance.one_in(2).then(|| chance.between(0, RANKS / 2) * RANK_STEP);
        query.asks_for_word = chance.one_in(3);
        query
    }

    pub(super) fn request(&self, id: u64) -> Request {
        let QueryConditions { tag, other_than_tag, least_number, .. } = self.conditions;
        let has = |tag| if self.asks_for_word { format!("@word:t{tag}") } else { format!("@tag:{{t{tag}}}") };
        let clauses = [
            tag.map(has),
            other_than_tag.map(|tag| format!("-{}", has(tag))),
            least_number.map(|least| format!("@n:[{least}\t+inf]")),
        ];
        let text = clauses.into_iter().flatten().reduce(|all, it| format!("{all}\t{it}")).unwrap_or("*".into());
        let (command, options) = match self.form {
            QueryForm::Documents => ("SEARCH", "LIMIT 0 10000".into()),
            QueryForm::Fields => ("SEARCH", "RETURN 2 tag n LIMIT 0 10000".into()),
            QueryForm::Keys => ("SEARCH", "NOCONTENT LIMIT 0 10000".into()),
            QueryForm::Page(count) => ("SEARCH", format!("RETURN 2 tag n SORTBY n LIMIT 0 {count}")),
            QueryForm::Rows => ("AGGREGATE", "LOAD 3 @__key @tag @n".into()),
            QueryForm::Groups => {
                let reducers = "REDUCE TOLIST 1 @__key AS keys REDUCE COUNT 0 AS count";
                ("AGGREGATE", format!("LOAD 1 @__key GROUPBY 1 @tag {reducers}"))
            }
        };
        Request::single(id, format!("FT.{command} index:{} {text} {options} DIALECT 2", self.index.id))
    }

    /// Reports an error without an excuse, and a reply of a wrong shape. Returns any other reply for the judge.
    pub(super) fn conclude(&self, client: &Client, exchange: &Exchange) -> Option<AnsweredQuery> {
        client.judge_error(exchange, self.index.expected_error());
        let Some((total, hits)) = self.read(exchange.reply.as_ref()?.items()) else {
            client.reject(exchange);
            return None;
        };
        let (shown, limit) = match self.form {
            QueryForm::Documents => (ShownFields::All, None),
            QueryForm::Fields | QueryForm::Rows => (ShownFields::TagAndNumber, None),
            QueryForm::Keys => (ShownFields::None, None),
            QueryForm::Page(count) => (ShownFields::TagAndNumber, Some(count)),
            QueryForm::Groups => (ShownFields::Tag, None),
        };
        Some(AnsweredQuery { attempt: exchange.attempt, conditions: self.conditions, shown, limit, total, hits })
    }

    /// The total, and the hits.
    fn read(&self, reply: &[Reply]) -> Option<(usize, Vec<(DocumentKey, DocumentFields)>)> {
        let key = |name: &Reply| DocumentKey::named(name.text()?);
        let ((total, rows), mut hits, mut counted) = (self.rows(reply)?, Vec::new(), 0);
        for (name, row) in rows {
            match (self.form, row) {
                (QueryForm::Rows, [_, name, pairs @ ..]) => hits.push((key(name)?, read_fields(pairs)?)),
                (QueryForm::Groups, [_, tag, _, names, _, count]) => {
                    let fields = read_fields(if *tag == Reply::Nil { &[] } else { &row[..2] })?;
                    counted += count.number()?;
                    names.items().iter().try_for_each(|name| key(name).map(|key| hits.push((key, fields))))?;
                }
                _ => hits.push((key(name?)?, read_fields(row)?)),
            }
        }
        Some((usize::try_from(if self.form == QueryForm::Groups { counted } else { total }).ok()?, hits))
    }

    fn rows<'a>(&self, reply: &'a [Reply]) -> Option<(i64, Vec<ReplyRow<'a>>)> {
        if let [Reply::Number(total), rest @ ..] = reply {
            let rows = match self.form {
                QueryForm::Keys => rest.iter().map(|name| Some((Some(name), &[][..]))).collect::<Option<_>>(),
                QueryForm::Rows | QueryForm::Groups => rest.iter().map(|row| Some((None, row.items()))).collect(),
                _ => rest.chunks(2).map(|hit| Some((hit.first(), hit.get(1)?.items()))).collect(),
            };
            return Some((*total, rows?));
        }
        let row = |it: &'a Reply| {
            (member(it.items(), "id"), member(it.items(), "extra_attributes").map_or(&[][..], Reply::items))
        };
        // A warning would say that the hits are incomplete.
        member(reply, "warning").filter(|warnings| warnings.items().is_empty())?;
        Some((member(reply, "total_results")?.number()?, member(reply, "results")?.items().iter().map(row).collect()))
    }
}

/// The key of a hit of `FT.SEARCH`, and names and values in turn.
type ReplyRow<'a> = (Option<&'a Reply>, &'a [Reply]);

fn member<'a>(map: &'a [Reply], name: &str) -> Option<&'a Reply> {
    map.chunks(2).find(|pair| pair[0].text() == Some(name))?.get(1)
}
