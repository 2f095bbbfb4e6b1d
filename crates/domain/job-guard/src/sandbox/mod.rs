//! Applies an attempt's sandbox: the file system that its processes see, and the user and privileges that they have.
//!
//! The node decides everything and writes a [`Plan`] into the attempt's directory. Init builds the file system, and the
//! program gives up its privileges between fork and exec. If a step fails, the program does not start.

mod landlock;
mod mounts;
mod privileges;
mod reopen;
mod seccomp;

use std::fs;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, Mode, OFlags, access, open, openat};
use rustix::process::{DumpableBehavior, Gid, Uid, set_dumpable_behavior};
use serde::{Deserialize, Serialize};

use super::spec::{Isolation, Spec};
use super::sys;

/// Environment variable that requires the guard to apply the attempt's [`Plan`].
pub const SANDBOX_ENV: &str = "JOB_GUARD_SANDBOX";

/// The sandbox of one attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The job's file system; `None` keeps the host's.
    pub root: Option<Root>,
    /// The only paths that the job may open, enforced by Landlock on the host's file system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub landlock: Option<Vec<Bind>>,
    /// The files among them that init opens for the job, so that it can read them after the host has replaced them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reopened: Vec<PathBuf>,
    /// The job's user; `None` keeps the node's.
    pub user: Option<Credentials>,
    /// Sets up the sandbox and exits with 0 instead of starting the program.
    pub is_probe: bool,
}

/// A root file system that holds only what is listed here. Each path is the same inside and outside.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    /// An empty directory on which the file system is assembled.
    pub staging: PathBuf,
    /// The directory that becomes `/tmp` and `/var/tmp`.
    pub tmp: PathBuf,
    /// Host paths without symbolic links, parents before children.
    pub binds: Vec<Bind>,
    /// Symbolic links and their targets.
    pub links: Vec<(PathBuf, PathBuf)>,
    /// Generated files and their content.
    pub files: Vec<(PathBuf, String)>,
}

/// A file or directory of the host that the job sees.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// The path on the host, which is also the path in the sandbox.
    pub path: PathBuf,
    /// False if the job may only read it.
    pub is_writable: bool,
    /// True for a directory that another job could replace with a link after the node has checked it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replaceable: bool,
}

/// Opens a directory by its absolute path, and fails if any part of that is a symbolic link.
pub fn open_without_links(path: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let root = open("/", flags, Mode::empty())?;
    path.iter().skip(1).try_fold(root, |parent, name| openat(parent, name, flags, Mode::empty()))
}

/// A user and its groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// The user id.
    pub uid: u32,
    /// The id of the primary group.
    pub gid: u32,
    /// The ids of the supplementary groups.
    pub groups: Vec<u32>,
}

impl Plan {
    /// Returns true if the plan can be applied under this isolation.
    pub(super) fn fits(&self, isolation: Isolation) -> bool {
        match isolation {
            Isolation::Namespace => true,
            // It maps only the node's own user.
            Isolation::UserNamespace => self.user.is_none(),
            Isolation::Subreaper => self.root.is_none(),
        }
    }

    /// Runs the steps that init takes before it starts the program. An error names the step.
    pub(super) fn enter(&self, spec: &Spec, output: [&OwnedFd; 2]) -> Result<(), String> {
        // Init holds descriptors of the host, which /proc/1/fd would otherwise offer to a job of the same user.
        set_dumpable_behavior(DumpableBehavior::NotDumpable)
            .map_err(|e| format!("failed to protect init from tracing: {e}"))?;
        let descriptors =
            fs::read_dir("/proc/self/fd").map_err(|e| format!("failed to list descriptors: {e}"))?;
        let numbers = descriptors.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        numbers.for_each(sys::close_on_exec);
        if let Some(user) = &self.user {
            // Opening /dev/stdout checks the owner of the pipe.
            for pipe in output {
                rustix::fs::fchown(
                    pipe.as_fd(),
                    Some(Uid::from_raw(user.uid)),
                    Some(Gid::from_raw(user.gid)),
                )
                .map_err(|e| format!("failed to give the output to user {}: {e}", user.uid))?;
            }
        }
        self.root.as_ref().map_or(Ok(()), |root| mounts::enter(root, spec.limits.memory_bytes))
    }

    /// Returns the step that the program takes between fork and exec.
    pub(super) fn restriction(&self) -> Result<privileges::Restriction, String> {
        let ruleset = self.landlock.as_deref().map(landlock::Ruleset::new).transpose()?;
        let filters_calls = self.root.is_some() || ruleset.is_some();
        Ok(privileges::Restriction::new(self.user.as_ref(), ruleset, filters_calls))
    }

    /// Starts to serve the opens of [`Self::reopened`], for the processes that the calling thread starts from now on.
    pub(super) fn serve_replaced_files(&self) {
        // For example, a container runtime may already intercept system calls. The job runs without this then.
        if !self.reopened.is_empty()
            && let Err(error) = reopen::start(&self.reopened)
        {
            eprintln!(
                "guard: the job cannot read a file such as /etc/resolv.conf after its replacement: {error}"
            );
        }
    }

    /// Restricts this process as the program would be, and checks that it can still use the working directory.
    pub(super) fn probe(&self, spec: &Spec) -> Result<(), String> {
        self.restriction()?.apply().map_err(|(step, error)| format!("failed to {step}: {error}"))?;
        access(&spec.current_dir, Access::WRITE_OK)
            .map_err(|e| format!("the user of jobs cannot traverse the directories down to work-dir: {e}"))
    }
}
