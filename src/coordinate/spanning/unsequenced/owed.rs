//! A transaction that knows all its replies answers at its commit. Its core then *owes* the releases.
//!
//! Not here: what keeps the transaction visible meanwhile ([`gridkv_cluster::spanning::walks`]).

use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::coordinator::{OwedShares, StepError};

use crate::cluster::requests::{ShareKind, ShareTerms};
use crate::coordinate::spanning::host::{ShardHost, ShardRequests, begin};
use crate::coordinate::spanning::lines::CoreLines;
use crate::cores::gather::begin_on_core;
use crate::cores::{CoreRc, spawn_counted};

/// Most bytes of the shares that a core owes for answered transactions, and what each transaction counts besides.
const MOST_OWED: usize = 4 << 20;
const PER_OWED: usize = 1 << 10;

impl ShardHost<'_> {
    /// Begins the releases of a transaction that has ended with its commit. The future waits for their ends only if the
    /// client must: its level asks for all copies, its cache needs the invalidations, scans read copies without
    /// a look at their locks, or this core owes too much.
    pub(in crate::coordinate::spanning) async fn release(
        &mut self,
        mut owed: OwedShares,
    ) -> impl Future<Output = ()> + use<> {
        let bytes = OwedBytes::take(CoreLines::of(self.core), owed.releases.iter().map(|(_, step)| step.len()).sum());
        let may_answer = matches!(self.level, Level::One | Level::Quorum)
            && !self.core.state.borrow().messages.has_trackers()
            && self.core.state.borrow().settings.scans_cluster()
            && bytes.is_some();
        let kind = if may_answer { ShareKind::OwedStep } else { ShareKind::Step };
        let terms = ShareTerms { kind, level: self.level, is_limited: false, layout: self.layout };
        let start = move |steps: ShardRequests| {
            move |core: &CoreRc| {
                let (count, replies) = (steps.len(), begin(core, terms, steps, true));
                spawn_counted(core, async move |_| Some(replies.await).filter(|replies| replies.len() == count))
            }
        };
        let by_owner = self.by_owner(std::mem::take(&mut owed.releases)).into_iter();
        let begun = Vec::from_iter(by_owner.map(|(owner, (_, steps))| begin_on_core(self.core, owner, start(steps))));
        let mut ends = Vec::with_capacity(begun.len());
        for begun in begun {
            ends.push(begun.await.ok());
        }
        let settled = spawn_counted(self.core, async move |core| {
            let (_bytes, mut results) = (bytes, Vec::new());
            for end in ends {
                let Some(end) = end else { return };
                let Ok(Some(replies)) = end.await else { return };
                results.extend(replies.into_iter().map(|it| it.map(|it| it.bytes).map_err(|_| StepError::Unknown)));
            }
            owed.settle(&mut ShardHost::new(core, Level::One, 0), &results);
        });
        async move {
            if !may_answer {
                let _ = settled.await;
            }
        }
    }
}

/// This core owes shares of so many bytes, until this is dropped.
struct OwedBytes(CoreLines, usize);

impl OwedBytes {
    /// `None` if it owes too many.
    fn take(lines: &CoreLines, bytes: usize) -> Option<OwedBytes> {
        let mut owed = lines.owed();
        *owed = Some(*owed + bytes + PER_OWED).filter(|owed| *owed <= MOST_OWED)?;
        Some(OwedBytes(lines.clone(), bytes + PER_OWED))
    }
}

impl Drop for OwedBytes {
    fn drop(&mut self) {
        *self.0.owed() -= self.1;
    }
}
