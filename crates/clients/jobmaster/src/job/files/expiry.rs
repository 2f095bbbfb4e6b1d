//! Deletes the output of jobs whose records have expired, and the temporary files that a killed guard has left.
//!
//! A record can also vanish early, by mistake or to stay within the store's quota. So a job's files stay at least for
//! `job.retention` after its end, unless the disk runs low.
//!
//! A node can hold the output of very many jobs, so a pass over the directory proceeds in batches, each with one read
//! of the store. Only output that stays causes a pause, so deletion keeps up with any rate of jobs.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_runtime::blocking::blocking;
use kv_client::{Kv, KvError, TypedKey};
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{Compare, Op, OpReply, RangeRequest, Txn};
use records::JobId;
use records::keys::JobKey;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::inventory::ended_at;
use super::{has_process, remove_job_dir};
use crate::config::limits::{PRUNE_PAUSE, RESCAN_EVERY};
use crate::state::job_dirs::JobDirLocks;
use crate::supervisor::shipping;
use crate::supervisor::work_dir::{attempts_of, job_dirs};

/// A job and the directory of its attempts.
type Output = (JobId, PathBuf);

/// Walks the jobs directory, one batch at a time.
pub(super) struct Expiry {
    jobs_dir: PathBuf,
    /// Zero keeps the files until the disk runs low.
    retention: Duration,
    /// The rest of the current pass.
    pass: Option<Box<dyn Iterator<Item = Output> + Send>>,
    due: Instant,
    /// The first pass also deletes leftovers, which would delay a start by the size of the history.
    is_first_pass: bool,
}

impl Expiry {
    pub(crate) fn new(jobs_dir: PathBuf, retention: Duration) -> Self {
        Self { jobs_dir, retention, pass: None, due: Instant::now() + RESCAN_EVERY, is_first_pass: true }
    }

    /// Returns the time until the next batch.
    pub(crate) fn due_in(&self) -> Duration {
        self.due.saturating_duration_since(Instant::now())
    }

    /// Checks one batch, if it is due. Returns the jobs whose directories it has deleted.
    pub(crate) async fn prune_if_due(&mut self, kv: &dyn Kv, locks: &JobDirLocks) -> Vec<JobId> {
        if !self.due_in().is_zero() {
            return Vec::new();
        }
        let batch = self.next_batch().await;
        let checked = batch.len();
        if self.is_first_pass {
            self.remove_leftovers(&batch, locks).await;
        }
        let expired = lock_expired(kv, locks, batch).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to check for expired jobs; retrying in the next pass");
            Vec::new()
        });
        let retention = self.retention;
        let delete = move |((job, path), _lock): (Output, OwnedMutexGuard<()>)| {
            if is_retained(&path, retention) || has_process(&path) {
                return None;
            }
            let warn =
                |error: &_| tracing::warn!(%job, %error, "failed to delete the output of an expired job");
            remove_job_dir(&path).inspect_err(warn).ok().map(|()| job)
        };
        let deleted = blocking(move || Vec::from_iter(expired.into_iter().filter_map(delete))).await;
        let kept = u32::try_from(checked - deleted.len()).unwrap_or(u32::MAX);
        self.due = Instant::now() + if self.pass.is_some() { PRUNE_PAUSE * kept } else { RESCAN_EVERY };
        deleted
    }

    async fn remove_leftovers(&mut self, batch: &[Output], locks: &JobDirLocks) {
        let jobs = Vec::from_iter(batch.iter().map(|(job, path)| (path.clone(), locks.try_lock(job))));
        blocking(move || {
            for (path, lock) in jobs {
                for (_, dir) in attempts_of(&path) {
                    // The JobMaster of a job may be preparing an attempt.
                    let is_over = lock.is_some() || matches!(dir.read_exit(), Ok(Some(_)));
                    if is_over && dir.running_guard().is_none() {
                        dir.remove_launch_files();
                    }
                }
            }
        })
        .await;
        if self.pass.is_none() {
            self.is_first_pass = false;
            let jobs_dir = self.jobs_dir.clone();
            tokio::task::spawn_blocking(move || shipping::remove_orphans(&jobs_dir));
        }
    }

    async fn next_batch(&mut self) -> Vec<Output> {
        let (pass, jobs_dir) = (self.pass.take(), self.jobs_dir.clone());
        let (pass, batch) = blocking(move || {
            let mut pass = pass.unwrap_or_else(|| Box::new(job_dirs(&jobs_dir)));
            let batch: Vec<Output> = pass.by_ref().take(MAX_TXN_OPS).collect();
            (pass, batch)
        })
        .await;
        self.pass = (batch.len() == MAX_TXN_OPS).then_some(pass);
        batch
    }
}

fn is_retained(job_dir: &Path, retention: Duration) -> bool {
    let age = ended_at(job_dir).map(|ended| ended.elapsed().unwrap_or_default());
    age.is_some_and(|age| retention.is_zero() || age < retention)
}

/// Locks the directories of the jobs that have no record. The first read keeps live jobs from waiting for the lock, and the
/// second finds a job whose id was used again before the lock was taken.
async fn lock_expired(
    kv: &dyn Kv,
    locks: &JobDirLocks,
    batch: Vec<Output>,
) -> Result<Vec<(Output, OwnedMutexGuard<()>)>, KvError> {
    let mut expired = without_record(kv, batch).await?;
    let mut held = HashMap::new();
    held.extend(expired.iter().filter_map(|(job, _)| Some((job.clone(), locks.try_lock(job)?))));
    expired = without_record(kv, expired).await?;
    Ok(expired.into_iter().filter_map(|output| held.remove(&output.0).map(|lock| (output, lock))).collect())
}

/// Returns the jobs that have no record. If all have one, the response is empty.
async fn without_record(kv: &dyn Kv, batch: Vec<Output>) -> Result<Vec<Output>, KvError> {
    if batch.is_empty() {
        return Ok(batch);
    }
    let mut txn = Txn::default();
    for (job, _) in &batch {
        let key = JobKey::new(job).encode();
        txn.compare.push(Compare::exists(key.clone()));
        txn.failure.push(Op::Range(RangeRequest { count_only: true, ..RangeRequest::get(key) }));
    }
    let replies = kv.txn(txn).await?.value.replies;
    let is_absent = |reply: &OpReply| matches!(reply, OpReply::Range(range) if range.count == 0);
    Ok(batch.into_iter().zip(replies).filter(|(_, reply)| is_absent(reply)).map(|(job, _)| job).collect())
}

#[cfg(test)]
mod tests {
    use kv_client::MemKv;

    use super::*;
    use job_guard::spec::AttemptDir;

    #[tokio::test]
    async fn a_pass_deletes_expired_output_in_batches() {
        let (kv, work) = (MemKv::new(), tempfile::tempdir().unwrap());
        let dir = tempfile::tempdir_in(&work).unwrap();
        let jobs: Vec<JobId> = (0..300).map(JobId::from_random).collect();
        for job in &jobs {
            shipping::create(&AttemptDir::at(dir.path().join(job.as_str()).join("1")), job.as_str()).unwrap();
        }
        // Even an unreadable record keeps the output.
        let success = jobs[..100].iter().map(|job| Op::put(JobKey::new(job).encode(), "{")).collect();
        kv.apply_txn(&Txn { success, ..Txn::default() }).unwrap();
        std::fs::create_dir(dir.path().join("not-a-job")).unwrap();
        let launch_dirs =
            [0, 100].map(|at| AttemptDir::at(dir.path().join(jobs[at].as_str()).join("1")).launch_dir());
        launch_dirs.iter().for_each(|dir| std::fs::create_dir(dir).unwrap());
        let count = || std::fs::read_dir(dir.path()).unwrap().count();

        // The last job has no record either, but has ended only now.
        let retention = Duration::from_secs(3600);
        for job in &jobs[..299] {
            let exit = std::fs::File::create(dir.path().join(job.as_str()).join("1/exit.json")).unwrap();
            exit.set_modified(std::time::SystemTime::now() - retention).unwrap();
        }

        let (mut pruner, locks) = (Expiry::new(dir.path().into(), retention), JobDirLocks::default());
        let _running = locks.try_lock(&jobs[100]);
        for is_last in [false, false, true] {
            let before = count();
            pruner.due = Instant::now();
            pruner.prune_if_due(&kv, &locks).await;
            assert!(before - count() <= MAX_TXN_OPS);
            assert_eq!(pruner.pass.is_none(), is_last);
        }
        assert_eq!(count(), 103);
        assert_eq!(launch_dirs.map(|dir| dir.exists()), [false, true], "only a running job keeps them");
        assert_eq!(std::fs::read_dir(work.path().join("logs")).unwrap().count(), 102);
        assert!(jobs[..=100].iter().chain(jobs.last()).all(|job| dir.path().join(job.as_str()).exists()));
    }
}
