//! The owner of a job: fetch, use, count the attempt, start main(), watch it, tell the store how it ended. Each step
//! is planned anew after a lost answer, and everything stops when the epoch is over.

use std::time::Duration;

use meta_types::Revision;
use records::jobs::{self, Ending, MainFailed};
use records::keys::JobOwnerKey;
use records::nodes;
use records::packages::{self, BeginUse, CopyReport};
use records::record::{Job, JobState, OnLostStore, PackageRef, RestartStrategy};
use records::{JobId, Scope, View};
use tokio::time::Instant;

use super::kept::{Hold, Running};
use super::node::Node;
use super::truth::Main;
use crate::workload::env::Chance;

/// How long main() runs.
const RUNS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(2_500));
/// How often its owner looks whether somebody wants it gone.
const LOOK: Duration = Duration::from_millis(200);
/// One of so many looks at what is kept is the last before its node is cut off: that is what it is kept for.
const CUT_OFF_ONCE_IN: usize = 3;
/// How long a node fetches a package.
pub const FETCH: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(150));

/// Why an attempt does not start.
enum Unfit {
    /// The epoch is over, or the job is.
    Over,
    /// It is to end like this.
    End(JobState),
    /// Another node shall try.
    Elsewhere,
}

/// How main() left its node.
#[derive(Clone, Copy)]
pub enum Left {
    /// The job is over, in this state; whether it was created.
    Over(JobState, bool),
    /// It failed by itself; whether the job was created.
    MainFailed(bool),
    /// The node is drained.
    GivenBack,
}

/// Owns a job under an epoch to its end.
pub async fn own(node: &Node, mut chance: Chance, job: JobId, epoch: Revision) {
    let session = &node.session;
    let scope = Scope::default().and_job(&job);
    match prepare(node, &mut chance, &job, epoch).await {
        Ok(()) => {}
        Err(Unfit::Over) => return,
        Err(Unfit::End(state)) => return end(node, &job, epoch, state, false).await,
        Err(Unfit::Elsewhere) => {
            let release = |view: &View| {
                jobs::release_job(view, jobs::Release::new(&job, epoch, "not here", 0).unstarted(None))
            };
            // Refused: the epoch is over anyhow.
            let _ = session.carry("job released unstarted", &scope, release).await;
            return;
        }
    }
    let view = session.see(scope.clone()).await;
    let Ok(Some(found)) = jobs::job(&view, &job) else { return };
    let packages: Vec<PackageRef> = found.job.packages().cloned().collect();
    let start = Scope::start(&job, &packages, &session.me.node);
    let attempt = session.carry("attempt started", &start, |view| jobs::start_attempt(view, &job, epoch, 0));
    let Ok(attempt) = attempt.await else {
        return end(node, &job, epoch, JobState::Failed, false).await;
    };
    session.may_die(&mut chance, 25).await;
    for package in packages.iter().filter(|package| !node.may_run_on(package)) {
        node.truth.found(format!("job {job} starts on {package:?}, which is not on {}", session.me.node));
    }
    let trigger = found.job.trigger.to_string();
    let running = Running {
        main: Some(Main::start(&node.env, &session.me, &trigger, &job, attempt, epoch)),
        is_kept: found.job.spec.on_lost_store == OnLostStore::Keep,
        started_at: Instant::now(),
        rest: chance.between(RUNS.0, RUNS.1),
        made: false,
        left: None,
        job,
        packages,
        epoch,
    };
    attend(node, &mut chance, Hold::new(running, session, &node.kept)).await;
}

/// Goes on with what an earlier boot left, if the records still say so: under the same epoch, for main() was not started
/// again.
pub async fn go_on(node: &Node, mut chance: Chance, running: Running) {
    let (session, job, epoch) = (&node.session, running.job.clone(), running.epoch);
    let mut hold = Hold::new(running, session, &node.kept);
    let view = session.see(Scope::default().and_job(&job)).await;
    let found = jobs::job(&view, &job).ok().flatten().filter(|found| found.epoch == Some(epoch));
    let Some(found) = found else {
        session.env.tally.count("kept job was over");
        return hold.end();
    };
    let is_over = hold.running.as_ref().is_none_or(|running| running.left.is_some());
    if !is_over {
        let used = use_packages(node, &mut chance, &job, &found.job, epoch).await;
        let packages: Vec<PackageRef> = found.job.packages().cloned().collect();
        let scope = Scope::start(&job, &packages, &session.me.node).and_nodes();
        let left = match used {
            Ok(()) => {
                let resume = |view: &View| jobs::resume(view, &job, epoch, &session.me);
                if session.carry("kept job resumed", &scope, resume).await.is_err() {
                    return hold.end();
                }
                None
            }
            Err(Unfit::Over) => return hold.end(),
            Err(Unfit::End(state)) => Some(Left::Over(state, false)),
            Err(Unfit::Elsewhere) => Some(Left::GivenBack),
        };
        if let Some(running) = hold.running.as_mut().filter(|_| left.is_some()) {
            (running.main, running.left) = (None, left);
        }
    }
    attend(node, &mut chance, hold).await;
}

/// Watches main() to its end, and tells the store.
async fn attend(node: &Node, chance: &mut Chance, mut hold: Hold<'_>) {
    let Some(running) = &mut hold.running else { return };
    let left = match running.left {
        Some(left) => left,
        None => {
            let left = run(node, chance, running).await;
            running.main = None;
            running.left = Some(left);
            left
        }
    };
    let (session, job, epoch) = (&node.session, running.job.clone(), running.epoch);
    let scope = Scope::default().and_job(&job);
    // Refused: the epoch is over, somebody else decides.
    let _ = match left {
        Left::Over(state, created) => {
            end(node, &job, epoch, state, created).await;
            Ok(())
        }
        Left::GivenBack => {
            let release =
                |view: &View| jobs::release_job(view, jobs::Release::new(&job, epoch, "drained", 0));
            session.carry("job released", &scope, release).await
        }
        Left::MainFailed(created) => {
            let ran_ms = running.started_at.elapsed().as_millis() as u64;
            let dice = chance.bits() as u32;
            let wish = MainFailed { ending: ending(JobState::Failed, created), ran_ms, dice };
            let failed = |view: &View| jobs::main_failed(view, &job, epoch, &wish);
            session.carry("main failed", &scope, failed).await.map(drop)
        }
    };
    hold.end();
}

/// Everything before main().
async fn prepare(node: &Node, chance: &mut Chance, job: &JobId, epoch: Revision) -> Result<(), Unfit> {
    let session = &node.session;
    let view = session.see(Scope::default().and_job(job)).await;
    let Ok(Some(found)) = jobs::job(&view, job) else { return Err(Unfit::Over) };
    if found.epoch != Some(epoch) || found.job.state.is_terminal() {
        return Err(Unfit::Over);
    }
    if found.cancel_wished {
        return Err(Unfit::End(JobState::Canceled));
    }
    if chance.one_in(15) {
        return Err(Unfit::Elsewhere);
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
    let view = session.see(Scope::start_with_uses(job, &packages, &session.me.node)).await;
    if packages.iter().any(|package| node.truth.on_disk(&session.me.node, package).is_none()) {
        return false;
    }
    let plan = jobs::start_with_uses(&view, job, epoch, session.lease, 0);
    session.act("attempt started with its uses", &view, plan).await.is_some()
}

/// Has each package here, and in use under this boot.
async fn use_packages(
    node: &Node,
    chance: &mut Chance,
    job: &JobId,
    record: &Job,
    epoch: Revision,
) -> Result<(), Unfit> {
    let session = &node.session;
    for package in record.packages().cloned().collect::<Vec<_>>() {
        fetch(node, chance, job, &package).await?;
        let wish = BeginUse {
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
        let begun = session.carry("use begun", &scope, |view| packages::begin_use(view, &wish)).await;
        begun.map_err(|_| Unfit::Elsewhere)?;
    }
    Ok(())
}

async fn fetch(node: &Node, chance: &mut Chance, job: &JobId, package: &PackageRef) -> Result<(), Unfit> {
    let session = &node.session;
    let report = CopyReport {
        unit: package.unit.clone(),
        op: package.op.clone(),
        me: session.me.clone(),
        for_job: Some(job.clone()),
    };
    let scope = Scope::package(&package.unit);
    if node.truth.on_disk(&session.me.node, package).is_none() {
        let fetching = session.carry("copy fetching", &scope, |view| packages::fetching(view, &report, 0));
        fetching.await.map_err(|_| Unfit::End(JobState::Failed))?;
        tokio::time::sleep(chance.between(FETCH.0, FETCH.1)).await;
        let holders = node.truth.holders(&package.unit, &package.op);
        let Some((_, digest)) = chance.pick(&holders) else { return Err(Unfit::Elsewhere) };
        node.truth.publish(&session.me.node, package, digest);
    }
    let present = session.carry("copy present", &scope, |view| packages::present(view, &report, 3)).await;
    // A row that is being drained stays as it is; whether it may be used is decided there.
    let _ = present;
    Ok(())
}

/// Runs main() to its end.
async fn run(node: &Node, chance: &mut Chance, running: &mut Running) -> Left {
    let (session, epoch, job) = (&node.session, running.epoch, running.job.clone());
    let (scope, job) = (Scope::default().and_job(&job).and_nodes(), &job);
    if !running.made && chance.one_in(6) {
        tokio::time::sleep(running.rest / 4).await;
        return Left::MainFailed(false);
    }
    if let Some(main) = running.main.as_mut().filter(|_| !running.made) {
        main.created();
    }
    let made = session.carry("job created", &scope, |view| jobs::created(view, job, epoch, 0)).await.is_ok();
    running.made = made;
    while !running.rest.is_zero() && !node.is_killed(job) {
        let step = running.rest.min(LOOK);
        tokio::time::sleep(step).await;
        running.rest -= step;
        if running.is_kept {
            session.may_be_cut_off(chance, CUT_OFF_ONCE_IN).await;
        }
        let view = session.see(scope.clone()).await;
        let Ok(Some(found)) = jobs::job(&view, job) else { return Left::Over(JobState::Failed, made) };
        if found.epoch != Some(epoch) {
            return Left::Over(JobState::Failed, made);
        }
        if found.cancel_wished {
            let plan = jobs::cancelling(&view, job, epoch);
            session.act("job cancelling", &view, plan).await;
            return Left::Over(JobState::Canceled, made);
        }
        let is_drained = nodes::is_draining(&view, &session.me.node).unwrap_or(false);
        if is_drained && found.job.spec.restart != RestartStrategy::None {
            return Left::GivenBack;
        }
    }
    if node.is_killed(job) || !made {
        return Left::Over(JobState::Failed, made);
    }
    if chance.one_in(4) { Left::MainFailed(made) } else { Left::Over(JobState::Finished, made) }
}

async fn end(node: &Node, job: &JobId, epoch: Revision, state: JobState, created: bool) {
    let ending = ending(state, created);
    let scope = Scope::default().and_job(job);
    // Refused: the epoch is over, somebody else decides.
    let _ = node.session.carry("job ended", &scope, |view| jobs::ended(view, job, epoch, &ending)).await;
}

fn ending(state: JobState, created: bool) -> Ending {
    Ending { state, exit: Default::default(), created, retention: 0, now_ms: 0 }
}
