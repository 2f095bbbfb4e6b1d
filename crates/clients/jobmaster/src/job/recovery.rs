//! Reports the outcome of attempts that have ended without a JobMaster: those of an earlier process or session.

use std::path::Path;
use std::time::Duration;

use client_runtime::blocking::blocking;
use client_runtime::now_ms;
use client_runtime::retention::Retention;
use client_runtime::session::ActiveSession;
use client_runtime::settings::CautiousSettings;
use job_guard::spec::{AttemptDir, Cause, ExitRecord, Spec};
use kv_client::{Kv, KvError};
use kv_types::{LeaseId, Revision};
use records::fencing::evict;
use records::history::with_output;
use records::jobs::{AfterFailure, Ending, MainFailed, Release, ended, is_kept, main_failed, release_job};
use records::keys::JobOwnerKey;
use records::record::JobState;
use records::{Failure, JobId, Plan, Scope, View, commit};
use retry_policy::Policy;
use tokio::time::sleep;

use crate::config::NodeOptions;
use crate::engine::process::{judge, was_created};
use crate::job::{kills, output_tail};
use crate::node_error::NodeError;
use crate::state::NodeState;
use crate::supervisor::attempt::to_record;
use crate::supervisor::old_guards;
use crate::supervisor::work_dir::{Leftover, attempts_of, await_readable, kill_left};

/// How long a failing read of an earlier attempt's records is repeated.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// What reporting an outcome needs. It works without a running node.
#[derive(Clone, Copy)]
pub(crate) struct Reporter<'a> {
    pub kv: &'a dyn Kv,
    pub jobs_dir: &'a Path,
    pub job_retention: Duration,
}

impl<'a> Reporter<'a> {
    pub(crate) fn of(node: &'a NodeState) -> Self {
        Self { kv: &*node.kv, jobs_dir: &node.jobs_dir, job_retention: node.options.job_retention }
    }

    /// Returns the lease that expires the record of an ended job, or 0 if such records are kept forever.
    async fn retention_lease(self) -> Result<LeaseId, KvError> {
        // There may be no watch cache, and few jobs end this way.
        let own = NodeOptions { job_retention: self.job_retention, ..NodeOptions::default() };
        let settings = CautiousSettings::new(own.cluster_wide(), None);
        Retention::of_setting(&settings, "job.retention", self.job_retention).lease(self.kv).await
    }
}

/// Reports the attempts of an earlier process that belong to a current epoch. It starts from the owner keys, because
/// the work directory also holds the attempts of every job that has ended here. `work_dir` is the directory's id.
pub(crate) async fn report_owned(reporter: Reporter<'_>, work_dir: Option<&str>) {
    let mut backoff = Policy::UNAVAILABLE.start();
    let owners = loop {
        match View::load(reporter.kv, Scope::default().and_all::<JobOwnerKey>()).await {
            Ok(view) => break view,
            Err(error) => tracing::warn!(%error, "failed to read the owners of jobs; retrying"),
        }
        sleep(backoff.next_delay()).await;
    };
    let jobs_dir = reporter.jobs_dir.to_path_buf();
    let mut owned = owners.all::<JobOwnerKey>().unwrap_or_default();
    owned.retain(|(_, owner)| owner.work_dir.is_none() || owner.work_dir.as_deref() == work_dir);
    let read = move || {
        let mut leftovers = Vec::new();
        let deadline = std::time::Instant::now() + READ_TIMEOUT;
        for (JobOwnerKey { job }, _) in owned {
            let job_dir = jobs_dir.join(job.as_str());
            await_readable(&job_dir, deadline);
            let attempts = attempts_of(&job_dir);
            leftovers.extend(attempts.into_iter().filter_map(|(_, dir)| Leftover::read(job.clone(), dir)));
        }
        leftovers
    };
    report(reporter, blocking(read).await).await;
}

/// Reports the attempts that exited under an earlier process without being reported, if their epoch is still current.
async fn report(reporter: Reporter<'_>, leftovers: Vec<Leftover>) {
    for leftover in leftovers {
        if let Some(exit) = &leftover.exit
            && report_end(reporter, &leftover.job, &leftover.dir, &leftover.spec, exit).await
        {
            continue;
        }
        let has_exited_by_itself = leftover.exit.as_ref().is_some_and(|exit| exit.cause == Cause::Exited);
        if !has_exited_by_itself && old_guards::has_note(&leftover.dir) {
            release_old_attempt(reporter, leftover).await;
        }
    }
}

/// Releases the job of an attempt that was killed because its guard was too old, so that the job shows that cause.
async fn release_old_attempt(reporter: Reporter<'_>, leftover: Leftover) {
    let Leftover { job, dir, spec: Spec { epoch, .. }, .. } = leftover;
    // A release lets the successor start at once (P5), and a node starts even beside a process that it could not kill.
    if let Err(error) = blocking(move || kill_left(&dir)).await {
        return tracing::error!(%job, epoch, %error, "failed to kill the processes of an earlier attempt");
    }

    let cause = old_guards::cause();
    let scope = Scope::default().and_job(&job);
    let release = |view: &View| release_job(view, Release::new(&job, epoch, &cause, now_ms()));
    let mut backoff = Policy::UNAVAILABLE.start();
    loop {
        match commit(reporter.kv, &scope, release).await {
            Ok(_) => return tracing::info!(%job, epoch, cause, "released the job"),
            Err(Failure::Rejected(rejection)) => {
                return tracing::info!(%job, epoch, %rejection, "release of an earlier attempt was rejected");
            }
            Err(error) => tracing::warn!(%job, %error, "failed to release the job; retrying"),
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Resolves a job that an earlier incarnation on this work directory owns, and that has no running attempt. Reports its
/// exit if there is one, and otherwise ends the epoch, so that the job is placed again.
pub(crate) async fn report_left_attempt(
    node: &NodeState,
    session: &ActiveSession,
    job: &JobId,
    epoch: Revision,
) {
    let job_dir = node.jobs_dir.join(job.as_str());
    match blocking(move || kill_and_read_exit(&job_dir, epoch)).await {
        Ok(Some((dir, spec, exit))) => {
            if report_end(Reporter::of(node), job, &dir, &spec, &exit).await {
                return;
            }
        }
        Ok(None) => {}
        Err(error) => {
            tracing::error!(%job, epoch, %error, "failed to kill the processes of an earlier attempt; retrying");
            return sleep(Policy::UNAVAILABLE.start().next_delay()).await;
        }
    }
    let reason =
        format!("node {} registered again, and the job has no live processes there", node.options.name);
    let scope = Scope::default().and_job(job);
    let end_epoch = |view: &View| match view.get(&JobOwnerKey::new(job))? {
        // A release would claim more than is known: Flink may still be processing a submission.
        Some(owner) if owner.create_revision == epoch && !is_kept(&owner) => {
            // The watch cache may lag behind a JobMaster that has resumed the attempt.
            let is_left = owner.incarnation != session.me.incarnation;
            if is_left { Ok(evict(view, job, &owner)?.map(drop)) } else { Ok(Plan::already(())) }
        }
        _ => release_job(view, Release::new(job, epoch, &reason, now_ms())),
    };
    match session.commit(&*node.kv, &scope, end_epoch).await {
        Ok(()) => tracing::info!(%job, epoch, "an earlier attempt has no live processes; released the job"),
        Err(rejection) => {
            tracing::info!(%job, epoch, %rejection, "release of an earlier attempt was rejected")
        }
    }
}

/// Kills the remaining processes of this epoch's attempt, and returns its exit record if there is one. Attempts with an
/// unreadable spec, whose epoch is unknown, are killed too.
fn kill_and_read_exit(
    job_dir: &Path,
    epoch: Revision,
) -> Result<Option<(AttemptDir, Spec, ExitRecord)>, NodeError> {
    await_readable(job_dir, std::time::Instant::now() + READ_TIMEOUT);
    let mut found = None;
    for (_, dir) in attempts_of(job_dir) {
        let spec = dir.read_spec();
        if spec.as_ref().is_ok_and(|spec| spec.epoch != epoch) {
            continue;
        }
        kill_left(&dir)?;
        if let (Ok(spec), Ok(Some(exit))) = (spec, dir.read_exit()) {
            found = Some((dir, spec, exit));
        }
    }
    Ok(found)
}

/// Returns false if the end of this attempt is not that of its job, which must then be placed again.
async fn report_end(
    reporter: Reporter<'_>,
    job: &JobId,
    dir: &AttemptDir,
    spec: &Spec,
    exit: &ExitRecord,
) -> bool {
    let created = !spec.submits && was_created(spec, exit);
    let (state, end) = if exit.cause == Cause::Exited && !spec.submits {
        match judge(dir, spec, exit, created) {
            Ok(end) => (JobState::Finished, end),
            Err(end) => (JobState::Failed, end),
        }
    } else if let Some(end) = kills::exit_of(reporter.jobs_dir, job, spec.epoch).await {
        (JobState::Canceled, end)
    } else {
        return false;
    };
    let usage = dir.read_end().ok().flatten().map(|(_, usage)| to_record(usage)).unwrap_or_default();
    let (created, epoch) = (created || state == JobState::Finished, spec.epoch);
    let scope = Scope::default().and_job(job);
    let mut backoff = Policy::UNAVAILABLE.start();
    loop {
        let outcome = async {
            let view = View::load(reporter.kv, scope.clone()).await?;
            let owner = view.get(&JobOwnerKey::new(job))?;
            if owner.is_none_or(|owner| owner.create_revision != epoch) {
                return Ok(());
            }
            let retention = reporter.retention_lease().await?;
            let ending = Ending { state, exit: end.clone(), created, retention, now_ms: now_ms() };
            if state == JobState::Failed {
                // No monotonic clock measured the run time, so assume 0, which does not reset the job's failure count.
                let params = MainFailed { ending, ran_ms: 0, dice: rand::random() };
                let output = output_tail::read(reporter.jobs_dir, job, epoch).await;
                let planner = |view: &View| {
                    let plan = main_failed(view, job, epoch, &params, usage)?;
                    Ok(with_output(view, job, epoch, plan, output.as_ref(), retention))
                };
                let after = commit(reporter.kv, &scope, planner).await?.result;
                if matches!(after, AfterFailure::Restarts { .. }) && output.is_none() && retention != 0 {
                    // No record is attached to the lease. If this fails, it expires by itself.
                    let _ = reporter.kv.lease_revoke(retention).await;
                }
            } else {
                commit(reporter.kv, &scope, |view| ended(view, job, epoch, &ending, usage)).await?;
            }
            tracing::info!(
                %job,
                epoch,
                state = state.as_str(),
                "recorded the outcome of an attempt that ended without a JobMaster"
            );
            Ok::<_, Failure>(())
        };
        match outcome.await {
            Ok(()) => return true,
            Err(Failure::Rejected(rejection)) => {
                tracing::info!(%job, epoch, %rejection, "the recovered outcome of an attempt was rejected");
                return true;
            }
            Err(error) => tracing::warn!(%error, "failed to record the outcome of an attempt; retrying"),
        }
        sleep(backoff.next_delay()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Child, Command};

    use job_guard::tree::MARK;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn child_of(dir: &AttemptDir) -> Child {
        let child = Command::new("sleep").arg("600").env(MARK, dir.mark()).spawn().unwrap();
        // `spawn` can return before `exec` has made the new environment readable.
        testkit::eventually(TIMEOUT, "the child shows its marker", || {
            let environment = std::fs::read(format!("/proc/{}/environ", child.id())).unwrap_or_default();
            let is_marked = String::from_utf8_lossy(&environment).contains(&dir.mark());
            if is_marked { Ok(()) } else { Err("it is starting".to_owned()) }
        });
        child
    }

    fn is_gone(pid: u32) -> bool {
        !Path::new(&format!("/proc/{pid}")).exists()
    }

    /// A spec that was torn says nothing: the job would be given back while its child runs.
    #[test]
    fn an_attempt_of_which_nobody_can_tell_whose_it_is_ends_too() {
        let jobs = tempfile::tempdir().unwrap();
        let dir = AttemptDir::at(jobs.path().join("1"));
        std::fs::create_dir_all(dir.path()).unwrap();
        std::fs::write(dir.path().join("spec.json"), "{\"attempt\":").unwrap();
        let mut child = child_of(&dir);
        assert!(kill_and_read_exit(jobs.path(), 7).unwrap().is_none());
        let ended = testkit::eventually(TIMEOUT, "the child ends", || {
            child.try_wait().transpose().ok_or_else(|| "it is running".to_owned())
        });
        // Whoever kills may also have waited for it.
        assert!(ended.is_ok_and(|status| status.signal() == Some(libc::SIGKILL)) || is_gone(child.id()));
    }
}
