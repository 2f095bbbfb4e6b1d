//! Supervises a job that runs on a Flink cluster.
//!
//! ```text
//! claimed -> is it there already? -> (attempt counted -> submitted) -> created -> watched to its end
//! ```
//! The job keeps its id, so the cluster knows it again: whoever takes the job over looks there first, and submits only
//! what is not there, and cannot have been. What cannot be told is not tried again unless the operator wants that.

use std::time::Duration;

use cluster_member::now_ms;
use flink_rest::cluster::ClusterError;
use records::jobs::{adopt, created, say_waiting, submit};
use records::record::{Exit, Job, JobState};
use records::{Plan, Refusal, View};
use rustix::process::Signal;
use tokio::sync::{SemaphorePermit, watch};
use tokio::time::{Instant, sleep};

use crate::engine::failure;
use crate::engine::flink::submission::{could_not_reach, has_no_java, judge, refused};
use crate::engine::flink::{Flink, Jobs, JobsPoll, PERIOD, is_over};
use crate::engine::process::lost_its_container;
use crate::guard::spec::ExitRecord;
use crate::job::master::{JobMaster, JobProgress, not_started};
use crate::job::stop_reason::StopReason;
use crate::supervisor::attempt::Attempt;

/// A cluster that answers, and does not have the job for so long, has lost it: one that takes over from a dead
/// JobManager needs a while to find its jobs again.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(30);

/// Submissions of a job that the cluster, the network or a signal cut short before it fails: user code has such errors,
/// too.
const MAX_CUT_SHORT: u32 = 5;

/// How a job begins here.
enum Begin<'a> {
    /// The cluster has it.
    Adopted,
    /// It is to be submitted, in this attempt.
    Submit(u32, SemaphorePermit<'a>),
}

/// How a submission ended.
enum Submitted {
    /// The program that did it.
    Program(Box<Attempt>, Option<ExitRecord>),
    /// The JobManager that ran main().
    JobManager(Result<(), ClusterError>),
}

/// The cluster's jobs as one JobMaster sees them.
struct ClusterObserver<'a> {
    master: &'a JobMaster,
    polls: watch::Receiver<Option<JobsPoll>>,
    /// Looks that began before say nothing new.
    since: Instant,
    /// Whether the record says that the cluster is waited for.
    is_waiting: bool,
}

impl ClusterObserver<'_> {
    /// The jobs as of a moment after this was called. While the cluster does not answer, the record says so.
    async fn poll(&mut self) -> Jobs {
        self.since = self.since.max(Instant::now());
        loop {
            let poll = self.polls.borrow_and_update().clone();
            match poll.filter(|poll| poll.began >= self.since).map(|poll| poll.jobs) {
                Some(Ok(jobs)) => {
                    self.say(None).await;
                    return jobs;
                }
                Some(Err(error)) => self.say(Some(&error.to_string())).await,
                None => {}
            }
            // Its sender lives as long as the node.
            let _ = self.polls.changed().await;
        }
    }

    async fn say(&mut self, why: Option<&str>) {
        if self.is_waiting == why.is_some() {
            return;
        }
        self.is_waiting = why.is_some();
        let (id, epoch) = (&self.master.id, self.master.epoch);
        match why {
            Some(why) => tracing::warn!(why, "waiting for the Flink cluster"),
            None => tracing::info!("the Flink cluster answers again"),
        }
        self.master.note(|view| say_waiting(view, id, epoch, why)).await;
    }
}

impl JobMaster {
    /// Writes something for people to see. A refusal means that the job is not ours any more, which is seen elsewhere.
    async fn note(&self, planner: impl Fn(&View) -> Result<Plan<()>, Refusal> + Send + Sync) {
        if let Err(refusal) = self.host.commit(&self.session, &self.scope(), planner).await {
            tracing::debug!(%refusal, "not noted");
        }
    }

    /// Supervises a claimed job whose engine is a Flink cluster.
    pub(crate) async fn supervise_on_flink(&self, job: &Job, progress: &mut JobProgress) -> StopReason {
        let Some(flink) = self.host.flink.clone() else {
            progress.cannot_start = true;
            let text = format!(
                "node {} knows no Flink cluster: engine.flink.rest is not set",
                self.host.options.name
            );
            return not_started(job, failure("NO_FLINK", text));
        };
        let mut observer = ClusterObserver {
            master: self,
            polls: flink.polls(),
            since: Instant::now(),
            is_waiting: job.waiting.is_some(),
        };
        let halt = match self.bring(&flink, job, &mut observer, progress).await {
            Ok(()) => {
                progress.main_started = true;
                self.host.metrics.running.inc();
                let halt = tokio::select! {
                    halt = self.unwanted(job, true) => halt,
                    end = self.follow(&flink, &mut observer) => end,
                };
                self.host.metrics.running.dec();
                halt
            }
            Err(halt) => halt,
        };
        self.end_there(&flink, &mut observer, halt).await
    }

    /// Returns when the cluster has the job and the record says so.
    async fn bring(
        &self,
        flink: &Flink,
        job: &Job,
        observer: &mut ClusterObserver<'_>,
        progress: &mut JobProgress,
    ) -> Result<(), StopReason> {
        let begin = tokio::select! {
            halt = self.unwanted(job, job.main_starts() > 0) => return Err(halt),
            begin = self.begin_there(flink, job, observer, progress) => begin.inspect_err(|halt| {
                progress.cannot_start = matches!(halt, StopReason::Released(_));
            })?,
        };
        let mut submitted = None;
        if let Begin::Submit(number, permit) = begin {
            submitted = Some(match &flink.program {
                Some(_) => self.submit_by_program(job, number, progress).await?,
                None => self.submit_by_request(flink, job, number, progress).await?,
            });
            drop(permit);
        }
        if !job.is_created() {
            // Whatever is said of it, the cluster knows.
            let jobs = tokio::select! {
                jobs = observer.poll() => jobs,
                halt = self.unwanted(job, true) => return Err(halt),
            };
            match (jobs.get(self.id.as_str()).map(String::as_str), submitted) {
                (None, Some(submitted)) => return Err(self.not_submitted(job, submitted, progress)),
                (Some("FAILED"), _) => self.has_begun(flink).await?,
                (None | Some(_), _) => {}
            }
        }
        let write = |view: &View| created(view, &self.id, self.epoch, now_ms());
        match self.host.commit(&self.session, &self.scope(), write).await {
            Ok(()) => {
                tracing::info!(flink = flink.cluster.address(), "the Flink cluster has it: RUNNING");
                Ok(())
            }
            Err(refusal) => Err(self.or_cancelled(refusal).await),
        }
    }

    /// Looks whether the cluster has the job, and counts the attempt.
    async fn begin_there<'a>(
        &self,
        flink: &'a Flink,
        job: &Job,
        observer: &mut ClusterObserver<'_>,
        progress: &mut JobProgress,
    ) -> Result<Begin<'a>, StopReason> {
        self.until_may_start(job).await;
        // One that ran there and is not in the list may only be late: it is watched all the same.
        if observer.poll().await.contains_key(self.id.as_str()) || job.is_created() {
            self.count(job, |view| adopt(view, &self.id, self.epoch, now_ms())).await?;
            return Ok(Begin::Adopted);
        }
        self.use_packages(job, job.attempt + 1, progress).await?;
        let about = loop {
            match flink.cluster.about().await {
                Ok(about) => break about,
                Err(error) => observer.say(Some(&error.to_string())).await,
            }
            sleep(PERIOD).await;
        };
        if let Err(why) = about.check() {
            return Err(StopReason::failed(failure("WRONG_FLINK", why), false));
        }
        let before = job.attempts.iter().rev().find(|attempt| !attempt.not_started);
        if let Some(before) = before
            && !about.remembers(before.job_manager.as_deref())
            && !flink.resubmits
        {
            return Err(StopReason::failed(failure("OUTCOME_UNKNOWN", UNKNOWN), false));
        }
        // It lives as long as the node.
        let Ok(permit) = flink.submissions.acquire().await else {
            return Err(StopReason::Released("stopping".into()));
        };
        let job_manager = about.job_manager.as_deref();
        let number =
            self.count(job, |view| submit(view, &self.id, self.epoch, job_manager, now_ms())).await?;
        Ok(Begin::Submit(number, permit))
    }

    async fn submit_by_program(
        &self,
        job: &Job,
        number: u32,
        progress: &mut JobProgress,
    ) -> Result<Submitted, StopReason> {
        // From here on a guard may be on its way: it is waited for, whoever wants the job gone.
        let launched = self.launch(job, number).await;
        let (mut attempt, _) = launched.inspect_err(|halt| {
            progress.cannot_start = matches!(halt, StopReason::Released(_));
        })?;
        progress.main_started = true;
        tokio::select! {
            exit = attempt.exited() => Ok(Submitted::Program(Box::new(attempt), exit)),
            halt = self.unwanted(job, true) => {
                self.stop(&mut attempt, &halt).await;
                Err(halt)
            }
        }
    }

    /// main() goes on if the job is unwanted meanwhile; what it makes then is ended when it appears.
    async fn submit_by_request(
        &self,
        flink: &Flink,
        job: &Job,
        number: u32,
        progress: &mut JobProgress,
    ) -> Result<Submitted, StopReason> {
        let (jar, request) = match self.make_ready(job, number, |start| start.request()).await {
            Ok(prepared) => prepared,
            Err(obstacle) => {
                let halt = self.blocked(job, obstacle).await;
                progress.cannot_start = matches!(halt, StopReason::Released(_));
                return Err(halt);
            }
        };
        progress.main_started = true;
        tokio::select! {
            ended = flink.cluster.run_jar(&jar, &request) => Ok(Submitted::JobManager(ended)),
            halt = self.unwanted(job, true) => Err(halt),
        }
    }

    /// A job that the cluster took and could not begin, as from a savepoint that does not exist, is a failed submission to
    /// Flink's clients. So it is here.
    async fn has_begun(&self, flink: &Flink) -> Result<(), StopReason> {
        let why = self.why_it_failed(flink).await;
        match why.class.as_deref().is_some_and(|class| class.ends_with(".JobInitializationException")) {
            true => Err(StopReason::failed(why, false)),
            false => Ok(()),
        }
    }

    /// A submission has ended, and the cluster does not have the job.
    fn not_submitted(&self, job: &Job, submitted: Submitted, progress: &mut JobProgress) -> StopReason {
        let why = match submitted {
            Submitted::Program(attempt, exit) => match self.judge_program(job, &attempt, exit, progress) {
                Ok(why) => why,
                Err(halt) => return halt,
            },
            Submitted::JobManager(Ok(())) => failure("NO_JOB", NO_JOB.to_owned()),
            Submitted::JobManager(Err(ClusterError::Refused { text, .. })) => refused(text),
            // A main() that ends its JobManager would end one after the other.
            Submitted::JobManager(Err(error)) => failure(NO_ANSWER, error.to_string()),
        };
        let is_cut_short = why.signal == Some(Signal::KILL.as_raw())
            || why.class.as_deref() == Some(NO_ANSWER)
            || could_not_reach(&why);
        if is_cut_short && job.main_starts() + 1 < MAX_CUT_SHORT {
            return StopReason::Released(format!("it could not be submitted: {}", why.text));
        }
        StopReason::failed(why, false)
    }

    /// Why main() made no job, or what became of an attempt that never got so far.
    fn judge_program(
        &self,
        job: &Job,
        attempt: &Attempt,
        exit: Option<ExitRecord>,
        progress: &mut JobProgress,
    ) -> Result<Exit, StopReason> {
        let node = &self.host.options.name;
        let Some(exit) = exit.filter(|exit| !lost_its_container(Some(exit))) else {
            let text = format!("node {node} lost the right to submit it, or its guard was killed");
            return Err(StopReason::Released(text));
        };
        if exit.is_success() {
            return Ok(failure("NO_JOB", NO_JOB.to_owned()));
        }
        let why = judge(attempt.dir(), &exit);
        let obstacle = match exit.error {
            Some(error) => failure("CANNOT_START", format!("node {node}: {error}")),
            None if has_no_java(&why) => failure("NO_JAVA", format!("node {node}: {}", why.text)),
            None => return Ok(why),
        };
        (progress.main_started, progress.cannot_start) = (false, true);
        Err(not_started(job, obstacle))
    }

    /// Watches a job that the cluster has to its end.
    async fn follow(&self, flink: &Flink, observer: &mut ClusterObserver<'_>) -> StopReason {
        let mut last_seen = Instant::now();
        loop {
            match observer.poll().await.get(self.id.as_str()).map(String::as_str) {
                Some(state) if is_over(state) => return self.ended_there(flink, state).await,
                Some(_) => last_seen = Instant::now(),
                None if last_seen.elapsed() > FORGOTTEN_AFTER => {
                    return StopReason::failed(failure("ENGINE_FORGOT", FORGOTTEN), true);
                }
                None => {}
            }
        }
    }

    async fn ended_there(&self, flink: &Flink, state: &str) -> StopReason {
        let (state, exit) = match state {
            "FINISHED" => (JobState::Finished, Exit::default()),
            "CANCELED" => (JobState::Canceled, failure("CANCELED", "cancelled on the Flink cluster")),
            _ => (JobState::Failed, self.why_it_failed(flink).await),
        };
        StopReason::Over { state, exit, created: true }
    }

    async fn why_it_failed(&self, flink: &Flink) -> Exit {
        match flink.cluster.failure(self.id.as_str()).await {
            Ok((class, text)) => Exit { class: Some(class), text, ..Exit::default() },
            Err(error) => failure("FAILED", format!("the Flink cluster does not say why: {error}")),
        }
    }

    /// A job that is wanted gone is ended on the cluster before its record says that it is over.
    async fn end_there(
        &self,
        flink: &Flink,
        observer: &mut ClusterObserver<'_>,
        halt: StopReason,
    ) -> StopReason {
        let is_wanted_gone = match &halt {
            StopReason::Cancelled(_) => true,
            StopReason::Over { exit, .. } => exit.class.as_deref() == Some("PACKAGE_REMOVED"),
            StopReason::Fenced(_) | StopReason::Released(_) | StopReason::MainFailed { .. } => false,
        };
        if !is_wanted_gone {
            return halt;
        }
        self.say_cancelling().await;
        let gone = async {
            loop {
                match observer.poll().await.get(self.id.as_str()).map(String::as_str) {
                    None | Some("CANCELED") => return None,
                    Some(state) if is_over(state) => return Some(state.to_owned()),
                    Some(_) => {}
                }
                if let Err(error) = flink.cluster.cancel(self.id.as_str()).await {
                    tracing::warn!(%error, "not cancelled yet; trying again");
                }
            }
        };
        let ended = tokio::select! {
            ended = gone => ended,
            () = self.session.lost.cancelled() => return StopReason::Fenced("registration lost".into()),
            () = self.stop.cancelled() => return StopReason::Released("cancelled, but not on the Flink cluster yet".into()),
        };
        match ended {
            // It was over first.
            Some(state) => self.ended_there(flink, &state).await,
            None => halt,
        }
    }
}

const NO_ANSWER: &str = "NO_ANSWER";

const NO_JOB: &str = "No jobs included in application.";

const UNKNOWN: &str = "whoever submitted it died meanwhile, the Flink cluster does not have the job, and it would not \
                       know one that has ended since. It may have run. Submit it again under another triggerId, or set \
                       engine.flink.on-unknown = resubmit; a cluster with job-result-store.delete-on-commit = false \
                       (2.x: application-result-store.delete-on-commit, too) always knows";

const FORGOTTEN: &str = "the Flink cluster had the job and does not know it any more: without high availability its \
                         jobs end with their JobManager, and with it the results of those that ended are forgotten";
