//! Commits the transaction that creates a run and its job.

use client_runtime::now_ms;
use kv_client::KvError;
use records::keys::{NodeKey, PackageKey, encode_segment};
use records::record::PackageRef;
use records::runs::{Admission, Admitted, admit_run};
use records::{Class, Failure, JobId, Scope};

use super::candidate::Candidate;
use super::program::Program;
use super::settings::job_spec;
use super::validate::Validated;
use crate::error::{ApiError, of_failed_sole_write, unavailable};
use crate::state::AppState;

/// How many times the commit is attempted while this dispatcher keeps losing its session.
const SESSION_ATTEMPTS: usize = 3;

/// Commits the run with this dispatcher as its owner. The transaction requires the dispatcher's session, which is its
/// registration in the store under a lease. If the session ends, the commit is retried in the next one.
pub(super) async fn commit_run(
    app: &AppState,
    candidate: &Candidate,
    validated: &Validated,
    program: Program,
    class_path: Vec<PackageRef>,
) -> Result<Admitted, ApiError> {
    let Candidate { trigger, stated, .. } = candidate;
    let required_capabilities = validated.settings.requirements(&program);
    let jar_name = program.file_name.clone();
    let spec = job_spec(stated, program, class_path, validated.settings.clone());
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
        let (me, lease) = (session.me.clone(), session.lease);
        let mut admission =
            Admission::new(trigger.clone(), stated.clone(), job.clone(), spec.clone(), me, lease);
        admission.actor = candidate.actor.clone();
        admission.options = candidate.options.clone();
        admission.jar_name = Some(jar_name.clone());
        admission.hidden = candidate.hidden;
        admission.requires = required_capabilities.clone();
        admission.readable_state = validated.readable_state.clone();
        admission.now_ms = now_ms();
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
