//! Provides what the workload's clients need: connections, seeded randomness, the current stage and counters.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kv_client::Kv;
use kv_types::Revision;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;

use crate::history::{Clock, Recorder, RecordingKv};

/// The phase of one simulation. It only advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The fault phase: all clients are active, and the processes of the job layer (the simulated scheduler) crash.
    Faults,
    /// The recovery phase: store clients continue, while the job layer stops crashing and finishes its work.
    Recovery,
    /// All clients stop at once. Operations in flight keep an unknown outcome.
    Over,
}

/// Connects the client with the given id to the store. A simulation chooses the client's replicas here.
pub type Connect = Arc<dyn Fn(u64) -> Arc<dyn Kv> + Send + Sync>;

/// Named event counters. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Counters(Arc<Mutex<BTreeMap<&'static str, u64>>>);

impl Counters {
    /// Increments a counter.
    pub fn count(&self, name: &'static str) {
        *self.0.lock().entry(name).or_default() += 1;
    }

    /// Returns all counters.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().clone()
    }

    /// Returns one counter, or 0 if its event never happened.
    pub fn get(&self, name: &str) -> u64 {
        self.0.lock().get(name).copied().unwrap_or(0)
    }
}

/// What all clients share.
#[derive(Clone)]
pub struct Env {
    connect: Connect,
    /// Collects the history.
    pub recorder: Recorder,
    /// Timestamps the history.
    pub clock: Clock,
    /// Counts the workload's events.
    pub counters: Counters,
    stage: watch::Receiver<Stage>,
    newest_revision: Arc<AtomicI64>,
    seed: u64,
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Env").field("seed", &self.seed).field("stage", &self.stage()).finish_non_exhaustive()
    }
}

impl Env {
    /// An environment for the workload of one seed.
    pub fn new(
        connect: Connect,
        recorder: Recorder,
        clock: Clock,
        stage: watch::Receiver<Stage>,
        seed: u64,
    ) -> Self {
        let counters = Counters::default();
        Self { connect, recorder, clock, counters, stage, newest_revision: Arc::default(), seed }
    }

    /// The stage now.
    pub fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    /// True during the fault phase.
    pub(crate) fn is_fault_phase(&self) -> bool {
        self.stage() == Stage::Faults
    }

    /// Waits for `stage` or a later one. Also returns if the sender of stages is dropped.
    pub async fn reached(&self, stage: Stage) {
        let _ = self.stage.clone().wait_for(|current| *current >= stage).await;
    }

    /// Runs `work` until it completes or the stage is [`Stage::Over`].
    pub(crate) async fn until_over(&self, work: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.reached(Stage::Over) => {}
            () = work => {}
        }
    }

    /// The highest revision that any client has observed.
    pub(crate) fn newest_revision(&self) -> Revision {
        self.newest_revision.load(Ordering::Relaxed).max(1)
    }

    /// Records that a client has observed `revision`.
    pub(crate) fn observe_revision(&self, revision: Revision) {
        self.newest_revision.fetch_max(revision, Ordering::Relaxed);
    }

    /// Returns an independent random stream for `stream_id`, so that one client's draws do not affect another's.
    pub(crate) fn rng_for(&self, stream_id: u64) -> WorkloadRng {
        // Decorrelate consecutive ids, with the constants of splitmix64.
        let mixed =
            (self.seed ^ stream_id.wrapping_mul(0x9e37_79b9_7f4a_7c15)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        WorkloadRng::new(mixed ^ (mixed >> 31))
    }

    /// Creates a client with its own connection and random stream.
    pub fn client(&self, id: u64) -> Client {
        Client { id, kv: Arc::new(self.recording_kv(id)), rng: self.rng_for(id), env: self.clone() }
    }

    /// Opens a connection to the store that records each call in the history, as client `id`.
    pub(crate) fn recording_kv(&self, id: u64) -> RecordingKv {
        RecordingKv::new((self.connect)(id), self.recorder.clone(), self.clock, id)
    }
}

/// A seeded random number generator.
#[derive(Debug)]
pub struct WorkloadRng(StdRng);

impl WorkloadRng {
    /// Creates the generator for a seed.
    pub fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    /// A random number in `0..bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: usize) -> usize {
        if bound == 0 { 0 } else { self.0.random_range(0..bound) }
    }

    /// True with probability `1 / n`.
    pub fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    /// A random element; `None` if the slice is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.below(items.len()))
    }

    /// A uniformly distributed duration in `min..=max`.
    pub fn between(&mut self, min: Duration, max: Duration) -> Duration {
        let span = max.saturating_sub(min).as_micros() as u64;
        min + Duration::from_micros(if span == 0 { 0 } else { self.0.random_range(0..=span) })
    }

    /// 128 random bits.
    pub fn bits(&mut self) -> u128 {
        self.0.random()
    }
}

/// A client's connection, randomness and shared environment.
pub struct Client {
    /// The client's id in the history.
    pub id: u64,
    /// The recording connection to the store.
    pub kv: Arc<RecordingKv>,
    /// The client's own random stream.
    pub rng: WorkloadRng,
    /// The state that all clients share.
    pub env: Env,
}

impl Client {
    /// Sleeps for a random time with the given mean.
    pub async fn pause(&mut self, mean: Duration) {
        let pause = self.rng.between(mean / 4, mean * 7 / 4);
        tokio::time::sleep(pause).await;
    }

    /// Sleeps for a random time in `min..=max`.
    pub async fn sleep(&mut self, min: Duration, max: Duration) {
        let pause = self.rng.between(min, max);
        tokio::time::sleep(pause).await;
    }

    /// Increments a counter of the [`Counters`].
    pub fn count(&self, name: &'static str) {
        self.env.counters.count(name);
    }
}
