//! Releases the lease of a dead process, so that its runs and jobs move without waiting for the lease to expire.
//!
//! If its guards are still running, [`await_successor`] first gives the next process time to reattach to them.
//!
//! 1. Lock the work directory. That proves that every process whose boot id is recorded there is dead, unless the
//!    directory is a copy.
//! 2. Read the registration. Its lease is released only if it has one of those boot ids.
//! 3. Stop the guards, wait until they have exited, and kill the processes that remain (P5).
//! 4. Record the outcomes of attempts that had exited, so that a main() that succeeded does not run again.
//! 5. Evict the jobs whose owner keys would outlast the lease.
//! 6. Revoke the lease. This has the same effect as its expiry, so kept jobs still wait for their node.
//!
//! The lock is never held during a call to the store, so that a restart does not wait for one. Every step can be
//! repeated. After a crash, the lease expires or the next process on the directory revokes it.

use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use client_runtime::blocking::blocking;
use client_runtime::session::LEASE_NOT_FOUND;
use job_guard::cgroup;
use kv_client::{Kv, KvError, Stored};
use records::fencing::evict;
use records::jobs::is_kept;
use records::keys::{JobKey, JobOwnerKey, NodeKey};
use records::record::{Job, JobKind, JobOwner};
use records::{Failure, JobId, Rejection, Scope, View, commit};
use retry_policy::Policy;
use thiserror::Error;
use tokio::time::{sleep, timeout};

use crate::job::recovery::{Reporter, report_owned};
use crate::node::reattach::deregister;
use crate::node_error::NodeError;
use crate::supervisor::handover::live_guards;
use crate::supervisor::identity::{Inheritance, boots_of};
use crate::supervisor::work_dir::Vacant;

/// How long [`release_lease`] tries. After that, a lease of the default length is about to expire.
pub const RELEASE_WITHIN: Duration = Duration::from_secs(10);
/// How long a dying process may still hold its work directory: the kernel closes its files one by one.
const UNLOCKED_WITHIN: Duration = Duration::from_secs(2);
/// Delay between two attempts to lock the work directory.
const LOCK_PAUSE: Duration = Duration::from_millis(10);
/// How often a supervisor checks for the next process and for running guards.
const SUCCESSOR_POLL: Duration = Duration::from_millis(50);

/// Why a lease was not released.
#[derive(Debug, Error)]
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

/// True if job guards are running on `work_dir`.
pub fn has_running_attempts(work_dir: &Path) -> bool {
    !live_guards(work_dir).is_empty()
}

/// Returns true if attempts are running on `work_dir`, and lets systemd start their next node in this unit.
pub fn prepare_unit_for_successor(work_dir: &Path) -> bool {
    let has_attempts = has_running_attempts(work_dir);
    if has_attempts && let Err(error) = cgroup::disable_controllers() {
        tracing::warn!(%error, "failed to disable the unit's cgroup controllers; it cannot start until its jobs have ended");
    }
    has_attempts
}

/// Waits for the next process on `work_dir`, while the dead one's attempts are running and for at most `within`. Returns
/// true if one has started. Meanwhile it ends the dead one's registration, so that its other work moves at once.
pub async fn await_successor(kv: Option<&dyn Kv>, name: &str, work_dir: &Path, within: Duration) -> bool {
    if live_guards(work_dir).is_empty() {
        return false;
    }
    let Ok(path) = work_dir.canonicalize() else { return false };
    let listed = boots_of(work_dir);
    let boots = match blocking(move || once_vacant(&path)).await {
        Ok(dead) => dead.boots,
        Err(error) => return matches!(error, NodeError::InUse { .. }),
    };
    tracing::info!(node = name, ?within, "jobs are running; waiting for the node's next process");
    let has_started = || boots_of(work_dir).last() != listed.last();
    let ends = async {
        while !has_started() && !live_guards(work_dir).is_empty() {
            sleep(SUCCESSOR_POLL).await;
        }
    };
    let deregistered = async {
        if let Some(kv) = kv
            && let Err(error) = deregister(kv, name, |held| boots.contains(&held.boot)).await
        {
            tracing::warn!(node = name, %error, "failed to end the registration of a dead process");
        }
        std::future::pending().await
    };
    tokio::select! {
        _ = timeout(within, ends) => has_started(),
        never = deregistered => never,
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
        let dead = blocking(move || once_vacant(&path)).await?;
        // Without the store too, because a kept attempt has no deadline.
        if !live_guards(&work_dir).is_empty() {
            kill_attempts(&work_dir, &dead.boots, Vec::new()).await?;
        }
        let mut backoff = Policy::UNAVAILABLE.start();
        loop {
            match try_release(kv, name, &work_dir, &dead, job_retention).await {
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

/// Kills the attempts of a dead process without the store. Their jobs move once the lease has expired.
pub async fn kill_left_attempts(work_dir: &Path) -> Result<(), NodeError> {
    let path = work_dir.canonicalize().map_err(|source| NodeError::Io { path: work_dir.into(), source })?;
    blocking(move || Vacant::lock(&path)?.kill_attempts(&[])).await
}

/// Returns what the directory's processes have left, once none of them is alive.
fn once_vacant(work_dir: &Path) -> Result<Inheritance, NodeError> {
    let give_up = Instant::now() + UNLOCKED_WITHIN;
    loop {
        match Vacant::lock(work_dir) {
            Err(NodeError::InUse { .. }) if Instant::now() < give_up => std::thread::sleep(LOCK_PAUSE),
            locked => return locked.map(|vacant| vacant.inherited),
        }
    }
}

/// Kills all attempts, and waits for the guards of `jobs`. Fails if another process than those of `boots` has run since.
async fn kill_attempts(work_dir: &Path, boots: &[String], jobs: Vec<JobId>) -> Result<(), ReleaseError> {
    let (path, last) = (work_dir.to_path_buf(), boots.last().cloned());
    blocking(move || {
        let vacant = Vacant::lock(&path)?;
        if vacant.inherited.boots.last() != last.as_ref() {
            return Err(ReleaseError::Running(String::new()));
        }
        Ok(vacant.kill_attempts(&jobs)?)
    })
    .await
}

async fn try_release(
    kv: &dyn Kv,
    name: &str,
    work_dir: &Path,
    Inheritance { id, boots, .. }: &Inheritance,
    job_retention: Duration,
) -> Result<bool, ReleaseError> {
    let key = NodeKey { node: name.to_owned() };
    let view = View::load(kv, Scope::default().and_key(&key).and_all::<JobOwnerKey>()).await?;
    let held = view.get(&key)?.filter(|held| boots.contains(&held.boot) && held.lease != 0);
    let lease = held.as_ref().map(|held| held.lease);
    let is_own = |owner: &Stored<JobOwner>| {
        owner.node == name && (Some(owner.lease) == lease || (id.is_some() && owner.work_dir == *id))
    };
    let mut owners = view.all::<JobOwnerKey>()?;
    owners.retain(|(_, owner)| is_own(owner));
    let has_evictions = owners.iter().any(|(_, owner)| !is_kept(owner));
    if held.as_ref().is_some_and(|held| held.runs_jobs()) || has_evictions {
        let mut jobs = view.keys::<JobOwnerKey>()?;
        // An unreadable owner may be this node.
        jobs.retain(|key| view.readable(key).ok().flatten().is_none_or(|owner| is_own(&owner)));
        kill_attempts(work_dir, boots, jobs.into_iter().map(|key| key.job).collect()).await?;
        report_owned(Reporter { kv, jobs_dir: &work_dir.join("jobs"), job_retention }, id.as_deref()).await;
    }
    let has_flink = held.as_ref().is_none_or(|held| held.flink.is_some());
    let mut submitting = None;
    for (JobOwnerKey { job }, owner) in owners {
        let scope = Scope::default().and_job(&job);
        // Nothing on this host shows whether Flink is still working on a submission.
        if has_flink
            && View::load(kv, scope.clone())
                .await?
                .get(&JobKey::new(&job))?
                .is_some_and(|it| is_submitting(&it))
        {
            submitting = Some(job);
        } else if Some(owner.lease) != lease {
            commit(kv, &scope, |view| evict(view, &job, &owner)).await?;
        }
    }
    if let Some(job) = submitting {
        return Err(ReleaseError::Submitting(job));
    }
    let Some(lease) = lease else { return Ok(has_evictions) };
    match kv.lease_revoke(lease).await {
        Ok(()) | Err(KvError::Rejected { code: LEASE_NOT_FOUND, .. }) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

fn is_submitting(job: &Job) -> bool {
    job.kind == JobKind::SessionJob && job.main_starts() > 0 && !job.is_created()
}
