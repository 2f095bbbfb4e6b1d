//! Tells waiting requests that a directory has changed, with one inotify instance for the whole node.
//!
//! Each watch fires once, so a job that writes without a waiting reader causes no events.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::inotify::{self, CreateFlags, Reader, WatchFlags};
use rustix::io::Errno;
use server_runtime::Shutdown;
use tokio::net::unix::pipe;
use tokio::sync::broadcast;

/// The events that a waiter may lag behind. Beyond that, it assumes a change.
const BACKLOG: usize = 256;
/// The watch descriptor with which the kernel reports that it has dropped events.
const OVERFLOW: i32 = -1;

/// Watches directories. Clones share the instance.
#[derive(Debug, Clone)]
pub(crate) struct DirChanges {
    /// `None` if the host has denied one.
    inotify: Option<Arc<OwnedFd>>,
    /// The descriptors of the watches that have fired.
    fired: broadcast::Sender<i32>,
}

/// The next change of one directory.
pub(crate) struct DirChange {
    watch: i32,
    fired: broadcast::Receiver<i32>,
}

impl DirChanges {
    /// Creates the instance, and reads its events until the shutdown.
    pub(crate) fn start(shutdown: &Shutdown) -> Self {
        let fired = broadcast::Sender::new(BACKLOG);
        let start = || -> io::Result<OwnedFd> {
            let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
            // Only its readiness is used, so it can stand in for a pipe.
            let events = pipe::Receiver::from_owned_fd_unchecked(inotify.try_clone()?)?;
            tokio::spawn(shutdown.token().run_until_cancelled_owned(forward(events, fired.clone())));
            Ok(inotify)
        };
        let inotify = start().inspect_err(|error| {
            tracing::info!(%error, "failed to create an inotify instance; polling the output of followed jobs");
        });
        Self { inotify: inotify.ok().map(Arc::new), fired }
    }

    /// Watches for a new or written file in `dir` or, while that is missing, in its nearest ancestor. Returns `None` if the
    /// host denies the watch. Reads the disk.
    pub(crate) fn watch(&self, dir: &Path) -> Option<DirChange> {
        let (inotify, fired) = (self.inotify.as_deref()?, self.fired.subscribe());
        let flags = WatchFlags::CREATE | WatchFlags::MODIFY | WatchFlags::MOVED_TO | WatchFlags::ONESHOT;
        let mut missing: Option<&Path> = None;
        for path in dir.ancestors() {
            match inotify::add_watch(inotify, path, flags) {
                Err(Errno::NOENT) => missing = Some(path),
                // It was created before its parent was watched.
                Ok(_) if missing.is_some_and(Path::exists) => return self.watch(dir),
                added => return added.ok().map(|watch| DirChange { watch, fired }),
            }
        }
        None
    }
}

impl DirChange {
    /// Returns when the directory has changed since the watch began, or may have.
    pub(crate) async fn happened(mut self) {
        while self.fired.recv().await.is_ok_and(|watch| watch != self.watch && watch != OVERFLOW) {}
    }
}

async fn forward(events: pipe::Receiver, fired: broadcast::Sender<i32>) {
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut reader = Reader::new(&events, &mut buffer);
    while events.readable().await.is_ok() {
        match events.try_io(|| Ok(reader.next()?.wd())) {
            // A send fails if no request waits any more.
            Ok(watch) => drop(fired.send(watch)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => {
                return tracing::warn!(%error, "failed to read inotify events; followed output is delayed");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_watch_fires_for_its_own_directory_even_before_that_exists() {
        let (scratch, changes) = (tempfile::tempdir().unwrap(), DirChanges::start(&Shutdown::new()));
        let (dir, other) = (scratch.path().join("job/1"), scratch.path().join("other"));
        fs::create_dir(&other).unwrap();
        let (created, silent) = (changes.watch(&dir).unwrap(), changes.watch(&other).unwrap());
        fs::create_dir_all(&dir).unwrap();
        created.happened().await;
        let written = changes.watch(&dir).unwrap();
        fs::write(dir.join("stdout"), "line").unwrap();
        written.happened().await;
        assert!(silent.happened().now_or_never().is_none());
    }
}
