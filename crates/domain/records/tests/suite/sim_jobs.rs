//! The simulation's actions on runs and jobs. Each public method is one step of a client, a dispatcher or a node.

use records::jobs::{self, Cancel, Ending};
use records::keys::{CopyKey, JobKey, JobOwnerKey, PackageKey, RunKey, UseKey};
use records::nodes;
use records::packages::{self, BeginUse, CopyReport};
use records::record::{Backoff, CopyState, JobState, OnLostStore, PackageRef, RestartStrategy, Usage};
use records::runs::{self, Advance, Delete};
use records::{JobId, View, testing};

use crate::sim::{DISPATCHERS, Effect, Main, NODES, Sim};
use crate::world::{NO_BYTES_YET, NOW_MS, Proc, admit_request, begin, job, spec, stated, trigger};

/// The jobs' restart strategies. They allow few restarts, so that some jobs exhaust them.
const STRATEGIES: [RestartStrategy; 4] = [
    RestartStrategy::None,
    RestartStrategy::OnContainerLoss,
    RestartStrategy::fixed_delay(1, PAUSE_MS),
    RestartStrategy::ExponentialDelay(Backoff {
        initial_ms: PAUSE_MS,
        max_ms: 2 * PAUSE_MS,
        multiplier_permille: 2000,
        reset_ms: 10,
        jitter_permille: 100,
        attempts: Some(2),
        extra: records::stored::UnknownFields::NONE,
    }),
];
const PAUSE_MS: u64 = 1000;
/// Marks a main() that its node stopped in order to release the job.
const STOPPED_FOR_RELEASE: JobState = JobState::Restarting;

impl Sim {
    /// An operator drains a random node, or cancels its drain.
    pub(crate) fn drain_node(&mut self) {
        let dispatcher = self.alive(&DISPATCHERS);
        let name = NODES[self.random_below(NODES.len())];
        let Some(by) = dispatcher else { return };
        let view = self.view();
        let is_drained = nodes::is_draining(&view, name).unwrap();
        if is_drained || self.faults_disabled {
            self.send("cancel_drain", &by, nodes::cancel_drain(&view, name), Effect::None);
        } else {
            self.send("drain", &by, nodes::drain(&view, name, NOW_MS, None), Effect::None);
        }
    }

    /// Cancels all drains.
    pub(crate) fn end_drains(&mut self) {
        for name in NODES {
            let plan = nodes::cancel_drain(&self.world.view(), name).unwrap();
            self.world.commit(plan).expect("there is no concurrent writer");
        }
    }

    /// A node begins a graceful shutdown: it reports that it is stopping, and stops its jobs. It stays registered until
    /// it crashes.
    pub(crate) fn stop_node(&mut self) {
        let Some(node) = self.alive(&NODES) else { return };
        let plan = nodes::say_stopping(&self.world.view(), &node.me);
        self.send_now("say_stopping", &node, plan);
        let running =
            self.mains.values_mut().filter(|main| main.node == node.me && main.exit_state.is_none());
        running.for_each(|main| main.exit_state = Some(STOPPED_FOR_RELEASE));
    }

    /// A client submits a run. There are few triggers, so that submissions collide. Some use another jar or reuse a job
    /// id.
    pub(crate) fn submit(&mut self) {
        let Some(dispatcher) = self.alive(&DISPATCHERS) else { return };
        let view = self.view();
        let ready: Vec<_> = packages::packages(&view)
            .unwrap()
            .into_iter()
            .filter_map(|status| records::PackageId::new(&status.name, &status.version).ok())
            .filter_map(|package| packages::ready_package(&view, &package).ok())
            .collect();
        let Some(program) = self.pick(&ready) else { return };
        let id = format!("t{}", self.random_below(40));
        self.next += 1;
        let mut request = admit_request(&id, job(self.next), &program, &dispatcher);
        let restart = STRATEGIES[self.random_below(STRATEGIES.len())].clone();
        request.spec = spec(&program, 1 + self.random_below(2) as u32, restart);
        request.spec.on_lost_store = if self.one_in(3) { OnLostStore::Keep } else { OnLostStore::Kill };
        if self.one_in(8) {
            request.submission.stated = stated("other");
        }
        if self.one_in(8) {
            request.job = job(1);
        }
        self.send("admit", &dispatcher, runs::admit_run(&view, &request), Effect::None);
    }

    pub(crate) fn delete_run(&mut self) {
        let Some(dispatcher) = self.alive(&DISPATCHERS) else { return };
        let view = self.view();
        // Usually pick a run that exists.
        let runs = view.all::<RunKey>().unwrap().into_iter().map(|(key, _)| key.trigger).collect::<Vec<_>>();
        let any = trigger(&format!("t{}", self.random_below(40)));
        let trigger = match self.pick(&runs) {
            Some(known) if !self.one_in(4) => known,
            _ => any,
        };
        let request = Delete { trigger, token_retention: 0, job_retention: 0, now_ms: 0 };
        self.send("delete", &dispatcher, runs::delete(&view, &request), Effect::None);
    }

    pub(crate) fn cancel_job(&mut self) {
        let Some(dispatcher) = self.alive(&DISPATCHERS) else { return };
        let view = self.view();
        // Usually pick a job that has an owner.
        let owned =
            view.all::<JobOwnerKey>().unwrap().into_iter().map(|(key, _)| key.job).collect::<Vec<_>>();
        let all = view.all::<JobKey>().unwrap().into_iter().map(|(key, _)| key.job).collect::<Vec<_>>();
        let from_all = self.one_in(4);
        let Some(job) = self.pick(if from_all { &all } else { &owned }) else { return };
        let request = Cancel { job, reason: "cancel".into(), retention: 0, now_ms: 0 };
        self.send("cancel", &dispatcher, jobs::request_cancel(&view, &request), Effect::None);
    }

    /// Returns a random job whose main() is running, and its node.
    fn some_running(&mut self) -> Option<(JobId, Proc)> {
        let running = self.mains.iter().filter(|(_, main)| main.exit_state.is_none());
        let node = |main: &Main| self.procs.values().flatten().find(|proc| proc.me == main.node).cloned();
        let running: Vec<_> = running.filter_map(|(job, main)| Some((job.clone(), node(main)?))).collect();
        self.pick(&running)
    }

    /// A client cancels a running job, and the job's node sees the request before main() exits.
    pub(crate) fn cancel_running(&mut self) {
        let (Some(dispatcher), Some((job, node))) = (self.alive(&DISPATCHERS), self.some_running()) else {
            return;
        };
        let request = Cancel { job, reason: "cancel".into(), retention: 0, now_ms: 0 };
        let plan = jobs::request_cancel(&self.world.view(), &request);
        self.send("cancel", &dispatcher, plan, Effect::None);
        self.work_of(&node);
    }

    /// An operator briefly drains a node that runs a job.
    pub(crate) fn drain_running(&mut self) {
        let (Some(by), Some((_, node))) = (self.alive(&DISPATCHERS), self.some_running()) else { return };
        let name = &node.me.node;
        self.send_now("drain", &by, nodes::drain(&self.world.view(), name, NOW_MS, None));
        // Give the node a few steps to stop main() and release the job.
        for _ in 0..3 {
            self.work_of(&node);
        }
        self.send_now("cancel_drain", &by, nodes::cancel_drain(&self.world.view(), name));
    }

    /// An operator force-cancels a job that is waiting for its lost node.
    pub(crate) fn cancel_waiting(&mut self) {
        let Some(dispatcher) = self.alive(&DISPATCHERS) else { return };
        let view = self.view();
        let all = jobs::jobs(&view).unwrap();
        let waiting = all.into_iter().filter(|job| jobs::lost_host(&view, job).unwrap().is_some());
        let waiting: Vec<_> = waiting.map(|found| found.id).collect();
        let Some(job) = self.pick(&waiting) else { return };
        let request = Cancel { job, reason: "cancel".into(), retention: 0, now_ms: 0 };
        self.send("cancel_by_force", &dispatcher, jobs::cancel_by_force(&view, &request), Effect::None);
    }

    /// Handles the attempts that earlier incarnations of this node kept running. The node resumes each one, reports its
    /// exit, or releases the job if its process is gone.
    fn recover_kept_attempts(&mut self, view: &View, node: &Proc) {
        // Kill the processes of jobs that were force-cancelled in the meantime, because their epoch has ended.
        let now = self.world.view();
        let epoch = |job: &JobId| now.get(&JobOwnerKey::new(job)).unwrap().map(|owner| owner.create_revision);
        self.mains.retain(|job, main| {
            main.node != node.me || main.exit_state.is_some() || epoch(job) == Some(main.epoch)
        });
        for (key, owner) in view.all::<JobOwnerKey>().unwrap() {
            if owner.node != node.me.node
                || owner.incarnation == node.me.incarnation
                || !jobs::is_kept(&owner)
            {
                continue;
            }
            let (job, epoch) = (key.job, owner.create_revision);
            let main = self.mains.get(&job).filter(|main| main.node == node.me && main.epoch == epoch);
            match main.cloned() {
                Some(main) if main.exit_state.is_none() => self.resume_attempt(view, node, &job, &main),
                Some(_) => self.watch_main(view, node, &job, epoch),
                // The node's own knowledge is never stale: the job has no process here, or has already been released.
                None => {
                    self.given_up.insert((job.clone(), epoch));
                    self.send(
                        "release_kept",
                        node,
                        jobs::release_job(view, jobs::Release::new(&job, epoch, "gone", NOW_MS)),
                        Effect::None,
                    );
                }
            }
        }
    }

    /// Records the package uses of a kept attempt again, and resumes the attempt under the node's new incarnation.
    fn resume_attempt(&mut self, view: &View, node: &Proc, job: &JobId, main: &Main) {
        for package in &main.packages {
            self.ensure_copy(node, &package.id, &package.op, Some(job.clone()));
            let request = BeginUse { epoch: Some(main.epoch), ..begin(package, job, node) };
            let begun = packages::begin_use(&self.world.view(), &request);
            if begun.as_ref().is_err_and(|rejection| rejection.class == records::Class::PackageNotReady) {
                self.end_main(job, JobState::Failed);
                return;
            }
            self.send("begin_use", node, begun, Effect::None);
        }
        let view = if self.one_in(2) { view.clone() } else { self.world.view() };
        let resumed = jobs::resume(&view, job, main.epoch, &node.me);
        self.send("resume", node, resumed, Effect::None);
    }

    /// A dispatcher adopts an orphaned run, and advances one of its own runs by a step.
    pub(crate) fn drive_run(&mut self) {
        let Some(dispatcher) = self.alive(&DISPATCHERS) else { return };
        let view = self.view();
        let orphans = runs::orphans(&view).unwrap();
        if let Some(trigger) = self.pick(&orphans) {
            let plan = runs::adopt(&view, &trigger, &dispatcher.me, dispatcher.lease);
            self.send("adopt", &dispatcher, plan, Effect::None);
        }
        let Some((key, _)) = self.pick(&view.all::<RunKey>().unwrap()) else { return };
        let found = runs::run(&view, &key.trigger).unwrap().unwrap();
        if found.owner != Some(dispatcher.me.clone()) {
            return;
        }
        let Some(epoch) = found.epoch else { return };
        let step = Advance { trigger: key.trigger, epoch, run_retention: 0, token_retention: 0, now_ms: 0 };
        self.send("advance", &dispatcher, runs::advance(&view, &step), Effect::None);
    }

    /// A dispatcher takes the scheduler's next step for a job that has no owner.
    pub(crate) fn drive_job(&mut self) {
        let Some(dispatcher) = self.alive(&DISPATCHERS) else { return };
        let view = self.view();
        let Some((job, found)) = self.pick(&jobs::ownerless(&view).unwrap()) else { return };
        // Sometimes the dispatcher gives up on the node that has not claimed the job yet.
        let give_up_on = match &found.placed {
            Some(placed) if self.one_in(4) => {
                Some(records::record::NodeRef::new(placed.node.clone(), placed.incarnation))
            }
            _ => None,
        };
        let waited_ms = if self.faults_disabled || self.one_in(2) { 2 * PAUSE_MS } else { PAUSE_MS / 2 };
        let request = jobs::Drive { job, waited_ms, give_up_on, retention: 0, now_ms: 0 };
        self.send("drive", &dispatcher, jobs::drive(&view, &request), Effect::None);
    }

    pub(crate) fn claim(&mut self) {
        let Some(node) = self.alive(&NODES) else { return };
        // A node claims one job at a time, on the newest view, and knows the outcome before the next.
        let view = self.world.view();
        for (job, _) in testing::claimable(&view, &node.me).unwrap() {
            let plan = testing::claim(&self.world.view(), &job, &node.me, node.lease);
            self.send_now("claim", &node, plan);
        }
    }

    /// A random node advances each of its jobs by a step.
    pub(crate) fn work(&mut self) {
        let Some(node) = self.alive(&NODES) else { return };
        self.work_of(&node);
    }

    pub(crate) fn work_of(&mut self, node: &Proc) {
        let view = self.view();
        self.recover_kept_attempts(&view, node);
        for (job, epoch) in owned(&view, node) {
            self.work_on(&view, node, job, epoch);
        }
    }

    fn work_on(&mut self, view: &View, node: &Proc, job: JobId, epoch: i64) {
        if self.mains.get(&job).is_some_and(|main| main.node == node.me && main.epoch == epoch) {
            self.watch_main(view, node, &job, epoch);
        } else {
            self.prepare(view, node, &job, epoch);
        }
    }

    /// Takes the next step towards starting main(): fetches the package, records its use, or starts the attempt. Ends
    /// or releases the job if it cannot start.
    fn prepare(&mut self, view: &View, node: &Proc, job: &JobId, epoch: i64) {
        let found = jobs::job(view, job).unwrap().unwrap();
        let given_up = self.given_up.contains(&(job.clone(), epoch));
        if found.cancel_wished || given_up {
            self.given_up.insert((job.clone(), epoch));
            let state = if found.cancel_wished { JobState::Canceled } else { JobState::Failed };
            let plan = jobs::ended(view, job, epoch, &ending_before_creation(state), Usage::default());
            return self.send("ended", node, plan, Effect::None);
        }
        let program = found.job.spec.program.clone();
        let used = view.get(&UseKey::new(&program.id, &node.me.node, &job.to_string())).unwrap();
        if used.is_some_and(|used| used.op == program.op && used.incarnation == node.me.incarnation) {
            // Once the use is recorded, the node starts the job without checking its disk again.
            let plan = jobs::start_attempt(view, job, epoch, NOW_MS);
            return self.send("start_attempt", node, plan, Effect::Start(job.clone(), epoch));
        }
        if !self.holds(&node.me.node, &program.id, &program.op) {
            let report = CopyReport {
                package: program.id.clone(),
                op: program.op.clone(),
                me: node.me.clone(),
                for_job: Some(job.clone()),
            };
            // This plan is never sent. It only tests whether the package may still be fetched.
            if packages::fetching(view, &report, NO_BYTES_YET).is_err() {
                self.given_up.insert((job.clone(), epoch));
                let plan = jobs::ended(
                    view,
                    job,
                    epoch,
                    &ending_before_creation(JobState::Failed),
                    Usage::default(),
                );
                return self.send("ended", node, plan, Effect::None);
            }
            let copy = view.get(&CopyKey::new(&program.id, &node.me.node)).unwrap();
            if copy.is_some_and(|copy| copy.state == CopyState::Failed) && self.one_in(2) {
                self.given_up.insert((job.clone(), epoch));
                return self.send(
                    "release",
                    node,
                    jobs::release_job(view, jobs::Release::new(job, epoch, "not here", NOW_MS)),
                    Effect::None,
                );
            }
            return self.ensure_copy(node, &program.id, &program.op, Some(job.clone()));
        }
        // As before every start, the node first reports a copy that is on disk but not in its copy record.
        let copy = self.world.view().get(&CopyKey::new(&program.id, &node.me.node)).unwrap();
        let is_recorded = copy.is_some_and(|copy| {
            copy.op == program.op
                && copy.incarnation == node.me.incarnation
                && matches!(copy.state, CopyState::Present | CopyState::Draining)
        });
        if !is_recorded {
            return self.ensure_copy(node, &program.id, &program.op, Some(job.clone()));
        }
        if self.is_leaving(view, node) {
            self.given_up.insert((job.clone(), epoch));
            let plan =
                jobs::release_job(view, jobs::Release::new(job, epoch, "leaving", NOW_MS).unstarted(None));
            return self.send("release_unstarted", node, plan, Effect::None);
        }
        // Sometimes one transaction records the use and starts the attempt.
        if !self.naive.remove && self.one_in(3) {
            let plan = jobs::start_with_uses(view, job, epoch, node.lease, NOW_MS);
            if self.one_in(8) {
                self.remove_in_between(node, &program);
            }
            return self.send("start_with_uses", node, plan, Effect::Start(job.clone(), epoch));
        }
        let begun = if self.naive.remove {
            crate::sim_literal::begin_use(view, &begin(&program, job, node))
        } else {
            packages::begin_use(view, &BeginUse { epoch: Some(epoch), ..begin(&program, job, node) })
        };
        // The use was rejected, or the start fails at random.
        if begun.is_err() || self.one_in(12) {
            self.given_up.insert((job.clone(), epoch));
            let plan = jobs::release_job(
                view,
                jobs::Release::new(job, epoch, "not here", NOW_MS).unstarted(Some(PAUSE_MS)),
            );
            return self.send("release_unstarted", node, plan, Effect::None);
        }
        if self.one_in(8) {
            self.remove_in_between(node, &program);
        }
        self.send("begin_use", node, begun, Effect::None);
        let next_view = self.view();
        let plan = jobs::start_attempt(&next_view, job, epoch, NOW_MS);
        self.send("start_attempt", node, plan, Effect::Start(job.clone(), epoch));
    }

    /// Injects a race: between the node's read and its write, a package is removed and the node reacts to the removal.
    fn remove_in_between(&mut self, node: &Proc, program: &PackageRef) {
        self.remove_package();
        let now = self.world.view();
        let found = now.get(&PackageKey::new(&program.id)).unwrap();
        if let Some(found) = found.filter(|found| found.op == program.op) {
            self.sync_copy_of(&now, node, &program.id, &found);
        }
    }

    /// Advances a running main() by a step, or reports its exit to the store.
    fn watch_main(&mut self, view: &View, node: &Proc, job: &JobId, epoch: i64) {
        let found = jobs::job(view, job).unwrap().unwrap();
        let Some(exit_state) = self.mains[job].exit_state else {
            if found.cancel_wished {
                self.send("cancelling", node, jobs::cancelling(view, job, epoch), Effect::None);
                self.end_main(job, JobState::Canceled);
            } else if self.is_leaving(view, node) && found.job.spec.restart != RestartStrategy::None {
                self.end_main(job, STOPPED_FOR_RELEASE);
            } else if !found.job.is_created() || found.job.state == JobState::Restarting {
                self.send("created", node, jobs::created(view, job, epoch, NOW_MS), Effect::None);
            } else if self.main_exits_now(found.job.spec.on_lost_store) {
                let state = if self.one_in(2) { JobState::Finished } else { JobState::Failed };
                self.end_main(job, state);
            }
            return;
        };
        if exit_state == STOPPED_FOR_RELEASE {
            return self.send(
                "release",
                node,
                jobs::release_job(view, jobs::Release::new(job, epoch, "leaving", NOW_MS)),
                Effect::None,
            );
        }
        let created = exit_state == JobState::Finished;
        if exit_state == JobState::Failed {
            let jitter_seed = self.random_below(usize::MAX) as u32;
            let ran_ms = self.random_below(20) as u64;
            let request = jobs::MainFailed { ending: ending(exit_state, created), ran_ms, dice: jitter_seed };
            let plan = jobs::main_failed(view, job, epoch, &request, Usage::default());
            return self.send("main_failed", node, plan, Effect::None);
        }
        self.send(
            "ended",
            node,
            jobs::ended(view, job, epoch, &ending(exit_state, created), Usage::default()),
            Effect::None,
        );
    }

    /// Decides randomly whether a running main() exits in this step. Kept jobs run longer, so that partitions hit them.
    fn main_exits_now(&mut self, on_lost_store: OnLostStore) -> bool {
        let odds = match on_lost_store {
            OnLostStore::Keep => 4,
            OnLostStore::Kill if self.faults_disabled => 1,
            OnLostStore::Kill => 3,
        };
        self.one_in(odds)
    }

    /// Returns true if the node is draining or stopping.
    fn is_leaving(&self, view: &View, node: &Proc) -> bool {
        nodes::is_draining(view, &node.me.node).unwrap() || nodes::is_leaving(view, &node.me).unwrap()
    }

    fn end_main(&mut self, job: &JobId, state: JobState) {
        if let Some(main) = self.mains.get_mut(job) {
            main.exit_state = Some(state);
        }
    }

    /// Forgets the main() processes whose exit the store has recorded.
    pub(crate) fn reap(&mut self) {
        let view = self.world.view();
        let owner_of =
            |job: &JobId| view.get(&JobOwnerKey::new(job)).unwrap().map(|owner| owner.create_revision);
        let known =
            |(job, main): &(&JobId, &Main)| main.exit_state.is_some() && owner_of(job) != Some(main.epoch);
        let ended: Vec<_> =
            self.mains.iter().filter(known).map(|(job, main)| (job.clone(), main.epoch)).collect();
        // An owner remembers which attempts it has ended, however stale its view is.
        for (job, epoch) in ended {
            self.mains.remove(&job);
            self.given_up.insert((job, epoch));
        }
    }
}

/// Returns the jobs that this incarnation of the node owns, with their epochs.
fn owned(view: &View, node: &Proc) -> Vec<(JobId, i64)> {
    let owners = view.all::<JobOwnerKey>().unwrap();
    let mine = owners
        .into_iter()
        .filter(|(_, owner)| owner.node == node.me.node && owner.incarnation == node.me.incarnation);
    mine.map(|(key, owner)| (key.job, owner.create_revision)).collect()
}

fn ending_before_creation(state: JobState) -> Ending {
    Ending { state, exit: Default::default(), created: false, retention: 0, now_ms: 0 }
}

fn ending(state: JobState, created: bool) -> Ending {
    Ending { state, exit: Default::default(), created, retention: 0, now_ms: 0 }
}
