//! Rebuilds the token of a live job's run. The first two releases let a run and its token expire while the job lived (P3).

use std::collections::HashSet;

use super::{Step, StepPlan};
use crate::keys::{JobKey, RunKey, RunTokenKey};
use crate::names::JobId;

use crate::plan::{Plan, TxnBuilder, unless_stale};
use crate::record::{Job, RecordedOptions, RunResult, RunToken, StatedRequest, TokenEnd};
use crate::rejection::Rejection;
use crate::runs::hold;
use crate::view::{Scope, View};

pub(super) fn jobs_to_verify(cache: &View) -> Result<HashSet<JobKey>, Rejection> {
    let jobs = cache.all::<JobKey>()?.into_iter();
    Ok(jobs.filter(|(_, job)| may_lack_token(job)).map(|(key, _)| key).collect())
}

/// Every release that records a job's code also holds its run.
fn may_lack_token(job: &Job) -> bool {
    !job.state.is_terminal() && !job.kind.is_auxiliary() && job.code.is_none()
}

pub(super) fn step(cache: &View, key: &JobKey, now_ms: u64) -> Result<Option<Step>, Rejection> {
    // The watch cache drops a job that has ended.
    if !cache.knows(key) {
        return Ok(None);
    }
    let Some(known) = cache.readable(key)?.filter(|job| may_lack_token(job)) else { return Ok(None) };
    let own_key = key.clone();
    Ok(Some(Step::new(key, Scope::run(&known.trigger).and_key(key), move |view| {
        let plan = unless_stale(view, (&own_key, &known.value), || migrate(view, &own_key, now_ms))?;
        Ok(plan.map(Option::flatten))
    })))
}

fn migrate(view: &View, key: &JobKey, now_ms: u64) -> StepPlan {
    let Some(job) = view.get(key)?.filter(|job| may_lack_token(job)) else { return Ok(Plan::already(None)) };
    let (run, token) = (RunKey::new(&job.trigger), RunTokenKey::new(&job.trigger));
    if view.created_at(&run)?.is_some() || view.created_at(&token)?.is_some() {
        // A token with a lease could expire after this step, which is not repeated.
        return Ok(hold(view, &key.job)?.map(|_| None));
    }
    let txn = TxnBuilder::new().if_absent(&run).if_absent(&token).if_unchanged(key, &job);
    Ok(txn.put(&token, &rebuilt_token(&key.job, &job, now_ms)).returning(None))
}

fn rebuilt_token(id: &JobId, job: &Job, now_ms: u64) -> RunToken {
    let stated = StatedRequest {
        program_args: Some(job.spec.args.clone()),
        savepoint_path: job.spec.savepoint_path.clone(),
        flink_configuration: Some(job.spec.configuration.clone()),
        ..StatedRequest::default()
    };
    RunToken {
        stated,
        job: id.clone(),
        // Only a delete ends a run before its job is created.
        end: if job.is_created() {
            TokenEnd::Completed(RunResult::Jobid(id.clone()))
        } else {
            TokenEnd::Deleted
        },
        ended_at_ms: job.created_at_ms.unwrap_or(now_ms),
        accepted_at_ms: job.admitted_at_ms,
        accepted_by: String::new(),
        ownership: job.ownership.clone(),
        options: RecordedOptions::only_stated(job.options.clone()),
        is_held: true,
        is_rebuilt: true,
        inputs_withheld: false,
        extra: Default::default(),
    }
}
