//! Passes to the plugin's `SqlScript` what only the node knows, and reads how far that has run.

use std::fs;
use std::path::{Path, PathBuf};

use flink_rest::jar::Script;
use job_guard::spec::AttemptDir;
use records::record::{Exit, Job};

use super::conf::Setting;
use super::installations::plugin_has_class;
use crate::engine::failure;

/// The end of the name of a script's first job, if further steps wait for that job.
pub(crate) const FIRST_OF_SEVERAL: &str = " (step 1)";
/// Only a plugin with this class replaces a script's placeholders.
const PLACEHOLDERS_CLASS: &str = "metastore.flink.sql.Placeholders";

/// How far the script of an application has run. A plugin of an earlier release reports nothing.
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
    (is_sql(job) && job.membership().is_some())
        .then(|| (format!("{}deployment", Script::SETTINGS_PREFIX), "true".to_owned()))
}

/// Returns the setting that makes an application's script report its [`Status`].
pub(super) fn status_setting(job: &Job, dir: &AttemptDir) -> Option<Setting> {
    let key = "high-availability.metastore.script.status-file";
    (is_sql(job) && job.is_application()).then(|| (key.to_owned(), status_file(dir).display().to_string()))
}

pub(crate) fn status(dir: &AttemptDir) -> Option<Status> {
    let path = status_file(dir);
    // The job can write to its directory, so the file may be anything.
    fs::symlink_metadata(&path).ok().filter(|found| found.is_file() && found.len() < 100)?;
    match fs::read_to_string(path).ok()?.as_str() {
        "running" => Some(Status::Running),
        "finished" => Some(Status::Finished),
        "failed" => Some(Status::Failed),
        _ => None,
    }
}

/// Returns the failure of a script whose cause is not known.
pub(crate) fn incomplete() -> Exit {
    failure("MAIN_FAILED", "the script has not run to its end: see the JobManager's log")
}

fn status_file(dir: &AttemptDir) -> PathBuf {
    dir.current_dir().join("script-status")
}

/// Fails if the plugin in `home` would pass a reference to a secret, or a due time, to Flink as text.
pub(super) fn check_plugin(job: &Job, home: &Path) -> Result<(), Exit> {
    if !is_sql(job) || !job.spec.configuration.keys().any(|key| key.starts_with(Script::SETTINGS_PREFIX)) {
        return Ok(());
    }
    if plugin_has_class(home, PLACEHOLDERS_CLASS) {
        return Ok(());
    }
    let home = home.display();
    let text = format!(
        "the plugin in {home} is too old for the script's placeholders: run integrations/flink-ha/install.sh {home}"
    );
    Err(failure("NO_FLINK", text))
}
