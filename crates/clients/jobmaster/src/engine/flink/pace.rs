//! Slows the polls of an application's JobManager while nothing changes. A JobManager runs its request handlers too
//! seldom to optimize them, so each request takes milliseconds of CPU time.

use std::time::Duration;

use flink_api::responses::JobStatus;

use super::{JobsPoll, PERIOD};

const MAX_PERIOD: Duration = Duration::from_secs(5);
/// The period is 1/N of the time without a change, so that the end of a short job is not noticed much later.
const STEADY_TIME_DIVISOR: u32 = 8;

/// The first of the latest polls that are equal, and that show all tasks running.
#[derive(Default)]
pub(super) struct Pace(Option<JobsPoll>);

impl Pace {
    /// Returns the time until the next poll.
    pub(crate) fn observe(&mut self, poll: &JobsPoll) -> Duration {
        if !is_steady(poll) {
            self.0 = None;
            return PERIOD;
        }
        self.0.take_if(|first| {
            first.jobs.as_ref().ok() != poll.jobs.as_ref().ok() || first.activity != poll.activity
        });
        let since = self.0.get_or_insert_with(|| poll.clone()).began;
        ((poll.began - since) / STEADY_TIME_DIVISOR).clamp(PERIOD, MAX_PERIOD)
    }
}

fn is_steady(poll: &JobsPoll) -> bool {
    let Ok(jobs) = &poll.jobs else { return false };
    let all_run = jobs.values().all(|state| *state == JobStatus::Running || state.is_terminal());
    all_run && !poll.activity.is_empty() && poll.activity.values().all(|activity| !activity.is_starting)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::Instant;

    use super::super::{Activity, DerivedIds};
    use super::*;

    /// Each poll is its second, the job's state, and the time of its tasks' last change.
    fn periods(polls: &[(u64, JobStatus, u64)]) -> Vec<u64> {
        let (start, mut pace) = (Instant::now(), Pace::default());
        let polls = polls.iter().map(|&(second, state, modified_ms)| JobsPoll {
            began: start + Duration::from_secs(second),
            jobs: Ok(Arc::new([("job".to_owned(), state)].into())),
            activity: Arc::new([("job".to_owned(), Activity { modified_ms, ..Activity::default() })].into()),
            derived: Arc::new(DerivedIds::new(std::iter::empty())),
        });
        polls.map(|poll| pace.observe(&poll).as_secs()).collect()
    }

    #[test]
    fn polls_slow_down_until_a_task_restarts() {
        let polls = [(0, 1), (8, 1), (24, 1), (600, 1), (605, 2), (606, 2)];
        assert_eq!(
            periods(&polls.map(|(at, changed)| (at, JobStatus::Running, changed))),
            [1, 1, 3, 5, 1, 1]
        );
    }

    #[test]
    fn a_job_that_does_not_run_is_polled_every_second() {
        assert_eq!(periods(&[0, 600].map(|at| (at, JobStatus::Restarting, 1))), [1, 1]);
    }
}
