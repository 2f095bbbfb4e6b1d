//! Implements `process.sh`: starts, stops and restores one process on this machine.
//!
//! A process is recognized by its command line, which every release writes the same way. Its pid file is only a hint,
//! because it may be missing, or name a process id that the kernel has reused.

mod procfs;
mod secrets;
mod start;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ctl_client::exit::Failure;
use rustix::process::{Pid, Signal, kill_process};

use super::{print, relay, say};
use crate::{
    installation::{Home, Output, absolute_path, in_parallel, variable},
    setup::Kind,
};

const POLL: Duration = Duration::from_millis(100);
/// The longest wait for another start or stop of the same process.
const LOCK_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest wait after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn run(home: &Home, arguments: &[&str]) -> Result<(), Failure> {
    let machine = Machine::open(home)?;
    let kind = |role| Kind::of_role(role).ok_or_else(|| Failure::usage(format!("there is no role {role}")));
    match *arguments {
        ["start", role, name, url, ref settings @ ..] => machine.start(kind(role)?, name, url, settings),
        ["run", role, name, ref settings @ ..] => machine.run(kind(role)?, name, settings),
        ["restore", role, name, backup, ref settings @ ..] => {
            machine.restore(kind(role)?, name, backup, settings)
        }
        ["install", name] => machine.install(name),
        ["stop", name] => machine.stop(name, Signal::TERM),
        ["hand-over", name] => machine.stop(name, Signal::USR2),
        ["stop-all", role] => machine.stop_all(kind(role)?),
        _ => Err(Failure::usage("unknown arguments")),
    }
}

/// The installation on this machine.
struct Machine {
    /// Without links, so that a process is found by whichever path its directory was named.
    home: PathBuf,
    data: PathBuf,
    start_timeout: Duration,
    stop_timeout: Duration,
}

impl Machine {
    fn open(home: &Home) -> Result<Self, Failure> {
        let seconds = |name: &str, default| match variable(name) {
            None => Ok(Duration::from_secs(default)),
            Some(text) => (text.trim().parse().map(Duration::from_secs))
                .map_err(|_| Failure::usage(format!("{name} is \"{text}\": expected a number of seconds"))),
        };
        let home = absolute_path(&home.path);
        let machine = Self {
            data: absolute_path(variable("METASTORE_DATA").map_or(home.join("data"), Into::into)),
            start_timeout: seconds("METASTORE_START_SECONDS", 60)?,
            stop_timeout: seconds("METASTORE_STOP_SECONDS", 30)?,
            home,
        };
        for path in ["run", "log"].map(|part| machine.home.join(part)) {
            fs::create_dir_all(&path).map_err(|error| Failure::of_file(&path, error))?;
        }
        Ok(machine)
    }

    fn config(&self, kind: Kind) -> PathBuf {
        self.home.join(format!("conf/{}.toml", kind.name()))
    }

    fn pid_file(&self, name: &str) -> PathBuf {
        self.home.join(format!("run/{name}.pid"))
    }

    /// The name of the process `pid`, if it is one of this installation's with that role.
    fn name_of(&self, pid: i32, kind: Kind) -> Option<String> {
        let mark = format!("--config {} --set node.name=", self.config(kind).display());
        Some(procfs::command_line(pid).split_once(&mark)?.1.split_once(' ')?.0.to_owned())
    }

    fn is_process(&self, pid: i32, name: &str) -> bool {
        Kind::ALL.into_iter().any(|kind| self.name_of(pid, kind).as_deref() == Some(name))
    }

    fn pid_of(&self, name: &str) -> Option<i32> {
        let hint = fs::read_to_string(self.pid_file(name)).ok().and_then(|text| text.trim().parse().ok());
        hint.filter(|pid| procfs::may_be_ours(*pid))
            .into_iter()
            .chain(procfs::candidates())
            .find(|pid| self.is_process(*pid, name))
    }

    /// Locks a process's name, so that two starts at once start one process.
    fn lock(&self, name: &str) -> Result<File, Failure> {
        let path = self.home.join(format!("run/{name}.lock"));
        let file = File::create(&path).map_err(|error| Failure::of_file(&path, error))?;
        let mut result = Ok(());
        wait_for(LOCK_TIMEOUT, || {
            result = file.try_lock();
            !matches!(result, Err(TryLockError::WouldBlock))
        });
        match result {
            Ok(()) => Ok(file),
            Err(TryLockError::Error(error)) => Err(Failure::of_file(&path, error)),
            Err(TryLockError::WouldBlock) => Err(Failure::failed(format!(
                "{name}: timed out waiting for another start or stop of this process"
            ))),
        }
    }

    fn stop(&self, name: &str, signal: Signal) -> Result<(), Failure> {
        let _lock = self.lock(name)?;
        let Some(pid) = self.pid_of(name) else {
            print(format!("{name} is not running"));
            return Ok(());
        };
        let ends_after = |signal, timeout| {
            // It may have ended on its own.
            let _ = Pid::from_raw(pid).map(|pid| kill_process(pid, signal));
            wait_for(timeout, || !self.is_process(pid, name) && !procfs::is_dying(pid))
        };
        if !ends_after(signal, self.stop_timeout) {
            say(format!(
                "{name} is still running {} s after {}; sending SIGKILL",
                self.stop_timeout.as_secs(),
                if signal == Signal::TERM { "SIGTERM" } else { "SIGUSR2" }
            ));
            if !ends_after(Signal::KILL, KILL_TIMEOUT) {
                return Err(Failure::failed(format!("{name} is still running after SIGKILL")));
            }
        }
        let _ = fs::remove_file(self.pid_file(name));
        print(format!("stopped {name}"));
        Ok(())
    }

    fn stop_all(&self, kind: Kind) -> Result<(), Failure> {
        let names: BTreeSet<_> = procfs::candidates().filter_map(|pid| self.name_of(pid, kind)).collect();
        if names.is_empty() {
            print(format!("no {} is running", kind.name()));
        }
        in_parallel(&Vec::from_iter(names), |name| self.stop(name, Signal::TERM)).into_iter().collect()
    }

    /// Restores the store for a replica, and the packages for any other process. `-` reads a tar archive.
    fn restore(&self, kind: Kind, name: &str, backup: &str, settings: &[&str]) -> Result<(), Failure> {
        let _lock = self.lock(name)?;
        if self.pid_of(name).is_some() {
            return Err(Failure::failed(format!("{name} is running: stop it before you restore")));
        }
        fs::create_dir_all(&self.data).map_err(|error| Failure::of_file(&self.data, error))?;
        let target = match kind {
            Kind::Replica => self.arguments(kind, name, settings)?,
            // The scripts set the node's work-dir themselves, whatever its config says.
            _ => vec![
                "--force".to_owned(),
                format!("--work-dir={}", self.data.join(name).join("work").display()),
            ],
        };
        let restore = |backup: PathBuf| {
            let what = if backup.is_file() { "snapshot" } else { "backup" };
            let mut command = Command::new(self.home.join("bin/metactl"));
            Output::of(command.args(["-o", "table", what, "restore"]).arg(backup).args(&target), None)
        };
        let output = if backup == "-" {
            let copy = self.data.join(format!(".backup-of-{name}"));
            let _ = fs::remove_dir_all(&copy);
            let output = receive_backup(&copy).map(restore);
            let _ = fs::remove_dir_all(&copy);
            output.map_err(|error| {
                Failure::failed(format!("failed to receive the backup for {name}: {error}"))
            })?
        } else {
            restore(backup.into())
        };
        relay(&output);
        if output.is_ok { Ok(()) } else { Err(Failure::failed(format!("failed to restore {name}"))) }
    }
}

/// Returns the path of the backup, or of the snapshot if the archive has a single file.
fn receive_backup(copy: &Path) -> io::Result<PathBuf> {
    DirBuilder::new().mode(0o700).create(copy)?;
    // The archive has its own mode for the top directory, so that goes below a private one.
    let content = copy.join("content");
    fs::create_dir(&content)?;
    unpack_input(&content)?;
    let files = fs::read_dir(&content)?.collect::<Result<Vec<_>, _>>()?;
    Ok(if let [file] = &files[..] { file.path() } else { content })
}

/// Unpacks a tar archive from standard input.
fn unpack_input(directory: &Path) -> io::Result<()> {
    let mut archive = tar::Archive::new(io::stdin().lock());
    archive.set_preserve_mtime(false);
    archive.unpack(directory)?;
    // The sender would fail if it could not write its padding.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
}

/// Polls until `is_done`. Returns false after `timeout`.
fn wait_for(timeout: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !is_done() {
        if began.elapsed() >= timeout {
            return false;
        }
        std::thread::sleep(POLL);
    }
    true
}
