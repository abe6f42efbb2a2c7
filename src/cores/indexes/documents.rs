//! Reads the hashes and JSON documents of a core for an index: the values that it names, or all of one.
//!
//! A read takes a frozen view, so it may pause, and shows one version. It is no use of the key.

use std::sync::Arc;
use std::time::{Duration, Instant};

use gridkv_engine::Millis;
use gridkv_engine::collection::{Collection, CollectionKind, CollectionView};
use gridkv_engine::hash::ShardId;
use gridkv_engine::json::{self, JsonPath};
use gridkv_engine::record::Meta;
use gridkv_engine::store::IndexedKeys;
use gridkv_search::{
    DocumentLoader, DocumentSource, IndexDefinition, IndexedDocument, LoadedDocument, SearchError, SearchMeter,
    WantedContent,
};

use super::pacing::{GrowingPause, SlicedTask};
use crate::clock::random_seed;

/// After so long a wait for a value on disk, the core reads it itself.
const DISK_PATIENCE: Duration = Duration::from_secs(5);
/// No request has this bit in its ticket for the disk.
const OF_INDEX: u64 = 1 << 62;

/// A definition, with what reading its documents needs.
pub(crate) struct DocumentSchema {
    pub(crate) definition: Arc<IndexDefinition>,
    pub(super) covered: IndexedKeys,
    /// Those of its inputs, for an index of JSON documents.
    paths: Vec<JsonPath>,
}

impl DocumentSchema {
    /// That of the arguments of `FT.CREATE`, or the error for their sender.
    pub(crate) fn of(arguments: &[impl AsRef<[u8]>]) -> Result<DocumentSchema, String> {
        let arguments = Vec::from_iter(arguments.iter().map(AsRef::as_ref));
        let definition = IndexDefinition::parse(&arguments).map_err(|error| error.to_string())?;
        let kind = match definition.source() {
            DocumentSource::Hash => CollectionKind::Hash,
            DocumentSource::Json => CollectionKind::Json,
        };
        let (paths, prefixes) = (paths_of(kind, definition.inputs())?, definition.prefixes().to_vec());
        Ok(DocumentSchema { definition: Arc::new(definition), covered: IndexedKeys { kind, prefixes }, paths })
    }

    /// What the index needs of the document that a shard has under a key at that time.
    pub(super) async fn read(
        &self,
        task: &SlicedTask<'_>,
        (shard, key): (ShardId, &[u8]),
        now: Millis,
    ) -> Result<Option<IndexedDocument>, String> {
        let Some((frozen, meta)) = freeze(task, (shard, key), self.covered.kind, now).await? else { return Ok(None) };
        let (view, inputs) = (frozen.view(), self.definition.inputs());
        let of_fields = inputs.iter().filter(|_| view.may_have_deadlines()).filter_map(|name| view.get(name));
        let deadlines = of_fields.map(|field| field.deadline()).chain([meta.expires_at]).chain(end_of_fields(view));
        let deadline = deadlines.filter(|deadline| *deadline > now).min().unwrap_or(0);
        let values = values_of(view, (inputs, &self.paths), now).await;
        let is_alive = end_of_fields(view).is_none_or(|end| end > now);
        free(task, frozen);
        // A document that cannot be read gets values that no index takes, so that it counts as a failure.
        let values = values.unwrap_or_else(|_| vec![Some(b"?".to_vec()); inputs.len()]);
        let document =
            IndexedDocument { key: key.to_vec(), shard: shard.0, version: version_of(meta), deadline, values };
        Ok(is_alive.then_some(document))
    }
}

fn paths_of(kind: CollectionKind, identifiers: &[Vec<u8>]) -> Result<Vec<JsonPath>, String> {
    identifiers.iter().filter(|_| kind == CollectionKind::Json).map(|path| JsonPath::parse(path)).collect()
}

fn version_of(meta: Meta) -> u128 {
    u128::from(meta.version.hlc.0) << 16 | u128::from(meta.version.node)
}

/// When the last field of a small hash expires, if all do. A large one counts until the sweep has emptied it.
fn end_of_fields(view: CollectionView<'_>) -> Option<Millis> {
    (view.is_packed() && view.may_have_deadlines()).then_some(())?;
    view.iter().try_fold(0, |last, field| (field.deadline() != 0).then(|| field.deadline().max(last)))
}

async fn values_of(
    view: CollectionView<'_>,
    (identifiers, paths): (&[Vec<u8>], &[JsonPath]),
    now: Millis,
) -> Result<Vec<Option<Vec<u8>>>, String> {
    let (mut values, mut meter) = (Vec::with_capacity(identifiers.len()), SearchMeter::default());
    for (nth, identifier) in identifiers.iter().enumerate() {
        let value = match paths.get(nth) {
            Some(path) => json::select(view, path).await?,
            None => match view.get(identifier).filter(|field| field.lives(now)) {
                Some(field) => Some(copy_of(field.value, &mut meter).await),
                None => None,
            },
        };
        values.push(value);
        meter.spend(8).await;
    }
    Ok(values)
}

async fn copy_of(bytes: &[u8], meter: &mut SearchMeter) -> Vec<u8> {
    let mut copy = Vec::with_capacity(bytes.len());
    for part in bytes.chunks(64 << 10) {
        copy.extend_from_slice(part);
        meter.spend(4 + part.len() / 16).await;
    }
    copy
}

/// A frozen view of a document. One on disk is read while the core goes on.
async fn freeze(
    task: &SlicedTask<'_>,
    key: (ShardId, &[u8]),
    kind: CollectionKind,
    now: Millis,
) -> Result<Option<(Collection, Meta)>, String> {
    let (mut pause, mut asked) = (GrowingPause::default(), None::<(u64, Instant)>);
    let frozen = loop {
        {
            let store = &mut task.core.state.borrow_mut().store;
            let Some((hash, inner)) = store.find_document(key, kind, now) else { break Ok(None) };
            let is_late = asked.is_some_and(|(_, at)| at.elapsed() > DISK_PATIENCE);
            if is_late || store.is_at_hand(hash, &inner).unwrap_or(true) {
                break store.document(hash, &inner, now).map_err(|error| error.to_string());
            }
            if asked.is_none() {
                let ticket = OF_INDEX | random_seed() >> 2;
                store.entries_mut().ask(hash, &inner, ticket);
                asked = Some((ticket, Instant::now()));
            }
        }
        task.core.kick();
        task.sleep(pause.next()).await;
    };
    task.core.state.borrow_mut().store.release(asked.map_or(OF_INDEX, |(ticket, _)| ticket));
    frozen
}

/// A large view may be the last owner of its tree by now.
fn free(task: &SlicedTask<'_>, frozen: Collection) {
    if !frozen.view().is_packed() {
        task.core.state.borrow_mut().store.entries_mut().free_later(frozen);
    }
}

/// Loads the documents that one question asks for.
pub(super) struct StoreLoader<'a> {
    task: &'a SlicedTask<'a>,
    kind: CollectionKind,
    now: Millis,
    /// The identifiers that were last wanted, and their paths.
    parsed: (Vec<Vec<u8>>, Vec<JsonPath>),
}

impl<'a> StoreLoader<'a> {
    pub(super) fn new(task: &'a SlicedTask<'a>, schema: &DocumentSchema, now: Millis) -> StoreLoader<'a> {
        StoreLoader { task, kind: schema.covered.kind, now, parsed: Default::default() }
    }

    async fn content_of(&self, view: CollectionView<'_>, wanted: &WantedContent) -> Result<LoadedDocument, String> {
        let (mut whole, mut meter) = (Vec::new(), SearchMeter::default());
        if wanted.whole && self.kind == CollectionKind::Json {
            whole.push((b"$".to_vec(), json::text(view).await?));
        } else if wanted.whole {
            for field in view.iter().filter(|field| field.lives(self.now)) {
                whole.push((copy_of(field.name, &mut meter).await, copy_of(field.value, &mut meter).await));
            }
        }
        let values = values_of(view, (&wanted.identifiers, &self.parsed.1), self.now).await?;
        Ok(LoadedDocument { version: 0, whole, values })
    }
}

impl DocumentLoader for StoreLoader<'_> {
    async fn load(
        &mut self,
        key: &[u8],
        shard: u16,
        wanted: &WantedContent,
    ) -> Result<Option<LoadedDocument>, SearchError> {
        if self.parsed.0 != wanted.identifiers {
            let paths = paths_of(self.kind, &wanted.identifiers).map_err(SearchError::new)?;
            self.parsed = (wanted.identifiers.clone(), paths);
        }
        let frozen = freeze(self.task, (ShardId(shard), key), self.kind, self.now).await;
        let Some((frozen, meta)) = frozen.map_err(SearchError::new)? else { return Ok(None) };
        let content = self.content_of(frozen.view(), wanted).await;
        free(self.task, frozen);
        Ok(Some(LoadedDocument { version: version_of(meta), ..content.map_err(SearchError::new)? }))
    }
}
