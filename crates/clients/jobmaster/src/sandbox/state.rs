//! Decides whether a directory with Flink's state is visible to jobs, and whether a job may be given it.
//!
//! A job's record names such a directory relative to the state directory if it is inside, and otherwise by its absolute
//! path. Jobs can create symbolic links in their state, so only the links in `engine.flink.state-dir` itself are followed.

use std::path::{Component, Path, PathBuf};

use server_runtime::ConfigError;

use super::account::{EXECUTE, READ, permits};
use super::paths::Resolved;
use super::policy::Policy;
use crate::config::NodeConfig;
use crate::config::sandbox::Level;

/// The access of this node's jobs to savepoints and checkpoints on a file system.
pub(crate) struct StateAccess<'a> {
    level: Option<&'a Level>,
    /// `None` if the node does not limit the paths that jobs open.
    policy: Option<Policy>,
    /// The state directory as it is configured and without links, if it is on a file system.
    root: Option<(&'a Path, PathBuf)>,
}

impl<'a> StateAccess<'a> {
    pub(crate) fn new(
        config: &NodeConfig,
        level: Option<&'a Level>,
        root: Option<&'a Path>,
    ) -> Result<Self, ConfigError> {
        let limits_paths = level.is_some_and(|level| level.has_own_root || level.uses_landlock);
        let policy = limits_paths.then(|| Policy::of(config, &[])).transpose()?;
        Ok(Self { level, policy, root: root.map(|root| (root, Resolved::of(root).path)) })
    }

    /// Returns true if every job sees this path.
    pub(crate) fn is_shared(&self, path: &Path) -> bool {
        self.policy.as_ref().is_none_or(|policy| policy.shares(path))
    }

    /// Returns the name under which records have an absolute path.
    pub(crate) fn name(&self, path: &Path) -> String {
        let mut roots = self.root.iter().flat_map(|(configured, real)| [*configured, real.as_path()]);
        let relative = roots.find_map(|root| path.strip_prefix(root).ok());
        relative.filter(|relative| !relative.as_os_str().is_empty()).unwrap_or(path).display().to_string()
    }

    /// Returns the path of a [name](Self::name), or `None` if no job may have that directory.
    pub(crate) fn grantable_path(&self, name: &str) -> Option<PathBuf> {
        let (name, root) = (Path::new(name), self.root.as_ref().map(|(_, real)| real.as_path()));
        let path = if name.is_absolute() { name.to_owned() } else { root?.join(name) };
        let is_plain = path.components().skip(1).all(|part| matches!(part, Component::Normal(_)));
        let contains_root = self
            .root
            .iter()
            .any(|(configured, real)| configured.starts_with(&path) || real.starts_with(&path));
        let root = root.filter(|root| path.starts_with(root));
        let is_hidden = self.policy.as_ref().is_some_and(|policy| policy.overlaps_hidden(&path, root));
        (is_plain && !contains_root && !is_hidden).then_some(path)
    }

    /// Returns the user of jobs if the mode of `path` does not let it read.
    pub(crate) fn denied_user(&self, path: &Path) -> Option<&str> {
        let access = if path.is_dir() { READ | EXECUTE } else { READ };
        let level =
            self.level.filter(|level| level.changes_user && !permits(&level.account, path, access))?;
        Some(&level.account.name)
    }
}
