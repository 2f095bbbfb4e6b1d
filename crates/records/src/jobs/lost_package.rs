//! Makes a job wait while no live node has one of its packages. Every placement would fail the same way.

use meta_client::Stored;

use super::drive::{Driven, Step};
use crate::history;
use crate::keys::{JobKey, JobOwnerKey};
use crate::names::JobId;
use crate::packages::package_status;
use crate::plan::Steps;
use crate::record::{Engine, Job};
use crate::refusal::{Class, Rejection};
use crate::view::View;

/// Returns the step to take instead of a placement if one of the job's packages is lost, and otherwise `None`.
///
/// The job is placed until one node has failed to start it. That node may find the files in another package, and keeps
/// trying to fetch them. Scope: the job and [`crate::Scope::packages`].
pub fn wait_for_lost_package(
    view: &View,
    id: &JobId,
    found: &Stored<Job>,
    now_ms: u64,
) -> Result<Option<Step>, Rejection> {
    // The owner of a job that Flink already has only monitors it.
    if found.unfit.is_empty() || (found.spec.engine == Engine::Flink && found.is_created()) {
        return Ok(None);
    }
    let Some(reason) = lost_package(view, found)? else { return Ok(None) };
    let mut record =
        Job { placed: None, pause_ms: None, waiting: Some(reason.clone()), ..found.value.clone() };
    let mut writes = Steps::new();
    if record != found.value {
        history::record(&found.value, &mut record, now_ms);
        writes = writes.absent(&JobOwnerKey::new(id)).unchanged(&JobKey::new(id), found);
        writes = writes.put_job(id, Some(&found.value), &record);
    }
    Ok(Some(Step { driven: Driven::Waiting(reason), writes }))
}

/// Returns the wait reason for the first package that has no usable copy.
fn lost_package(view: &View, job: &Job) -> Result<Option<String>, Rejection> {
    for package in job.packages() {
        let status = match package_status(view, &package.unit) {
            // The node reports a package that was removed by force or is unreadable.
            Err(rejection) if matches!(rejection.class, Class::NotFound | Class::Unreadable) => continue,
            status => status?,
        };
        let is_held =
            status.nodes.iter().any(|copy| copy.alive && matches!(copy.status, "PRESENT" | "DRAINING"));
        if !is_held && status.op == package.op && status.status != "PURGING" {
            return Ok(Some(format!(
                "no live node has package {}: start a node that has it, upload the same files again, or cancel the job",
                package.unit
            )));
        }
    }
    Ok(None)
}
