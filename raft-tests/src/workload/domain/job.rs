//! Simulates a job's owner: fetch and use the packages, count the attempt, run main(), and report its exit. Each step
//! is planned again after a lost response, and the owner stops when its epoch ends.

use std::time::Duration;

use meta_types::Revision;
use records::jobs::{self, Ending, MainFailed};
use records::keys::JobOwnerKey;
use records::nodes;
use records::packages::{self, BeginUse, CopyReport};
use records::record::{Job, JobState, OnLostStore, PackageRef, RestartStrategy};
use records::{JobId, Scope, View};
use tokio::time::Instant;

use super::kept::{AttemptGuard, Running};
use super::node::Node;
use super::truth::Main;
use crate::workload::env::WorkloadRng;

/// Range of main()'s run time.
const RUN_TIME: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(2_500));
/// Interval at which the owner checks for a cancellation or a drain.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// One in N polls of a kept job cuts its node off from the store, to exercise `on-lost-store: keep`.
const CUT_OFF_ONCE_IN: usize = 3;
/// Range of the time that fetching a package takes.
pub const FETCH: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(150));

/// Why an attempt does not start.
enum Abort {
    /// The epoch or the job has ended.
    Over,
    /// The job must end in this state.
    End(JobState),
    /// The job must be released to another node.
    Elsewhere,
}

/// How an attempt ended on its node.
#[derive(Clone, Copy)]
pub enum Exit {
    /// The job ended in this state. The flag is true if main() had created the job.
    Over(JobState, bool),
    /// main() failed. The flag is true if it had created the job.
    MainFailed(bool),
    /// The node releases the job, for example because of a drain.
    Released,
}

/// Runs one attempt of a job that the node has claimed under `epoch`.
pub async fn own(node: &Node, mut chance: WorkloadRng, job: JobId, epoch: Revision) {
    let session = &node.session;
    let scope = Scope::default().and_job(&job);
    match prepare(node, &mut chance, &job, epoch).await {
        Ok(()) => {}
        Err(Abort::Over) => return,
        Err(Abort::End(state)) => return end(node, &job, epoch, state, false).await,
        Err(Abort::Elsewhere) => {
            let release = |view: &View| {
                jobs::release_job(view, jobs::Release::new(&job, epoch, "not here", 0).unstarted(None))
            };
            // A rejection means that the epoch has already ended.
            let _ = session.execute("job released unstarted", &scope, release).await;
            return;
        }
    }
    let view = session.load(scope.clone()).await;
    let Ok(Some(found)) = jobs::job(&view, &job) else { return };
    let packages: Vec<PackageRef> = found.job.packages().cloned().collect();
    let start = Scope::start(&job, &packages, &session.me.node);
    let attempt =
        session.execute("attempt started", &start, |view| jobs::start_attempt(view, &job, epoch, 0));
    let Ok(attempt) = attempt.await else {
        return end(node, &job, epoch, JobState::Failed, false).await;
    };
    session.maybe_crash(&mut chance, 25).await;
    for package in packages.iter().filter(|package| !node.may_run_on(package)) {
        node.truth.report(format!("job {job} starts on {package:?}, which is not on {}", session.me.node));
    }
    let trigger = found.job.trigger.to_string();
    let running = Running {
        main: Some(Main::start(&node.env, &session.me, &trigger, &job, attempt, epoch)),
        is_kept: found.job.spec.on_lost_store == OnLostStore::Keep,
        started_at: Instant::now(),
        remaining: chance.between(RUN_TIME.0, RUN_TIME.1),
        is_created: false,
        exit: None,
        job,
        packages,
        epoch,
    };
    supervise(node, &mut chance, AttemptGuard::new(running, session, &node.kept)).await;
}

/// Reattaches to an attempt that an earlier incarnation kept, if its epoch is still current. main() does not restart.
pub async fn reattach(node: &Node, mut chance: WorkloadRng, running: Running) {
    let (session, job, epoch) = (&node.session, running.job.clone(), running.epoch);
    let mut hold = AttemptGuard::new(running, session, &node.kept);
    let view = session.load(Scope::default().and_job(&job)).await;
    let found = jobs::job(&view, &job).ok().flatten().filter(|found| found.epoch == Some(epoch));
    let Some(found) = found else {
        session.env.tally.count("kept job was over");
        return hold.end();
    };
    let is_over = hold.running.as_ref().is_none_or(|running| running.exit.is_some());
    if !is_over {
        let used = use_packages(node, &mut chance, &job, &found.job, epoch).await;
        let packages: Vec<PackageRef> = found.job.packages().cloned().collect();
        let scope = Scope::start(&job, &packages, &session.me.node).and_nodes();
        let exit = match used {
            Ok(()) => {
                let resume = |view: &View| jobs::resume(view, &job, epoch, &session.me);
                if session.execute("kept job resumed", &scope, resume).await.is_err() {
                    return hold.end();
                }
                None
            }
            Err(Abort::Over) => return hold.end(),
            Err(Abort::End(state)) => Some(Exit::Over(state, false)),
            Err(Abort::Elsewhere) => Some(Exit::Released),
        };
        if let Some(running) = hold.running.as_mut().filter(|_| exit.is_some()) {
            (running.main, running.exit) = (None, exit);
        }
    }
    supervise(node, &mut chance, hold).await;
}

/// Waits for main() to exit, and reports the exit to the store.
async fn supervise(node: &Node, chance: &mut WorkloadRng, mut hold: AttemptGuard<'_>) {
    let Some(running) = &mut hold.running else { return };
    let exit = match running.exit {
        Some(exit) => exit,
        None => {
            let exit = run(node, chance, running).await;
            running.main = None;
            running.exit = Some(exit);
            exit
        }
    };
    let (session, job, epoch) = (&node.session, running.job.clone(), running.epoch);
    let scope = Scope::default().and_job(&job);
    // A rejection means that the epoch has ended, and the next owner decides.
    let _ = match exit {
        Exit::Over(state, created) => {
            end(node, &job, epoch, state, created).await;
            Ok(())
        }
        Exit::Released => {
            let release =
                |view: &View| jobs::release_job(view, jobs::Release::new(&job, epoch, "drained", 0));
            session.execute("job released", &scope, release).await
        }
        Exit::MainFailed(created) => {
            let ran_ms = running.started_at.elapsed().as_millis() as u64;
            let random = chance.bits() as u32;
            let request = MainFailed { ending: ending(JobState::Failed, created), ran_ms, dice: random };
            let failed = |view: &View| jobs::main_failed(view, &job, epoch, &request);
            session.execute("main failed", &scope, failed).await.map(drop)
        }
    };
    hold.end();
}

/// Checks that the attempt may start, and makes its packages available.
async fn prepare(node: &Node, chance: &mut WorkloadRng, job: &JobId, epoch: Revision) -> Result<(), Abort> {
    let session = &node.session;
    let view = session.load(Scope::default().and_job(job)).await;
    let Ok(Some(found)) = jobs::job(&view, job) else { return Err(Abort::Over) };
    if found.epoch != Some(epoch) || found.job.state.is_terminal() {
        return Err(Abort::Over);
    }
    if found.cancel_wished {
        return Err(Abort::End(JobState::Canceled));
    }
    if chance.one_in(15) {
        return Err(Abort::Elsewhere);
    }
    if chance.one_in(2) && start_at_once(node, job, &found.job, epoch).await {
        return Ok(());
    }
    use_packages(node, chance, job, &found.job, epoch).await
}

/// Begins the uses and the attempt in one transaction, if the packages are on disk. The later start finds the attempt.
async fn start_at_once(node: &Node, job: &JobId, record: &Job, epoch: Revision) -> bool {
    let session = &node.session;
    let packages: Vec<PackageRef> = record.packages().cloned().collect();
    let view = session.load(Scope::start_with_uses(job, &packages, &session.me.node)).await;
    if packages.iter().any(|package| node.truth.on_disk(&session.me.node, package).is_none()) {
        return false;
    }
    let plan = jobs::start_with_uses(&view, job, epoch, session.lease, 0);
    session.commit("attempt started with its uses", &view, plan).await.is_some()
}

/// Fetches each package, and records its use by this incarnation.
async fn use_packages(
    node: &Node,
    chance: &mut WorkloadRng,
    job: &JobId,
    record: &Job,
    epoch: Revision,
) -> Result<(), Abort> {
    let session = &node.session;
    for package in record.packages().cloned().collect::<Vec<_>>() {
        fetch(node, chance, job, &package).await?;
        let request = BeginUse {
            unit: package.unit.clone(),
            op: package.op.clone(),
            me: session.me.clone(),
            lease: session.lease,
            holder: job.to_string(),
            job: Some(job.clone()),
            epoch: Some(epoch),
            attempt: 1,
            now_ms: 0,
        };
        let scope = Scope::package(&package.unit).and_key(&JobOwnerKey::new(job));
        let begun = session.execute("use begun", &scope, |view| packages::begin_use(view, &request)).await;
        begun.map_err(|_| Abort::Elsewhere)?;
    }
    Ok(())
}

async fn fetch(
    node: &Node,
    chance: &mut WorkloadRng,
    job: &JobId,
    package: &PackageRef,
) -> Result<(), Abort> {
    let session = &node.session;
    let report = CopyReport {
        unit: package.unit.clone(),
        op: package.op.clone(),
        me: session.me.clone(),
        for_job: Some(job.clone()),
    };
    let scope = Scope::package(&package.unit);
    if node.truth.on_disk(&session.me.node, package).is_none() {
        let fetching = session.execute("copy fetching", &scope, |view| packages::fetching(view, &report, 0));
        fetching.await.map_err(|_| Abort::End(JobState::Failed))?;
        tokio::time::sleep(chance.between(FETCH.0, FETCH.1)).await;
        let holders = node.truth.holders(&package.unit, &package.op);
        let Some((_, digest)) = chance.pick(&holders) else { return Err(Abort::Elsewhere) };
        node.truth.publish(&session.me.node, package, digest);
    }
    // A draining copy rejects this write. `begin_use` decides whether the copy may still be used.
    let _ = session.execute("copy present", &scope, |view| packages::present(view, &report, 3)).await;
    Ok(())
}

/// Runs main() to its end.
async fn run(node: &Node, chance: &mut WorkloadRng, running: &mut Running) -> Exit {
    let (session, epoch, job) = (&node.session, running.epoch, running.job.clone());
    let (scope, job) = (Scope::default().and_job(&job).and_nodes(), &job);
    if !running.is_created && chance.one_in(6) {
        tokio::time::sleep(running.remaining / 4).await;
        return Exit::MainFailed(false);
    }
    if let Some(main) = running.main.as_mut().filter(|_| !running.is_created) {
        main.created();
    }
    let is_created =
        session.execute("job created", &scope, |view| jobs::created(view, job, epoch, 0)).await.is_ok();
    running.is_created = is_created;
    while !running.remaining.is_zero() && !node.is_killed(job) {
        let step = running.remaining.min(POLL_INTERVAL);
        tokio::time::sleep(step).await;
        running.remaining -= step;
        if running.is_kept {
            session.maybe_cut_off(chance, CUT_OFF_ONCE_IN).await;
        }
        let view = session.load(scope.clone()).await;
        let Ok(Some(found)) = jobs::job(&view, job) else { return Exit::Over(JobState::Failed, is_created) };
        if found.epoch != Some(epoch) {
            return Exit::Over(JobState::Failed, is_created);
        }
        if found.cancel_wished {
            let plan = jobs::cancelling(&view, job, epoch);
            session.commit("job cancelling", &view, plan).await;
            return Exit::Over(JobState::Canceled, is_created);
        }
        let is_drained = nodes::is_draining(&view, &session.me.node).unwrap_or(false);
        if is_drained && found.job.spec.restart != RestartStrategy::None {
            return Exit::Released;
        }
    }
    if node.is_killed(job) || !is_created {
        return Exit::Over(JobState::Failed, is_created);
    }
    if chance.one_in(4) { Exit::MainFailed(is_created) } else { Exit::Over(JobState::Finished, is_created) }
}

async fn end(node: &Node, job: &JobId, epoch: Revision, state: JobState, created: bool) {
    let ending = ending(state, created);
    let scope = Scope::default().and_job(job);
    // A rejection means that the epoch has ended, and the next owner decides.
    let _ = node.session.execute("job ended", &scope, |view| jobs::ended(view, job, epoch, &ending)).await;
}

fn ending(state: JobState, created: bool) -> Ending {
    Ending { state, exit: Default::default(), created, retention: 0, now_ms: 0 }
}
