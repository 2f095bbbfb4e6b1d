//! Records who submitted the jobs that only the Flink cluster knows, and keeps their ids from other users' runs.
//!
//! A job may run for years, so its record has no lease while Flink lists the job as unfinished. After that it expires
//! with `job.retention`.

use std::sync::Arc;
use std::time::Duration;

use client_runtime::now_ms;
use flink_api::RestError;
use flink_api::cluster::Cluster;
use http::StatusCode;
use records::keys::FlinkJobKey;
use records::ownership::{Actor, is_job_recorded, job_scope};
use records::record::FlinkJob;
use records::{JobId, Plan, Scope, TxnBuilder, View};

use crate::error::{ApiError, not_owner, unavailable};
use crate::state::AppState;

/// How often the records are compared with Flink's list of jobs.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Records the creator of a job that Flink has just accepted. If that fails, only an admin can change the job.
pub(super) async fn record(app: &AppState, actor: &Actor, job: &JobId) {
    if actor.name().is_none() {
        return;
    }
    let (key, record) = (
        FlinkJobKey::new(job),
        FlinkJob { submitted_at_ms: now_ms(), ownership: actor.stamp(), extra: Default::default() },
    );
    let planner =
        |view: &View| Ok(TxnBuilder::new().if_unchanged_since(view, &key).put(&key, &record).returning(()));
    if let Err(error) = app.commit_plan(&Scope::default().and_key(&key), planner).await {
        tracing::warn!(%job, %error, "failed to record the owner of a Flink job; only an admin can change it");
    }
}

/// Fails with 403 if another user is recorded for the job.
pub(super) async fn check_resubmission(app: &AppState, actor: &Actor, job: &JobId) -> Result<(), ApiError> {
    if !actor.is_restricted() {
        return Ok(());
    }
    let view = app.fresh(job_scope(job)).await?;
    actor.check_job(&view, job).map_err(not_owner)
}

/// Rejects a submitter's run that states the id of a job on the Flink cluster, because the run would own that job.
pub(crate) async fn check_stated_id(app: &AppState, actor: &Actor, job: &JobId) -> Result<(), ApiError> {
    let Some(flink) = app.flink.as_ref().filter(|_| actor.is_restricted()) else { return Ok(()) };
    let jobs = flink
        .job_states()
        .await
        .map_err(|error| unavailable(format!("cannot verify that job id {job} is unused: {error}")))?;
    let view = app.fresh(job_scope(job)).await?;
    actor.check_job(&view, job).map_err(not_owner)?;
    // A recorded job is the actor's own, perhaps from a concurrent retry of this run.
    if jobs.contains_key(job.as_str()) && !is_job_recorded(&view, job)? {
        let text = format!("job {job} exists on the Flink cluster: using its id requires the role admin");
        return Err(RestError::new(StatusCode::FORBIDDEN, text).into());
    }
    Ok(())
}

/// Keeps the records' leases in step with Flink's jobs. It never returns.
pub(crate) async fn expire_finished(app: AppState, flink: Arc<Cluster>) {
    loop {
        if let Err(error) = sweep(&app, &flink).await {
            tracing::debug!(%error, "failed to expire the owners of finished Flink jobs");
        }
        tokio::time::sleep(SWEEP_INTERVAL).await;
    }
}

async fn sweep(app: &AppState, flink: &Cluster) -> Result<(), ApiError> {
    // Read first: the job of every record in this view is in a list that is requested later.
    let records = app.fresh(Scope::default().and_all::<FlinkJobKey>()).await?.all::<FlinkJobKey>()?;
    if records.is_empty() {
        return Ok(());
    }
    // A JobManager that is recovering may omit a job; the next sweep then removes the lease again.
    let Ok(states) = flink.job_states().await else { return Ok(()) };
    for (key, record) in records {
        let is_live = states.get(key.job.as_str()).is_some_and(|state| !state.is_terminal());
        let lease = if is_live { 0 } else { app.retentions.job.lease(&*app.kv).await? };
        if (lease == 0) == (record.lease == 0) {
            continue;
        }
        let planner = |view: &View| {
            if records::mod_revision(view, &key) != record.mod_revision {
                return Ok(Plan::already(()));
            }
            Ok(TxnBuilder::new()
                .if_unchanged(&key, &record)
                .put_leased(&key, &record.value, lease)
                .returning(()))
        };
        app.commit(&Scope::default().and_key(&key), "GET /jobs", planner).await?;
    }
    Ok(())
}
