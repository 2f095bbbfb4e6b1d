//! Coordinates graceful shutdown: it cancels one shared token, waits a bounded time, and logs the tasks still running.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// How long a stopping process waits for its tasks before it logs the remaining ones and exits.
pub const GRACE: Duration = Duration::from_secs(10);
/// Time after the grace period at which the process is forced to exit.
const FORCED_EXIT_DELAY: Duration = Duration::from_secs(2);

/// Starts and observes the shutdown of the process. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct Shutdown {
    token: CancellationToken,
    running: Arc<Running>,
}

#[derive(Debug, Default)]
struct Running {
    names: Mutex<BTreeMap<u64, &'static str>>,
    next: AtomicU64,
    changed: Notify,
    is_restart: AtomicBool,
}

/// Held by a task that must finish before the process exits.
#[derive(Debug)]
pub struct TaskGuard {
    id: u64,
    running: Arc<Running>,
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.running.names.lock().remove(&self.id);
        self.running.changed.notify_waiters();
    }
}

impl Shutdown {
    /// A shutdown that only [`Shutdown::begin`] starts.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a shutdown that SIGTERM or SIGINT starts, or SIGUSR2 for a restart. The process exits with code 1 on a
    /// further SIGTERM or SIGINT, or if it is still running 2 seconds after `grace` has passed.
    pub fn on_signals(grace: Duration) -> std::io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        let shutdown = Self::default();
        let mut term = signal(SignalKind::terminate())?;
        let mut int = signal(SignalKind::interrupt())?;
        let mut restart = signal(SignalKind::user_defined2())?;
        let begun = shutdown.clone();
        tokio::spawn(async move {
            let name = tokio::select! {
                _ = term.recv() => "SIGTERM",
                _ = int.recv() => "SIGINT",
                _ = restart.recv() => "SIGUSR2",
            };
            tracing::info!(signal = name, "received a signal; stopping");
            if name == "SIGUSR2" {
                begun.begin_restart()
            } else {
                begun.begin()
            }
            // Use a separate thread, because a blocked runtime may be what delays the shutdown.
            std::thread::spawn(move || {
                std::thread::sleep(grace + FORCED_EXIT_DELAY);
                tracing::warn!(
                    grace_s = grace.as_secs_f64(),
                    "shutdown exceeded its grace period; exiting immediately"
                );
                std::process::exit(1);
            });
            tokio::select! { _ = term.recv() => (), _ = int.recv() => () }
            tracing::warn!("received a second signal; exiting immediately");
            std::process::exit(1);
        });
        Ok(shutdown)
    }

    /// Starts the shutdown by cancelling the token.
    pub fn begin(&self) {
        self.token.cancel();
    }

    /// Starts a shutdown after which the process is started again at once.
    pub fn begin_restart(&self) {
        self.running.is_restart.store(true, Ordering::SeqCst);
        self.begin();
    }

    /// True after [`Self::begin_restart`].
    pub fn is_restart(&self) -> bool {
        self.running.is_restart.load(Ordering::SeqCst)
    }

    /// The token that tasks select on.
    pub fn token(&self) -> CancellationToken {
        self.token.clone()
    }

    /// Waits until the shutdown has started.
    pub async fn begun(&self) {
        self.token.cancelled().await;
    }

    /// Registers a task by name; the process waits for the guard to drop.
    pub fn guard(&self, name: &'static str) -> TaskGuard {
        let id = self.running.next.fetch_add(1, Ordering::Relaxed);
        self.running.names.lock().insert(id, name);
        TaskGuard { id, running: self.running.clone() }
    }

    /// Runs `task` with a guard held.
    pub fn spawn<F>(&self, name: &'static str, task: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let guard = self.guard(name);
        tokio::spawn(async move {
            let out = task.await;
            drop(guard);
            out
        })
    }

    /// Starts the shutdown and waits at most `grace` for all guards. Logs and returns the tasks that are still running.
    pub async fn finish(&self, grace: Duration) -> Vec<&'static str> {
        self.begin();
        let _ = tokio::time::timeout(grace, self.all_done()).await;
        let late: Vec<_> = self.running.names.lock().values().copied().collect();
        if !late.is_empty() {
            tracing::warn!(
                late = late.join(", "),
                grace_s = grace.as_secs_f64(),
                "timed out waiting for tasks to stop"
            );
        }
        late
    }

    async fn all_done(&self) {
        loop {
            let changed = self.running.changed.notified();
            tokio::pin!(changed);
            // Register before checking, so that a guard dropped in between is not missed.
            changed.as_mut().enable();
            if self.running.names.lock().is_empty() {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn finish_names_who_is_late_and_waits_for_the_rest() {
        let shutdown = Shutdown::new();
        let token = shutdown.token();
        shutdown.spawn("polite", async move { token.cancelled().await });
        shutdown.spawn("stubborn", std::future::pending::<()>());
        assert_eq!(shutdown.finish(Duration::from_secs(1)).await, vec!["stubborn"]);
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_running_ends_at_once() {
        let shutdown = Shutdown::new();
        let start = tokio::time::Instant::now();
        assert!(shutdown.finish(Duration::from_secs(60)).await.is_empty());
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
