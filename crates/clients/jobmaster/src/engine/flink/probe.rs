//! Checks whether the Flink cluster responds, for `GET /reconcilers`. An idle node polls too rarely to know.

use std::time::Duration;

use client_runtime::now_ms;
use client_runtime::reconciler::Round;
use records::health::FLINK_PROBE;
use server_runtime::Rounds;
use tokio::time::timeout;

use super::Flink;

/// How long Flink may take to respond. A dispatcher waits 2 seconds for this node.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a result is reused, in milliseconds, so that status requests cannot overload Flink.
const REUSE_MS: u64 = 2000;

impl Flink {
    /// Requests the job list, and records the result as a round of [`FLINK_PROBE`].
    pub(crate) async fn probe(&self, rounds: &Rounds) {
        let last_run =
            rounds.all().into_iter().find(|row| row.name == FLINK_PROBE).and_then(|row| row.last_run);
        if last_run.is_some_and(|at| now_ms().abs_diff(at) < REUSE_MS) {
            return;
        }
        let round = Round::begin();
        let error = match timeout(PROBE_TIMEOUT, self.cluster.job_states()).await {
            Ok(jobs) => jobs.err().map(|error| error.to_string()),
            Err(_) => Some(format!("no response within {PROBE_TIMEOUT:?}")),
        };
        round.finish(&rounds.of(FLINK_PROBE), error.as_deref());
    }
}
