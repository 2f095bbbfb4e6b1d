//! Checks the job that a JobManager holds back, and tells its deployment when that job could begin to process at once.

use job_guard::spec::AttemptDir;
use records::applications::report;
use records::keys::{FlinkLeaderKey, JobKey};
use records::record::{Application, Exit, ExitClass, Hold, Job, JobState};
use records::{Scope, View};
use tokio::time::sleep;

use super::graph::read_report;
use crate::engine::failure;
use crate::engine::flink::{Flink, PERIOD, script};
use crate::job::owner::Owner;
use crate::job::stop_reason::StopReason;

/// The job's record keeps these texts, and the job's own code could have written them.
const MAX_REJECTION_CHARS: usize = 1900;
const MAX_WARNING_CHARS: usize = 380;

/// Records that a held job is ready. Returns only if the job must end instead: its state does not fit, or it is a check.
pub(super) async fn supervise_hold(owner: &Owner, flink: &Flink, job: &Job, dir: &AttemptDir) -> StopReason {
    if job.hold() == Some(Hold::Starting) {
        while waiting_job(owner).await.is_none() {
            sleep(PERIOD / 4).await;
        }
        if let Err(exit) = check(owner, job, dir).await {
            return StopReason::failed(exit, false);
        }
        if job.kind.is_check() {
            return StopReason::Over { state: JobState::Finished, exit: Exit::default(), created: true };
        }
        while has_task_managers(owner, flink).await != Some(true) {
            sleep(PERIOD / 4).await;
        }
        tracing::info!("the application is ready, and waits for the previous job to end");
        let ready = |hold| if hold == Hold::Starting { Hold::Ready } else { hold };
        owner
            .note(|view| {
                report(view, &owner.id, owner.epoch, |application| {
                    application.hold = application.hold.map(ready)
                })
            })
            .await;
    }
    std::future::pending().await
}

async fn check(owner: &Owner, job: &Job, dir: &AttemptDir) -> Result<(), Exit> {
    let graph = read_report(dir).await;
    let mut warnings = match graph.verdict(job.state_check.as_ref(), script::is_sql(job)) {
        Ok(warnings) => warnings,
        Err(reason) => {
            return Err(failure(ExitClass::CheckFailed, shown(owner, &reason, MAX_REJECTION_CHARS).await));
        }
    };
    for warning in &mut warnings {
        *warning = shown(owner, warning, MAX_WARNING_CHARS).await;
    }
    let change = |application: &mut Application| {
        application.graph_slots = graph.slots;
        application.needs_savepoint = graph.needs_savepoint;
        application.warnings.clone_from(&warnings);
    };
    owner.note(|view| report(view, &owner.id, owner.epoch, change)).await;
    Ok(())
}

async fn shown(owner: &Owner, text: &str, limit: usize) -> String {
    owner.masked(text).await.chars().take(limit).collect()
}

/// Returns the job's record once this attempt's JobManager has done all that it may do before the release.
async fn waiting_job(owner: &Owner) -> Option<Job> {
    let (own, leader) = (JobKey::new(&owner.id), FlinkLeaderKey { cluster: owner.id.to_string() });
    let view = View::load(&*owner.node.kv, Scope::default().and_key(&own).and_key(&leader)).await.ok()?;
    let (job, leader) = (view.readable(&own).ok()??.value, view.readable(&leader).ok()??);
    // The key of a JobManager that has died stays until its successor replaces it.
    let is_own = leader.epoch.is_none_or(|epoch| epoch == owner.epoch);
    (is_own && leader.awaits_release).then_some(job)
}

async fn has_task_managers(owner: &Owner, flink: &Flink) -> Option<bool> {
    let present = flink.cluster.task_managers().await.ok().filter(|present| !present.is_empty())?;
    let job = waiting_job(owner).await?;
    let application = job.application()?;
    let needed = job.wanted_task_managers(application) - application.standby as usize;
    Some(present.len() >= needed && !job.lacks_graph_slots())
}
