//! Enables the cgroup v2 controllers for the groups of jobs.
//!
//! Delegation only makes controllers available. A group must enable them for its children, and cannot while it has
//! processes. So the node first moves those into a leaf.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::getxattr;
use rustix::process::geteuid;

use super::hierarchy::{OWN_SUBGROUP, Version, own_hierarchies};

const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];
/// A process can start in the group while the others are being moved.
const MOVE_ROUNDS: usize = 5;
/// An empty group beside the leaf. It records that the service manager starts the node in the delegated group itself.
const MOVED_MARK: &str = "metastore-moved";
/// The leaf in which systemd runs `ExecStopPost`.
const CONTROL_SUBGROUP: &str = ".control";
/// The exit status of a start in which systemd could not enter the unit's group.
const EXIT_CGROUP: &str = "219";

/// Enables the controllers that this process's v2 group has. The error says why jobs cannot use them.
pub fn enable_controllers() -> Result<(), String> {
    let Some(group) = own_hierarchies().into_iter().find(|it| it.version == Version::Two) else {
        return Ok(());
    };
    let group = group.directory;
    let (available, enabled) = (words(&group, "cgroup.controllers"), words(&group, "cgroup.subtree_control"));
    let has = |list: &[String], name: &str| list.iter().any(|it| it == name);
    let missing: Vec<_> =
        CONTROLLERS.into_iter().filter(|name| has(&available, name) && !has(&enabled, name)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    if !is_delegated(&group) {
        return Err(format!(
            "{} is not delegated: run the node in a systemd unit with Delegate=yes",
            group.display()
        ));
    }
    let enable = || {
        // Only the root of the whole hierarchy lacks this file, and it may keep its processes.
        if group.join("cgroup.type").exists() {
            move_to_leaf(&group)?;
        }
        // One at a time: the kernel rejects `cpu` while a real-time process exists.
        let results =
            missing.iter().map(|name| fs::write(group.join("cgroup.subtree_control"), format!("+{name}")));
        results.collect::<Vec<_>>().into_iter().collect::<io::Result<()>>()
    };
    enable().map_err(|error| format!("failed to enable the controllers of {}: {error}", group.display()))
}

/// Lets systemd start the next process while jobs remain in the unit's group. Before version 254 it has no
/// `DelegateSubgroup`, and starts it in that group, which the kernel rejects while the group has enabled controllers.
/// Call it from `ExecStopPost`.
pub fn disable_controllers() -> io::Result<()> {
    let own = own_hierarchies().into_iter().find(|it| it.version == Version::Two).map(|it| it.directory);
    let Some(group) = own.as_deref().filter(|own| own.ends_with(CONTROL_SUBGROUP)).and_then(Path::parent)
    else {
        return Ok(());
    };
    // systemd deletes the empty mark when the unit stops, so an earlier call may have missed it.
    let has_failed = std::env::var("EXIT_STATUS").is_ok_and(|status| status == EXIT_CGROUP);
    if !has_failed && !group.join(MOVED_MARK).exists() {
        return Ok(());
    }
    let all: Vec<String> =
        words(group, "cgroup.subtree_control").iter().map(|name| format!("-{name}")).collect();
    fs::write(group.join("cgroup.subtree_control"), all.join(" "))
}

fn words(group: &Path, file: &str) -> Vec<String> {
    fs::read_to_string(group.join(file)).unwrap_or_default().split_whitespace().map(Into::into).collect()
}

/// True if no other manager expects to start processes in the group. Root could write to any.
fn is_delegated(group: &Path) -> bool {
    let is_marked = |name: &str| getxattr(group, name, &mut [0; 1][..]).is_ok();
    let is_container = !group.with_file_name("cgroup.procs").exists();
    if is_container || is_marked("user.delegate") || is_marked("trusted.delegate") {
        return true;
    }
    // systemd marks a group since version 251, but always gave it to the service's user. A login session's groups
    // belong to their user too, and have other programs.
    let program = |pid: &str| fs::read_link(format!("/proc/{pid}/exe")).ok();
    let processes = words(group, "cgroup.procs");
    let is_owned = !geteuid().is_root() && group.metadata().is_ok_and(|it| it.uid() == geteuid().as_raw());
    processes.is_empty() || (is_owned && processes.iter().all(|pid| program(pid) == program("self")))
}

fn move_to_leaf(group: &Path) -> io::Result<()> {
    let leaf = group.join(OWN_SUBGROUP);
    fs::create_dir_all(&leaf)?;
    if !words(group, "cgroup.procs").is_empty() {
        fs::create_dir_all(group.join(MOVED_MARK))?;
    }
    for _ in 0..MOVE_ROUNDS {
        for pid in words(group, "cgroup.procs") {
            // The process may have exited. One that stays fails the caller's next write.
            let _ = fs::write(leaf.join("cgroup.procs"), pid);
        }
    }
    Ok(())
}
