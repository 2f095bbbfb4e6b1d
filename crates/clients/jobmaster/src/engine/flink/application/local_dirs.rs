//! Gives a Flink process its own subdirectory in each local directory that the installation or the run configures.
//!
//! Flink names its working directory after the process's id, which is unique only within an application, and a killed
//! process leaves its files behind. The subdirectories are deleted when the attempt ends, except for those
//! with a TaskManager's local state, which [`super::local_state`] keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::FLINK_TMP_DIR;
use crate::engine::flink::conf::Setting;

const TMP_DIRS: &str = "io.tmp.dirs";
const WORKING_DIR: &str = "process.working-dir";
const TASK_MANAGER_WORKING_DIR: &str = "process.taskmanager.working-dir";
const ROCKSDB_DIRS: &str = "state.backend.rocksdb.localdir";
const LOCAL_BACKUP_DIRS: &str = "execution.checkpointing.local-backup.dirs";
const BACKEND: [&str; 2] = ["state.backend.type", "state.backend"];
const OLDER_BACKUP_DIRS: &str = "taskmanager.state.local.root-dirs";

/// Flink names a RocksDB's log file after the database's whole path, unless that has over 251 characters. It overlooks that
/// a scale-in opens a second database at a longer path, whose log then fails the task at every restart. With what Flink
/// appends, a directory of this length is always over the limit.
const MIN_TASK_MANAGER_PATH: usize = 125;

/// Each key that names local directories, its deprecated names, and the separators of its list.
const KEYS: [(&str, &[&str], &[char]); 7] = [
    (TMP_DIRS, &["taskmanager.tmp.dirs"], &[',', '|', ':']),
    (WORKING_DIR, &[], &[]),
    ("process.jobmanager.working-dir", &[], &[]),
    (TASK_MANAGER_WORKING_DIR, &[], &[]),
    (ROCKSDB_DIRS, &["state.backend.rocksdb.checkpointdir"], &[',', ':']),
    ("state.backend.forst.local-dir", &[], &[',', ':']),
    (LOCAL_BACKUP_DIRS, &[OLDER_BACKUP_DIRS], &[',', ':']),
];

/// The local directories of one process.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LocalDirs {
    pub settings: Vec<Setting>,
    /// The subdirectories of this attempt.
    pub all: BTreeSet<PathBuf>,
    /// The subdirectories that a TaskManager's next attempt uses again.
    pub kept: BTreeSet<PathBuf>,
    /// False if local copies of RocksDB's files could not be hard links, so that each checkpoint would copy them all.
    pub suits_local_recovery: bool,
    /// Those of both kinds in a directory of the installation, which a sandbox makes writable. A run cannot widen its sandbox.
    pub granted: BTreeSet<PathBuf>,
}

/// The paths of one process.
pub(super) struct Process<'a> {
    /// The name of its subdirectories. They are deleted with the node's rights, so no other directory may have it.
    pub name: &'a str,
    pub current_dir: &'a Path,
    /// The parent of its temporary directory, if none is configured. Flink's defaults for all other keys are inside it.
    pub default_tmp: &'a Path,
    /// `None` for a JobManager.
    pub kept: Option<Kept<'a>>,
}

/// What stays the same for the attempts of a TaskManager on one node.
#[derive(Clone, Copy)]
pub(super) struct Kept<'a> {
    /// Like [`Process::name`].
    pub name: &'a str,
    /// The parent of its working directory, if no key names one.
    pub default_base: &'a Path,
    pub number: u32,
}

impl Process<'_> {
    /// Returns the subdirectory `name` of `base`, which is padded for a TaskManager. Flink creates only this one level.
    fn inside(&self, base: &Path, name: &str) -> PathBuf {
        let length = base.join(name).components().as_path().to_string_lossy().chars().count();
        let missing = if self.kept.is_some() { MIN_TASK_MANAGER_PATH.saturating_sub(length) } else { 0 };
        base.join(format!("{name}{}", "_".repeat(missing)))
    }
}

/// Returns the directories that each key of `settings` names.
fn bases(settings: &BTreeMap<String, String>, current_dir: &Path) -> BTreeMap<&'static str, Vec<PathBuf>> {
    let of_key = |(key, deprecated, separators): (&'static str, &[&str], &[char])| {
        let value = [key].iter().chain(deprecated).find_map(|key| settings.get(*key))?;
        let value = value.replace("file://", "").replace("file:", "");
        let bases = value.split(separators).map(str::trim).filter(|base| !base.is_empty());
        Some((key, Vec::from_iter(bases.map(|base| current_dir.join(base)))))
            .filter(|(_, all)| !all.is_empty())
    };
    KEYS.into_iter().filter_map(of_key).collect()
}

impl LocalDirs {
    /// The run's value of a key replaces the installation's.
    pub(crate) fn of(
        process: &Process<'_>,
        installation: &BTreeMap<String, String>,
        run: &BTreeMap<String, String>,
    ) -> Self {
        let mut chosen = bases(installation, process.current_dir);
        let is_lasting = |base: &&PathBuf| !base.starts_with(process.current_dir);
        let offered: BTreeSet<PathBuf> = chosen.values().flatten().filter(is_lasting).cloned().collect();
        chosen.extend(bases(run, process.current_dir));
        let mut dirs = Self { suits_local_recovery: true, ..Self::default() };
        if let Some(kept) = process.kept {
            let backend =
                [run, installation].into_iter().find_map(|all| BACKEND.iter().find_map(|key| all.get(*key)));
            let has_rocksdb = backend.is_some_and(|name| name.to_ascii_lowercase().contains("rocksdb"));
            dirs.keep_working_dir(process, kept, has_rocksdb, &mut chosen);
        }
        if !chosen.contains_key(TMP_DIRS) {
            dirs.set(TMP_DIRS, &[process.inside(process.default_tmp, FLINK_TMP_DIR)]);
        }
        for (key, bases) in chosen {
            let kept = process.kept.filter(|_| key == LOCAL_BACKUP_DIRS);
            let name = kept.map_or(process.name, |kept| kept.name);
            let paths = Vec::from_iter(bases.iter().map(|base| process.inside(base, name)));
            dirs.set(key, &paths);
            if kept.is_some() { dirs.kept.extend(paths) } else { dirs.all.extend(paths) }
        }
        let is_offered = |dir: &&PathBuf| dir.parent().is_some_and(|base| offered.contains(base));
        dirs.granted = dirs.all.union(&dirs.kept).filter(is_offered).cloned().collect();
        dirs
    }

    /// Chooses a TaskManager's working directory, in which Flink keeps its slots and its local state, and removes the keys
    /// that this settles from `chosen`.
    fn keep_working_dir(
        &mut self,
        process: &Process<'_>,
        kept: Kept<'_>,
        has_rocksdb: bool,
        chosen: &mut BTreeMap<&'static str, Vec<PathBuf>>,
    ) {
        // Flink would choose one of several at random. Its name makes the choice the same for each attempt.
        let choice = usize::from(blake3::hash(kept.name.as_bytes()).as_bytes()[0]);
        let configured = [TASK_MANAGER_WORKING_DIR, WORKING_DIR, ROCKSDB_DIRS, TMP_DIRS]
            .into_iter()
            // A job that does not depend on that one directory must start without it.
            .filter(|key| {
                *key != ROCKSDB_DIRS || (has_rocksdb && chosen.get(key).is_some_and(|bases| bases.len() == 1))
            })
            .filter_map(|key| chosen.get(key).map(|bases| bases[choice % bases.len()].clone()))
            .find(|base| !base.starts_with(process.current_dir));
        let base = configured.unwrap_or_else(|| kept.default_base.to_owned());
        let dir = process.inside(&base, kept.name);
        chosen.retain(|key, _| ![TASK_MANAGER_WORKING_DIR, WORKING_DIR].contains(key));
        if chosen.get(ROCKSDB_DIRS).is_some_and(|bases| bases[..] == [base]) {
            // Flink's default, which it empties at each start. A link between two mounts of a sandbox would fail.
            chosen.remove(ROCKSDB_DIRS);
            self.set(ROCKSDB_DIRS, &[dir.join(format!("tm_taskmanager-{}/tmp", kept.number))]);
        }
        self.suits_local_recovery =
            !chosen.contains_key(ROCKSDB_DIRS) && !chosen.contains_key(LOCAL_BACKUP_DIRS);
        self.set(TASK_MANAGER_WORKING_DIR, std::slice::from_ref(&dir));
        self.kept.insert(dir);
    }

    fn set(&mut self, key: &str, paths: &[PathBuf]) {
        let paths =
            Vec::from_iter(paths.iter().map(|path| path.components().as_path().display().to_string()));
        // Flink 1.19 knows only the older name of this key.
        let older = (key == LOCAL_BACKUP_DIRS).then_some(OLDER_BACKUP_DIRS);
        self.settings.extend([key].into_iter().chain(older).map(|name| (name.to_owned(), paths.join(","))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROCKSDB: (&str, &str) = (BACKEND[0], "rocksdb");

    fn of(installation: &[(&str, &str)], run: &[(&str, &str)]) -> LocalDirs {
        let map =
            |pairs: &[(&str, &str)]| pairs.iter().map(|&(key, value)| (key.into(), value.into())).collect();
        let process = Process {
            name: "own",
            current_dir: Path::new("/cwd"),
            default_tmp: Path::new("/tmp"),
            kept: None,
        };
        LocalDirs::of(&process, &map(installation), &map(run))
    }

    fn paths(paths: &[&str]) -> BTreeSet<PathBuf> {
        paths.iter().map(PathBuf::from).collect()
    }

    #[test]
    fn by_default_everything_is_in_the_attempts_temporary_directory() {
        let expected = LocalDirs {
            settings: vec![(TMP_DIRS.into(), "/tmp/metastore-flink".into())],
            suits_local_recovery: true,
            ..LocalDirs::default()
        };
        assert_eq!(of(&[], &[(TMP_DIRS, " ")]), expected);
    }

    /// Returns the directories of a TaskManager, and its settings without their padding.
    fn of_task_manager(installation: &[(&str, &str)]) -> (LocalDirs, BTreeMap<String, String>) {
        let kept = Some(Kept { name: "kept", default_base: Path::new("/local"), number: 2 });
        let process =
            Process { name: "own", current_dir: Path::new("/cwd"), default_tmp: Path::new("/tmp"), kept };
        let installation = installation.iter().map(|&(key, value)| (key.into(), value.into())).collect();
        let dirs = LocalDirs::of(&process, &installation, &BTreeMap::new());
        let settings = dirs.settings.iter().map(|(key, path)| (key.clone(), path.replace('_', ""))).collect();
        (dirs, settings)
    }

    #[test]
    fn a_task_managers_paths_are_too_long_to_name_a_log_file() {
        let (dirs, _) = of_task_manager(&[(ROCKSDB_DIRS, "/a,/b")]);
        let mut paths = dirs.settings.iter().flat_map(|(_, paths)| paths.split(','));
        assert!(paths.all(|path| path.len() >= MIN_TASK_MANAGER_PATH), "{dirs:?}");
    }

    #[test]
    fn a_task_manager_keeps_its_working_directory_on_the_configured_disk() {
        for (installation, working, is_granted, suits_local_recovery) in [
            (vec![], "/local/kept", false, true),
            (vec![(TMP_DIRS, "relative")], "/local/kept", false, true),
            (vec![(TMP_DIRS, "/a")], "/a/kept", true, true),
            (vec![(TMP_DIRS, "/a"), (WORKING_DIR, "/b")], "/b/kept", true, true),
            (vec![(TMP_DIRS, "/a"), (ROCKSDB_DIRS, "/ssd"), ROCKSDB], "/ssd/kept", true, true),
            (vec![(TMP_DIRS, "/a"), (ROCKSDB_DIRS, "/ssd")], "/a/kept", true, false),
            (vec![(TMP_DIRS, "/a"), (ROCKSDB_DIRS, "/b,/c"), ROCKSDB], "/a/kept", true, false),
            (vec![(WORKING_DIR, "/b"), (ROCKSDB_DIRS, "/ssd")], "/b/kept", true, false),
        ] {
            let (dirs, settings) = of_task_manager(&installation);
            assert_eq!(settings[TASK_MANAGER_WORKING_DIR], working);
            assert_eq!((dirs.kept.len(), dirs.kept.is_subset(&dirs.granted)), (1, is_granted), "{dirs:?}");
            assert!(
                dirs.all.is_disjoint(&dirs.kept) && dirs.suits_local_recovery == suits_local_recovery,
                "{dirs:?}"
            );
        }
        assert_eq!(
            of_task_manager(&[(ROCKSDB_DIRS, "/ssd"), ROCKSDB]).1[ROCKSDB_DIRS],
            "/ssd/kept/tmtaskmanager-2/tmp"
        );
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
