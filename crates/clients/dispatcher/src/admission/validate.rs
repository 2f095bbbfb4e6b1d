//! Step 3: makes the checks of a new run that come before its JAR is stored.

use client_runtime::body::SpooledFile;
use flink_api::RestError;
use http::StatusCode;
use records::record::StatedRequest;
use records::runs::Submission;

use super::preflight::Preflight;
use super::settings::Settings;
use super::sharing::Submitter;
use super::start_state::{Directories, StateReader, start_path};
use crate::error::ApiError;
use crate::flink_proxy::owners::check_stated_id;
use crate::limits::MAX_STATED_BYTES;
use crate::state::AppState;

/// What the checks have derived from a request.
pub(super) struct Validated {
    /// The request's settings, with this dispatcher's defaults.
    pub settings: Settings,
    /// The directories of savepoints or checkpoints that the job may read to start.
    pub readable_state: Directories,
}

/// Checks the request's size, the cluster's capacity, the settings, and the submitter's rights to resources, secrets and state.
pub(super) async fn validate_submission(
    app: &AppState,
    submission: &Submission,
    jar: Option<&SpooledFile>,
    preflight: &Preflight,
) -> Result<Validated, ApiError> {
    let Submission { stated, options, actor, .. } = submission;
    check_size(stated)?;
    app.check_queue(preflight.counted.in_progress)?;
    app.queue.quota.check(&*app.kv).await.inspect_err(|_| app.metrics.run("limited"))?;
    let settings = Settings::of(app, stated, options, jar).await?;
    settings.check_program(stated.has_jar())?;
    let submitter = Submitter::new(&preflight.view, actor);
    submitter.check_resources(options, &settings)?;
    submitter.check_secrets(app, stated, options, &settings).await?;
    let reader = StateReader::new(app, actor, options, &settings.configuration);
    if let Some(job) = &stated.job_id {
        check_stated_id(app, actor, job).await?;
        reader.check_unused(job).await?;
    }
    let readable_state = match start_path(stated.savepoint_path.as_deref(), &settings.configuration) {
        Some(path) => reader.check(path).await?,
        None => Directories::new(),
    };
    Ok(Validated { settings, readable_state })
}

/// Rejects with 413 a request that could be admitted but never start, because a later transaction would be too large.
fn check_size(stated: &StatedRequest) -> Result<(), RestError> {
    let bytes = serde_json::to_vec(stated).map_or(usize::MAX, |text| text.len());
    if bytes <= MAX_STATED_BYTES {
        return Ok(());
    }
    Err(RestError::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        format!(
            "the run request has {bytes} bytes, which exceeds the limit of {MAX_STATED_BYTES}; put large \
             arguments into a file or a package (packages) and name it in programArgs"
        ),
    ))
}
