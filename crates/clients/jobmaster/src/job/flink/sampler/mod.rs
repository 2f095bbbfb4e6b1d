//! Samples the Flink job of a deployment, publishes the samples for dispatchers, and records each change of its problems.

mod autoscale;
mod checkpoints;
mod failures;

use std::time::Duration;

use client_runtime::blocking::blocking;
use client_runtime::now_ms;
use flink_api::cluster::ClusterError;
use job_guard::spec::AttemptDir;
use records::jobs::report_problems;
use records::progress::{Judge, Meter, OperatorSample, Reading, Sample};
use records::record::{Job, JobKind, Problem, ProblemKind, root_cause};
use records::scaling::Autoscaler;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use self::checkpoints::CheckpointReader;
use self::failures::FailureCounter;
use super::rescale::Measurement;
use super::vertices::{VertexReader, add_subtask_times};
use crate::engine::flink::Flink;
use crate::engine::flink::application::log;
use crate::job::owner::Owner;

/// A JobManager fetches metrics from its TaskManagers when it is asked for some, if its own are more than 10 seconds old.
/// So a sample comes a little later than its interval, and reads the metrics a while after its first request.
const INTERVAL_MARGIN: Duration = Duration::from_millis(100);
const FETCH_TIME: Duration = Duration::from_secs(1);
const ADOPTION_POLL: Duration = Duration::from_secs(5);
/// The shortest time between two writes that only change a cause.
const EXPLAIN_EVERY: Duration = Duration::from_secs(30);
/// Flink's failure of a job whose checkpoints fail. It does not say why they do.
const TOO_MANY_FAILED_CHECKPOINTS: &str = "Exceeded checkpoint tolerable failure threshold";

/// The state of the sampling of one job.
struct Sampler<'a> {
    owner: &'a Owner,
    flink: &'a Flink,
    /// The attempt of an application's JobManager, whose log has the cause of a failed checkpoint.
    dir: Option<&'a AttemptDir>,
    vertices: VertexReader,
    checkpoints: CheckpointReader,
    failures: FailureCounter,
}

/// Runs while the cluster has the job.
pub(super) async fn sample(
    owner: &Owner,
    flink: &Flink,
    dir: Option<&AttemptDir>,
    measurements: &watch::Sender<Measurement>,
) -> ! {
    let period = owner.node.options.config.flink_sample_interval;
    // A deployment can adopt the job of a run at any time.
    let job = loop {
        match owner.cached().filter(|job| job.membership.is_some()) {
            Some(job) => break owner.read().await.unwrap_or(job),
            None => sleep(ADOPTION_POLL).await,
        }
    };
    let mut recorded = job.problems.clone();
    if period.is_zero() {
        owner.note(|view| report_problems(view, &owner.id, owner.epoch, &[])).await;
        std::future::pending::<!>().await;
    }
    let (vertices, checkpoints) = (VertexReader::default(), CheckpointReader::new(job.clone()));
    let mut sampler =
        Sampler { owner, flink, dir, vertices, checkpoints, failures: FailureCounter::default() };
    let (publisher, start) = (owner.node.samples.publisher(&owner.id), Instant::now());
    let mut meter = Meter::default();
    let mut judge = Judge::new(&job, 0);
    let mut explained_at = start;
    let mut autoscaler = Autoscaler::default();
    let mut ticks = interval(period + INTERVAL_MARGIN);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if owner.node.pipes.is_renewal_overdue() {
            judge.excuse_outage(start.elapsed().as_millis() as u64);
        }
        let job = owner.cached();
        let reading = match sampler.read(job.as_ref()).await {
            Ok(reading) => reading,
            Err(error) => {
                // The job's record already says that Flink is unavailable.
                tracing::debug!(%error, "failed to sample the job");
                measurements.send_replace(None);
                continue;
            }
        };
        // The autoscaler's tests replay recordings of these lines.
        tracing::trace!(job = %owner.id, reading = %serde_json::json!(reading), "sampled the job");
        let mut sample = meter.measure(&reading, now_ms());
        measurements.send_replace(autoscale::measure(&mut autoscaler, job.as_ref(), &reading, &mut sample));
        let stall_timeout_ms = job.and_then(|job| job.state_policy.stall_timeout_ms);
        let found =
            judge.observe(&reading, &sample.totals, stall_timeout_ms, start.elapsed().as_millis() as u64);
        publisher.publish(sample.clone());
        let is_same = found.iter().map(|(kind, _)| *kind).eq(recorded.iter().map(|problem| *problem.kind));
        if is_same && explained_at.elapsed() < EXPLAIN_EVERY {
            continue;
        }
        explained_at = Instant::now();
        let problems = sampler.explain(&found, &recorded, &reading, &sample).await;
        if problems != recorded {
            tracing::info!(problems = ?Vec::from_iter(found.iter().map(|(kind, _)| kind.as_str())), "the job's health changed");
            owner.note(|view| report_problems(view, &owner.id, owner.epoch, &problems)).await;
            recorded = problems;
        }
    }
}

impl Sampler<'_> {
    async fn read(&mut self, job: Option<&Job>) -> Result<Reading, ClusterError> {
        let (cluster, id) = (&self.flink.cluster, &self.owner.id);
        // This request makes the JobManager fetch the metrics.
        cluster.restarts(id.as_str()).await?;
        sleep(FETCH_TIME).await;
        let restarts = cluster.restarts(id.as_str()).await?;
        let details = cluster.job_details(id.as_str()).await?;
        let autoscaled = job.filter(|job| job.scaling.policy.is_some());
        let mut vertices = self.vertices.read(self.owner, cluster, &details, autoscaled.is_some()).await?;
        let mut garbage_collection = None;
        if let Some(job) = autoscaled {
            let task_managers = add_subtask_times(cluster, id, &mut vertices).await?;
            let among = (job.kind == JobKind::SessionJob).then_some(&task_managers[..]);
            garbage_collection = autoscale::garbage_collection(cluster, among).await;
        }
        Ok(Reading {
            now_ms: details.now.unwrap_or_else(now_ms),
            is_running: details.is_fully_running(),
            vertices,
            checkpoints: self.checkpoints.read(self.flink, id).await?,
            restarts,
            garbage_collection,
            new_failures: self.failures.count(self.owner, cluster, restarts).await?,
        })
    }

    /// Adds the causes. A recorded problem stays as it is if only the numbers in its cause differ.
    async fn explain(
        &self,
        found: &[(ProblemKind, u64)],
        recorded: &[Problem],
        reading: &Reading,
        sample: &Sample,
    ) -> Vec<Problem> {
        let words = |problem: &Problem| problem.cause.replace(|letter: char| letter.is_ascii_digit(), "");
        let mut problems = Vec::new();
        for &(kind, lasted_ms) in found {
            let cause = match kind {
                ProblemKind::StalledCheckpoints => self.stall_cause(reading, sample, lasted_ms).await,
                ProblemKind::GrowingLag => lag_cause(sample),
                _ => self.last_failure().await.unwrap_or_else(|| "Flink reports no cause".to_owned()),
            };
            let cause = self.owner.masked(&cause).await;
            let known = recorded.iter().find(|known| known.kind == kind);
            let since = known.map_or_else(|| now_ms().saturating_sub(lasted_ms), |known| known.since);
            let problem = Problem::new(kind, since, root_cause(&cause));
            problems.push(known.filter(|known| words(known) == words(&problem)).cloned().unwrap_or(problem));
        }
        problems
    }

    async fn last_failure(&self) -> Option<String> {
        let (_, trace) = self.flink.cluster.failure(self.owner.id.as_str()).await.ok()?;
        Some(trace).filter(|trace| !trace.is_empty())
    }

    /// Returns the most specific cause that Flink has. Its statistics name only the kind of a checkpoint's failure.
    async fn stall_cause(&self, reading: &Reading, sample: &Sample, lasted_ms: u64) -> String {
        let checkpoints = &reading.checkpoints;
        let stalled_ms = checkpoints.completed_at_ms.unwrap_or(reading.now_ms.saturating_sub(lasted_ms));
        let has_failed = self.failures.last_ms >= Some(stalled_ms);
        let failure = if has_failed { self.last_failure().await } else { None };
        let is_specific =
            failure.as_ref().is_some_and(|failure| !failure.contains(TOO_MANY_FAILED_CHECKPOINTS));
        let logged = match self.dir.cloned() {
            Some(dir) if !is_specific => blocking(move || log::checkpoint_failure(&dir)).await,
            Some(_) | None => None,
        };
        if let Some(failure) = logged.or(failure) {
            return failure;
        }
        let bottleneck = bottleneck(sample).map(|operator| operator.id.as_str());
        if let Some(waiting) = checkpoints::waiting_for(self.flink, &self.owner.id, reading, bottleneck).await
        {
            return waiting;
        }
        let guess = if !reading.is_running {
            "not all tasks are running"
        } else if self.checkpoints.has_new_failures {
            "Flink fails to trigger them; the JobManager's log has the cause"
        } else {
            // It first creates the checkpoint's directory, and reports nothing while it retries that.
            "the JobManager starts none, probably because it cannot reach the checkpoint storage"
        };
        checkpoints.failure.clone().unwrap_or_else(|| guess.to_owned())
    }
}

fn bottleneck(sample: &Sample) -> Option<&OperatorSample> {
    sample.operators.iter().find(|operator| operator.is_bottleneck)
}

fn lag_cause(sample: &Sample) -> String {
    let symptom = match sample.totals.records_in_per_second {
        Some(0.0) => "the job reads no records",
        _ => "the input is faster than the job",
    };
    match bottleneck(sample) {
        Some(operator) if operator.records_in_per_second == Some(0.0) => {
            format!("{symptom}; the bottleneck is {}, which is blocked", operator.name)
        }
        Some(operator) => format!("{symptom}; the bottleneck is {}", operator.name),
        None => format!("{symptom}; no operator is busy, so check the source"),
    }
}
