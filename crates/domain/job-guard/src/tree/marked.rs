//! Kills the processes of this host that have the marker of an attempt or of a job in their environment.
//!
//! The environment of a stuck process cannot be read. Such a process can still run, so it is judged by what the kernel shows
//! without blocking:
//!
//! | the stuck process | verdict |
//! |---|---|
//! | lacks the OOM score that init gives to every process of an attempt | it is not a job's |
//! | descends from a job guard | it belongs to that guard's attempt |
//! | has that score and no guard | it may be a leftover, so the scan waits for it, and fails at its deadline (P5) |

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs};

use rustix::process::{Pid, PidfdFlags, Signal, WaitOptions, getpid, pidfd_open, pidfd_send_signal, waitpid};

use super::bounded::read_each;
use super::{ATTEMPT_GROUPS, JOB_MARK, MARK, OOM_SCORE, all_pids, enclosing_attempt, status_field};
use crate::control::Boottime;
use crate::spec::AttemptDir;
use crate::sys::with_file_ids;

/// Pause between two rounds of killing.
const PAUSE: Duration = Duration::from_millis(10);
/// The time that a scan usually needs at most. One that takes longer reports what it waits for, and slows down.
const USUAL_SCAN: Duration = Duration::from_secs(1);
const SLOW_PAUSE: Duration = Duration::from_millis(200);
/// Ends a round on a host that starts processes all the time.
const MAX_LISTINGS: usize = 8;

/// A process that keeps a scan from succeeding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Obstacle {
    pid: Pid,
    /// True if it has a pending SIGKILL, and so never returns from the kernel to its program.
    is_killed: bool,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (state, remedy) =
            if self.is_killed { ("was killed but has not exited", "") } else { ("is stuck", ", or kill it") };
        write!(
            f,
            "process {} {state}, and may belong to an earlier attempt: check the host's disks and network file systems{remedy}",
            self.pid.as_raw_nonzero()
        )
    }
}

/// Selects the processes whose `variable` starts with `prefix`, and is not one of `spared`.
struct Selector {
    variable: &'static str,
    prefix: String,
    spared: HashSet<Vec<u8>>,
}

/// Whether a process is selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mark {
    Found,
    None,
    /// The environment is empty: the process was started without one, or is in the middle of `exec`, which discards the
    /// old environment before the new one is readable.
    Hidden,
    /// The process has no memory: it is a kernel thread or a zombie, or is exiting, and may still hold its locks and ports.
    Exiting,
    /// The process is stuck, and nothing rules it out.
    Unknown,
}

impl Selector {
    fn new(variable: &'static str, prefix: &str, spared: &[String]) -> Arc<Self> {
        let spared = spared.iter().map(|mark| mark.clone().into_bytes()).collect();
        Arc::new(Self { variable, prefix: prefix.to_owned(), spared })
    }

    fn selects(&self, marker: &[u8]) -> bool {
        marker.starts_with(self.prefix.as_bytes()) && !self.spared.contains(marker)
    }

    /// Examines every other process, and then those that have started meanwhile, whose parents may have exited unseen.
    fn examine_host(self: &Arc<Self>) -> Vec<(Pid, Mark)> {
        let (mut seen, mut marks) = (HashSet::from([getpid()]), Vec::new());
        for _ in 0..MAX_LISTINGS {
            let pids = Vec::from_iter(all_pids().filter(|pid| seen.insert(*pid)));
            if pids.is_empty() {
                break;
            }
            marks.extend(pids.iter().copied().zip(self.examine(&pids)));
        }
        marks
    }

    fn examine(self: &Arc<Self>, pids: &[Pid]) -> Vec<Mark> {
        let selector = self.clone();
        let marks = read_each(pids, "environ", move |pid| selector.mark_of(pid));
        pids.iter().zip(marks).map(|(pid, mark)| mark.unwrap_or_else(|| self.mark_by_origin(*pid))).collect()
    }

    fn mark_of(&self, pid: Pid) -> Mark {
        let process = format!("/proc/{}", pid.as_raw_nonzero());
        // Root in a container lacks CAP_SYS_PTRACE, and can read a job's environment only under the job's ids.
        match fs::metadata(&process).ok().filter(|owner| ATTEMPT_GROUPS.contains(&owner.gid())) {
            Some(owner) => with_file_ids(owner.uid(), owner.gid(), || self.read_mark(&process)),
            None => self.read_mark(&process),
        }
    }

    fn read_mark(&self, process: &str) -> Mark {
        // A process that may not be read is not one of ours.
        let environ = match fs::read(format!("{process}/environ")) {
            Ok(environ) => environ,
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => return Mark::Exiting,
            Err(_) => return Mark::None,
        };
        let entries = environ.split(|byte| *byte == 0);
        let mut markers =
            entries.filter_map(|it| it.strip_prefix(self.variable.as_bytes())?.strip_prefix(b"="));
        if markers.any(|marker| self.selects(marker)) {
            return Mark::Found;
        }
        if !environ.is_empty() {
            return Mark::None;
        }
        if fs::read_link(format!("{process}/exe")).is_ok() { Mark::Hidden } else { Mark::Exiting }
    }

    fn mark_by_origin(&self, pid: Pid) -> Mark {
        let has_other_score = fs::read_to_string(format!("/proc/{}/oom_score_adj", pid.as_raw_nonzero()))
            .is_ok_and(|score| score.trim() != OOM_SCORE);
        if has_other_score {
            return Mark::None;
        }
        enclosing_attempt(pid).map_or(Mark::Unknown, |attempt| self.mark_in(&attempt))
    }

    /// Judges a process of `attempt` by that directory's path, because its disk may be the one that hangs.
    fn mark_in(&self, attempt: &AttemptDir) -> Mark {
        if self.variable == MARK {
            return if self.selects(attempt.mark().as_bytes()) { Mark::Found } else { Mark::None };
        }
        // The path has only the first part of a job's marker. The rest tells a standby, or a job of another cluster.
        let job = attempt.path().parent().and_then(|job| job.file_name()).unwrap_or_default();
        let start = format!("{}/", job.display());
        if self.prefix.starts_with(&start) || start.starts_with(&self.prefix) {
            Mark::Unknown
        } else {
            Mark::None
        }
    }
}

/// Repeatedly kills every process whose marker starts with `mark` and is none of `spared`, until none is left or `within`
/// has passed. The error is a killed process only if all that remain are.
pub fn kill_marked(mark: &str, spared: &[String], within: Duration) -> Result<(), Obstacle> {
    kill_all(&Selector::new(MARK, mark, spared), within, |_| ())
}

/// Like [`kill_marked`], for the processes of all attempts of one job on this host. It calls `waiting` after each round
/// of a scan that takes long.
pub(crate) fn kill_of_job(
    mark: &str,
    within: Duration,
    waiting: impl FnMut(Obstacle),
) -> Result<(), Obstacle> {
    kill_all(&Selector::new(JOB_MARK, mark, &[]), within, waiting)
}

/// Kills the processes of all attempts of one job on this host, unless their marker is `spared`. Returns true if none is
/// left. It kills nothing after `within`.
pub fn kill_of_job_except(mark: &str, spared: &str, within: Duration) -> bool {
    kill_all(&Selector::new(JOB_MARK, mark, &[spared.to_owned()]), within, |_| ()).is_ok()
}

fn kill_all(
    selector: &Arc<Selector>,
    within: Duration,
    mut waiting: impl FnMut(Obstacle),
) -> Result<(), Obstacle> {
    let started = Boottime::now();
    let (slow_after, deadline) = (started.plus(USUAL_SCAN), started.plus(within));
    let (mut has_rescanned, mut killed) = (false, HashSet::new());
    loop {
        let (mut left, mut hidden, mut is_settling) = (Vec::new(), false, false);
        for (pid, mark) in selector.examine_host() {
            match mark {
                Mark::Found if kill_if_marked(pid, selector, deadline) => {
                    killed.insert(pid);
                    left.push(pid);
                }
                Mark::Exiting if killed.contains(&pid) && !has_exited(pid) => left.push(pid),
                Mark::Unknown => left.push(pid),
                // This passes within moments, and delays the scan for a limited time if it does not.
                Mark::Hidden | Mark::Exiting
                    if !slow_after.left().is_zero()
                        && selector.mark_by_origin(pid) != Mark::None
                        && !has_exited(pid) =>
                {
                    is_settling = true;
                }
                // It has exited or called `exec` in the meantime.
                Mark::Found | Mark::Hidden => hidden = true,
                Mark::None | Mark::Exiting => {}
            }
        }
        if left.is_empty() && !is_settling && (!hidden || has_rescanned) {
            return Ok(());
        }
        has_rescanned = left.is_empty();
        let obstacles = left.into_iter().map(|pid| Obstacle { pid, is_killed: is_killed(pid) });
        match obstacles.min_by_key(|obstacle| obstacle.is_killed) {
            Some(obstacle) if deadline.left().is_zero() => return Err(obstacle),
            Some(obstacle) if slow_after.left().is_zero() => {
                waiting(obstacle);
                std::thread::sleep(SLOW_PAUSE);
            }
            Some(_) | None => std::thread::sleep(PAUSE),
        }
    }
}

/// Kills through a pidfd, so that a reused PID is never signalled. Returns false if the process is gone, or not selected.
fn kill_if_marked(pid: Pid, selector: &Arc<Selector>, deadline: Boottime) -> bool {
    let Ok(fd) = pidfd_open(pid, PidfdFlags::empty()) else { return false };
    match selector.examine(&[pid])[0] {
        // After the deadline, the process may be a successor's.
        Mark::Found if !deadline.left().is_zero() => {
            let _ = pidfd_send_signal(&fd, Signal::KILL);
            // Reap it if this process has adopted it. Otherwise its own parent does.
            let _ = waitpid(Some(pid), WaitOptions::NOHANG);
            true
        }
        Mark::Found | Mark::Unknown => true,
        Mark::None | Mark::Hidden | Mark::Exiting => false,
    }
}

fn has_exited(pid: Pid) -> bool {
    status_field(pid, "State:").is_none_or(|state| state.starts_with('Z'))
        && status_field(pid, "Threads:").is_none_or(|threads| threads == "1")
}

fn is_killed(pid: Pid) -> bool {
    let pending = status_field(pid, "ShdPnd:").and_then(|signals| u128::from_str_radix(&signals, 16).ok());
    pending.is_some_and(|signals| signals & (1 << (libc::SIGKILL - 1)) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stuck_process_below_a_guard_is_judged_by_the_attempts_path() {
        let attempt = AttemptDir::at("/node/jobs/a/2");
        for (variable, prefix, spared, expected) in [
            (MARK, "/node/jobs/", "", Mark::Found),
            (MARK, "/node/jobs/", "/node/jobs/a/2/", Mark::None),
            (MARK, "/node/jobs/a/1/", "", Mark::None),
            (JOB_MARK, "a/op/", "", Mark::Unknown),
            (JOB_MARK, "ab/op/", "", Mark::None),
        ] {
            let selector = Selector::new(variable, prefix, &[spared.to_owned()]);
            assert_eq!(selector.mark_in(&attempt), expected, "{variable}={prefix}");
        }
    }

    #[test]
    fn nothing_is_killed_after_the_deadline() {
        let mark = format!("/late/{}/", std::process::id());
        let mut child = std::process::Command::new("sleep").arg("600").env(MARK, &mark).spawn().unwrap();
        let (pid, selector) = (Pid::from_child(&child), Selector::new(MARK, &mark, &[]));
        // The marker is readable only after `exec`.
        while !kill_if_marked(pid, &selector, Boottime::from_ns(0)) {
            assert!(child.try_wait().is_ok_and(|status| status.is_none()));
        }
        rustix::process::kill_process(pid, Signal::TERM).unwrap();
        assert_eq!(
            std::os::unix::process::ExitStatusExt::signal(&child.wait().unwrap()),
            Some(libc::SIGTERM)
        );
    }
}
