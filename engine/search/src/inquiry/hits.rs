//! The hits that the cores have sent, and the choice of the winners among them.

use std::collections::BTreeMap;

use crate::hit::HitOrder;
use crate::query::SearchRequest;
use crate::wire::{CarriedHit, MessageReader, MessageWriter, malformed};
use crate::{LoadedDocument, SearchError, SearchMeter, ShardMask};

/// The hits of one ranking.
#[derive(Debug, Default)]
pub(super) struct GatheredHits {
    /// All that have come; after [`GatheredHits::choose`], the winners in their order.
    #[expect(clippy::vec_box, reason = "a list of a million must grow and be freed in one short step")]
    pub(super) list: Vec<Box<CarriedHit>>,
    pub(super) total: u64,
    pub(super) best_score: f64,
    /// What the round of loading has brought, by key.
    loaded: BTreeMap<Vec<u8>, CarriedHit>,
    /// About the memory of all that have come, without the texts of their content, which the driver counts.
    bytes: usize,
}

/// What a value takes beyond its text. In an answer it may take one byte.
const VALUE_BYTES: usize = 40;

fn memory_bytes((hit, content): &CarriedHit) -> usize {
    let values = content.as_ref().map_or(0, |own| 2 * own.whole.len() + own.values.len());
    hit.memory_bytes() + size_of::<LoadedDocument>() + VALUE_BYTES * values
}

impl GatheredHits {
    pub(super) async fn add_ranked(
        &mut self,
        request: &SearchRequest,
        (total, best_score): (u64, f64),
        must_be_loaded: bool,
        mut answer: MessageReader<'_>,
        meter: &mut SearchMeter,
    ) -> Result<(), SearchError> {
        (self.total, self.best_score) = (self.total.saturating_add(total), self.best_score.max(best_score));
        while let Some(hit) = answer.hit(request.plan.vectors.len(), meter).await? {
            if must_be_loaded && hit.1.is_none() {
                return Err(malformed());
            }
            meter.make_room(&mut self.list).await;
            self.bytes += memory_bytes(&hit);
            self.list.push(Box::new(hit));
            meter.hold(self.bytes)?;
        }
        Ok(())
    }

    /// Keeps the hits that the reply shows, or that an aggregation behind a `KNN` takes.
    pub(super) async fn choose(&mut self, request: &SearchRequest, meter: &mut SearchMeter) {
        if let (HitOrder::Nearest, count) = HitOrder::chosen(request) {
            HitOrder::Nearest.keep_first(&mut self.list, count, |own| &own.0, meter).await;
            (self.total, self.best_score) = (self.list.len() as u64, 0.0);
            for hit in &self.list {
                self.best_score = self.best_score.max(hit.0.score);
                meter.spend(4).await;
            }
        }
        if request.aggregation.is_none() {
            let end = request.offset + request.count;
            HitOrder::shown(request).keep_first(&mut self.list, end, |own| &own.0, meter).await;
            for (place, hit) in std::mem::take(&mut self.list).into_iter().enumerate() {
                meter.make_room(&mut self.list).await;
                self.list.extend((place >= request.offset).then_some(hit));
                meter.spend(6).await;
            }
        }
    }

    /// Writes the winners that have no content yet, and returns their shards.
    pub(super) async fn name_unloaded(
        &self,
        out: &mut MessageWriter,
        meter: &mut SearchMeter,
    ) -> Result<ShardMask, SearchError> {
        let mut shards = ShardMask::default();
        for (hit, content) in self.list.iter().map(Box::as_ref) {
            meter.spend(4).await;
            if content.is_none() {
                shards.insert(hit.shard);
                out.push_hit((hit.clone(), None), meter).await?;
            }
        }
        Ok(shards)
    }

    pub(super) async fn add_loaded(
        &mut self,
        request: &SearchRequest,
        mut answer: MessageReader<'_>,
        meter: &mut SearchMeter,
    ) -> Result<(), SearchError> {
        while let Some(hit) = answer.hit(request.plan.vectors.len(), meter).await? {
            self.bytes += memory_bytes(&hit);
            self.loaded.insert(hit.0.key.clone(), hit);
            meter.hold(self.bytes)?;
            meter.spend(30).await;
        }
        Ok(())
    }

    /// Gives the winners their content. It fails if one does not match any more, or has another distance or sort
    /// value, because another hit may then deserve its place. A winner whose score has changed keeps the old one.
    pub(super) async fn take_loaded(&mut self, request: &SearchRequest, meter: &mut SearchMeter) -> bool {
        for (hit, content) in self.list.iter_mut().map(Box::as_mut) {
            meter.spend(30).await;
            if content.is_some() {
                continue;
            }
            let Some((present, loaded @ Some(_))) = self.loaded.remove(&hit.key) else { return false };
            let has_moved = request.plan.nearest().is_some() && present.distances.last() != hit.distances.last();
            if has_moved || present.sort_value != hit.sort_value {
                return false;
            }
            (hit.distances, *content) = (present.distances, loaded);
        }
        true
    }

    /// Frees all, with pauses.
    pub(super) async fn clear(&mut self, meter: &mut SearchMeter) {
        let GatheredHits { list, loaded, .. } = std::mem::take(self);
        for (_, content) in list.into_iter().map(|hit| *hit).chain(loaded.into_values()) {
            meter.spend(20).await;
            let LoadedDocument { whole, values, .. } = content.unwrap_or_default();
            meter.drop_each(whole, 4).await;
            meter.drop_each(values, 2).await;
        }
    }
}
