//! Gives a Flink process its own subdirectory in each local directory that the installation or the run configures.
//!
//! Flink names its working directory after the process's id, which is unique only within an application, and a killed
//! process leaves its files behind. The subdirectories are deleted when the attempt ends.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::engine::flink::conf::Setting;

const TMP_DIRS: &str = "io.tmp.dirs";
const LOCAL_BACKUP_DIRS: &str = "execution.checkpointing.local-backup.dirs";

/// Flink names a RocksDB's log file after the database's whole path, unless that has over 251 characters. It overlooks that
/// a scale-in opens a second database at a longer path, whose log then fails the task at every restart. With what Flink
/// appends, a directory of this length is always over the limit.
const MIN_TASK_MANAGER_PATH: usize = 125;

/// Each key that names local directories, its deprecated names, and the separators of its list.
const KEYS: [(&str, &[&str], &[char]); 7] = [
    (TMP_DIRS, &["taskmanager.tmp.dirs"], &[',', '|', ':']),
    ("process.working-dir", &[], &[]),
    ("process.jobmanager.working-dir", &[], &[]),
    ("process.taskmanager.working-dir", &[], &[]),
    ("state.backend.rocksdb.localdir", &["state.backend.rocksdb.checkpointdir"], &[',', ':']),
    ("state.backend.forst.local-dir", &[], &[',', ':']),
    (LOCAL_BACKUP_DIRS, &["taskmanager.state.local.root-dirs"], &[',', ':']),
];

/// The local directories of one process.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LocalDirs {
    pub settings: Vec<Setting>,
    /// The process's subdirectories.
    pub all: BTreeSet<PathBuf>,
    /// Those in a directory of the installation, which a sandbox makes writable. A run cannot widen its sandbox.
    pub granted: BTreeSet<PathBuf>,
}

/// The paths of one process.
pub(super) struct Process<'a> {
    /// The name of its subdirectories. They are deleted with the node's rights, so no other directory may have it.
    pub name: &'a str,
    pub current_dir: &'a Path,
    /// Its temporary directory, if none is configured. Flink's defaults for all other keys are inside it.
    pub default_tmp: &'a Path,
    pub is_task_manager: bool,
}

impl Process<'_> {
    /// Returns the subdirectory `name` of `base`, which is padded for a TaskManager. Flink creates only this one level.
    fn inside(&self, base: &Path, name: &str) -> PathBuf {
        let length = base.join(name).components().as_path().to_string_lossy().chars().count();
        let missing = if self.is_task_manager { MIN_TASK_MANAGER_PATH.saturating_sub(length) } else { 0 };
        base.join(format!("{name}{}", "_".repeat(missing)))
    }
}

impl LocalDirs {
    /// The run's value of a key replaces the installation's.
    pub fn of(
        process: &Process<'_>,
        installation: &BTreeMap<String, String>,
        run: &BTreeMap<String, String>,
    ) -> Self {
        let (mut dirs, mut offered) = (Self::default(), BTreeSet::new());
        for (key, deprecated, separators) in KEYS {
            let subdirectories = |settings: &BTreeMap<String, String>| -> Vec<PathBuf> {
                let value = [key].iter().chain(deprecated).find_map(|key| settings.get(*key));
                let value = value.map(|value| value.replace("file://", "").replace("file:", ""));
                let bases = value.iter().flat_map(|value| value.split(separators)).map(str::trim);
                let bases = bases.filter(|base| !base.is_empty());
                bases.map(|base| process.inside(&process.current_dir.join(base), process.name)).collect()
            };
            let (installed, stated) = (subdirectories(installation), subdirectories(run));
            offered.extend(installed.iter().filter(|path| !path.starts_with(process.current_dir)).cloned());
            let chosen = if stated.is_empty() { installed } else { stated };
            let paths: Vec<_> = chosen.iter().map(|path| path.display().to_string()).collect();
            if !paths.is_empty() {
                // Flink 1.19 knows only the older name of this key.
                let older = deprecated.iter().filter(|_| key == LOCAL_BACKUP_DIRS);
                dirs.settings.extend([key].iter().chain(older).map(|name| ((*name).into(), paths.join(","))));
            } else if key == TMP_DIRS {
                let tmp = process.inside(process.default_tmp, "");
                dirs.settings.push((key.into(), tmp.components().as_path().display().to_string()));
            }
            dirs.all.extend(chosen);
        }
        dirs.granted = &dirs.all & &offered;
        dirs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(installation: &[(&str, &str)], run: &[(&str, &str)]) -> LocalDirs {
        let map =
            |pairs: &[(&str, &str)]| pairs.iter().map(|&(key, value)| (key.into(), value.into())).collect();
        let process = Process {
            name: "own",
            current_dir: Path::new("/cwd"),
            default_tmp: Path::new("/tmp"),
            is_task_manager: false,
        };
        LocalDirs::of(&process, &map(installation), &map(run))
    }

    fn paths(paths: &[&str]) -> BTreeSet<PathBuf> {
        paths.iter().map(PathBuf::from).collect()
    }

    #[test]
    fn by_default_everything_is_in_the_attempts_temporary_directory() {
        let expected = LocalDirs { settings: vec![(TMP_DIRS.into(), "/tmp".into())], ..LocalDirs::default() };
        assert_eq!(of(&[], &[(TMP_DIRS, " ")]), expected);
    }

    #[test]
    fn a_task_managers_paths_are_too_long_to_name_a_log_file() {
        let (current_dir, default_tmp) = (Path::new("/cwd"), Path::new("/tmp"));
        let process = Process { name: "own", current_dir, default_tmp, is_task_manager: true };
        let installation = BTreeMap::from([("state.backend.rocksdb.localdir".into(), "/ssd".into())]);
        let settings = LocalDirs::of(&process, &installation, &BTreeMap::new()).settings;
        for ((_, path), own) in settings.iter().zip(["/tmp/", "/ssd/own"]) {
            assert!(path.trim_end_matches('_') == own && path.len() >= MIN_TASK_MANAGER_PATH, "{path}");
        }
    }

    #[test]
    fn each_configured_directory_gets_a_subdirectory() {
        let rocksdb = "state.backend.rocksdb.localdir";
        let dirs = of(&[("taskmanager.tmp.dirs", "/a:/b, c"), (rocksdb, "file:///ssd")], &[]);
        let expected = [(TMP_DIRS, "/a/own,/b/own,/cwd/c/own"), (rocksdb, "/ssd/own")];
        assert_eq!(dirs.settings, expected.map(|(key, value)| (key.to_owned(), value.to_owned())));
        assert_eq!(dirs.granted, paths(&["/a/own", "/b/own", "/ssd/own"]));
    }

    #[test]
    fn local_backups_are_set_under_both_names() {
        let older = "taskmanager.state.local.root-dirs";
        let settings = BTreeMap::from_iter(of(&[(older, "/ssd")], &[]).settings);
        assert_eq!([&settings[older], &settings[LOCAL_BACKUP_DIRS]], ["/ssd/own"; 2]);
    }

    #[test]
    fn a_run_is_granted_only_directories_of_the_installation() {
        let dirs =
            of(&[(TMP_DIRS, "/a,/b")], &[(TMP_DIRS, "/etc,/a/../etc"), ("process.working-dir", "/b/")]);
        assert_eq!(dirs.all, paths(&["/a/../etc/own", "/b/own", "/etc/own"]));
        assert_eq!(dirs.granted, paths(&["/b/own"]));
    }
}
