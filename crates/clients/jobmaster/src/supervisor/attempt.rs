//! Starts the job guard of one attempt and waits for its exit.

use std::fmt;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;

use client_runtime::blocking::blocking;
use job_guard::TAKE_OVER_WITHIN;
use job_guard::control::{Boottime, CONTROL_ENV, Order};
use job_guard::extras::{Extras, Secrets};
use job_guard::remove::remove_tree;
use job_guard::sandbox::SANDBOX_ENV;
use job_guard::spec::{AttemptDir, ExitRecord, ISOLATION_ENV, SOFT_OPEN_FILES_ENV, Spec};
use job_guard::tree::kill_marked;
use kv_types::Revision;
use records::JobId;
use records::record::{Job, Usage};
use rest_types::RunningJob;
use rustix::pipe::{PipeFlags, pipe_with};
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};

use crate::config::NodeOptions;
use crate::config::limits::ATTEMPTS_KEPT;
use crate::sandbox::inherited_variables;
use crate::supervisor::handover::{ControlPath, Handover, HandoverFile, Survivor};
use crate::supervisor::orphans;
use crate::supervisor::orphans::kill_adopted;
use crate::supervisor::pipes::{AttemptName, GuardPipe, GuardPipes, PermitHandle, RightToRun};
use crate::supervisor::shipping;
use crate::supervisor::work_dir::attempts_of;

/// How often the exit of a guard is checked if the runtime cannot watch it.
const EXIT_POLL: std::time::Duration = std::time::Duration::from_millis(100);

/// A running attempt. Dropping it closes the control pipe, which makes the guard kill the attempt.
pub(crate) struct Attempt {
    dir: AttemptDir,
    guard: Guard,
    pipe: GuardPipe,
    /// The name of the control pipe, if the node's next process can reattach.
    control: Option<ControlPath>,
    /// The values that a later JobMaster needs, and can no longer read from the store.
    secrets: Secrets,
    /// What it has used, once it has exited.
    pub(crate) usage: Usage,
}

enum Guard {
    Child(Child),
    /// The pidfd of a guard that an earlier process has started.
    Reattached(OwnedFd),
}

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attempt").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Attempt {
    /// Prepares the attempt's directory, deletes the oldest attempts and starts the job guard.
    pub(crate) fn start(
        options: &NodeOptions,
        pipes: &GuardPipes,
        dir: AttemptDir,
        spec: &Spec,
        right: RightToRun,
    ) -> io::Result<Self> {
        Self::start_with(options, pipes, dir, spec, &Extras::default(), right, None)
    }

    /// Like [`Self::start`], with a CPU limit and secrets. With `handover`, the attempt can outlive this process.
    pub(crate) fn start_with(
        options: &NodeOptions,
        pipes: &GuardPipes,
        dir: AttemptDir,
        spec: &Spec,
        extras: &Extras,
        right: RightToRun,
        handover: Option<Handover>,
    ) -> io::Result<Self> {
        if let Some(job_dir) = dir.path().parent() {
            drop_old_attempts(job_dir, spec.attempt);
        }
        dir.prepare(spec)?;
        let permit = (right == RightToRun::Leased).then(|| pipes.new_permit());
        let deadline = permit.as_ref().map_or(Boottime::NEVER, |it| Boottime::from_ms(it.deadline_ms()));
        let work_dir = dir.path().ancestors().nth(3).filter(|_| !options.config.reattach_timeout.is_zero());
        let named = work_dir.zip(handover.as_ref()).and_then(|(work_dir, handover)| {
            let control = ControlPath::of(work_dir, spec);
            let created = HandoverFile::create(handover, permit.as_ref()).and_then(|file| Ok((file, control.create()?)));
            let warn = |error: &io::Error| {
                tracing::warn!(%error, "failed to create a named control pipe; the attempt will end with this process");
            };
            created.inspect_err(warn).ok().map(|(file, ends)| (Some(control), Some(file), ends))
        });
        let (control, file, (read, write)) = match named {
            Some(named) => named,
            None => (None, None, pipe_with(PipeFlags::CLOEXEC)?),
        };
        // Only the node's end is non-blocking: a command must never block the thread that renews the lease.
        rustix::io::ioctl_fionbio(&write, true)?;
        let mut command = match options.guard.split_first() {
            Some((program, args)) => {
                let mut command = Command::new(program);
                command.args(args);
                command
            }
            // The running program itself, even if its file was replaced meanwhile.
            None => {
                let mut command = Command::new("/proc/self/exe");
                command.arg("guard");
                command
            }
        };
        command.arg(dir.path()).arg(deadline.as_ns().to_string());
        if options.sandbox.level.is_some() {
            // The guard itself gets the clean environment, because init is a copy of it.
            command.env_clear().envs(inherited_variables(options)).env(SANDBOX_ENV, "1");
        }
        if let Some(limit) = connections::inherited_descriptor_limit() {
            command.env(SOFT_OPEN_FILES_ENV, limit.to_string());
        }
        match options.required_isolation().map_err(io::Error::other)? {
            Some(isolation) => command.env(ISOLATION_ENV, isolation.as_str()),
            None => command.env_remove(ISOLATION_ENV),
        };
        // The URLs may hold the node's password for Flink, which a job must not inherit.
        command.env_remove(format!("{}ENGINE_FLINK_REST", server_runtime::boot::ENV_PREFIX));
        match &control {
            Some(control) => command.env(CONTROL_ENV, control.path()),
            None => command.env_remove(CONTROL_ENV),
        };
        let stdout =
            file.as_ref().map(HandoverFile::share).transpose()?.map_or_else(Stdio::null, Stdio::from);
        command.envs(extras.variables()).stdin(Stdio::from(read)).stdout(stdout);
        let guard =
            orphans::spawn(&mut command).inspect_err(|_| control.iter().for_each(ControlPath::remove))?;
        let (pipe, secrets) =
            (pipes.attach(write, file, permit), handover.map(|it| it.secrets).unwrap_or_default());
        Ok(Self { dir, guard: Guard::Child(guard), pipe, control, secrets, usage: Usage::default() })
    }

    /// Continues with a guard of an earlier process.
    pub(crate) fn reattach(pipes: &GuardPipes, survivor: Survivor) -> Self {
        let Survivor { guard, handover, permit, file, pipe, pidfd, .. } = survivor;
        Self {
            dir: guard.dir,
            guard: Guard::Reattached(pidfd),
            pipe: pipes.attach(pipe, Some(file), permit),
            control: Some(guard.control),
            secrets: handover.secrets,
            usage: Usage::default(),
        }
    }

    /// Lets an admin see and kill the attempt with this number during an outage of the store.
    pub(crate) fn list(&self, id: &JobId, job: &Job, number: u32) {
        let (deployment, id, process) = shipping::labels(id, job);
        let row = RunningJob::new(id, deployment.unwrap_or_else(|| job.trigger.to_string()), process, number);
        self.pipe.list(AttemptName { dir: self.dir.clone(), row });
    }

    pub(crate) fn is_reattachable(&self) -> bool {
        self.pipe.is_reattachable()
    }

    pub(crate) fn permit(&self) -> PermitHandle {
        self.pipe.permit()
    }

    pub(crate) fn secrets(&self) -> Option<&Secrets> {
        Some(&self.secrets).filter(|secrets| !secrets.is_empty())
    }

    /// Returns the attempt's directory.
    pub(crate) fn dir(&self) -> &AttemptDir {
        &self.dir
    }

    /// Sends a command to the guard, without blocking.
    pub(crate) fn tell(&self, order: Order) {
        self.pipe.tell(order);
    }

    /// Waits until the attempt has no live processes, and returns the guard's exit record if it wrote one. May be
    /// called repeatedly.
    pub(crate) async fn exited(&mut self) -> Option<ExitRecord> {
        let waited = match &mut self.guard {
            Guard::Child(child) => orphans::wait(child).await,
            Guard::Reattached(pidfd) => until_readable(pidfd).await,
        };
        if let Err(error) = waited {
            tracing::warn!(%error, "failed to wait for a job guard");
            while self.dir.running_guard().is_some() {
                tokio::time::sleep(EXIT_POLL).await;
            }
        }
        match self.dir.read_end() {
            Ok(Some((exit, usage))) => {
                self.usage = to_record(usage);
                return Some(exit);
            }
            Ok(None) => tracing::warn!(attempt = %self.dir.path().display(), "the job guard was killed"),
            Err(error) => tracing::warn!(error, "failed to read the exit record of an attempt"),
        }
        // Kill the processes that survived the guard. The attempt has not ended while any of them is alive.
        let mark = self.dir.mark();
        let kill = move || {
            if !kill_adopted(TAKE_OVER_WITHIN) {
                return Err("an adopted process has not exited".to_owned());
            }
            kill_marked(&mark, &[], TAKE_OVER_WITHIN).map_err(|obstacle| obstacle.to_string())
        };
        while let Err(reason) = blocking(kill.clone()).await {
            tracing::error!(
                attempt = %self.dir.path().display(),
                reason,
                "failed to kill a process of an ended attempt; retrying"
            );
        }
        self.control.iter().for_each(ControlPath::remove);
        let dir = self.dir.clone();
        blocking(move || dir.remove_launch_files()).await;
        None
    }
}

/// Converts what a guard has measured to the form in a job's record.
pub(crate) fn to_record(measured: job_guard::spec::Usage) -> Usage {
    Usage { peak_memory_bytes: measured.peak_memory_bytes, cpu_time_ms: measured.cpu_time_ms }
}

/// A pidfd becomes readable when its process exits. Nothing is read, so it can stand in for a pipe.
async fn until_readable(fd: &OwnedFd) -> io::Result<()> {
    Receiver::from_owned_fd_unchecked(fd.try_clone()?)?.readable().await
}

/// Deletes a job's oldest attempts, so that `ATTEMPTS_KEPT` remain, including the next one.
pub(crate) fn drop_old_attempts(job_dir: &Path, next: u32) {
    let old = attempts_of(job_dir).into_iter().filter(|(number, _)| *number < next);
    let old: Vec<_> = old.collect();
    for (_, dir) in old.iter().rev().skip(ATTEMPTS_KEPT - 1) {
        if let Err(error) = shipping::remove(dir).and_then(|()| remove_tree(dir.path())) {
            tracing::warn!(%error, attempt = %dir.path().display(), "failed to delete the directory of an old attempt");
        }
    }
}

/// Deletes an attempt of another epoch that has ended in this directory, so that its exit record is not taken for that of the next
/// one. A job's files can outlast its record, and its id may then be used again.
pub(crate) fn drop_stale_attempt(dir: &AttemptDir, epoch: Revision) {
    let has_ended = matches!(dir.read_exit(), Ok(Some(_))) && dir.running_guard().is_none();
    if has_ended
        && dir.read_spec().is_ok_and(|spec| spec.epoch != epoch)
        && let Err(error) = shipping::remove(dir).and_then(|()| remove_tree(dir.path()))
    {
        tracing::warn!(%error, attempt = %dir.path().display(), "failed to delete the directory of an earlier job");
    }
}
