//! Kills the processes that earlier attempts of a job have left on this host, under any owner, before the program starts.
//! Without a namespace, processes survive if their guard is killed together with its parent.
//!
//! A child process makes the scan, and the guard supervises it like an attempt. So renewals and a cancel arrive meanwhile, and the
//! scan ends at the deadline, after which it could find and kill a successor. The scan's threads, which a stuck process
//! can block, end with that child, and the guard still has a single thread when it forks init.

use rustix::process::{
    Pid, Signal, WaitOptions, getpid, getppid, kill_process, set_parent_process_death_signal, waitpid,
};

use crate::TAKE_OVER_WITHIN;
use crate::control::{Boottime, Order};
use crate::deadline::Deadline;
use crate::events::{Event, Events, Orders};
use crate::spec::{AttemptDir, Cause};
use crate::sys::{self, Forked};
use crate::tree::kill_of_job;

/// How a scan has ended.
pub(super) enum Scan {
    /// No process is left. The guard continues with this deadline, and with the commands that it has not executed.
    Clear(Boottime, Orders),
    /// The attempt ends without its program.
    Ended(Cause),
}

/// Kills the processes whose job marker starts with `mark`. This process must have a single thread.
pub(super) fn kill(dir: &AttemptDir, mark: &str, mut deadline: Boottime) -> Result<Scan, String> {
    let failed = |error| format!("failed to look for processes of earlier attempts: {error}");
    let (mut timers, guard) = (Deadline::arm(deadline).map_err(failed)?, getpid());
    // SAFETY: the caller has checked that this process has a single thread.
    let child = match unsafe { sys::fork_into(0, None) }.map_err(failed)? {
        Forked::Child => sys::exit_now(i32::from(!scan(dir, mark, guard))),
        Forked::Parent(child) => child,
    };
    let supervised = Events::new(child, Orders::default()).and_then(|mut events| {
        loop {
            let cause = match events.next(&timers) {
                Event::Ordered(Order::Deadline(next)) => {
                    timers.set(next)?;
                    deadline = next;
                    continue;
                }
                Event::ChildExited => return Ok(Scan::Clear(deadline, events.into_orders())),
                Event::Ordered(Order::Terminate | Order::Kill) => Cause::Cancelled,
                Event::DeadlineReached => Cause::Deadline,
                Event::ParentGone => Cause::ParentGone,
            };
            return Ok(Scan::Ended(cause));
        }
    });
    let _ = kill_process(child, Signal::KILL);
    drop(timers);
    let status = waitpid(Some(child), WaitOptions::empty()).ok().flatten();
    let has_succeeded = status.is_some_and(|(_, status)| status.exit_status() == Some(0));
    Ok(match supervised.map_err(failed)? {
        // This is no fault of the program, so the job must move to another node instead of failing.
        Scan::Clear(..) if !has_succeeded => Scan::Ended(Cause::Deadline),
        scan => scan,
    })
}

/// Runs in the child. Returns true if no process is left.
fn scan(dir: &AttemptDir, mark: &str, guard: Pid) -> bool {
    if set_parent_process_death_signal(Some(Signal::KILL)).is_err() || getppid() != Some(guard) {
        return false;
    }
    let mut noted = None;
    let killed = kill_of_job(mark, TAKE_OVER_WITHIN, |obstacle| {
        if noted.replace(obstacle) != Some(obstacle) {
            let _ = dir.note_wait(&obstacle.to_string());
        }
    });
    killed.inspect_err(|obstacle| eprintln!("guard: failed to start the attempt: {obstacle}")).is_ok()
}
