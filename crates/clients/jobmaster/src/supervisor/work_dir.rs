//! Takes over the work directory at startup: ensures that every process of an earlier run is either reattached or dead,
//! and reads how its attempts ended.
//!
//! 1. Lock the work directory, so that only one process uses it.
//! 2. Open the guards that are still running. Order those that are too old or cannot be opened to kill their attempts. The node
//!    renews the deadlines of the opened ones during the next steps, which a stuck process can delay.
//! 3. Lock every other attempt that has a guard or a control pipe. Its guard exits within moments; one that does not is killed.
//! 4. Kill every process that has the marker of such an attempt in its environment.
//! 5. Read the attempts' exit records, which are reported if their epoch is still current.
//!
//! Only then does the node end its predecessor's registration, register, delete files or start anything. No step
//! depends on the number of ended jobs, or needs free disk space.
//!
//! The supervisor of a dead process takes the same steps through a [`Vacant`] directory before it releases the lease.

use std::collections::HashSet;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use job_guard::TAKE_OVER_WITHIN;
use job_guard::spec::{AttemptDir, ExitRecord, Spec};
use job_guard::tree::{Obstacle, guarded_below, kill_marked};
use records::JobId;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::{Signal, kill_process};

use crate::config::limits::TAKE_OVER_GRACE;
use crate::node_error::NodeError;
use crate::supervisor::handover::{LiveGuard, Survivor, live_guards, named_guards, remove_stale_pipes};
use crate::supervisor::identity::{Inheritance, write_boots};

/// Delay between two attempts to take a lock.
const PAUSE: Duration = Duration::from_millis(10);

/// A work directory that this process has locked.
#[derive(Debug)]
pub struct WorkDir {
    path: PathBuf,
    /// A random id, chosen when the directory is created or copied. A kept job waits for this directory, not for the node's name.
    pub id: String,
    /// The random id of this process's run.
    pub boot: String,
    /// Boot ids of earlier processes on this directory. They are dead, but may still be registered.
    pub predecessors: Vec<String>,
    _lock: File,
}

/// An attempt of an earlier process, which has no live processes.
#[derive(Debug)]
pub(crate) struct Leftover {
    /// The job's id.
    pub job: JobId,
    /// The attempt's directory.
    pub dir: AttemptDir,
    /// The spec that its guard was started with.
    pub spec: Spec,
    /// The exit record, if the guard wrote one.
    pub exit: Option<ExitRecord>,
}

/// A work directory that no process runs on. While this value exists, a starting process waits instead of failing.
pub(crate) struct Vacant {
    path: PathBuf,
    pub inherited: Inheritance,
    lock: File,
    /// Held around `lock`, and so dropped after it. A running process holds only `lock`.
    _takeover: File,
}

impl Vacant {
    /// Locks the directory at `path`, which has no symbolic links. Fails if a process runs on it.
    pub(crate) fn lock(path: &Path) -> Result<Self, NodeError> {
        let open = |name| {
            let file = OpenOptions::new().create(true).truncate(false).write(true).open(path.join(name));
            file.map_err(|source| NodeError::Io { path: path.into(), source })
        };
        let try_lock = |file: &File| flock(file, FlockOperation::NonBlockingLockExclusive);
        let (takeover, lock) = (open("takeover")?, open("lock")?);
        let give_up = Instant::now() + TAKE_OVER_WITHIN;
        while try_lock(&takeover) == Err(Errno::WOULDBLOCK) && Instant::now() < give_up {
            std::thread::sleep(PAUSE);
        }
        if try_lock(&lock).is_err() {
            let pid = fs::read_to_string(path.join("lock")).unwrap_or_default();
            let holder = if pid.is_empty() { pid } else { format!(" (pid {pid})") };
            return Err(NodeError::InUse { path: path.into(), holder });
        }
        let inherited =
            Inheritance::read(path).map_err(|source| NodeError::Io { path: path.into(), source })?;
        Ok(Self { path: path.into(), inherited, lock, _takeover: takeover })
    }

    /// Returns once the attempts of `jobs` have no guard, and no process has a marker of this directory. Its time does
    /// not depend on the number of ended jobs whose output is kept.
    pub(crate) fn kill_attempts(&self, jobs: &[JobId]) -> Result<(), NodeError> {
        let jobs_dir = self.path.join("jobs");
        let attempts = jobs.iter().flat_map(|job| attempts_of(&jobs_dir.join(job.as_str())));
        live_guards(&self.path).iter().for_each(LiveGuard::kill);
        let attempts = attempts.map(|(_, dir)| dir).collect();
        kill_attempts(&self.path, attempts, &[])?.map_err(|obstacle| not_killed(&jobs_dir, obstacle))
    }
}

impl WorkDir {
    /// Locks the directory, creating it if needed, and records this boot in it.
    pub fn take(path: &Path) -> Result<Self, NodeError> {
        let io = |source| NodeError::Io { path: path.into(), source };
        fs::create_dir_all(path).map_err(io)?;
        let path = path.canonicalize().map_err(io)?;
        let Vacant { mut lock, inherited, .. } = Vacant::lock(&path)?;
        // The process id serves only an error message, and the disk may be full.
        let _ = lock.set_len(0).and_then(|()| write!(lock, "{}", std::process::id()));
        let boot = format!("{:032x}", rand::random::<u128>());
        // Record the boot id before registering, so that a successor can end this registration.
        let id = inherited.claim(&path, &boot).map_err(io)?;
        Ok(Self { path, id, boot, predecessors: inherited.boots, _lock: lock })
    }

    /// Drops the predecessors from the list on disk. Call it once their registrations are gone.
    pub fn forget_predecessors(&self) {
        // If this fails, the list only stays longer than necessary.
        let _ = write_boots(&self.path, &[&self.boot]);
    }

    /// The directory, without symbolic links.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory that holds the attempts of all jobs.
    pub fn jobs(&self) -> PathBuf {
        self.path.join("jobs")
    }

    /// Opens the running guards of the node with this name. It looks at no other process.
    pub(crate) fn reattach(&self, node: &str) -> Vec<Survivor> {
        live_guards(&self.path).into_iter().filter_map(|guard| guard.open(node)).collect()
    }

    /// Kills the processes of an earlier run, except those of the attempts whose marker is in `spared`.
    pub(crate) fn kill_all_but(&self, spared: &[String]) -> Result<(), NodeError> {
        if let Err(obstacle) = kill_attempts(&self.path, Vec::new(), spared)? {
            // A failed start would end the reattached jobs, and fence nothing: the lease expires either way. Before this
            // node releases or restarts the process's own job, it waits for that process again.
            tracing::warn!(%obstacle, "starting beside a process that could not be ended");
        }
        remove_stale_pipes(&self.path);
        Ok(())
    }
}

/// Waits for the guards of `attempts` and for all others in `work_dir`, then kills every process that has a marker of
/// that directory. It skips the attempts whose marker is in `spared`. The inner error is a process that remains.
fn kill_attempts(
    work_dir: &Path,
    mut attempts: Vec<AttemptDir>,
    spared: &[String],
) -> Result<Result<(), Obstacle>, NodeError> {
    let jobs = &work_dir.join("jobs");
    attempts.extend(named_guards(work_dir).map(|guard| guard.dir).chain(guarded_below(jobs)));
    let mut seen: HashSet<_> = spared.iter().cloned().collect();
    attempts.retain(|dir| seen.insert(dir.mark()) && dir.path().is_dir());
    let mut unfinished = Vec::new();
    for dir in attempts {
        let lock = take_lock(&dir)?;
        if matches!(dir.read_exit(), Ok(Some(_))) {
            dir.remove_launch_files();
        } else {
            // The lock stops a guard that was spawned just before its parent died.
            unfinished.push((dir, lock));
        }
    }
    let killed = kill_marked(&format!("{}/", jobs.display()), spared, TAKE_OVER_WITHIN);
    if killed.is_ok() {
        unfinished.iter().for_each(|(dir, _lock)| dir.remove_launch_files());
    }
    Ok(killed)
}

fn not_killed(path: &Path, obstacle: Obstacle) -> NodeError {
    tracing::error!(%obstacle, "failed to kill the processes of earlier attempts");
    NodeError::Leftover { path: path.into() }
}

impl Leftover {
    /// Reads an attempt's directory. Returns `None` if it has no readable spec, because such an attempt never started.
    pub(crate) fn read(job: JobId, dir: AttemptDir) -> Option<Self> {
        let spec = dir.read_spec().ok()?;
        let exit = dir.read_exit().unwrap_or_else(|reason| {
            tracing::warn!(reason, "failed to read the exit record of an attempt");
            None
        });
        Some(Self { job, dir, spec, exit })
    }
}

/// Kills the processes of an attempt that has no JobMaster. Blocks, usually for at most a few seconds.
pub(crate) fn kill_left(dir: &AttemptDir) -> Result<(), NodeError> {
    let _lock = take_lock(dir)?;
    kill_marked(&dir.mark(), &[], TAKE_OVER_WITHIN).map_err(|obstacle| not_killed(dir.path(), obstacle))?;
    dir.remove_launch_files();
    Ok(())
}

/// Lists the directory of each job lazily, because a node can hold the output of very many.
pub(crate) fn job_dirs(jobs: &Path) -> impl Iterator<Item = (JobId, PathBuf)> + Send + use<> {
    let entries = fs::read_dir(jobs).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
}

/// Blocks until the records of a job's attempts can be read, or until `deadline`. An attempt whose exit record is unreadable
/// counts as lost and runs again, which a passing error such as EMFILE must not cause.
pub(crate) fn await_readable(job_dir: &Path, deadline: Instant) {
    let read_all = || -> io::Result<()> {
        for attempt in fs::read_dir(job_dir)? {
            let attempt = attempt?.path();
            for name in ["spec.json", "exit.json"] {
                match fs::read(attempt.join(name)) {
                    Err(error) if !is_absent(&error) => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    };
    while let Some(error) = read_all().err().filter(|error| !is_absent(error)) {
        if Instant::now() >= deadline {
            let path = job_dir.display();
            return tracing::error!(%path, %error, "failed to read the attempts of a job; they count as lost");
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Attempts of one job, by number.
pub(crate) fn attempts_of(job_dir: &Path) -> Vec<(u32, AttemptDir)> {
    let entries = fs::read_dir(job_dir).into_iter().flatten().flatten();
    let mut found: Vec<_> = entries
        .filter_map(|e| Some((e.file_name().to_str()?.parse().ok()?, AttemptDir::at(e.path()))))
        .collect();
    found.sort_by_key(|(number, _)| *number);
    found
}

fn take_lock(dir: &AttemptDir) -> Result<File, NodeError> {
    let started = Instant::now();
    loop {
        match dir.lock_without_pid() {
            Ok(lock) => return Ok(lock),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            Err(source) => return Err(NodeError::Io { path: dir.path().into(), source }),
        }
        if started.elapsed() > TAKE_OVER_WITHIN {
            return Err(NodeError::Leftover { path: dir.path().into() });
        }
        if started.elapsed() > TAKE_OVER_GRACE {
            kill_guard(dir);
        }
        std::thread::sleep(PAUSE);
    }
}

/// Kills the guard that holds the lock, and with it the attempt.
fn kill_guard(dir: &AttemptDir) {
    if let Some(pid) = dir.running_guard() {
        tracing::warn!(attempt = %dir.path().display(), "a job guard of an earlier process did not exit; killing it");
        let _ = kill_process(pid, Signal::KILL);
    }
}
