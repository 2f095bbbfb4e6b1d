//! Simulates users. Run users submit, read, delete and cancel runs, and drain nodes. Deployers create and remove
//! packages. An inspector compares the package records with the disks.

use std::time::Duration;

use meta_client::TypedKey;
use records::jobs;
use records::keys::{CopyKey, JobOwnerKey, NodeDrainKey, NodeKey, UnitKey};
use records::nodes;
use records::packages::{self, Remove, Targets};
use records::record::{CopyState, NodeRef, PackageRef, Policy, UnitState};
use records::{Scope, TriggerId, UnitId, View};

use super::coordinator::{ContentKnown, Create};
use super::dispatcher::{self, Post};
use super::process::Session;
use super::truth::{DispatcherHandle, Truth};
use crate::history::{Answer, CopyOnNode, PackageSeen, RunInput, RunOperation, RunOutcome};
use crate::workload::env::{Client, Stage};

/// Few packages, so that operations on them conflict.
const UNITS: [(&str, &str); 3] = [("app", "1"), ("app", "2"), ("lib", "1")];
/// Users pick among this many of the newest triggers.
const RECENT: usize = 5;

fn unit_of(at: usize) -> UnitId {
    let (name, version) = UNITS[at % UNITS.len()];
    UnitId::new(name, version).expect("a valid name and version")
}

/// Sends random requests about runs, jobs and drains.
pub struct RunUser {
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
    /// Creates an idle user.
    pub fn new(client: Client, truth: Truth, pause: Duration) -> Self {
        Self { client, truth, pause }
    }

    /// Sends requests until the run is over. During recovery, only ends drains and reads runs.
    pub async fn run(mut self) {
        let env = self.client.env.clone();
        env.until_over(async {
            let mut next_trigger = 0;
            loop {
                self.client.pause(self.pause).await;
                if env.is_fault_phase() {
                    self.step(&mut next_trigger).await;
                } else {
                    self.end_drains().await;
                    let trigger = trigger_of(self.client.chance.below(next_trigger + RECENT));
                    self.send(&trigger, || RunRequest::Get, 0).await;
                }
            }
        })
        .await;
    }

    async fn step(&mut self, next_trigger: &mut usize) {
        if self.client.chance.one_in(3) {
            *next_trigger += 1;
        }
        // Each user counts on its own, so users both collide on triggers and reach new ones.
        let trigger = trigger_of(*next_trigger + self.client.chance.below(RECENT));
        match self.client.chance.below(15) {
            0..6 => self.post(&trigger).await,
            6..9 => self.send(&trigger, || RunRequest::Get, 0).await,
            9..11 => self.send(&trigger, || RunRequest::Delete, 0).await,
            11 => self.cancel().await,
            12 | 13 => self.cancel_waiting().await,
            _ => self.drain().await,
        }
    }

    /// Ends a drain if there is one, otherwise drains a node that runs something.
    async fn drain(&mut self) {
        let Ok(view) = View::load(&*self.client.kv, Scope::jobs()).await else { return };
        let drained: Vec<NodeDrainKey> = view.keys().unwrap_or_default();
        if let Some(NodeDrainKey { node }) = self.client.chance.pick(&drained) {
            self.operator().commit("drain ended", &view, nodes::cancel_drain(&view, node)).await;
            return;
        }
        let owned = view.all::<JobOwnerKey>().unwrap_or_default();
        if let Some((_, owner)) = self.client.chance.pick(&owned) {
            self.operator().commit("node drained", &view, nodes::drain(&view, &owner.node, 0)).await;
        }
    }

    /// Ends all drains, so that waiting jobs can be placed during recovery.
    async fn end_drains(&self) {
        let Ok(view) = View::load(&*self.client.kv, Scope::nodes()).await else { return };
        for NodeDrainKey { node } in view.keys().unwrap_or_default() {
            self.operator().commit("drain ended", &view, nodes::cancel_drain(&view, &node)).await;
        }
    }

    fn operator(&self) -> Session {
        Session::of(&self.client, NodeRef { node: "user".into(), incarnation: 0 }, 0)
    }

    /// Submits a run to one dispatcher or to two at once. Sometimes the request conflicts with the trigger's usual one.
    async fn post(&mut self, trigger: &TriggerId) {
        let program = unit_of(self.client.chance.below(UNITS.len()));
        let mut fingerprint = format!("f{}", trigger.as_str());
        if self.client.chance.one_in(6) {
            fingerprint.push_str("-other");
        }
        let intent =
            || Post { trigger: trigger.clone(), fingerprint: fingerprint.clone(), program: program.clone() };
        let at_once = 1 + self.client.chance.below(2);
        self.send(trigger, || RunRequest::Post(intent()), at_once - 1).await;
    }

    /// Sends a request to one dispatcher, and concurrently to a second one if `others` is not 0.
    async fn send(&mut self, trigger: &TriggerId, intent: impl Fn() -> RunRequest, others: usize) {
        let Some((one, other)) = self.truth.two_dispatchers(&mut self.client.chance) else { return };
        if others == 0 {
            self.send_to(&one, trigger, intent()).await;
            return;
        }
        let mut second = Self {
            client: Client {
                id: self.client.id,
                kv: self.client.kv.clone(),
                chance: self.client.env.chance(self.client.chance.bits() as u64),
                env: self.client.env.clone(),
            },
            truth: self.truth.clone(),
            pause: self.pause,
        };
        tokio::join!(
            Box::pin(self.send_to(&one, trigger, intent())),
            Box::pin(second.send_to(&other, trigger, intent())),
        );
    }

    /// Sends and records one request. The outcome is unknown if the dispatcher dies in the meantime.
    async fn send_to(&mut self, handle: &DispatcherHandle, trigger: &TriggerId, request: RunRequest) {
        let call = self.client.env.clock.called();
        let input = match &request {
            RunRequest::Post(post) => RunInput::Post { fingerprint: post.fingerprint.clone() },
            RunRequest::Get => RunInput::Get,
            RunRequest::Delete => RunInput::Delete,
        };
        let mut liveness = handle.liveness.clone();
        let chance = &mut self.client.chance;
        let response = async {
            match &request {
                RunRequest::Post(post) => dispatcher::post(&handle.session, chance, post).await,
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
            (RunInput::Post { .. }, RunOutcome::Ok(Answer::OtherRequest)) => "run POST of another request",
            (RunInput::Post { .. }, RunOutcome::Ok(Answer::WasDeleted)) => "run POST after DELETE",
            (RunInput::Post { .. }, _) => "run POST",
            (RunInput::Get, RunOutcome::Ok(Answer::Completed { .. })) => "run seen completed",
            (RunInput::Get, _) => "run GET",
            (RunInput::Delete, _) => "run DELETE",
        });
        let unknown = outcome == RunOutcome::Unknown;
        let ret = (!unknown).then(|| self.client.env.clock.now());
        let (client, trigger) = (self.client.id, trigger.to_string());
        self.client.env.recorder.run(RunOperation { client, call, ret, trigger, input, outcome });
    }

    async fn cancel(&mut self) {
        let Some((one, _)) = self.truth.two_dispatchers(&mut self.client.chance) else { return };
        let Ok(view) = View::load(&*self.client.kv, Scope::jobs()).await else { return };
        let owned = view.all::<JobOwnerKey>().unwrap_or_default();
        if let Some((key, _)) = self.client.chance.pick(&owned) {
            dispatcher::cancel(&one.session, &key.job).await;
        }
    }

    /// Force-cancels a job whose node is unreachable. Only created jobs qualify: otherwise a DELETE could return 200
    /// while the process is alive, which a forced cancel permits but the checker would report.
    async fn cancel_waiting(&mut self) {
        let Some((one, _)) = self.truth.two_dispatchers(&mut self.client.chance) else { return };
        let Ok(view) = View::load(&*self.client.kv, Scope::jobs()).await else { return };
        let all = jobs::jobs(&view).unwrap_or_default();
        let waits = |job: &jobs::JobView| jobs::lost_host(&view, job).is_ok_and(|waits| waits.is_some());
        let waiting: Vec<_> = all.into_iter().filter(|job| job.job.is_created() && waits(job)).collect();
        if let Some(job) = self.client.chance.pick(&waiting) {
            dispatcher::cancel_by_force(&one.session, &view, &job.id).await;
        }
    }
}

fn trigger_of(number: usize) -> TriggerId {
    format!("t{number}").parse().expect("a valid trigger")
}

/// Creates packages, and removes them.
pub async fn deploy(mut client: Client, truth: Truth, pause: Duration) {
    let env = client.env.clone();
    env.until_over(async {
        loop {
            client.pause(pause).await;
            if !env.is_fault_phase() {
                return env.reached(Stage::Over).await;
            }
            let Ok(view) = View::load(&*client.kv, Scope::packages()).await else { continue };
            let missing = (0..UNITS.len()).map(unit_of).find(|unit| is_missing(&view, unit));
            let any = unit_of(client.chance.below(UNITS.len()));
            let unit = missing.filter(|_| client.chance.one_in(2)).unwrap_or(any);
            if let Some(paused) = truth.paused().filter(|_| client.chance.one_in(2)) {
                remove(&client, &view, paused, true).await;
                continue;
            }
            match view.get(&UnitKey::new(&unit)).ok().flatten().map(|found| found.state) {
                None => create(&mut client, &truth, unit),
                Some(UnitState::Creating) if client.chance.one_in(8) => {
                    remove(&client, &view, unit, true).await;
                }
                Some(UnitState::Ready) if client.chance.one_in(16) => {
                    let forced = client.chance.one_in(3);
                    remove(&client, &view, unit, forced).await;
                }
                Some(UnitState::Ready) if client.chance.one_in(8) => create(&mut client, &truth, unit),
                _ => {}
            }
        }
    })
    .await;
}

fn is_missing(view: &View, unit: &UnitId) -> bool {
    matches!(view.get(&UnitKey::new(unit)), Ok(None))
}

fn create(client: &mut Client, truth: &Truth, unit: UnitId) {
    let chance = &mut client.chance;
    let op = format!("{:032x}", chance.bits());
    let targets = [Targets::Live, Targets::Some(2), Targets::Some(1)][chance.below(3)].clone();
    let known =
        [ContentKnown::Reserved, ContentKnown::Listed, ContentKnown::Received, ContentKnown::Preinstalled];
    let content_known = known[chance.below(known.len())];
    let content = format!("c{}", chance.below(2));
    if content_known == ContentKnown::Preinstalled {
        let unequal = [None, None, Some(Some("digest-other")), Some(None)][chance.below(4)];
        truth.preinstall(&unit, &format!("digest-{content}"), unequal);
    }
    let create = Create {
        unit,
        content,
        content_known,
        targets,
        policy: [Policy::All, Policy::Majority, Policy::Copies(1)][chance.below(3)],
        request: chance.one_in(2).then(|| format!("r{op}")),
        op,
    };
    if truth.create(chance, create) {
        client.count("package create asked");
    }
}

async fn remove(client: &Client, view: &View, unit: UnitId, forced: bool) {
    let user = NodeRef { node: "user".into(), incarnation: 0 };
    let session = Session::of(client, user, 0);
    let intent = Remove { unit, op: None, reason: "removed".into() };
    if forced {
        session
            .commit(
                "package removed by force",
                view,
                packages::force_remove_as(view, &intent, &records::ownership::Actor::ANONYMOUS),
            )
            .await;
    } else {
        session.commit("package removed", view, packages::remove(view, &intent)).await;
    }
}

/// Records each package's copies and disks. The disks are read between two reads of the store, and a package counts
/// only if its records did not change, so the observation is consistent.
pub async fn inspect(mut client: Client, truth: Truth, pause: Duration) {
    let env = client.env.clone();
    env.until_over(async {
        loop {
            client.pause(pause).await;
            let Ok(before) = View::load(&*client.kv, Scope::packages()).await else { continue };
            let disks: Vec<_> = before
                .all::<UnitKey>()
                .unwrap_or_default()
                .into_iter()
                .map(|(key, found)| (truth.holders(&key.unit, &found.op), env.clock.now(), key, found))
                .collect();
            let Ok(after) = View::load(&*client.kv, Scope::packages()).await else { continue };
            for (holders, at, key, found) in disks {
                let package = PackageRef { unit: key.unit.clone(), op: found.op.clone() };
                let rows = rows(&before, &package);
                let same = after.get(&key).ok().flatten().map(|now| now.mod_revision);
                if same != Some(found.mod_revision) || rows != self::rows(&after, &package) {
                    continue;
                }
                client.count("package seen");
                let mut copies: Vec<CopyOnNode> = Vec::new();
                for (node, present) in rows.into_iter().map(|(node, present, _)| (node, present)) {
                    copies.push(CopyOnNode { node, present, on_disk: None });
                }
                for (node, digest) in holders {
                    match copies.iter_mut().find(|copy| copy.node == node) {
                        Some(copy) => copy.on_disk = Some(digest),
                        None => copies.push(CopyOnNode { node, present: false, on_disk: Some(digest) }),
                    }
                }
                env.recorder.package(PackageSeen {
                    at,
                    unit: key.unit.to_string(),
                    ready: found.state == UnitState::Ready,
                    digest: found.manifest.clone(),
                    copies,
                });
            }
        }
    })
    .await;
}

/// Returns each copy's node, whether the node's current incarnation reports it PRESENT, and its revision.
fn rows(view: &View, package: &PackageRef) -> Vec<(String, bool, i64)> {
    let prefix = records::keys::below(CopyKey::PREFIX, &package.unit);
    let rows = view.under::<CopyKey>(&prefix).unwrap_or_default();
    rows.into_iter()
        .map(|(key, row)| {
            let boot = view.get(&NodeKey::new(&key.node)).ok().flatten().map(|node| node.create_revision);
            let present =
                row.state == CopyState::Present && row.op == package.op && boot == Some(row.incarnation);
            (key.node, present, row.mod_revision)
        })
        .collect()
}
