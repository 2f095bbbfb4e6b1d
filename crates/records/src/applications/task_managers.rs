//! Derives the job of each process from the application's job.

use super::size::BACKOFF;
use crate::names::JobId;
use crate::ownership::inherit;
use crate::record::{
    Application, Cpus, ENV_PREFIX, Engine, Job, JobSpec, Memory, Resources, RestartStrategy, RunOptions,
    TaskManager,
};
use crate::refusal::Rejection;

const TASK_MANAGER_ENV_PREFIX: &str = "containerized.taskmanager.env.";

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
    record.set_task_manager(Some(TaskManager {
        application: id.clone(),
        number,
        version: application.version.clone().unwrap_or_default(),
        credential: application.credential.clone(),
        deployment: job.membership().map(|member| member.deployment),
    }));
    Ok((TaskManager::job_id(id, number), record))
}

/// Returns an application's job as one of engine `process` with the JobManager's limits, JVM options and variables.
pub fn job_manager_process(job: &Job) -> Job {
    let mut process = job.clone();
    process.spec.engine = Engine::Process;
    process
        .spec
        .configuration
        .retain(|key, _| !has_options_of(key, "taskmanager") && !key.starts_with(TASK_MANAGER_ENV_PREFIX));
    let RunOptions { memory, cpus, .. } = limits(job.demand());
    process.extra.extend(RunOptions { memory, cpus, ..job.options() }.fields());
    process
}

/// Like [`job_manager_process`], for a TaskManager's job. It gets the run's variables too, unless it has its own value.
pub fn task_manager_process(job: &Job) -> Job {
    let (mut process, all) = (job.clone(), &job.spec.configuration);
    let is_overridden = |key: &str| {
        key.strip_prefix(ENV_PREFIX)
            .is_some_and(|name| all.contains_key(&format!("{TASK_MANAGER_ENV_PREFIX}{name}")))
    };
    process.spec.configuration.retain(|key, _| !has_options_of(key, "jobmanager") && !is_overridden(key));
    process
}

/// True for the JVM options of that process, and for those of Flink's client, which does not run.
fn has_options_of(key: &str, process: &str) -> bool {
    key.starts_with("env.java.") && [process, "client"].contains(&key.rsplit('.').next().unwrap_or_default())
}

fn limits(demand: Resources) -> RunOptions {
    RunOptions {
        memory: Some(Memory::from_bytes(demand.memory_bytes)),
        cpus: (demand.cpu_millis > 0).then(|| Cpus::from_millis(demand.cpu_millis)),
        ..RunOptions::default()
    }
}
