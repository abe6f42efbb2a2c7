//! A store, and the indexes of some cores. Each shard has an owner, and a copy on the next core that must not show.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::{
    CoreIndex, DocumentLoader, DocumentSource, IndexDefinition, IndexedDocument, InquiryKind, InquiryStep,
    LoadAllowance, LoadedDocument, ReplyValue, SearchError, SearchInquiry, SearchMeter, ShardMask, WantedContent,
    without_pause,
};

pub(crate) const SHARDS: u16 = 12;

/// The fields of a hash; or `$` with a JSON document, and each path with the array of its matches.
pub(crate) type Fields = Vec<(Vec<u8>, Vec<u8>)>;

pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 += 1;
        (xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes()) % bound as u64) as usize
    }

    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }
}

#[derive(Default)]
pub(crate) struct Store {
    pub(crate) documents: BTreeMap<Vec<u8>, (u128, Fields)>,
    versions: u128,
    is_json: bool,
    pub(crate) loads: usize,
    /// The bytes of all values that it has given out, and the work to find one.
    pub(crate) copied: usize,
    pub(crate) units_of_value: usize,
}

impl Store {
    /// Changes a key without telling an index.
    pub(crate) fn write(&mut self, key: &[u8], fields: Option<Fields>) {
        self.versions += 1;
        match fields {
            Some(fields) => self.documents.insert(key.to_vec(), (self.versions, fields)),
            None => self.documents.remove(key),
        };
    }
}

fn values(fields: &Fields, identifiers: &[Vec<u8>]) -> Vec<Option<Vec<u8>>> {
    identifiers.iter().map(|name| fields.iter().find(|own| own.0 == *name).map(|own| own.1.clone())).collect()
}

impl DocumentLoader for Store {
    async fn load(
        &mut self,
        key: &[u8],
        _: u16,
        wanted: &WantedContent,
        allowance: &mut LoadAllowance<'_>,
    ) -> Result<Option<LoadedDocument>, SearchError> {
        self.loads += 1;
        let Some((version, fields)) = self.documents.get(key) else { return Ok(None) };
        let mut content = LoadedDocument { version: *version, ..LoadedDocument::default() };
        for (name, value) in fields.iter().filter(|own| wanted.whole && (!self.is_json || own.0 == b"$")) {
            content.whole.push((allowance.copy(name).await?, allowance.copy(value).await?));
        }
        for name in &wanted.identifiers {
            allowance.spend(self.units_of_value).await?;
            let Some((_, value)) = fields.iter().find(|own| own.0 == *name) else {
                content.values.push(None);
                continue;
            };
            content.values.push(Some(allowance.copy(value).await?));
            self.copied += value.len();
        }
        Ok(Some(content))
    }
}

pub(crate) fn shard_of(key: &[u8]) -> u16 {
    (xxhash_rust::xxh3::xxh3_64(key) % u64::from(SHARDS)) as u16
}

pub(crate) fn fields(pairs: &[(&str, &str)]) -> Fields {
    pairs.iter().map(|(name, value)| (name.as_bytes().to_vec(), value.as_bytes().to_vec())).collect()
}

pub(crate) fn words(text: &str) -> Vec<&[u8]> {
    text.split_whitespace().map(str::as_bytes).collect()
}

/// A reply in a short form: `[1 key {name=value}]`.
pub(crate) fn shown(reply: &ReplyValue) -> String {
    match reply {
        ReplyValue::Null => "nil".into(),
        ReplyValue::Integer(number) => number.to_string(),
        ReplyValue::Double(number) => number.to_string(),
        ReplyValue::Simple(text) => (*text).into(),
        ReplyValue::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        ReplyValue::Array(items) | ReplyValue::Set(items) => {
            format!("[{}]", Vec::from_iter(items.iter().map(shown)).join(" "))
        }
        ReplyValue::Map(pairs) => {
            let pairs = pairs.iter().map(|(name, value)| format!("{}={}", shown(name), shown(value)));
            format!("{{{}}}", Vec::from_iter(pairs).join(" "))
        }
    }
}

/// Runs a computation to its end, and counts its pauses.
pub(crate) fn counting_pauses<T>(work: impl Future<Output = T>) -> (T, usize) {
    let (mut work, mut pauses) = (pin!(work), 0);
    loop {
        match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => return (result, pauses),
            Poll::Pending => pauses += 1,
        }
    }
}

pub(crate) struct World {
    pub(crate) definition: Arc<IndexDefinition>,
    pub(crate) cores: Vec<CoreIndex>,
    pub(crate) store: Store,
    pub(crate) meter: SearchMeter,
    pub(crate) is_resp3: bool,
    pub(crate) default_dialect: u8,
    /// The rounds of the last command.
    pub(crate) rounds: usize,
    dice: Dice,
}

impl World {
    pub(crate) fn new(definition: &str, cores: usize) -> World {
        let definition = Arc::new(IndexDefinition::parse(&words(definition)).unwrap());
        World {
            cores: (0..cores as u64).map(|seed| CoreIndex::new(definition.clone(), seed)).collect(),
            store: Store { is_json: definition.source() == DocumentSource::Json, ..Store::default() },
            definition,
            meter: SearchMeter::default(),
            is_resp3: false,
            default_dialect: 1,
            rounds: 0,
            dice: Dice(cores as u64),
        }
    }

    pub(crate) fn set(&mut self, key: &str, pairs: &[(&str, &str)]) {
        self.write(key.as_bytes(), Some(fields(pairs)));
    }

    pub(crate) fn write(&mut self, key: &[u8], fields: Option<Fields>) {
        self.store.write(key, fields);
        self.index(key);
    }

    /// Tells the cores that hold a key its present state.
    pub(crate) fn index(&mut self, key: &[u8]) {
        let (shard, cores) = (shard_of(key), self.cores.len());
        for copy in 0..cores.min(2) {
            let core = &mut self.cores[(usize::from(shard) + copy) % cores];
            let Some((version, fields)) = self.store.documents.get(key) else {
                without_pause(core.remove(shard, key, &mut self.meter));
                continue;
            };
            let values = Ok(values(fields, self.definition.inputs()));
            let document = IndexedDocument { key: key.to_vec(), shard, version: *version, deadline: 0, values };
            without_pause(core.put(document, &mut self.meter));
        }
    }

    /// Runs a command. Each round splits the shards anew, and `between` runs behind each round.
    pub(crate) fn run_with(
        &mut self,
        kind: InquiryKind,
        arguments: &[&[u8]],
        mut between: impl FnMut(&mut World),
    ) -> Result<ReplyValue, SearchError> {
        let mut inquiry =
            SearchInquiry::new(self.definition.clone(), kind, arguments, self.is_resp3, self.default_dialect)?;
        self.rounds = 0;
        loop {
            let (question, shards) = match without_pause(inquiry.next(&mut self.meter))? {
                InquiryStep::Ask { question, shards } => (question, shards),
                InquiryStep::Reply(reply) => return Ok(reply),
                InquiryStep::Cursor(mut cursor) => return Ok(cursor.page(None, 1, self.is_resp3)),
            };
            let (cores, first) = (self.cores.len(), self.dice.below(self.cores.len()));
            let mut masks = vec![ShardMask::default(); cores];
            for shard in (0..SHARDS).filter(|shard| shards.as_ref().is_none_or(|shards| shards.contains(*shard))) {
                masks[(usize::from(shard) + self.dice.below(2)) % cores].insert(shard);
            }
            for core in (0..cores).map(|core| (first + core) % cores).filter(|core| !masks[*core].is_empty()) {
                let answer = self.cores[core].answer(&question, &masks[core], &mut self.store, &mut self.meter);
                let answer = without_pause(answer)?;
                without_pause(inquiry.take(&answer, &mut self.meter))?;
            }
            self.rounds += 1;
            between(self);
        }
    }

    pub(crate) fn run(&mut self, kind: InquiryKind, arguments: &[&[u8]]) -> String {
        self.run_with(kind, arguments, |_| {}).map_or_else(|error| error.text().to_owned(), |reply| shown(&reply))
    }

    pub(crate) fn search(&mut self, query: &str, options: &str) -> String {
        self.run(InquiryKind::Search, &[vec![query.as_bytes()], words(options)].concat())
    }
}
