//! Enforces an attempt's deadline with three timers of the kernel.
//!
//! | when | timer | effect |
//! |---|---|---|
//! | [`LEAD`] before the deadline | a timerfd | wakes the guard, which kills the attempt and records why |
//! | at the same time | sends SIGCONT | lets a guard that was stopped do the same |
//! | at the deadline | sends SIGKILL | kills a guard that has not acted; init dies by its parent-death signal |
//!
//! Init cannot own the last timer, because the init of a PID namespace ignores a SIGKILL from its own timers. The kernel
//! sends the parent-death signal when the guard's *main thread* exits, even if a disk blocks its other threads. So the main
//! thread must not access a disk while the program runs.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

use crate::control::Boottime;
use crate::sys::SignalTimer;

/// The time that the guard has to kill the attempt itself.
const LEAD: Duration = Duration::from_millis(200);

/// The armed timers. Dropping this disarms them, so do that only after init has been sent SIGKILL.
pub(crate) struct Deadline {
    due: Boottime,
    wake: OwnedFd,
    resume: SignalTimer,
    kill: SignalTimer,
}

impl Deadline {
    /// Arms the timers. A child does not inherit those that send a signal.
    pub(crate) fn arm(deadline: Boottime) -> io::Result<Self> {
        let mut timers = Self {
            due: deadline,
            wake: timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?,
            resume: SignalTimer::new(libc::SIGCONT)?,
            kill: SignalTimer::new(libc::SIGKILL)?,
        };
        timers.set(deadline)?;
        Ok(timers)
    }

    /// Replaces the deadline.
    pub(crate) fn set(&mut self, deadline: Boottime) -> io::Result<()> {
        self.due = due_before(deadline);
        let due = Duration::from_nanos(self.due.as_ns());
        // The time 0 would disarm a timer.
        self.kill.set(Duration::from_nanos(deadline.as_ns().max(1)))?;
        self.resume.set(due)?;
        let it_value = Timespec { tv_sec: due.as_secs() as i64, tv_nsec: due.subsec_nanos().into() };
        let value = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.wake, TimerfdTimerFlags::ABSTIME, &value)?;
        Ok(())
    }

    /// True once the guard must kill the attempt.
    pub(crate) fn is_due(&self) -> bool {
        self.due.left().is_zero()
    }
}

impl AsFd for Deadline {
    /// The descriptor becomes readable when the deadline is due.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.wake.as_fd()
    }
}

/// Returns the time at which the guard acts on a deadline.
pub fn due_before(deadline: Boottime) -> Boottime {
    Boottime::from_ns(deadline.as_ns().saturating_sub(LEAD.as_nanos() as u64))
}
