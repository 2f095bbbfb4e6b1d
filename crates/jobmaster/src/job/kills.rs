//! Remembers the jobs that an admin has killed during an outage of the store, and cancels them when it is back.
//!
//! Each has an empty file in `<work-dir>/killed`, so that a restart of the node does not forget it. The cancellation is
//! stored before the job is released, which would start it again.

use std::path::{Path, PathBuf};
use std::{fs, io};

use cluster_member::now_ms;
use records::jobs::{Cancel, request_cancel};
use records::{Failure, JobId, Scope, carry_out};
use retry_policy::Policy;
use tokio::time::sleep;

use super::recovery::Reporter;
use crate::blocking::blocking;
use crate::supervisor::work_dir::job_dirs;

fn directory(jobs_dir: &Path) -> PathBuf {
    jobs_dir.with_file_name("killed")
}

/// Notes that a job must be cancelled. Call it before its attempt is killed.
pub(crate) fn note(jobs_dir: &Path, job: &JobId) -> io::Result<()> {
    let directory = directory(jobs_dir);
    fs::create_dir_all(&directory)?;
    fs::File::create(directory.join(job.as_str()))?.sync_all()
}

/// Cancels each noted job. If there is one, this waits for the store.
pub(super) async fn record(reporter: Reporter<'_>) {
    let directory = directory(reporter.jobs_dir);
    for (job, path) in blocking(move || job_dirs(&directory).collect::<Vec<_>>()).await {
        let mut backoff = Policy::UNAVAILABLE.start();
        // A rejection means that the job has ended.
        while let Err(error @ (Failure::Store(_) | Failure::Contended)) = cancel(reporter, &job).await {
            tracing::warn!(%job, %error, "failed to cancel a killed job; retrying");
            sleep(backoff.next_delay()).await;
        }
        let _ = blocking(move || fs::remove_file(path)).await;
    }
}

async fn cancel(reporter: Reporter<'_>, job: &JobId) -> Result<(), Failure> {
    let retention = reporter.retention_lease().await?;
    let reason = "killed by an admin during an outage of the store".to_owned();
    let request = Cancel { job: job.clone(), reason, retention, now_ms: now_ms() };
    carry_out(reporter.kv, &Scope::default().and_job(job), |view| request_cancel(view, &request))
        .await
        .map(drop)
}
