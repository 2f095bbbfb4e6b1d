//! Tells which paths are deleted with the process that writes to them, and so must not hold state (P9).
//!
//! The plugin's `StorageCheck` gets both lists, because only it sees the directory that main() chooses.

use std::path::{Component, Path, PathBuf};

use records::JobId;
use records::record::Job;

use super::{ApplicationSupport, Member, stated_savepoint_dir};
use crate::config::NodeOptions;
use crate::engine::flink::conf::Setting;

/// What a sandbox with its own root mounts for each process.
const OF_SANDBOX: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];

/// Of the directories that contain a path, the innermost one decides.
pub(crate) struct PrivateDirs {
    private: Vec<PathBuf>,
    shared: Vec<PathBuf>,
    state_dir: String,
}

impl PrivateDirs {
    pub(crate) fn of(options: &NodeOptions, support: &ApplicationSupport) -> Self {
        let mut private = vec![support.work_dir.join("jobs")];
        if options.sandbox.level.as_ref().is_some_and(|level| level.has_own_root) {
            private.extend(OF_SANDBOX.map(PathBuf::from));
        }
        let mut shared = Vec::from_iter(options.config.sandbox.write_paths.iter().map(PathBuf::from));
        shared.extend(support.installations.local_state_dir().map(PathBuf::from));
        Self { private, shared, state_dir: support.installations.state_dir.clone() }
    }

    /// True if Flink would write to a private directory at this path or URL.
    pub(crate) fn contains(&self, location: &str) -> bool {
        let location = location.trim();
        let path = match location.split_once(':') {
            Some(("file", path)) => path,
            Some((scheme, _)) if !scheme.contains('/') => return false,
            _ => location,
        };
        let path = without_parents(Path::new(path));
        let depth = |directories: &[PathBuf]| {
            directories.iter().filter(|dir| path.starts_with(dir)).map(|dir| dir.components().count()).max()
        };
        // A relative path is in the working directory.
        path.is_relative() || depth(&self.private) > depth(&self.shared)
    }

    /// Fails if savepoints in this directory would be lost.
    pub(crate) fn check_savepoint_dir(&self, directory: &str) -> Result<(), String> {
        if !self.contains(directory) {
            return Ok(());
        }
        Err(format!(
            "savepoints in {directory} would be lost, because that directory is deleted with each process: set the \
             deployment's savepoint-dir to shared storage, or name no directory to use the state directory"
        ))
    }

    /// Returns the default directory for savepoints, if the job's configuration names a private one. Only a new job of a
    /// stateful deployment is rejected for that, and the savepoints of any other job must not be lost either.
    pub(crate) fn other_savepoint_dir(&self, id: &JobId, job: &Job) -> Option<String> {
        let is_private = self.contains(stated_savepoint_dir(job)?);
        is_private.then(|| format!("{}/{}/savepoints", self.state_dir, Member::of(id, job).directory))
    }

    pub(super) fn settings(&self) -> [Setting; 2] {
        [("private", &self.private), ("shared", &self.shared)].map(|(name, directories)| {
            let list = Vec::from_iter(directories.iter().map(|dir| dir.to_string_lossy())).join(":");
            (format!("high-availability.metastore.graph.{name}-dirs"), list)
        })
    }
}

fn without_parents(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(part);
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_directory_decides() {
        let dirs = PrivateDirs {
            private: vec!["/tmp".into(), "/data/work".into()],
            shared: vec!["/tmp/state".into(), "/data".into()],
            state_dir: String::new(),
        };
        for lost in
            ["file:///tmp/a", "file:/tmp", "/tmp/state/../a", "/data/work/1", "savepoints", "/tmp/a:b"]
        {
            assert!(dirs.contains(lost), "{lost}");
        }
        for kept in ["file:///tmp/state/a", "/tmpfs", "/data/a", "s3://tmp/a", "hdfs:///tmp/a", "/mnt/a"] {
            assert!(!dirs.contains(kept), "{kept}");
        }
    }
}
