//! Makes a job wait while no live node has one of its packages. Every placement would fail the same way.

use crate::packages::Sites;
use crate::record::Job;
use crate::rejection::{Class, Rejection};
use crate::view::View;

/// Returns the wait reason for the first of the job's packages that has no usable copy.
///
/// The job is placed until one node has failed to start it. That node may find the files in another package, and keeps
/// trying to fetch them. Scope: [`crate::Scope::packages`].
pub(crate) fn lost_package(view: &View, job: &Job) -> Result<Option<String>, Rejection> {
    if job.unfit.is_empty() || job.is_on_flink() {
        return Ok(None);
    }
    for package in job.packages() {
        // The nodes are not parsed, because they only tell DEGRADED from READY.
        let status = match Sites::default().status(view, &package.id) {
            // The node reports a package that was removed by force or is unreadable.
            Err(rejection) if matches!(rejection.class, Class::NotFound | Class::Unreadable) => continue,
            status => status?,
        };
        let is_held =
            status.nodes.iter().any(|copy| copy.alive && matches!(copy.status, "PRESENT" | "DRAINING"));
        if !is_held && status.op == package.op && status.status != "PURGING" {
            return Ok(Some(format!(
                "no live node has package {}: start a node that has it, upload the same files again, or cancel the job",
                package.id
            )));
        }
    }
    Ok(None)
}
