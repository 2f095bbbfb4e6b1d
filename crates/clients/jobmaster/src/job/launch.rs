//! Prepares an attempt on disk and starts its job guard, and decides what follows if that fails.

use std::time::Duration;

use client_runtime::blocking::blocking;
use client_runtime::now_ms;
use coordinator::mark_corrupt;
use job_guard::extras::{Extras, Secrets};
use job_guard::spec::{AttemptDir, Spec};
use records::jobs::{LaunchSettings, warn};
use records::nodes::live_nodes;
use records::record::{Exit, ExitClass, Job, JobKind};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::config::limits::MAX_FALSE_STARTS;
use crate::engine::failure;
use crate::engine::flink::application::direct;
use crate::engine::flink::application::standby::Role;
use crate::engine::process::{LaunchError, Passing, Start};
use crate::job::owner::Owner;
use crate::job::running::right_to_run;
use crate::job::stop_reason::{StopReason, until_stop_reason};
use crate::supervisor::attempt::{Attempt, drop_old_attempts, drop_stale_attempt};
use crate::supervisor::handover::Handover;
use crate::supervisor::shipping;

/// How long a job waits for the mount of a shared path before it is placed again.
const MOUNT_WAIT: Duration = Duration::from_secs(10);
const MOUNT_POLL: Duration = Duration::from_millis(500);

/// Starts the job guard, which starts main(). After an error, nothing is running.
pub(super) async fn launch(owner: &Owner, job: &Job, number: u32) -> Result<(Attempt, Spec), StopReason> {
    launch_as(owner, job, number, Role::Active).await
}

/// Like [`launch`], also for a standby JobManager.
pub(super) async fn launch_as(
    owner: &Owner,
    job: &Job,
    number: u32,
    role: Role,
) -> Result<(Attempt, Spec), StopReason> {
    until_mounted(owner).await?;
    let (spec, extras) = prepare(owner, job, number, role).await?;
    let (node, at, guard_spec) = (owner.node.clone(), attempt_dir(owner, number), spec.clone());
    let right = right_to_run(job);
    let handover = handover(owner, job, number);
    // Killing a main() that has submitted to a session cluster would not stop its job.
    let is_killable = handover.is_some();
    let runtime = tokio::runtime::Handle::current();
    let labels = shipping::name(&owner.id, job, number);
    let started = blocking(move || {
        if let Err(error) = shipping::create(&at, &labels) {
            tracing::warn!(%error, labels, "failed to create the attempt's directory for log shippers");
        }
        // The guard's exit is watched by this runtime.
        let _entered = runtime.enter();
        Attempt::start_with(&node.options, &node.pipes, at.clone(), &guard_spec, &extras, right, handover)
            .inspect_err(|_| at.remove_launch_files())
    })
    .await;
    let attempt = started.map_err(|error| {
        let text = format!("node {} failed to start the job guard: {error}", owner.node.options.name);
        not_started(job, failure(ExitClass::CannotStart, text))
    })?;
    if is_killable && role == Role::Active {
        attempt.list(&owner.id, job, number);
    }
    tracing::info!(attempt = number, program = spec.program, "started an attempt");
    Ok((attempt, spec))
}

/// Prepares the attempt on disk. Copying the job's files can take minutes, so that ends as soon as the job must stop.
async fn prepare(owner: &Owner, job: &Job, number: u32, role: Role) -> Result<(Spec, Extras), StopReason> {
    let must_stop = async {
        if role == Role::Active {
            return Box::pin(until_stop_reason(owner, job, false)).await;
        }
        // A standby does not own the job that it prepares.
        owner.stop.cancelled().await;
        StopReason::Released(format!("node {} is stopping", owner.node.options.name))
    };
    let stop = CancellationToken::new();
    let mut preparing = Box::pin(spec(owner, job, number, role, stop.clone()));
    let prepared = tokio::select! {
        biased;
        halt = must_stop, if !job.file_packages().is_empty() => {
            stop.cancel();
            drop(preparing.await);
            let dir = attempt_dir(owner, number);
            blocking(move || dir.remove_launch_files()).await;
            return Err(halt);
        }
        prepared = &mut preparing => prepared,
    };
    match prepared {
        Ok(prepared) => Ok(prepared),
        Err(launch_error) => Err(blocked(owner, job, launch_error).await),
    }
}

/// Releases the job unless a missing mount appears soon. It is never failed, because the fault is the node's.
async fn until_mounted(owner: &Owner) -> Result<(), StopReason> {
    let deadline = Instant::now() + MOUNT_WAIT;
    while let Some(problem) = owner.node.mounts.problem() {
        if Instant::now() >= deadline {
            return Err(StopReason::Released(format!("on node {}, {problem}", owner.node.options.name)));
        }
        sleep(MOUNT_POLL).await;
    }
    Ok(())
}

/// Returns what a later JobMaster needs of the attempt. A main() that submits to a session cluster cannot be resumed.
fn handover(owner: &Owner, job: &Job, number: u32) -> Option<Handover> {
    if job.kind == JobKind::SessionJob {
        return None;
    }
    let mut job = job.clone();
    job.start_time_limit(owner.node.clock.now());
    job.attempts = vec![records::record::Attempt { number, started_at_ms: now_ms(), ..Default::default() }];
    let secrets = if job.kind.is_flink_process() { owner.known_secrets() } else { Secrets::new() };
    Some(Handover::new(&owner.node.options.name, job, secrets))
}

/// Decides whether a launch error fails the job or releases it to another node. Marks a damaged package for repair.
pub(super) async fn blocked(owner: &Owner, job: &Job, launch_error: LaunchError) -> StopReason {
    match launch_error {
        LaunchError::Job(exit) => StopReason::failed(exit, false),
        LaunchError::Flink(exit) | LaunchError::Secrets(exit) => not_started(job, exit),
        LaunchError::Java(exit) if others_have_java(owner) => not_started(job, exit),
        LaunchError::Java(exit) => StopReason::failed(exit, false),
        LaunchError::Package(package, exit) => {
            match mark_corrupt(&owner.node.packages, &owner.session, &package, &exit.text).await {
                Ok(_) => not_started(job, exit),
                Err(rejection) => rejection.into(),
            }
        }
    }
}

fn others_have_java(owner: &Owner) -> bool {
    let nodes = live_nodes(&owner.node.views.borrow()).unwrap_or_default();
    nodes.iter().any(|(node, record)| node.node != owner.node.options.name && record.java.is_some())
}

async fn spec(
    owner: &Owner,
    job: &Job,
    attempt: u32,
    role: Role,
    stop: CancellationToken,
) -> Result<(Spec, Extras), LaunchError> {
    let flink = if job.kind == JobKind::SessionJob { owner.node.flink.clone() } else { None };
    let applications = owner.node.applications.clone();
    let direct = match &applications {
        Some(node) if job.kind.is_flink_process() => {
            Box::pin(direct::prepare(&owner.node.options, node, &owner.id, job)).await
        }
        Some(_) | None => None,
    };
    let has_private_arguments =
        job.kind == JobKind::Process && (!job.spec.args.is_empty() || has_jvm_options(job));
    let work_dir = owner.node.jobs_dir.parent().unwrap_or(&owner.node.jobs_dir);
    let uses_file = has_private_arguments
        && Box::pin(owner.node.argument_files.is_present(&owner.node.options, work_dir)).await;
    let passing = if uses_file { Passing::File } else { Passing::CommandLine };
    let prepared = make_ready(owner, job, attempt, move |start| {
        start.clear_for_files()?;
        let prepared = if start.job.kind.is_flink_process() {
            (start.application_process(applications.as_deref(), direct, role)?, None)
        } else {
            let extras = start.extras(start.job)?;
            let (spec, warning) = match flink {
                Some(flink) => (start.submission(&flink)?, None),
                None => start.spec(passing)?,
            };
            ((spec, extras), warning)
        };
        start.copy_files(&stop)?;
        Ok(prepared)
    });
    let (prepared, warning) = prepared.await?;
    if let Some(text) = warning.filter(|text| job.warning.as_deref() != Some(text)) {
        Box::pin(owner.note(|view| warn(view, &owner.id, owner.epoch, &text, now_ms()))).await;
    }
    Ok(prepared)
}

fn has_jvm_options(job: &Job) -> bool {
    LaunchSettings::of_job(job).is_ok_and(|settings| !settings.jvm_options.is_empty())
}

/// Runs `make`, which prepares an attempt on disk, on the blocking thread pool.
pub(super) async fn make_ready<T: Send + 'static>(
    owner: &Owner,
    job: &Job,
    attempt: u32,
    make: impl FnOnce(Start<'_>) -> Result<T, LaunchError> + Send + 'static,
) -> Result<T, LaunchError> {
    let (node, id, job, dir, epoch) =
        (owner.node.clone(), owner.id.clone(), job.clone(), attempt_dir(owner, attempt), owner.epoch);
    let secrets = owner.secrets(&job).await?;
    blocking(move || {
        // An attempt that never gets a job guard leaves files too.
        drop_old_attempts(&node.jobs_dir.join(id.as_str()), attempt);
        drop_stale_attempt(&dir, epoch);
        make(Start {
            options: &node.options,
            store: &node.packages.store,
            id: &id,
            job: &job,
            attempt,
            epoch,
            dir: &dir,
            secrets: &secrets,
        })
        .inspect_err(|_| dir.remove_launch_files())
    })
    .await
}

pub(super) fn attempt_dir(owner: &Owner, attempt: u32) -> AttemptDir {
    AttemptDir::at(owner.node.jobs_dir.join(owner.id.as_str()).join(attempt.to_string()))
}

/// Handles a main() that this node could not start, through no fault of the job. The job is released for another try,
/// here or elsewhere, and fails after `MAX_FALSE_STARTS` in a row.
pub(super) fn not_started(job: &Job, mut exit: Exit) -> StopReason {
    tracing::warn!(reason = exit.text, "failed to start main()");
    if job.false_starts() + 1 < MAX_FALSE_STARTS {
        return StopReason::Released(exit.text);
    }
    exit.text = format!("{}; giving up after {MAX_FALSE_STARTS} failed starts in a row", exit.text);
    StopReason::failed(exit, false)
}
