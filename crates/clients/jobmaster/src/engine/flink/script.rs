//! Passes to the plugin's `SqlScript` what only the node knows, and reads how far that has run.

use std::path::Path;

use flink_api::jar::Script;
use job_guard::spec::AttemptDir;
use records::record::{Exit, ExitClass, Job};

use super::conf::Setting;
use super::installations::old_plugin;
use super::report_file::ReportFile;
use crate::engine::failure;

/// The end of the name of a script's first job, if further steps wait for that job.
pub(crate) const FIRST_OF_SEVERAL: &str = " (step 1)";

pub(super) const STATUS: ReportFile = ReportFile { key: "script.status-file", name: "script-status" };
pub(super) const FAILURE: ReportFile = ReportFile { key: "script.failure-file", name: "script-failure" };

/// How far the script of an application has run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    /// It has steps left, which the next JobManager runs if this one does not.
    Running,
    Finished,
    Failed,
}

pub(crate) fn is_sql(job: &Job) -> bool {
    job.spec.entry_class.as_deref().and_then(Script::of_class) == Some(Script::Sql)
}

/// Returns the setting that limits a deployment's script to one job.
pub(super) fn deployment_setting(job: &Job) -> Option<Setting> {
    (is_sql(job) && job.membership.is_some())
        .then(|| (format!("{}deployment", Script::SETTINGS_PREFIX), "true".to_owned()))
}

/// Returns the settings that make an application's script report its [`Status`] and its failure.
pub(super) fn report_settings(job: &Job, dir: &AttemptDir) -> Vec<Setting> {
    if is_sql(job) && job.is_application() {
        vec![STATUS.setting(dir), FAILURE.setting(dir)]
    } else {
        Vec::new()
    }
}

/// Returns the stack trace of a script that has failed. Its secrets are not masked.
pub(crate) fn failure_trace(dir: &AttemptDir) -> Option<String> {
    FAILURE.read(dir)
}

/// A script whose status cannot be read may have steps left.
pub(crate) fn status(dir: &AttemptDir) -> Option<Status> {
    let Ok(text) = STATUS.try_read(dir) else { return Some(Status::Running) };
    match text?.as_str() {
        "running" => Some(Status::Running),
        "finished" => Some(Status::Finished),
        "failed" => Some(Status::Failed),
        _ => None,
    }
}

/// Returns the failure of a script whose cause is not known.
pub(crate) fn incomplete() -> Exit {
    failure(
        ExitClass::MainFailed,
        "the script has not run to its end, and Flink has reported no cause: see the JobManager's log",
    )
}

/// Fails if the plugin in `home` is too old to be trusted with a script's references to secrets and due times.
pub(super) fn check_plugin(job: &Job, home: &Path) -> Result<(), Exit> {
    if !is_sql(job) || !job.spec.configuration.keys().any(|key| key.starts_with(Script::SETTINGS_PREFIX)) {
        return Ok(());
    }
    old_plugin(home).map_or(Ok(()), |cause| Err(failure(ExitClass::NoFlink, format!("the node {cause}"))))
}
