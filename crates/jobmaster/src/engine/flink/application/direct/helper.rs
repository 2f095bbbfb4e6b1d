//! Runs a program of a Flink installation for the node itself, in the sandbox of a job.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use job_guard::control::Order;
use job_guard::logs;
use job_guard::remove::remove_tree;
use job_guard::spec::{ATTEMPT_VERSION, AttemptDir, Limits, Spec};
use job_guard::tree::MARK;
use tokio::time::timeout;

use crate::blocking::blocking;
use crate::config::NodeOptions;
use crate::engine::confine::flink_paths;
use crate::engine::flink::application::{ApplicationHost, Kind, log4j, script_variables};
use crate::engine::flink::conf::{self, Setting};
use crate::engine::flink::submission::{PRIVATE_CONFIGURATION, configuration};
use crate::engine::locale;
use crate::sandbox::Sandbox;
use crate::supervisor::attempt::Attempt;
use crate::supervisor::pipes::{GuardPipes, RightToRun};

const OUTPUT_BYTES: u64 = 1 << 20;

/// One run of a program. Dropping it deletes its files.
pub(super) struct Helper {
    pub dir: AttemptDir,
    name: &'static str,
    home: PathBuf,
}

/// What a helper runs.
pub(super) struct Task {
    pub program: PathBuf,
    pub args: Vec<String>,
    pub variables: BTreeMap<String, String>,
    /// Added to its copy of the installation's configuration.
    pub settings: Vec<Setting>,
    /// The paths and contents of the files that the settings name.
    pub files: Vec<(PathBuf, Vec<u8>)>,
    pub timeout: Duration,
}

impl Helper {
    /// `name` is its directory among those of the jobs, which only one helper may use at a time.
    pub fn new(node: &ApplicationHost, name: &'static str, home: &Path) -> Self {
        Self {
            dir: AttemptDir::at(node.work_dir.join("jobs").join(name).join("1")),
            name,
            home: home.to_owned(),
        }
    }

    pub fn configuration(&self) -> PathBuf {
        self.dir.path().join(PRIVATE_CONFIGURATION)
    }

    pub fn log_dir(&self) -> PathBuf {
        self.dir.current_dir().join("log")
    }

    /// Returns when the program has succeeded. Its results are in its working directory.
    pub async fn run(&self, options: &NodeOptions, task: Task) -> Result<(), String> {
        let Task { program, args, mut variables, settings, files, timeout: limit } = task;
        variables.extend(script_variables(&self.configuration(), &self.log_dir(), &self.dir));
        variables.insert(MARK.into(), self.dir.mark());
        // Without a locale, only an installation with a non-ASCII path fails, as it would for a job.
        let _ = locale::ensure_utf8(&mut variables);
        let mut spec = Spec {
            v: ATTEMPT_VERSION,
            // It names a control group, and nodes can share a host.
            job: format!("{}-{:016x}", self.name, rand::random::<u64>()),
            attempt: 1,
            epoch: 0,
            program: program.display().to_string(),
            args,
            env: variables,
            current_dir: self.dir.current_dir(),
            stream_limit_bytes: OUTPUT_BYTES,
            limits: Limits::default(),
            isolation: options.isolation,
            created_file: None,
            submits: false,
        };
        let (options, dir, private) = (options.clone(), self.dir.clone(), self.configuration());
        let (script, runtime) = (Kind::TaskManager.script(&self.home), tokio::runtime::Handle::current());
        let start = move || {
            remove_tree(dir.path()).and_then(|()| dir.create())?;
            conf::copy_with(&settings, &configuration(&script), &private)?;
            log4j::log_to_stdout(&private)?;
            files.iter().try_for_each(|(path, content)| conf::write_private(path, content))?;
            if let Some(level) = &options.sandbox.level {
                let sandbox = Sandbox::new(&options.host, level, &dir, &flink_paths(&script))
                    .map_err(io::Error::other)?;
                dir.write_sandbox(&sandbox.prepare(&mut spec, &[], &[dir.launch_dir()])?)?;
            }
            // The guard's exit is watched by this runtime.
            let (_entered, pipes) = (runtime.enter(), GuardPipes::default());
            Attempt::start(&options, &pipes, dir, &spec, RightToRun::Kept).map(|attempt| (attempt, pipes))
        };
        let (mut attempt, _pipes) = blocking(start).await.map_err(|error| error.to_string())?;
        match timeout(limit, attempt.exited()).await {
            Ok(Some(exit)) if exit.is_success() => Ok(()),
            Ok(exit) => Err(exit.and_then(|exit| exit.error).unwrap_or_else(|| {
                let output = ["stdout", "stderr"].map(|stream| logs::last_lines(self.dir.path(), stream, 3));
                format!("{} has failed: {}", program.display(), output.join(" ").trim())
            })),
            Err(_) => {
                attempt.tell(Order::Kill);
                attempt.exited().await;
                Err(format!("{} did not finish within {} s", program.display(), limit.as_secs()))
            }
        }
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        // The next helper of this name deletes what is left.
        let _ = self.dir.path().parent().map(remove_tree);
    }
}
