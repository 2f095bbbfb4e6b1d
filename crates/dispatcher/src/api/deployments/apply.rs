//! Handles `PUT /deployments/:name`, which creates or upgrades a deployment.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_rest::RestError;
use records::Rejection;
use records::deployments::{Change, Changed, MAX_DEPLOYMENTS, change_scope, preview};
use records::keys::DeploymentKey;
use records::record::{Capability, Deployment, DeploymentPolicy};
use rest_model::{DeploymentRequest, ErrorResponse};
use utoipa::ToSchema;

use super::request::{StartParameters, change_request, check_state, commit, respond_with};
use crate::admission::settings::check_dispatchers;
use crate::admission::template::{packages_to_upload, read_body, run_template};
use crate::admission::warnings::warnings_of;
use crate::error::ApiError;
use crate::params::{QueryParameters as _, actor_of, flag_of, parameters_of};
use crate::services::{deployments, jar_deploy, scripts};
use crate::state::AppState;

/// A deployment with an attached JAR, which is the only file part and can have any field name.
#[derive(ToSchema)]
#[expect(dead_code, reason = "the form is parsed as a stream")]
struct DeploymentForm {
    /// The JAR to run.
    #[schema(value_type = String, content_media_type = "application/java-archive")]
    jarfile: Vec<u8>,
    /// The deployment, as JSON.
    request: DeploymentRequest,
}

/// Creates a deployment, or changes it.
///
/// A run that differs from the desired generation's becomes a new generation, and an equal request changes nothing. The
/// response comes once the change is stored, before the upgrade.
#[utoipa::path(put, path = "/deployments/{name}", tag = "deployments", operation_id = "deployment_apply",
    params(("name" = String, Path, description = "1 to 40 letters, digits, dots, dashes and underscores"),
        ("dry-run" = Option<bool>, Query, description = "Validate the request and return what it would change"),
        ("to-upload" = Option<String>, Query, description = "With `dry-run`: packages of the run that do not exist yet, as `NAME:VERSION` with commas between them"),
        StartParameters),
    request_body(content((DeploymentRequest = "application/json"), (DeploymentForm = "multipart/form-data"))),
    responses((status = 200, description = "What has changed", body = Changed),
        (status = 404, description = "The JAR or a package does not exist", body = ErrorResponse),
        (status = 409, description = "The deployment is being deleted or has another engine, or the job cannot be adopted", body = ErrorResponse)))]
pub(crate) async fn apply(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let _permit = app.room_for_a_run()?;
    let (query, actor) = (
        parameters_of(&request, &[StartParameters::NAMES, &["dry-run", "to-upload"]].concat())?,
        actor_of(&request),
    );
    let (policy, run, jar): (DeploymentPolicy, _, _) =
        read_body(&app, request, "deployment").await.map_err(RestError::in_own_words)?;
    if policy.autoscale.is_some() {
        check_dispatchers(&app, Capability::AUTOSCALING, "autoscale").await?;
    }
    let (known, warnings) = (deployments::read(&app, &name).await?, warnings_of(&run.0, &run.1));
    if known.is_none()
        && app.mirror.views().borrow().keys::<DeploymentKey>().is_ok_and(|all| all.len() >= MAX_DEPLOYMENTS)
    {
        return Err(Rejection::wrong_state(format!(
            "the cluster has its limit of {MAX_DEPLOYMENTS} deployments: delete one"
        ))
        .into());
    }
    let (pinned, to_upload) = (known.as_ref().map(Deployment::pinned_runs), packages_to_upload(&query)?);
    let (template, is_new_jar) = run_template(&app, run, jar.as_ref(), pinned, &to_upload, &actor).await?;
    let mut request =
        change_request(&app, name, Change::Apply(policy, Box::new(template)), &query, actor).await?;
    let mut changed = preview(&app.fresh(change_scope(&request, known.as_ref())).await?, &request)?;
    check_state(&app, &mut request, known.as_ref()).await?;
    if !flag_of(&query, "dry-run")? {
        // If the change then fails, the package reconciler removes the package, because nothing pins it.
        if let (Change::Apply(_, run), Some(file), true) = (&mut request.change, &jar, is_new_jar) {
            run.spec.program = jar_deploy::deploy_jar(&app, "private", file, &request.actor).await?.package;
        }
        changed = commit(&app, &request, known.as_ref()).await?;
    } else if let Change::Apply(_, run) = &request.change {
        let old = known.as_ref().and_then(|record| record.generation(record.desired));
        let (old, new) = (old.map(|desired| &desired.run.spec), (&run.spec, jar.as_ref()));
        changed.warnings.extend(scripts::add_diff(&app, &mut changed.differences, old, new).await);
    }
    changed.warnings.extend(warnings);
    Ok(respond_with(changed))
}
