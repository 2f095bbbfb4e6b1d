//! Step 5: commits the transaction that creates a run and its job.

use client_runtime::now_ms;
use kv_client::KvError;
use records::keys::{NodeKey, PackageKey, encode_segment};
use records::runs::{Admission, Admitted, ManagedRun, Submission, admit_run};
use records::{Class, Failure, JobId, Scope};

use super::choose_program::ChosenProgram;
use super::limits::{acquire_permit, lock_quota};
use super::preflight::Preflight;
use super::settings::job_spec;
use super::sharing::Submitter;
use super::validate::Validated;
use crate::error::{ApiError, of_failed_sole_write, unavailable};
use crate::state::AppState;

/// How many times the commit is attempted while this dispatcher keeps losing its session.
const SESSION_ATTEMPTS: usize = 3;

/// Commits the run, unless it would exceed the submitter's quota of waiting runs or `run.queue.max`.
pub(super) async fn commit_run(
    app: &AppState,
    submission: &Submission,
    preflight: &Preflight,
    validated: &Validated,
    chosen: &ChosenProgram,
) -> Result<Admitted, ApiError> {
    let submitter = Submitter::new(&preflight.view, &submission.actor);
    let _quota_lock = lock_quota(app, &submitter, &submission.actor).await?;
    submitter.check_waiting(app).await?;
    let _queue_permit = acquire_permit(app, submission, preflight).await?;
    commit_in_session(app, submission, validated, chosen).await
}

/// Commits the run with this dispatcher as its owner. The transaction requires the dispatcher's session, which is its
/// registration in the store under a lease. If the session ends, the commit is retried in the next one.
async fn commit_in_session(
    app: &AppState,
    submission: &Submission,
    validated: &Validated,
    chosen: &ChosenProgram,
) -> Result<Admitted, ApiError> {
    let Submission { trigger, stated, .. } = submission;
    let ChosenProgram { program, class_path, .. } = chosen;
    let spec = job_spec(stated, program.clone(), class_path.clone(), validated.settings.clone());
    let job = stated.job_id.clone().unwrap_or_else(|| JobId::from_random(rand::random()));
    let mut scope = Scope::run(trigger)
        .and_job(&job)
        .and_key(&NodeKey::new(&app.options.node_name))
        .and_key(&PackageKey::new(&spec.program.id));
    for package in &spec.class_path {
        scope = scope.and_key(&PackageKey::new(&package.id));
    }
    for attempt in 1..=SESSION_ATTEMPTS {
        let session = app.wait_for_session().await?;
        let admission = Admission {
            submission: submission.clone(),
            job: job.clone(),
            spec: spec.clone(),
            jar_name: Some(program.file_name.clone()),
            requires: validated.settings.requirements(),
            readable_state: validated.readable_state.clone(),
            started_by: None,
            dispatcher: session.me.clone(),
            lease: session.lease,
            now_ms: now_ms(),
            managed: ManagedRun::default(),
        };
        match app.commit_from_cache(&scope, |view| admit_run(view, &admission)).await {
            Ok(committed) => {
                // After a lost response, the planner finds the run already stored. If the run has this request's random job
                // id, this request created it.
                let admitted = committed.result;
                let has_our_random_id = stated.job_id.is_none() && admitted.job == job;
                return Ok(Admitted { new: admitted.new || has_our_random_id, ..admitted });
            }
            Err(failure) if is_session_lost(&failure) => {
                if attempt < SESSION_ATTEMPTS {
                    app.session_changed(&session).await;
                }
            }
            Err(failure) => {
                let is_unknown = matches!(failure, Failure::Store(KvError::Unknown(_)));
                app.metrics.run(if is_unknown { "unknown" } else { "refused" });
                let status_route = format!("GET /run-async/{}", encode_segment(trigger.as_str()));
                return Err(of_failed_sole_write(failure, &status_route));
            }
        }
    }
    app.metrics.run("refused");
    let text = "the run was not accepted: this dispatcher is shutting down or lost its lease; retry on another dispatcher";
    Err(unavailable(text).into())
}

/// Returns true if the write was rejected because this dispatcher's registration or lease is gone.
fn is_session_lost(failure: &Failure) -> bool {
    match failure {
        Failure::Rejected(rejection) => rejection.class == Class::Fenced,
        Failure::Store(KvError::Rejected { code, .. }) => *code == client_runtime::session::LEASE_NOT_FOUND,
        Failure::Store(_) | Failure::Contended => false,
    }
}
