//! Defines the [`Workers`] seam for blocking or long-running work. A simulator runs such work as tasks that take
//! simulated time.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread::Thread;

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::net::BoxFuture;

/// How a thread of its own competes with the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// As they do.
    Normal,
    /// It gives way to everything else.
    Low,
}

/// Where work goes that would hold up the threads which serve others.
pub trait Workers: Send + Sync + 'static {
    /// Drives `work` to its end on a thread of its own; it may block for the disk between its waits.
    fn dedicated(&self, name: &str, priority: Priority, work: BoxFuture<'static, ()>) -> io::Result<()>;

    /// Runs `work` on a thread of a pool. [`blocking`] waits for its result.
    fn blocking(&self, work: Box<dyn FnOnce() + Send>);

    /// What a step of disk work takes beyond its call: nothing on a real disk, whose calls take the time.
    fn disk_time(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }
}

/// Runs `work` off the threads that serve others. An error only if it panicked.
pub async fn blocking<T, F>(workers: &dyn Workers, work: F) -> io::Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    let (tx, done) = oneshot::channel();
    // Whoever stopped waiting needs no result.
    workers.blocking(Box::new(move || drop(tx.send(work()))));
    done.await.map_err(|_| io::Error::other("work that blocks did not end"))
}

/// One thread that gives way to everything else, for what takes long and can wait. It starts with its first work and
/// stays: each thread that ends leaves half-used pages with the allocator, and a replica would grow by them.
pub(crate) struct LowPriority {
    workers: Arc<dyn Workers>,
    name: &'static str,
    queue: Mutex<Option<UnboundedSender<BoxFuture<'static, ()>>>>,
}

impl LowPriority {
    pub(crate) fn new(workers: Arc<dyn Workers>, name: &'static str) -> Self {
        Self { workers, name, queue: Mutex::new(None) }
    }

    /// Runs `work` after what was given before. An error only if it panicked, or no thread could be started.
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
            // The thread outlives work that panics. What that held is dropped, as if the thread had ended with it.
            if let Ok(done) = catch_unwind(AssertUnwindSafe(work)) {
                drop(tx.send(done));
            }
        };
        self.give(Box::pin(work))?;
        done.await.map_err(|_| io::Error::other("it panicked"))
    }

    fn give(&self, work: BoxFuture<'static, ()>) -> io::Result<()> {
        let mut queue = self.queue.lock();
        if let Some(open) = &*queue {
            return open.send(work).map_err(|_| io::Error::other("its thread has ended"));
        }
        let (open, mut given) = unbounded_channel::<BoxFuture<'static, ()>>();
        let thread = async move {
            while let Some(work) = given.recv().await {
                work.await;
            }
        };
        self.workers.dedicated(self.name, Priority::Low, Box::pin(thread))?;
        // Whoever is started now takes it.
        let _ = open.send(work);
        *queue = Some(open);
        Ok(())
    }
}

/// Real threads.
#[derive(Debug, Clone, Copy, Default)]
pub struct Threads;

impl Workers for Threads {
    fn dedicated(&self, name: &str, priority: Priority, work: BoxFuture<'static, ()>) -> io::Result<()> {
        let thread = std::thread::Builder::new().name(name.into());
        thread.spawn(move || {
            if priority == Priority::Low {
                // On Linux priorities are per thread. Without the right to change it the work is done all the same.
                let _ = rustix::process::setpriority_process(None, 19);
            }
            drive(work);
        })?;
        Ok(())
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        drop(tokio::task::spawn_blocking(work));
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

/// Polls a future on this thread until it ends, parked while it waits.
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
        Threads.dedicated("mine", Priority::Low, Box::pin(work)).unwrap();
        tokio::task::yield_now().await;
        ask.send(7).unwrap();
        let (name, asked) = answered.await.unwrap();
        assert_eq!((name.as_deref(), asked), (Some("mine"), Ok(7)));
    }

    #[tokio::test]
    async fn work_that_can_wait_stays_on_one_thread_even_if_some_panics() {
        let thread = || std::thread::current().id();
        let low = LowPriority::new(Arc::new(Threads), "low");
        let first = low.run(thread).await.unwrap();
        assert_eq!(low.run(thread).await.unwrap(), first);
        assert!(low.run(|| panic!("on purpose")).await.is_err());
        assert_eq!(low.run(thread).await.unwrap(), first);
    }

    #[tokio::test]
    async fn work_that_panics_is_an_error_to_whoever_waits() {
        assert_eq!(blocking(&Threads, || 7).await.unwrap(), 7);
        let panicked = blocking(&Threads, || panic!("on purpose")).await;
        assert!(panicked.is_err());
    }
}
