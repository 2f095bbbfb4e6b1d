//! Admits the runs submitted through `/run-async` and `/jars/:jarid/run`. Each step has a module, and [`admit`] calls them in
//! order:
//!
//! 1. [`parse`] turns the request into a [`Submission`] and its attached JAR. The route's handler calls it.
//! 2. [`deduplicate`] returns the earlier run if the submission is a retry.
//! 3. [`validate`] checks the submission before anything is stored.
//! 4. [`mod@choose_program`] finds the package that has the program, and uploads an attached JAR.
//! 5. [`commit`] creates the run and its job in one transaction.
//!
//! A run's trigger id is its idempotency key. The transaction of step 5 requires that no run has that id. That precondition
//! alone guarantees one job for each id, until `run.token-retention` after the job's end. Step 2 only lets a retry skip the
//! validation, the upload and the limits, which could reject a run that is already admitted.

mod choose_program;
mod commit;
mod deduplicate;
pub(crate) mod dry_run;
pub(crate) mod earlier_state;
mod foreign_keys;
mod limits;
mod package_class;
pub(crate) mod parse;
mod placeholders;
mod preflight;
mod program;
pub(crate) mod scheduled;
pub(crate) mod script;
mod script_settings;
pub(crate) mod settings;
pub(crate) mod sharing;
pub(crate) mod start_state;
pub(crate) mod template;
mod validate;
pub(crate) mod warnings;

use std::collections::BTreeSet;

use client_runtime::body::SpooledFile;
use flink_api::RestError;
use http::StatusCode;
use records::runs::{self, Admitted, Submission};
use records::{PackageId, Scope, TriggerId};

use self::choose_program::{choose_program, program_of};
use self::commit::commit_run;
use self::deduplicate::{find_earlier, record_retry};
use self::limits::is_limit_reached;
use self::preflight::Preflight;
use self::sharing::Submitter;
use self::validate::{Validated, validate_submission};
use crate::error::ApiError;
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
    submission: Submission,
    jar: Option<SpooledFile>,
    permit: impl Send + 'static,
) -> Result<Accepted, ApiError> {
    let app = app.clone();
    detached(async move {
        let _permit = permit;
        admit(&app, submission, jar.as_ref()).await
    })
    .await
}

/// Admits a run, or returns the equal one that was admitted before. `jar` is the attached JAR.
async fn admit(
    app: &AppState,
    mut submission: Submission,
    jar: Option<&SpooledFile>,
) -> Result<Accepted, ApiError> {
    let preflight = Preflight::read(app, &submission).await?;
    submission.stated.jar_digest = preflight.jar_digest(jar);
    let count_if_throttled = throttle_counter(app);

    // 2. Deduplicate: a retry gets the earlier run, and another request with the same trigger id fails.
    let admitted = if let Some(earlier) = find_earlier(&preflight.view, &submission)? {
        earlier
    } else {
        // 3. Validate.
        let validated =
            validate_submission(app, &submission, jar, &preflight).await.inspect_err(count_if_throttled)?;

        let admitted = match choose_and_commit(app, &submission, jar, &preflight, &validated).await {
            // A concurrent retry of this request may have taken the last capacity. Then the run is admitted after all.
            Err(error) if is_limit_reached(&error) => {
                let view = app.fresh(Scope::run(&submission.trigger)).await?;
                find_earlier(&view, &submission)?.ok_or(error).inspect_err(count_if_throttled)?
            }
            admitted => admitted?,
        };
        let node = &app.options.node_name;
        // The request has no audit line without `security.enable`, and none with the code if its client has disconnected.
        let code = admitted.code.as_ref().map(ToString::to_string);
        tracing::info!(trigger = %submission.trigger, job = %admitted.job, node, new = admitted.new, code, "run accepted");
        admitted
    };

    app.metrics.run(if admitted.new { "accepted" } else { "repeated" });
    if !admitted.new {
        record_retry(app, &submission, &admitted.job).await;
    }
    Ok(Accepted { trigger: submission.trigger, admitted })
}

/// Takes the steps that write to the store.
async fn choose_and_commit(
    app: &AppState,
    submission: &Submission,
    jar: Option<&SpooledFile>,
    preflight: &Preflight,
    validated: &Validated,
) -> Result<Admitted, ApiError> {
    // 4. Choose the program.
    let mut chosen = choose_program(app, submission, jar, preflight).await?;

    // 5. Commit. If the package that an attached JAR shares was removed meanwhile, the JAR is uploaded after all.
    let mut admitted = commit_run(app, submission, preflight, validated, &chosen).await;
    if let Some(jar) = jar
        && chosen.has_lost_shared_package(&admitted)
    {
        chosen.upload(app, jar, &submission.actor).await?;
        admitted = commit_run(app, submission, preflight, validated, &chosen).await;
    }
    chosen.remove_unused_upload(app, &admitted).await;
    admitted
}

/// Fails if [`admit`] would, once the packages of `to_upload` exist. It stores nothing.
pub(crate) async fn preview(
    app: &AppState,
    mut submission: Submission,
    jar: Option<&SpooledFile>,
    to_upload: &[PackageId],
) -> Result<(), ApiError> {
    let preflight = Preflight::read(app, &submission).await?;
    submission.stated.jar_digest = preflight.jar_digest(jar);
    if find_earlier(&preflight.view, &submission)?.is_some() {
        return Ok(());
    }
    // A submission with local files begins with a preview, and ends at its 429.
    let count_if_throttled = throttle_counter(app);
    validate_submission(app, &submission, jar, &preflight).await.inspect_err(count_if_throttled)?;
    let Submission { stated, options, actor, .. } = &submission;
    let class_path = template::class_path(app, &options.packages_with(stated), to_upload, actor).await?;
    runs::check_package_count(BTreeSet::from_iter(class_path.iter().map(|package| &package.id)).len())?;
    program_of(app, stated, jar, &preflight, &class_path).await?;
    Submitter::new(&preflight.view, actor).check_waiting(app).await.inspect_err(count_if_throttled)
}

/// Returns a function that counts a 429 in the metrics.
fn throttle_counter(app: &AppState) -> impl Fn(&ApiError) + Copy {
    |error| {
        if is_limit_reached(error) {
            app.metrics.run("limited");
        }
    }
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
