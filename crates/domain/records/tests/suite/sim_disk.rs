//! Simulates the package directories on the nodes' disks, and checks that the copy records match them.

use kv_client::Stored;
use records::keys::{CopyKey, UnitKey};
use records::packages::{self, CopyReport, drains};
use records::record::{CopyState, Unit, UnitOrigin, UnitState};
use records::{JobId, UnitId, View, nodes};

use crate::sim::{Effect, SERVERS, Sim};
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
    pub(crate) fn dir(&self, node: &str, unit: &UnitId) -> Option<&PackageDir> {
        self.disk.get(&(node.to_owned(), unit.clone()))
    }

    /// Returns true if the node has an intact copy from this operation.
    pub(crate) fn holds(&self, node: &str, unit: &UnitId, op: &str) -> bool {
        self.dir(node, unit).is_some_and(|dir| dir.op.as_deref() == Some(op) && !dir.damaged)
    }

    /// Puts the operation's files into the package's directory on the node.
    pub(crate) fn publish(&mut self, node: &str, unit: &UnitId, op: &str, content: &str) {
        let dir = PackageDir { op: Some(op.into()), ..PackageDir::of_user(content) };
        self.disk.insert((node.to_owned(), unit.clone()), dir);
    }

    /// Marks a user's files on the node as the copy of this register operation.
    pub(crate) fn adopt(&mut self, node: &str, unit: &UnitId, op: &str) {
        if let Some(dir) = self.disk.get_mut(&(node.to_owned(), unit.clone())) {
            *dir = PackageDir { op: Some(op.into()), adopted: true, ..dir.clone() };
        }
    }

    pub(crate) fn confirm(&mut self, node: &str, unit: &UnitId, op: &str) {
        let dir = self.disk.get_mut(&(node.to_owned(), unit.clone()));
        if let Some(dir) = dir.filter(|dir| dir.op.as_deref() == Some(op)) {
            dir.confirmed = true;
        }
    }

    /// Returns true if a main() that uses this package is running on the node.
    pub(crate) fn runs_on(&self, node: &Proc, unit: &UnitId, op: &str) -> bool {
        self.mains.values().any(|main| {
            main.node == node.me
                && main.exit_state.is_none()
                && main.packages.iter().any(|package| package.unit == *unit && package.op == op)
        })
    }

    /// Deletes the operation's files from the node, or returns adopted files to their user.
    ///
    /// Checks that only a forced removal deletes files under a running main(), and that a user's files are deleted only if
    /// the package was READY.
    pub(crate) fn discard_copy(&mut self, node: &Proc, unit: &UnitId, op: &str) {
        let at = (node.me.node.clone(), unit.clone());
        let Some(dir) = self.disk.get(&at).filter(|dir| dir.op.as_deref() == Some(op)) else { return };
        let forced = self.is_forced(op);
        assert!(
            forced || !self.runs_on(node, unit, op),
            "{unit} {op} deleted under a main() {:#?}",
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
    pub(crate) fn ensure_copy(&mut self, node: &Proc, unit: &UnitId, op: &str, for_job: Option<JobId>) {
        let now = self.world.view();
        let Some(found) = now.get(&UnitKey::new(unit)).unwrap().filter(|found| found.op == op) else {
            return;
        };
        let report = CopyReport { unit: unit.clone(), op: op.into(), me: node.me.clone(), for_job };
        let copy = now.get(&CopyKey::new(unit, &node.me.node)).unwrap().filter(|copy| copy.op == op);
        let own_state = copy.filter(|copy| copy.incarnation == node.me.incarnation).map(|copy| copy.state);
        match self.dir(&node.me.node, unit).cloned() {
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
                if self.runs_on(node, unit, op) {
                    return;
                }
            }
            // The files are left over from another operation.
            Some(PackageDir { op: Some(other), .. }) => self.discard_copy(node, unit, &other),
            Some(PackageDir { op: None, .. }) | None => {}
        }
        if own_state != Some(CopyState::Fetching) {
            self.send("fetching", node, packages::fetching(&now, &report, NO_BYTES_YET), Effect::None);
            let copy = self.world.view().get(&CopyKey::new(unit, &node.me.node)).unwrap();
            let is_recorded = copy.is_some_and(|copy| {
                copy.state == CopyState::Fetching && copy.incarnation == node.me.incarnation
            });
            // Half of the time, the download is left to a later step.
            if !is_recorded || (!self.faults_disabled && self.one_in(2)) {
                return;
            }
        }
        self.fetch(node, unit, &found, &report);
    }

    /// Downloads the package, or records why the download failed.
    fn fetch(&mut self, node: &Proc, unit: &UnitId, found: &Stored<Unit>, report: &CopyReport) {
        let now = self.world.view();
        let wanted = content_of(found.manifest.as_deref().expect("announced"));
        let disk_is_full = !self.faults_disabled && self.one_in(12);
        let user_files = self.dir(&node.me.node, unit).filter(|dir| dir.op.is_none()).cloned();
        let why = match &user_files {
            _ if disk_is_full => "no space left on device",
            Some(dir) if may_adopt_late(node, found) && dir.content == wanted => {
                self.adopt(&node.me.node, unit, &found.op);
                return self.send(
                    "present",
                    node,
                    packages::present(&now, report, PACKAGE_BYTES),
                    Effect::None,
                );
            }
            Some(_) => "a user's files are in the package's directory",
            None if !self.has_source(&now, unit, found) => "no source",
            None => {
                self.publish(&node.me.node, unit, &found.op, &wanted);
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
    fn has_source(&self, view: &View, unit: &UnitId, found: &Stored<Unit>) -> bool {
        let is_alive = |node: &str| self.procs[node].is_some();
        SERVERS.iter().any(|server| {
            let copy = view.get(&CopyKey::new(unit, &(*server).to_owned())).unwrap();
            let is_recorded = copy.is_some_and(|copy| drains(copy.state) && copy.op == found.op);
            let is_coordinator = found.state == UnitState::Creating && found.coordinator.node == *server;
            let staged = is_coordinator && self.creates.contains_key(&found.op);
            is_alive(server) && (is_recorded && self.holds(server, unit, &found.op) || staged)
        })
    }

    /// Checks that each copy that a live node has recorded as PRESENT is on its disk, with the announced content.
    pub(crate) fn check_copies(&self) {
        let view = self.world.view();
        for (key, copy) in view.all::<CopyKey>().unwrap() {
            let unit = view.get(&UnitKey::new(&key.unit)).unwrap();
            let live = nodes::current(&view, &key.node).unwrap();
            let Some(unit) = unit.filter(|unit| {
                unit.op == copy.op && matches!(unit.state, UnitState::Creating | UnitState::Ready)
            }) else {
                continue;
            };
            if copy.state != CopyState::Present
                || live.is_none_or(|live| live.incarnation != copy.incarnation)
            {
                continue;
            }
            let dir = self.dir(&key.node, &key.unit);
            let matches_record = dir.is_some_and(|dir| {
                dir.op.as_ref() == Some(&copy.op)
                    && unit.manifest.as_deref().map(content_of).as_ref() == Some(&dir.content)
            });
            assert!(matches_record, "{key:?} says {copy:?}, on disk is {dir:?} {:#?}", self.log);
        }
    }

    /// Counts the intact copies with the announced content on live nodes.
    pub(crate) fn intact_copies(&self, unit: &UnitId, found: &Unit) -> usize {
        let view = self.world.view();
        let is_copy = |node: &&&str| {
            let is_alive = nodes::current(&view, node).unwrap().is_some();
            let content = self.dir(node, unit).map(|dir| &dir.content);
            is_alive
                && self.holds(node, unit, &found.op)
                && content == found.manifest.as_deref().map(content_of).as_ref()
        };
        SERVERS.iter().filter(is_copy).count()
    }
}

/// Returns true if the node is a target of a register that became READY without it. It may then still adopt the user's
/// files.
fn may_adopt_late(node: &Proc, found: &Unit) -> bool {
    found.origin == UnitOrigin::Register
        && found.targets.contains(&node.me.node)
        && packages::was_ready(found)
}
