//! Reads deployments for the REST API and the console.

use cluster_member::now_ms;
use flink_rest::sensitive;
use records::deployments::{Difference, check_name, run_fields};
use records::jobs::Orphan;
use records::keys::{DeploymentKey, JobKey};
use records::nodes::failing::{APPLICATIONS, DEPLOYMENTS, PLACEMENT};
use records::ownership::{Actor, Owned as _};
use records::record::{Deployment, ENV_PREFIX, Job, display_wait_reason};
use records::{Rejection, Scope, View};
use rest_model::{DeploymentDetails, DeploymentMetrics, DeploymentRow, Deployments};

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
    let mut row =
        DeploymentRow::new(name, record, job.and_then(Job::wait_or_failure).map(display_wait_reason));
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
    Ok(DeploymentMetrics::new(row, series.sample(name, now_ms).cloned(), series.history(name, now_ms)))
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

/// Describes a deployment. `may_see_run` gets its owner, because a run's arguments may hold credentials.
pub(crate) async fn details(
    app: &AppState,
    name: &str,
    may_see_run: impl Fn(Option<&str>) -> bool,
) -> Result<DeploymentDetails, ApiError> {
    let record = read(app, name).await?.ok_or_else(|| no_deployment(name))?;
    let cache = app.mirror.views().borrow().clone();
    let job = cached_job(&cache, &record);
    let mut details = DeploymentDetails::new(row(app, &cache, name, &record, job.as_ref()), &record);
    details.checkpoint = job.and_then(|job| job.snapshots().checkpoint);
    if let Some(desired) = record.generation(record.desired).filter(|_| may_see_run(record.owned_by())) {
        details.run = run_fields(&desired.run);
        details.run.iter_mut().for_each(|(field, value)| mask(field, value));
        let script = scripts::shown(app, &desired.run.spec).await;
        (details.script, details.script_error) =
            (script.clone().and_then(Result::ok), script.and_then(Result::err));
    }
    Ok(details)
}

/// Hides the value of a configuration key or a variable that looks like a credential.
pub(crate) fn mask(field: &str, value: &mut String) {
    let variable = field.strip_prefix("run.env.").map(|name| format!("{ENV_PREFIX}{name}"));
    if let Some(key) = variable.as_deref().or(field.strip_prefix("run.config.")) {
        *value = sensitive::shown(key, value).to_owned();
    }
}

/// Hides the values of configuration keys and variables that look like credentials.
pub(crate) fn mask_all(differences: &mut [Difference]) {
    for difference in differences {
        difference.old.iter_mut().chain(&mut difference.new).for_each(|value| mask(&difference.field, value));
    }
}

/// True if the actor may see the run of a deployment or a schedule with this owner.
pub(crate) fn may_see_run(app: &AppState, actor: &Actor, owner: Option<&str>) -> bool {
    match actor.name() {
        // A user whose token has only the role viewer still reads their own.
        Some(user) => actor.may_change(owner) || owner == Some(user),
        None => app.options.web_submit,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn variables_are_masked_like_their_configuration_keys() {
        for (field, shown) in
            [("run.env.SIGNING_KEY", "******"), ("run.config.db.password", "******"), ("run.env.TZ", "x")]
        {
            let mut value = "x".to_owned();
            super::mask(field, &mut value);
            assert_eq!(value, shown, "{field}");
        }
    }
}
