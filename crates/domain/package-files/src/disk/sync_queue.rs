//! Syncs many files at the same time, so that they share the file system's commits and the disk's flushes.
//!
//! `syncfs` would need only one call, but it also waits for everything that jobs have written to the same disk.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::disk::fsx;
use crate::package::error::StoreError;

/// The number of syncs in flight.
const THREADS: usize = 16;
/// The queue is flushed at this many paths or bytes, because the kernel forgets the write error of a file that it evicts.
const MAX_PATHS: usize = 1024;
const MAX_BYTES: u64 = 16 << 20;

/// Files and directories that have been written, and are durable only after [`Self::flush`].
#[derive(Debug, Default)]
pub struct SyncQueue {
    paths: Vec<PathBuf>,
    bytes: u64,
}

impl SyncQueue {
    /// Adds a file of `size` bytes, and flushes the queue if that fills it.
    pub fn push(&mut self, path: PathBuf, size: u64) -> Result<(), StoreError> {
        self.paths.push(path);
        self.bytes += size;
        if self.paths.len() >= MAX_PATHS || self.bytes >= MAX_BYTES { self.flush() } else { Ok(()) }
    }

    /// Adds `dir` and every directory below it.
    pub(crate) fn push_directories(&mut self, dir: &Path) -> Result<(), StoreError> {
        fsx::for_each_subdir(dir, |below| self.push_directories(below))?;
        self.push(dir.to_owned(), 0)
    }

    /// Makes everything in the queue durable. After an error, it is unknown which of the files are.
    pub fn flush(&mut self) -> Result<(), StoreError> {
        let Self { paths, .. } = std::mem::take(self);
        let next = AtomicUsize::new(0);
        let sync_remaining = || {
            while let Some(path) = paths.get(next.fetch_add(1, Ordering::Relaxed)) {
                fsx::sync(path)?;
            }
            Ok(())
        };
        thread::scope(|scope| {
            // If a thread cannot be started, the others do its share.
            let spawn = |_| thread::Builder::new().spawn_scoped(scope, sync_remaining).ok();
            let threads: Vec<_> = (1..paths.len().min(THREADS)).filter_map(spawn).collect();
            sync_remaining()?;
            let mut results = threads.into_iter().map(|thread| thread.join());
            results.try_for_each(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Syncing a path that does not exist fails, which shows when it happens.
    #[test]
    fn a_path_is_synced_when_the_queue_is_flushed_or_full() {
        let dir = tempfile::tempdir().unwrap();
        let (absent, mut queue) = (dir.path().join("absent"), SyncQueue::default());
        for position in [0, THREADS, 2 * THREADS] {
            for index in 0..=2 * THREADS {
                queue
                    .push(if index == position { absent.clone() } else { dir.path().to_owned() }, 1)
                    .unwrap();
            }
            assert!(queue.flush().unwrap_err().to_string().contains("absent"), "at {position}");
        }
        (1..MAX_PATHS).for_each(|_| queue.push(absent.clone(), 1).unwrap());
        assert!(queue.push(absent.clone(), 1).is_err(), "the queue is full of paths");
        assert!(queue.push(absent, MAX_BYTES).is_err(), "the queue is full of bytes");
        queue.flush().unwrap();
    }
}
