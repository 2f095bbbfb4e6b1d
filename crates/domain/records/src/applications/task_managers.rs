//! Derives the job of each process from the application's job.

use crate::jobs::task_manager::limits;
use crate::record::{ENV_PREFIX, Engine, Job, RunOptions};

const TASK_MANAGER_ENV_PREFIX: &str = "containerized.taskmanager.env.";

/// Returns an application's job as one of engine `process` with the JobManager's limits, JVM options and variables.
pub fn job_manager_process(job: &Job) -> Job {
    let mut process = job.clone();
    process.spec.engine = Engine::Process;
    process
        .spec
        .configuration
        .retain(|key, _| !has_options_of(key, "taskmanager") && !key.starts_with(TASK_MANAGER_ENV_PREFIX));
    let RunOptions { memory, cpus, .. } = limits(job.demand());
    process.options.memory = memory;
    process.options.cpus = cpus;
    process
}

/// Like [`job_manager_process`], for a TaskManager's job. It gets the run's variables too, unless it has its own value.
pub fn task_manager_process(job: &Job) -> Job {
    let mut process = job.clone();
    let all = &job.spec.configuration;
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
