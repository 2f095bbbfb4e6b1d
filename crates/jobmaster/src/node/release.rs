//! Releases the lease of a dead process, so that its runs and jobs move without waiting for the lease to expire.
//!
//! 1. Lock the work directory. That proves that every process whose boot id is recorded there is dead.
//! 2. Read the registration. Its lease is released only if it has one of those boot ids.
//! 3. Wait until the guards of the owned jobs have exited, and kill the processes that remain (P5).
//! 4. Record the outcomes of attempts that had exited, so that a main() that succeeded does not run again.
//! 5. Revoke the lease. This has the same effect as its expiry, so kept jobs still wait for their node.
//!
//! The lock is never held during a call to the store, so that a restart does not wait for one. Every step can be
//! repeated. After a crash, the lease expires or the next process on the directory revokes it.

use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use cluster_member::session::LEASE_NOT_FOUND;
use meta_client::{Kv, KvError};
use records::keys::{JobKey, JobOwnerKey, NodeKey};
use records::record::{Engine, Job, NodeRef};
use records::{Failure, JobId, Rejection, Scope, View};
use retry_policy::Policy;
use thiserror::Error;
use tokio::time::{sleep, timeout};

use crate::blocking::blocking;
use crate::job::recovery::{Reporter, report_owned};
use crate::node_error::NodeError;
use crate::supervisor::work_dir::Vacant;

/// How long [`release_lease`] tries. After that, a lease of the default length is about to expire.
pub const RELEASE_WITHIN: Duration = Duration::from_secs(10);
/// How long a dying process may still hold its work directory: the kernel closes its files one by one.
const UNLOCKED_WITHIN: Duration = Duration::from_secs(2);
/// Delay between two attempts to lock the work directory.
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// Why a lease was not released.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReleaseError {
    /// A process runs on the work directory: the lease's holder, or a successor that revokes it.
    #[error("a running process{0} uses the work directory")]
    Running(String),
    /// The work directory is inaccessible, or a process of a job cannot be killed.
    #[error(transparent)]
    WorkDir(NodeError),
    /// The store rejected a call, or a record is unreadable.
    #[error(transparent)]
    Store(#[from] Failure),
    /// A Flink cluster may still be processing a submission, which a successor would repeat or report as lost.
    #[error("job {0} was being submitted to a Flink cluster")]
    Submitting(JobId),
    /// [`RELEASE_WITHIN`] has passed.
    #[error(
        "timed out after {RELEASE_WITHIN:?}: the store is unavailable, or a process of a job has not exited"
    )]
    TimedOut,
}

impl From<NodeError> for ReleaseError {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::InUse { holder, .. } => Self::Running(holder),
            other => Self::WorkDir(other),
        }
    }
}

impl From<KvError> for ReleaseError {
    fn from(error: KvError) -> Self {
        Self::Store(error.into())
    }
}

impl From<Rejection> for ReleaseError {
    fn from(rejection: Rejection) -> Self {
        Self::Store(rejection.into())
    }
}

/// Revokes the lease under which a dead process on `work_dir` is registered as `name`, after confirming that its jobs
/// are dead. Returns false if there is no such lease. `job_retention` applies to the jobs that it finds ended.
pub async fn release_lease(
    kv: &dyn Kv,
    name: &str,
    work_dir: &Path,
    job_retention: Duration,
) -> Result<bool, ReleaseError> {
    let work_dir = match work_dir.canonicalize() {
        Ok(path) if path.join("boots").exists() => path,
        Err(source) if source.kind() != ErrorKind::NotFound => {
            return Err(NodeError::Io { path: work_dir.into(), source }.into());
        }
        Ok(_) | Err(_) => return Ok(false),
    };
    let release = async {
        let path = work_dir.clone();
        let boots = blocking(move || dead_boots(&path)).await?;
        let mut backoff = Policy::UNAVAILABLE.start();
        loop {
            match try_release(kv, name, &work_dir, &boots, job_retention).await {
                Err(ReleaseError::Store(Failure::Store(error))) => {
                    tracing::warn!(node = name, %error, "failed to release the lease of a dead process; retrying");
                }
                outcome => return outcome,
            }
            sleep(backoff.next_delay()).await;
        }
    };
    timeout(RELEASE_WITHIN, release).await.unwrap_or(Err(ReleaseError::TimedOut))
}

/// Returns the boot ids of the processes that ran on the directory, once none of them is alive.
fn dead_boots(work_dir: &Path) -> Result<Vec<String>, NodeError> {
    let give_up = Instant::now() + UNLOCKED_WITHIN;
    loop {
        match Vacant::lock(work_dir) {
            Err(NodeError::InUse { .. }) if Instant::now() < give_up => std::thread::sleep(LOCK_PAUSE),
            locked => return locked.map(|vacant| vacant.boots),
        }
    }
}

async fn try_release(
    kv: &dyn Kv,
    name: &str,
    work_dir: &Path,
    boots: &[String],
    job_retention: Duration,
) -> Result<bool, ReleaseError> {
    let key = NodeKey { node: name.to_owned() };
    let view = View::load(kv, Scope::default().and_key(&key).and_all::<JobOwnerKey>()).await?;
    let Some(held) = view.get(&key)?.filter(|held| boots.contains(&held.boot) && held.lease != 0) else {
        return Ok(false);
    };
    if held.is_server() {
        let jobs = owned_jobs(&view, &NodeRef { node: name.to_owned(), incarnation: held.create_revision })?;
        let (path, attempted) = (work_dir.to_path_buf(), jobs.clone());
        blocking(move || Vacant::lock(&path)?.kill_attempts(&attempted)).await?;
        report_owned(Reporter { kv, jobs_dir: &work_dir.join("jobs"), job_retention }).await;
        if held.flink.is_some() {
            check_submissions(kv, jobs).await?;
        }
    }
    match kv.lease_revoke(held.lease).await {
        Ok(()) | Err(KvError::Rejected { code: LEASE_NOT_FOUND, .. }) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Returns the jobs that the node owns, and those whose owner is unreadable.
fn owned_jobs(view: &View, node: &NodeRef) -> Result<Vec<JobId>, Rejection> {
    let mut jobs = Vec::new();
    for key in view.keys::<JobOwnerKey>()? {
        let owner = view.readable(&key)?;
        if owner.is_none_or(|owner| owner.node == node.node && owner.incarnation == node.incarnation) {
            jobs.push(key.job);
        }
    }
    Ok(jobs)
}

/// Fails if one of the jobs was being submitted. Nothing on this host shows whether Flink is still working on that.
async fn check_submissions(kv: &dyn Kv, jobs: Vec<JobId>) -> Result<(), ReleaseError> {
    for job in jobs {
        let key = JobKey::new(&job);
        let view = View::load(kv, Scope::default().and_key(&key)).await?;
        if view.get(&key)?.is_some_and(|record| is_submitting(&record)) {
            return Err(ReleaseError::Submitting(job));
        }
    }
    Ok(())
}

fn is_submitting(job: &Job) -> bool {
    job.spec.engine == Engine::Flink && job.main_starts() > 0 && !job.is_created()
}
