//! Handles `PUT /deployments/:name`, which creates or upgrades a deployment.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use cluster_member::body::{SpooledFile, is_multipart};
use flink_rest::run_request::nearest;
use flink_rest::{RestError, Route};
use records::Rejection;
use records::deployments::{Change, Changed, MAX_DEPLOYMENTS, change_scope, preview};
use records::keys::DeploymentKey;
use records::record::{DeploymentPolicy, RunOptions, StatedRequest};
use rest_model::{DeploymentRequest, ErrorResponse};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

use super::request::{START, StartParameters, change_request, commit, respond_with};
use crate::admission::fields::Fields;
use crate::admission::submission::{Parts, check_one_jar, stated_of};
use crate::admission::template::run_template;
use crate::admission::warnings::warnings_of;
use crate::body::json_body;
use crate::error::{ApiError, bad_request};
use crate::params::{actor_of, flag_of, parameters_of};
use crate::services::{deployments, jar_deploy};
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
    let (query, actor) = (parameters_of(&request, &[&START[..], &["dry-run"]].concat())?, actor_of(&request));
    let (policy, run, jar) = read_body(&app, request).await.map_err(RestError::in_own_words)?;
    let (known, warnings) = (deployments::read(&app, &name).await?, warnings_of(&run.0, &run.1));
    if known.is_none()
        && app.mirror.views().borrow().keys::<DeploymentKey>().is_ok_and(|all| all.len() >= MAX_DEPLOYMENTS)
    {
        return Err(Rejection::wrong_state(format!(
            "the cluster has its limit of {MAX_DEPLOYMENTS} deployments: delete one"
        ))
        .into());
    }
    let (template, is_new_jar) = run_template(&app, run, jar.as_ref(), known.as_ref(), &actor).await?;
    let mut request =
        change_request(&app, name, Change::Apply(policy, Box::new(template)), &query, actor).await?;
    let mut changed = preview(&app.fresh(change_scope(&request, known.as_ref())).await?, &request)?;
    if !flag_of(&query, "dry-run")? {
        // If the change then fails, the package reconciler removes the package, because nothing pins it.
        if let (Change::Apply(_, run), Some(file), true) = (&mut request.change, &jar, is_new_jar) {
            run.spec.program = jar_deploy::deploy_jar(&app, "private", file, &request.actor).await?.package;
        }
        changed = commit(&app, &request, known.as_ref()).await?;
    }
    changed.warnings.extend(warnings);
    Ok(respond_with(changed))
}

type Body = (DeploymentPolicy, (StatedRequest, RunOptions), Option<SpooledFile>);

async fn read_body(app: &AppState, request: Request) -> Result<Body, RestError> {
    let (json, jar) = if is_multipart(&request) {
        let parts = Parts::read(&app.spool, request).await?;
        let json = parts.json.filter(|_| parts.pairs.is_empty());
        (
            json.ok_or_else(|| {
                bad_request("the form must have two parts: the JSON as request, and the JAR")
            })?
            .into(),
            parts.jar,
        )
    } else {
        (json_body(request).await?, None)
    };
    let parsed = serde_json::from_slice(&json);
    let mut fields: Map<String, Value> =
        parsed.map_err(|error| bad_request(format!("the body is not a deployment: {error}")))?;
    let run = fields
        .remove("run")
        .filter(Value::is_object)
        .ok_or_else(|| bad_request("run: expected the fields of a run"))?;
    let (run, options) =
        Fields::of_body(Route::RunAsync, run.to_string().as_bytes())?.checked(Route::RunAsync)?;
    check_one_jar(jar.as_ref(), &run)?;
    if run.trigger_id.is_some() {
        return Err(bad_request("triggerId: a deployment chooses the trigger ids of its runs"));
    }
    Ok((policy_of(fields)?, (stated_of(run)?, options), jar))
}

/// Parses each field by itself, because serde's error does not name it.
fn policy_of(fields: Map<String, Value>) -> Result<DeploymentPolicy, RestError> {
    let defaults = json!(DeploymentPolicy::default());
    let known: Vec<&str> = defaults.as_object().into_iter().flat_map(Map::keys).map(String::as_str).collect();
    for (name, value) in &fields {
        if !known.contains(&name.as_str()) {
            return Err(bad_request(format!(
                "unknown field {name:?}; did you mean {:?}?",
                nearest(name, &known)
            )));
        }
        serde_json::from_value::<DeploymentPolicy>(json!({ name: value }))
            .map_err(|error| bad_request(format!("{name}: {error}")))?;
    }
    serde_json::from_value(fields.into()).map_err(|error| bad_request(error.to_string()))
}
