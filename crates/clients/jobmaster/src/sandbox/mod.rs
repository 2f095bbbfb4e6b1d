//! Decides what a sandboxed job may see, and prepares its attempt's directory. The job guard applies the result.

pub(crate) mod account;
mod defaults;
mod paths;
mod policy;
pub(crate) mod resolver;
pub(crate) mod state;

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use job_guard::remove::remove_tree;
use job_guard::sandbox::{Bind, Credentials, Plan};
use job_guard::spec::{AttemptDir, Spec};
use job_guard::tree::ATTEMPT_GROUPS;
use server_runtime::ConfigError;

use self::account::{EXECUTE, READ, permits};
pub(crate) use self::defaults::java_paths;
use self::policy::Policy;
use crate::config::sandbox::Level;
use crate::config::{NodeConfig, NodeOptions};

/// Rejects shared paths that are missing or would undermine the sandbox.
pub(crate) fn check(config: &NodeConfig, tools: &[PathBuf]) -> Result<(), ConfigError> {
    Policy::of(config, tools).map(drop)
}

/// Returns the variables of this process that a job inherits.
pub(crate) fn inherited_variables(options: &NodeOptions) -> impl Iterator<Item = (OsString, OsString)> {
    std::env::vars_os().filter(|(name, _)| {
        let name = name.to_string_lossy();
        let configured = options.config.sandbox.pass_env.iter().map(String::as_str);
        let mut patterns = defaults::VARIABLES.into_iter().chain(configured);
        options.sandbox.level.is_none()
            || patterns.any(|it| it.strip_suffix('*').map_or(name == it, |prefix| name.starts_with(prefix)))
    })
}

/// The sandbox of one attempt.
pub(crate) struct Sandbox<'a> {
    level: &'a Level,
    policy: Policy,
    dir: &'a AttemptDir,
    kept: Option<&'a Path>,
    state: &'a [PathBuf],
}

impl<'a> Sandbox<'a> {
    /// `tools` are the installations that the program needs.
    pub(crate) fn new(
        config: &NodeConfig,
        level: &'a Level,
        dir: &'a AttemptDir,
        tools: &[PathBuf],
    ) -> Result<Self, ConfigError> {
        Ok(Self { level, policy: Policy::of(config, tools)?, dir, kept: None, state: &[] })
    }

    /// Lets the job write to a directory in the work directory that outlasts its attempt. Its parent is the job's own too.
    pub(crate) fn keep(&mut self, dir: &'a Path) {
        self.policy.add_own(dir);
        self.kept = Some(dir);
    }

    /// Lets the job read directories that another job may be able to write to. Their paths have no links.
    pub(crate) fn show_state(&mut self, directories: &'a [PathBuf]) {
        self.state = directories;
    }

    /// Returns true if the job's user could read this file, and it is not hidden.
    pub(crate) fn may_read(&self, path: &Path) -> bool {
        let access = if path.is_dir() { READ | EXECUTE } else { READ };
        !self.policy.hides(path) && (!self.level.changes_user || permits(&self.level.account, path, access))
    }

    /// Logs the shared directories that jobs will fail to write to.
    pub(crate) fn warn_of_unwritable_paths(&self) {
        for path in self.policy.unwritable(&self.level.account) {
            let (path, user) = (path.display(), &self.level.account.name);
            tracing::warn!(%path, user, "the user of jobs lacks write permission on a path of job.sandbox.write-paths");
        }
    }

    /// Creates the attempt's directories, adds its variables to `spec`, and returns the guard's plan. The job can read
    /// `packages`, and the `launch_files` that the node wrote for it.
    pub(crate) fn prepare(
        &self,
        spec: &mut Spec,
        packages: &[PathBuf],
        launch_files: &[PathBuf],
    ) -> io::Result<Plan> {
        let (dir, account) = (self.dir, &self.level.account);
        dir.create()?;
        let writable = [dir.current_dir(), dir.signal_dir(), dir.tmp_dir()];
        for path in writable.iter().chain([&dir.root_dir()]) {
            // An earlier job of the same id may have left files and links.
            remove_tree(path)?;
            fs::DirBuilder::new().mode(0o700).create(path)?;
        }
        let user = self.level.changes_user.then(|| self.credentials());
        if let Some(user) = &user {
            writable.iter().try_for_each(|path| lchown(path, Some(user.uid), Some(user.gid)))?;
            launch_files.iter().try_for_each(|path| share_with_group(path, user.gid))?;
            self.kept.iter().try_for_each(|path| lchown(path, Some(user.uid), Some(user.gid)))?;
            if !self.level.has_own_root {
                open_to_group(dir, user.gid)?;
                if let Some(parent) = self.kept.and_then(Path::parent) {
                    lchown(parent, None, Some(user.gid))?;
                    fs::set_permissions(parent, Permissions::from_mode(0o710))?;
                }
            }
        }
        let tmp = if self.level.has_own_root { "/tmp".into() } else { dir.tmp_dir() };
        let (home, name) = (dir.current_dir().display().to_string(), &account.name);
        let tmp = tmp.display().to_string();
        for (variable, value) in [("HOME", &home), ("TMPDIR", &tmp), ("USER", name), ("LOGNAME", name)] {
            spec.env.entry(variable.to_owned()).or_insert_with(|| value.clone());
        }
        let inputs = [packages, launch_files].concat();
        let mut root = self.level.has_own_root.then(|| self.policy.root(dir, &inputs, account));
        let mut landlock =
            self.level.uses_landlock.then(|| self.policy.landlock_paths(dir, &inputs, account));
        for binds in root.iter_mut().map(|root| &mut root.binds).chain(&mut landlock) {
            self.add_state(binds);
        }
        let reopened = if self.level.uses_landlock { self.policy.single_files() } else { Vec::new() };
        Ok(Plan { root, landlock, reopened, user, is_probe: false })
    }

    /// No bind is nested with another one, because a job could then redirect the inner mount point with a link.
    fn add_state(&self, binds: &mut Vec<Bind>) {
        let mut directories = self.state.to_vec();
        directories.sort();
        for path in directories {
            if !binds.iter().any(|bind| path.starts_with(&bind.path) || bind.path.starts_with(&path)) {
                binds.push(Bind { path, is_writable: false, is_replaceable: true });
            }
        }
    }

    /// Without a root of its own, an attempt gets its own primary group. That closes its directory to other jobs, and
    /// its processes too, because tracing needs an equal group.
    fn credentials(&self) -> Credentials {
        let account = &self.level.account;
        let gid = if self.level.has_own_root { account.gid } else { rand::random_range(ATTEMPT_GROUPS) };
        Credentials { uid: account.uid, gid, groups: account.groups.clone() }
    }
}

/// Lets a group read a file or tree that the node wrote, if it exists.
fn share_with_group(path: &Path, gid: u32) -> io::Result<()> {
    let Ok(metadata) = path.symlink_metadata() else { return Ok(()) };
    lchown(path, None, Some(gid))?;
    // Setting the mode of a link would change its target.
    if metadata.is_symlink() {
        return Ok(());
    }
    if metadata.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| share_with_group(&entry?.path(), gid))?;
    }
    let mode = if metadata.mode() & 0o100 == 0 { 0o640 } else { 0o750 };
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Lets only this group traverse the attempt's directory.
fn open_to_group(dir: &AttemptDir, gid: u32) -> io::Result<()> {
    lchown(dir.path(), None, Some(gid))?;
    // The attempt's directory, the job's, and that of all jobs.
    let mut modes = dir.path().ancestors().zip([0o710, 0o711, 0o711]);
    modes.try_for_each(|(path, mode)| fs::set_permissions(path, Permissions::from_mode(mode)))
}
