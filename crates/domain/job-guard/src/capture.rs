//! Copies what an attempt's processes write to stdout and stderr into their logs, through the mask.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;

use super::logs::LogWriter;
use super::spec::AttemptDir;
use super::{Mask, NewMask, extras, sys};

/// The two threads that store an attempt's output.
pub(crate) struct Capture {
    threads: Vec<JoinHandle<()>>,
    /// Closing this pipe tells the threads that the attempt has no process left.
    running: OwnedFd,
}

impl Capture {
    /// Starts to read the pipes of stdout and stderr. `running` is an unused pipe. One thread calls `first` before it reads.
    pub(crate) fn start(
        dir: &AttemptDir,
        limit: u64,
        [stdout, stderr]: [OwnedFd; 2],
        running: (OwnedFd, OwnedFd),
        new_mask: NewMask,
        first: impl FnOnce() + Send + 'static,
    ) -> Self {
        // The mask of a large secret is costly to build, so one of the threads does it for both.
        let shared = Arc::new((LazyLock::new(move || new_mask(&extras::hidden())), running.0));
        let streams = [("stdout", stdout, None), ("stderr", stderr, Some(first))];
        let threads = streams.map(|(name, from, first)| {
            let (dir, shared) = (dir.clone(), Arc::clone(&shared));
            std::thread::spawn(move || {
                if let Some(first) = first {
                    first();
                }
                let (mask, running) = &*shared;
                copy(File::from(from), LogWriter::open(dir.path(), name, limit), mask, running.as_fd());
            })
        });
        Self { threads: threads.into(), running: running.1 }
    }

    /// Waits until all output is stored. Call it once the attempt has no process left. It has no time limit, because the
    /// node takes the output as complete when the guard exits.
    pub(crate) fn finish(self) {
        drop(self.running);
        for thread in self.threads {
            let _ = thread.join();
        }
    }
}

/// On a full disk the log drops the output, so that the program never blocks on a write.
fn copy(mut from: File, mut log: LogWriter, mask: &Mask, running: BorrowedFd<'_>) {
    let (mut buffer, mut pending) = (vec![0; 64 * 1024], Vec::new());
    loop {
        match sys::readable([from.as_fd(), running], true) {
            // A process outside the attempt may hold the pipe open, so read only what is in it now.
            [_, true] => {
                let rest = rustix::io::ioctl_fionread(&from).unwrap_or(0);
                let _ = from.take(rest).read_to_end(&mut pending);
                break;
            }
            [true, false] => match from.read(&mut buffer) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => break,
                Ok(n) => {
                    pending.extend_from_slice(&buffer[..n]);
                    log.write(&mask(&mut pending, false));
                }
            },
            [false, false] => {}
        }
    }
    log.write(&mask(&mut pending, true));
}
