//! Sends more writes than the cluster can commit, while the liveness phase lasts.
//!
//! The liveness probe on the other client host must still be served, and so must some of the flood. The flood's writes are
//! in the history, so the checkers also find a rejected write that was applied.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use etcd_api::status::TOO_MANY_REQUESTS;
use futures_util::future::join_all;
use kv_client::{EtcdOptions, Kv};
use kv_types::PutRequest;

use super::net;
use super::rng::SimRng;
use crate::history::{Clock, Recorder, RecordingKv};

/// A flooded replica's limit on its commands in flight. It makes a batch of 8, so that few writers exceed the capacity.
pub(super) const MAX_COMMANDS: usize = 128;
const WRITERS_PER_REPLICA: u64 = 80;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The state of the flood, which the simulator and the flooding host share.
#[derive(Default)]
pub(super) struct Flood {
    /// The writers' timeout, while they write.
    timeout: Cell<Option<Duration>>,
    applied: Cell<u64>,
    rejected: Cell<u64>,
}

impl Flood {
    pub(super) fn start(&self, timeout: Duration) {
        self.timeout.set(Some(timeout));
    }

    pub(super) fn stop(&self) {
        self.timeout.set(None);
    }

    pub(super) fn applied(&self) -> u64 {
        self.applied.get()
    }

    pub(super) fn rejected(&self) -> u64 {
        self.rejected.get()
    }

    /// Waits for the start, and writes to every replica until the stop. The writers' ids begin at `first_id`.
    pub(super) async fn run(
        &self,
        replicas: &[String],
        rng: SimRng,
        recorder: &Recorder,
        clock: Clock,
        first_id: u64,
    ) {
        let call_timeout = loop {
            match self.timeout.get() {
                Some(timeout) => break timeout,
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        let mut writers = Vec::new();
        for replica in replicas {
            let options = EtcdOptions { call_timeout, ..EtcdOptions::default() };
            let client = net::client(std::slice::from_ref(replica), options, Arc::new(rng.fork(replica)));
            let client: Arc<dyn Kv> = Arc::new(client.expect("host names are valid endpoints"));
            for _ in 0..WRITERS_PER_REPLICA {
                let id = first_id + writers.len() as u64;
                writers.push(self.write(RecordingKv::new(client.clone(), recorder.clone(), clock, id), id));
            }
        }
        join_all(writers).await;
    }

    async fn write(&self, kv: impl Kv, id: u64) {
        for number in (0u64..).take_while(|_| self.timeout.get().is_some()) {
            let (key, value) = (format!("/flood/{id}"), number.to_string());
            match kv.put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }).await {
                Ok(_) => self.applied.update(|count| count + 1),
                Err(error) if error.to_string().contains(TOO_MANY_REQUESTS) => {
                    self.rejected.update(|count| count + 1)
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}
