//! Derives the processes of an application from its run.

use std::collections::BTreeMap;

use super::ports::fixed_port;
use crate::jobs::task_manager::{MAX_TASK_MANAGERS, backoff};
use crate::record::{Application, Cpus, Memory, Resources, RestartStrategy, RunOptions};
use crate::rejection::Rejection;

const SLOTS: &str = "taskmanager.numberOfTaskSlots";
const SCHEDULER_MODE: &str = "scheduler-mode";
const TASK_MANAGER_MEMORY: &str = "taskmanager.memory.process.size";
const JOB_MANAGER_MEMORY: &str = "jobmanager.memory.process.size";
const JOB_MANAGER_CPUS: &str = "jobmanager.cpus";
const JOB_MANAGER_STANDBY: &str = "jobmanager.standby";
/// The sizes in the configuration that Flink ships.
const DEFAULT_TASK_MANAGER_BYTES: u64 = 1728 << 20;
const DEFAULT_JOB_MANAGER_BYTES: u64 = 1600 << 20;

/// The first restart is immediate. A JobManager that keeps failing fails its job after about three minutes of delays.
/// Its node reports only the time for which it ran the job, so a slow start does not reset the count.
pub(crate) const JOB_MANAGER_RESTARTS: RestartStrategy = RestartStrategy::ExponentialDelay(backoff(Some(10)));

/// Validates the size of an application, and returns its state before it is prepared.
pub fn size(
    configuration: &BTreeMap<String, String>,
    parallelism: u32,
    options: &RunOptions,
) -> Result<Application, Rejection> {
    let invalid = |key: &str, reason: String| Rejection::bad_request(format!("{key}: {reason}"));
    let setting = |key: &str| configuration.get(key).map(|value| value.trim());
    let memory = |key: &str| {
        setting(key).map(|text| flink_memory(text).map_err(|reason| invalid(key, reason))).transpose()
    };
    let slots = setting(SLOTS).map_or(Some(1), |text| text.parse::<u16>().ok().filter(|slots| *slots > 0));
    let slots = slots.ok_or_else(|| invalid(SLOTS, "expected a whole number from 1 to 65535".into()))?;
    let task_manager_bytes = match (options.memory.map(Memory::bytes), memory(TASK_MANAGER_MEMORY)?) {
        (Some(stated), Some(configured)) if stated != configured => {
            return Err(invalid(
                TASK_MANAGER_MEMORY,
                "the run's memory is also set; remove one of them".into(),
            ));
        }
        (stated, configured) => stated.or(configured).unwrap_or(DEFAULT_TASK_MANAGER_BYTES),
    };
    let cpus = setting(JOB_MANAGER_CPUS).map(str::parse::<Cpus>).transpose();
    let cpus = cpus.map_err(|reason| invalid(JOB_MANAGER_CPUS, reason.to_string()))?;
    let job_manager_bytes = memory(JOB_MANAGER_MEMORY)?.unwrap_or(DEFAULT_JOB_MANAGER_BYTES);
    let application = Application {
        job_manager: Resources::new(0, job_manager_bytes, cpus.map_or(0, Cpus::millis)).into(),
        task_manager: Resources::new(slots.into(), task_manager_bytes, options.cpus.map_or(0, Cpus::millis))
            .into(),
        version: options.flink_version.clone(),
        running_parallelism: parallelism,
        standby: options.standby.unwrap_or(0),
        keeps_standby_job_manager: keeps_standby_job_manager(configuration, options)
            .map_err(|reason| invalid(JOB_MANAGER_STANDBY, reason))?,
        ..Application::default()
    };
    if application.standby > 0 && is_reactive(configuration) {
        let reason = "the reactive mode uses every TaskManager, so none is a standby; remove one of the two";
        return Err(invalid(SCHEDULER_MODE, reason.into()));
    }
    check_count(&application, parallelism)?;
    Ok(application)
}

pub(super) fn is_reactive(configuration: &BTreeMap<String, String>) -> bool {
    configuration.get(SCHEDULER_MODE).is_some_and(|mode| mode.trim().eq_ignore_ascii_case("reactive"))
}

/// A standby could take a fixed port from a TaskManager on its node, so such a run must ask for it by name.
fn keeps_standby_job_manager(
    configuration: &BTreeMap<String, String>,
    options: &RunOptions,
) -> Result<bool, String> {
    match configuration.get(JOB_MANAGER_STANDBY) {
        Some(text) => text
            .trim()
            .to_ascii_lowercase()
            .parse()
            .map_err(|_| format!("expected true or false, found {text:?}")),
        None => Ok(options.standby.is_some_and(|count| count > 0) && fixed_port(configuration).is_none()),
    }
}

/// Rejects a parallelism for which an application would need too many TaskManagers.
pub(crate) fn check_count(application: &Application, parallelism: u32) -> Result<(), Rejection> {
    let count =
        Application { slots: 0, leaving: Vec::new(), ..application.clone() }.task_managers_for(parallelism);
    if count > MAX_TASK_MANAGERS {
        let standby = if application.standby > 0 { " with the standbys" } else { "" };
        return Err(Rejection::bad_request(format!(
            "a parallelism of {parallelism} needs {count} TaskManagers{standby}, and the limit is {MAX_TASK_MANAGERS}; set \
             {SLOTS} to at least {}",
            parallelism.div_ceil((MAX_TASK_MANAGERS as u32).saturating_sub(application.standby).max(1))
        )));
    }
    Ok(())
}

/// Parses a size as Flink does: a whole number with a unit, in which `kb` is 1024 bytes.
fn flink_memory(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let (number, unit) =
        lower.split_at(lower.find(|char: char| !char.is_ascii_digit()).unwrap_or(lower.len()));
    let shift = match unit.trim() {
        "" | "b" | "bytes" => Some(0),
        "k" | "kb" | "kib" | "kibibytes" => Some(10),
        "m" | "mb" | "mib" | "mebibytes" => Some(20),
        "g" | "gb" | "gib" | "gibibytes" => Some(30),
        "t" | "tb" | "tib" | "tebibytes" => Some(40),
        _ => None,
    };
    let bytes = shift.and_then(|shift| number.parse::<u64>().ok()?.checked_mul(1 << shift));
    let bytes = bytes.filter(|bytes| (256 << 20..=1 << 50).contains(bytes));
    bytes.ok_or_else(|| format!("expected a size of at least 256m, such as 1600m or 2g, found {text:?}"))
}

impl Application {
    /// Returns what all its processes take together.
    pub fn total(&self, parallelism: u32) -> Resources {
        (0..self.task_managers_for(parallelism))
            .fold(*self.job_manager, |sum, _| sum.plus(*self.task_manager))
    }
}
