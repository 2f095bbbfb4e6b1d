//! Defines the [`Workers`] seam for blocking or long-running work. A simulator runs such work as tasks that take
//! simulated time.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::net::BoxFuture;

/// Runs work that would block the async runtime's threads.
pub trait Workers: Send + Sync + 'static {
    /// Runs `work` to completion on a dedicated thread, where it may block on disk I/O.
    fn dedicated(&self, name: &str, work: BoxFuture<'static, ()>) -> io::Result<()>;

    /// Runs `work` on a thread of a pool. [`blocking`] waits for its result.
    fn blocking(&self, work: Box<dyn FnOnce() + Send>);

    /// Returns the simulated latency of one disk operation. `None` for a real disk, where the call itself blocks.
    fn disk_time(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Calls `work` after every `interval` until it returns false. `work` must not block. By default it runs as a task;
    /// [`Threads`] gives it a thread, so that a busy runtime does not delay it.
    fn periodic(
        &self,
        _name: &str,
        interval: Duration,
        mut work: Box<dyn FnMut() -> bool + Send>,
    ) -> io::Result<()> {
        tokio::spawn(async move {
            tokio::time::sleep(interval).await;
            while work() {
                tokio::time::sleep(interval).await;
            }
        });
        Ok(())
    }
}

/// Runs `work` off the async runtime's threads and returns its result. Fails only if `work` panicked.
pub async fn blocking<T, F>(workers: &dyn Workers, work: F) -> io::Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    let (tx, done) = oneshot::channel();
    // Sending fails only if the caller has stopped waiting.
    workers.blocking(Box::new(move || drop(tx.send(work()))));
    done.await.map_err(|_| io::Error::other("a blocking task panicked or was cancelled"))
}

/// A thread for long background work. It starts on first use and is then kept, because each thread that
/// exits leaves partly used pages in the allocator, which would make the replica's memory grow.
pub(crate) struct WorkerThread {
    workers: Arc<dyn Workers>,
    name: &'static str,
    queue: Mutex<Option<UnboundedSender<BoxFuture<'static, ()>>>>,
}

impl WorkerThread {
    pub(crate) fn new(workers: Arc<dyn Workers>, name: &'static str) -> Self {
        Self { workers, name, queue: Mutex::new(None) }
    }

    /// Runs `work` after all work submitted earlier. Fails only if `work` panicked or the thread failed to start.
    pub(crate) async fn run<T, F>(&self, work: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (tx, done) = oneshot::channel();
        let disk_time = self.workers.disk_time();
        let work = async move {
            if let Some(disk_time) = disk_time {
                disk_time.await;
            }
            // The thread survives a panic. Unwinding still drops everything that `work` held.
            if let Ok(done) = catch_unwind(AssertUnwindSafe(work)) {
                drop(tx.send(done));
            }
        };
        self.submit(Box::pin(work))?;
        done.await.map_err(|_| io::Error::other("a background task panicked"))
    }

    fn submit(&self, work: BoxFuture<'static, ()>) -> io::Result<()> {
        let mut queue = self.queue.lock();
        if let Some(open) = &*queue {
            return open.send(work).map_err(|_| io::Error::other("the background thread has exited"));
        }
        let (open, mut submitted) = unbounded_channel::<BoxFuture<'static, ()>>();
        let thread = async move {
            while let Some(work) = submitted.recv().await {
                work.await;
            }
        };
        self.workers.dedicated(self.name, Box::pin(thread))?;
        // The thread that was just started holds the receiver.
        let _ = open.send(work);
        *queue = Some(open);
        Ok(())
    }
}

/// The [`Workers`] implementation on operating system threads.
#[derive(Debug, Clone, Copy, Default)]
pub struct Threads;

impl Workers for Threads {
    fn dedicated(&self, name: &str, work: BoxFuture<'static, ()>) -> io::Result<()> {
        let thread = std::thread::Builder::new().name(name.into());
        thread.spawn(move || drive(work)).map(drop)
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        drop(tokio::task::spawn_blocking(work));
    }

    fn periodic(
        &self,
        name: &str,
        interval: Duration,
        mut work: Box<dyn FnMut() -> bool + Send>,
    ) -> io::Result<()> {
        let repeat = move || {
            std::thread::sleep(interval);
            while work() {
                std::thread::sleep(interval);
            }
        };
        std::thread::Builder::new().name(name.into()).spawn(repeat).map(drop)
    }
}

/// Wakes a parked thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.unpark();
    }
}

/// Polls a future to completion on this thread, and parks the thread while the future is pending.
fn drive(work: BoxFuture<'static, ()>) {
    let mut work = pin!(work);
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut context = Context::from_waker(&waker);
    while work.as_mut().poll(&mut context).is_pending() {
        std::thread::park();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_thread_of_its_own_waits_and_goes_on() {
        let (ask, asked) = oneshot::channel::<u32>();
        let (answer, answered) = oneshot::channel();
        let work = async move {
            let name = std::thread::current().name().map(str::to_owned);
            let _ = answer.send((name, asked.await));
        };
        Threads.dedicated("mine", Box::pin(work)).unwrap();
        tokio::task::yield_now().await;
        ask.send(7).unwrap();
        let (name, asked) = answered.await.unwrap();
        assert_eq!((name.as_deref(), asked), (Some("mine"), Ok(7)));
    }

    #[tokio::test]
    async fn work_that_can_wait_stays_on_one_thread_even_if_some_panics() {
        let thread = || std::thread::current().id();
        let worker = WorkerThread::new(Arc::new(Threads), "worker");
        let first = worker.run(thread).await.unwrap();
        assert_eq!(worker.run(thread).await.unwrap(), first);
        assert!(worker.run(|| panic!("on purpose")).await.is_err());
        assert_eq!(worker.run(thread).await.unwrap(), first);
    }

    #[tokio::test]
    async fn work_that_panics_is_an_error_to_whoever_waits() {
        assert_eq!(blocking(&Threads, || 7).await.unwrap(), 7);
        let panicked = blocking(&Threads, || panic!("on purpose")).await;
        assert!(panicked.is_err());
    }
}
