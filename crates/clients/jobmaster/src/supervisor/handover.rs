//! Lets the next process of a node find the job guards that its predecessor has left running, and continue with them.
//!
//! | part | where | purpose |
//! |---|---|---|
//! | control pipe | the FIFO `<work-dir>/guards/<job>-<attempt>`, the guard's stdin | it has a reader exactly while the guard lives |
//! | handover file | a memory file, the guard's stdout | the [`Permit`] in its first page, then the [`Handover`] |
//!
//! The file ends with the guard, so it can hold secrets, and nothing of it is left after a reboot. Guards are older than
//! their node after an upgrade: a change of either part needs a new [`PROTOCOL`]. The order to kill never changes.
//! `testdata/` has the bytes of each release. This version reattaches to the guards of the previous one, and kills older ones.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use job_guard::control::{Boottime, Order};
use job_guard::extras::Secrets;
use job_guard::spec::{AttemptDir, Spec};
use records::JobId;
use records::fencing::Permit;
use records::record::Job;
use records::version::OLDEST_SUPPORTED;
use rustix::fs::{CWD, FileType, MemfdFlags, Mode, OFlags, memfd_create, mknodat, open};
use rustix::io::Errno;
use rustix::param::clock_ticks_per_second;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde::{Deserialize, Serialize};

use super::old_guards;

/// The version of the control pipe's commands and of the handover file.
const PROTOCOL: u32 = 1;
/// The kernel applies a write within one page whole or not at all, even if the writer is killed.
const PERMIT_BYTES: usize = 4096;

/// What a node knows of an attempt besides its directory. It has no `Debug`, because of the secrets.
#[derive(Serialize, Deserialize)]
pub(crate) struct Handover {
    protocol: u32,
    node: String,
    /// The job as it was when the attempt started.
    pub job: Job,
    /// The values that the node needs in order to call the job's JobManager, and to hide them in its responses.
    pub secrets: Secrets,
}

impl Handover {
    pub(crate) fn new(node: &str, job: Job, secrets: Secrets) -> Self {
        Self { protocol: PROTOCOL, node: node.to_owned(), job, secrets }
    }
}

/// An open handover file.
#[derive(Debug)]
pub(crate) struct HandoverFile(File);

impl HandoverFile {
    /// Creates the file. A kept attempt has no permit.
    pub(crate) fn create(handover: &Handover, permit: Option<&Permit>) -> io::Result<Self> {
        let file = Self(memfd_create("handover", MemfdFlags::CLOEXEC)?.into());
        file.0.write_all_at(&serde_json::to_vec(handover)?, PERMIT_BYTES as u64)?;
        file.save(&permit)?;
        Ok(file)
    }

    /// Replaces the permit.
    pub(crate) fn save(&self, permit: &impl Serialize) -> io::Result<()> {
        let mut page = serde_json::to_vec(permit)?;
        if page.len() > PERMIT_BYTES {
            return Err(io::Error::other(format!("its fences exceed {PERMIT_BYTES} bytes")));
        }
        page.resize(PERMIT_BYTES, b' ');
        self.0.write_all_at(&page, 0)
    }

    /// Returns a descriptor for the guard.
    pub(crate) fn share(&self) -> io::Result<File> {
        self.0.try_clone()
    }

    fn of_guard(pid: Pid) -> io::Result<(Self, Option<Permit>, Handover)> {
        #[derive(Deserialize)]
        struct Version {
            protocol: u32,
        }
        let path = format!("/proc/{}/fd/1", pid.as_raw_nonzero());
        let (mut file, mut bytes) = (OpenOptions::new().read(true).write(true).open(path)?, Vec::new());
        file.read_to_end(&mut bytes)?;
        let (permit, rest) = bytes.split_at_checked(PERMIT_BYTES).ok_or(io::ErrorKind::UnexpectedEof)?;
        // The parser's own message could quote a secret.
        let unreadable = |_| io::Error::other("its handover file is unreadable");
        let Version { protocol } = serde_json::from_slice(rest).map_err(unreadable)?;
        if protocol != PROTOCOL {
            return Err(io::Error::other(format!(
                "it has protocol {protocol}, and this release has {PROTOCOL}"
            )));
        }
        let permit = serde_json::from_slice(permit).map_err(unreadable)?;
        Ok((Self(file), permit, serde_json::from_slice(rest).map_err(unreadable)?))
    }
}

/// The path of an attempt's control pipe. It is outside the attempt's directory, which a sandbox may show to the job.
#[derive(Debug, Clone)]
pub(crate) struct ControlPath(PathBuf);

impl ControlPath {
    pub(crate) fn of(work_dir: &Path, spec: &Spec) -> Self {
        Self(work_dir.join("guards").join(format!("{}-{}", spec.job, spec.attempt)))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Creates the FIFO, and returns the guard's end and the node's non-blocking one.
    pub(crate) fn create(&self) -> io::Result<(OwnedFd, OwnedFd)> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(self.0.parent().unwrap_or(&self.0))?;
        self.remove();
        mknodat(CWD, &self.0, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
        let read = open(&self.0, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
        let write = self.connect()?;
        rustix::io::ioctl_fionbio(&read, false)?;
        Ok((read, write))
    }

    /// Fails with `NXIO` if no guard reads the pipe.
    fn connect(&self) -> Result<OwnedFd, Errno> {
        open(&self.0, OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())
    }

    pub(crate) fn remove(&self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// A guard of an earlier process that is still running.
#[derive(Debug)]
pub(crate) struct LiveGuard {
    pub job: JobId,
    pub dir: AttemptDir,
    pub control: ControlPath,
}

/// A live guard with everything that its next node needs.
pub(crate) struct Survivor {
    pub guard: LiveGuard,
    pub spec: Spec,
    pub handover: Handover,
    pub permit: Option<Permit>,
    pub file: HandoverFile,
    pub pipe: OwnedFd,
    pub pidfd: OwnedFd,
    /// For how long the guard has run.
    pub age: Duration,
}

/// Returns for how long a process has run. The kernel counts its start from the boot, so no wall clock is involved.
fn process_age(pid: Pid) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    // The start is field 22. The command name in parentheses is field 2, and may contain any character.
    let ticks: u64 = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()?;
    let started_ms = ticks * 1000 / clock_ticks_per_second();
    Some(Duration::from_millis(Boottime::now().as_ms().saturating_sub(started_ms)))
}

/// Lists the guards that are running. Its time does not depend on the number of ended jobs.
pub(crate) fn live_guards(work_dir: &Path) -> Vec<LiveGuard> {
    // After any other error, the guard may be alive.
    named_guards(work_dir)
        .filter(|guard| !matches!(guard.control.connect(), Err(Errno::NXIO | Errno::NOENT)))
        .collect()
}

/// Lists the guards that have a control pipe: those that are running, and those that were killed.
pub(crate) fn named_guards(work_dir: &Path) -> impl Iterator<Item = LiveGuard> {
    let entries = fs::read_dir(work_dir.join("guards")).into_iter().flatten().flatten();
    let guard = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let (job, attempt) = name.to_str()?.rsplit_once('-')?;
        let dir = AttemptDir::at(work_dir.join("jobs").join(job).join(attempt));
        Some(LiveGuard { job: job.parse().ok()?, dir, control: ControlPath(entry.path()) })
    };
    entries.filter_map(guard)
}

/// Deletes the pipes of guards that were killed. The caller must have locked the work directory.
pub(crate) fn remove_stale_pipes(work_dir: &Path) {
    for entry in fs::read_dir(work_dir.join("guards")).into_iter().flatten().flatten() {
        let control = ControlPath(entry.path());
        if control.connect().is_err_and(|error| error == Errno::NXIO) {
            control.remove();
        }
    }
}

impl LiveGuard {
    /// Orders the guard to kill its attempt, without waiting for that.
    pub(crate) fn kill(&self) {
        let _ = self.control.connect().map(|pipe| rustix::io::write(pipe, Order::Kill.line().as_bytes()));
    }

    /// Opens the guard for the node named `node`. After an error, the guard has been ordered to kill its attempt.
    pub(crate) fn open(self, node: &str) -> Option<Survivor> {
        if self.dir.running_guard().is_some_and(old_guards::is_too_old) {
            tracing::warn!(job = %self.job, "a release before {OLDEST_SUPPORTED} has started this attempt; killing it");
            old_guards::note(&self.dir);
            self.kill();
            return None;
        }

        let open = || {
            let pipe = self.control.connect()?;
            let pid = self.dir.running_guard().ok_or_else(|| io::Error::other("it has not started"))?;
            let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
            let (file, permit, handover) = HandoverFile::of_guard(pid)?;
            let age = process_age(pid).unwrap_or_default();
            if self.dir.running_guard() != Some(pid) {
                return Err(io::Error::other("it has exited"));
            }
            if handover.node != node {
                return Err(io::Error::other(format!("it belongs to node.name {}", handover.node)));
            }
            Ok((self.dir.read_spec().map_err(io::Error::other)?, handover, permit, file, pipe, pidfd, age))
        };
        match open() {
            Ok((spec, handover, permit, file, pipe, pidfd, age)) => {
                Some(Survivor { guard: self, spec, handover, permit, file, pipe, pidfd, age })
            }
            Err(error) => {
                tracing::warn!(job = %self.job, %error, "failed to reattach to a job guard; killing its attempt");
                self.kill();
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_a_process_counts_from_its_start() {
        std::thread::sleep(Duration::from_millis(50));
        assert!(process_age(rustix::process::getpid()).unwrap() >= Duration::from_millis(50));
    }
}
