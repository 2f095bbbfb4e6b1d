//! Detects a JobManager or a TaskManager whose process exists, but no longer works.
//!
//! A JobManager works while it leads and responds to the REST API, which it also does during main() and a restore. A
//! TaskManager works while its JobManager lists it. Both depend on the store, so time counts against a process only
//! while the store accepts writes and this node runs without long pauses.

use std::time::Duration;

use client_runtime::flink_leader;
use flink_api::cluster::{Cluster, ClusterError};
use flink_api::responses::JobStatus;
use records::JobId;
use records::record::{Exit, ExitClass, Job};
use tokio::time::{Instant, sleep, timeout};

use super::task_managers::describe_job_manager;
use crate::engine::failure;
use crate::engine::flink::Flink;
use crate::engine::flink::application::client;
use crate::job::owner::Owner;
use crate::job::stop_reason::StopReason;

const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// A working process is left alone for 1/N of its deadline, because a probe takes the JobManager's CPU time.
const REST_DIVISOR: u32 = 8;
/// How long the store may take to grant a lease. The plugin waits longer, so a slower store may be the cause.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval and the timeouts of one round add up to less. A longer round means that this node was paused.
const MAX_ROUND: Duration = Duration::from_secs(30);
/// However short the deadline is, one slow response does not end a process.
const MIN_FAILED_PROBES: u32 = 3;

/// The result of checking a process once.
#[derive(Debug)]
enum Probe {
    /// It responds, but has not completed its start.
    Starting,
    Working,
    /// It has failed the check, with this symptom.
    Failed(String),
    /// The check says nothing about the process, because something that it depends on is unavailable.
    Inconclusive,
}

/// Adds up the failed probes of one process. Reads no clock and does no I/O.
#[derive(Default)]
struct Deadline {
    start_timeout: Duration,
    unresponsive_after: Duration,
    has_started: bool,
    failed_probes: u32,
    failing_for: Duration,
}

impl Deadline {
    /// Adds a probe that ended `round` after the previous one. Returns why the process must be killed, if it must.
    fn observe(&mut self, probe: Probe, round: Duration) -> Option<String> {
        self.has_started |= matches!(probe, Probe::Working);
        let symptom = match probe {
            Probe::Failed(symptom) if round <= MAX_ROUND => symptom,
            Probe::Failed(_) | Probe::Starting | Probe::Working | Probe::Inconclusive => {
                self.failed_probes = 0;
                self.failing_for = Duration::ZERO;
                return None;
            }
        };
        self.failed_probes += 1;
        self.failing_for += round;
        let (limit, fault, key) = if self.has_started {
            (self.unresponsive_after, "was unresponsive for", "unresponsive-after")
        } else {
            (self.start_timeout, "did not start within", "start-timeout")
        };
        if self.failing_for < limit || self.failed_probes < MIN_FAILED_PROBES {
            return None;
        }
        Some(format!("{fault} {} s (engine.flink.{key}) and was killed: {symptom}", limit.as_secs()))
    }
}

/// When one JobManager was first and last seen running its job.
#[derive(Default)]
struct Uptime(Option<(Instant, Instant)>);

impl Uptime {
    /// Returns the time from the job's start to the JobManager's last response; zero if the job never ran.
    fn get(&self) -> Duration {
        self.0.map_or(Duration::ZERO, |(first, last)| last - first)
    }

    fn note_response(&mut self, is_running: bool, now: Instant) {
        self.0 = self.0.map(|(first, _)| (first, now)).or(is_running.then_some((now, now)));
    }
}

/// Probes one process.
pub(in crate::job) struct Watchdog<'a> {
    owner: &'a Owner,
    deadline: Deadline,
    uptime: Uptime,
}

impl<'a> Watchdog<'a> {
    pub(crate) fn new(owner: &'a Owner) -> Self {
        let options = &owner.node.options.config;
        let deadline = Deadline {
            start_timeout: options.flink_start_timeout,
            unresponsive_after: options.flink_unresponsive_after,
            ..Deadline::default()
        };
        Self { owner, deadline, uptime: Uptime::default() }
    }

    /// True once a JobManager has had its job, or a TaskManager has been registered.
    pub(crate) fn has_started(&self) -> bool {
        self.deadline.has_started
    }

    /// Returns for how long a JobManager is known to have run its job.
    pub(crate) fn uptime(&self) -> Duration {
        self.uptime.get()
    }

    /// Returns once this job's JobManager must be killed.
    pub(crate) async fn until_job_manager_hangs(&mut self, flink: &Flink) -> Exit {
        loop {
            let probe = probe_job_manager(flink, &self.owner.id, self.deadline.has_started, &mut self.uptime);
            if let Some(reason) = probe_round(self.owner, &mut self.deadline, probe).await {
                tracing::warn!(reason, "killing an unresponsive JobManager");
                return failure(ExitClass::Unresponsive, format!("the JobManager {reason}"));
            }
        }
    }

    /// Returns once this job's TaskManager must be killed. Never returns for another kind of job.
    pub(crate) async fn until_task_manager_hangs(&mut self, job: &Job) -> StopReason {
        let Some(own) = job.task_manager() else { return std::future::pending().await };
        let cluster = loop {
            let secrets = self.owner.secrets(job).await.ok();
            match secrets.map(|secrets| client(&own.application, job, &secrets)) {
                Some(Ok(cluster)) => break cluster,
                Some(Err(_)) | None => sleep(MAX_ROUND).await,
            }
            tracing::warn!("failed to load the credentials for monitoring the TaskManager; retrying");
        };
        let (name, started) = (format!("taskmanager-{}", own.number), Instant::now());
        let watch = async {
            loop {
                let probe = probe_task_manager(&cluster, &name);
                if let Some(reason) = probe_round(self.owner, &mut self.deadline, probe).await {
                    return (reason, started.elapsed().saturating_sub(self.deadline.failing_for));
                }
            }
        };
        let (reason, ran) = tokio::select! {
            hung = watch => hung,
            // Only a client with configured addresses stops following.
            () = flink_leader::follow(&*self.owner.node.kv, &cluster) => std::future::pending().await,
        };
        tracing::warn!(reason, "killing an unresponsive TaskManager");
        let exit = failure(ExitClass::Unresponsive, format!("the TaskManager {reason}"));
        StopReason::MainFailed { exit, created: true, ran }
    }
}

async fn probe_round(
    owner: &Owner,
    deadline: &mut Deadline,
    probe: impl Future<Output = Probe>,
) -> Option<String> {
    let began = Instant::now();
    sleep(PROBE_INTERVAL).await;
    let probe = match probe.await {
        Probe::Failed(_) if !store_grants_leases(owner).await => Probe::Inconclusive,
        probe => probe,
    };
    let is_working = matches!(probe, Probe::Working);
    let verdict = deadline.observe(probe, began.elapsed());
    if is_working {
        sleep((deadline.unresponsive_after / REST_DIVISOR).min(MAX_ROUND)).await;
    }
    verdict
}

/// A read would not do: a store that is out of space serves reads, but elects no JobManager.
async fn store_grants_leases(owner: &Owner) -> bool {
    let granted = timeout(STORE_TIMEOUT, owner.node.kv.lease_grant(0, STORE_TIMEOUT)).await;
    matches!(granted, Ok(Ok(_)))
}

async fn probe_job_manager(flink: &Flink, id: &JobId, has_started: bool, uptime: &mut Uptime) -> Probe {
    let state = async {
        match flink.cluster.job_states().await?.remove(id.as_str()) {
            // The list omits a job whose scheduler does not respond.
            None if has_started => flink.status(id).await,
            state => Ok::<_, ClusterError>(state),
        }
    };
    let state = match state.await {
        Ok(state) => state,
        Err(error) => return Probe::Failed(error.to_string()),
    };
    uptime.note_response(state == Some(JobStatus::Running), Instant::now());
    match state {
        None | Some(JobStatus::Initializing) => Probe::Starting,
        Some(_) => Probe::Working,
    }
}

async fn probe_task_manager(cluster: &Cluster, name: &str) -> Probe {
    match cluster.task_managers().await {
        Ok(all) if all.iter().any(|id| id == name) => Probe::Working,
        Ok(_) => Probe::Failed(format!("it is not registered with {}", describe_job_manager(cluster).await)),
        Err(_) => Probe::Inconclusive,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Duration = Duration::from_secs(10);

    fn after(probe: Probe) -> Deadline {
        let mut deadline =
            Deadline { start_timeout: ROUND * 18, unresponsive_after: ROUND * 6, ..Deadline::default() };
        assert_eq!(deadline.observe(probe, ROUND), None);
        deadline
    }

    /// Returns the number of failed probes after which the process is killed, and the reason.
    fn until_killed(deadline: &mut Deadline) -> (u32, String) {
        let fail = |count| Some((count, deadline.observe(Probe::Failed("timeout".into()), ROUND)?));
        (1..100).find_map(fail).unwrap()
    }

    #[test]
    fn a_process_has_longer_to_start_than_to_respond() {
        let reason = "did not start within 180 s (engine.flink.start-timeout) and was killed: timeout";
        assert_eq!(until_killed(&mut after(Probe::Starting)), (18, reason.into()));
        let reason = "was unresponsive for 60 s (engine.flink.unresponsive-after) and was killed: timeout";
        assert_eq!(until_killed(&mut after(Probe::Working)), (6, reason.into()));
    }

    #[test]
    fn a_long_main_or_restore_has_no_deadline() {
        let mut deadline = after(Probe::Starting);
        assert!((0..1000).all(|_| deadline.observe(Probe::Starting, ROUND).is_none()));
    }

    #[test]
    fn a_response_an_outage_of_the_store_or_a_pause_of_the_node_resets_the_deadline() {
        let failed = || Probe::Failed(String::new());
        for (probe, round) in [(Probe::Working, ROUND), (Probe::Inconclusive, ROUND), (failed(), ROUND * 9)] {
            let mut deadline = after(Probe::Working);
            assert!((0..5).all(|_| deadline.observe(failed(), ROUND).is_none()));
            assert_eq!(deadline.observe(probe, round), None);
            assert_eq!(until_killed(&mut deadline).0, 6);
        }
    }

    #[test]
    fn a_short_deadline_still_takes_several_probes() {
        let mut deadline = Deadline { unresponsive_after: Duration::ZERO, ..after(Probe::Working) };
        assert_eq!(until_killed(&mut deadline).0, MIN_FAILED_PROBES);
    }

    #[test]
    fn uptime_counts_only_from_when_the_job_runs() {
        let mut uptime = Uptime::default();
        let start = Instant::now();
        for (round, is_running, expected) in [(0, false, 0), (4, false, 0), (5, true, 0), (7, false, 2)] {
            uptime.note_response(is_running, start + ROUND * round);
            assert_eq!(uptime.get(), ROUND * expected);
        }
    }
}
