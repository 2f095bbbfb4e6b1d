//! Derives the job of a TaskManager from the job of its Flink application.

use crate::names::JobId;
use crate::ownership::inherit;
use crate::record::{
    Application, Backoff, Cpus, Engine, Job, JobSpec, Memory, Resources, RestartStrategy, RunOptions,
    TaskManager,
};
use crate::refusal::Rejection;

/// The most TaskManagers that one transaction creates, with up to four operations for each.
pub const TASK_MANAGERS_PER_TRANSACTION: usize = 30;

/// The delays between the restarts of an application's process.
pub(crate) const BACKOFF: Backoff = Backoff {
    initial_ms: 50,
    max_ms: 30_000,
    multiplier_permille: 3000,
    reset_ms: 30_000,
    jitter_permille: 100,
    attempts: None,
};

/// Returns the id and the record of a new TaskManager, which is not placed.
pub(crate) fn new_task_manager(
    (id, job): (&JobId, &Job),
    application: &Application,
    number: u32,
    now_ms: u64,
) -> Result<(JobId, Job), Rejection> {
    let spec = JobSpec {
        engine: Engine::Process,
        name: format!("TaskManager {number} of {}", job.trigger),
        class_path: Vec::new(),
        entry_class: None,
        args: Vec::new(),
        parallelism: u32::try_from(application.task_manager.slots).unwrap_or(1),
        savepoint_path: None,
        restart: RestartStrategy::ExponentialDelay(BACKOFF),
        ..job.spec.clone()
    };
    let mut record = Job::new(spec, format!("taskmanager-{number}-{id}").parse()?, now_ms);
    let RunOptions { require, priority, secret_env, secret_files, .. } = job.options();
    let options =
        RunOptions { require, priority, secret_env, secret_files, ..limits(application.task_manager) };
    record.extra = inherit(job, options.stated());
    // Otherwise its first failure would end it, and its replacement would start without a delay.
    record.created_at_ms = Some(now_ms);
    record.set_readable_state(job.readable_state());
    record.set_state_name(job.state_name());
    record.set_task_manager(Some(TaskManager {
        application: id.clone(),
        number,
        version: application.version.clone().unwrap_or_default(),
        credential: application.credential.clone(),
        deployment: job.state_deployment(),
        local_state_bytes: 0,
        extra: Default::default(),
    }));
    Ok((TaskManager::job_id(id, number), record))
}

/// Returns the options that limit a process to `demand`.
pub(crate) fn limits(demand: Resources) -> RunOptions {
    RunOptions {
        memory: Some(Memory::from_bytes(demand.memory_bytes)),
        cpus: (demand.cpu_millis > 0).then(|| Cpus::from_millis(demand.cpu_millis)),
        ..RunOptions::default()
    }
}
