//! Implements the job guard: a small process between a node and one attempt of a job. It ensures that no
//! process of the attempt outlives the node's lease.
//!
//! ```text
//! node --stdin pipe--> guard --clone--> init --fork+exec--> the program --> whatever it starts
//!                                   (records)        (PID 1 of a namespace, or a subreaper)
//! ```
//!
//! * The guard has a deadline on CLOCK_BOOTTIME. It gets the first one on its command line, and a later one over the
//!   pipe after each acknowledged keep-alive. It kills the attempt at the deadline, or as soon as the pipe closes,
//!   which happens however the parent dies.
//! * If the guard cannot act, the kernel kills it at the deadline, and with it the attempt (`deadline`).
//! * If the pipe is a FIFO that the node has named, the guard holds it open itself once the program runs. It then outlives
//!   its parent until the deadline, and the node's next process can reattach.
//! * The guard kills *init*. With a PID namespace, the kernel then kills every process in it before `wait` returns.
//!   Without one, init and the guard are subreapers, so no process can leave the tree, and the guard kills until it has
//!   no child left.
//! * If the guard itself is killed, init dies by its parent-death signal and takes the namespace with it. Without a
//!   namespace, the program dies by its own parent-death signal. Its descendants are found by a marker in their
//!   environment: at once by the node, or else when the node starts again.
//! * Before a later attempt starts, the processes that earlier attempts left on this host are found by the job's marker
//!   and killed (`earlier_attempts`).
//! * The guard holds a lock (flock) on the attempt's directory, and durably records how the attempt ended. It exits
//!   once it has also stored all output.
//!
//! The guard has no async runtime, and sleeps between events. It is single-threaded until init exists. Then other threads
//! write to the disk, which may block them, and one samples the memory if no control group limits it.
//!
//! Items that are hidden in this documentation serve the crate `jobmaster`, and are not offered to other programs.

#[cfg(not(target_os = "linux"))]
compile_error!("Metastore needs Linux: on macOS or Windows, build and run it in a virtual machine");

mod capture;
pub mod cgroup;
pub mod control;
pub mod copies;
mod deadline;
mod earlier_attempts;
mod events;
pub mod extras;
mod init;
mod isolation;
pub mod logs;
mod memory;
pub mod remove;
pub mod sandbox;
pub mod spec;
mod sys;
pub mod tree;

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use capture::Capture;
use cgroup::Group;
use control::{Boottime, CONTROL_ENV, Order};
use deadline::Deadline;
pub use deadline::due_before;
use earlier_attempts::Scan;
use events::{Event, Events, Orders};
use init::InitReport;
use memory::MemoryWatch;
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use spec::{AttemptDir, Cause, ExitRecord, Spec, Usage};
use tree::JOB_MARK;

/// How long to keep killing leftover processes before giving up.
pub const TAKE_OVER_WITHIN: Duration = Duration::from_secs(20);
/// Pause between two rounds of killing.
const KILL_PAUSE: Duration = Duration::from_millis(5);

/// Removes from the pending output what can be written, and returns it with secrets masked. The flag marks the stream's end.
pub type Mask = Box<dyn Fn(&mut Vec<u8>, bool) -> Vec<u8> + Send + Sync>;
/// Creates the mask that [`extras::Extras::hidden`] describes.
pub type NewMask = fn(&str) -> Mask;

/// Runs `guard ATTEMPT_DIR DEADLINE_NS`. `args` excludes the program name. The process must be single-threaded.
pub fn main(args: impl IntoIterator<Item = OsString>, new_mask: NewMask) -> ExitCode {
    let args: Vec<_> = args.into_iter().collect();
    let deadline = args.get(1).and_then(|ns| ns.to_str()?.parse().ok()).map(Boottime::from_ns);
    let (2, Some(deadline)) = (args.len(), deadline) else {
        eprintln!("usage: guard ATTEMPT_DIR DEADLINE_NS (internal command: a node starts the guard)");
        return ExitCode::from(2);
    };
    match guard(PathBuf::from(&args[0]), deadline, new_mask) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("guard: {reason}");
            ExitCode::FAILURE
        }
    }
}

fn guard(dir: PathBuf, deadline: Boottime, new_mask: NewMask) -> Result<(), String> {
    let dir = AttemptDir::at(dir);
    // Lock first: the holder of the lock owns the attempt.
    let lock = dir.lock().map_err(|e| format!("{}: {e}", dir.path().display()))?;
    let spec = dir.read_spec()?;
    detach().map_err(|e| format!("cannot detach: {e}"))?;
    // A read from the FIFO would otherwise update its access time, and wait for the journal of its file system.
    let _ = fcntl_setfl(io::stdin(), OFlags::NOATIME);
    let cleared = clear_host(&dir, &spec, deadline);
    let started_at = Boottime::now();
    let record = |cause, report: &InitReport| ExitRecord::new(&spec, cause, report, started_at);
    let (mut usage, mut output) = (Usage::default(), None);
    let end = match cleared {
        Err(reason) => record(Cause::NotStarted, &InitReport::NotStarted(reason)),
        Ok(Scan::Ended(cause)) => record(cause, &InitReport::Killed),
        Ok(Scan::Clear(deadline, _)) if is_due(deadline) => {
            eprintln!("guard: the lease deadline passed before the attempt started");
            record(Cause::Deadline, &InitReport::Killed)
        }
        // The parent may have died before this guard took the lock, and its lease may be released already.
        Ok(Scan::Clear(..)) if sys::is_hung_up(io::stdin().as_fd()) => {
            record(Cause::ParentGone, &InitReport::Killed)
        }
        Ok(Scan::Clear(deadline, orders)) => match start(&dir, &spec, deadline, orders, new_mask) {
            Ok((running, capture)) => {
                output = Some(capture);
                let (cause, report, used) = running.supervise(&dir);
                usage = used;
                record(cause, &report)
            }
            Err(reason) => record(Cause::NotStarted, &InitReport::NotStarted(reason)),
        },
    };
    let _ = remove::remove_tree(&dir.launch_dir());
    let written = dir.write_exit(&end, usage);
    // These can take long, so they follow the record: without it, the job of a guard that is killed meanwhile would run again.
    if let Some(output) = output {
        output.finish();
    }
    dir.remove_temporary_files();
    remove_control_pipe();
    written.map_err(|e| format!("failed to write the attempt's exit record: {e}"))?;
    drop(lock);
    Ok(())
}

/// Opens the control pipe for writing, so that it does not close when the parent dies.
fn hold_control_pipe() -> Option<File> {
    // Its path is on a disk, which may hang.
    std::env::var_os(CONTROL_ENV).and_then(|_| File::options().write(true).open("/proc/self/fd/0").ok())
}

fn remove_control_pipe() {
    let _ = std::env::var_os(CONTROL_ENV).map(std::fs::remove_file);
}

/// Checks that the guard can fork, and kills what earlier attempts have left. A first attempt needs no scan.
fn clear_host(dir: &AttemptDir, spec: &Spec, deadline: Boottime) -> Result<Scan, String> {
    if !is_single_threaded() {
        return Err("the guard has more than one thread before it forks: is _RJEM_MALLOC_CONF set?".into());
    }
    match spec.env.get(JOB_MARK) {
        Some(mark) if spec.attempt > 1 && !is_due(deadline) => earlier_attempts::kill(dir, mark, deadline),
        Some(_) | None => Ok(Scan::Clear(deadline, Orders::default())),
    }
}

fn is_due(deadline: Boottime) -> bool {
    due_before(deadline) <= Boottime::now()
}

/// Starts a new session, because a terminal's signals are meant for the parent, which then closes the pipe. Only the
/// pipe, the deadline and SIGKILL stop a guard.
fn detach() -> io::Result<()> {
    // Fails only if this process is already a process group leader.
    let _ = rustix::process::setsid();
    sys::ignore_ordinary_signals()?;
    rustix::process::set_child_subreaper(Some(rustix::process::getpid())).map_err(io::Error::from)
}

/// The guard's handles on a running attempt.
struct Running {
    init: Pid,
    /// The control groups of init and its descendants.
    group: Group,
    /// The pipe on which init reports the program's failed start or its exit.
    report: OwnedFd,
    /// Closes when the guard dies. Init checks it, in case that happened before it set its parent-death signal.
    _alive: OwnedFd,
    events: Events,
    deadline: Deadline,
    memory: MemoryWatch,
}

/// Returns true if this process has a single thread. Init inherits only the forking thread, so a lock that another
/// thread held at that moment, such as the allocator's, would never be released in it.
fn is_single_threaded() -> bool {
    std::fs::read_dir("/proc/self/task").map_or(true, |threads| threads.count() == 1)
}

fn start(
    dir: &AttemptDir,
    spec: &Spec,
    deadline: Boottime,
    orders: Orders,
    new_mask: NewMask,
) -> Result<(Running, Capture), String> {
    let sandbox = std::env::var_os(sandbox::SANDBOX_ENV).map(|_| dir.read_sandbox()).transpose()?;
    let pipe = || {
        rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)
            .map_err(|e| format!("failed to create a pipe: {e}"))
    };
    let (out, err, report, alive, running) = (pipe()?, pipe()?, pipe()?, pipe()?, pipe()?);
    let ends = init::Ends { stdout: out.1, stderr: err.1, report: report.1, alive: alive.0 };
    let name = format!("{}-{}-{}", spec.job, spec.attempt, spec.epoch);
    let group = Group::with_cpus(&name, spec.limits, extras::cpu_millis());
    let deadline =
        Deadline::arm(deadline).map_err(|e| format!("failed to create the deadline's timers: {e}"))?;
    let init::Started { pid: init, isolation, limited, failed } =
        init::start(spec, sandbox.as_ref(), &ends, &group)?;
    // Close the guard's copies of init's ends, or it would never see end of file.
    drop(ends);
    let memory = MemoryWatch::default();
    let watched =
        spec.limits.not_enforced_by(limited).memory_bytes.map_or(Ok(()), |limit| memory.start(init, limit));
    let events = watched.and_then(|()| Events::new(init, orders)).map_err(|e| {
        kill_all(init, &group);
        format!("failed to watch the program: {e}")
    })?;
    let noted = dir.clone();
    // Not in the main thread, which must not wait for the disk.
    let note = move || drop(noted.note_guard(isolation, &failed));
    let output = Capture::start(dir, spec.stream_limit_bytes, [out.0, err.0], running, new_mask, note);
    Ok((Running { init, group, report: report.0, _alive: alive.1, events, deadline, memory }, output))
}

impl Running {
    /// Waits until the attempt exits or must be killed, then kills all of its processes.
    fn supervise(mut self, dir: &AttemptDir) -> (Cause, InitReport, Usage) {
        let (mut ordered_to_stop, mut held_pipe) = (false, hold_control_pipe());
        let cause = loop {
            match self.events.next(&self.deadline) {
                Event::Ordered(Order::Deadline(next)) => {
                    if self.deadline.set(next).is_err() {
                        break Cause::Deadline;
                    }
                    if let Some(limit) = self.group.restore_limits() {
                        let _ = self.memory.start(self.init, limit);
                    }
                }
                Event::Ordered(Order::Terminate) => {
                    ordered_to_stop = true;
                    // No node may reattach to a program that is stopping.
                    drop(held_pipe.take());
                    let _ = std::thread::Builder::new().spawn(remove_control_pipe);
                    let _ = kill_process(self.init, Signal::TERM);
                }
                Event::Ordered(Order::Kill) => break Cause::Cancelled,
                Event::DeadlineReached => break Cause::Deadline,
                Event::ParentGone => break Cause::ParentGone,
                Event::ChildExited if ordered_to_stop => break Cause::Cancelled,
                Event::ChildExited => break Cause::Exited,
            }
        };
        let _ = kill_process(self.init, Signal::KILL);
        drop(self.deadline);
        kill_all(self.init, &self.group);
        if self.memory.has_killed() || self.group.had_oom_kill() {
            let _ = dir.note_exceeded_memory();
        }
        let report = InitReport::read(self.report);
        let mut usage = self.group.usage();
        // Init reaps the program. If it was killed first, the kernel has not added the program's figures to its own.
        let reaped = sys::usage_of_children().filter(|_| report != InitReport::Killed);
        let measured = reaped.map(|(bytes, _)| bytes).max(self.memory.peak());
        usage.peak_memory_bytes = usage.peak_memory_bytes.or(measured);
        usage.cpu_time_ms = usage.cpu_time_ms.or(reaped.map(|(_, millis)| millis));
        (cause, report, usage)
    }
}

/// Kills until no descendant is left. If the kernel cannot kill a process, the guard stays here and keeps the lock.
fn kill_all(init: Pid, group: &Group) {
    let _ = kill_process(init, Signal::KILL);
    group.kill();
    if tree::reap_last_child() {
        return;
    }
    loop {
        for pid in tree::descendants(rustix::process::getpid()) {
            let _ = kill_process(pid, Signal::KILL);
        }
        match wait(WaitOptions::NOHANG) {
            Err(rustix::io::Errno::CHILD) => return,
            Ok(Some(_)) | Err(rustix::io::Errno::INTR) => {}
            Ok(None) | Err(_) => std::thread::sleep(KILL_PAUSE),
        }
    }
}
