//! Checks at startup that the kernel offers what every job guard needs. A node without it would fail all its jobs.

use std::io;

use rustix::process::{PidfdFlags, Signal, child_subreaper, getpid, pidfd_open, pidfd_send_signal};
use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
use server_runtime::ConfigError;

const SYSTEM_CALL: &str = "a node needs Linux 5.3 or newer, and a seccomp profile that allows this call";

pub(super) fn check() -> Result<(), ConfigError> {
    let denied =
        |call: &'static str| move |errno: rustix::io::Errno| failure(call, &errno.into(), SYSTEM_CALL);
    let me = pidfd_open(getpid(), PidfdFlags::empty()).map_err(denied("pidfd_open"))?;
    // This signal is ignored by default.
    pidfd_send_signal(&me, Signal::URG).map_err(denied("pidfd_send_signal"))?;
    timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC).map_err(denied("timerfd_create"))?;
    child_subreaper().map_err(denied("prctl"))?;
    // Under the /proc of another PID namespace, the guard would miss the job's processes.
    let found =
        std::fs::read_link("/proc/self").and_then(|own| match own.to_str() == Some(&getpid().to_string()) {
            true => Ok(()),
            false => Err(io::Error::other("it belongs to another PID namespace")),
        });
    found.map_err(|error| failure("/proc", &error, "mount the /proc of this process's PID namespace"))
}

fn failure(what: &str, error: &io::Error, remedy: &str) -> ConfigError {
    ConfigError::invalid("engine.process", format!("this host cannot run jobs: {what}: {error}; {remedy}"))
}
