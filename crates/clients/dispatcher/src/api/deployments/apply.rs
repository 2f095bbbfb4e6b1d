//! Handles `PUT /deployments/:name`, which creates or upgrades a deployment.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::RestError;
use flink_api::respond;
use records::Rejection;
use records::deployments::{
    Change, ChangeRequest, Changed, EarlierState, MAX_DEPLOYMENTS, change_scope, preview, trial,
};
use records::keys::DeploymentKey;
use records::record::{Deployment, DeploymentPolicy, StartFrom, UpgradeMode};
use rest_types::{DeploymentRequest, ErrorResponse};
use utoipa::ToSchema;

use super::request::{StartParameters, change_request, check_state, commit};
use crate::admission::dry_run::{DryRun, DryRunParameters};
use crate::admission::earlier_state;
use crate::admission::script::set_statements;
use crate::admission::template::{JarParameters, SentJar, read_body, run_template};
use crate::admission::warnings::warnings_of;
use crate::error::ApiError;
use crate::params::{QueryParameters as _, actor_of, flag_of, parameters_of};
use crate::services::{deployments, jar_packages, scripts};
use crate::state::AppState;
use crate::state::capacity::Caller;

/// A deployment with an attached JAR, which is the only file part and can have any field name.
#[derive(ToSchema)]
#[expect(dead_code, reason = "the form is parsed as a stream")]
struct DeploymentForm {
    /// The JAR to run.
    #[schema(value_type = String, format = Binary, content_media_type = "application/java-archive")]
    jarfile: Vec<u8>,
    /// The deployment, as JSON.
    request: DeploymentRequest,
}

/// Creates a deployment, or changes it.
///
/// A run that differs from the desired generation's becomes a new generation, and an equal request changes nothing. The
/// response comes once the change is stored, before the upgrade. If an earlier deployment of the same name has left state,
/// a new one needs `from-savepoint`, `without-state`, `adopt` or the upgrade mode `stateless`.
#[utoipa::path(put, path = "/deployments/{name}", tag = "deployments", operation_id = "deployment_apply",
    params(("name" = String, Path, description = "1 to 40 letters, digits, dots, dashes and underscores"),
        ("retry" = Option<bool>, Query, description = "Apply the request even if it equals a generation that has failed"),
        JarParameters,
        DryRunParameters,
        StartParameters),
    request_body(content((DeploymentRequest = "application/json"), (DeploymentForm = "multipart/form-data"))),
    responses((status = 200, description = "What has changed", body = Changed),
        (status = 404, description = "The JAR or a package does not exist", body = ErrorResponse),
        (status = 409, description = "The deployment is being deleted or has another engine, an earlier one has left state, or the job cannot be adopted", body = ErrorResponse)))]
pub(crate) async fn apply(
    State(app): State<AppState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let _permit = app.submission_permit(Caller::of(&request)).await?;
    let (query, actor) = (
        parameters_of(
            &request,
            &[StartParameters::NAMES, DryRunParameters::NAMES, JarParameters::NAMES, &["retry"]].concat(),
        )?,
        actor_of(&request),
    );
    let JarParameters { digests } = JarParameters::among(&query)?;
    let (policy, run, jar): (DeploymentPolicy, _, _) =
        read_body(&app, request, "deployment", digests.as_deref()).await.map_err(RestError::in_own_words)?;
    let (known, mut warnings) =
        (deployments::read(&app, &name).await?, warnings_of(&app, &run.0, &run.1, jar.as_ref()));
    let script = set_statements(jar.as_ref()).await?;
    warnings.extend(script.warnings(run.1.is_application()));
    if policy.upgrade_mode != UpgradeMode::Stateless {
        warnings.extend(script.own_savepoint());
    }
    if known.is_none()
        && app.mirror.views().borrow().keys::<DeploymentKey>().is_ok_and(|all| all.len() >= MAX_DEPLOYMENTS)
    {
        return Err(Rejection::wrong_state(format!(
            "the cluster has its limit of {MAX_DEPLOYMENTS} deployments: delete one"
        ))
        .into());
    }
    let visible = known.as_ref().filter(|record| actor.audience().shows(*record));
    let (pinned, dry_run) = (visible.map(Deployment::pinned_runs), DryRun::of(&query)?);
    let to_upload = dry_run.as_ref().map_or(&[][..], |dry_run| &dry_run.to_upload);
    let stub_of = dry_run.as_ref().and_then(|dry_run| dry_run.stub_of.as_ref());
    let sent = SentJar { attached: jar.as_ref(), digests: digests.as_deref(), stub_of };
    let (template, is_new_jar) = run_template(&app, run, sent, pinned, to_upload, &actor).await?;
    let mut request =
        change_request(&app, name, Change::Apply(policy, Box::new(template)), &query, actor).await?;
    request.retries = Some(flag_of(&query, "retry")?);
    request.script_has_checkpoints = script.enables_checkpoints();
    let view = app.fresh(change_scope(&request, known.as_ref())).await?;
    preview(&view, &request)?;
    check_state(&app, &mut request, known.as_ref()).await?;
    warnings.extend(Box::pin(add_earlier_state(&app, &mut request, known.as_ref(), dry_run.as_ref())).await?);
    let mut changed = preview(&view, &request)?;
    // If the change then fails, the package reconciler removes the package, because nothing pins it.
    if is_new_jar
        && dry_run.as_ref().is_none_or(|dry_run| dry_run.plans)
        && let (Change::Apply(_, run), Some(file)) = (&mut request.change, &jar)
    {
        run.spec.program =
            jar_packages::create_from_jar(&app, "private", file, &request.actor).await?.package;
    }
    if let (Some(dry_run), Change::Apply(_, run)) = (&dry_run, &request.change) {
        let old = known.as_ref().and_then(|record| record.generation(record.desired));
        let (old, new) = (old.map(|desired| &desired.run.spec), (&run.spec, jar.as_ref()));
        changed.warnings.extend(scripts::add_diff(&app, &mut changed.differences, old, new).await);
        // An adopted job is running already.
        if !matches!(request.start, Some(StartFrom::Adopt(_))) {
            let trial = trial(&view, &request, &DryRun::tick(&app).await?)?;
            let ids = (request.name.as_str(), request.id.as_deref().unwrap_or_default());
            let findings = Box::pin(dry_run.examine(&app, ids, trial, changed.is_new)).await?;
            changed.warnings.extend(findings.warnings);
            changed.obstacles = findings.obstacles;
            changed.check = findings.check;
        }
    } else {
        changed = commit(&app, &request, known.as_ref()).await?;
    }
    changed.warnings.extend(warnings);
    Ok(respond::ok(&changed))
}

/// Tells the planner what earlier deployments of the name have left. Returns a warning if that is not known.
async fn add_earlier_state(
    app: &AppState,
    request: &mut ChangeRequest,
    known: Option<&Deployment>,
    dry_run: Option<&DryRun>,
) -> Result<Option<String>, ApiError> {
    let Change::Apply(policy, run) = &request.change else { return Ok(None) };
    if !EarlierState::concerns(run, policy, request.start.as_ref()) {
        return Ok(None);
    }
    if known.is_some() {
        // The planner reads this only if the record is gone by then.
        request.earlier_state = EarlierState::Found { newest: None };
        return Ok(None);
    }
    match earlier_state::search(app, &request.name, run, &request.actor).await? {
        // A dry run goes on, to report what else keeps the job from starting.
        (EarlierState::Unknown(cause), _) if dry_run.is_some() => {
            Ok(Some(format!("failed to check whether an earlier deployment has left state: {cause}")))
        }
        (state, warning) => {
            request.earlier_state = state;
            Ok(warning)
        }
    }
}
