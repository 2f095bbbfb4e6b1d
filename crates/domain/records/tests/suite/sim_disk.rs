//! Simulates the package directories on the nodes' disks, and checks that the copy records match them.

use kv_client::Stored;
use records::keys::{CopyKey, PackageKey};
use records::packages::{self, CopyReport, drains};
use records::record::{CopyState, Package, PackageOrigin, PackageState};
use records::{JobId, PackageId, View, nodes};

use crate::sim::{Effect, NODES, Sim};
use crate::world::{NO_BYTES_YET, PACKAGE_BYTES, Proc};

/// The content of one package's directory on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PackageDir {
    /// The operation id in the directory's marker, or `None` for files that a user put there.
    pub op: Option<String>,
    pub content: String,
    /// True if a register has adopted these files from a user.
    pub adopted: bool,
    /// True once the node has seen the package READY. Adopted files then belong to the package permanently.
    pub confirmed: bool,
    pub damaged: bool,
}

impl PackageDir {
    pub(crate) fn of_user(content: &str) -> Self {
        Self { op: None, content: content.into(), adopted: false, confirmed: false, damaged: false }
    }
}

/// Returns the name of the content that has this digest.
pub(crate) fn content_of(digest: &str) -> String {
    digest.trim_start_matches("digest-").to_owned()
}

impl Sim {
    pub(crate) fn dir(&self, node: &str, package: &PackageId) -> Option<&PackageDir> {
        self.disk.get(&(node.to_owned(), package.clone()))
    }

    /// Returns true if the node has an intact copy from this operation.
    pub(crate) fn holds(&self, node: &str, package: &PackageId, op: &str) -> bool {
        self.dir(node, package).is_some_and(|dir| dir.op.as_deref() == Some(op) && !dir.damaged)
    }

    /// Puts the operation's files into the package's directory on the node.
    pub(crate) fn publish(&mut self, node: &str, package: &PackageId, op: &str, content: &str) {
        let dir = PackageDir { op: Some(op.into()), ..PackageDir::of_user(content) };
        self.disk.insert((node.to_owned(), package.clone()), dir);
    }

    /// Marks a user's files on the node as the copy of this register operation.
    pub(crate) fn adopt(&mut self, node: &str, package: &PackageId, op: &str) {
        if let Some(dir) = self.disk.get_mut(&(node.to_owned(), package.clone())) {
            *dir = PackageDir { op: Some(op.into()), adopted: true, ..dir.clone() };
        }
    }

    pub(crate) fn confirm(&mut self, node: &str, package: &PackageId, op: &str) {
        let dir = self.disk.get_mut(&(node.to_owned(), package.clone()));
        if let Some(dir) = dir.filter(|dir| dir.op.as_deref() == Some(op)) {
            dir.confirmed = true;
        }
    }

    /// Returns true if a main() that uses this package is running on the node.
    pub(crate) fn runs_on(&self, node: &Proc, package_id: &PackageId, op: &str) -> bool {
        self.mains.values().any(|main| {
            main.node == node.me
                && main.exit_state.is_none()
                && main.packages.iter().any(|package| package.id == *package_id && package.op == op)
        })
    }

    /// Deletes the operation's files from the node, or returns adopted files to their user.
    ///
    /// Checks that only a forced removal deletes files under a running main(), and that a user's files are deleted only if
    /// the package was READY.
    pub(crate) fn discard_copy(&mut self, node: &Proc, package: &PackageId, op: &str) {
        let at = (node.me.node.clone(), package.clone());
        let Some(dir) = self.disk.get(&at).filter(|dir| dir.op.as_deref() == Some(op)) else { return };
        let forced = self.is_forced(op);
        assert!(
            forced || !self.runs_on(node, package, op),
            "{package} {op} deleted under a main() {:#?}",
            self.log
        );
        if dir.adopted && !dir.confirmed {
            let back = PackageDir::of_user(&dir.content);
            self.disk.insert(at, back);
            return;
        }
        assert!(!dir.adopted || self.was_ready.contains(op), "{op}: a user's files deleted {:#?}", self.log);
        self.disk.remove(&at);
    }

    /// Returns true if the package was force-removed, which may delete files that a job uses.
    pub(crate) fn is_forced(&self, op: &str) -> bool {
        self.purged.contains(op)
    }

    /// Takes one step towards an intact copy on the node: reports a copy that is on disk, records FETCHING, or
    /// downloads the files.
    pub(crate) fn ensure_copy(&mut self, node: &Proc, package: &PackageId, op: &str, for_job: Option<JobId>) {
        let now = self.world.view();
        let Some(found) = now.get(&PackageKey::new(package)).unwrap().filter(|found| found.op == op) else {
            return;
        };
        let report = CopyReport { package: package.clone(), op: op.into(), me: node.me.clone(), for_job };
        let copy = now.get(&CopyKey::new(package, &node.me.node)).unwrap().filter(|copy| copy.op == op);
        let own_state = copy.filter(|copy| copy.incarnation == node.me.incarnation).map(|copy| copy.state);
        match self.dir(&node.me.node, package).cloned() {
            // The copy is intact, and at most needs to be reported.
            Some(dir) if dir.op.as_deref() == Some(op) && !dir.damaged => {
                // `drains` is true for a complete copy. While it drains, only a job that pins the package may use it.
                let usable = own_state.is_some_and(|state| {
                    state == CopyState::Present || (drains(state) && report.for_job.is_some())
                });
                if !usable {
                    self.send("present", node, packages::present(&now, &report, PACKAGE_BYTES), Effect::None);
                }
                return;
            }
            // The copy is damaged. Report that first, and replace it once no job runs on it.
            Some(dir) if dir.op.as_deref() == Some(op) => {
                if own_state != Some(CopyState::Corrupt) && own_state != Some(CopyState::Fetching) {
                    return self.send(
                        "corrupt",
                        node,
                        packages::corrupt(&now, &report, "app.jar CORRUPT"),
                        Effect::None,
                    );
                }
                if self.runs_on(node, package, op) {
                    return;
                }
            }
            // The files are left over from another operation.
            Some(PackageDir { op: Some(other), .. }) => self.discard_copy(node, package, &other),
            Some(PackageDir { op: None, .. }) | None => {}
        }
        if own_state != Some(CopyState::Fetching) {
            self.send("fetching", node, packages::fetching(&now, &report, NO_BYTES_YET), Effect::None);
            let copy = self.world.view().get(&CopyKey::new(package, &node.me.node)).unwrap();
            let is_recorded = copy.is_some_and(|copy| {
                copy.state == CopyState::Fetching && copy.incarnation == node.me.incarnation
            });
            // Half of the time, the download is left to a later step.
            if !is_recorded || (!self.faults_disabled && self.one_in(2)) {
                return;
            }
        }
        self.fetch(node, package, &found, &report);
    }

    /// Downloads the package, or records why the download failed.
    fn fetch(&mut self, node: &Proc, package: &PackageId, found: &Stored<Package>, report: &CopyReport) {
        let now = self.world.view();
        let wanted = content_of(found.manifest.as_deref().expect("announced"));
        let disk_is_full = !self.faults_disabled && self.one_in(12);
        let user_files = self.dir(&node.me.node, package).filter(|dir| dir.op.is_none()).cloned();
        let why = match &user_files {
            _ if disk_is_full => "no space left on device",
            Some(dir) if may_adopt_late(node, found) && dir.content == wanted => {
                self.adopt(&node.me.node, package, &found.op);
                return self.send(
                    "present",
                    node,
                    packages::present(&now, report, PACKAGE_BYTES),
                    Effect::None,
                );
            }
            Some(_) => "a user's files are in the package's directory",
            None if !self.has_source(&now, package, found) => "no source",
            None => {
                self.publish(&node.me.node, package, &found.op, &wanted);
                return self.send(
                    "present",
                    node,
                    packages::present(&now, report, PACKAGE_BYTES),
                    Effect::None,
                );
            }
        };
        self.send("failed", node, packages::failed(&now, report, why), Effect::None);
    }

    /// Returns true if a live node has a recorded and intact copy, or the coordinator still has the uploaded files.
    fn has_source(&self, view: &View, package: &PackageId, found: &Stored<Package>) -> bool {
        let is_alive = |node: &str| self.procs[node].is_some();
        NODES.iter().any(|process| {
            let copy = view.get(&CopyKey::new(package, &(*process).to_owned())).unwrap();
            let is_recorded = copy.is_some_and(|copy| drains(copy.state) && copy.op == found.op);
            let is_coordinator = found.state == PackageState::Creating && found.coordinator.node == *process;
            let staged = is_coordinator && self.creates.contains_key(&found.op);
            is_alive(process) && (is_recorded && self.holds(process, package, &found.op) || staged)
        })
    }

    /// Checks that each copy that a live node has recorded as PRESENT is on its disk, with the announced content.
    pub(crate) fn check_copies(&self) {
        let view = self.world.view();
        for (key, copy) in view.all::<CopyKey>().unwrap() {
            let package = view.get(&PackageKey::new(&key.package)).unwrap();
            let live = nodes::current(&view, &key.node).unwrap();
            let Some(package) = package.filter(|package| {
                package.op == copy.op && matches!(package.state, PackageState::Creating | PackageState::Ready)
            }) else {
                continue;
            };
            if copy.state != CopyState::Present
                || live.is_none_or(|live| live.incarnation != copy.incarnation)
            {
                continue;
            }
            let dir = self.dir(&key.node, &key.package);
            let matches_record = dir.is_some_and(|dir| {
                dir.op.as_ref() == Some(&copy.op)
                    && package.manifest.as_deref().map(content_of).as_ref() == Some(&dir.content)
            });
            assert!(matches_record, "{key:?} says {copy:?}, on disk is {dir:?} {:#?}", self.log);
        }
    }

    /// Counts the intact copies with the announced content on live nodes.
    pub(crate) fn intact_copies(&self, package: &PackageId, found: &Package) -> usize {
        let view = self.world.view();
        let is_copy = |node: &&&str| {
            let is_alive = nodes::current(&view, node).unwrap().is_some();
            let content = self.dir(node, package).map(|dir| &dir.content);
            is_alive
                && self.holds(node, package, &found.op)
                && content == found.manifest.as_deref().map(content_of).as_ref()
        };
        NODES.iter().filter(is_copy).count()
    }
}

/// Returns true if the node is a target of a register that became READY without it. It may then still adopt the user's
/// files.
fn may_adopt_late(node: &Proc, found: &Package) -> bool {
    found.origin == PackageOrigin::Register
        && found.targets.contains(&node.me.node)
        && packages::was_ready(found)
}
