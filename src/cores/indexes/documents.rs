//! Reads the hashes and JSON documents of a core for an index: the values that it names, or all of one.
//!
//! A read takes a frozen view, so it may pause, and shows one version. It is no use of the key.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use gridkv_engine::Millis;
use gridkv_engine::collection::{Collection, CollectionKind, CollectionView};
use gridkv_engine::hash::ShardId;
use gridkv_engine::json::{self, JsonPath};
use gridkv_engine::record::Meta;
use gridkv_engine::store::IndexedKeys;
use gridkv_search::{
    DocumentLoader, DocumentSource, IndexDefinition, IndexedDocument, LoadAllowance, LoadedDocument, SearchError,
    SearchMeter, WantedContent,
};

use super::pacing::{GrowingPause, SlicedTask};
use crate::clock::random_seed;

/// After so long a wait for a value on disk, the core reads it itself.
const DISK_PATIENCE: Duration = Duration::from_secs(5);
/// No request has this bit in its ticket for the disk.
const OF_INDEX: u64 = 1 << 62;
/// In all paths of a definition, or of a query. Each may take 64 KiB, and a millisecond to compile.
const MOST_PATTERNS: usize = 32;
/// Between two pauses, a read of JSON goes through about so many bytes, which take so many units of the meter.
const JSON_STEP_BYTES: usize = 32 << 10;
const JSON_STEP_UNITS: usize = 4096;

/// A definition, with what reading its documents needs.
pub(crate) struct DocumentSchema {
    pub(crate) definition: Arc<IndexDefinition>,
    pub(super) covered: IndexedKeys,
    /// Those of its inputs, for an index of JSON documents.
    paths: ParsedPaths,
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
        let (mut paths, prefixes) = (ParsedPaths::default(), definition.prefixes().to_vec());
        for input in definition.inputs().iter().filter(|_| kind == CollectionKind::Json) {
            paths.add(input).map_err(|error| error.to_string())?;
        }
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
        let (mut meter, paths) = (SearchMeter::default(), [&self.paths]);
        let values = values_of(view, (inputs, &paths), now, &mut LoadAllowance::of_inputs(&mut meter)).await;
        let is_alive = end_of_fields(view).is_none_or(|end| end > now);
        free(task, frozen);
        let document =
            IndexedDocument { key: key.to_vec(), shard: shard.0, version: version_of(meta), deadline, values };
        Ok(is_alive.then_some(document))
    }
}

/// JSON paths, by their texts.
#[derive(Default)]
struct ParsedPaths {
    paths: BTreeMap<Vec<u8>, ParsedPath>,
    /// They have at most so many regular expressions.
    patterns: usize,
}

struct ParsedPath {
    path: JsonPath,
    /// Whether it descends, lists selectors or filters, which is much work for each byte.
    is_dear: bool,
}

impl ParsedPaths {
    /// Reads a path. Returns the units of that work.
    fn add(&mut self, text: &[u8]) -> Result<usize, SearchError> {
        let count = |part: &str| text.windows(part.len()).filter(|window| *window == part.as_bytes()).count();
        let has_filter = count("?") > 0;
        let patterns = if has_filter { count("=~") + count("match(") + count("search(") } else { 0 };
        self.patterns += patterns;
        if self.patterns > MOST_PATTERNS {
            let text = format!("ERR the JSON paths of a command may have at most {MOST_PATTERNS} regular expressions");
            return Err(SearchError::new(text));
        }
        let (path, is_dear) = (JsonPath::parse(text).map_err(SearchError::new)?, count("..") + count(",") > 0);
        self.paths.insert(text.to_vec(), ParsedPath { path, is_dear: is_dear || has_filter });
        Ok(32 + 2 * text.len() + patterns * JSON_STEP_UNITS)
    }
}

impl ParsedPath {
    /// The text of an array of its matches.
    async fn select(
        &self,
        view: CollectionView<'_>,
        allowance: &mut LoadAllowance<'_>,
    ) -> Result<Option<Vec<u8>>, SearchError> {
        let bytes = view.memory_bytes();
        // No pause tells of the last step.
        allowance.spend(if self.is_dear { bytes.min(JSON_STEP_UNITS) } else { (bytes / 32).min(512) }).await?;
        let written = Cell::new(0);
        let text = in_steps(json::select(view, &self.path, &written), &written, allowance).await?;
        allowance.take(text.as_ref().map_or(0, Vec::len))?;
        Ok(text)
    }
}

/// Runs a read of JSON, and counts each of its steps as work. What it has `written` must fit into the allowance.
async fn in_steps<T>(
    read: impl Future<Output = Result<T, String>>,
    written: &Cell<usize>,
    allowance: &mut LoadAllowance<'_>,
) -> Result<T, SearchError> {
    let mut read = pin!(read);
    loop {
        if let Poll::Ready(result) = read.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return result.map_err(SearchError::new);
        }
        allowance.foresee(written.get())?;
        allowance.spend(JSON_STEP_UNITS).await?;
    }
}

fn version_of(meta: Meta) -> u128 {
    u128::from(meta.version.hlc.0) << 16 | u128::from(meta.version.node)
}

/// When the last field of a small hash expires, if all do. A large one counts until the sweep has emptied it.
fn end_of_fields(view: CollectionView<'_>) -> Option<Millis> {
    (view.is_packed() && view.may_have_deadlines()).then_some(())?;
    view.iter().try_fold(0, |last, field| (field.deadline() != 0).then(|| field.deadline().max(last)))
}

/// An identifier that is none of the paths is the field of a hash.
async fn values_of(
    view: CollectionView<'_>,
    (identifiers, paths): (&[Vec<u8>], &[&ParsedPaths]),
    now: Millis,
    allowance: &mut LoadAllowance<'_>,
) -> Result<Vec<Option<Vec<u8>>>, SearchError> {
    let mut values = Vec::with_capacity(identifiers.len());
    for identifier in identifiers {
        allowance.spend(8 + identifier.len() / 8).await?;
        values.push(match paths.iter().find_map(|parsed| parsed.paths.get(identifier)) {
            Some(path) => path.select(view, allowance).await?,
            None => match view.get(identifier).filter(|field| field.lives(now)) {
                Some(field) => Some(allowance.copy(field.value).await?),
                None => None,
            },
        });
    }
    Ok(values)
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
    schema: &'a DocumentSchema,
    now: Millis,
    /// The paths that were wanted, and that the schema does not have.
    parsed: ParsedPaths,
}

impl<'a> StoreLoader<'a> {
    pub(super) fn new(task: &'a SlicedTask<'a>, schema: &'a DocumentSchema, now: Millis) -> StoreLoader<'a> {
        StoreLoader { task, schema, now, parsed: ParsedPaths::default() }
    }

    async fn content_of(
        &self,
        view: CollectionView<'_>,
        wanted: &WantedContent,
        allowance: &mut LoadAllowance<'_>,
    ) -> Result<LoadedDocument, SearchError> {
        let mut whole = Vec::new();
        if wanted.whole && self.schema.covered.kind == CollectionKind::Json {
            // The text of a large document is most of its memory.
            allowance.foresee(view.memory_bytes() / 4)?;
            let text = in_steps(json::text(view), &Cell::new(0), allowance).await?;
            allowance.take(text.len())?;
            allowance.spend(text.len().min(JSON_STEP_BYTES) / 32).await?;
            whole.push((b"$".to_vec(), text));
        } else if wanted.whole {
            for field in view.iter() {
                allowance.spend(2).await?;
                if field.lives(self.now) {
                    allowance.take(size_of::<(Vec<u8>, Vec<u8>)>())?;
                    whole.push((allowance.copy(field.name).await?, allowance.copy(field.value).await?));
                }
            }
        }
        let paths = [&self.schema.paths, &self.parsed];
        let values = values_of(view, (&wanted.identifiers, &paths), self.now, allowance).await?;
        Ok(LoadedDocument { version: 0, whole, values })
    }
}

impl DocumentLoader for StoreLoader<'_> {
    async fn load(
        &mut self,
        key: &[u8],
        shard: u16,
        wanted: &WantedContent,
        allowance: &mut LoadAllowance<'_>,
    ) -> Result<Option<LoadedDocument>, SearchError> {
        let kind = self.schema.covered.kind;
        for path in wanted.identifiers.iter().filter(|_| kind == CollectionKind::Json) {
            let is_known = self.schema.paths.paths.contains_key(path) || self.parsed.paths.contains_key(path);
            allowance.spend(if is_known { 4 } else { self.parsed.add(path)? }).await?;
        }
        let frozen = freeze(self.task, (ShardId(shard), key), kind, self.now).await;
        let Some((frozen, meta)) = frozen.map_err(SearchError::new)? else { return Ok(None) };
        let content = self.content_of(frozen.view(), wanted, allowance).await;
        free(self.task, frozen);
        Ok(Some(LoadedDocument { version: version_of(meta), ..content? }))
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::collection::CollectionDraft;
    use gridkv_search::without_pause;

    use super::*;

    #[test]
    fn the_regular_expressions_of_all_paths_count_together() {
        let mut paths = ParsedPaths::default();
        let mut add = |number| paths.add(format!("$[?(@.a=~'x{number}' || match(@.b, 'y'))]").as_bytes());
        assert!((0..MOST_PATTERNS / 2).all(|number| add(number).is_ok_and(|units| units > JSON_STEP_UNITS)));
        assert!(add(99).is_err_and(|error| error.text().contains("at most 32 regular expressions")));
    }

    #[test]
    fn a_path_that_repeats_a_value_stops_soon_behind_the_limit() {
        let mut draft = CollectionDraft::new(Collection::new(CollectionKind::Json, 0));
        let text = format!(r#"{{"b":"{}"}}"#, "x".repeat(4 << 20));
        without_pause(json::fill_draft(&mut draft, text.as_bytes(), usize::MAX)).unwrap();
        let (path, mut paths) = (format!("$['b'{}]", ",'b'".repeat(400)).into_bytes(), ParsedPaths::default());
        paths.add(&path).unwrap();
        let mut meter = SearchMeter::default();
        let found = without_pause(paths.paths[&path].select(draft.view(), &mut LoadAllowance::of_inputs(&mut meter)));
        assert!(found.is_err_and(|error| error.text().contains("would exceed the limit")));
        let bytes = meter.spent() as usize / JSON_STEP_UNITS * JSON_STEP_BYTES;
        // The pauses in which the growing text moves count as steps, too.
        assert!((24 << 20..40 << 20).contains(&bytes), "{bytes}");
    }
}
