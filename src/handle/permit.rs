//! The right of a load to store its value, and to be joined. A write or a delete of the key ends it.
//!
//! The store that orders the key's writes keeps a permit (`engine/src/store/permits.rs`). Each step is a transaction
//! that watches this permit, so it takes the way of all writes, and waits for the same locks.
//!
//! A store that does not see all deletes of the key grants nothing. There a load watches its key, and has a permit of
//! this node for the deletes that a watch misses.

use gridkv_engine::store::PermitStep;
use gridkv_net::request::packed::{Watched, WatchedState};

use super::{SetArgs, check_value};
use crate::clock::random_seed;
use crate::{Error, GridKv, SetOptions};

#[derive(Debug)]
pub(super) struct RightToStore {
    token: u64,
    /// `None` if the key's primary has the permit.
    watch: Option<Watched>,
}

impl RightToStore {
    pub(super) async fn acquire(db: &GridKv, key: &[u8]) -> Result<RightToStore, Error> {
        let mut right = RightToStore { token: random_seed(), watch: None };
        if !right.step(db, key, PermitStep::Grant, None).await? {
            right.step_here(db, key, PermitStep::Grant).await?;
            right.watch = db.transaction().watch(key).await?.watched.pop();
        }
        Ok(right)
    }

    pub(super) async fn holds(&self, db: &GridKv, key: &[u8]) -> Result<bool, Error> {
        self.step(db, key, PermitStep::Check, None).await
    }

    /// Stores a value if the right holds, and ends the right.
    pub(super) async fn store(&self, db: &GridKv, key: &[u8], value: &[u8], options: SetOptions) -> Result<(), Error> {
        check_value(value)?;
        self.step(db, key, PermitStep::Spend, Some(SetArgs::new(options).words(key, value))).await.map(drop)
    }

    /// Returns whether the right holds. Only then does the command run.
    async fn step(
        &self,
        db: &GridKv,
        key: &[u8],
        step: PermitStep,
        command: Option<Vec<&[u8]>>,
    ) -> Result<bool, Error> {
        if self.watch.is_some() && !self.step_here(db, key, step).await? {
            return Ok(false);
        }
        let mut transaction = db.transaction();
        transaction.watched.push(self.watch.clone().unwrap_or_else(|| {
            let key = db.names().inner(key).into_owned();
            Watched { hash: db.locate(&key).1, key, state: WatchedState::Permit(step, self.token) }
        }));
        if let Some(words) = command {
            transaction.command(words);
        }
        match transaction.commit().await {
            // The second means that a watched key has moved.
            Err(Error::Conflict | Error::CrossShard) => Ok(false),
            replies => replies?.check().map(|()| true),
        }
    }

    async fn step_here(&self, db: &GridKv, key: &[u8], step: PermitStep) -> Result<bool, Error> {
        let (key, token) = (db.names().inner(key).into_owned(), self.token);
        let (core, hash, _) = db.locate(&key);
        db.call(core.index(), move |it| it.core().state.borrow_mut().store.use_permit((hash, &key), step, token, 0))
            .await
    }
}
