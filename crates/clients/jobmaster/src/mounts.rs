//! Notices a shared path whose file system is not mounted. A job would read an empty directory there, and write its
//! state to the local disk.
//!
//! A directory is a mount point if `/etc/fstab` or a systemd unit says so, or if it was one when the node last started.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::config::NodeConfig;

/// The file in the work directory that lists the mount points of the last start.
const REMEMBERED: &str = "mounts";

/// The mount points above some paths.
#[derive(Debug, Default)]
pub(crate) struct Mounts(BTreeSet<PathBuf>);

/// The directories that are expected to be mount points.
#[derive(Default)]
struct Expected {
    always: BTreeSet<PathBuf>,
    /// These may have become ordinary directories, so they count only while they are empty.
    if_empty: BTreeSet<PathBuf>,
}

impl Mounts {
    /// Finds the mount points of the node's shared paths. Fails if one is not mounted.
    pub(crate) fn of_node(config: &NodeConfig) -> Result<Self, String> {
        let state = config.flink_state_dir.trim();
        let state = state.strip_prefix("file://").or(state.strip_prefix("file:")).unwrap_or(state);
        let shared = config.sandbox.read_paths.iter().chain(&config.sandbox.write_paths).map(String::as_str);
        let paths = shared.chain([state]).map(Path::new).filter(|path| path.is_absolute());
        let mut expected = Expected::of_host();
        let remembered = fs::read_to_string(config.work_dir.join(REMEMBERED)).unwrap_or_default();
        expected.if_empty.extend(remembered.lines().map(PathBuf::from));
        let mounts = expected.above(paths, &mounted());
        mounts.problem().map_or(Ok(mounts), Err)
    }

    /// Finds the mount points of `paths`, which need not exist.
    pub(crate) fn of_paths(paths: &BTreeSet<PathBuf>) -> Self {
        match paths.is_empty() {
            true => Self::default(),
            false => Expected::of_host().above(paths.iter().map(PathBuf::as_path), &mounted()),
        }
    }

    /// Stores the mount points for the next start, which may follow a reboot.
    pub(crate) fn remember(&self, work_dir: &Path) {
        let lines: Vec<_> = self.0.iter().map(|point| point.to_string_lossy()).collect();
        let (path, text) = (work_dir.join(REMEMBERED), lines.join("\n"));
        // A node must start on a full disk, on which a rewrite could lose the file.
        if fs::read_to_string(&path).ok().as_ref() != Some(&text) {
            let _ = fs::write(path, text);
        }
    }

    /// Names a mount point that is not mounted now. It accesses none, because a remote file system can hang.
    pub(crate) fn problem(&self) -> Option<String> {
        let mounted = (!self.0.is_empty()).then(mounted).filter(|mounted| !mounted.is_empty())?;
        let missing = self.0.difference(&mounted).next()?.display();
        Some(format!(
            "{missing} holds a shared path, and is not mounted; mount it, or, if it is no longer a mount point, remove \
             it from /etc/fstab, create a file in it and restart the node"
        ))
    }
}

impl Expected {
    fn of_host() -> Self {
        let mut expected = Self::of_fstab(&read("/etc/fstab"));
        let units =
            fs::read_dir("/etc/systemd/system").into_iter().flatten().flatten().map(|unit| unit.path());
        for unit in units.filter(|unit| unit.extension().is_some_and(|suffix| suffix == "mount")) {
            let text = read(unit);
            expected.always.extend(
                text.lines().filter_map(|line| line.trim().strip_prefix("Where=")).map(PathBuf::from),
            );
        }
        expected
    }

    fn of_fstab(text: &str) -> Self {
        let mut expected = Self::default();
        for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
            let fields: Vec<_> = line.split_whitespace().collect();
            let is_manual = fields.get(3).is_some_and(|options| options.split(',').any(|it| it == "noauto"));
            let points = if is_manual { &mut expected.if_empty } else { &mut expected.always };
            points.extend(fields.get(1).map(|point| unescape(point)));
        }
        expected
    }

    /// Returns the directories above `paths` that are mount points, or should be.
    fn above<'a>(&self, paths: impl Iterator<Item = &'a Path>, mounted: &BTreeSet<PathBuf>) -> Mounts {
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let is_empty = |path: &Path| !fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some());
        let mut points = BTreeSet::new();
        // Any directory on the way may be a link into another file system.
        for path in paths.flat_map(Path::ancestors).flat_map(|path| [path.to_owned(), real(path)]) {
            let is_point = |dir: &&Path| {
                mounted.contains(*dir)
                    || self.always.contains(*dir)
                    || (self.if_empty.contains(*dir) && is_empty(dir))
            };
            points.extend(path.ancestors().filter(|dir| dir.parent().is_some()).filter(is_point).map(real));
        }
        Mounts(points)
    }
}

fn read(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// The mount points of this process. An automount point is among them: an access to it waits or fails.
fn mounted() -> BTreeSet<PathBuf> {
    read("/proc/self/mountinfo").lines().filter_map(|line| line.split(' ').nth(4)).map(unescape).collect()
}

fn unescape(field: &str) -> PathBuf {
    field.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\134", r"\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_mount_point_above_a_path_must_be_mounted() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().canonicalize().unwrap();
        for directory in ["nas 1/state", "manual", "used/data"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        std::os::unix::fs::symlink("nas 1", root.join("link")).unwrap();
        let fstab = r"/dev/a / ext4 defaults
            nas:/x ROOT/nas\0401/ nfs _netdev,nofail
            # nas:/y ROOT/old nfs defaults
            /dev/b ROOT/manual ext4 noauto
            /dev/c ROOT/used ext4 ro,noauto";
        let expected = Expected::of_fstab(&fstab.replace("ROOT", root.to_str().unwrap()));
        let problem = |path| expected.above([root.join(path).as_path()].into_iter(), &mounted()).problem();
        for path in ["nas 1/state", "link/new/directory", "manual"] {
            assert!(problem(path).is_some_and(|text| text.contains("is not mounted")), "{path}");
        }
        for path in ["old", "used/data", "nas 10"] {
            assert_eq!(problem(path), None, "{path}");
        }
    }
}
