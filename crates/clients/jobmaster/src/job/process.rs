//! Supervises a job whose result is that of its process: a program of engine `process`, or a TaskManager.

use std::time::Duration;

use client_runtime::now_ms;
use coordinator::UsageGuard;
use job_guard::control::Order;
use job_guard::spec::{AttemptDir, Cause, ExitRecord, Spec};
use records::jobs::created;
use records::record::{ExitClass, Job, JobState};
use tokio::time::{Instant, sleep, timeout};

use crate::config::limits::{ALIVE_AFTER, RELEASE_PAUSE};
use crate::engine::failure;
use crate::engine::flink::application::{log, store_ca};
use crate::engine::process::{is_present, judge, poll_interval, was_created};
use crate::job::false_start::{Main, release_if_node_is_broken};
use crate::job::flink::{Watchdog, has_closed_its_tasks, report_local_state};
use crate::job::launch::{launch, not_started};
use crate::job::outcome::{Outcome, Stage};
use crate::job::owner::Owner;
use crate::job::program_start::{explain_wait, until_alive, why_lost};
use crate::job::running::{hand_over, is_programs_own, maintain_owner, stop_attempt};
use crate::job::start::Starter;
use crate::job::stop_reason::{StopReason, until_stop_reason};
use crate::state::kept::RunningAttempt;
use crate::state::metrics::End;

/// The metric label of an attempt that ended because the lease, the node or the job guard was lost.
const LOST: &str = "lost";

/// Starts an attempt of a claimed job, and supervises it.
pub(super) async fn start(
    owner: &Owner,
    starter: &mut Starter<'_>,
    mut job: Job,
    holds: Vec<UsageGuard>,
) -> Outcome {
    let number = match starter.prepare(&job).await {
        Ok(number) => number,
        Err(outcome) => return outcome,
    };
    // Not cancellable: a job guard that is starting must be waited for.
    let (attempt, spec) = match launch(owner, &job, number).await {
        Ok(started) => started,
        Err(halt) => return Outcome::new(halt, Stage::CannotStart),
    };
    job.start_time_limit(owner.node.clock.now());
    let (epoch, started_at) = (owner.epoch, Instant::now());
    let running =
        RunningAttempt { job, epoch, attempt, spec, started_at, is_created: false, is_left: false, holds };
    supervise(owner, starter, running).await
}

/// Returns when the attempt has no live processes, or is handed over.
pub(super) async fn supervise(owner: &Owner, starter: &mut Starter<'_>, running: RunningAttempt) -> Outcome {
    let metrics = &owner.node.metrics;
    let (started_at, may_move) = (running.started_at, running.job.spec.may_move());
    metrics.running.inc();
    let (outcome, end) = watch(owner, starter, running).await;
    metrics.running.dec();
    if may_move && end == Some(LOST) && started_at.elapsed() < ALIVE_AFTER {
        // The job may be placed here again, and be lost as quickly.
        let _ = timeout(RELEASE_PAUSE, owner.stop.cancelled()).await;
    }
    if let Some(end) = end {
        metrics.attempts.get_or_create(&End { end }).inc();
    }
    outcome
}

/// Also returns the metric label for the attempt's end, or `None` if it is kept or never started.
async fn watch(
    owner: &Owner,
    starter: &mut Starter<'_>,
    mut running: RunningAttempt,
) -> (Outcome, Option<&'static str>) {
    let RunningAttempt { job, attempt, spec, is_created, is_left, .. } = &mut running;
    let dir = attempt.dir().clone();
    let store_ca = store_ca::keep_current(owner.node.applications.as_deref(), dir.clone());
    let is_task_manager = job.kind.is_task_manager();
    let mut watchdog = Watchdog::new(owner);
    let permit = (spec.attempt, attempt.permit());
    let stop = tokio::select! {
        exit = attempt.exited() => Ok(exit),
        never = store_ca, if is_task_manager => match never {},
        never = async { Box::pin(report_local_state(owner, job)).await }, if is_task_manager => match never {},
        halt = async { Box::pin(watchdog.until_task_manager_hangs(job)).await }, if is_task_manager => Err(halt),
        halt = until_stop_reason(owner, job, true) => Err(halt),
        never = async { Box::pin(explain_wait(owner, &dir)).await }, if spec.attempt > 1 => match never {},
        halt = record_created(owner, &dir, spec, is_created) => Err(halt),
        halt = Box::pin(maintain_owner(owner, job, permit, *is_left, &mut starter.uses)) => Err(halt),
    };
    let usage = attempt.usage;
    if *is_created || stop.is_err() {
        starter.forget_records();
    }
    match stop {
        Ok(Some(ExitRecord { error: Some(error), .. })) => {
            let reason = not_started(
                job,
                failure(ExitClass::CannotStart, format!("node {}: {error}", owner.node.options.name)),
            );
            (Outcome { reason, stage: Stage::CannotStart, usage }, None)
        }
        Ok(exit) => {
            let (mut halt, end) = ended_by_itself(owner, &running, exit.clone());
            let main = match halt {
                StopReason::MainFailed { .. } if is_task_manager => {
                    (!watchdog.has_started()).then_some(Main::NotStarted)
                }
                StopReason::MainFailed { created: false, .. } => Some(Main::MayHaveStarted),
                _ => None,
            };
            if let (Some(main), Some(exit)) = (main, &exit)
                && let Some(reason) = Box::pin(release_if_node_is_broken(
                    owner,
                    &running.job,
                    (running.attempt.dir(), exit),
                    main,
                ))
                .await
            {
                return (Outcome { reason, stage: Stage::CannotStart, usage }, None);
            }
            // A slow start must not reset the count of a TaskManager's failures in a row.
            if is_task_manager
                && !watchdog.has_started()
                && let StopReason::MainFailed { ran, .. } = &mut halt
            {
                *ran = Duration::ZERO;
            }
            (Outcome::started(halt, usage), Some(end))
        }
        Err(halt) => leave(owner, running, halt).await,
    }
}

/// Stops a running attempt, unless it is handed over. Also returns the metric label for its end.
pub(super) async fn leave(
    owner: &Owner,
    running: RunningAttempt,
    halt: StopReason,
) -> (Outcome, Option<&'static str>) {
    let Some(mut running) = hand_over(owner, running, &halt) else {
        return (Outcome::new(halt, Stage::HandedOver), None);
    };
    if matches!(halt, StopReason::Cancelled(_)) && has_closed_its_tasks(owner, &running.job).await {
        running.attempt.tell(Order::Kill);
    }
    let (halt, end) = match stop_attempt(owner, &mut running.attempt, &halt).await {
        // It exited before it was signalled, so record that outcome instead of running it again, or failing it.
        Some(exit)
            if exit.cause == Cause::Exited
                && (matches!(halt, StopReason::Released(_)) || halt.is_time_limit()) =>
        {
            ended_by_itself(owner, &running, Some(exit))
        }
        _ => (halt.with_created(running.is_created), "stopped"),
    };
    (Outcome::started(halt, running.attempt.usage), Some(end))
}

fn ended_by_itself(
    owner: &Owner,
    running: &RunningAttempt,
    exit: Option<ExitRecord>,
) -> (StopReason, &'static str) {
    let RunningAttempt { job, attempt, spec, is_created, is_left, started_at, .. } = running;
    let Some(exit) = exit.filter(is_programs_own) else {
        return (StopReason::Released(why_lost(owner, attempt.dir())), LOST);
    };
    // The file may have appeared just before the exit, and a resumed attempt may have been created while it had no
    // JobMaster.
    let is_created = *is_created
        || spec.created_file.as_ref().is_some_and(|file| is_present(file))
        || (*is_left && was_created(spec, &exit));
    let outcome = if job.kind.is_task_manager() {
        // Even after exit code 0, because the replacement of a finished TaskManager would start without a delay.
        Err(log::judge_task_manager(attempt.dir(), &exit))
    } else {
        judge(attempt.dir(), spec, &exit, is_created)
    };
    match outcome {
        Ok(exit) => (StopReason::Over { state: JobState::Finished, exit, created: true }, "finished"),
        Err(exit) => {
            let ran = started_at.elapsed();
            (StopReason::MainFailed { exit, created: is_created, ran }, "failed")
        }
    }
}

/// Waits until the job counts as created, and records that. Returns only if the write is rejected.
async fn record_created(owner: &Owner, dir: &AttemptDir, spec: &Spec, is_created: &mut bool) -> StopReason {
    match &spec.created_file {
        None => until_alive(dir).await,
        Some(file) => {
            let since = Instant::now();
            while !is_present(file) {
                sleep(poll_interval(since.elapsed())).await;
            }
        }
    }
    *is_created = true;
    if let Err(halt) =
        owner.commit(&owner.scope(), |view| created(view, &owner.id, owner.epoch, now_ms())).await
    {
        return halt;
    }
    tracing::info!("job is running");
    std::future::pending().await
}
