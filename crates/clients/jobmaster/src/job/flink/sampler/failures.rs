//! Counts the failures of a job's tasks, by which its health shows a restart loop.

use std::time::Duration;

use flink_api::cluster::{Cluster, ClusterError};

use crate::job::flink::departures::Departures;
use crate::job::owner::Owner;
use records::record::Job;

/// Flink lists a failure for each region that it affects, within this time.
const SAME_FAILURE_MS: u64 = 1000;
/// The time in which a surplus TaskManager is stopped, and Flink's metrics show the restart of its tasks.
const SHRINK_TIME: Duration = Duration::from_secs(45);

#[derive(Default)]
pub(super) struct FailureCounter {
    /// Flink's count of restarts, as of the last reading.
    restarts: Option<u64>,
    /// The time of the last failure, or 0 without one. `None` before the first reading.
    pub last_ms: Option<u64>,
    departures: Departures,
}

impl FailureCounter {
    /// Counts the failures behind new restarts. Those of a rescale or a drain do not count.
    pub(crate) async fn count(
        &mut self,
        owner: &Owner,
        cluster: &Cluster,
        restarts: Option<u64>,
    ) -> Result<usize, ClusterError> {
        self.departures.observe(owner.cached().as_ref().and_then(Job::application));
        if restarts.is_none() || restarts == self.restarts {
            return Ok(0);
        }
        let history = cluster.exceptions(owner.id.as_str(), 3).await?.history;
        let times: Vec<u64> = history.entries.iter().filter_map(|entry| entry.timestamp).collect();
        self.restarts = restarts;
        // The failures before the first reading may be months old.
        let Some(known_ms) = self.last_ms.replace(times.first().copied().unwrap_or(0)) else { return Ok(0) };
        Ok(if self.departures.any_within(SHRINK_TIME) { 0 } else { distinct_failures(&times, known_ms) })
    }
}

/// Counts the failures after the one at `known_ms`. Flink lists the newest first, whatever their dates are.
fn distinct_failures(times: &[u64], known_ms: u64) -> usize {
    let is_new = |at_ms: &u64| at_ms.abs_diff(known_ms) >= SAME_FAILURE_MS;
    let mut times: Vec<u64> = times.iter().copied().take_while(is_new).collect();
    times.sort_unstable();
    times.dedup_by(|later, first| *later - *first < SAME_FAILURE_MS);
    times.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failures_of_several_regions_count_once() {
        assert_eq!(distinct_failures(&[9040, 9020, 9000], 0), 1);
        assert_eq!(distinct_failures(&[9040, 9020, 9000], 9000), 0);
        assert_eq!(distinct_failures(&[9000, 7000, 5000], 3000), 3);
    }

    #[test]
    fn failures_count_after_the_job_managers_clock_has_stepped_back() {
        assert_eq!(distinct_failures(&[4000, 2000, 9000], 9000), 2);
    }
}
