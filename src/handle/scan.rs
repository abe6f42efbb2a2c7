//! Streams over the keys of a node or its cluster, page by page in hash order.
//!
//! Each page is one call to the core that owns the cursor's shard. The cursor is a position in hash space, so
//! table growth between two pages neither loses nor repeats a key (`engine/src/table.rs`). It means the same in a
//! scan of the cluster, so a node that is joined by others in the middle of a scan goes on with that. A scan
//! that has covered the cluster keeps doing so, even if the node's scope changes. If keys move to other shards
//! meanwhile, it begins again.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_lite::Stream;
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::record::MAX_KEY_LEN;
use gridkv_engine::store::ValueType;

use crate::cluster::Level;
use crate::commands::keys::first_position;
use crate::commands::scans::{ShardScan, covers_cluster};
use crate::coordinate::walks;
use crate::data::choice::KeyChoice;
use crate::data::scan::KeyPage;
use crate::data::scan_cursor::WalkMark;
use crate::handle::on_core::CoreHandle;
use crate::{Error, GridKv};

/// Keys examined per page.
const PAGE_KEYS: usize = 256;
/// The same for a page without values that costs a round trip.
const REMOTE_KEYS: usize = 1024;

struct ScanPage {
    pairs: VecDeque<(Bytes, Bytes)>,
    next: Option<KeyHash>,
    /// The values are to be asked for, because some are only on disk or on other nodes.
    lacks_values: bool,
    is_of_cluster: bool,
}

type Fetch = Pin<Box<dyn Future<Output = Result<(ScanPage, WalkMark), Error>> + Send>>;

/// All pairs under a prefix; made by [`GridKv::scan`].
///
/// A stream for any runtime. It ends after an error. A key comes twice only if the rules of
/// [`together`](crate::Builder::together) change meanwhile.
pub struct Scan {
    db: GridKv,
    prefix: Bytes,
    values: bool,
    is_of_cluster: bool,
    from: Option<KeyHash>,
    mark: WalkMark,
    page: VecDeque<(Bytes, Bytes)>,
    fetch: Option<Fetch>,
}

impl std::fmt::Debug for Scan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scan").field("prefix", &self.prefix).field("from", &self.from).finish_non_exhaustive()
    }
}

impl Scan {
    pub(crate) fn new(db: GridKv, prefix: &[u8], values: bool) -> Scan {
        let (prefix, from) = (Bytes::copy_from_slice(prefix), Some(KeyHash::MIN));
        let mark = WalkMark::at(db.topology().owners.rules().layout(), false);
        Scan { db, prefix, values, is_of_cluster: false, from, mark, page: VecDeque::new(), fetch: None }
    }

    fn fetch(&self, from: KeyHash) -> Fetch {
        let (db, prefix, values) = (self.db.clone(), self.prefix.clone(), self.values);
        let (is_of_cluster, mark) = (self.is_of_cluster, self.mark);
        Box::pin(async move {
            let (core, same) = (db.topology().owners.owner_of(from).index(), prefix.clone());
            let own = move |core: &CoreHandle| {
                (!is_of_cluster && !covers_cluster(core.core())).then(|| page(core, from, &same, values))
            };
            let mut page = match db.call(core, own).await? {
                Some(page) => page,
                None => db.task_on(core, move |core| page_of_cluster(core, from, prefix, values)).await??,
            };
            let (is_last, level) = (page.next.is_none(), if page.is_of_cluster { Level::Quorum } else { Level::One });
            let mut again = None;
            if is_last || db.topology().owners.layout_version() > 0 {
                let after =
                    move |core: CoreHandle| async move { walks::after_step(core.core(), mark, is_last, level).await };
                again = db.task_on(core, after).await?.map_err(|why| Error::from_reply(why.as_bytes()))?;
                page.next = again.map_or(page.next, |_| Some(KeyHash::MIN));
            }
            Ok((if page.lacks_values { with_values(&db, page).await? } else { page }, again.unwrap_or(mark)))
        })
    }
}

fn page(core: &CoreHandle, from: KeyHash, prefix: &[u8], values: bool) -> ScanPage {
    let mut pairs = VecDeque::new();
    let lacks_values = values && core.core().state.borrow().store.entries().is_tiered();
    let values = values && !lacks_values;
    let next = core.scan_page(from, PAGE_KEYS, |key, value| {
        if key.starts_with(prefix) {
            let value = if values { Bytes::copy_from_slice(value) } else { Bytes::new() };
            pairs.push_back((Bytes::copy_from_slice(key), value));
        }
    });
    if values {
        // The walk shows a collection with an empty value.
        let store = &core.core().state.borrow().store;
        pairs.retain(|(key, value)| {
            !value.is_empty() || store.type_of(&store.together().inner(Database::FIRST, key)) == ValueType::String
        });
    }
    let next = next.or_else(|| first_position(&core.core().topology, core.core().id.index() + 1));
    ScanPage { pairs, next, lacks_values, is_of_cluster: false }
}

async fn page_of_cluster(core: CoreHandle, from: KeyHash, prefix: Bytes, values: bool) -> Result<ScanPage, Error> {
    // A longer prefix matches no key either, and need not travel.
    let prefix = prefix[..prefix.len().min(MAX_KEY_LEN + 1)].to_vec();
    let (choice, mut pairs) = (KeyChoice { prefix, ..KeyChoice::of(Database::FIRST) }, VecDeque::new());
    let take = |page: KeyPage| {
        pairs.extend(page.chosen().map(|key| (Bytes::copy_from_slice(Database::of(key).1), Bytes::new())));
        true
    };
    let count = if values { PAGE_KEYS } else { REMOTE_KEYS };
    let next = ShardScan::new(core.core(), &choice, Level::Quorum).step(from, count, take).await;
    Ok(ScanPage {
        pairs,
        next: next.map_err(|why| Error::from_reply(why.as_bytes()))?,
        lacks_values: values,
        is_of_cluster: true,
    })
}

/// Asks for the values of a page. Collections, and keys that are gone meanwhile, are left out.
async fn with_values(db: &GridKv, page: ScanPage) -> Result<ScanPage, Error> {
    let keys: Vec<Bytes> = page.pairs.into_iter().map(|(key, _)| key).collect();
    let values = db.get_many(&keys).await?;
    let mut pairs = VecDeque::with_capacity(keys.len());
    for (key, value) in keys.into_iter().zip(values.iter()) {
        match value {
            Err(Error::WrongType) => {}
            value => pairs.extend(value?.map(|value| (key, value))),
        }
    }
    Ok(ScanPage { pairs, ..page })
}

impl Stream for Scan {
    type Item = Result<(Bytes, Bytes), Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(pair) = self.page.pop_front() {
                return Poll::Ready(Some(Ok(pair)));
            }
            let Some(from) = self.from else { return Poll::Ready(None) };
            if self.fetch.is_none() {
                self.fetch = Some(self.fetch(from));
            }
            let page = ready!(self.fetch.as_mut().expect("set above").as_mut().poll(cx));
            self.fetch = None;
            match page {
                Ok((page, mark)) => {
                    self.mark = mark;
                    self.page = page.pairs;
                    self.from = page.next;
                    self.is_of_cluster = page.is_of_cluster;
                }
                Err(error) => {
                    self.from = None;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

/// All keys under a prefix; made by [`GridKv::scan_keys`]. Values are not copied.
#[derive(Debug)]
pub struct ScanKeys(pub(super) Scan);

impl Stream for ScanKeys {
    type Item = Result<Bytes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.0).poll_next(cx).map(|item| item.map(|pair| pair.map(|(key, _)| key)))
    }
}
