//! Brings a running job to the parallelism in its record, and takes the steps of [`records::scaling`] that change it.

mod advice;
mod run;
mod slots;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client_runtime::now_ms;
use flink_api::cluster::ClusterError;
use flink_api::responses::JobStatus;
use job_guard::spec::AttemptDir;
use records::progress::VertexReading;
use records::record::{Job, JobKind, JobScaling};
use records::scaling::{self, Decision, Outcome, Proposal, decide, fixed_operators, update_scaling};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::advice::{Advice, Advisor};
use self::slots::Supply;
use super::onsets::Onsets;
use super::sampler::sample;
use super::vertices::VertexReader;
use crate::engine::flink::{Flink, PERIOD};
use crate::job::owner::Owner;

/// How often Flink is asked while no rescale is in progress.
const IDLE_PERIOD: Duration = Duration::from_secs(10);
/// Flink logs an error each time that it is asked for the bounds of a job without the adaptive scheduler.
const UNSUPPORTED_FOR: Duration = Duration::from_secs(600);
/// Flink may delay a rescale until the next checkpoint. One that takes longer than this no longer excuses restarts.
const RESCALE_TIMEOUT: Duration = Duration::from_secs(600);

const NOT_ADAPTIVE: &str = "the job does not use the adaptive scheduler (jobmanager.scheduler)";
const UNMARKED: &str = "Flink does not report which operators the program has fixed at 1: name an operator, or give \
                        the run a parallelism of at least 2";

/// The autoscaler's latest outcome, with the parallelism at which it was measured.
pub(super) type Measurement = Option<(Vec<u32>, Outcome)>;

/// The job's vertices, with the parallelism that they are to have.
struct Layout {
    vertices: Vec<VertexReading>,
    /// What Flink has been told, or `None` without the adaptive scheduler.
    bounds: Option<BTreeMap<String, u32>>,
    /// The parallelism with which the tasks run, and the slots that they occupy.
    actual: Vec<u32>,
    used_slots: u32,
    /// True if all tasks run with the parallelism in `vertices`.
    is_reached: bool,
}

impl Layout {
    fn parallelism(&self) -> Vec<u32> {
        self.vertices.iter().map(|vertex| vertex.parallelism).collect()
    }

    fn slots(&self) -> u32 {
        scaling::slots(&self.vertices, &self.parallelism())
    }

    /// A job that lacks some of its slots cannot grow, and says nothing about its last growth. It may still shrink.
    fn applicable(&self, outcome: Outcome, scaling: &JobScaling) -> Option<Outcome> {
        if self.actual == self.parallelism() {
            return Some(outcome);
        }
        let mut proposal = outcome.proposal.filter(|proposal| proposal.slots() < self.used_slots)?;
        proposal.vertices.clone_from(&self.vertices);
        Some(Outcome { proposal: Some(proposal), baselines: scaling.baselines.clone(), ..outcome })
    }
}

struct Rescaler<'a> {
    owner: &'a Owner,
    flink: &'a Flink,
    measurements: watch::Receiver<Measurement>,
    vertices: VertexReader,
    advisor: Advisor,
    /// When Flink last rejected the request for the job's bounds.
    rejected_at: Option<Instant>,
    /// The slots whose TaskManagers are awaited, and since when.
    awaited: Option<(u32, Instant)>,
    /// The autoscaler's growth for which TaskManagers are starting.
    pending: Option<Proposal>,
    /// The rescale in progress, by the number of its decision.
    rescales: Onsets<u32>,
}

/// Samples and rescales the job while the cluster has it.
pub(super) async fn sample_and_rescale(owner: &Owner, flink: &Flink, dir: Option<&AttemptDir>) -> ! {
    let (sender, measurements) = watch::channel(None);
    let (vertices, advisor) = Default::default();
    let rescaler = Rescaler {
        owner,
        flink,
        measurements,
        vertices,
        advisor,
        rejected_at: None,
        awaited: None,
        pending: None,
        rescales: Onsets::default(),
    };
    tokio::select! {
        never = Box::pin(sample(owner, flink, dir, &sender)) => never,
        never = Box::pin(rescaler.run()) => never,
    }
}

/// True while the job is being rescaled, which restarts it once or twice.
pub(super) fn is_in_progress(owner: &Owner) -> bool {
    owner.cached().is_some_and(|job| run::is_in_progress(&job) || job.scaling.status.is_rescaling)
}

impl Rescaler<'_> {
    async fn run(mut self) -> ! {
        let mut is_classified = false;
        let mut idle_until = Instant::now();
        loop {
            if let Some(job) = self.owner.cached() {
                is_classified = is_classified || self.classify(&job).await;
                let has_news =
                    job.scaling.request.is_some() || self.measurements.has_changed().unwrap_or(false);
                if run::is_in_progress(&job) {
                    self.follow_run(&job).await;
                } else if has_news || idle_until <= Instant::now() {
                    let is_busy = self.step(&job).await.unwrap_or_else(|error| {
                        tracing::debug!(%error, "failed to read the job's parallelism");
                        false
                    });
                    idle_until = Instant::now() + if is_busy { Duration::ZERO } else { IDLE_PERIOD };
                }
                // A restart that the monitor saw only after the rescale would count as a failure.
                if job.is_application() && (idle_until <= Instant::now() || is_in_progress(self.owner)) {
                    self.flink.hurry();
                }
            }
            sleep(PERIOD).await;
        }
    }

    /// Returns true if the next step is due at once.
    async fn step(&mut self, job: &Job) -> Result<bool, ClusterError> {
        let (scaling, measurement) = (job.scaling.clone(), self.measurements.borrow_and_update().clone());
        self.rescales.observe(scaling.status.is_rescaling.then(|| scaling.status.last_number()));
        // During a rescale, it is of the parallelism before.
        let measurement = if scaling.status.is_rescaling { None } else { measurement };
        let mut advice = measurement.as_ref().and_then(|(_, outcome)| Advice::of(outcome, &scaling));
        let mut is_busy = false;
        let has_own_slots = job.application().is_some_and(|application| application.slots > 0);
        if (scaling.is_active() || has_own_slots)
            && let Some(layout) = self.layout(job).await?
        {
            let outcome = measurement.filter(|(parallelism, _)| *parallelism == layout.actual);
            let outcome = outcome.and_then(|(_, outcome)| layout.applicable(outcome, &scaling));
            is_busy = self.steer(job, &layout, outcome, &mut advice).await?;
        }
        if let Some(advice) = self.advisor.update(scaling.status.advice.as_ref(), advice, Instant::now()) {
            self.note(|scaling| scaling.status.advice.clone_from(&advice)).await;
        }
        Ok(is_busy)
    }

    /// Returns `None` while the job has no plan.
    async fn layout(&mut self, job: &Job) -> Result<Option<Layout>, ClusterError> {
        let (cluster, id) = (&self.flink.cluster, self.owner.id.as_str());
        let details = cluster.job_details(id).await?;
        if details.state != JobStatus::Running || !details.has_layout() {
            return Ok(None);
        }
        let mut bounds = None;
        let may_be_adaptive = job.kind == JobKind::SessionJob || job.spec.has_adaptive_scheduler();
        if may_be_adaptive && self.rejected_at.is_none_or(|at| at.elapsed() >= UNSUPPORTED_FOR) {
            match cluster.parallelism_bounds(id).await {
                Ok(found) => bounds = Some(found),
                Err(ClusterError::Rejected { .. }) if job.kind == JobKind::SessionJob => {
                    self.rejected_at = Some(Instant::now())
                }
                Err(error) => return Err(error),
            }
        }
        let mut vertices = self.vertices.structure(self.owner, &details).await;
        let scaling = job.scaling.clone();
        let actual: Vec<_> = vertices.iter().map(|vertex| vertex.parallelism).collect();
        let used_slots = scaling::slots(&vertices, &actual);
        let mut is_reached = details.is_fully_running();
        for vertex in &mut vertices {
            let scaled =
                if scaling.fixed.is_some() { scaling.status.parallelism.get(&vertex.id) } else { None };
            let bound = bounds.as_ref().and_then(|bounds| scaled.or(bounds.get(&vertex.id)));
            let wanted = bound.map_or(vertex.parallelism, |bound| vertex.max_parallelism.min(*bound));
            is_reached &= vertex.parallelism == wanted;
            vertex.parallelism = wanted;
        }
        Ok(Some(Layout { vertices, bounds, actual, used_slots, is_reached }))
    }

    async fn steer(
        &mut self,
        job: &Job,
        layout: &Layout,
        outcome: Option<Outcome>,
        advice: &mut Option<Advice>,
    ) -> Result<bool, ClusterError> {
        let scaling = job.scaling.clone();
        if scaling.fixed.is_none() && scaling.is_active() {
            self.note_program(job, layout).await;
            return Ok(true);
        }
        self.apply(&scaling, layout).await;
        if let Some(outcome) = outcome.as_ref().filter(|outcome| outcome.baselines != scaling.baselines) {
            self.note(|scaling| scaling.baselines.clone_from(&outcome.baselines)).await;
        }
        // A load that comes in bursts would otherwise give back the TaskManagers before they have started.
        // A limit, such as an operator that has become blocked, withdraws the growth.
        let is_limited = outcome.as_ref().is_some_and(|outcome| outcome.limit.is_some());
        let pending =
            self.pending.take().filter(|pending| !is_limited && pending.before() == layout.parallelism());
        let proposal = match (&scaling.request, &scaling.fixed) {
            (Some(request), Some(fixed)) => {
                Some(Proposal::requested(layout.vertices.clone(), fixed, request))
            }
            _ if scaling.applies() => pending
                .into_iter()
                .chain(outcome.and_then(|outcome| outcome.proposal))
                .max_by_key(Proposal::slots),
            _ => None,
        };
        let obstacle = obstacle(job, layout);
        let wanted = if obstacle.is_some() { 0 } else { proposal.as_ref().map_or(0, Proposal::slots) };
        let Some(supply) = self.supply(job, layout, wanted.max(layout.slots())).await? else {
            if scaling.request.is_none() && wanted > layout.slots() {
                self.pending = proposal;
            }
            return Ok(true);
        };
        let Some(proposal) = proposal else {
            let is_short =
                !scaling.status.is_rescaling && layout.used_slots.max(supply.slots) < layout.slots();
            if is_short {
                *advice = Some(Advice::degraded(layout.used_slots, layout.slots(), &supply));
            }
            return Ok(scaling.status.is_rescaling);
        };
        let (granted, shortage) = grant(&proposal, obstacle, &supply);
        if granted.changes().next().is_none() && scaling.request.is_none() {
            *advice = shortage.map(|shortage| Advice::blocked(&proposal, &shortage));
            return Ok(false);
        }
        let (follows, request) = (scaling.status.last_number(), scaling.request);
        let (owner, decision) =
            (self.owner, Decision { granted, shortage, request, follows, now_ms: now_ms() });
        owner.note(|view| decide(view, &owner.id, owner.epoch, &decision)).await;
        Ok(true)
    }

    /// Records which operators the program has fixed at 1, and forgets the scaled values that it has no use for.
    async fn note_program(&self, job: &Job, layout: &Layout) {
        let fixed = fixed_operators(&layout.vertices, job.spec.parallelism);
        let ids = layout.vertices.iter().map(|vertex| &vertex.id);
        let scalable: BTreeSet<_> = ids.filter(|id| !fixed.contains(*id)).collect();
        self.note(|scaling| {
            scaling.fixed.get_or_insert_with(|| fixed.clone());
            let status = &mut scaling.status;
            status.parallelism.retain(|id, _| scalable.contains(id));
            let scaled = |vertex: &VertexReading| {
                status.parallelism.get(&vertex.id).copied().unwrap_or(vertex.parallelism)
            };
            let wanted: Vec<_> = layout.vertices.iter().map(scaled).collect();
            status.slots =
                if status.parallelism.is_empty() { 0 } else { scaling::slots(&layout.vertices, &wanted) };
        })
        .await;
    }

    /// Tells Flink the recorded parallelism, and records when the job has reached it.
    async fn apply(&self, scaling: &JobScaling, layout: &Layout) {
        let differs = |bounds: &&BTreeMap<String, u32>| {
            layout.vertices.iter().any(|vertex| bounds.get(&vertex.id) != Some(&vertex.parallelism))
        };
        let is_overdue = self.rescales.earliest().is_some_and(|seen| seen.elapsed() > RESCALE_TIMEOUT);
        if let Some(mut bounds) = layout.bounds.as_ref().filter(differs).cloned() {
            // The decision may be of an earlier owner, or of an earlier job (P9).
            if !self.owner.read().await.is_ok_and(|job| scaling::obstacle(&job).is_none()) {
                return;
            }
            self.note(|scaling| scaling.status.is_rescaling = true).await;
            bounds.extend(layout.vertices.iter().map(|vertex| (vertex.id.clone(), vertex.parallelism)));
            match self.flink.cluster.set_parallelism_bounds(self.owner.id.as_str(), &bounds).await {
                Ok(()) => tracing::info!(slots = layout.slots(), "asked Flink to rescale the job"),
                Err(error) => tracing::warn!(%error, "failed to rescale the job; retrying"),
            }
        } else if scaling.status.is_rescaling && (layout.is_reached || is_overdue) {
            let known = scaling.status.last_number();
            self.note(|scaling| scaling.status.is_rescaling &= scaling.status.last_number() != known).await;
        }
    }

    async fn note(&self, change: impl Fn(&mut JobScaling) + Send + Sync) {
        let owner = self.owner;
        owner.note(|view| update_scaling(view, &owner.id, owner.epoch, &change)).await;
    }
}

/// Returns why the job's next proposal cannot be applied.
fn obstacle(job: &Job, layout: &Layout) -> Option<String> {
    let is_unmarked = layout.vertices.iter().any(|vertex| vertex.has_own_parallelism.is_none());
    if layout.bounds.is_none() {
        Some(NOT_ADAPTIVE.to_owned())
    } else if is_unmarked
        && job.spec.parallelism == 1
        && job.scaling.request.as_ref().is_none_or(|request| request.operator.is_none())
    {
        Some(UNMARKED.to_owned())
    } else {
        scaling::obstacle(job)
    }
}

/// Returns the part of a proposal that is possible, and why that is not all.
fn grant(proposal: &Proposal, obstacle: Option<String>, supply: &Supply) -> (Proposal, Option<String>) {
    if obstacle.is_some() {
        let mut nothing = proposal.clone();
        nothing.parallelism = proposal.before();
        return (nothing, obstacle);
    }
    let granted = proposal.within(supply.slots);
    let shortage =
        format!("it needs {} slots, and can have {}: {}", proposal.slots(), supply.slots, supply.limit);
    let is_partial = granted.parallelism != proposal.parallelism;
    (granted, is_partial.then_some(shortage))
}
