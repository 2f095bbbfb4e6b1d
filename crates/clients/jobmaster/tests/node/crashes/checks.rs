//! Checks the state of a package after a crash, both in the store and on the nodes' disks.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use records::keys::{CopyKey, PackageKey};
use records::record::{CopyState, PackageState};
use records::{PackageId, View, nodes};

use super::points::Operation::{self, Register, RegisterUnequal};

/// The time limit of every wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
/// The path and the content of each file of the package.
pub(crate) const FILES: [(&str, &str); 2] = [("app.jar", "not read"), ("lib/dep.jar", "dep")];

/// A node's files.
#[derive(Clone, Copy)]
pub(crate) struct Disk<'a> {
    /// The node's name.
    pub node: &'a str,
    /// The node's work directory.
    pub work_dir: &'a Path,
}

impl Disk<'_> {
    /// Returns the directory of the node's copy of the package.
    pub(crate) fn root(&self, package: &PackageId) -> PathBuf {
        self.work_dir.join("icp").join(&package.name).join(&package.version)
    }

    /// Writes files into the package's directory, as an operator does before a register.
    pub(crate) fn write_files(&self, package: &PackageId, files: &[(&str, &str)]) {
        for (path, bytes) in files {
            let path = self.root(package).join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
    }

    /// Lists what operations have left behind: staged files, trash, and the descriptors of unconfirmed registers.
    ///
    /// A node keeps one descriptor file for each package. A count other than `expected_packages` is listed too.
    pub(crate) fn leftovers(&self, expected_packages: usize) -> Vec<String> {
        let store = self.work_dir.join("icp-store");
        let list =
            |dir: &str| fs::read_dir(store.join(dir)).into_iter().flatten().flatten().map(|e| e.path());
        let descriptors: Vec<_> = list("descriptors").collect();
        let tentative = descriptors
            .iter()
            .filter(|path| fs::read_to_string(path).is_ok_and(|text| text.contains("\"tentative\":true")));
        let mut left: Vec<String> = tentative.map(|path| path.display().to_string()).collect();
        left.extend(list("staging").chain(list("trash")).map(|path| path.display().to_string()));
        if descriptors.len() != expected_packages {
            left.push(format!("{} descriptors", descriptors.len()));
        }
        left
    }

    /// Lists all files in the work directory.
    pub(crate) fn files(&self) -> Vec<String> {
        tree(self.work_dir)
    }
}

/// Returns true if the package is READY, and each node has a complete copy that its current incarnation has reported as
/// PRESENT.
pub(crate) fn is_everywhere(view: &View, app: &PackageId, disks: &[Disk<'_>; 2]) -> bool {
    let Some(found) = view.get(&PackageKey::new(app)).unwrap() else { return false };
    let has_copy = |disk: &Disk<'_>| {
        let copy = view.get(&CopyKey::new(app, &disk.node.to_owned())).unwrap();
        let current = nodes::current(view, disk.node).unwrap();
        let is_complete = FILES.iter().all(|(path, bytes)| {
            fs::read_to_string(disk.root(app).join(path)).is_ok_and(|text| text == *bytes)
        });
        let is_reported = copy.is_some_and(|copy| {
            copy.state == CopyState::Present
                && current.is_some_and(|current| current.incarnation == copy.incarnation)
        });
        let expected_packages = 1;
        is_complete && is_reported && disk.leftovers(expected_packages).is_empty()
    };
    found.state == PackageState::Ready && disks.iter().all(has_copy)
}

/// Returns true if no package has a record in the store or a file on a disk. The files that a user provided for a
/// register must still exist. `view` must cover the whole store.
pub(crate) fn is_nowhere(view: &View, operation: Operation, disks: &[Disk<'_>; 2]) -> bool {
    let is_clean = |disk: &Disk<'_>| {
        let files = tree(&disk.work_dir.join("icp"));
        let has_expected_files = match operation {
            Register => files.iter().filter(|path| path.ends_with(".jar")).count() == FILES.len(),
            RegisterUnequal => !files.is_empty(),
            _ => !files.iter().any(|path| path.ends_with(".jar")),
        };
        let expected_packages = 0;
        has_expected_files && disk.leftovers(expected_packages).is_empty()
    };
    records_left(view) == 0 && disks.iter().all(is_clean)
}

/// Counts the records of packages. It skips each node's last change notice, which lasts as long as the node.
pub(crate) fn records_left(view: &View) -> usize {
    view.snapshot().scan(b"/icp/").filter(|kv| records::packages::noticed_package(kv).is_none()).count()
}

/// Returns true if no operation is in progress: the package is READY or has no record.
pub(crate) fn is_settled(view: &View, app: &PackageId) -> bool {
    view.get(&PackageKey::new(app)).unwrap().is_none_or(|found| found.state == PackageState::Ready)
}

/// Lists all records and files, for a failure message.
pub(crate) fn describe_state(view: &View, disks: &[Disk<'_>; 2]) -> String {
    let keys: Vec<String> =
        view.snapshot().iter().map(|kv| format!("{:?} = {:?}", kv.key, kv.value)).collect();
    let disks = disks.map(|disk| disk.files());
    format!("{}\n{disks:#?}", keys.join("\n"))
}

/// Lists all files below a directory.
pub(crate) fn tree(path: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() { found.extend(tree(&path)) } else { found.push(path.display().to_string()) }
    }
    found
}
