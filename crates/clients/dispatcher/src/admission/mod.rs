//! Admits the runs submitted through `/run-async` and `/jars/:jarid/run`. The function `admit` has the steps.
//!
//! A run's trigger id is its idempotency key. One transaction creates the run and its job, if no run has that id (see
//! [`records::runs::admit_run`]). That compare alone guarantees one job for each id, until `run.token-retention` after the job's
//! end. The lookups here only let a retry skip the validation, the upload and the limits, which could reject a run that is
//! already admitted.

mod candidate;
mod commit;
pub(crate) mod dry_run;
pub(crate) mod earlier_state;
pub(crate) mod fields;
mod foreign_keys;
mod limits;
mod package_class;
mod placeholders;
mod program;
mod repeats;
pub(crate) mod scheduled;
pub(crate) mod script;
mod script_settings;
pub(crate) mod settings;
pub(crate) mod sharing;
pub(crate) mod start_state;
pub(crate) mod submission;
pub(crate) mod template;
mod validate;
pub(crate) mod warnings;

use std::collections::BTreeSet;

use flink_api::RestError;
use http::StatusCode;
use records::keys::PackageKey;
use records::ownership::Actor;
use records::packages::{resolve_for, sweep_private};
use records::record::PackageRef;
use records::runs::{self, Admitted};
use records::{Class, PackageId, Rejection, Scope, TriggerId};
use rest_types::ErrorCode;

use self::candidate::{Candidate, Preflight};
use self::commit::commit_run;
use self::limits::{acquire_permit, is_limit_reached, lock_quota};
use self::package_class::class_program;
use self::program::{Program, attached_program, uploaded_program};
use self::sharing::Submitter;
use self::submission::AdmissionRequest;
use self::validate::{Validated, validate};
use crate::error::{ApiError, has_code};
use crate::services::jar_deploy::{deploy_jar, find_shared};
use crate::state::AppState;

/// A run that this request or an earlier, equal one admitted.
#[derive(Debug, Clone)]
pub(crate) struct Accepted {
    /// The run's trigger id. It is generated if the client sent none.
    pub trigger: TriggerId,
    /// The run's job, and whether this request created it.
    pub admitted: Admitted,
}

/// Admits a run, even if the client disconnects. `permit` limits the concurrent requests, and is held until the end.
pub(crate) async fn admit_detached(
    app: &AppState,
    request: AdmissionRequest,
    permit: impl Send + 'static,
) -> Result<Accepted, ApiError> {
    let app = app.clone();
    detached(async move {
        let _permit = permit;
        admit(&app, request).await
    })
    .await
}

/// Admits a run, or returns the equal one that was admitted before.
pub(crate) async fn admit(app: &AppState, request: AdmissionRequest) -> Result<Accepted, ApiError> {
    let (candidate, preflight) = Candidate::read(app, request).await?;
    let count_if_throttled = throttle_counter(app);

    // 1. A retry gets the earlier run. Another request with the same trigger id fails here.
    let admitted = if let Some(earlier) = candidate.find_earlier(&preflight.view)? {
        earlier
    } else {
        // 2. Check the request before anything is stored.
        let validated = validate(app, &candidate, &preflight).await.inspect_err(count_if_throttled)?;

        // 3. Store an attached JAR, and commit the run.
        let admitted = match store_and_commit(app, &candidate, &preflight, &validated).await {
            // A concurrent retry of this request may have taken the last capacity. Then the run is admitted after all.
            Err(error) if is_limit_reached(&error) => {
                let view = app.fresh(Scope::run(&candidate.trigger)).await?;
                candidate.find_earlier(&view)?.ok_or(error).inspect_err(count_if_throttled)?
            }
            admitted => admitted?,
        };
        let node = &app.options.node_name;
        // The request has no audit line without `security.enable`, and none with the code if its client has disconnected.
        let code = admitted.code.as_ref().map(ToString::to_string);
        tracing::info!(trigger = %candidate.trigger, job = %admitted.job, node, new = admitted.new, code, "run accepted");
        admitted
    };

    app.metrics.run(if admitted.new { "accepted" } else { "repeated" });
    if !admitted.new {
        repeats::record(app, &candidate.trigger, &admitted.job, &candidate.actor).await;
    }
    Ok(Accepted { trigger: candidate.trigger, admitted })
}

/// Finds or creates the package that holds the run's JAR, and commits the run with it.
async fn store_and_commit(
    app: &AppState,
    candidate: &Candidate,
    preflight: &Preflight,
    validated: &Validated,
) -> Result<Admitted, ApiError> {
    let submitter = Submitter::new(&preflight.view, &candidate.actor);
    if candidate.attached_jar.is_some() {
        // This only saves the upload of a JAR whose run would be rejected. The check under the lock is authoritative.
        submitter.check_waiting(app).await?;
    }
    let class_path =
        resolve_packages(app, &candidate.options.packages_with(&candidate.stated), &candidate.actor).await?;
    let commit_within_limits = async |program: Program| {
        let _quota_lock = lock_quota(app, &submitter, &candidate.actor).await?;
        submitter.check_waiting(app).await?;
        let _queue_permit = acquire_permit(app, candidate, preflight).await?;
        commit_run(app, candidate, validated, program, class_path.clone()).await
    };

    let Some(jar) = &candidate.attached_jar else {
        let program = stored_program(app, candidate, preflight, &class_path).await?;
        return commit_within_limits(program).await;
    };
    // This fails for a JAR that cannot run, which is then not stored.
    let program = attached_program(&candidate.stated, jar, None).await?;
    // An earlier run of the same owner may have stored an equal JAR.
    if let Some(package) = find_shared(app, jar, &candidate.actor).await? {
        match commit_within_limits(Program { package, ..program.clone() }).await {
            // That package was removed meanwhile, so the JAR must be stored again.
            Err(ApiError::Rejected(Rejection {
                class: Class::NotFound | Class::PackageNotReady, ..
            })) => {}
            admitted => return admitted,
        }
    }
    // A private package belongs to the runs that use it, and is removed when the last of their jobs ends.
    let package = deploy_jar(app, "private", jar, &candidate.actor).await?.package;
    let admitted = commit_within_limits(Program { package: package.clone(), ..program }).await;
    remove_unused_upload(app, &package, &admitted).await;
    admitted
}

/// Returns the program of a request that attaches no JAR: one that was uploaded earlier, or a class of a package.
async fn stored_program(
    app: &AppState,
    candidate: &Candidate,
    preflight: &Preflight,
    class_path: &[PackageRef],
) -> Result<Program, RestError> {
    match &candidate.stated.jar_id {
        Some(_) => uploaded_program(&candidate.stated, preflight.jar.as_ref()),
        None => class_program(app, &candidate.stated, class_path).await,
    }
}

/// Removes an attached JAR if the request was rejected or an equal one won the race. After an unknown outcome the JAR
/// stays, and the package reconciler removes it if the run was not admitted.
async fn remove_unused_upload(app: &AppState, package: &PackageRef, admitted: &Result<Admitted, ApiError>) {
    let is_needed = match admitted {
        Ok(admitted) => admitted.program.as_ref() == Some(package),
        Err(ApiError::Rejected(_)) => false,
        // In these two cases, the transaction was not applied.
        Err(error) if is_limit_reached(error) => false,
        Err(ApiError::Rest(error)) if has_code(error, ErrorCode::Overloaded) => false,
        Err(_) => true,
    };
    if is_needed {
        return;
    }
    let removed =
        app.commit_plan(&Scope::version(&package.id), |view| sweep_private(view, &package.id)).await;
    if let Err(failure) = removed {
        tracing::warn!(package = %package.id, %failure, "failed to remove an unused upload; the package reconciler will remove it");
    }
}

/// Fails if [`admit`] would, once the packages of `to_upload` exist. It stores nothing.
pub(crate) async fn preview(
    app: &AppState,
    request: AdmissionRequest,
    to_upload: &[PackageId],
) -> Result<(), ApiError> {
    let (candidate, preflight) = Candidate::read(app, request).await?;
    if candidate.find_earlier(&preflight.view)?.is_some() {
        return Ok(());
    }
    // A submission with local files begins with a preview, and ends at its 429.
    let count_if_throttled = throttle_counter(app);
    validate(app, &candidate, &preflight).await.inspect_err(count_if_throttled)?;
    let packages = candidate.options.packages_with(&candidate.stated);
    let class_path = template::class_path(app, &packages, to_upload, &candidate.actor).await?;
    runs::check_package_count(BTreeSet::from_iter(class_path.iter().map(|package| &package.id)).len())?;
    match &candidate.attached_jar {
        Some(jar) => attached_program(&candidate.stated, jar, None).await?,
        None => stored_program(app, &candidate, &preflight, &class_path).await?,
    };
    Submitter::new(&preflight.view, &candidate.actor).check_waiting(app).await.inspect_err(count_if_throttled)
}

/// Returns a function that counts a 429 in the metrics.
fn throttle_counter(app: &AppState) -> impl Fn(&ApiError) + Copy {
    |error| {
        if is_limit_reached(error) {
            app.metrics.run("limited");
        }
    }
}

/// Resolves the packages that a request names, such as `lib` or `lib:1.2.0`, to stored versions.
async fn resolve_packages(
    app: &AppState,
    names: &[String],
    actor: &Actor,
) -> Result<Vec<PackageRef>, ApiError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    // This only bounds the size of the read. The planner checks the exact limit, after it has merged duplicates.
    if names.len() > runs::MAX_PACKAGES {
        runs::check_package_count(names.len())?;
    }
    let scope = names.iter().fold(Scope::default(), |scope, text| match text.parse::<PackageId>() {
        Ok(package_id) => scope.and_key(&PackageKey::new(&package_id)),
        Err(_) => scope.and_versions(text.split(':').next().unwrap_or(text)),
    });
    let (view, audience) = (app.fresh(scope).await?, actor.audience());
    let resolve = |text: &String| {
        let package = resolve_for(&view, text, &audience)?;
        if let Some(record) = view.get(&PackageKey::new(&package.id))? {
            app.check_package_readable(actor, &package.id, &record)?;
        }
        Ok(package)
    };
    names.iter().map(resolve).collect()
}

/// Runs `work` to completion even if the client disconnects.
pub(crate) async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
) -> Result<T, ApiError> {
    match tokio::spawn(work).await {
        Ok(done) => done,
        Err(error) => {
            tracing::error!(%error, "request task failed");
            let text = "internal error: the request handler failed; the request may have been accepted";
            Err(RestError::new(StatusCode::INTERNAL_SERVER_ERROR, text).into())
        }
    }
}
