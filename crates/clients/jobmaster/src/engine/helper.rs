//! Runs a program for the node itself, under a job guard and in the sandbox of a job.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_runtime::blocking::blocking;
use job_guard::control::Order;
use job_guard::remove::remove_tree;
use job_guard::spec::{ATTEMPT_VERSION, AttemptDir, ExitRecord, Limits, Spec};
use job_guard::tree::MARK;
use tokio::time::timeout;

use super::locale;
use crate::config::NodeOptions;
use crate::sandbox::Sandbox;
use crate::supervisor::attempt::Attempt;
use crate::supervisor::pipes::{GuardPipes, RightToRun};

const OUTPUT_BYTES: u64 = 1 << 20;

/// One run of a program. Dropping it deletes its files.
pub(super) struct Helper {
    pub dir: AttemptDir,
    name: String,
}

/// What a helper runs.
pub(super) struct Program {
    pub path: PathBuf,
    pub args: Vec<String>,
    pub variables: BTreeMap<String, String>,
    pub limits: Limits,
    pub timeout: Duration,
}

impl Helper {
    /// `name` is its directory among those of the jobs, which only one helper may use at a time.
    pub(crate) fn new(work_dir: &Path, name: &str) -> Self {
        Self { dir: AttemptDir::at(work_dir.join("jobs").join(name).join("1")), name: name.to_owned() }
    }

    /// Returns how the program has ended, or why that is unknown. `prepare` writes its files into the attempt's launch
    /// directory, and returns the installations that it needs.
    pub(crate) async fn run(
        &self,
        options: &NodeOptions,
        program: Program,
        prepare: impl FnOnce() -> io::Result<Vec<PathBuf>> + Send + 'static,
    ) -> Result<ExitRecord, String> {
        let Program { path, args, mut variables, limits, timeout: limit } = program;
        variables.insert(MARK.into(), self.dir.mark());
        // Without a locale, only an installation with a non-ASCII path fails, as it would for a job.
        let _ = locale::ensure_utf8(&mut variables);
        let mut spec = Spec {
            v: ATTEMPT_VERSION,
            // It names a control group, and nodes can share a host.
            job: format!("{}-{:016x}", self.name, rand::random::<u64>()),
            attempt: 1,
            epoch: 0,
            program: path.display().to_string(),
            args,
            env: variables,
            current_dir: self.dir.current_dir(),
            stream_limit_bytes: OUTPUT_BYTES,
            limits,
            isolation: options.isolation,
            created_file: None,
            submits: false,
        };
        let (options, dir, runtime) = (options.clone(), self.dir.clone(), tokio::runtime::Handle::current());
        let start = move || {
            remove_tree(dir.path()).and_then(|()| dir.create())?;
            let tools = prepare()?;
            if let Some(level) = &options.sandbox.level {
                let sandbox = Sandbox::new(&options.config, level, &dir, &tools).map_err(io::Error::other)?;
                dir.write_sandbox(&sandbox.prepare(&mut spec, &[], &[dir.launch_dir()])?)?;
            }
            // The guard's exit is watched by this runtime.
            let (_entered, pipes) = (runtime.enter(), GuardPipes::default());
            Attempt::start(&options, &pipes, dir, &spec, RightToRun::Kept).map(|attempt| (attempt, pipes))
        };
        let (mut attempt, _pipes) = blocking(start).await.map_err(|error| error.to_string())?;
        match timeout(limit, attempt.exited()).await {
            Ok(exit) => exit.ok_or_else(|| format!("the job guard of {} was killed", path.display())),
            Err(_) => {
                attempt.tell(Order::Kill);
                attempt.exited().await;
                Err(format!("{} did not finish within {} s", path.display(), limit.as_secs()))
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
