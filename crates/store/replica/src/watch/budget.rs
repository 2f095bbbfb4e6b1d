//! Bounds the memory that all watch streams of a replica hold for their clients.
//!
//! A stream may queue [`FREE_BYTES`] of events by itself. Anything more needs a share of the budget, and holds it until it
//! is sent, which takes as long as the client likes. So the budget is divided, and what a stream takes only to be fast is never
//! missing for another stream's next event:
//!
//! | pool | size | what it covers |
//! |---|---|---|
//! | common | a half | anything that fits: live events, full steps of history, whole revisions |
//! | small, large | a quarter each | the next event of a watch that got no common share; one for each stream |
//! | oversized | one share of any size | a revision that fits into no other pool |
//!
//! A stream is evicted if its client stops reading while another stream lacks a share.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

/// Bytes of events that a stream may queue without a share.
pub(super) const FREE_BYTES: usize = 32 << 10;
/// How long a client may read nothing before its stream can be evicted.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which a waiting stream reports its shortage. It must be below [`STALL_TIMEOUT`].
const SHORTAGE_INTERVAL: Duration = Duration::from_millis(400);
/// Events are in memory twice while they are sent: as values, and encoded.
const COPIES: usize = 2;
/// Bytes that one semaphore permit stands for.
const UNIT_BYTES: usize = 256;
/// The largest share of the small pool is 1/N of the budget. That is 256 KiB of events by default.
const SMALL_DIVISOR: u32 = 256;
/// The same for the large pool: 4 MiB, which covers the largest value together with its predecessor.
const LARGE_DIVISOR: u32 = 16;

/// The memory budget of all watch streams.
#[derive(Debug)]
pub(super) struct Budget {
    units: u32,
    common: Pool,
    small: Pool,
    large: Pool,
    oversized: Pool,
    /// How often any stream has lacked a share.
    shortages: AtomicU64,
}

#[derive(Debug)]
struct Pool {
    units: u32,
    free: Arc<Semaphore>,
    /// Streams that have had no share yet wait for it one at a time, so that a crowd of them delays a reader only once.
    newcomers: tokio::sync::Mutex<()>,
}

/// The part of the budget that covers some events. Streams that send the same bytes use one share.
#[derive(Debug)]
pub(super) struct Share {
    /// The size of the events that it covers.
    pub(super) bytes: usize,
    _units: OwnedSemaphorePermit,
    _turn: Option<OwnedMutexGuard<()>>,
    /// The encoded events, once one of several streams has sent them.
    pub(super) chunks: Mutex<Option<Vec<Bytes>>>,
}

/// One stream's use of the budget.
#[derive(Debug, Default)]
pub(super) struct Account {
    holds: AtomicUsize,
    first_hold: Notify,
    has_had_share: AtomicBool,
    /// Locked by the one share that the stream has waited for.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Grows whenever the client reads.
    progress: AtomicU64,
    /// The bytes sent on a connection that serves only this stream. They count as progress too.
    pub(super) connection: OnceLock<Arc<AtomicU64>>,
    /// This stream's part of [`Budget::shortages`].
    shortages: AtomicU64,
}

/// A stream's reference to a share.
#[derive(Debug)]
pub(crate) struct Hold {
    pub(super) share: Arc<Share>,
    account: Arc<Account>,
}

fn units_for(bytes: usize) -> u32 {
    u32::try_from(bytes.saturating_mul(COPIES).div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX)
}

impl Pool {
    fn new(units: u32) -> Self {
        Self {
            units,
            free: Arc::new(Semaphore::new(units as usize)),
            newcomers: tokio::sync::Mutex::default(),
        }
    }

    async fn acquire(&self, units: u32) -> OwnedSemaphorePermit {
        self.free.clone().acquire_many_owned(units).await.expect("the semaphore is never closed")
    }
}

impl Budget {
    pub(super) fn new(bytes: u64) -> Self {
        let most = u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX);
        let units = u32::try_from(bytes / UNIT_BYTES as u64).unwrap_or(most).min(most);
        Self {
            units,
            common: Pool::new(units / 2),
            small: Pool::new(units / 4),
            large: Pool::new(units / 4),
            oversized: Pool::new(1),
            shortages: AtomicU64::new(0),
        }
    }

    /// Returns the bytes of events that the whole common pool covers.
    pub(super) fn common_bytes(&self) -> usize {
        self.common.units as usize * UNIT_BYTES / COPIES
    }

    /// Takes a common or the oversized share for `bytes` of events, if it is free and no stream waits for it.
    pub(super) fn try_take(&self, bytes: usize, account: &Account) -> Option<Arc<Share>> {
        let (pool, units) = match units_for(bytes) {
            units if units <= self.common.units => (&self.common, units),
            _ => (&self.oversized, 1),
        };
        let units = pool.free.clone().try_acquire_many_owned(units);
        units.inspect_err(|_| self.report_shortage(account)).ok().map(|units| Share::new(bytes, units, None))
    }

    /// Waits for a share for `bytes` of events: a common one, or one of the pool for their size. The stream first has to send
    /// the events for which it waited before.
    pub(super) async fn take(&self, bytes: usize, account: &Account) -> Arc<Share> {
        let turn = account.turn.clone().lock_owned().await;
        let units = units_for(bytes);
        let (pool, pool_units) = if units <= self.units / SMALL_DIVISOR {
            (&self.small, units)
        } else if units <= self.units / LARGE_DIVISOR {
            (&self.large, units)
        } else {
            (&self.oversized, 1)
        };
        let mut acquire = std::pin::pin!(async {
            let is_newcomer = !account.has_had_share.load(Relaxed);
            let _first = if is_newcomer { Some(pool.newcomers.lock().await) } else { None };
            tokio::select! {
                biased;
                units = self.common.acquire(units), if units <= self.common.units => units,
                units = pool.acquire(pool_units) => units,
            }
        });
        loop {
            match timeout(SHORTAGE_INTERVAL, &mut acquire).await {
                Ok(units) => return Share::new(bytes, units, Some(turn)),
                Err(_) => self.report_shortage(account),
            }
        }
    }

    fn report_shortage(&self, account: &Account) {
        self.shortages.fetch_add(1, Relaxed);
        account.shortages.fetch_add(1, Relaxed);
    }

    /// Returns once a stream has held a share for [`STALL_TIMEOUT`], while its client read nothing and another stream
    /// lacked a share.
    pub(super) async fn blocked_by(&self, account: &Account) {
        let shortages_of_others =
            || self.shortages.load(Relaxed).wrapping_sub(account.shortages.load(Relaxed));
        loop {
            let (progress, shortages) = (account.progress(), shortages_of_others());
            if account.holds.load(Relaxed) == 0 {
                account.first_hold.notified().await;
                continue;
            }
            sleep(STALL_TIMEOUT).await;
            if account.progress() == progress && shortages_of_others() != shortages {
                return;
            }
        }
    }

    /// Returns the bytes that are taken, without the oversized share.
    #[cfg(test)]
    pub(super) fn used_bytes(&self) -> usize {
        let used = |pool: &Pool| pool.units as usize - pool.free.available_permits();
        (used(&self.common) + used(&self.small) + used(&self.large)) * UNIT_BYTES
    }

    #[cfg(test)]
    pub(super) fn has_oversized_share(&self) -> bool {
        self.oversized.free.available_permits() == 0
    }

    /// Takes all that is free in any pool.
    #[cfg(test)]
    pub(super) fn exhaust(&self) {
        for pool in [&self.common, &self.small, &self.large, &self.oversized] {
            pool.free.forget_permits(usize::MAX);
        }
    }
}

impl Share {
    fn new(bytes: usize, units: OwnedSemaphorePermit, turn: Option<OwnedMutexGuard<()>>) -> Arc<Self> {
        Arc::new(Self { bytes, _units: units, _turn: turn, chunks: Mutex::default() })
    }
}

impl Account {
    pub(super) fn hold(self: &Arc<Self>, share: Arc<Share>) -> Hold {
        self.has_had_share.store(true, Relaxed);
        if self.holds.fetch_add(1, Relaxed) == 0 {
            self.first_hold.notify_one();
        }
        Hold { share, account: self.clone() }
    }

    /// Waits until the stream holds no share. It polls, so that a release wakes no task.
    pub(super) async fn released(&self) {
        while self.holds.load(Relaxed) > 0 {
            sleep(STALL_TIMEOUT).await;
        }
    }

    fn progress(&self) -> u64 {
        self.progress.load(Relaxed) + self.connection.get().map_or(0, |sent| sent.load(Relaxed))
    }

    pub(super) fn note_progress(&self) {
        self.progress.fetch_add(1, Relaxed);
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.account.holds.fetch_sub(1, Relaxed);
        self.account.note_progress();
    }
}
