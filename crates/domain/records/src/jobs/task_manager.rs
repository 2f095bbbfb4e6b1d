//! Derives the job of a TaskManager or a standby JobManager from the job of its Flink application.

use std::collections::BTreeSet;

use crate::keys::{JobKey, PinKey};
use crate::names::JobId;

use crate::plan::TxnBuilder;
use crate::record::{
    Application, Backoff, Cpus, Engine, Job, JobKind, JobSpec, Memory, Pin, Resources, RestartStrategy,
    RunOptions, TaskManager,
};
use crate::rejection::Rejection;
use crate::stored::UnknownFields;

/// The most TaskManagers of an application.
pub(crate) const MAX_TASK_MANAGERS: usize = 200;

/// The most TaskManagers that one transaction creates, if they have no files.
const TASK_MANAGERS_PER_TRANSACTION: usize = 30;
/// The operations that create one TaskManager, besides its pins.
const OPERATIONS: usize = 4;

/// Returns the delays between the restarts of an application's process, for at most `attempts` restarts in a row.
pub(crate) const fn backoff(attempts: Option<u32>) -> Backoff {
    Backoff {
        initial_ms: 50,
        max_ms: 30_000,
        multiplier_permille: 3000,
        reset_ms: 30_000,
        jitter_permille: 100,
        attempts,
        extra: UnknownFields::NONE,
    }
}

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
        class_path: job.file_packages().to_vec(),
        entry_class: None,
        args: Vec::new(),
        parallelism: u32::try_from(application.task_manager.slots).unwrap_or(1),
        savepoint_path: None,
        restart: RestartStrategy::ExponentialDelay(backoff(None)),
        ..job.spec.clone()
    };
    let mut record = Job::new(spec, format!("taskmanager-{number}-{id}").parse()?, now_ms);
    let RunOptions { require, priority, secret_env, secret_files, files, .. } = job.options.clone();
    record.options = RunOptions {
        require,
        priority,
        secret_env,
        secret_files,
        files,
        ..limits(*application.task_manager)
    };
    record.ownership = job.ownership.clone();
    // Otherwise its first failure would end it, and its replacement would start without a delay.
    record.created_at_ms = Some(now_ms);
    record.readable_state = job.readable_state.clone();
    record.state_name = job.state_name.clone();
    record.kind = JobKind::TaskManager(Box::new(TaskManager {
        application: id.clone(),
        number,
        version: application.version.clone().unwrap_or_default(),
        credential: application.credential.clone(),
        deployment: job.state_deployment(),
        local_state_bytes: 0,

        replaces_epoch: 0,
        inherited_number: None,
        extra: Default::default(),
    }));
    Ok((TaskManager::job_id(id, number), record))
}

/// Like [`new_task_manager`], with the size and the packages of the JobManager.
pub(crate) fn new_standby_job_manager(
    (id, job): (&JobId, &Job),
    application: &Application,
    number: u32,
    now_ms: u64,
) -> Result<(JobId, Job), Rejection> {
    let sized = Application { task_manager: application.job_manager.clone(), ..application.clone() };
    let (standby, mut record) = new_task_manager((id, job), &sized, number, now_ms)?;
    record.trigger = format!("standby-{number}-{id}").parse()?;
    record.spec.name = format!("Standby JobManager of {}", job.trigger);
    record.spec.class_path.clone_from(&job.spec.class_path);
    if let JobKind::TaskManager(own) = record.kind {
        record.kind = JobKind::Standby(own);
    }
    Ok((standby, record))
}

/// Returns how many TaskManagers of this application one transaction creates.
pub(crate) fn task_managers_per_transaction(application: &Job) -> usize {
    TASK_MANAGERS_PER_TRANSACTION * OPERATIONS / (OPERATIONS + application.file_packages().len())
}

/// Returns the writes that create a TaskManager. Its packages need no check, because its application pins them too.
pub(crate) fn create_task_manager(id: &JobId, job: &Job) -> TxnBuilder {
    let txn = TxnBuilder::new().if_absent(&JobKey::new(id)).put_job(id, None, job);
    BTreeSet::from_iter(job.packages()).into_iter().fold(txn, |txn, package| {
        let pin = Pin {
            op: package.op.clone(),
            trigger: job.trigger.clone(),
            of_job: false,
            extra: Default::default(),
        };
        txn.put(&PinKey::new(&package.id, id), &pin)
    })
}

/// Returns the options that limit a process to `demand`.
pub(crate) fn limits(demand: Resources) -> RunOptions {
    RunOptions {
        memory: Some(Memory::from_bytes(demand.memory_bytes)),
        cpus: (demand.cpu_millis > 0).then(|| Cpus::from_millis(demand.cpu_millis)),
        ..RunOptions::default()
    }
}
