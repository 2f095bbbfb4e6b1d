//! Sets up the isolation of an attempt in its init process, and reports the outcome to the guard.
//!
//! A kernel can allow the `clone` and deny a later step. With AppArmor's restriction of user namespaces, as on Ubuntu
//! 24.04, it denies the write to `setgroups`. So the guard waits for init's report before it selects an isolation.

use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Pid, getpid, set_child_subreaper};

use super::cgroup::Limited;
use super::spec::Isolation;
use super::sys;

/// How long init may take to report.
const REPORT_WITHIN: Duration = Duration::from_secs(10);

/// Init's report: the limits that its control groups enforce, as (memory, processes), or the step that failed.
type Report = Result<(bool, bool), String>;

/// What init needs to know about the guard, and cannot look up from inside new namespaces.
#[derive(Clone, Copy)]
pub(super) struct Outside {
    uid: u32,
    gid: u32,
    guard: Pid,
}

impl Outside {
    pub(super) fn of_this_process() -> Self {
        let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        Self { uid, gid, guard: getpid() }
    }
}

impl Isolation {
    /// Every isolation, strongest first.
    pub const ALL: [Self; 3] = [Self::Namespace, Self::UserNamespace, Self::Subreaper];

    /// Returns the name that `engine.process.isolation` uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Namespace => "namespace",
            Self::UserNamespace => "user-namespace",
            Self::Subreaper => "subreaper",
        }
    }

    pub(super) fn clone_flags(self) -> libc::c_int {
        match self {
            Self::Namespace => libc::CLONE_NEWPID | libc::CLONE_NEWNS,
            Self::UserNamespace => libc::CLONE_NEWPID | libc::CLONE_NEWNS | libc::CLONE_NEWUSER,
            Self::Subreaper => 0,
        }
    }

    /// Runs the steps that follow the `clone`, in init. An error names the step.
    pub(super) fn enter(self, outside: Outside) -> Result<(), String> {
        if self == Self::Subreaper {
            return set_child_subreaper(Some(getpid()))
                .map_err(|e| format!("failed to become a subreaper: {e}"));
        }
        if self == Self::UserNamespace {
            // Keep the same user and group as outside, and leave all others unmapped.
            let Outside { uid, gid, .. } = outside;
            write_own("setgroups", "deny")?;
            write_own("gid_map", &format!("{gid} {gid} 1"))?;
            write_own("uid_map", &format!("{uid} {uid} 1"))?;
        }
        // Optional: containers that mask parts of /proc deny this, and the namespace still dies with init.
        if sys::mount_own_proc().is_ok() {
            // JVMs name files in /tmp by their PID, so give this one a PID that no other JVM of the host has.
            let _ = fs::write("/proc/sys/kernel/ns_last_pid", outside.guard.as_raw_nonzero().to_string());
        }
        Ok(())
    }
}

fn write_own(file: &str, content: &str) -> Result<(), String> {
    let path = format!("/proc/self/{file}");
    fs::write(&path, content).map_err(|e| format!("failed to write {path}: {e}"))
}

/// Sends init's report. It is shorter than `PIPE_BUF`, so the write is atomic.
pub(super) fn send_report(to: &OwnedFd, outcome: &Result<Limited, String>) -> io::Result<()> {
    let report: Report = outcome.clone().map(|limited| (limited.memory, limited.processes));
    rustix::io::write(to, &serde_json::to_vec(&report)?)?;
    Ok(())
}

/// Waits for init's report.
pub(super) fn receive_report(from: &OwnedFd) -> Result<Limited, String> {
    if !sys::readable_within(from.as_fd(), REPORT_WITHIN) {
        return Err(format!("init did not finish its setup within {REPORT_WITHIN:?}"));
    }
    let mut buffer = [0; libc::PIPE_BUF];
    let length = rustix::io::read(from, &mut buffer).unwrap_or(0);
    let report: Report =
        serde_json::from_slice(&buffer[..length]).map_err(|_| "init died during its setup")?;
    report.map(|(memory, processes)| Limited { memory, processes })
}
