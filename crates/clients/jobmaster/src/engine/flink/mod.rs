//! Engine `flink`: runs a job on a Flink cluster, under the job's own id. `submission` prepares the submission, and
//! `job::flink` monitors the job afterwards.
//!
//! All JobMasters of a node share one poll of the cluster's job list.

pub(crate) mod application;
pub(crate) mod cancelled;
mod client_tls;
pub(super) mod conf;
mod derived;
mod exec_hook;
pub(crate) mod installations;
pub(crate) mod main_end;
mod pace;
mod probe;
pub(super) mod program;
mod report_file;
mod restore;
pub(crate) mod script;
mod start_log;
pub(crate) mod submission;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use flink_api::cluster::{Cluster, ClusterError};
use flink_api::responses::{JobOverview, JobStatus};
use records::JobId;
use server_runtime::ConfigError;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use self::cancelled::CancelledJobs;
use self::derived::DerivedIds;
use self::pace::Pace;
use crate::config::NodeConfig;
use crate::config::flink::FlinkSettings;

/// The files in an attempt's working directory from which the node learns how main() has ended.
pub(crate) const OUTCOME_REPORTS: [&str; 3] =
    [application::main_report::REPORT.name, script::STATUS.name, script::FAILURE.name];

/// How often the name of a job is requested before it counts as unknown.
const NAME_REQUESTS: usize = 10;

/// Interval between polls of the cluster's job list.
pub(crate) const PERIOD: Duration = Duration::from_secs(1);
/// How long polling continues after this node's last Flink job, because an interrupted submission may still arrive.
/// Also the interval between polls while the node is idle.
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// Flink's state of each job on a cluster, by job id.
type Jobs = Arc<HashMap<String, JobStatus>>;

/// The result of one poll of the cluster's job list.
#[derive(Debug, Clone)]
pub(crate) struct JobsPoll {
    /// When the poll began. Its result is at least this recent.
    pub(crate) began: Instant,
    pub(crate) jobs: Result<Jobs, ClusterError>,
    /// By job id; only of jobs that are RUNNING.
    pub(crate) activity: Arc<HashMap<String, Activity>>,
    pub(crate) derived: Arc<DerivedIds>,
}

/// The data that the cluster's `/jobs/overview` has on a running job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Activity {
    /// When the state of one of its tasks last changed, by the JobManager's clock.
    pub modified_ms: u64,
    /// True if a task is on its way to RUNNING.
    pub is_starting: bool,
    /// True if such a task has its slot.
    pub is_initializing: bool,
    pub finished_tasks: u32,
    pub has_unscheduled_tasks: bool,
}

impl Activity {
    fn of(job: &JobOverview) -> Option<Self> {
        let tasks = &job.tasks;
        let has_unscheduled_tasks = tasks.scheduled? > 0;
        let is_initializing = tasks.deploying? > 0 || tasks.initializing? > 0;
        Some(Self {
            modified_ms: job.last_modification?,
            is_starting: tasks.created? > 0 || has_unscheduled_tasks || is_initializing,
            is_initializing,
            finished_tasks: tasks.finished?,
            has_unscheduled_tasks,
        })
    }
}

/// A node's connection to its Flink cluster, shared by all of its JobMasters.
#[derive(Debug)]
pub(crate) struct Flink {
    /// The client of the cluster's REST API.
    pub cluster: Cluster,
    /// The `bin/flink` that submits jobs. If `None`, a JobManager runs main().
    pub(crate) program: Option<PathBuf>,
    /// Whether a job is submitted again when the outcome of its submission is unknown.
    pub(crate) resubmits: bool,
    /// Limits concurrent submissions, each of which needs a JVM.
    pub(crate) submissions: Semaphore,
    polls: watch::Sender<Option<JobsPoll>>,
    wanted: Notify,
    hurried: Notify,
}

impl Flink {
    /// Returns `None` if no cluster is configured.
    pub(crate) fn of(config: &NodeConfig) -> Result<Option<Arc<Self>>, ConfigError> {
        let Some(FlinkSettings { cluster, resubmits }) = FlinkSettings::of(config)? else { return Ok(None) };
        let home = &config.flink_home;
        Ok(Some(Arc::new(Self {
            program: (!home.as_os_str().is_empty()).then(|| home.join("bin/flink")),
            resubmits,
            submissions: Semaphore::new(config.flink_submissions as usize),
            ..Self::observing(cluster)
        })))
    }

    /// Returns a connection to a cluster that this node submits nothing to.
    pub(crate) fn observing(cluster: Cluster) -> Self {
        Self {
            cluster,
            program: None,
            resubmits: false,
            submissions: Semaphore::new(0),
            polls: watch::Sender::new(None),
            wanted: Notify::new(),
            hurried: Notify::new(),
        }
    }

    /// Returns the directory of the Flink installation that submits jobs, if there is one.
    pub(crate) fn home(&self) -> Option<String> {
        let home = self.program.as_ref()?.parent()?.parent()?;
        Some(home.display().to_string())
    }

    /// Subscribes to the polls. The cluster is polled while there is a subscriber.
    pub(crate) fn polls(&self) -> watch::Receiver<Option<JobsPoll>> {
        let polls = self.polls.subscribe();
        self.wanted.notify_one();
        polls
    }

    /// Starts the next poll without the usual pause, because a job's state is about to change.
    pub(crate) fn hurry(&self) {
        self.hurried.notify_one();
    }

    /// Polls the cluster's job list: every second while a JobMaster is subscribed, and otherwise every minute. Cancels
    /// jobs that run on Flink although their record is CANCELED, because they arrived late or had no owner. Never
    /// returns.
    pub(crate) async fn poll(self: Arc<Self>, cancelled: CancelledJobs) {
        match &self.program {
            Some(program) => {
                tracing::info!(program = %program.display(), "submitting jobs of engine flink with Flink's CLI")
            }
            None => tracing::info!(
                "JobManagers run main() for jobs of engine flink: engine.flink.home is not set"
            ),
        }
        match self.poll_jobs(Some(cancelled)).await {}
    }

    /// Like [`Self::poll`]. Without `cancelled`, the cluster is an application's own: no job is cancelled, and the polls
    /// slow down while nothing changes.
    pub(crate) async fn poll_jobs(&self, mut cancelled: Option<CancelledJobs>) -> ! {
        let mut last_wanted: Option<Instant> = None;
        let mut pace = Pace::default();
        loop {
            let began = Instant::now();
            let jobs = self.cluster.job_states().await.map(Arc::new);
            let derived = Arc::new(DerivedIds::new(jobs.iter().flat_map(|jobs| jobs.keys())));
            let mut activity = Arc::default();
            if let Ok(jobs) = &jobs {
                if self.polls.receiver_count() > 0 && jobs.values().any(|state| *state == JobStatus::Running)
                {
                    activity = Arc::new(self.activity().await);
                }
                if let Some(cancelled) = &mut cancelled {
                    self.cancel_late_jobs(cancelled, jobs).await;
                }
            }
            let poll = JobsPoll { began, jobs, activity, derived };
            let period = if cancelled.is_some() { PERIOD } else { pace.observe(&poll) };
            self.polls.send_replace(Some(poll));
            if self.polls.receiver_count() > 0 {
                last_wanted = Some(Instant::now());
            }
            if last_wanted.is_some_and(|at| at.elapsed() < IDLE_AFTER) {
                if timeout(period, self.hurried.notified()).await.is_ok() {
                    pace = Pace::default();
                }
                continue;
            }
            tokio::select! {
                () = self.wanted.notified() => {}
                () = sleep(IDLE_AFTER) => {}
            }
        }
    }

    /// Reads the overview. It only refines the job list, so a failure is not an outage.
    async fn activity(&self) -> HashMap<String, Activity> {
        let jobs = self.cluster.job_overviews().await.unwrap_or_default();
        let running = jobs.iter().filter(|job| job.state == JobStatus::Running);
        running.filter_map(|job| Some((job.jid.clone(), Activity::of(job)?))).collect()
    }

    /// The state of one job, or `None` if the cluster says that it has no such job.
    pub(crate) async fn status(&self, job: &JobId) -> Result<Option<JobStatus>, ClusterError> {
        self.cluster.job_status(job.as_str()).await
    }

    /// Returns the name of a job, or `None` if that stays unknown. Flink 1.20 fails to describe a job that has no graph,
    /// so it reads the overview.
    pub(crate) async fn job_name(&self, job: &JobId) -> Option<String> {
        for _ in 0..NAME_REQUESTS {
            match self.cluster.job_overviews().await {
                Ok(jobs) => {
                    if let Some(found) = jobs.into_iter().find(|found| found.jid == job.as_str()) {
                        return found.name;
                    }
                }
                Err(error) => tracing::warn!(%error, "failed to read the name of the job"),
            }
            sleep(PERIOD).await;
        }
        None
    }

    async fn cancel_late_jobs(&self, cancelled: &mut CancelledJobs, jobs: &Jobs) {
        let live = jobs.iter().filter(|(_, state)| !state.is_terminal() && **state != JobStatus::Cancelling);
        let live: Vec<JobId> = live.filter_map(|(id, _)| id.parse().ok()).collect();
        // An unreachable store must not hold up the polls. The next one checks again.
        for job in timeout(PERIOD, cancelled.among(live)).await.unwrap_or_default() {
            tracing::warn!(%job, "a cancelled job is running on the Flink cluster; cancelling it there");
            if let Err(error) = self.cluster.cancel(job.as_str()).await {
                tracing::warn!(%job, %error, "failed to cancel the job on the Flink cluster; retrying");
            }
        }
    }
}
