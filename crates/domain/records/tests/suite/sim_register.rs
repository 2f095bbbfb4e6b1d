//! The simulation's actions for *register*, which creates a package from files that a user has already put on the
//! nodes.

use kv_client::Stored;
use records::keys::{CopyKey, PackageKey};
use records::packages::{self, CopyReport, Targets};
use records::record::{CopyState, Package, PackageOrigin, PackageState, Policy};
use records::{PackageId, View};

use crate::sim::{Effect, NODES, Sim};
use crate::sim_disk::PackageDir;
use crate::world::{PACKAGE_BYTES, Proc, content, package_id, reserve};

impl Sim {
    /// A user puts files into the package's directory on each node, or removes them. The nodes sometimes get different
    /// content.
    pub(crate) fn put_user_files(&mut self, id: &str) {
        let id = package_id(id);
        let equal = !self.one_in(5);
        for node in NODES {
            let at = (node.to_owned(), id.clone());
            let content = if equal || self.one_in(2) { "c0" } else { "c1" };
            let has_user_files = match self.disk.get(&at) {
                // Leave the files of a package alone.
                Some(dir) if dir.op.is_some() => continue,
                dir => dir.is_some(),
            };
            if has_user_files && self.one_in(4) {
                self.disk.remove(&at);
            } else {
                self.disk.insert(at, PackageDir::of_user(content));
            }
        }
    }

    pub(crate) fn register(&mut self) {
        let Some(node) = self.alive(&NODES) else { return };
        let view = self.view();
        self.next += 1;
        let id = self.packages[self.random_below(self.packages.len())];
        if view.get(&PackageKey::new(&package_id(id))).unwrap().is_none() && !self.one_in(4) {
            self.put_user_files(id);
        }
        let mut intent = reserve(id, &format!("r{}", self.next), &node);
        intent.origin = PackageOrigin::Register;
        intent.manifest = None;
        intent.policy = Policy::All;
        intent.targets =
            if self.one_in(3) { Targets::Named(vec!["n1".into(), "n2".into()]) } else { Targets::Live };
        // The content is empty, because a register uploads no files.
        let effect = Effect::RunCreate(intent.op.clone(), String::new());
        self.send("register", &node, packages::reserve_package(&view, &intent), effect);
    }

    /// The coordinator compares the digests that the nodes reported. It announces the manifest if they agree, and
    /// aborts otherwise.
    pub(crate) fn compare_inspections(
        &mut self,
        view: &View,
        node: &Proc,
        package: &PackageId,
        found: &Stored<Package>,
    ) {
        let (op, epoch) = (&found.op, found.epoch);
        let Ok(inspections) = packages::inspections(view, package, op) else { return };
        let timed_out = !self.faults_disabled && self.one_in(20);
        if !inspections.waiting.is_empty() && !timed_out {
            return;
        }
        let first = inspections.found.first().map(|(_, digest)| digest.clone());
        let all_agree = inspections.waiting.is_empty()
            && inspections.failed.is_empty()
            && inspections.found.iter().all(|(_, digest)| Some(digest) == first.as_ref());
        match first {
            Some(digest) if all_agree => {
                let (_, manifest) = content(digest.trim_start_matches("digest-"));
                let plan = packages::announce(view, package, op, epoch, &digest, &manifest);
                self.send("announce_found", node, plan, Effect::None);
            }
            _ => {
                let plan = packages::abort(view, package, op, epoch, "not equal");
                self.send("abort_register", node, plan, Effect::None);
            }
        }
    }

    /// Takes a target node's next step in a register. The node reads the current records before it touches a file.
    pub(crate) fn register_on_target(&mut self, node: &Proc, package: &PackageId, op: &str) {
        let now = self.world.view();
        let found = now.get(&PackageKey::new(package)).unwrap();
        let Some(found) = found.filter(|found| found.op == op && found.state == PackageState::Creating)
        else {
            return;
        };
        let copy = now.get(&CopyKey::new(package, &node.me.node)).unwrap();
        let copy = copy.filter(|copy| copy.op == op && copy.incarnation == node.me.incarnation);
        let report =
            CopyReport { package: package.clone(), op: op.into(), me: node.me.clone(), for_job: None };
        if let Some(PackageDir { op: Some(other), .. }) = self.dir(&node.me.node, package).cloned()
            && other != op
        {
            self.discard_copy(node, package, &other);
        }
        let Some(dir) = self.dir(&node.me.node, package).cloned() else {
            let must_report = copy.is_none_or(|copy| copy.state == CopyState::Fetching);
            let plan = packages::failed(&now, &report, "MISSING");
            if must_report {
                self.send("failed", node, plan, Effect::None);
            }
            return;
        };
        let (digest, _) = content(&dir.content);
        match copy.map(|copy| (copy.state, copy.digest.clone())) {
            // The node has not reported its digest yet.
            None | Some((CopyState::Fetching, None)) => {
                self.send(
                    "inspected",
                    node,
                    packages::inspected(&now, &report, &digest, PACKAGE_BYTES),
                    Effect::None,
                );
            }
            // The coordinator has not announced the manifest yet.
            Some((CopyState::Fetching, Some(_))) if found.manifest.is_none() => {}
            // The files match the manifest. The report is sometimes skipped, as after a crash.
            Some((CopyState::Fetching, Some(_))) if found.manifest.as_ref() == Some(&digest) => {
                self.adopt(&node.me.node, package, op);
                if self.faults_disabled || !self.one_in(3) {
                    self.send(
                        "adopted",
                        node,
                        packages::adopted(&now, &report, &digest, PACKAGE_BYTES),
                        Effect::None,
                    );
                }
            }
            // The files have changed since the inspection.
            Some((CopyState::Fetching, Some(_))) => {
                self.send("failed", node, packages::failed(&now, &report, "changed"), Effect::None);
            }
            Some(_) => {}
        }
    }
}
