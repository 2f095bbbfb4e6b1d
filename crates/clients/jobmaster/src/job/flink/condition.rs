//! Derives a job's condition from successive polls of its Flink cluster. Reads no clock and does no I/O.

use std::time::Duration;

use flink_api::responses::JobStatus;
use records::record::RecentRestarts;
use tokio::time::Instant;

use super::observer::Observation;
use crate::engine::flink::Activity;

/// Tasks pass through SCHEDULED in every deployment. After this time they are short of slots.
const SLOTS_DUE: Duration = Duration::from_secs(3);
/// Likewise for DEPLOYING and INITIALIZING. A shorter start is not worth a write.
const START_DUE: Duration = Duration::from_secs(3);

/// The condition of a job that has not ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Running,
    /// Flink is restarting it, or it has not settled since its last restart.
    Restarting,
    /// Some tasks have no slot.
    Unscheduled,
    /// Some tasks have their slot, and are still loading their state or opening their connections.
    Initializing,
    /// Flink reports another state, such as INITIALIZING or SUSPENDED.
    Transitional,
    /// The cluster has been reachable for this long without having the job.
    Missing(Duration),
}

/// What earlier polls showed of one job.
pub(super) struct PollHistory {
    /// The origin of the times in `restarts`.
    began: Instant,
    was_running: bool,
    /// The last poll, if it showed the job RUNNING and no task starting.
    steady: Option<Activity>,
    restarts: RecentRestarts,
    unscheduled_since: Option<Instant>,
    starting_since: Option<Instant>,
    missing_since: Option<Instant>,
}

impl PollHistory {
    pub(crate) fn new(began: Instant) -> Self {
        Self {
            began,
            was_running: false,
            steady: None,
            restarts: RecentRestarts::default(),
            unscheduled_since: None,
            starting_since: None,
            missing_since: None,
        }
    }

    /// Identifies the last restart.
    pub(crate) fn last_restart_ms(&self) -> Option<u64> {
        self.restarts.last_ms()
    }

    /// Lets the job settle at once after the restarts so far, because they were requested.
    pub(crate) fn forget_restarts(&mut self) {
        self.restarts = RecentRestarts::default();
    }

    pub(crate) fn observe(
        &mut self,
        seen: &Observation,
        last_outage: Option<Instant>,
        now: Instant,
    ) -> Condition {
        let Some(state) = seen.state else {
            // A JobManager that has just started needs time to recover its jobs, so an outage resets the clock.
            let since = self.missing_since.filter(|since| last_outage.is_none_or(|outage| outage < *since));
            return Condition::Missing(now - *self.missing_since.insert(since.unwrap_or(now)));
        };
        self.missing_since = None;
        let is_running = state == JobStatus::Running;
        let activity = if is_running { seen.activity } else { None };
        // A fast restart falls between two polls, and only moves the time of the last state change. So does a task that starts
        // or finishes.
        let has_restarted = match state {
            JobStatus::Restarting => self.was_running || self.last_restart_ms().is_none(),
            _ => self.steady.zip(activity).is_some_and(|(before, after)| {
                before.modified_ms != after.modified_ms && after.finished_tasks <= before.finished_tasks
            }),
        };
        self.was_running = is_running;
        self.steady = activity.filter(|activity| !activity.is_starting);
        let now_ms = (now - self.began).as_millis() as u64;
        if has_restarted {
            self.restarts.push(now_ms);
        }
        let is_unscheduled = activity.is_some_and(|activity| activity.has_unscheduled_tasks);
        self.unscheduled_since = is_unscheduled.then(|| self.unscheduled_since.unwrap_or(now));
        let is_initializing = activity.is_some_and(|activity| activity.is_initializing);
        self.starting_since = is_initializing.then(|| self.starting_since.unwrap_or(now));
        if state == JobStatus::Restarting || (is_running && !self.restarts.has_settled(now_ms)) {
            Condition::Restarting
        } else if !is_running {
            Condition::Transitional
        } else if self.unscheduled_since.is_some_and(|since| now - since >= SLOTS_DUE) {
            Condition::Unscheduled
        } else if self.starting_since.is_some_and(|since| now - since >= START_DUE) {
            Condition::Initializing
        } else {
            Condition::Running
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Condition::{Initializing, Missing, Restarting, Running, Transitional, Unscheduled};
    use super::*;

    /// Feeds polls of (second, state, time of the last state change) and checks the condition after each.
    fn check(has_unscheduled_tasks: bool, polls: &[(u64, JobStatus, u64, Condition)]) {
        let start = Instant::now();
        let mut history = PollHistory::new(start);
        for &(second, state, modified_ms, expected) in polls {
            let activity = Some(Activity { modified_ms, has_unscheduled_tasks, ..Activity::default() });
            let seen = Observation { state: Some(state), activity, further: Vec::new() };
            let condition = history.observe(&seen, None, start + Duration::from_secs(second));
            assert_eq!(condition, expected, "at second {second}");
        }
    }

    #[test]
    fn a_single_restart_is_reported_only_while_it_lasts() {
        let restart = [(1, JobStatus::Restarting, 2, Restarting), (2, JobStatus::Restarting, 2, Restarting)];
        check(
            false,
            &[
                (0, JobStatus::Running, 1, Running),
                restart[0],
                restart[1],
                (3, JobStatus::Running, 3, Running),
            ],
        );
    }

    #[test]
    fn restarts_are_detected_after_the_job_managers_clock_has_stepped_back() {
        let polls = [(0, 9000, Running), (1, 2, Running), (2, 3, Restarting)];
        check(
            false,
            &polls.map(|(second, modified_ms, expected)| (second, JobStatus::Running, modified_ms, expected)),
        );
    }

    #[test]
    fn close_restarts_are_detected_even_if_every_poll_shows_running() {
        let polls =
            [(0, 1, Running), (1, 2, Running), (11, 3, Restarting), (30, 3, Restarting), (31, 3, Running)];
        check(
            false,
            &polls.map(|(second, modified_ms, expected)| (second, JobStatus::Running, modified_ms, expected)),
        );
    }

    #[test]
    fn a_job_settles_at_once_after_a_rescale() {
        let now = Instant::now();
        let mut history = PollHistory::new(now);
        for state in [JobStatus::Restarting, JobStatus::Running, JobStatus::Restarting] {
            history.observe(&Observation { state: Some(state), ..Observation::default() }, None, now);
        }
        history.forget_restarts();
        let running = Observation { state: Some(JobStatus::Running), ..Observation::default() };
        assert_eq!(history.observe(&running, None, now + Duration::from_secs(1)), Running);
    }

    #[test]
    fn tasks_that_start_or_finish_are_no_restart() {
        let now = Instant::now();
        let mut history = PollHistory::new(now);
        let polls = [(true, 0), (true, 0), (false, 0), (false, 1), (false, 2)];
        for (modified_ms, (is_starting, finished_tasks)) in (1..).zip(polls) {
            let activity = Some(Activity { modified_ms, is_starting, finished_tasks, ..Activity::default() });
            let seen = Observation { state: Some(JobStatus::Running), activity, further: Vec::new() };
            assert_eq!(history.observe(&seen, None, now), Running, "poll {modified_ms}");
        }
    }

    #[test]
    fn tasks_without_slots_are_reported_after_a_delay() {
        check(
            true,
            &[
                (0, JobStatus::Created, 1, Transitional),
                (1, JobStatus::Running, 2, Running),
                (4, JobStatus::Running, 2, Unscheduled),
            ],
        );
    }

    #[test]
    fn tasks_that_keep_initializing_are_reported() {
        let start = Instant::now();
        let mut history = PollHistory::new(start);
        for (second, is_initializing, expected) in
            [(0, true, Running), (3, true, Initializing), (4, false, Running)]
        {
            let activity =
                Some(Activity { is_initializing, is_starting: is_initializing, ..Activity::default() });
            let seen = Observation { state: Some(JobStatus::Running), activity, further: Vec::new() };
            assert_eq!(history.observe(&seen, None, start + Duration::from_secs(second)), expected);
        }
    }

    #[test]
    fn an_outage_does_not_count_as_time_without_the_job() {
        let start = Instant::now();
        let mut history = PollHistory::new(start);
        let at = |second| start + Duration::from_secs(second);
        let missing = Observation::default();
        for (second, outage, expected) in [(0, None, 0), (9, None, 9), (100, Some(99), 0), (105, Some(99), 5)]
        {
            let condition = history.observe(&missing, outage.map(at), at(second));
            assert_eq!(condition, Missing(Duration::from_secs(expected)));
        }
    }
}
