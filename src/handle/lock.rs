//! A lock that expires, with a fencing number.
//!
//! Its key is a hash. The field `fence` has the last number; while the lock is held, a field that expires is named
//! after it. So a holder can extend or release only its own lock. A number is at least the time in microseconds, so
//! numbers go on rising after the key was lost.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::collections::CollectionCall;
use super::milliseconds;
use crate::clock::{random_seed, unix_us};
use crate::{Blocking, CommandReply, Error, GridKv, executor};

/// The longest pause between two tries.
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// A lock that was taken by [`GridKv::lock`]. Dropping it releases nothing: the lock ends when its time is over.
#[derive(Debug)]
#[must_use = "the lock is held until it is released or expires"]
pub struct FencedLock {
    db: GridKv,
    key: Bytes,
    fence: u64,
}

impl GridKv {
    /// Takes the lock under a key for `ttl`. Tries for `patience`, and at least once; `None` if others hold it so long.
    /// Those who wait are served in any order. The key stays, and must not be evicted.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # fn main() -> Result<(), gridkv::Error> {
    /// # let db = gridkv::GridKv::builder().cores("1")?.start()?;
    /// if let Some(lock) = db.lock("report", Duration::from_secs(30), Duration::ZERO).wait()? {
    ///     println!("writing with the number {}", lock.fence());
    ///     lock.release().wait()?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock(&self, key: impl AsRef<[u8]>, ttl: Duration, patience: Duration) -> CollectionCall<Option<FencedLock>> {
        let (db, key) = (self.clone(), Bytes::copy_from_slice(key.as_ref()));
        CollectionCall::of(async move {
            let began = Instant::now();
            loop {
                if let Some(fence) = try_lock(&db, &key, ttl).await? {
                    return Ok(Some(FencedLock { db, key, fence }));
                }
                let Some(left) = patience.checked_sub(began.elapsed()) else { return Ok(None) };
                let pause = began.elapsed().min(LONGEST_PAUSE) * (50 + (random_seed() % 50) as u32) / 100;
                db.on_core(0, move |_| executor::sleep(pause.min(left))).await?;
            }
        })
    }
}

impl Blocking {
    /// See [`GridKv::lock`]. End each call with `wait()`.
    pub fn lock(&self, key: impl AsRef<[u8]>, ttl: Duration, patience: Duration) -> CollectionCall<Option<FencedLock>> {
        self.db.lock(key, ttl, patience)
    }
}

async fn try_lock(db: &GridKv, key: &[u8], ttl: Duration) -> Result<Option<u64>, Error> {
    loop {
        let mut tx = db.transaction().watch(key).await?;
        let fields = db.command("HGETALL").arg(key).level(crate::Level::Quorum).await?;
        let fields = fields.as_list().unwrap_or_default().as_chunks::<2>().0;
        let last = fields.iter().find(|[name, _]| name.as_str() == Some("fence"));
        let last: u64 = match (last.and_then(|[_, last]| last.as_str()?.parse().ok()), fields.len()) {
            (None, 0) => 0,
            (Some(last), 1) if last < u64::MAX => last,
            (Some(_), 2) => return Ok(None),
            _ => return Err(Error::WrongType),
        };
        let fence = unix_us().max(last + 1);
        let (number, ttl) = (fence.to_string(), milliseconds(ttl));
        tx.command([b"HSET", key, b"fence", number.as_bytes()]);
        tx.command([b"HSETEX", key, b"PX", ttl.as_bytes(), b"FIELDS", b"1", number.as_bytes(), b""]);
        match tx.commit().await {
            Err(Error::Conflict) => {}
            replies => return replies?.check().map(|()| Some(fence)),
        }
    }
}

impl FencedLock {
    /// Higher than the number of every earlier holder. Pass it to what the lock protects, and have that refuse a number
    /// below the highest that it has seen: a holder that was paused may not know that its time is over.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Lets the lock last for `ttl` from now on. False if it has expired.
    pub fn extend(&self, ttl: Duration) -> CollectionCall<bool> {
        let (db, key, field) = (self.db.clone(), self.key.clone(), self.fence.to_string());
        CollectionCall::of(async move {
            let reply = db.command("HPEXPIRE").arg(key).args([&milliseconds(ttl), "FIELDS", "1", &field]).await?;
            Ok(reply.as_list() == Some(&[CommandReply::Integer(1)]))
        })
    }

    /// Releases the lock. False if it has expired before.
    pub fn release(self) -> CollectionCall<bool> {
        CollectionCall::of(async move {
            Ok(self.db.command("HDEL").arg(&self.key).arg(self.fence.to_string()).await?.as_i64() == Some(1))
        })
    }
}
