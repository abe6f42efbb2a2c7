//! A lock that expires, with a fencing number.
//!
//! Its key is a hash. The field `fence` has the last number; while the lock is held, a field that expires is named
//! after it. So a holder can extend or release only its own lock. A number is at least the time in microseconds, so
//! numbers go on rising after the key has gone. The field `fence` expires when all clocks have passed its number, but
//! not before the lock ends. Eviction knows the shape of a held lock (`engine/src/store/budget/locks.rs`).

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::collections::CollectionCall;
use super::milliseconds;
use crate::clock::random_seed;
use crate::{Blocking, CommandReply, Error, GridKv, TransactionBuilder, TransactionReplies, executor};

/// The longest pause between two tries.
const LONGEST_PAUSE: Duration = Duration::from_millis(50);
/// How long the last number outlives its lock. A node whose clock differs by half a second takes no lock.
const NUMBER_KEPT: Duration = Duration::from_secs(2);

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
    /// Those who wait are served in any order. No held lock is evicted, and its key goes two seconds after its end. If
    /// the call is dropped, it releases what it may have taken.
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
                if let Some(lock) = try_lock(&db, &key, ttl).await? {
                    return Ok(Some(lock));
                }
                let Some(left) = patience.checked_sub(began.elapsed()) else { return Ok(None) };
                let pause = began.elapsed().min(LONGEST_PAUSE) * (50 + (random_seed() % 50) as u32) / 100;
                // It waits for another caller, so it parks even under a paused clock.
                db.begin_on(0, move |_| executor::sleep(pause.min(left))).await?.await.map_err(|_| Error::Closed)??;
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

async fn try_lock(db: &GridKv, key: &Bytes, ttl: Duration) -> Result<Option<FencedLock>, Error> {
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
        let lock = FencedLock { db: db.clone(), key: key.clone(), fence: db.topology().clock.now_us().max(last + 1) };
        lock.write_number(&mut tx, ttl, &[]);
        let (ttl, number) = (milliseconds(ttl), lock.fence.to_string());
        tx.command([b"HPEXPIRE", &key[..], ttl.as_bytes(), b"FIELDS", b"1", number.as_bytes()]);
        match LockAttempt(Some((lock, tx.commit()))).end().await {
            Err(Error::Conflict) => {}
            taken => return taken.map(Some),
        }
    }
}

/// A lock, and the commit that takes it. If it is dropped before its end, it releases the lock.
struct LockAttempt(Option<(FencedLock, CollectionCall<TransactionReplies>)>);

impl LockAttempt {
    async fn end(mut self) -> Result<FencedLock, Error> {
        const UNDER_WAY: &str = "only its end takes the lock out";
        let replies = (&mut self.0.as_mut().expect(UNDER_WAY).1).await;
        let (lock, _) = self.0.take().expect(UNDER_WAY);
        replies?.check().map(|()| lock)
    }
}

impl Drop for LockAttempt {
    fn drop(&mut self) {
        let Some((lock, commit)) = self.0.take() else { return };
        lock.db.clone().finish_alone(async move {
            // After an error, a rival may hold the lock under the same number. A lock that is not released expires.
            if commit.await.is_ok() {
                let _ = lock.release().await;
            }
        });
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
        let (key, number, mut tx) = (&self.key[..], self.fence.to_string(), self.db.transaction());
        tx.command([b"HPEXPIRE", key, self.number_kept(ttl).as_bytes(), b"GT", b"FIELDS", b"1", b"fence"]);
        let is_held = tx.command([b"HPEXPIRE", key, milliseconds(ttl).as_bytes(), b"FIELDS", b"1", number.as_bytes()]);
        CollectionCall::of(async move {
            let replies = tx.commit().await?;
            Ok(replies.check().and(replies.get(is_held))?.as_list() == Some(&[CommandReply::Integer(1)]))
        })
    }

    /// Releases the lock. False if it has expired before.
    pub fn release(self) -> CollectionCall<bool> {
        CollectionCall::of(async move {
            let (number, mut tx) = (self.fence.to_string(), self.db.transaction());
            let end = [b"HDEL", &self.key[..], number.as_bytes()];
            self.write_number(&mut tx, Duration::ZERO, &[b"FXX"]);
            let was_held = tx.command(end);
            let reply = match tx.commit().await {
                Ok(replies) => replies.get(was_held)?,
                Err(error @ (Error::Unknown(_) | Error::Closed)) => return Err(error),
                // A full node takes only removals. The number then stays until the lock would have expired.
                Err(_) => self.db.command("HDEL").args(&end[1..]).await?,
            };
            Ok(reply == CommandReply::Integer(1))
        })
    }

    /// The milliseconds for which the number must stay, if the lock lasts for `ttl`.
    fn number_kept(&self, ttl: Duration) -> String {
        let ahead = Duration::from_micros(self.fence.saturating_sub(self.db.topology().clock.now_us()));
        milliseconds(ttl.max(ahead).saturating_add(NUMBER_KEPT))
    }

    /// Adds the command that writes both fields for that time.
    fn write_number(&self, tx: &mut TransactionBuilder, ttl: Duration, condition: &[&[u8]]) {
        let (kept, number) = (self.number_kept(ttl), self.fence.to_string());
        let fields = [b"PX", kept.as_bytes(), b"FIELDS", b"2", b"fence", number.as_bytes(), number.as_bytes(), b""];
        tx.command([&[b"HSETEX", &self.key[..]], condition, &fields].concat());
    }
}
