//! Defines an attempt's directory, through which the node and the job guard exchange the spec and the exit record.
//!
//! ```text
//! <work-dir>/jobs/<job>/<attempt>/
//!   spec.json      what the guard starts; synced with exit.json, which is useless without it
//!   lock           held (flock) while any process of the attempt may be alive; contains the guard's PID
//!   waiting.json   which process of an earlier attempt has delayed the start
//!   guard.json     its isolation, and why stronger ones failed; written when the program starts
//!   out-of-memory  exists if it was killed for exceeding its memory limit
//!   guard-too-old  exists if an upgraded node has killed it because of its guard's release
//!   exit.json.tmp  disk space for exit.json, reserved before the start
//!   exit.json      how it ended and what it used, written durably by the guard before it releases the lock
//!   stdout, stdout.<offset>, stderr, ...   captured output, head and tail
//!   times.stdout, times.stderr   when each part of the output was written
//!   shipped        a symbolic link to the directory in which log shippers find the output
//!   launch/        extracted and generated JARs, and files with secrets, deleted when the attempt ends
//!   external-dirs.json   its temporary directories outside this one, deleted when the attempt ends
//!   copies.json    the run's files in cwd/, of which the unchanged ones are deleted when the attempt ends
//!   cwd/           the program's working directory
//!   sandbox.json   with a sandbox: what the guard sets up
//!   root/          with a sandbox: where its root file system is assembled
//!   signal/        with a sandbox: where the program makes its created file
//!   tmp/           with a sandbox: the program's temporary files, deleted when the attempt ends
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock};
use rustix::io::Errno;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use super::cgroup::Limited;
use super::control::{Boottime, now_ms};
use super::copies::CopiedFile;
use super::init::{InitReport, code_and_signal};
use super::remove::{entries_of_job_dir, remove_tree};
use super::sandbox::Plan;
use super::tree::is_guard_of;

/// Version of the files' format.
pub const ATTEMPT_VERSION: u32 = 1;
/// Disk space reserved for `exit.json`, which has a few hundred bytes plus any error message.
const EXIT_RESERVED_BYTES: usize = 8 * 1024;
/// The empty file that records a kill for exceeding the memory limit.
const OUT_OF_MEMORY: &str = "out-of-memory";
const EXTERNAL_DIRS: &str = "external-dirs.json";
const COPIES: &str = "copies.json";
const SANDBOX: &str = "sandbox.json";
const GUARD: &str = "guard.json";
const WAITING: &str = "waiting.json";
const SPEC: &str = "spec.json";
const EXIT: &str = "exit.json";

/// How an attempt's process tree is contained, strongest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Isolation {
    /// A PID namespace (needs root).
    #[default]
    Namespace,
    /// A PID namespace inside a user namespace.
    UserNamespace,
    /// Subreapers and parent-death signals.
    Subreaper,
}

/// Environment variable that gives the guard the soft descriptor limit that the node had before it raised its own.
pub const SOFT_OPEN_FILES_ENV: &str = "JOB_GUARD_SOFT_OPEN_FILES";

/// Environment variable that names the only isolation that the guard may use.
pub const ISOLATION_ENV: &str = "JOB_GUARD_ISOLATION";

/// Resource limits of an attempt. `None` keeps the limit that the node was started with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Limits {
    /// Memory of all processes together.
    pub memory_bytes: Option<u64>,
    /// Processes and threads. Without a control group this is an rlimit, which counts all processes of the user and
    /// does not apply to root.
    pub processes: Option<u64>,
    /// Open files of each process.
    pub open_files: Option<u64>,
}

impl Limits {
    /// Returns the limits that no control group enforces.
    pub(super) fn not_enforced_by(self, limited: Limited) -> Self {
        Self {
            memory_bytes: self.memory_bytes.filter(|_| !limited.memory),
            processes: self.processes.filter(|_| !limited.processes),
            open_files: self.open_files,
        }
    }
}

/// The content of `spec.json`: the program that a guard starts, and how.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    /// Format version.
    pub v: u32,
    /// The job's id.
    pub job: String,
    /// The attempt's number, from 1.
    pub attempt: u32,
    /// The owner's epoch.
    pub epoch: i64,
    /// Program to start, found on PATH if it has no `/`.
    pub program: String,
    /// Its arguments.
    pub args: Vec<String>,
    /// Added to the environment.
    pub env: BTreeMap<String, String>,
    /// Working directory.
    pub current_dir: PathBuf,
    /// Bytes kept of each output stream.
    pub stream_limit_bytes: u64,
    /// The attempt's resource limits.
    pub limits: Limits,
    /// The strongest isolation to try.
    pub isolation: Isolation,
    /// The file whose creation marks the job as created; `None` if staying alive does. The guard ignores it, but a
    /// restarted node needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_file: Option<PathBuf>,
    /// True if the program only submits the job to a Flink cluster, so that its exit is not the end of the job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub submits: bool,
}

/// Why an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The program exited without being asked to.
    Exited,
    /// The program could not be started.
    NotStarted,
    /// The node sent a command to terminate or kill it.
    Cancelled,
    /// The lease deadline passed.
    Deadline,
    /// The node died or closed the pipe.
    ParentGone,
}

/// How an attempt ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRecord {
    /// Format version.
    pub v: u32,
    /// The job's id.
    pub job: String,
    /// The attempt's number, from 1.
    pub attempt: u32,
    /// The owner's epoch. The outcome may be reported only while this epoch is current.
    pub epoch: i64,
    /// Why the attempt ended.
    pub cause: Cause,
    /// Exit code, if the program exited.
    pub code: Option<i32>,
    /// Signal, if one killed it.
    pub signal: Option<i32>,
    /// Why the program could not be started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Start time in Unix milliseconds: the end time minus the attempt's duration, even if the wall clock has stepped.
    pub started_at_ms: u64,
    /// End time in Unix milliseconds, by the wall clock.
    pub ended_at_ms: u64,
}

impl ExitRecord {
    pub(super) fn new(spec: &Spec, cause: Cause, report: &InitReport, started_at: Boottime) -> Self {
        let (cause, (code, signal), error) = match report {
            InitReport::NotStarted(reason) => (Cause::NotStarted, (None, None), Some(reason.clone())),
            InitReport::Ended(raw) => (cause, code_and_signal(*raw), None),
            InitReport::Killed => (cause, (None, Some(libc::SIGKILL)), None),
        };
        let (ended_at_ms, lived_ms) = (now_ms(), Boottime::now().as_ms() - started_at.as_ms());
        Self {
            v: ATTEMPT_VERSION,
            job: spec.job.clone(),
            attempt: spec.attempt,
            epoch: spec.epoch,
            cause,
            code,
            signal,
            error,
            started_at_ms: ended_at_ms.saturating_sub(lived_ms),
            ended_at_ms,
        }
    }

    /// True if the program ended by itself with 0.
    pub fn is_success(&self) -> bool {
        self.cause == Cause::Exited && self.code == Some(0)
    }
}

/// What the processes of an attempt have used, as far as that is known.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Usage {
    /// The most memory that the attempt used at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peak_memory_bytes: Option<u64>,
    /// The sum of user and system CPU time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_time_ms: Option<u64>,
}

/// The content of `exit.json`.
#[derive(Serialize, Deserialize)]
struct ExitFile<E> {
    #[serde(flatten)]
    exit: E,
    #[serde(default)]
    usage: Usage,
}

#[derive(Serialize)]
struct GuardNote<'a> {
    v: u32,
    pid: u32,
    isolation: Isolation,
    failed: &'a [String],
}

/// The entries of an attempt's temporary directory that end with it. Flink unpacks its planner of 40 MB there whatever its
/// settings say, and a killed JVM leaves it. It also leaves its performance counters, which quote its options and arguments.
const TRANSIENT_PREFIXES: [&str; 3] = ["metastore-", "flink-table-planner_", "hsperfdata_"];

/// An attempt's directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptDir {
    path: PathBuf,
}

impl AttemptDir {
    /// Refers to the directory at `path`, without creating it.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Working directory of the program.
    pub fn current_dir(&self) -> PathBuf {
        self.path.join("cwd")
    }

    /// Directory of the files that the program needs only while it runs.
    pub fn launch_dir(&self) -> PathBuf {
        self.path.join("launch")
    }

    /// A sandboxed program's temporary directory. It stays as long as the working directory, except for the entries whose
    /// name starts with `metastore-`. The node directs there what must end with the attempt, such as unmasked logs.
    pub fn tmp_dir(&self) -> PathBuf {
        self.path.join("tmp")
    }

    /// The directory of a sandboxed program's created file. It cannot write to the attempt's directory itself.
    pub fn signal_dir(&self) -> PathBuf {
        self.path.join("signal")
    }

    /// The mount point on which a sandbox's root file system is assembled.
    pub fn root_dir(&self) -> PathBuf {
        self.path.join("root")
    }

    /// Records temporary directories outside this one. Call it before they are created.
    pub fn note_external_dirs(&self, dirs: &BTreeSet<PathBuf>) -> io::Result<()> {
        if dirs.is_empty() { Ok(()) } else { self.write_unsynced(EXTERNAL_DIRS, dirs) }
    }

    /// Records the files that the node has copied into the working directory.
    pub fn note_copies(&self, copies: &[CopiedFile]) -> io::Result<()> {
        self.write_unsynced(COPIES, &copies)
    }

    /// Deletes [`Self::launch_dir`] and the temporary files. What is left inside this directory after a failure is
    /// deleted with the attempt's output.
    pub fn remove_launch_files(&self) {
        let _ = remove_tree(&self.launch_dir());
        self.remove_temporary_files();
    }

    /// Deletes the node's entries in [`Self::tmp_dir`], the unchanged copies of the run's files, and the external
    /// directories. The node's next start retries after a failure.
    pub(super) fn remove_temporary_files(&self) {
        if let Ok(Some(copies)) = self.read::<Vec<CopiedFile>>(COPIES) {
            copies.iter().for_each(|copy| copy.remove_if_unchanged(&self.current_dir()));
            let _ = fs::remove_file(self.path.join(COPIES));
        }
        for entry in entries_of_job_dir(&self.tmp_dir()).into_iter().flatten().flatten() {
            let name = entry.file_name();
            if TRANSIENT_PREFIXES.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
            {
                let _ = remove_tree(&entry.path());
            }
        }
        // Succeeds only if the program has left nothing.
        let _ = fs::remove_dir(self.tmp_dir());
        let Ok(Some(mut dirs)) = self.read::<Vec<PathBuf>>(EXTERNAL_DIRS) else { return };
        dirs.retain(|dir| remove_tree(dir).is_err());
        if dirs.is_empty() {
            let _ = fs::remove_file(self.path.join(EXTERNAL_DIRS));
        }
    }

    /// Returns the marker in the environment of the attempt's processes. No attempt's marker is a prefix of another's.
    pub fn mark(&self) -> String {
        format!("{}/", self.path.display())
    }

    /// Creates the directory with mode 0700, because it holds the job's arguments and secrets.
    pub fn create(&self) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(self.current_dir())
    }

    /// Creates the directory, writes the spec and reserves disk space for the exit record.
    pub fn prepare(&self, spec: &Spec) -> io::Result<()> {
        self.create()?;
        self.write_unsynced(SPEC, spec)?;
        self.reserve_exit()
    }

    /// Replaces the spec for later readers. A running guard keeps the one that it has read.
    pub fn replace_spec(&self, spec: &Spec) -> io::Result<()> {
        self.write_unsynced(SPEC, spec)
    }

    /// Reserves disk space for the exit record. If a full disk lost that record, a main() that exited with 0 would run
    /// again, so no attempt starts without it.
    fn reserve_exit(&self) -> io::Result<()> {
        let mut file = open_to_write(&self.temporary(EXIT))?;
        match fallocate(&file, FallocateFlags::KEEP_SIZE, 0, EXIT_RESERVED_BYTES as u64) {
            // Without fallocate, writing zeros reserves the space, except on a copy-on-write file system.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => file.write_all(&[0; EXIT_RESERVED_BYTES]),
            taken => taken.map_err(Into::into),
        }
    }

    /// Takes the lock, or fails at once with `WouldBlock`. Closing the file releases it.
    pub fn lock(&self) -> io::Result<File> {
        let mut file = self.lock_without_pid()?;
        file.set_len(0)?;
        write!(file, "{}", std::process::id())?;
        Ok(file)
    }

    /// Like [`Self::lock`], without naming this process as the holder, which needs disk space.
    pub fn lock_without_pid(&self) -> io::Result<File> {
        let file = open_to_write(&self.path.join("lock"))?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(file)
    }

    /// Process id of the lock's (last) holder.
    pub fn holder(&self) -> Option<i32> {
        fs::read_to_string(self.path.join("lock")).ok()?.trim().parse().ok()
    }

    /// Returns the PID of the guard that holds the lock. It is trusted only if that process guards this directory.
    pub fn running_guard(&self) -> Option<Pid> {
        Pid::from_raw(self.holder()?).filter(|pid| is_guard_of(*pid, self))
    }

    /// Reads the spec.
    pub fn read_spec(&self) -> Result<Spec, String> {
        self.read(SPEC)?.ok_or_else(|| format!("{} has no {SPEC}", self.path.display()))
    }

    /// Not synced: only the guard that is about to start reads it.
    pub fn write_sandbox(&self, plan: &Plan) -> io::Result<()> {
        fs::write(self.path.join(SANDBOX), serde_json::to_vec(plan)?)
    }

    pub(super) fn read_sandbox(&self) -> Result<Plan, String> {
        self.read(SANDBOX)?.ok_or_else(|| format!("{} has no {SANDBOX}", self.path.display()))
    }

    /// Reads the exit record. Returns `None` while the attempt runs, or if the guard was killed.
    pub fn read_exit(&self) -> Result<Option<ExitRecord>, String> {
        self.read(EXIT)
    }

    /// True once the guard has written the exit record. It may still be storing the last output.
    pub fn has_ended(&self) -> bool {
        self.path.join(EXIT).exists()
    }

    /// Like [`Self::read_exit`], with what the attempt has used.
    pub fn read_end(&self) -> Result<Option<(ExitRecord, Usage)>, String> {
        Ok(self.read(EXIT)?.map(|ExitFile { exit, usage }| (exit, usage)))
    }

    fn read<T: for<'de> Deserialize<'de>>(&self, name: &str) -> Result<Option<T>, String> {
        let path = self.path.join(name);
        match fs::read(&path) {
            Ok(json) => {
                serde_json::from_slice(&json).map(Some).map_err(|e| format!("{}: {e}", path.display()))
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(format!("{}: {e}", path.display())),
        }
    }

    /// Not synced: the note matters only while the attempt runs.
    pub(super) fn note_guard(&self, isolation: Isolation, failed: &[String]) -> io::Result<()> {
        let note = GuardNote { v: ATTEMPT_VERSION, pid: std::process::id(), isolation, failed };
        self.write_unsynced(GUARD, &note)
    }

    /// True once the guard has started the program. On a full disk, its note is left under the temporary name.
    pub fn has_started(&self) -> bool {
        self.temporary(GUARD).exists() || self.path.join(GUARD).exists()
    }

    pub(super) fn note_wait(&self, reason: &str) -> io::Result<()> {
        self.write_unsynced(WAITING, &reason)
    }

    /// Returns what has kept the guard from starting the program, unless it has started it since.
    pub fn wait_reason(&self) -> Option<String> {
        self.read(WAITING).ok().flatten().filter(|_| !self.has_started())
    }

    pub(super) fn note_exceeded_memory(&self) -> io::Result<()> {
        File::create(self.path.join(OUT_OF_MEMORY)).map(drop)
    }

    /// Returns true if a process of the attempt was killed for exceeding the memory limit.
    pub fn exceeded_memory(&self) -> bool {
        self.path.join(OUT_OF_MEMORY).exists()
    }

    /// Writes the exit record atomically, and makes it and the spec durable.
    pub(super) fn write_exit(&self, exit: &ExitRecord, usage: Usage) -> io::Result<()> {
        let file = self.write_temporary(EXIT, &ExitFile { exit, usage })?;
        // A running node needs only the exit record, so it is written even if the spec is gone.
        let spec_synced = File::open(self.path.join(SPEC)).and_then(|spec| spec.sync_all());
        file.sync_all()?;
        fs::rename(self.temporary(EXIT), self.path.join(EXIT))?;
        File::open(&self.path)?.sync_all().and(spec_synced)
    }

    /// Writes a file that appears atomically, but that a power cut may lose or truncate.
    fn write_unsynced<T: Serialize>(&self, name: &str, value: &T) -> io::Result<()> {
        self.write_temporary(name, value)?;
        fs::rename(self.temporary(name), self.path.join(name))
    }

    fn write_temporary<T: Serialize>(&self, name: &str, value: &T) -> io::Result<File> {
        let json = serde_json::to_vec(value)?;
        let mut file = open_to_write(&self.temporary(name))?;
        file.write_all(&json)?;
        file.set_len(json.len() as u64)?;
        Ok(file)
    }

    fn temporary(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.tmp"))
    }
}

/// Does not truncate the file, which would release its reserved space.
fn open_to_write(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(false).write(true).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_directories_are_deleted_with_the_launch_files() {
        let (attempt, disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let dir = AttemptDir::at(attempt.path());
        let [own, never_created, other] =
            ["own", "never-created", "other"].map(|name| disk.path().join(name));
        dir.note_external_dirs(&[own.clone(), never_created].into()).unwrap();
        for path in [&own, &other] {
            fs::create_dir_all(path.join("tm_taskmanager-1")).unwrap();
        }
        dir.remove_launch_files();
        assert!(!own.exists() && other.exists() && !attempt.path().join(EXTERNAL_DIRS).exists());
    }

    #[test]
    fn only_the_programs_own_temporary_files_outlast_its_attempt() {
        let attempt = tempfile::tempdir().unwrap();
        let dir = AttemptDir::at(attempt.path());
        let names = ["report", "metastore-arguments", "flink-table-planner_1.jar", "hsperfdata_nobody"];
        fs::create_dir(dir.tmp_dir()).unwrap();
        names.iter().for_each(|name| fs::write(dir.tmp_dir().join(name), "").unwrap());
        dir.remove_launch_files();
        assert_eq!(names.map(|name| dir.tmp_dir().join(name).exists()), [true, false, false, false]);
    }

    #[test]
    fn the_times_of_an_exit_differ_by_the_attempts_duration() {
        let spec = serde_json::json!({
            "v": 1, "job": "job", "attempt": 1, "epoch": 1, "program": "true", "args": [], "env": {},
            "current_dir": "/", "stream_limit_bytes": 0, "limits": Limits::default(),
            "isolation": Isolation::Subreaper,
        });
        let spec = serde_json::from_value(spec).unwrap();
        let started_at = Boottime::from_ms(Boottime::now().as_ms() - 5000);
        let exit = ExitRecord::new(&spec, Cause::Exited, &InitReport::Killed, started_at);
        assert!((5000..60_000).contains(&(exit.ended_at_ms - exit.started_at_ms)));
    }
}
