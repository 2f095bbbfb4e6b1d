//! Runs the deterministic simulator with one seed, in a process of its own, and reads its JSON report.

use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

/// A seed counts as hung after this much real time, excluding its waits for a CPU.
const HANG_TIMEOUT: Duration = Duration::from_secs(180);

/// Returns the seed's report, or the reason why there is none. The simulator writes its events to the file `log`.
pub(crate) fn run(binary: &Path, seed: u64, log: Option<&Path>) -> Result<Value, String> {
    run_with(binary, seed, log, None)
}

/// Like [`run`], with the injected bug that `control` names enabled.
pub(crate) fn run_with(
    binary: &Path,
    seed: u64,
    log: Option<&Path>,
    control: Option<&str>,
) -> Result<Value, String> {
    let mut command = Command::new(binary);
    command.envs(control.map(|control| ("PROVE_CONTROL", control)));
    command.arg(seed.to_string()).args(log).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child =
        command.spawn().map_err(|error| format!("{} cannot be started: {error}", binary.display()))?;
    let mut stdout = child.stdout.take().expect("it is piped");
    let reader = std::thread::spawn(move || {
        let mut text = String::new();
        stdout.read_to_string(&mut text).map(|_| text)
    });
    let started = Instant::now();
    let mut limit = HANG_TIMEOUT;
    let status = loop {
        let elapsed = started.elapsed();
        if elapsed >= limit {
            limit = limit.max(HANG_TIMEOUT + longest_cpu_wait(child.id())); // Exclude CPU waits.
        }
        match child.try_wait() {
            Ok(Some(status)) => break status,
            Ok(None) if elapsed < limit => std::thread::sleep(Duration::from_millis(10)),
            Ok(None) => {
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("hangs: no end after {HANG_TIMEOUT:?}"));
            }
            Err(error) => return Err(error.to_string()),
        }
    };
    let text = reader.join().map_err(|_| "its output cannot be read".to_owned())?;
    let text = text.map_err(|error| error.to_string())?;
    serde_json::from_str(text.trim()).map_err(|_| format!("ended with {status} and no report"))
}

/// Returns the longest time that a thread of the process has waited for a CPU, or zero if the kernel does not report it.
/// CI runs the simulation at the lowest priority, where a seed can starve for minutes.
fn longest_cpu_wait(pid: u32) -> Duration {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let waits = threads.filter_map(|thread| {
        let statistics = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        statistics.split(' ').nth(1)?.parse().ok() // The time on a run queue, in nanoseconds.
    });
    Duration::from_nanos(waits.max().unwrap_or(0))
}

pub(crate) fn violations(report: &Value) -> Vec<String> {
    let violations = report["violations"].as_array().cloned().unwrap_or_default();
    violations.iter().map(|text| text.as_str().unwrap_or_default().to_owned()).collect()
}

/// Returns the hash of the simulation's events. Determinism requires the same hash each time that a seed runs.
pub(crate) fn trace_hash(report: &Result<Value, String>) -> Option<String> {
    report.as_ref().ok().and_then(|report| report["trace"].as_str().map(str::to_owned))
}
