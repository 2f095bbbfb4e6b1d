//! Reconciles this node's packages with the records. It fetches the packages that the node must hold, drains and
//! deletes removed ones, and rolls back this node's creates that no coordinator is running.
//!
//! The agent decides on the watch cache, which may be stale. That is safe for writes, which have preconditions, and for
//! fetches, which are never published under the wrong operation id. Before it *disposes of* a copy without a record, it
//! reads the store, because the watch cache lacks a package that this node has just received, or whose copy record was
//! deleted while it was down. After each task, the watch cache reads the task's package again.
//!
//! A node checks the existence, size and modes of its files at startup, every 30 s and before each job, and
//! hashes the modified ones. `icp list`, `icp status` and `doctor` request the same check. They use the
//! records of a node that does not respond within 2 s, or 5 s for `doctor`. `GET /icp` shows only the
//! records. Before each attempt, a node also hashes the job's JAR and small local files, whatever their dates.

mod retries;
mod tasks;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use client_runtime::reconciler::{Round, skip_unreadable};
use client_runtime::session::ActiveSession;
use kv_client::{Stored, TypedKey};
use package_files::{DiskState, OnDisk};
use records::keys::{CopyKey, NodeKey, PackageKey, PinKey, below};
use records::packages::{ASSIGNED, drains, is_stranded};
use records::record::{Copy, CopyState, Package, PackageOrigin, PackageRef, PackageState};
use records::{Changes, Class, PackageId, Parsed, Rejection, View, mod_revision, nodes};
use server_runtime::RoundReport;
use server_runtime::rounds::RoundRecorder;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::agent::retries::{Phase, Retries};
use crate::agent::tasks::{Outcome, Task, execute};
use crate::copies::repair::quick_damage;
use crate::limits::RESCAN_EVERY;
use crate::operation::FIRST_EPOCH;
use crate::register::target::is_due;
use crate::standby::is_standby;
use crate::state::PackageNode;

/// The agent's name among the reconcilers.
const NAME: &str = "package-agent";

/// A package on disk.
struct LocalCopy {
    op: String,
    /// Registered in place, and not yet confirmed to have been READY.
    tentative: bool,
}

/// Reconciles the packages on disk with the records, for the duration of one session.
pub struct PackageAgent {
    node: Arc<PackageNode>,
    session: ActiveSession,
    /// The copies on disk, by package.
    disk: BTreeMap<PackageId, LocalCopy>,
    scanned_at: Option<Instant>,
    /// The packages to look up on disk and to examine in the next round. A node may have thousands of others.
    touched: BTreeSet<PackageId>,
    /// When the files of every copy are checked next.
    check_at: Instant,
    /// Packages that failed that check and have no task yet.
    damaged: HashSet<PackageId>,
    packages: Parsed<PackageKey>,
    copies: Changes<CopyKey>,
    pins: Changes<PinKey>,
    nodes: Changes<NodeKey>,
    /// Whether the next round examines all packages, not only the changed ones.
    all_due: bool,
    /// Packages that have a running task, with the phase in which it started.
    busy: HashMap<PackageRef, Option<Phase>>,
    retries: Retries,
    rounds: RoundRecorder,
}

impl PackageAgent {
    /// Creates an agent whose first round examines all packages.
    pub fn new(node: Arc<PackageNode>, session: ActiveSession) -> Self {
        Self {
            rounds: node.rounds.of(NAME),
            node,
            session,
            disk: BTreeMap::new(),
            scanned_at: None,
            touched: BTreeSet::new(),
            check_at: Instant::now() + RESCAN_EVERY,
            damaged: HashSet::new(),
            packages: Parsed::default(),
            copies: Changes::default(),
            pins: Changes::default(),
            nodes: Changes::default(),
            all_due: true,
            busy: HashMap::new(),
            retries: Retries::default(),
        }
    }

    /// Runs until the session is lost.
    pub async fn run(mut self) {
        let mut tasks: JoinSet<(Task, Outcome)> = JoinSet::new();
        let mut views = self.node.views.clone();
        let lost = self.session.lost.clone();
        loop {
            let view = views.borrow_and_update().clone();
            // Skip views that predate this session's registration.
            if view.revision() >= self.session.me.incarnation {
                let mut round = Round::begin();
                let scanned = self.scan_if_due().await;
                let error = scanned.and_then(|()| self.start_tasks(&view, &mut tasks, &mut round.did)).err();
                round.finish(&self.rounds, error.as_deref());
            }
            tokio::select! {
                () = lost.cancelled() => break,
                changed = views.changed() => if changed.is_err() { break },
                () = self.node.usage_counts.changed() => self.all_due = true,
                () = self.node.disk_changed.notified() => self.note_disk_change(),
                () = sleep_until(self.check_at) => self.check_copies().await,
                Some(done) = tasks.join_next() => self.finished(done),
            }
        }
        tasks.shutdown().await;
    }

    fn note_disk_change(&mut self) {
        let touched = std::mem::take(&mut *self.node.touched.lock());
        if touched.is_empty() {
            self.scanned_at = None;
        }
        self.touched.extend(touched);
    }

    /// Finds copies whose files were deleted or modified. A fixed deadline, so that a busy cluster cannot postpone it.
    async fn check_copies(&mut self) {
        self.damaged.clear();
        self.retries.prune();
        for package in self.disk.keys() {
            if quick_damage(&self.node, package).await.is_some() {
                self.damaged.insert(package.clone());
            }
        }
        (self.scanned_at, self.check_at) = (None, Instant::now() + RESCAN_EVERY);
    }

    fn finished(&mut self, done: Result<(Task, Outcome), tokio::task::JoinError>) {
        let Ok((task, outcome)) = done else {
            self.scanned_at = None;
            let text = "a task of the package agent panicked";
            tracing::error!("{text}");
            self.rounds.finished(&RoundReport::default(), Some(text));
            return;
        };
        let PackageRef { id: package, op, .. } = task.package();
        self.touched.insert(package.clone());
        if task.leaves_something() {
            self.node.leftovers.notify_one();
        }
        let mut did = RoundReport::default();
        did.add(task.kind(), u64::from(outcome == Outcome::Done));
        let error = match &outcome {
            Outcome::Failed(reason) => Some(format!("{} {}: {reason}", task.kind(), task.package().id)),
            Outcome::Done | Outcome::MovedOn | Outcome::NotYet => None,
        };
        self.rounds.finished(&did, error.as_deref());
        let phase = self.busy.remove(task.package()).flatten();
        // A task that only had to wait keeps the shortest delay.
        if !matches!(outcome, Outcome::Failed(_)) {
            self.retries.reset(op);
        }
        if matches!(outcome, Outcome::Failed(_) | Outcome::NotYet) {
            let retry_at = self.retries.after_failure(op, phase);
            // Wake the agent when the backoff has passed.
            let (node, package) = (self.node.clone(), package.clone());
            tokio::spawn(async move {
                sleep_until(retry_at).await;
                node.wake_package_agent(&package);
            });
        }
    }

    /// Lists the packages on disk if the last scan is outdated. The error is a message for the operator.
    async fn scan_if_due(&mut self) -> Result<(), String> {
        if self.scanned_at.is_some() {
            self.look_up_touched().await;
            return Ok(());
        }
        self.all_due = true;
        match self.node.on_disk(package_files::PackageStore::list).await {
            Ok(found) => {
                self.disk = found.into_iter().filter_map(local_copy).collect();
                self.scanned_at = Some(Instant::now());
                Ok(())
            }
            Err(error) => {
                tracing::warn!(%error, "failed to list the packages on disk");
                Err(format!("failed to list the packages on disk: {error}"))
            }
        }
    }

    async fn look_up_touched(&mut self) {
        for package in &self.touched {
            let PackageId { name, version, .. } = package.clone();
            match self.node.on_disk(move |store| store.installed(&name, &version)).await {
                Ok(Some(found)) => self
                    .disk
                    .insert(package.clone(), LocalCopy { tentative: found.is_tentative(), op: found.op }),
                // As in a listing, a directory with an unreadable descriptor is not a copy.
                Ok(None) | Err(_) => self.disk.remove(package),
            };
        }
    }

    fn start_tasks(
        &mut self,
        view: &View,
        tasks: &mut JoinSet<(Task, Outcome)>,
        did: &mut RoundReport,
    ) -> Result<(), String> {
        let todo = self.todo(view, did).map_err(|rejection| {
            tracing::error!(%rejection, "the package agent failed to read the records");
            format!("failed to read the records: {rejection}")
        })?;
        for task in todo {
            let package = task.package();
            let phase = self.packages.get(&PackageKey::new(&package.id)).map(|found| Phase::of(found));
            if self.retries.is_waiting(&package.op, phase.as_ref()) || self.busy.contains_key(package) {
                continue;
            }
            self.busy.insert(package.clone(), phase);
            self.damaged.remove(&task.package().id);
            let (node, session) = (self.node.clone(), self.session.clone());
            tasks.spawn(async move {
                let outcome = execute(&node, &session, &task).await;
                node.rereads.read(&task.package().id).await;
                (task, outcome)
            });
        }
        Ok(())
    }

    /// Returns the packages with a change that can require a task. The view has the first pin of each package that is
    /// being removed, and only the removal of that pin can allow a deletion.
    fn changed(&mut self, view: &View) -> BTreeSet<PackageId> {
        let mut changed: BTreeSet<PackageId> =
            self.packages.update(view).into_iter().map(|key| key.package).collect();
        if changed.iter().any(|package| self.packages.get(&PackageKey::new(package)).is_none()) {
            self.node.leftovers.notify_one();
        }
        for (key, row) in self.copies.since(view) {
            // A dispatcher assigns a failed copy again when there is a new source.
            if let Some(row) = row.ok().flatten().filter(|row| row.incarnation == ASSIGNED) {
                self.retries.reset(&row.op);
            }
            changed.insert(key.package);
        }
        let unpinned = self.pins.keys_since(view).into_iter().filter(|(_, is_there)| !is_there);
        changed.extend(unpinned.map(|(key, _)| key.package));
        // When a node disappears, this node may have to take over its creates.
        self.all_due |= self.nodes.keys_since(view).iter().any(|(_, is_there)| !is_there);
        changed
    }

    fn todo(&mut self, view: &View, did: &mut RoundReport) -> Result<Vec<Task>, Rejection> {
        let mut changed = self.changed(view);
        changed.append(&mut self.touched);
        skip_unreadable(did, &self.packages);
        let mut todo = Vec::new();
        // One package's unreadable records must not block the others.
        let mut examine = |key: &PackageKey, package: &Package| match self.todo_for(view, key, package) {
            Ok(task) => {
                todo.extend(task);
                Ok(())
            }
            Err(rejection) if rejection.class == Class::Unreadable => {
                did.leave_aside(key.encode(), rejection);
                Ok(())
            }
            Err(rejection) => Err(rejection),
        };
        if !self.all_due {
            for package in &changed {
                let key = PackageKey::new(package);
                if let Some(package) = self.packages.get(&key) {
                    examine(&key, package)?;
                }
            }
            todo.extend(changed.iter().filter_map(|package| self.orphan(view, package)));
            did.in_part();
            return Ok(todo);
        }
        for (key, package) in self.packages.iter() {
            examine(key, package)?;
        }
        todo.extend(self.disk.keys().filter_map(|package| self.orphan(view, package)));
        let asked_for =
            |package: &Package| matches!(package.state, PackageState::Creating | PackageState::Purging);
        let packages =
            || self.packages.iter().map(|(_, package)| package).filter(|package| asked_for(package));
        self.node.inspections.retain(|op| packages().any(|package| package.op == op));
        self.all_due = false;
        Ok(todo)
    }

    /// Returns the task for a copy on disk whose operation the watch cache lacks.
    fn orphan(&self, view: &View, package: &PackageId) -> Option<Task> {
        let (key, LocalCopy { op, .. }) = (PackageKey::new(package), self.disk.get(package)?);
        let found = self.packages.get(&key);
        // A record that exists but is unreadable may describe this copy.
        let unreadable = found.is_none() && mod_revision(view, &key) != 0;
        let known = unreadable || found.is_some_and(|found| found.op == *op);
        (!known && self.node.usage_counts.count(op) == 0)
            .then(|| Task::Forget(PackageRef::new(package.clone(), op.clone())))
    }

    fn todo_for(&self, view: &View, key: &PackageKey, record: &Package) -> Result<Option<Task>, Rejection> {
        let me = &self.session.me;
        let package = PackageRef::new(key.package.clone(), record.op.clone());
        if is_stranded(record, me, |op| self.node.in_progress.contains(op)) {
            return Ok(Some(Task::Abort(package, record.epoch, record.request.clone())));
        }
        let row_key = CopyKey::new(&key.package, &me.node);
        if view.is_damaged(&row_key)? {
            return Ok(Some(Task::Ensure(package)));
        }
        let row: Option<Stored<Copy>> = view.get(&row_key)?.filter(|row| row.op == record.op);
        let disk = self.disk.get(&package.id).filter(|here| here.op == package.op);
        let here = disk.is_some();
        let target = record.targets.contains(&me.node);
        // Only this incarnation's report counts. A copy that an earlier one reported must be reported again.
        let mine = row.as_ref().filter(|row| row.incarnation == me.incarnation);
        let reported = mine.map(|row| row.state);
        Ok(match record.state {
            PackageState::Creating if record.origin == PackageOrigin::Register => {
                let due = is_due(record, mine.map(|row| (row.state, row.digest.is_some())));
                (target && due).then_some(Task::TakePart(package))
            }
            PackageState::Creating if is_standby(view, record, me)? => Some(Task::Ensure(package)),
            PackageState::Creating => {
                let known = record.manifest.is_some() && !record.uploading && record.coordinator != *me;
                let is_lost = || Ok::<_, Rejection>(!nodes::is_alive(view, &record.coordinator)?);
                if known && reported == Some(CopyState::Present) && is_lost()? {
                    return Ok(Some(Task::TakeOver(package)));
                }
                // A takeover interrupts the fetches, and leaves their records as they are.
                let is_interrupted = record.epoch > FIRST_EPOCH && reported == Some(CopyState::Fetching);
                (known && target && (reported.is_none() || is_interrupted)).then_some(Task::Ensure(package))
            }
            PackageState::Ready => match reported {
                Some(CopyState::Present) if !here || self.damaged.contains(&key.package) => {
                    Some(Task::Ensure(package))
                }
                Some(CopyState::Present) => {
                    disk.is_some_and(|here| here.tentative).then_some(Task::Confirm(package))
                }
                // The copy is damaged but in use. The end of the use wakes the agent.
                Some(CopyState::Corrupt) if self.node.usage_counts.running(&package.op) > 0 => None,
                // This includes FETCHING, because the fetch may have been abandoned. If it has not, the task waits for
                // its lock.
                Some(_) => Some(Task::Ensure(package)),
                None if row.as_ref().is_some_and(|row| row.incarnation == ASSIGNED) => {
                    Some(Task::MakeGood(package))
                }
                None => (row.is_some() || here || target).then_some(Task::Ensure(package)),
            },
            PackageState::Removing | PackageState::Purging => {
                if row.is_none() && !here {
                    return Ok(None);
                }
                let running = self.node.usage_counts.count(&package.op);
                let pins = view.under::<PinKey>(&below(PinKey::PREFIX, &package.id))?;
                let pinned = pins.first().filter(|_| record.state == PackageState::Removing);
                if running == 0 && pinned.is_none() {
                    return Ok(Some(Task::Drop(package)));
                }
                if let Some((pin, _)) = pinned.filter(|_| here && reported.is_none()) {
                    return Ok(Some(Task::Keep(package, pin.job.clone())));
                }
                let is_draining = reported == Some(CopyState::Draining);
                let must_report =
                    row.is_some_and(|row| drains(row.state) && !(is_draining && row.uses == running as u64));
                must_report.then_some(Task::Drain(package, running))
            }
        })
    }
}

fn local_copy(found: OnDisk) -> Option<(PackageId, LocalCopy)> {
    match found.state {
        DiskState::Published { op, tentative, .. } => {
            Some((PackageId::new(&found.name, &found.version).ok()?, LocalCopy { op, tentative }))
        }
        DiskState::Unregistered => None,
    }
}
