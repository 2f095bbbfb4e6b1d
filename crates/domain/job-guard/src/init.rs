//! Runs init, the process between the job guard and the program. Init is PID 1 of a new namespace where the kernel
//! allows that, and otherwise a subreaper, so that no descendant of the program can leave its process tree.

use std::fs;
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::io::Errno;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{
    Pid, Resource, Rlimit, Signal, WaitOptions, getpid, getppid, getrlimit, kill_process,
    set_parent_process_death_signal, setrlimit, wait, waitpid,
};
use serde::{Deserialize, Serialize};

use super::cgroup::{Group, Limited};
use super::isolation::{Outside, receive_report, send_report};
use super::sandbox::{Plan, SANDBOX_ENV};
use super::spec::{ISOLATION_ENV, Isolation, Limits, SOFT_OPEN_FILES_ENV, Spec};
use super::sys::{self, Forked};
use super::{extras, tree};

/// Init's ends of the pipes.
pub(crate) struct Ends {
    pub stdout: OwnedFd,
    pub stderr: OwnedFd,
    pub report: OwnedFd,
    pub alive: OwnedFd,
}

/// Init's report to the guard, sent as one line of JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum InitReport {
    /// The program could not be started, and why.
    NotStarted(String),
    /// The program ended, with this raw wait status.
    Ended(i32),
    /// Init was killed before the program ended.
    Killed,
}

impl InitReport {
    pub(super) fn read(from: OwnedFd) -> Self {
        let mut line = String::new();
        // Init has exited, so this read reaches the end of the pipe without blocking.
        let _ = fs::File::from(from).read_to_string(&mut line);
        serde_json::from_str(&line).unwrap_or(Self::Killed)
    }
}

/// An init process that has finished its setup.
pub(crate) struct Started {
    pub pid: Pid,
    pub isolation: Isolation,
    /// The limits that its control groups enforce.
    pub limited: Limited,
    /// Why each stronger isolation failed.
    pub failed: Vec<String>,
}

/// Starts init with the isolation that the node requires, or else with the strongest one that works.
pub(super) fn start(
    spec: &Spec,
    sandbox: Option<&Plan>,
    ends: &Ends,
    group: &Group,
) -> Result<Started, String> {
    let required = std::env::var(ISOLATION_ENV).ok();
    let is_allowed = |isolation: &Isolation| match &required {
        Some(name) => isolation.as_str() == name,
        None => *isolation >= spec.isolation,
    };
    // Before the fork, so that init misses no signal.
    sys::block_term_and_child(true).map_err(|e| e.to_string())?;
    let mut failed = Vec::new();
    for isolation in Isolation::ALL.into_iter().filter(is_allowed) {
        if sandbox.is_some_and(|sandbox| !sandbox.fits(isolation)) {
            continue;
        }
        match start_with(isolation, spec, sandbox, ends, group) {
            Ok((pid, limited)) => {
                sys::block_term_and_child(false).map_err(|e| e.to_string())?;
                return Ok(Started { pid, isolation, limited, failed });
            }
            Err(reason) => failed.push(format!("{}: {reason}", isolation.as_str())),
        }
    }
    if failed.is_empty() {
        failed.push("this setting rules out the sandbox".to_owned());
    }
    let setting = required.as_deref().unwrap_or("auto");
    Err(format!("failed to isolate the job (engine.process.isolation = {setting}): {}", failed.join("; ")))
}

/// Tries one isolation. After an error its init is gone, and has not started the program.
fn start_with(
    isolation: Isolation,
    spec: &Spec,
    sandbox: Option<&Plan>,
    ends: &Ends,
    group: &Group,
) -> Result<(Pid, Limited), String> {
    let outside = Outside::of_this_process();
    let pipe = || pipe_with(PipeFlags::CLOEXEC).map_err(|e| format!("failed to create a pipe: {e}"));
    let ((from_init, to_guard), (from_guard, to_init)) = (pipe()?, pipe()?);
    let cgroup_fd = group.door();
    let fork = |cgroup_fd: Option<&OwnedFd>| {
        // SAFETY: the caller has checked that this process has a single thread.
        let forked = unsafe { sys::fork_into(isolation.clone_flags(), cgroup_fd.map(AsFd::as_fd)) };
        forked.map(|side| (side, cgroup_fd.is_some()))
    };
    // Older kernels and some seccomp filters cannot clone into a control group: then init joins it by itself.
    let forked =
        if cgroup_fd.is_some() { fork(cgroup_fd.as_ref()).or_else(|_| fork(None)) } else { fork(None) };
    match forked.map_err(|e| format!("failed to clone: {e}"))? {
        (Forked::Child, is_inside) => {
            drop((from_init, to_init));
            // The guard's stdout has the attempt's deadline, which the job must not be able to reach through init.
            if sys::replace_stdout(ends.stdout.as_fd()).is_err() {
                sys::exit_now(1);
            }
            // A host that runs out of memory then kills a job before a node or a replica. Without /proc, sizes decide.
            let _ = std::fs::write("/proc/self/oom_score_adj", tree::OOM_SCORE);
            // If it cannot join the groups, the guard and the rlimits enforce the limits.
            let setup = prepare(ends, isolation, outside).map(|()| group.join(is_inside).unwrap_or_default());
            // Last, because it takes the host's file system away.
            let setup = setup.and_then(|limited| {
                sandbox.map_or(Ok(()), |sandbox| sandbox.enter(spec, [&ends.stdout, &ends.stderr]))?;
                Ok(limited)
            });
            // The guard may have timed out and chosen another isolation: only its confirmation starts the program.
            let is_confirmed =
                send_report(&to_guard, &setup).is_ok() && rustix::io::read(&from_guard, &mut [0]) == Ok(1);
            match setup {
                Ok(limited) if is_confirmed => init(spec, sandbox, ends, isolation, limited),
                _ => sys::exit_now(1),
            }
        }
        (Forked::Parent(pid), _) => {
            drop((to_guard, from_guard));
            let setup = receive_report(&from_init).and_then(|limited| {
                rustix::io::write(&to_init, &[1]).map_err(|e| format!("init died after its setup: {e}"))?;
                Ok((pid, limited))
            });
            if setup.is_err() {
                let _ = kill_process(pid, Signal::KILL);
                let _ = waitpid(Some(pid), WaitOptions::empty());
            }
            setup
        }
    }
}

/// Runs the program and reports its end. Never returns, because the stack above belongs to the guard.
fn init(spec: &Spec, sandbox: Option<&Plan>, ends: &Ends, isolation: Isolation, limited: Limited) -> ! {
    let mut is_terminating = false;
    let status = match sandbox {
        Some(sandbox) if sandbox.is_probe => sandbox.probe(spec).map(|()| 0),
        _ => spawn(spec, sandbox, ends, limited)
            .map(|child| wait_for_program(&child, isolation, &mut is_terminating)),
    };
    let report = status.map_or_else(InitReport::NotStarted, InitReport::Ended);
    let line = serde_json::to_vec(&report).unwrap_or_default();
    let _ = rustix::io::write(&ends.report, &line);
    // The other processes get the rest of the grace period. The guard kills them at its end.
    while is_terminating && matches!(wait(WaitOptions::empty()), Ok(_) | Err(Errno::INTR)) {}
    if isolation == Isolation::Subreaper {
        kill_descendants();
    }
    sys::exit_now(0);
}

fn prepare(ends: &Ends, isolation: Isolation, outside: Outside) -> Result<(), String> {
    set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(|e| format!("failed to set the parent-death signal: {e}"))?;
    // From here on, init dies with the guard. If the guard died earlier, the other end of this pipe is closed.
    if sys::is_hung_up(ends.alive.as_fd()) {
        sys::exit_now(1);
    }
    sys::accept_term().map_err(|e| format!("failed to reset signals: {e}"))?;
    isolation.enter(outside)
}

fn spawn(spec: &Spec, sandbox: Option<&Plan>, ends: &Ends, limited: Limited) -> Result<Child, String> {
    let copy = |fd: &OwnedFd| fd.try_clone().map(Stdio::from).map_err(|e| e.to_string());
    let mut command = Command::new(&spec.program);
    command.args(&spec.args).current_dir(&spec.current_dir);
    command.env_remove(SOFT_OPEN_FILES_ENV).env_remove(ISOLATION_ENV).env_remove(SANDBOX_ENV);
    command.env_remove(extras::ALLOCATOR.0).envs(&spec.env);
    extras::pass_on(&mut command);
    command.stdin(Stdio::null()).stdout(copy(&ends.stdout)?).stderr(copy(&ends.stderr)?);
    let (parent, limits) = (getpid(), spec.limits.not_enforced_by(limited));
    let soft_open_files = std::env::var(SOFT_OPEN_FILES_ENV).ok().and_then(|limit| limit.parse().ok());
    let open_files =
        soft_open_files.map(|soft| Rlimit { current: Some(soft), ..getrlimit(Resource::Nofile) });
    let restriction = sandbox.map(Plan::restriction).transpose()?;
    if let Some(sandbox) = sandbox {
        sandbox.serve_replaced_files();
    }
    // SAFETY: between fork and exec only plain system calls are made, and no memory is allocated.
    unsafe {
        command.pre_exec(move || {
            if let Some(open_files) = open_files {
                setrlimit(Resource::Nofile, open_files)?;
            }
            set_limits(limits)?;
            // After the limits, which may need privileges, and before the parent-death signal, which it clears.
            if let Some(restriction) = &restriction {
                restriction.apply().map_err(|(_, error)| error)?;
            }
            set_parent_process_death_signal(Some(Signal::KILL))?;
            if getppid() != Some(parent) {
                return Err(io::Error::from(io::ErrorKind::BrokenPipe));
            }
            sys::reset_signals()
        });
    }
    command.spawn().map_err(|e| format!("cannot start `{}`: {e}", spec.program))
}

fn set_limits(limits: Limits) -> io::Result<()> {
    let all = [(Resource::Nproc, limits.processes), (Resource::Nofile, limits.open_files)];
    for (resource, limit) in all {
        if limit.is_some() {
            setrlimit(resource, Rlimit { current: limit, maximum: limit })?;
        }
    }
    Ok(())
}

/// Reaps children and forwards SIGTERM to all descendants until the program exits. Returns its raw wait status.
fn wait_for_program(child: &Child, isolation: Isolation, is_terminating: &mut bool) -> i32 {
    let program = Pid::from_raw(child.id() as i32);
    loop {
        match sys::next_signal() {
            libc::SIGTERM => {
                *is_terminating = true;
                if isolation == Isolation::Subreaper {
                    for pid in tree::descendants(getpid()) {
                        let _ = kill_process(pid, Signal::TERM);
                    }
                } else {
                    sys::terminate_namespace();
                }
            }
            libc::SIGCHLD => {
                // One SIGCHLD can stand for several children.
                while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
                    if Some(pid) == program {
                        return status.as_raw();
                    }
                }
            }
            _ => {}
        }
    }
}

/// Kills the program's remaining descendants. With a PID namespace, the kernel does that.
fn kill_descendants() {
    if tree::reap_last_child() {
        return;
    }
    loop {
        for pid in tree::descendants(getpid()) {
            let _ = kill_process(pid, Signal::KILL);
        }
        if wait(WaitOptions::empty()).is_err() {
            return;
        }
    }
}

/// Splits a raw wait status into the exit code and the signal.
pub(crate) fn code_and_signal(raw: i32) -> (Option<i32>, Option<i32>) {
    let status = ExitStatus::from_raw(raw);
    (status.code(), status.signal())
}
