//! Updates a run from its job: the phase while it is in progress, and then the result. Only the run's owner does this.

use kv_client::Stored;
use kv_types::{LeaseId, Revision};

use crate::keys::{JobKey, RunKey, RunOwnerKey, RunTokenKey};
use crate::names::TriggerId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{
    Exit, ExitClass, FailureCause, Job, JobState, Phase, Run, RunResult, RunToken, TokenEnd,
};
use crate::rejection::Rejection;
use crate::view::View;

/// A request by a run's owner to update the run.
#[derive(Debug, Clone)]
pub struct Advance {
    /// The run's trigger id.
    pub trigger: TriggerId,
    /// The owner's epoch.
    pub epoch: Revision,
    /// The retention lease for the completed run, if its job has ended. 0 keeps it forever.
    pub run_retention: LeaseId,
    /// The retention lease for the run's token, if its job has ended. 0 keeps it forever.
    pub token_retention: LeaseId,
    /// The wall-clock time, for display only.
    pub now_ms: u64,
}

/// The result of [`advance()`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Advanced {
    /// The run is still in progress, in this phase.
    InProgress(Phase),
    /// The run has completed with this result.
    Completed(RunResult),
}

/// True if [`advance()`] would complete the run. Only then does it need retention leases. Scope: [`crate::Scope::run`]
/// and its job.
pub fn would_complete(view: &View, run: &Run) -> Result<bool, Rejection> {
    Ok(result(view.get(&JobKey::new(&run.job))?.as_ref(), run).is_some())
}

/// Updates the run's phase from its job, or completes the run. Scope: [`crate::Scope::run`] and its job.
pub fn advance(view: &View, request: &Advance) -> Result<Plan<Advanced>, Rejection> {
    let (run_key, owner_key) = (RunKey::new(&request.trigger), RunOwnerKey::new(&request.trigger));
    let run = view.get(&run_key)?;
    let run = run.ok_or_else(|| Rejection::fenced(format!("run {} no longer exists", request.trigger)))?;
    if let (Phase::Completed, Some(result)) = (run.phase, &run.result) {
        return Ok(Plan::already(Advanced::Completed(result.clone())));
    }
    if view.get(&owner_key)?.is_none_or(|owner| owner.create_revision != request.epoch) {
        return Err(Rejection::fenced(format!(
            "run {}: epoch {} is no longer current",
            request.trigger, request.epoch
        )));
    }
    let job = view.get(&JobKey::new(&run.job))?;
    let txn = TxnBuilder::new().if_created_at(&owner_key, request.epoch).if_unchanged(&run_key, &run);
    if let Some(result) = result(job.as_ref(), &run) {
        return complete(view, request, txn, &run, job.as_ref(), result);
    }
    let Some(job) = job else { return Err(Rejection::not_yet("the run's job is not in the loaded view")) };
    let mut record = run.value.clone();
    record.phase = shown_phase(&run, Some(&job));
    record.attempts = job.attempt;
    record.waiting = job.waiting.clone();
    let outcome = Advanced::InProgress(record.phase);
    if record == run.value {
        return Ok(Plan::already(outcome));
    }
    Ok(txn.put(&run_key, &record).returning(outcome))
}

/// Returns the phase to show. The run's record lags behind its job, because its owner skips the phases that pass
/// quickly.
pub fn shown_phase(run: &Run, job: Option<&Job>) -> Phase {
    let reached = match job {
        Some(job) if job.is_created() => Phase::Submitted,
        Some(job) if job.attempt > 0 => Phase::Launching,
        Some(job) if job.placed.is_some() || job.released_epoch.is_some() => Phase::Staging,
        Some(_) | None => Phase::Accepted,
    };
    run.phase.max(reached)
}

/// Returns the run's result once the job is created, or has ended without being created.
fn result(job: Option<&Stored<Job>>, run: &Run) -> Option<RunResult> {
    let Some(job) = job else {
        return Some(RunResult::FailureCause(FailureCause {
            class: ExitClass::JobRecordLost.to_string(),
            stack_trace: format!("the record of job {} is missing", run.job),
            extra: Default::default(),
        }));
    };
    if job.is_created() {
        return Some(
            main_failure(job).map_or_else(|| RunResult::Jobid(run.job.clone()), RunResult::FailureCause),
        );
    }
    job.state.is_terminal().then(|| RunResult::FailureCause(cause(job, job.exit.as_ref())))
}

/// [`Job::main_failure`] as a run's failure. It is the run's result too, unless the run had completed before.
pub fn main_failure(job: &Job) -> Option<FailureCause> {
    job.main_failure().map(|exit| cause(job, Some(exit)))
}

fn cause(job: &Job, exit: Option<&Exit>) -> FailureCause {
    let class = exit.and_then(|exit| exit.class.clone()).unwrap_or_else(|| {
        if job.state == JobState::Canceled {
            ExitClass::Canceled.to_string()
        } else {
            ExitClass::MainFailed.to_string()
        }
    });
    let mut lines = Vec::new();
    if let Some(code) = exit.and_then(|exit| exit.code) {
        lines.push(format!("exit code {code}"));
    }
    if let Some(signal) = exit.and_then(|exit| exit.signal) {
        lines.push(format!("killed by signal {signal}"));
    }
    lines.extend(exit.map(|exit| exit.text.clone()).filter(|text| !text.is_empty()));
    FailureCause { class, stack_trace: lines.join("\n"), extra: Default::default() }
}

fn complete(
    view: &View,
    request: &Advance,
    txn: TxnBuilder,
    run: &Stored<Run>,
    job: Option<&Stored<Job>>,
    result: RunResult,
) -> Result<Plan<Advanced>, Rejection> {
    let token_key = RunTokenKey::new(&request.trigger);
    let token = view.get(&token_key)?;
    let job_key = JobKey::new(&run.job);
    let mut record = run.value.clone();
    record.phase = Phase::Completed;
    record.result = Some(result.clone());
    record.completed_at_ms = Some(request.now_ms);
    record.waiting = None;
    record.attempts = job.map_or(run.attempts, |job| job.attempt);
    let is_held = job.is_some_and(|job| !job.state.is_terminal());
    record.is_held = is_held;
    let remembered =
        RunToken { is_held, ..RunToken::of(run, TokenEnd::Completed(result.clone()), request.now_ms) };
    let lease = |retention| if is_held { 0 } else { retention };
    // The result is final, so the job's record may change concurrently. Only its absence needs a precondition.
    let txn = if job.is_none() { txn.if_absent(&job_key) } else { txn };
    Ok(txn
        .if_unchanged(&token_key, token.as_ref())
        .put_completed_run(&request.trigger, &record, lease(request.run_retention))
        .put_leased(&token_key, &remembered, lease(request.token_retention))
        .delete(&RunOwnerKey::new(&request.trigger))
        .returning(Advanced::Completed(result)))
}
