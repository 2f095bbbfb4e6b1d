//! Replaces a replica's threads with tokio tasks, which the simulator schedules deterministically.
//! Blocking disk work first sleeps for a random latency, and then runs instantly.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use consensus::{BoxFuture, Workers};

use super::rng::SimRng;

/// The latency range of a disk. Clones share it, so that a fault can slow a running replica.
#[derive(Debug, Clone)]
pub(crate) struct DiskLatency {
    min_us: Arc<AtomicU64>,
    max_us: Arc<AtomicU64>,
}

impl DiskLatency {
    pub(crate) fn new((min, max): (Duration, Duration)) -> Self {
        let disk_latency = Self { min_us: Arc::default(), max_us: Arc::default() };
        disk_latency.set((min, max));
        disk_latency
    }

    pub(crate) fn min(&self) -> Duration {
        Duration::from_micros(self.min_us.load(Ordering::Relaxed))
    }

    pub(crate) fn set(&self, (min, max): (Duration, Duration)) {
        self.min_us.store(min.as_micros() as u64, Ordering::Relaxed);
        self.max_us.store(max.as_micros() as u64, Ordering::Relaxed);
    }
}

/// Implements `Workers`, the trait through which a replica starts threads and waits for its disk.
#[derive(Debug, Clone)]
pub(crate) struct SimWorkers {
    pub disk_latency: DiskLatency,
    pub rng: SimRng,
}

impl SimWorkers {
    fn draw_latency(&self) -> Duration {
        let (min, max) = (&self.disk_latency.min_us, &self.disk_latency.max_us);
        let (min, max) = (min.load(Ordering::Relaxed), max.load(Ordering::Relaxed));
        Duration::from_micros(self.rng.within(min, max.max(min)))
    }
}

impl Workers for SimWorkers {
    fn dedicated(&self, _: &str, work: BoxFuture<'static, ()>) -> io::Result<()> {
        tokio::spawn(work);
        Ok(())
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        let latency = self.draw_latency();
        tokio::spawn(async move {
            tokio::time::sleep(latency).await;
            work();
        });
    }

    fn disk_time(&self) -> Option<BoxFuture<'static, ()>> {
        Some(Box::pin(tokio::time::sleep(self.draw_latency())))
    }
}
