//! Bounds the memory that all watch streams of a replica hold for their clients.
//!
//! A stream may queue [`FREE_BYTES`] of events by itself, so small events never wait for another stream. Anything more
//! needs a share of the budget, and holds it until it is sent. A live watch that gets no share falls behind, and a watch
//! that catches up waits for one. A stream is evicted if its client stops reading while another stream lacks a share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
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

/// The memory budget of all watch streams.
#[derive(Debug)]
pub(super) struct Budget {
    units: u32,
    free: Arc<Semaphore>,
    /// Streams that have had no share yet wait for it one at a time, so that a crowd of them delays a reader only once.
    newcomers: tokio::sync::Mutex<()>,
    /// How often any stream has lacked a share.
    shortages: AtomicU64,
}

/// The part of the budget that covers some events. Streams that send the same bytes use one share.
#[derive(Debug)]
pub(super) struct Share {
    units: OwnedSemaphorePermit,
    /// The encoded events, once one of several streams has sent them.
    pub(super) chunks: Mutex<Option<Vec<Bytes>>>,
}

/// One stream's use of the budget.
#[derive(Debug, Default)]
pub(super) struct Account {
    holds: AtomicUsize,
    first_hold: Notify,
    /// Grows whenever the client reads.
    progress: AtomicU64,
    /// This stream's part of [`Budget::shortages`].
    shortages: AtomicU64,
}

/// A stream's reference to a share.
#[derive(Debug)]
pub(crate) struct Hold {
    pub(super) share: Arc<Share>,
    account: Arc<Account>,
}

impl Budget {
    pub(super) fn new(bytes: u64) -> Self {
        let most = u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX);
        let units = u32::try_from(bytes / UNIT_BYTES as u64).unwrap_or(most).clamp(1, most);
        Self {
            units,
            free: Arc::new(Semaphore::new(units as usize)),
            newcomers: tokio::sync::Mutex::default(),
            shortages: AtomicU64::new(0),
        }
    }

    /// Events that exceed the whole budget take all of it.
    fn packages_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.saturating_mul(COPIES).div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX).min(self.units)
    }

    /// True if `share` is large enough for `bytes` of events.
    pub(super) fn covers(&self, share: &Share, bytes: usize) -> bool {
        share.units.num_permits() >= self.packages_for(bytes) as usize
    }

    /// Takes a share for `bytes` of events, if it is free and no stream waits.
    pub(super) fn try_take(&self, bytes: usize, account: &Account) -> Option<Arc<Share>> {
        let units = self.free.clone().try_acquire_many_owned(self.packages_for(bytes));
        units.inspect_err(|_| self.report_shortage(account)).ok().map(Share::new)
    }

    /// Waits for a share for `bytes` of events.
    pub(super) async fn take(&self, bytes: usize, account: &Account, is_newcomer: bool) -> Arc<Share> {
        let mut acquire = std::pin::pin!(async {
            let _turn = if is_newcomer { Some(self.newcomers.lock().await) } else { None };
            self.free.clone().acquire_many_owned(self.packages_for(bytes)).await
        });
        loop {
            match timeout(SHORTAGE_INTERVAL, &mut acquire).await {
                Ok(units) => return Share::new(units.expect("the semaphore is never closed")),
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
            let (progress, shortages) = (account.progress.load(Relaxed), shortages_of_others());
            if account.holds.load(Relaxed) == 0 {
                account.first_hold.notified().await;
                continue;
            }
            sleep(STALL_TIMEOUT).await;
            if account.progress.load(Relaxed) == progress && shortages_of_others() != shortages {
                return;
            }
        }
    }

    /// Returns the bytes that are taken.
    #[cfg(test)]
    pub(super) fn used_bytes(&self) -> usize {
        (self.units as usize - self.free.available_permits()) * UNIT_BYTES
    }
}

impl Share {
    fn new(units: OwnedSemaphorePermit) -> Arc<Self> {
        Arc::new(Self { units, chunks: Mutex::default() })
    }
}

impl Account {
    pub(super) fn hold(self: &Arc<Self>, share: Arc<Share>) -> Hold {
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
