//! Reads deployments for the REST API and the console.

use client_runtime::now_ms;
use records::deployments::{check_name, run_fields};
use records::jobs::Orphan;
use records::keys::{DeploymentKey, JobKey};
use records::nodes::failing::{APPLICATIONS, DEPLOYMENTS, PLACEMENT};
use records::ownership::{Actor, Owned as _};
use records::record::{Deployment, Job};
use records::{Rejection, Scope, View};
use rest_types::{DeploymentDetails, DeploymentMetrics, DeploymentRow, Deployments};

use super::scripts;
use crate::error::ApiError;
use crate::state::AppState;

pub(crate) fn no_deployment(name: &str) -> ApiError {
    Rejection::not_found(format!("there is no deployment {name}")).into()
}

/// Reads a deployment's record, linearizably.
pub(crate) async fn read(app: &AppState, name: &str) -> Result<Option<Deployment>, ApiError> {
    check_name(name)?;
    let key = DeploymentKey { name: name.into() };
    Ok(app.fresh(Scope::default().and_key(&key)).await?.get(&key)?.map(|stored| stored.value))
}

/// Returns a deployment's live job as the watch cache has it.
fn cached_job(cache: &View, record: &Deployment) -> Option<Job> {
    let id = record.job()?;
    let job = cache.readable(&JobKey::new(id)).ok()??.value;
    Some(Orphan::as_waiting(cache, id, &job, Some(now_ms())).unwrap_or(job))
}

fn row(app: &AppState, cache: &View, name: &str, record: &Deployment, job: Option<&Job>) -> DeploymentRow {
    let mut row = DeploymentRow::new(name, record, job.and_then(Job::wait_or_failure_message));
    let has_lost_job = record.job().is_some() && job.is_none();
    if record.awaits_step() || has_lost_job {
        row.waiting = app.failing_reconcilers().explain(row.waiting, &[DEPLOYMENTS, APPLICATIONS, PLACEMENT]);
    }
    row.totals = app.named.at(cache).deployments.sample(name, now_ms()).map(|sample| sample.totals.clone());
    row
}

/// Returns a deployment's latest sample, and the totals of its last hour.
pub(crate) async fn metrics(app: &AppState, name: &str) -> Result<DeploymentMetrics, ApiError> {
    let record = read(app, name).await?.ok_or_else(|| no_deployment(name))?;
    let (cache, now_ms) = (app.mirror.views().borrow().clone(), now_ms());
    let row = row(app, &cache, name, &record, cached_job(&cache, &record).as_ref());
    let series = &app.named.at(&cache).deployments;
    Ok(DeploymentMetrics {
        deployment: row,
        sample: series.sample(name, now_ms).cloned(),
        history: series.history(name, now_ms),
    })
}

pub(crate) async fn list(app: &AppState) -> Result<Deployments, ApiError> {
    let view = app.fresh(Scope::default().and_all::<DeploymentKey>()).await?;
    let (cache, mut list) = (app.mirror.views().borrow().clone(), Deployments::default());
    for key in view.keys::<DeploymentKey>()? {
        match view.readable(&key)? {
            Some(record) => list.deployments.push(row(
                app,
                &cache,
                &key.name,
                &record,
                cached_job(&cache, &record).as_ref(),
            )),
            None => list.unreadable.push(key.name),
        }
    }
    Ok(list)
}

/// Describes a deployment, with its run only if the actor may see that.
pub(crate) async fn details(
    app: &AppState,
    name: &str,
    actor: &Actor,
) -> Result<DeploymentDetails, ApiError> {
    let record = read(app, name).await?.ok_or_else(|| no_deployment(name))?;
    let cache = app.mirror.views().borrow().clone();
    let job = cached_job(&cache, &record);
    let mut details = DeploymentDetails::new(row(app, &cache, name, &record, job.as_ref()), &record);
    details.checkpoint = job.and_then(|job| job.snapshots.checkpoint.clone());
    if app.may_see_inputs(actor, record.owned_by())
        && let Some(desired) = record.generation(record.desired)
    {
        details.run = run_fields(&desired.run);
        let script = scripts::shown(app, &desired.run.spec).await;
        (details.script, details.script_error) =
            (script.clone().and_then(Result::ok), script.and_then(Result::err));
    }
    Ok(details)
}
