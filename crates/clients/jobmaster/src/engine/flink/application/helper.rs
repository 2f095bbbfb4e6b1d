//! Runs a program of a Flink installation for the node itself, with a private copy of its configuration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use job_guard::logs;
use job_guard::spec::{AttemptDir, ExitRecord, Limits};

use super::{Kind, log4j, script_variables};
use crate::config::NodeOptions;
use crate::engine::confine::flink_paths;
use crate::engine::flink::conf::{self, Setting};
use crate::engine::flink::submission::{PRIVATE_CONFIGURATION, configuration};
use crate::engine::helper::{Helper, Program};

/// One run of a program. Dropping it deletes its files.
pub(in crate::engine) struct FlinkHelper {
    helper: Helper,
    home: PathBuf,
}

/// What a helper runs.
pub(in crate::engine) struct Task {
    pub program: PathBuf,
    pub args: Vec<String>,
    pub variables: BTreeMap<String, String>,
    /// Added to its copy of the installation's configuration.
    pub settings: Vec<Setting>,
    /// The paths and contents of the files that the settings name.
    pub files: Vec<(PathBuf, Vec<u8>)>,
    pub timeout: Duration,
}

impl FlinkHelper {
    /// See [`Helper::new`].
    pub(crate) fn new(work_dir: &Path, name: &str, home: &Path) -> Self {
        Self { helper: Helper::new(work_dir, name), home: home.to_owned() }
    }

    pub(crate) fn dir(&self) -> &AttemptDir {
        &self.helper.dir
    }

    pub(crate) fn configuration(&self) -> PathBuf {
        self.dir().path().join(PRIVATE_CONFIGURATION)
    }

    /// Returns when the program has succeeded. Its results are in its working directory.
    pub(crate) async fn run(&self, options: &NodeOptions, task: Task) -> Result<(), String> {
        let program = task.program.display().to_string();
        let exit = self.until_exit(options, task).await?;
        if exit.is_success() {
            return Ok(());
        }
        Err(exit.error.unwrap_or_else(|| {
            let output = ["stdout", "stderr"].map(|stream| logs::last_lines(self.dir().path(), stream, 3));
            format!("{program} has failed: {}", output.join(" ").trim())
        }))
    }

    /// Returns how the program has ended, or why that is unknown.
    pub(crate) async fn until_exit(&self, options: &NodeOptions, task: Task) -> Result<ExitRecord, String> {
        let Task { program: path, args, mut variables, settings, files, timeout } = task;
        let (private, logs) = (self.configuration(), self.dir().current_dir().join("log"));
        variables.extend(script_variables(&private, &logs, self.dir()));
        let script = Kind::TaskManager.script(&self.home);
        // An installation that only submits to a session cluster may lack that script.
        let script = if script.exists() { script } else { path.clone() };
        let prepare = move || {
            conf::copy_with(&settings, &configuration(&script), &private)?;
            log4j::log_to_stdout(&private)?;
            files.iter().try_for_each(|(path, content)| conf::write_private(path, content))?;
            Ok(flink_paths(&script))
        };
        let program = Program { path, args, variables, limits: Limits::default(), timeout };
        self.helper.run(options, program, prepare).await
    }
}
