//! Runs lists and long polls on one thread of their own.
//!
//! A small replica drives Raft on a single thread, where parsing thousands of records would delay heartbeats.

use std::io;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

/// A thread with a runtime. Dropping the worker ends the thread.
pub(super) struct Worker {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl Worker {
    pub(super) async fn start() -> io::Result<Self> {
        let (started, runtime) = oneshot::channel();
        let (stop, stopped) = oneshot::channel();
        // The runtime is built on its thread, because it must not be dropped inside another runtime.
        let run = move || match Builder::new_current_thread().enable_time().build() {
            Ok(runtime) => {
                let _ = started.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopped);
            }
            Err(error) => drop(started.send(Err(error))),
        };
        std::thread::Builder::new().name("status".to_owned()).spawn(run)?;
        Ok(Self { runtime: runtime.await.map_err(io::Error::other)??, _stop: stop })
    }

    /// Runs `work` on the thread. Dropping the returned future, as when a client disconnects, cancels it.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> impl Future<Output = Result<T, JoinError>> {
        AbortOnDropHandle::new(self.runtime.spawn(work))
    }
}
