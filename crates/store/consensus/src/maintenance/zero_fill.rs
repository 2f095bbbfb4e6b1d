//! Zero-fills the log's current segment while the disk is idle.
//!
//! A sync is cheap only for blocks that have been written before. Without this task, the batch that reaches the
//! first unwritten block does the filling: one write in every 256 KiB of records takes several times as long, and
//! delays other replicas on the same disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::adapter::flush_times::FlushTimes;
use crate::adapter::log_store::LogStore;

/// Zero-filling uses at most 1/N of the disk's time.
const SHARE: u32 = 2;
/// Initial interval between checks whether the log is still being written.
const MIN_BUSY_POLL: Duration = Duration::from_millis(10);
/// Maximum of that interval, reached after a few seconds of continuous writes. It grows slowly because a newly formed
/// cluster is idle only briefly before its first clients arrive.
const MAX_BUSY_POLL: Duration = Duration::from_millis(100);
/// Increase of the interval after each check that found the log busy.
const STEP: Duration = Duration::from_millis(1);
/// The log is idle only after the time of this many syncs. On a slow disk, the pause between two writes or two steps of an
/// election is long, and zero-filling in it would delay the next one by a whole sync.
const IDLE_SYNCS: u32 = 10;
/// Limit of that time.
const MAX_IDLE: Duration = Duration::from_secs(10);
/// Interval between checks for a new segment, once the current one is filled.
const SEGMENT_POLL: Duration = Duration::from_secs(1);

/// The task that zero-fills the current log segment ahead of the writer.
pub(crate) struct ZeroFiller {
    pub(crate) log: LogStore,
    pub(crate) times: Arc<FlushTimes>,
}

impl ZeroFiller {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        let (mut syncs, mut busy) = (0, MIN_BUSY_POLL);
        loop {
            let before = std::mem::replace(&mut syncs, self.times.count.load(Ordering::Relaxed));
            let began = Instant::now();
            let pause = if before != syncs || self.times.pending().is_some() {
                let next = (busy + STEP).min(MAX_BUSY_POLL);
                std::mem::replace(&mut busy, next).max((self.times.last_sync() * IDLE_SYNCS).min(MAX_IDLE))
            } else {
                busy = MIN_BUSY_POLL;
                match self.log.prewrite().await {
                    Ok(true) => began.elapsed() * (SHARE - 1),
                    Ok(false) => SEGMENT_POLL,
                    // The next writer gets the same error and reports it.
                    Err(_) => return,
                }
            };
            tokio::time::sleep(pause).await;
        }
    }
}
