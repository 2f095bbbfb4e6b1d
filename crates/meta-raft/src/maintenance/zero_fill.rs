//! Zero-fills the log's current segment while the disk is idle.
//!
//! A sync is cheap only for blocks that have been written before. Without this task, the batch that reaches the
//! first unwritten block does the filling: one write in every 256 KiB of records takes several times as long, and
//! delays other replicas on the same disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::adapter::log_store::{FlushTimes, LogStore};

/// Of the disk's time it takes one part in so many.
const SHARE: u32 = 2;
/// Between two looks whether somebody still writes, at first
const BUSY: Duration = Duration::from_millis(10);
/// and after some seconds in which somebody always did. Not sooner: a replica that has just found its cluster has little time
/// before its first clients come.
const ALWAYS_BUSY: Duration = Duration::from_millis(100);
/// So much longer is the pause after each look that found somebody.
const STEP: Duration = Duration::from_millis(1);
/// Between two looks whether there is a new file.
const LOOK: Duration = Duration::from_secs(1);

/// The task that zero-fills the current log segment ahead of the writer.
pub(crate) struct ZeroFiller {
    pub(crate) log: LogStore,
    pub(crate) times: Arc<FlushTimes>,
}

impl ZeroFiller {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        let (mut syncs, mut busy) = (0, BUSY);
        loop {
            let before = std::mem::replace(&mut syncs, self.times.count.load(Ordering::Relaxed));
            let began = Instant::now();
            let pause = if before != syncs {
                let next = (busy + STEP).min(ALWAYS_BUSY);
                std::mem::replace(&mut busy, next)
            } else {
                busy = BUSY;
                match self.log.prewrite().await {
                    Ok(true) => began.elapsed() * (SHARE - 1),
                    Ok(false) => LOOK,
                    // Whoever writes next is told.
                    Err(_) => return,
                }
            };
            tokio::time::sleep(pause).await;
        }
    }
}
