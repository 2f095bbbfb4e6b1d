//! Simulates slow disks: a seccomp filter holds each sync (fsync or fdatasync) until this process lets it continue.

use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use crate::bench::seccomp::Listener;

/// Controls the sync delay of all processes that one thread starts. Their syncs fail once this value is dropped.
pub(crate) struct SlowDisks(Arc<OnceLock<Duration>>);

impl SlowDisks {
    /// Installs the filter on the calling thread for the rest of that thread's life. Call it at most once per thread.
    pub(crate) fn install() -> anyhow::Result<Self> {
        let listener = Listener::install([libc::SYS_fsync, libc::SYS_fdatasync], 0)?;
        let disks = Self(Arc::default());
        let delay = Arc::downgrade(&disks.0);
        thread::spawn(move || hold_syncs(&listener, &delay));
        Ok(disks)
    }

    /// From now on, every sync takes this much longer. Only the first call has an effect.
    pub(crate) fn slow_down(&self, delay: Duration) {
        self.0.get_or_init(|| delay);
    }
}

/// Receives each sync from the kernel, until [`SlowDisks`] is dropped. A second thread releases the sync after the delay.
fn hold_syncs(listener: &Listener, delay: &Weak<OnceLock<Duration>>) {
    thread::scope(|scope| {
        let (sender, held) = mpsc::channel::<(Instant, u64)>();
        scope.spawn(move || {
            for (release_at, id) in held {
                sleep(release_at.saturating_duration_since(Instant::now()));
                listener.release(id);
            }
        });
        while let Some(delay) = delay.upgrade() {
            if let Some(sync) = listener.receive() {
                let _ = sender.send((Instant::now() + delay.get().copied().unwrap_or_default(), sync.id));
            }
        }
    });
}
