//! The simulation's actions on packages. Each action is one step of a client, a coordinator, a node or a reconciler.
//!
//! A node decides on a view that may be stale. Like a real node, it reads the current records before it changes its
//! disk.
//!
//! `op` is the id of the create that made it. `Sim::send` queues a plan, and
//! the given `Effect` happens if that plan commits. `self.naive` selects the deliberately faulty protocol of `sim_literal`,
//! whose bugs the simulation must find.

use kv_client::{Stored, TypedKey};
use records::keys::{CopyKey, PackageKey, PinKey, below};
use records::packages::{self, CopyReport, Progress, Remove, Targets};
use records::record::{CopyState, Package, PackageOrigin, PackageState, Policy};
use records::{PackageId, View, nodes};

use crate::sim::{DISPATCHERS, Effect, NODES, Sim};
use crate::sim_disk::content_of;
use crate::world::{NO_LEASE, NO_USES, Proc, content, package_id, reserve};

impl Sim {
    pub(crate) fn create(&mut self) {
        let Some(node) = self.alive(&NODES) else { return };
        let view = self.view();
        self.next += 1;
        let id = self.packages[self.random_below(self.packages.len())];
        let mut intent = reserve(id, &format!("{}", self.next), &node);
        // There are only two contents, so that packages share manifests.
        let files = format!("c{}", self.random_below(2));
        intent.manifest = if self.one_in(2) { Some(content(&files)) } else { None };
        intent.uploading = intent.manifest.is_some() && self.one_in(2);
        let targets = [Targets::Live, Targets::Some(2), Targets::Named(vec!["n1".into()])];
        intent.targets = targets[self.random_below(targets.len())].clone();
        intent.policy = [Policy::All, Policy::Majority, Policy::Copies(2)][self.random_below(3)];
        // The full simulation (`Sim::new`) creates more private packages, so that some of them are garbage-collected.
        let is_full_simulation = self.packages.len() > 2;
        let odds = if is_full_simulation { 2 } else { 4 };
        intent.origin = if self.one_in(odds) { PackageOrigin::Private } else { PackageOrigin::Icp };
        let request_id = format!("r{}", self.random_below(30));
        intent.request = if self.one_in(2) { Some((request_id, NO_LEASE)) } else { None };
        let plan = if self.naive.create {
            Ok(crate::sim_literal::create(&view, intent.clone(), &files))
        } else {
            packages::reserve_package(&view, &intent).map(|plan| plan.map(drop))
        };
        self.send("reserve", &node, plan, Effect::RunCreate(intent.op, files));
    }

    fn random_package(&mut self) -> Option<(View, PackageId, Stored<Package>)> {
        let view = self.view();
        let (key, found) = self.pick(&view.all::<PackageKey>().unwrap())?;
        Some((view, key.package, found))
    }

    pub(crate) fn coordinate(&mut self) {
        let Some(node) = self.alive(&NODES) else { return };
        let Some((view, package, found)) = self.random_package() else { return };
        self.coordinate_one(&view, &node, &package, &found);
    }

    /// The coordinator advances its create by a step. A node with a complete copy takes over if the coordinator is
    /// lost.
    pub(crate) fn coordinate_one(
        &mut self,
        view: &View,
        node: &Proc,
        package: &PackageId,
        found: &Stored<Package>,
    ) {
        if found.state != PackageState::Creating {
            return;
        }
        let (op, epoch) = (found.op.clone(), found.epoch);
        if found.coordinator != node.me {
            let holds = self.holds(&node.me.node, package, &op) && found.origin != PackageOrigin::Register;
            if holds && let Ok(plan) = packages::take_over(view, package, &op, &node.me) {
                let files = found.manifest.as_deref().map(content_of).unwrap_or_default();
                self.send("take_over", node, Ok(plan), Effect::RunCreate(op, files));
            }
            return;
        }
        let Some((_, files)) = self.creates.get(&op).cloned() else {
            // The record names this node as the coordinator, but the node is not running the create, for example because
            // the response to its reservation was lost. It aborts the create.
            let stranded = packages::is_stranded(found, &node.me, |op| self.creates.contains_key(op));
            assert!(stranded, "{found:?}");
            return self.send(
                "stranded",
                node,
                packages::abort(view, package, &op, epoch, "stranded"),
                Effect::None,
            );
        };
        match (&found.manifest, found.origin) {
            (None, PackageOrigin::Register) => self.compare_inspections(view, node, package, found),
            (Some(_), _) if !found.uploading => self.wait_for_targets(view, node, package, found),
            _ => self.announce(view, node, package, found, &files),
        }
    }

    /// The coordinator stores the uploaded files and announces their manifest, or aborts because the client
    /// disconnected.
    fn announce(
        &mut self,
        view: &View,
        node: &Proc,
        package: &PackageId,
        found: &Stored<Package>,
        files: &str,
    ) {
        let (op, epoch) = (&found.op, found.epoch);
        if !self.faults_disabled && self.one_in(10) {
            return self.send(
                "abort",
                node,
                packages::abort(view, package, op, epoch, "the client disconnected"),
                Effect::None,
            );
        }
        if found.targets.contains(&node.me.node) && self.dir(&node.me.node, package).is_none() {
            self.publish(&node.me.node, package, op, files);
        }
        let (digest, manifest) = content(files);
        let plan = packages::announce(view, package, op, epoch, &digest, &manifest);
        self.send(if found.uploading { "uploaded" } else { "announce" }, node, plan, Effect::None);
    }

    /// A coordinator aborts a create that it is running, as after a disconnect or a timeout.
    pub(crate) fn abort_create(&mut self) {
        let view = self.view();
        let creating = view.all::<PackageKey>().unwrap();
        let creating: Vec<_> =
            creating.into_iter().filter(|(_, found)| found.state == PackageState::Creating).collect();
        let Some((PackageKey { package }, found)) = self.pick(&creating) else { return };
        let is_running = self.creates.get(&found.op).is_some_and(|(by, _)| *by == found.coordinator);
        let coordinator = self.procs.values().flatten().find(|proc| proc.me == found.coordinator).cloned();
        if is_running && let Some(node) = coordinator {
            let plan = packages::abort(&view, &package, &found.op, found.epoch, "the client disconnected");
            self.send("abort", &node, plan, Effect::None);
        }
    }

    fn wait_for_targets(&mut self, view: &View, node: &Proc, package: &PackageId, found: &Stored<Package>) {
        let (op, epoch) = (&found.op, found.epoch);
        let give_up = |reason: &str| packages::abort(view, package, op, epoch, reason);
        match packages::progress(view, package, op) {
            Ok(Progress::Enough) if self.naive.create => {
                self.send("ready", node, Ok(crate::sim_literal::ready(view, package)), Effect::None);
            }
            Ok(Progress::Enough) => {
                self.send("ready", node, packages::ready(view, package, op, epoch), Effect::None);
            }
            Ok(Progress::Failed { .. } | Progress::NobodyLeft) if self.naive.create => {
                self.send(
                    "removed by its create",
                    node,
                    Ok(crate::sim_literal::forget(view, package)),
                    Effect::None,
                );
            }
            // Replace the failed target with another node, or abort if that is impossible.
            Ok(Progress::Failed { reason, .. }) => match packages::stand_in(view, package, op, epoch) {
                Ok(plan) if !plan.is_empty() => {
                    self.send("stand in", node, Ok(plan.map(drop)), Effect::None);
                }
                _ => self.send("abort", node, give_up(&reason), Effect::None),
            },
            Ok(Progress::NobodyLeft) => self.send("abort", node, give_up("no target is left"), Effect::None),
            Ok(Progress::Waiting { .. }) | Err(_) => {}
        }
    }

    /// A random node updates its copy of a random package to match the package's record.
    pub(crate) fn sync_copy(&mut self) {
        let Some(node) = self.alive(&NODES) else { return };
        if self.one_in(8) {
            return self.discard_orphans(&node);
        }
        let Some((view, package, found)) = self.random_package() else { return };
        self.sync_copy_of(&view, &node, &package, &found);
    }

    pub(crate) fn sync_copy_of(
        &mut self,
        view: &View,
        node: &Proc,
        package: &PackageId,
        found: &Stored<Package>,
    ) {
        let op = &found.op;
        let is_target = found.targets.contains(&node.me.node);
        let copy = view.get(&CopyKey::new(package, &node.me.node)).unwrap().filter(|copy| copy.op == *op);
        let own_state =
            copy.as_ref().filter(|copy| copy.incarnation == node.me.incarnation).map(|copy| copy.state);
        let dir_on_disk = self.dir(&node.me.node, package).filter(|dir| dir.op.as_ref() == Some(op)).cloned();
        match found.state {
            PackageState::Creating if found.origin == PackageOrigin::Register && is_target => {
                self.register_on_target(node, package, op)
            }
            PackageState::Creating => {
                let known = found.manifest.is_some() && !found.uploading;
                if known && is_target && own_state.is_none_or(|state| state == CopyState::Fetching) {
                    self.ensure_copy(node, package, op, None);
                }
            }
            PackageState::Ready if own_state == Some(CopyState::Present) => match dir_on_disk {
                // A user's registered files belong to the package once it is READY.
                Some(dir) if dir.adopted && !dir.confirmed => self.confirm(&node.me.node, package, op),
                Some(dir) if dir.damaged => self.ensure_copy(node, package, op, None),
                _ => {}
            },
            PackageState::Ready => {
                // A substitute is a node that is chosen to replace a lost copy.
                let substitute = || {
                    packages::Sites::of(view)
                        .unwrap()
                        .substitutes(view, package, found)
                        .unwrap()
                        .contains(&node.me.node)
                };
                if copy.is_some() || dir_on_disk.is_some() || is_target || substitute() {
                    self.ensure_copy(node, package, op, None);
                }
            }
            PackageState::Removing | PackageState::Purging => {
                let forced = found.state == PackageState::Purging;
                let pins = view.under::<PinKey>(&below(PinKey::PREFIX, package)).unwrap();
                if forced {
                    self.kill_jobs(node, package, op);
                }
                // The naive protocol counts running jobs and ignores pins.
                let pin = if forced || self.naive.remove { None } else { pins.first() };
                match pin {
                    // A job still needs the copy, which this incarnation has not reported yet.
                    Some((pin, _)) if dir_on_disk.is_some() && own_state.is_none() => {
                        self.ensure_copy(node, package, op, Some(pin.job.clone()));
                    }
                    // Nothing needs the copy. While faults are injected, dropping it is sometimes put off.
                    None if (self.naive.remove || !self.runs_on(node, package, op))
                        && (self.faults_disabled || !self.one_in(3)) =>
                    {
                        self.drop_copy(node, package, op);
                    }
                    _ => {
                        let plan = packages::draining(view, &report(node, package, op), NO_USES);
                        self.send("draining", node, plan, Effect::None);
                    }
                }
            }
        }
    }

    /// Drops a node's copy: checks the records, removes the files, and then deletes the copy record. The last step is
    /// sometimes skipped, as after a crash.
    fn drop_copy(&mut self, node: &Proc, package: &PackageId, op: &str) {
        let now = self.world.view();
        let report = report(node, package, op);
        let plan = if self.naive.remove {
            crate::sim_literal::dropped(&now, &report)
        } else {
            packages::dropped(&now, &report)
        };
        let Ok(plan) = plan else { return };
        let found = now.get(&PackageKey::new(package)).unwrap().filter(|found| found.op == op);
        if found.is_some_and(|found| packages::was_ready(&found)) {
            self.confirm(&node.me.node, package, op);
        }
        self.discard_copy(node, package, op);
        if self.faults_disabled || !self.one_in(4) {
            self.send("dropped", node, Ok(plan), Effect::None);
        }
    }

    /// The node discards the copies whose operation no longer has a record.
    pub(crate) fn discard_orphans(&mut self, node: &Proc) {
        let now = self.world.view();
        let own = self.disk.iter().filter(|((on, _), _)| *on == node.me.node);
        let marked: Vec<_> =
            own.filter_map(|((_, package), dir)| Some((package.clone(), dir.op.clone()?))).collect();
        for (package, op) in marked {
            let known = now.get(&PackageKey::new(&package)).unwrap().is_some_and(|found| found.op == op);
            if !known && !self.runs_on(node, &package, &op) {
                self.discard_copy(node, &package, &op);
            }
        }
    }

    /// Corrupts a random copy, but never the last intact one, because no guarantee covers that case.
    pub(crate) fn damage(&mut self) {
        let view = self.world.view();
        let Some((key, found)) = self.pick(&view.all::<PackageKey>().unwrap()) else { return };
        if found.state != PackageState::Ready || self.intact_copies(&key.package, &found) < 2 {
            return;
        }
        let node = NODES[self.random_below(3)];
        if self.holds(node, &key.package, &found.op) && self.procs[node].is_some() {
            self.disk.get_mut(&(node.to_owned(), key.package)).expect("held").damaged = true;
        }
    }

    /// Kills the node's jobs that use a force-removed package.
    fn kill_jobs(&mut self, node: &Proc, package_id: &PackageId, op: &str) {
        for main in self.mains.values_mut().filter(|main| main.node == node.me) {
            if main.packages.iter().any(|package| package.id == *package_id && package.op == op) {
                main.exit_state = main.exit_state.or(Some(records::record::JobState::Failed));
            }
        }
    }

    pub(crate) fn remove_package(&mut self) {
        let Some(dispatcher) = self.alive(&DISPATCHERS) else { return };
        let view = self.view();
        let id = self.packages[self.random_below(self.packages.len())];
        let intent = Remove { package: package_id(id), op: None, reason: "removed".into() };
        if self.one_in(4) {
            self.send(
                "force_remove",
                &dispatcher,
                packages::force_remove_as(&view, &intent, &records::ownership::Actor::ANONYMOUS),
                Effect::None,
            );
        } else {
            self.send("remove", &dispatcher, packages::remove(&view, &intent), Effect::None);
        }
    }

    /// A dispatcher garbage-collects a private package that no job uses.
    pub(crate) fn sweep(&mut self) {
        let Some(by) = self.alive(&DISPATCHERS) else { return };
        let view = self.view();
        let private = view.all::<PackageKey>().unwrap().into_iter();
        let private: Vec<_> = private
            .filter(|(_, found)| found.origin == PackageOrigin::Private)
            .map(|(key, _)| key.package)
            .collect();
        if let Some(package) = self.pick(&private) {
            self.send("sweep_private", &by, packages::sweep_private(&view, &package), Effect::None);
        }
    }

    pub(crate) fn reconcile(&mut self) {
        let Some(proc) = self.alive(&["n1", "n2", "n3", "d1", "d2"]) else { return };
        let Some((view, package, found)) = self.random_package() else { return };
        self.reconcile_one(&view, &proc, &package, &found);
    }

    /// Does the cleanup that any process may do: aborts a create whose coordinator is lost, deletes the copy records of
    /// dead nodes, finishes a removal, and garbage-collects a private package.
    ///
    /// It skips the abort half of the time, so that another node can take the create over.
    pub(crate) fn reconcile_one(
        &mut self,
        view: &View,
        proc: &Proc,
        package: &PackageId,
        found: &Stored<Package>,
    ) {
        if self.one_in(2) {
            let plan = packages::coordinator_lost(view, package, &found.op);
            self.send("coordinator_lost", proc, plan, Effect::None);
        }
        for node in NODES {
            let dead = nodes::current(view, node).unwrap().is_none();
            if dead {
                self.send("dead_copy", proc, packages::dead_copy(view, package, node), Effect::None);
            }
        }
        self.send("finish", proc, packages::finish(view, package, &found.op), Effect::None);
        if self.faults_disabled || self.one_in(4) {
            self.send("sweep_private", proc, packages::sweep_private(view, package), Effect::None);
        }
    }
}

fn report(node: &Proc, package: &PackageId, op: &str) -> CopyReport {
    CopyReport { package: package.clone(), op: op.into(), me: node.me.clone(), for_job: None }
}
