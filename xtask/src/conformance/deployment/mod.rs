//! Checks what operators deploy: the Helm chart, the container image with its compose file, `cargo install` and the
//! release archive.
//!
//! The checks need no container engine: the module `containers` runs the rendered commands in Linux namespaces.

pub(crate) mod api_server;
mod certificates;
pub(crate) mod chart;
mod containers;
mod control_plane;
pub(crate) mod image;
pub(crate) mod install;
mod kubelet;
mod manifests;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{Outcome, output_dir};
use crate::tools;

/// The longest wait for a condition. It is generous, because other checks may load the machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

const HELLO_JAR: &str = "/opt/metastore/examples/hello.jar"; // The example job in the image.

fn skip_without(programs: &[&str]) -> Option<Outcome> {
    programs.iter().find(|name| !tools::on_path(name)).map(|name| Outcome::Skipped(format!("no {name}")))
}

/// Returns an empty directory for a check's data and logs, which are kept after the check.
fn scratch(name: &str) -> anyhow::Result<PathBuf> {
    let dir = output_dir().join(name);
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    fs::create_dir_all(&dir)?;
    Ok(dir)
}

/// Repeats `attempt` until it succeeds. At the deadline, returns its last error.
fn eventually<T>(condition: &str, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() > WAIT_TIMEOUT => {
                return Err(error.context(format!("timed out waiting until {condition}")));
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Runs the example job (one step of 1 ms) with the idempotency key `trigger`, and checks its output. Returns the job's id.
fn run_hello(metactl: &dyn Fn(&[&str]) -> Command, jar: &Path, trigger: &str) -> anyhow::Result<String> {
    let jar = jar.to_string_lossy();
    let submit = ["run", "submit", "--trigger-id", trigger, "--wait", &jar, "1", "1"];
    let report = tools::output(&mut metactl(&submit))?;
    let output = tools::output(&mut metactl(&["run", "logs", trigger]))?;
    ensure!(output.contains("Goodbye"), "run {trigger} printed {output:?}");
    let job = report.lines().find_map(|line| line.strip_prefix("job: "));
    job.map(str::to_owned).with_context(|| format!("no job id in {report:?}"))
}

/// Checks that a job cannot open a file of its node, such as a private key.
fn expect_hidden_from_jobs(metactl: &dyn Fn(&[&str]) -> Command, path: &str) -> anyhow::Result<()> {
    // The JVM reports whether it could open this file, so the check needs no program of its own.
    let option = format!("env.java.opts.all=-XX:VMOptionsFile={path}");
    let output = metactl(&["run", "submit", "-D", &option, "--follow", HELLO_JAR]).output()?;
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    ensure!(text.contains("Could not open options file"), "a job was not denied {path}: {text}");
    Ok(())
}

/// Returns a JSON string, or "" for any other value.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Iterates over a JSON array; any other value is empty.
fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
