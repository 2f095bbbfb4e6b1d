//! Simulates the job scheduler's users. A [`RunUser`] submits, reads and deletes *runs* (requests to start a job),
//! cancels jobs, and drains nodes. [`deploy`] creates and removes packages (`package` in the code). [`inspect`] records
//! the packages' state and files for the checkers. A `View` is a snapshot of the scheduler's records in the store.

use std::time::Duration;

use kv_client::TypedKey;
use records::jobs;
use records::keys::{CopyKey, JobOwnerKey, NodeDrainKey, NodeKey, PackageKey};
use records::nodes;
use records::packages::{self, Remove, Targets};
use records::record::{CopyState, NodeRef, PackageRef, PackageState, Policy};
use records::{PackageId, Scope, TriggerId, View};

use super::coordinator::ContentKnown::{AfterReservation, AtReservation, ManifestFirst, Preinstalled};
use super::coordinator::CreateRequest;
use super::dispatcher::{self, Post};
use super::process::Session;
use super::truth::{DispatcherHandle, Truth};
use crate::history::{CopyOnNode, PackageObservation, RunInput, RunOperation, RunOutcome, RunResponse};
use crate::workload::env::{Client, Stage};

/// Names and versions. There are few packages, so that operations on them conflict.
const PACKAGES: [(&str, &str); 3] = [("app", "1"), ("app", "2"), ("lib", "1")];
/// Users pick among this many of the newest triggers. A *trigger* is a run's idempotency key.
const RECENT_TRIGGERS: usize = 5;

fn package_id(index: usize) -> PackageId {
    let (name, version) = PACKAGES[index % PACKAGES.len()];
    PackageId::new(name, version).expect("a valid name and version")
}

/// A session for committing transactions. Its incarnation and lease are 0, because a user does not register as a node.
fn user_session(client: &Client) -> Session {
    Session::new(client, NodeRef::new("user".into(), 0), 0)
}

/// Sends random requests about runs, jobs and *drains*, which move the jobs off a node.
pub(crate) struct RunUser {
    client: Client,
    truth: Truth,
    pause: Duration,
}

enum RunRequest {
    Post(Post),
    Get,
    Delete,
}

impl RunUser {
    pub(crate) fn new(client: Client, truth: Truth, pause: Duration) -> Self {
        Self { client, truth, pause }
    }

    /// Sends requests until the workload ends. During recovery, it only ends drains and reads runs.
    pub(crate) async fn run(mut self) {
        let env = self.client.env.clone();
        env.until_over(async {
            let mut next_trigger = 0;
            loop {
                self.client.pause(self.pause).await;
                if env.is_fault_phase() {
                    self.step(&mut next_trigger).await;
                } else {
                    self.end_drains().await;
                    let trigger = trigger_id(self.client.rng.below(next_trigger + RECENT_TRIGGERS));
                    self.send(&trigger, || RunRequest::Get, false).await;
                }
            }
        })
        .await;
    }

    async fn step(&mut self, next_trigger: &mut usize) {
        if self.client.rng.one_in(3) {
            *next_trigger += 1;
        }
        // Each user has its own `next_trigger`, so users both collide on triggers and reach new ones.
        let trigger = trigger_id(*next_trigger + self.client.rng.below(RECENT_TRIGGERS));
        match self.client.rng.below(15) {
            0..6 => self.post(&trigger).await,
            6..9 => self.send(&trigger, || RunRequest::Get, false).await,
            9..11 => self.send(&trigger, || RunRequest::Delete, false).await,
            11 => self.cancel().await,
            12 | 13 => self.force_cancel_on_lost_node().await,
            _ => self.toggle_drain().await,
        }
    }

    /// Ends a drain if there is one. Otherwise drains a node that owns a job.
    async fn toggle_drain(&mut self) {
        let Ok(view) = View::load(&*self.client.kv, Scope::jobs()).await else { return };
        let drained: Vec<NodeDrainKey> = view.keys().unwrap_or_default();
        if let Some(NodeDrainKey { node }) = self.client.rng.pick(&drained) {
            user_session(&self.client).commit("drain ended", &view, nodes::cancel_drain(&view, node)).await;
            return;
        }
        let owned = view.all::<JobOwnerKey>().unwrap_or_default();
        if let Some((_, owner)) = self.client.rng.pick(&owned) {
            user_session(&self.client)
                .commit("node drained", &view, nodes::drain(&view, &owner.node, 0, None))
                .await;
        }
    }

    /// Ends all drains, so that waiting jobs can be placed during recovery.
    async fn end_drains(&self) {
        let Ok(view) = View::load(&*self.client.kv, Scope::nodes()).await else { return };
        for NodeDrainKey { node } in view.keys().unwrap_or_default() {
            user_session(&self.client).commit("drain ended", &view, nodes::cancel_drain(&view, &node)).await;
        }
    }

    /// Submits a run to one dispatcher or to two at once. A fingerprint stands for the request's content. Sometimes it
    /// differs from the trigger's usual one, which simulates the reuse of an idempotency key for another request.
    async fn post(&mut self, trigger: &TriggerId) {
        let program = package_id(self.client.rng.below(PACKAGES.len()));
        let mut fingerprint = format!("f{}", trigger.as_str());
        if self.client.rng.one_in(6) {
            fingerprint.push_str("-other");
        }
        let make_post =
            || Post { trigger: trigger.clone(), fingerprint: fingerprint.clone(), program: program.clone() };
        let send_twice = self.client.rng.below(2) == 1;
        self.send(trigger, || RunRequest::Post(make_post()), send_twice).await;
    }

    /// Sends a request to one dispatcher, and concurrently to a second one with `send_twice`.
    async fn send(&mut self, trigger: &TriggerId, make_request: impl Fn() -> RunRequest, send_twice: bool) {
        let Some((one, other)) = self.truth.two_dispatchers(&mut self.client.rng) else { return };
        if !send_twice {
            self.send_to(&one, trigger, make_request()).await;
            return;
        }
        let rng = self.client.env.rng_for(self.client.rng.bits() as u64);
        let client =
            Client { id: self.client.id, kv: self.client.kv.clone(), rng, env: self.client.env.clone() };
        let mut second = Self::new(client, self.truth.clone(), self.pause);
        tokio::join!(
            Box::pin(self.send_to(&one, trigger, make_request())),
            Box::pin(second.send_to(&other, trigger, make_request())),
        );
    }

    /// Sends and records one request. The outcome is unknown if the dispatcher dies in the meantime.
    async fn send_to(&mut self, handle: &DispatcherHandle, trigger: &TriggerId, request: RunRequest) {
        let invoked_at = self.client.env.clock.invocation_time();
        let input = match &request {
            RunRequest::Post(post) => RunInput::Post { fingerprint: post.fingerprint.clone() },
            RunRequest::Get => RunInput::Get,
            RunRequest::Delete => RunInput::Delete,
        };
        let mut liveness = handle.liveness.clone();
        let rng = &mut self.client.rng;
        let response = async {
            match &request {
                RunRequest::Post(post) => dispatcher::post(&handle.session, rng, post).await,
                RunRequest::Get => dispatcher::get(&handle.session, trigger).await,
                RunRequest::Delete => dispatcher::delete(&handle.session, trigger).await,
            }
        };
        let outcome = tokio::select! {
            biased;
            _ = liveness.changed() => RunOutcome::Unknown,
            outcome = response => outcome,
        };
        self.client.count(match (&input, &outcome) {
            (RunInput::Post { .. }, RunOutcome::Unknown) => "run POST unanswered",
            (RunInput::Post { .. }, RunOutcome::Ok(RunResponse::TriggerConflict)) => {
                "run POST of another request"
            }
            (RunInput::Post { .. }, RunOutcome::Ok(RunResponse::WasDeleted)) => "run POST after DELETE",
            (RunInput::Post { .. }, _) => "run POST",
            (RunInput::Get, RunOutcome::Ok(RunResponse::Completed { .. })) => "run seen completed",
            (RunInput::Get, _) => "run GET",
            (RunInput::Delete, _) => "run DELETE",
        });
        let unknown = outcome == RunOutcome::Unknown;
        let returned_at = (!unknown).then(|| self.client.env.clock.now());
        let (client, trigger) = (self.client.id, trigger.to_string());
        let operation = RunOperation { client, invoked_at, returned_at, trigger, input, outcome };
        self.client.env.recorder.record_run(operation);
    }

    async fn cancel(&mut self) {
        let Some((one, _)) = self.truth.two_dispatchers(&mut self.client.rng) else { return };
        let Ok(view) = View::load(&*self.client.kv, Scope::jobs()).await else { return };
        let owned = view.all::<JobOwnerKey>().unwrap_or_default();
        if let Some((key, _)) = self.client.rng.pick(&owned) {
            dispatcher::cancel(&one.session, &key.job).await;
        }
    }

    /// Force-cancels a job whose node is unreachable. Skips a job until its program's main() reports it as created.
    /// Before that, a forced cancel lets a DELETE return 200 while main() is alive, which the checker would report.
    async fn force_cancel_on_lost_node(&mut self) {
        let Some((one, _)) = self.truth.two_dispatchers(&mut self.client.rng) else { return };
        let Ok(view) = View::load(&*self.client.kv, Scope::jobs()).await else { return };
        let all = jobs::jobs(&view).unwrap_or_default();
        let waits = |job: &jobs::JobView| jobs::lost_host(&view, job).is_ok_and(|waits| waits.is_some());
        let waiting: Vec<_> = all.into_iter().filter(|job| job.job.is_created() && waits(job)).collect();
        if let Some(job) = self.client.rng.pick(&waiting) {
            dispatcher::cancel_by_force(&one.session, &view, &job.id).await;
        }
    }
}

fn trigger_id(number: usize) -> TriggerId {
    format!("t{number}").parse().expect("a valid trigger")
}

pub(crate) async fn deploy(mut client: Client, truth: Truth, pause: Duration) {
    let env = client.env.clone();
    env.until_over(async {
        loop {
            client.pause(pause).await;
            if !env.is_fault_phase() {
                return env.reached(Stage::Over).await;
            }
            let Ok(view) = View::load(&*client.kv, Scope::packages()).await else { continue };
            let missing = (0..PACKAGES.len()).map(package_id).find(|package| is_missing(&view, package));
            let random_package = package_id(client.rng.below(PACKAGES.len()));
            let package = missing.filter(|_| client.rng.one_in(2)).unwrap_or(random_package);
            // Remove a package by force while the node that creates it is paused, so that its write of READY is stale.
            if let Some(paused) = truth.paused_package().filter(|_| client.rng.one_in(2)) {
                remove(&client, &view, paused, true).await;
                continue;
            }
            match view.get(&PackageKey::new(&package)).ok().flatten().map(|record| record.state) {
                None => create(&mut client, &truth, package),
                Some(PackageState::Creating) if client.rng.one_in(8) => {
                    remove(&client, &view, package, true).await;
                }
                Some(PackageState::Ready) if client.rng.one_in(16) => {
                    let forced = client.rng.one_in(3);
                    remove(&client, &view, package, forced).await;
                }
                Some(PackageState::Ready) if client.rng.one_in(8) => create(&mut client, &truth, package),
                _ => {}
            }
        }
    })
    .await;
}

fn is_missing(view: &View, package: &PackageId) -> bool {
    matches!(view.get(&PackageKey::new(package)), Ok(None))
}

fn create(client: &mut Client, truth: &Truth, package: PackageId) {
    let rng = &mut client.rng;
    let op = format!("{:032x}", rng.bits()); // The id of this create operation.
    let targets = [Targets::Live, Targets::Some(2), Targets::Some(1)][rng.below(3)].clone();
    let choices = [AtReservation, ManifestFirst, AfterReservation, Preinstalled];
    let content_known = choices[rng.below(choices.len())];
    let content = format!("c{}", rng.below(2)); // Stands for the files: one of two sets.
    if content_known == Preinstalled {
        // In half of the cases, the first node gets different files or none, so that the nodes may disagree.
        let first_override = [None, None, Some(Some("digest-other")), Some(None)][rng.below(4)];
        truth.preinstall(&package, &format!("digest-{content}"), first_override);
    }
    let create = CreateRequest {
        package,
        content,
        content_known,
        targets,
        policy: [Policy::All, Policy::Majority, Policy::Copies(1)][rng.below(3)],
        request: rng.one_in(2).then(|| format!("r{op}")), // An optional idempotency key.
        op,
    };
    if truth.send_create(rng, create) {
        client.count("package create asked");
    }
}

async fn remove(client: &Client, view: &View, package: PackageId, forced: bool) {
    let session = user_session(client);
    let intent = Remove { package, op: None, reason: "removed".into() };
    if forced {
        let plan = packages::force_remove_as(view, &intent, &records::ownership::Actor::ANONYMOUS);
        session.commit("package removed by force", view, plan).await;
    } else {
        session.commit("package removed", view, packages::remove(view, &intent)).await;
    }
}

/// Records, for each package, which nodes have a copy according to the store, and what is on their disks. It reads the
/// disks between two reads of the store, and skips a package whose records changed, so each observation is consistent.
pub(crate) async fn inspect(mut client: Client, truth: Truth, pause: Duration) {
    let env = client.env.clone();
    env.until_over(async {
        loop {
            client.pause(pause).await;
            let Ok(before) = View::load(&*client.kv, Scope::packages()).await else { continue };
            let disks: Vec<_> = before
                .all::<PackageKey>()
                .unwrap_or_default()
                .into_iter()
                .map(|(key, record)| (truth.holders(&key.package, &record.op), env.clock.now(), key, record))
                .collect();
            let Ok(after) = View::load(&*client.kv, Scope::packages()).await else { continue };
            for (holders, time, key, record) in disks {
                let package = PackageRef::new(key.package.clone(), record.op.clone());
                let stored = copy_records(&before, &package);
                let current_revision = after.get(&key).ok().flatten().map(|current| current.mod_revision);
                if current_revision != Some(record.mod_revision) || stored != copy_records(&after, &package) {
                    continue;
                }
                client.count("package seen");
                let to_copy = |(node, present, _)| CopyOnNode { node, present, disk_digest: None };
                let mut copies: Vec<CopyOnNode> = stored.into_iter().map(to_copy).collect();
                for (node, digest) in holders {
                    match copies.iter_mut().find(|copy| copy.node == node) {
                        Some(copy) => copy.disk_digest = Some(digest),
                        None => copies.push(CopyOnNode { node, present: false, disk_digest: Some(digest) }),
                    }
                }
                env.recorder.record_package(PackageObservation {
                    time,
                    package: key.package.to_string(),
                    ready: record.state == PackageState::Ready,
                    digest: record.manifest.clone(),
                    copies,
                });
            }
        }
    })
    .await;
}

/// Returns each copy's node, whether the node's current registration reports it PRESENT, and its revision.
fn copy_records(view: &View, package: &PackageRef) -> Vec<(String, bool, i64)> {
    let prefix = records::keys::below(CopyKey::PREFIX, &package.id);
    let stored = view.under::<CopyKey>(&prefix).unwrap_or_default();
    stored
        .into_iter()
        .map(|(key, copy)| {
            let incarnation =
                view.get(&NodeKey::new(&key.node)).ok().flatten().map(|node| node.create_revision);
            let present = copy.state == CopyState::Present
                && copy.op == package.op
                && incarnation == Some(copy.incarnation);
            (key.node, present, copy.mod_revision)
        })
        .collect()
}
