//! Keeps the next attempt of an application started, as its standby JobManager, and hands it to the application's owner.
//!
//! The process runs in the directory of that attempt, so nothing moves when it takes over. It leads only after this
//! node has claimed the application and counted the attempt, as a new JobManager would (P5). Until then it has no
//! witnesses, and so ends with the node's lease or process.
//!
//! A standby runs none of the job's code until it takes over. It starts again after a rescale. A new process
//! starts in its place if the leader dies during a stop, or if a secret of the job has changed.

use std::time::Duration;
use std::{fs, io};

use client_runtime::blocking::blocking;
use client_runtime::now_ms;
use job_guard::control::Order;
use job_guard::remove::remove_tree;
use job_guard::spec::{AttemptDir, ExitRecord, Spec};
use kv_client::Stored;
use records::jobs::created;
use records::keys::JobKey;
use records::nodes::is_draining;
use records::record::{ExitClass, Job, JobState};
use records::{JobId, Scope, View};
use tokio::time::{Instant, sleep};

use crate::engine::failure;
use crate::engine::flink::PERIOD;
use crate::engine::flink::application::standby::{Inputs, Role, is_ready, promote};
use crate::engine::flink::application::{log, store_ca};
use crate::job::launch::{attempt_dir, blocked, launch_as};
use crate::job::outcome::{Outcome, Stage};
use crate::job::owner::Owner;
use crate::job::running::is_programs_own;
use crate::job::start::Starter;
use crate::job::stop_reason::{StopReason, until_stop_reason};
use crate::state::standbys::WaitingProcess;
use crate::supervisor::attempt::{Attempt, drop_old_attempts};
use crate::supervisor::shipping;
use crate::supervisor::work_dir::kill_left;

/// The interval between reads of the application's record. A standby starts only after the job has run for so long,
/// which leaves the CPUs to the start of its tasks.
const RECHECK: Duration = Duration::from_secs(3);

/// Supervises the job of a standby JobManager of `application`.
pub(in crate::job) async fn supervise(
    owner: &Owner,
    starter: &mut Starter<'_>,
    job: &Job,
    application: &JobId,
) -> Outcome {
    let Some((standby, mut process)) = owner.node.standbys.register(application, job.demand()) else {
        let reason = "the previous standby JobManager is still ending".to_owned();
        return Outcome::new(StopReason::Released(reason), Stage::CannotStart);
    };
    let prepared = tokio::select! {
        prepared = starter.prepare(job) => prepared,
        () = standby.wanted.cancelled() => Err(Outcome::new(displaced(owner), Stage::NotStarted)),
    };
    let own_attempt = match prepared {
        Ok(number) => number,
        // A standby that ended for good would be replaced at once, in a loop. A release has a delay.
        Err(Outcome { reason: StopReason::Over { exit, .. }, .. }) => {
            return Outcome::new(StopReason::Released(exit.text), Stage::CannotStart);
        }
        Err(outcome) => return outcome,
    };
    starter.forget_records();
    if let Err(error) = owner.secrets(job).await {
        return Outcome::new(as_failure(blocked(owner, job, error).await), Stage::CannotStart);
    }
    let mut ready_at = None;
    let halt = loop {
        let (attempt, inputs) =
            process.as_mut().map(|process| (&mut process.attempt, &process.inputs)).unzip();
        let next = tokio::select! {
            biased;
            halt = until_stop_reason(owner, job, false) => Err(halt),
            halt = until_exited(owner, attempt, &mut ready_at) => Err(halt),
            () = standby.wanted.cancelled() => return Outcome::new(displaced(owner), Stage::Started),
            next = until_outdated(owner, application, inputs) => next,
        };
        if let Some(ended) = process.take() {
            keep_output(ended.attempt, attempt_dir(owner, own_attempt), own_attempt).await;
        }
        let next = match next {
            Ok(next) => next,
            Err(halt) => break halt,
        };
        // Not cancellable: a job guard that is starting must be waited for.
        match launch(owner, application, &next).await {
            Ok(started) => *process = Some(started),
            Err(halt) => break halt,
        }
    };
    Outcome::new(halt, Stage::Started)
}

/// Returns the attempt `number` of an application if a standby on this node has started it, and lets it lead.
/// Otherwise nothing is left in that attempt's directory.
pub(super) async fn take_over(owner: &Owner, job: &Job, number: u32) -> Option<(Attempt, Spec)> {
    if let Some(WaitingProcess { mut attempt, spec, inputs }) = owner.node.standbys.take(&owner.id).await {
        if inputs == inputs_of(owner, (&owner.id, job), number) {
            let (dir, spec) = (attempt.dir().clone(), Spec { epoch: owner.epoch, ..spec });
            let deadline = owner.node.pipes.deadline();
            match blocking(move || promote(&dir, &spec, deadline).map(|()| spec)).await {
                Ok(spec) => {
                    tracing::info!(attempt = number, "the standby JobManager takes over");
                    attempt.list(&owner.id, job, number);
                    return Some((attempt, spec));
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to promote the standby JobManager; starting a new one")
                }
            }
        } else {
            tracing::info!("the standby JobManager has outdated settings; starting a new one");
        }
        attempt.tell(Order::Kill);
        attempt.exited().await;
    }
    clear(attempt_dir(owner, number)).await;
    None
}

fn inputs_of(owner: &Owner, application: (&JobId, &Job), attempt: u32) -> Inputs {
    Inputs::of(owner.node.applications.as_deref(), application, attempt, owner.known_secrets())
}

fn displaced(owner: &Owner) -> StopReason {
    StopReason::Released(format!(
        "the application's JobManager has moved to node {}",
        owner.node.options.name
    ))
}

/// A standby that ended for good would be replaced at once, and fail in the same way.
fn as_failure(halt: StopReason) -> StopReason {
    let exit = match halt {
        StopReason::Over { exit, .. } => exit,
        StopReason::Released(reason) => failure(ExitClass::CannotStart, reason),
        StopReason::Fenced(_) | StopReason::Cancelled(_) | StopReason::MainFailed { .. } => return halt,
    };
    StopReason::MainFailed { exit, created: true, ran: Duration::ZERO }
}

/// Returns the application's record once its next attempt needs a process other than one with `inputs`.
async fn until_outdated(
    owner: &Owner,
    id: &JobId,
    inputs: Option<&Inputs>,
) -> Result<Stored<Job>, StopReason> {
    let (key, here) = (JobKey::new(id), &owner.node.options.name);
    let is_closed = |node: &str| is_draining(&owner.node.views.borrow(), node) == Ok(true);
    let mut was_settled = false;
    loop {
        // The application cannot be placed on a cordoned node, so a standby there could never take over.
        if is_closed(here) {
            return Err(StopReason::Released(format!("node {here} takes no new jobs")));
        }
        let view = View::load(&*owner.node.kv, Scope::default().and_key(&key)).await;
        if let Some(job) = view.ok().and_then(|view| view.readable(&key).ok()?)
            && let Some(node) = job.placed.as_ref().map(|placed| &placed.node)
        {
            // The application has come to this node. If there is a process, leaving now would kill it just before the
            // application's owner takes it over, so the standby waits for that owner's signal instead.
            if node == here && inputs.is_none() {
                return Err(displaced(owner));
            }
            // During a restart or a stop, the next attempt's number or settings are about to change, and a process that
            // started now would be outdated. A JobManager on a closed node waits for its standby, so that has no delay.
            let is_settled = node != here && job.state == JobState::Running && !job.has_unsettled_stop();
            let is_due = is_settled && (was_settled || is_closed(node));
            if is_due && inputs != Some(&inputs_of(owner, (id, &job), job.attempt + 1)) {
                return Ok(job);
            }
            was_settled = is_settled;
        }
        sleep(RECHECK).await;
    }
}

async fn launch(owner: &Owner, id: &JobId, job: &Stored<Job>) -> Result<WaitingProcess, StopReason> {
    // This revision is between the epochs of the last attempt and the next one, so it serves as a fencing token.
    let next = Owner::new(
        owner.node.clone(),
        owner.session.clone(),
        id.clone(),
        job.mod_revision,
        owner.stop.clone(),
    );
    next.inherit_secrets(&owner.known_secrets());
    let number = job.attempt + 1;
    clear(attempt_dir(&next, number)).await;
    let (attempt, spec) = launch_as(&next, job, number, Role::Standby).await.map_err(as_failure)?;
    Ok(WaitingProcess { attempt, spec, inputs: inputs_of(owner, (id, job), number) })
}

/// Records that the process is ready, and returns when it has exited.
async fn until_exited(
    owner: &Owner,
    attempt: Option<&mut Attempt>,
    ready_at: &mut Option<Instant>,
) -> StopReason {
    let Some(attempt) = attempt else { return std::future::pending().await };
    let dir = attempt.dir().clone();
    let maintain = async {
        let check = {
            let dir = dir.clone();
            move || is_ready(&dir)
        };
        while !blocking(check.clone()).await {
            sleep(PERIOD / 4).await;
        }
        tracing::info!("the standby JobManager is ready");
        *ready_at = Some(Instant::now());
        owner.note(|view| created(view, &owner.id, owner.epoch, now_ms())).await;
        store_ca::keep_current(owner.node.applications.as_deref(), dir.clone()).await
    };
    let exit: Option<ExitRecord> = tokio::select! {
        exit = attempt.exited() => exit,
        never = maintain => match never {},
    };
    let Some(exit) = exit.filter(is_programs_own) else {
        let node = &owner.node.options.name;
        return StopReason::Released(format!("node {node} lost its lease, or the job guard was killed"));
    };
    let exit = match &exit.error {
        Some(reason) => failure(ExitClass::CannotStart, reason),
        None => blocking(move || log::judge(&dir, &exit)).await,
    };
    StopReason::MainFailed { exit, created: true, ran: ready_at.map_or(Duration::ZERO, |at| at.elapsed()) }
}

/// Kills a process that has never led, and makes its output that of the standby's own attempt.
async fn keep_output(mut attempt: Attempt, own: AttemptDir, number: u32) {
    attempt.tell(Order::Kill);
    attempt.exited().await;
    let used = attempt.dir().clone();
    let moved = blocking(move || {
        own.create()?;
        drop_old_attempts(own.path().parent().unwrap_or(own.path()), number);
        remove_tree(own.path())?;
        shipping::remove(&used)?;
        fs::rename(used.path(), own.path())
    });
    if let Err(error) = moved.await {
        tracing::warn!(%error, "failed to keep the output of a standby JobManager");
    }
}

/// Deletes what an earlier standby has left of an attempt, for example when the node's process was killed.
async fn clear(dir: AttemptDir) {
    let cleared = blocking(move || {
        if !dir.path().exists() {
            return Ok(());
        }
        kill_left(&dir).map_err(io::Error::other)?;
        dir.remove_launch_files();
        shipping::remove(&dir)?;
        remove_tree(dir.path())
    });
    if let Err(error) = cleared.await {
        tracing::warn!(%error, "failed to delete the directory of an earlier standby JobManager");
    }
}
