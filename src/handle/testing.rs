//! What only tests need of a node.

use std::time::Duration;

use crate::{CoreHandle, Error, GridKv};

impl GridKv {
    /// For tests: moves the clock of this node forward, in whole milliseconds, so that keys and locks expire without a
    /// wait. The clock goes on running from there. Other nodes of the process keep theirs. Calls that wait keep their
    /// timeouts, but Redis clients count as idle for that time.
    ///
    /// ```
    /// # fn main() -> Result<(), gridkv::Error> {
    /// # use std::time::Duration;
    /// let db = gridkv::GridKv::builder().cores("1")?.start()?.blocking();
    /// db.set_with("session", "7", gridkv::SetOptions::new().ttl(Duration::from_secs(3600)))?;
    /// db.advance_clock(Duration::from_secs(3600))?;
    /// assert_eq!(db.get("session")?, None);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Closed`]. [`Error::Reply`] if the node has a data directory or a port for other nodes, which would keep
    /// the wrong times, or if the clock would be more than a hundred years ahead.
    pub async fn advance_clock(&self, by: Duration) -> Result<(), Error> {
        let is_alone = |core: &CoreHandle| !core.core().clustered && core.core().state.borrow().kept.is_none();
        if !self.call(0, is_alone).await? {
            return Err(Error::Reply("ERR only a node without a disk and without a cluster can move its clock".into()));
        } else if !self.topology().clock.advance(u64::try_from(by.as_millis()).unwrap_or(u64::MAX)) {
            return Err(Error::Reply("ERR the clock can be at most a hundred years ahead".into()));
        }
        for core in 0..self.cores() {
            self.call(core, |core| core.core().catch_up_with_clock()).await?;
        }
        Ok(())
    }

    /// Begins a trial on the boards of all cores.
    #[cfg(feature = "fault-injection")]
    #[doc(hidden)]
    pub fn begin_post_trial(&self, trial: gridkv_engine::posts::PostTrial) {
        let cache = self.topology().read_cache.as_ref().expect("the test has a read cache");
        let boards = (0..self.cores() as u16).filter_map(|core| cache.want_board(gridkv_net::mesh::CoreId(core)));
        boards.for_each(|board| board.begin_trial(trial));
    }
}
