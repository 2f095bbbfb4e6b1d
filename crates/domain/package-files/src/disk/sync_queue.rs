//! Syncs many files at the same time, so that they share the file system's commits and the disk's flushes.
//!
//! `syncfs` would need only one call, but it also waits for everything that jobs have written to the same disk.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::disk::fsx;
use crate::package::error::StoreError;

/// The number of syncs in flight.
const THREADS: usize = 16;
/// The most files that a queue keeps open.
pub(crate) const MAX_QUEUED: usize = 64;

/// Files and directories that have been written, and are durable only after [`Self::flush`]. They stay open, because a
/// write error can be lost when its descriptor is closed.
#[derive(Debug, Default)]
pub struct SyncQueue(Vec<(File, PathBuf)>);

impl SyncQueue {
    /// Adds a file, and flushes the queue if that fills it. `path` names the file in an error.
    pub fn push(&mut self, file: File, path: PathBuf) -> Result<(), StoreError> {
        self.0.push((file, path));
        if self.0.len() >= MAX_QUEUED { self.flush() } else { Ok(()) }
    }

    /// Adds a directory.
    pub(crate) fn push_directory(&mut self, dir: &Path) -> Result<(), StoreError> {
        self.push(File::open(dir).map_err(fsx::context("sync", dir))?, dir.to_owned())
    }

    /// Adds `dir` and every directory below it.
    pub(crate) fn push_directories(&mut self, dir: &Path) -> Result<(), StoreError> {
        fsx::for_each_subdir(dir, |below| self.push_directories(below))?;
        self.push_directory(dir)
    }

    /// Makes everything in the queue durable. After an error, it is unknown which of the files are.
    pub fn flush(&mut self) -> Result<(), StoreError> {
        let (files, next) = (std::mem::take(&mut self.0), AtomicUsize::new(0));
        let sync_remaining = || {
            while let Some((file, path)) = files.get(next.fetch_add(1, Ordering::Relaxed)) {
                file.sync_all().map_err(fsx::context("sync", path))?;
            }
            Ok(())
        };
        thread::scope(|scope| {
            // If a thread cannot be started, the others do its share.
            let spawn = |_| thread::Builder::new().spawn_scoped(scope, sync_remaining).ok();
            let threads: Vec<_> = (1..files.len().min(THREADS)).filter_map(spawn).collect();
            sync_remaining()?;
            let mut results = threads.into_iter().map(|thread| thread.join());
            results.try_for_each(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;

    use super::*;

    /// A pipe cannot be synced, which shows when that is tried.
    fn push_pipe(queue: &mut SyncQueue) -> Result<(), StoreError> {
        queue.push(OwnedFd::from(std::io::pipe().unwrap().0).into(), "pipe".into())
    }

    #[test]
    fn a_file_is_synced_when_the_queue_is_flushed_or_full() {
        let (dir, mut queue) = (tempfile::tempdir().unwrap(), SyncQueue::default());
        for position in [0, THREADS, 2 * THREADS] {
            (0..position).for_each(|_| queue.push_directory(dir.path()).unwrap());
            push_pipe(&mut queue).unwrap();
            queue.push_directory(dir.path()).unwrap();
            assert!(queue.flush().unwrap_err().to_string().starts_with("cannot sync pipe"), "at {position}");
        }
        (1..MAX_QUEUED).for_each(|_| push_pipe(&mut queue).unwrap());
        assert!(push_pipe(&mut queue).is_err(), "the queue is full");
        queue.flush().unwrap();
    }
}
