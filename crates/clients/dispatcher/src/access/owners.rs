//! Checks that a submitter owns the object in a request's path, before the body is read.
//!
//! For a change in the store this only selects the error: the planner repeats the check in its transaction. For a
//! request that is forwarded to Flink or to a node, it is the decision.

use axum::extract::{FromRequestParts as _, RawPathParams};
use flink_api::{RestError, upload};
use http::StatusCode;
use http::request::Parts;
use records::keys::{DeploymentKey, JarKey, PackageKey, ScheduleKey, SecretKey};
use records::ownership::{Actor, is_job_recorded, job_scope};
use records::packages::check_create;
use records::record::UserRole;
use records::{JobId, PackageId, Rejection, Scope, TriggerId};

use super::policy::Object;
use crate::error::{ApiError, bad_request, not_owner};
use crate::params::{job_id_in_path, path_parameter};
use crate::state::AppState;

/// Fails with 403 unless the object is the actor's or does not exist.
pub(super) async fn check(
    app: &AppState,
    actor: &Actor,
    object: Object,
    head: &mut Parts,
) -> Result<(), ApiError> {
    let parameters = RawPathParams::from_request_parts(head, &()).await;
    let parameters = parameters.map_err(|_| bad_request("the path is not UTF-8"))?;
    let parameter = |wanted: &str| path_parameter(&parameters, wanted);
    let checked = match object {
        Object::Job => return check_job(app, actor, &job_id_in_path(parameter("jobid"))?).await,
        Object::Run => {
            let trigger: TriggerId = parameter("triggerid").parse()?;
            actor.check_run(&app.fresh(Scope::run(&trigger)).await?, &trigger)
        }
        Object::Jar => {
            let key = JarKey { jar: upload::jar_id(parameter("jarid")).to_owned() };
            actor.check(&app.fresh(Scope::default().and_key(&key)).await?, &key)
        }
        Object::Deployment => {
            let key = DeploymentKey { name: parameter("name").to_owned() };
            actor.check(&app.fresh(Scope::default().and_key(&key)).await?, &key)
        }
        Object::Schedule => {
            let key = ScheduleKey { name: parameter("name").to_owned() };
            actor.check(&app.fresh(Scope::default().and_key(&key)).await?, &key)
        }
        Object::Secret => {
            let key = SecretKey { name: parameter("name").to_owned() };
            actor.check(&app.fresh(Scope::default().and_key(&key)).await?, &key)
        }
        Object::Team if actor.has_team_role(parameter("team"), UserRole::Admin) => Ok(()),
        Object::Team => {
            let text = format!("changing team {} requires the role admin in it", parameter("team"));
            Err(Rejection::wrong_state(text))
        }
        Object::Package | Object::NewPackage => {
            let package = PackageId::new(parameter("name"), parameter("version"))?;
            let view = app.fresh(Scope::version(&package)).await?;
            if object == Object::NewPackage {
                check_create(&view, &package, actor)
            } else {
                actor.check(&view, &PackageKey::new(&package))
            }
        }
    };
    checked.map_err(not_owner)
}

async fn check_job(app: &AppState, actor: &Actor, job: &JobId) -> Result<(), ApiError> {
    let view = app.fresh(job_scope(job)).await?;
    actor.check_job(&view, job).map_err(not_owner)?;
    // Flink may have a job of this id that was not submitted through a dispatcher.
    if app.flink.is_some() && !is_job_recorded(&view, job)? {
        let text =
            format!("job {job} is unknown or has no recorded owner: changing it requires the role admin");
        return Err(RestError::new(StatusCode::FORBIDDEN, text).into());
    }
    Ok(())
}
