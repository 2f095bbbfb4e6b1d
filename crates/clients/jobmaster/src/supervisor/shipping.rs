//! Keeps a directory for each attempt in `<work-dir>/logs`, which log shippers read.
//!
//! Its name has the attempt's labels, because most shippers can take labels only from a path. The job guard hard-links
//! the output into it. So a shipper needs no access to the attempt's own directory, which has secrets and files that the
//! job controls. That directory points to this one before this one is created, and both are deleted together.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use job_guard::logs::SHIPPED;
use job_guard::remove::remove_tree;
use job_guard::spec::AttemptDir;
use records::JobId;
use records::record::Job;

const LOGS: &str = "logs";

/// Returns the name of an attempt's directory.
pub(crate) fn name(id: &JobId, job: &Job, attempt: u32) -> String {
    let (deployment, id, process) = labels(id, job);
    format!("deployment={},job={id},process={process},attempt={attempt}", deployment.unwrap_or_default())
}

/// Returns the deployment, the job id and the name of a job's process. A TaskManager has the id of its application.
pub(super) fn labels(id: &JobId, job: &Job) -> (Option<String>, JobId, String) {
    match job.task_manager() {
        Some(own) => (own.deployment.clone(), own.application.clone(), format!("taskmanager-{}", own.number)),
        None => {
            let process = if job.is_application() { "jobmanager" } else { "main" };
            (job.membership.as_ref().map(|it| it.deployment.clone()), id.clone(), process.to_owned())
        }
    }
}

/// Creates the directory `name` for an attempt that is about to start.
pub(crate) fn create(attempt: &AttemptDir, name: &str) -> io::Result<()> {
    let logs = logs_dir(attempt);
    // An earlier job of the same id may have left one.
    remove(attempt).and_then(|()| remove_tree(&logs.join(name)))?;
    DirBuilder::new().recursive(true).mode(0o700).create(&logs)?;
    attempt.create()?;
    symlink(Path::new("../../..").join(LOGS).join(name), attempt.path().join(SHIPPED))?;
    fs::create_dir_all(logs.join(name))
}

/// Deletes an attempt's directory for shippers, if it has one.
pub(crate) fn remove(attempt: &AttemptDir) -> io::Result<()> {
    let pointer = attempt.path().join(SHIPPED);
    let Ok(target) = fs::read_link(&pointer) else { return Ok(()) };
    target.file_name().map_or(Ok(()), |name| remove_tree(&logs_dir(attempt).join(name)))?;
    fs::remove_file(pointer)
}

/// Deletes the directories whose output has no other link: their attempts were deleted without them, as by an operator.
pub(crate) fn remove_orphans(jobs_dir: &Path) {
    for dir in fs::read_dir(jobs_dir.with_file_name(LOGS)).into_iter().flatten().flatten() {
        let files = fs::read_dir(dir.path()).into_iter().flatten().flatten();
        // A running attempt deletes a file's link here first.
        let most_links = files.map(|file| file.metadata().map_or(0, |it| it.nlink())).max();
        if most_links == Some(1) {
            let _ = remove_tree(&dir.path());
        }
    }
}

fn logs_dir(attempt: &AttemptDir) -> PathBuf {
    attempt.path().ancestors().nth(2).unwrap_or(attempt.path()).with_file_name(LOGS)
}
