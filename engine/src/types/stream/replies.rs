//! Replies about streams, put together from parts so that a long one can pause anywhere.

use std::ops::Range;
use std::sync::Arc;

use super::first;
use crate::Millis;
use crate::collection::{Collection, Element};
use crate::command::long::{ReplyParts, STEP};
use crate::reply::Reply;
use crate::stream::{EntryId, EntrySchemas, PendingEntry, StreamView};

pub(super) fn write_entry<'a>(out: &mut dyn Reply, schemas: &EntrySchemas<'a>, entry: Element<'a>) {
    out.array(2);
    write_id_and_fields(out, schemas, entry);
}

fn write_id_and_fields<'a>(out: &mut dyn Reply, schemas: &EntrySchemas<'a>, entry: Element<'a>) {
    let fields = schemas.fields(entry);
    out.bulk(&EntryId::of(entry).text());
    out.array(2 * fields.len());
    fields.flatten().for_each(|part| out.bulk(part));
}

pub(super) fn once(mut write: impl FnMut(&mut dyn Reply) + Send + 'static) -> ReplyParts {
    Box::new(move |out| {
        write(out);
        false
    })
}

/// One part after another. Each is made when its turn comes.
pub(super) fn chain(parts: impl IntoIterator<Item = ReplyParts, IntoIter: Send + 'static>) -> ReplyParts {
    let mut parts = parts.into_iter();
    let mut current = parts.next();
    Box::new(move |out| {
        if current.as_mut().is_some_and(|part| !part(out)) {
            current = parts.next();
        }
        current.is_some()
    })
}

/// An array of so many items. `write` gets the indices of the next ones.
fn array(len: usize, mut write: impl FnMut(&mut dyn Reply, Range<usize>) + Send + 'static) -> ReplyParts {
    let mut done = 0;
    Box::new(move |out| {
        if done == 0 {
            out.array(len);
        }
        write(out, first(done..len, STEP));
        done += STEP;
        done < len
    })
}

pub(super) fn id_list(ids: Vec<EntryId>) -> ReplyParts {
    array(ids.len(), move |out, step| ids[step].iter().for_each(|id| out.bulk(&id.text())))
}

/// A stream as it was, shared by the parts of a reply.
#[derive(Clone, Debug)]
pub(super) struct ReplyStream(Arc<Collection>);

impl ReplyStream {
    pub(super) fn of(stream: StreamView<'_>) -> ReplyStream {
        ReplyStream(Arc::new(stream.0.freeze()))
    }

    pub(super) fn view(&self) -> StreamView<'_> {
        StreamView(self.0.view())
    }

    /// An array with an item for the element of each rank.
    pub(super) fn list(
        &self,
        mut ranks: impl ExactSizeIterator<Item = usize> + Send + 'static,
        write: impl Fn(&mut dyn Reply, StreamView<'_>, Element<'_>) + Send + 'static,
    ) -> ReplyParts {
        let frozen = self.clone();
        array(ranks.len(), move |out, step| {
            let stream = frozen.view();
            ranks.by_ref().take(step.len()).filter_map(|rank| stream.0.at(rank)).for_each(|it| write(out, stream, it));
        })
    }

    /// The same, with items that may be long themselves.
    pub(super) fn nested(
        &self,
        ranks: Range<usize>,
        item: impl Fn(&ReplyStream, Element<'_>) -> ReplyParts + Send + 'static,
    ) -> ReplyParts {
        let (frozen, len) = (self.clone(), ranks.len());
        let items = ranks.filter_map(move |rank| Some(item(&frozen, frozen.view().0.at(rank)?)));
        chain([once(move |out| out.array(len))].into_iter().chain(items))
    }

    pub(super) fn entries(self, Range { start, end }: Range<usize>, is_reversed: bool) -> ReplyParts {
        array(end - start, move |out, step| {
            let (view, schemas) = (self.view().0, self.view().schemas());
            let write = |entry| write_entry(out, &schemas, entry);
            match is_reversed {
                false => view.range(start + step.start..start + step.end).for_each(write),
                true => view.range(end - step.end..end - step.start).rev().for_each(write),
            }
        })
    }

    /// These entries, which it has, each with its idle time and the number of its earlier deliveries.
    pub(super) fn claimed_entries(self, claimed: Vec<PendingEntry>, now: Millis) -> ReplyParts {
        array(claimed.len(), move |out, step| {
            let schemas = self.view().schemas();
            for pending in &claimed[step] {
                out.array(4);
                write_id_and_fields(out, &schemas, self.view().entry(pending.id).expect("it was found in this view"));
                out.integer(now.saturating_sub(pending.delivered_at) as i64);
                out.integer(pending.deliveries as i64);
            }
        })
    }

    /// The entries of these IDs. One that is gone has null for its fields.
    pub(super) fn entries_of(self, ids: Vec<EntryId>) -> ReplyParts {
        array(ids.len(), move |out, step| {
            let schemas = self.view().schemas();
            for id in &ids[step] {
                if let Some(entry) = self.view().entry(*id) {
                    write_entry(out, &schemas, entry);
                } else {
                    out.array(2);
                    out.bulk(&id.text());
                    out.null_array();
                }
            }
        })
    }
}
