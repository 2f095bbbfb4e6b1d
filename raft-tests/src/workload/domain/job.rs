//! Simulates one *attempt* of a job on the node that owns it: fetch the packages, record their use, run main(), and
//! report its exit. The node retries a step after a lost response, and stops when its *epoch* (fencing token) ends.
//! A job is *created* once its main() has started successfully.
//!
//! The node *releases* a job by giving up its ownership. `session.execute(counter, scope, planner)` reads the keys in
//! `scope` and commits the planner's transaction. The planners get 0 as the wall-clock time.

use std::time::Duration;

use kv_types::Revision;
use records::jobs::{self, Ending, MainFailed};
use records::keys::JobOwnerKey;
use records::nodes;
use records::packages::{self, BeginUse, CopyReport};
use records::record::{Job, JobState, OnLostStore, PackageRef, RestartStrategy, Usage};
use records::{JobId, Scope, View};
use tokio::time::Instant;

use super::coordinator::JAR_BYTES;
use super::kept::{Attempt, AttemptGuard};
use super::node::Node;
use super::truth::MainProcess;
use crate::workload::env::WorkloadRng;

const MAIN_RUN_TIME: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(2_500));
/// Interval at which the owner checks whether the job was cancelled, or the node was asked to give up its jobs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A *kept* job outlives its node's lease. To exercise that, one in N polls of such a job cuts its node off from the store.
const LOSE_LEASE_ONE_IN: usize = 3;
pub(crate) const FETCH_TIME: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(150));

/// Why an attempt does not start.
enum Abort {
    EpochEnded, // Or the job has ended.
    EndJob(JobState),
    Release,
}

/// How an attempt ended on its node.
#[derive(Clone, Copy)]
pub(crate) enum Exit {
    /// The job ended in this state. The flag is true if main() had created the job.
    Terminal(JobState, bool),
    /// main() failed. The flag is true if it had created the job.
    MainFailed(bool),
    /// The node releases the job, for example because of a drain.
    Released,
}

/// Runs one attempt of a job that the node has claimed under `epoch`.
pub(crate) async fn run_claimed(node: &Node, mut rng: WorkloadRng, job: JobId, epoch: Revision) {
    let session = &node.session;
    let scope = Scope::default().and_job(&job);
    match prepare(node, &mut rng, &job, epoch).await {
        Ok(()) => {}
        Err(Abort::EpochEnded) => return,
        Err(Abort::EndJob(state)) => return end_job(node, &job, epoch, state, false).await,
        Err(Abort::Release) => {
            let release = |view: &View| {
                jobs::release_job(view, jobs::Release::new(&job, epoch, "not here", 0).unstarted(None))
            };
            // A rejection means that the epoch has already ended.
            let _ = session.execute("job released unstarted", &scope, release).await;
            return;
        }
    }
    let view = session.load(scope.clone()).await;
    let Ok(Some(stored)) = jobs::job(&view, &job) else { return };
    let packages: Vec<PackageRef> = stored.job.packages().cloned().collect();
    let start = Scope::start(&job, &packages, &session.me.node);
    let attempt_number =
        session.execute("attempt started", &start, |view| jobs::start_attempt(view, &job, epoch, 0));
    let Ok(attempt_number) = attempt_number.await else {
        return end_job(node, &job, epoch, JobState::Failed, false).await;
    };
    session.crash_one_in(&mut rng, 25).await;
    // A start without a package on disk is a violation. `truth` holds the simulated disks and collects violations.
    for package in packages.iter().filter(|package| !node.has_package(package)) {
        node.truth.report(format!("job {job} starts on {package:?}, which is not on {}", session.me.node));
    }
    let trigger = stored.job.trigger.to_string();
    let attempt = Attempt {
        main: Some(MainProcess::start(&node.env, &session.me, &trigger, &job, attempt_number, epoch)),
        is_kept: stored.job.spec.on_lost_store == OnLostStore::Keep,
        started_at: Instant::now(),
        remaining: rng.between(MAIN_RUN_TIME.0, MAIN_RUN_TIME.1),
        is_created: false,
        exit: None,
        job,
        packages,
        epoch,
    };
    supervise(node, &mut rng, AttemptGuard::new(attempt, session, &node.kept)).await;
}

/// Resumes supervising an attempt that kept running while the node had no lease, if its epoch is still current.
pub(crate) async fn reattach(node: &Node, mut rng: WorkloadRng, attempt: Attempt) {
    let (session, job, epoch) = (&node.session, attempt.job.clone(), attempt.epoch);
    let mut guard = AttemptGuard::new(attempt, session, &node.kept);
    let view = session.load(Scope::default().and_job(&job)).await;
    let stored = jobs::job(&view, &job).ok().flatten().filter(|stored| stored.epoch == Some(epoch));
    let Some(stored) = stored else {
        session.env.counters.count("kept job was over");
        return guard.discard();
    };
    let has_exited = guard.attempt.as_ref().is_none_or(|attempt| attempt.exit.is_some());
    if !has_exited {
        let used = use_packages(node, &mut rng, &job, &stored.job, epoch).await;
        let packages: Vec<PackageRef> = stored.job.packages().cloned().collect();
        let scope = Scope::start(&job, &packages, &session.me.node).and_nodes();
        let exit = match used {
            Ok(()) => {
                let resume = |view: &View| jobs::resume(view, &job, epoch, &session.me);
                if session.execute("kept job resumed", &scope, resume).await.is_err() {
                    return guard.discard();
                }
                None
            }
            Err(Abort::EpochEnded) => return guard.discard(),
            Err(Abort::EndJob(state)) => Some(Exit::Terminal(state, false)),
            Err(Abort::Release) => Some(Exit::Released),
        };
        if let Some(attempt) = guard.attempt.as_mut().filter(|_| exit.is_some()) {
            (attempt.main, attempt.exit) = (None, exit); // Dropping `main` kills it.
        }
    }
    supervise(node, &mut rng, guard).await;
}

/// Waits for main() to exit, and reports the exit to the store.
async fn supervise(node: &Node, rng: &mut WorkloadRng, mut guard: AttemptGuard<'_>) {
    let Some(attempt) = &mut guard.attempt else { return };
    let exit = match attempt.exit {
        Some(exit) => exit,
        None => {
            let exit = run_main(node, rng, attempt).await;
            attempt.main = None;
            attempt.exit = Some(exit);
            exit
        }
    };
    let (session, job, epoch) = (&node.session, attempt.job.clone(), attempt.epoch);
    let scope = Scope::default().and_job(&job);
    // A rejection means that the epoch has ended, and the next owner decides.
    let _ = match exit {
        Exit::Terminal(state, created) => {
            end_job(node, &job, epoch, state, created).await;
            Ok(())
        }
        Exit::Released => {
            let release =
                |view: &View| jobs::release_job(view, jobs::Release::new(&job, epoch, "drained", 0));
            session.execute("job released", &scope, release).await
        }
        Exit::MainFailed(created) => {
            let ran_ms = attempt.started_at.elapsed().as_millis() as u64;
            let random = rng.bits() as u32;
            let request = MainFailed { ending: ending(JobState::Failed, created), ran_ms, dice: random };
            let failed = |view: &View| jobs::main_failed(view, &job, epoch, &request, Usage::default());
            session.execute("main failed", &scope, failed).await.map(drop)
        }
    };
    guard.discard();
}

/// Checks that the attempt may start, and makes its packages available.
async fn prepare(node: &Node, rng: &mut WorkloadRng, job: &JobId, epoch: Revision) -> Result<(), Abort> {
    let session = &node.session;
    let view = session.load(Scope::default().and_job(job)).await;
    let Ok(Some(stored)) = jobs::job(&view, job) else { return Err(Abort::EpochEnded) };
    if stored.epoch != Some(epoch) || stored.job.state.is_terminal() {
        return Err(Abort::EpochEnded);
    }
    if stored.cancel_wished {
        return Err(Abort::EndJob(JobState::Canceled));
    }
    if rng.one_in(15) {
        return Err(Abort::Release); // Simulates a node that cannot run the job.
    }
    if rng.one_in(2) && start_in_one_txn(node, job, &stored.job, epoch).await {
        return Ok(());
    }
    use_packages(node, rng, job, &stored.job, epoch).await
}

/// Records the use of the packages and starts the attempt in one transaction, if the packages are on disk. The
/// `start_attempt` in `run_claimed` then finds that the attempt has already started.
async fn start_in_one_txn(node: &Node, job: &JobId, record: &Job, epoch: Revision) -> bool {
    let session = &node.session;
    let packages: Vec<PackageRef> = record.packages().cloned().collect();
    let view = session.load(Scope::start_with_uses(job, &packages, &session.me.node)).await;
    if packages.iter().any(|package| node.truth.disk_digest(&session.me.node, package).is_none()) {
        return false;
    }
    let plan = jobs::start_with_uses(&view, job, epoch, session.lease, 0);
    session.commit("attempt started with its uses", &view, plan).await.is_some()
}

/// Fetches each package, and records in the store that the job uses it.
async fn use_packages(
    node: &Node,
    rng: &mut WorkloadRng,
    job: &JobId,
    record: &Job,
    epoch: Revision,
) -> Result<(), Abort> {
    let session = &node.session;
    for package in record.packages().cloned().collect::<Vec<_>>() {
        fetch(node, rng, job, &package).await?;
        let request = BeginUse {
            package: package.id.clone(),
            op: package.op.clone(),
            me: session.me.clone(),
            lease: session.lease,
            holder: job.to_string(),
            job: Some(job.clone()),
            epoch: Some(epoch),
            attempt: 1,
            now_ms: 0,
        };
        let scope = Scope::package(&package.id).and_key(&JobOwnerKey::new(job));
        let begun = session.execute("use begun", &scope, |view| packages::begin_use(view, &request)).await;
        begun.map_err(|_| Abort::Release)?;
    }
    Ok(())
}

async fn fetch(node: &Node, rng: &mut WorkloadRng, job: &JobId, package: &PackageRef) -> Result<(), Abort> {
    let session = &node.session;
    let report = CopyReport {
        package: package.id.clone(),
        op: package.op.clone(),
        me: session.me.clone(),
        for_job: Some(job.clone()),
    };
    let scope = Scope::package(&package.id);
    if node.truth.disk_digest(&session.me.node, package).is_none() {
        let fetching = session.execute("copy fetching", &scope, |view| packages::fetching(view, &report, 0));
        fetching.await.map_err(|_| Abort::EndJob(JobState::Failed))?;
        tokio::time::sleep(rng.between(FETCH_TIME.0, FETCH_TIME.1)).await;
        let holders = node.truth.holders(&package.id, &package.op);
        let Some((_, digest)) = rng.pick(&holders) else { return Err(Abort::Release) };
        node.truth.write_files(&session.me.node, package, digest);
    }
    // The planner rejects this if the node's copy is being removed. `begin_use` then decides whether the job may use it.
    let _ = session.execute("copy present", &scope, |view| packages::present(view, &report, JAR_BYTES)).await;
    Ok(())
}

async fn run_main(node: &Node, rng: &mut WorkloadRng, attempt: &mut Attempt) -> Exit {
    let (session, epoch, job) = (&node.session, attempt.epoch, attempt.job.clone());
    let (scope, job) = (Scope::default().and_job(&job).and_nodes(), &job);
    if !attempt.is_created && rng.one_in(6) {
        tokio::time::sleep(attempt.remaining / 4).await;
        return Exit::MainFailed(false);
    }
    if let Some(main) = attempt.main.as_mut().filter(|_| !attempt.is_created) {
        main.created();
    }
    let is_created =
        session.execute("job created", &scope, |view| jobs::created(view, job, epoch, 0)).await.is_ok();
    attempt.is_created = is_created;
    while !attempt.remaining.is_zero() && !node.is_killed(job) {
        let step = attempt.remaining.min(POLL_INTERVAL);
        tokio::time::sleep(step).await;
        attempt.remaining -= step;
        if attempt.is_kept {
            session.lose_lease_one_in(rng, LOSE_LEASE_ONE_IN).await;
        }
        let view = session.load(scope.clone()).await;
        let Ok(Some(stored)) = jobs::job(&view, job) else {
            return Exit::Terminal(JobState::Failed, is_created);
        };
        if stored.epoch != Some(epoch) {
            return Exit::Terminal(JobState::Failed, is_created);
        }
        if stored.cancel_wished {
            let plan = jobs::cancelling(&view, job, epoch);
            session.commit("job cancelling", &view, plan).await;
            return Exit::Terminal(JobState::Canceled, is_created);
        }
        let is_drained = nodes::is_draining(&view, &session.me.node).unwrap_or(false);
        if is_drained && stored.job.spec.restart != RestartStrategy::None {
            return Exit::Released;
        }
    }
    if node.is_killed(job) || !is_created {
        return Exit::Terminal(JobState::Failed, is_created);
    }
    if rng.one_in(4) { Exit::MainFailed(is_created) } else { Exit::Terminal(JobState::Finished, is_created) }
}

async fn end_job(node: &Node, job: &JobId, epoch: Revision, state: JobState, created: bool) {
    let ending = ending(state, created);
    let scope = Scope::default().and_job(job);
    // A rejection means that the epoch has ended, and the next owner decides.
    let _ = node
        .session
        .execute("job ended", &scope, |view| jobs::ended(view, job, epoch, &ending, Usage::default()))
        .await;
}

fn ending(state: JobState, created: bool) -> Ending {
    Ending { state, exit: Default::default(), created, retention: 0, now_ms: 0 }
}
