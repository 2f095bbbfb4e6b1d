//! Finds this process's control groups, and the limits that they and their ancestors set.

use std::fs;
use std::path::{Path, PathBuf};

/// The leaf in which a node runs on cgroup v2, beside the groups of its jobs.
pub(super) const OWN_SUBGROUP: &str = "metastore";

/// A cgroup hierarchy, and the directory in it where this process may create groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hierarchy {
    pub version: Version,
    pub directory: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    /// The v1 memory controller.
    Memory1,
    /// The v1 pids controller.
    Pids1,
    /// The v1 cpu controller.
    Cpu1,
    /// The v2 hierarchy, with the delegated controllers and `cgroup.kill`.
    Two,
}

/// Returns the hierarchies in which this process may create groups.
pub(super) fn own_hierarchies() -> Vec<Hierarchy> {
    let read = |file| fs::read_to_string(file).unwrap_or_default();
    hierarchies(&read("/proc/self/mountinfo"), &read("/proc/self/cgroup"))
}

/// Parses the contents of `/proc/self/mountinfo` and `/proc/self/cgroup`.
fn hierarchies(mounts: &str, own: &str) -> Vec<Hierarchy> {
    let own_path = |wanted: &str| {
        own.lines().find_map(|line| {
            let mut parts = line.splitn(3, ':').skip(1);
            let controllers = parts.next()?;
            controllers.split(',').any(|controller| controller == wanted).then(|| parts.next()).flatten()
        })
    };
    let mut found: Vec<Hierarchy> = Vec::new();
    for line in mounts.lines() {
        let Some((mount, file_system)) = line.split_once(" - ") else { continue };
        let mount: Vec<&str> = mount.split(' ').collect();
        let (Some(root), Some(point)) = (mount.get(3), mount.get(4)) else { continue };
        let file_system: Vec<&str> = file_system.split(' ').collect();
        let has =
            |controller| file_system.get(2).is_some_and(|all| all.split(',').any(|it| it == controller));
        let (version, own) = match file_system.first() {
            Some(&"cgroup2") => (Version::Two, own_path("")),
            Some(&"cgroup") if has("memory") => (Version::Memory1, own_path("memory")),
            Some(&"cgroup") if has("pids") => (Version::Pids1, own_path("pids")),
            Some(&"cgroup") if has("cpu") => (Version::Cpu1, own_path("cpu")),
            _ => continue,
        };
        // A container mounts only a subtree, so the path is relative to the mount's root.
        let Some(below) = own.and_then(|own| Path::new(own).strip_prefix(root).ok()) else { continue };
        let mut directory = Path::new(point).join(below);
        if version == Version::Two && directory.file_name().is_some_and(|name| name == OWN_SUBGROUP) {
            directory.pop();
        }
        if found.iter().all(|known| known.version != version) {
            found.push(Hierarchy { version, directory });
        }
    }
    found
}

/// Returns the lowest limits on memory, in bytes, and on CPU, in thousandths, that apply to this process and its jobs,
/// such as those of its container.
pub fn ceilings() -> (Option<u64>, Option<u64>) {
    ceilings_of(&own_hierarchies())
}

fn ceilings_of(all: &[Hierarchy]) -> (Option<u64>, Option<u64>) {
    let groups = || {
        all.iter().flat_map(|it| it.directory.ancestors().take_while(|at| at.join("cgroup.procs").exists()))
    };
    // Without a limit, a file has `max` or -1.
    let numbers = |group: &Path, files: &[&str]| -> Option<Vec<u64>> {
        let texts: Vec<_> =
            files.iter().filter_map(|file| fs::read_to_string(group.join(file)).ok()).collect();
        texts.iter().flat_map(|text| text.split_whitespace()).map(|word| word.parse().ok()).collect()
    };
    let memory = groups().filter_map(|group| numbers(group, &["memory.max", "memory.limit_in_bytes"])?.pop());
    let cpu = groups().filter_map(|group| {
        let [quota, period] =
            numbers(group, &["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"])?.try_into().ok()?;
        quota.saturating_mul(1000).checked_div(period)
    });
    (memory.min(), cpu.min())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(version: Version, directory: &str) -> Hierarchy {
        Hierarchy { version, directory: directory.into() }
    }

    const MOUNTS: &str = "\
28 25 0:24 / /sys/fs/cgroup ro - tmpfs tmpfs ro
29 28 0:25 / /sys/fs/cgroup/unified rw,nosuid - cgroup2 cgroup2 rw
31 28 0:27 / /sys/fs/cgroup/pids rw - cgroup cgroup rw,pids
32 28 0:28 /pod /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory";

    #[test]
    fn groups_are_made_below_the_own_one() {
        let own = "8:pids:/jobs\n4:memory:/pod/a\n0::/unit.service/inner\n";
        let wanted = [
            at(Version::Two, "/sys/fs/cgroup/unified/unit.service/inner"),
            at(Version::Pids1, "/sys/fs/cgroup/pids/jobs"),
            at(Version::Memory1, "/sys/fs/cgroup/memory/a"),
        ];
        assert_eq!(hierarchies(MOUNTS, own), wanted);
        // Outside of what is mounted, or of no such tree: none.
        assert_eq!(hierarchies(MOUNTS, "4:memory:/elsewhere\n"), []);
        assert_eq!(hierarchies("", own), []);
    }

    #[test]
    fn beside_the_own_subgroup_of_a_unit() {
        let found = hierarchies(MOUNTS, "0::/unit.service/metastore\n");
        assert_eq!(found, [at(Version::Two, "/sys/fs/cgroup/unified/unit.service")]);
    }

    #[test]
    fn the_lowest_limit_of_any_ancestor_applies() {
        let top = tempfile::tempdir().unwrap();
        for (group, files) in [
            ("pod", [("memory.max", "1000\n"), ("cpu.max", "max 100000\n")]),
            ("pod/app", [("memory.max", "max\n"), ("cpu.max", "150000 100000\n")]),
            ("v1", [("cpu.cfs_quota_us", "-1\n"), ("cpu.cfs_period_us", "100000\n")]),
            ("v1/app", [("cpu.cfs_quota_us", "25000\n"), ("cpu.cfs_period_us", "50000\n")]),
        ] {
            fs::create_dir(top.path().join(group)).unwrap();
            for (file, text) in files.into_iter().chain([("cgroup.procs", "")]) {
                fs::write(top.path().join(group).join(file), text).unwrap();
            }
        }
        let of = |version, group| ceilings_of(&[Hierarchy { version, directory: top.path().join(group) }]);
        assert_eq!(of(Version::Two, "pod/app"), (Some(1000), Some(1500)));
        assert_eq!(of(Version::Cpu1, "v1/app"), (None, Some(500)));
        assert_eq!(of(Version::Cpu1, "v1"), (None, None));
    }
}
