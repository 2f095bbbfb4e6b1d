//! Models the scheduler and the owner of a deployment's job. It takes the steps of `jobmaster::job::flink`, and leaves
//! every decision about state to the same functions of `records`.

use records::applications;
use records::jobs::{self, Drive, Ending, MainFailed, Observed, Release, Restart};
use records::keys::{JobCancelKey, JobKey, JobOwnerKey};
use records::record::{Exit, Hold, Job, JobState, SnapshotAction, Usage, WaitReason};
use records::{JobId, deployments, packages, testing};

use super::flink::FlinkJob;
use super::model::Model;
use super::versions::{KEEPS_RESTARTING, MAIN_HANGS, MAIN_THROWS, NEEDS_NINE_SLOTS, NEEDS_SAVEPOINT};
use crate::world::{JITTER_SEED, NOW_MS, PACKAGE_BYTES, World, begin, drive_request, report};

/// A job and the epoch of its owner.
struct Owned {
    id: JobId,
    job: Job,
    epoch: i64,
}

fn failure(class: Option<&str>, text: &str) -> Exit {
    Exit { class: class.map(Into::into), text: text.into(), ..Exit::default() }
}

impl Model {
    fn on_node(&self) -> World {
        self.world.on(&self.node)
    }

    /// Takes a step for each job that is held back for an early start (see `early_start`) or a check (see `checks`).
    pub(crate) fn held_steps(&mut self) {
        for (JobKey { job: id }, job) in self.world.view().all::<JobKey>().unwrap() {
            if job.state.is_terminal() {
                continue;
            }
            let Some(hold) = job.hold() else { continue };
            let Some(epoch) = self.epoch_or_place(&id, &job) else { continue };
            let is_cancelled = self.world.view().get(&JobCancelKey::new(&id)).unwrap().is_some();
            let has_attempt = job.attempts.last().is_some_and(|last| last.epoch == epoch);
            let owned = &Owned { id, job: job.value, epoch };
            let end = |state| {
                let ending = self.ending(owned, state, failure(None, "boom"));
                self.on_node().must(|view| jobs::ended(view, &owned.id, epoch, &ending, Usage::default()));
            };
            let version = owned.job.spec.args[0].as_str();
            match version {
                _ if is_cancelled => end(JobState::Canceled),
                _ if !has_attempt => self.begin_attempt(owned),
                MAIN_THROWS => end(JobState::Failed),
                MAIN_HANGS => {}
                // A check reports what main() needs, and finishes.
                _ if owned.job.kind.is_check() => {
                    let slots = if version == NEEDS_NINE_SLOTS { 9 } else { 0 };
                    self.on_node().must(|view| {
                        applications::report(view, &owned.id, epoch, |application| {
                            application.graph_slots = slots;
                            application.needs_savepoint = version == NEEDS_SAVEPOINT;
                        })
                    });
                    let ending = jobs::Ending {
                        created: true,
                        ..self.ending(owned, JobState::Finished, Exit::default())
                    };
                    self.on_node()
                        .must(|view| jobs::ended(view, &owned.id, epoch, &ending, Usage::default()));
                }
                // An early start reports that it is ready, and waits.
                _ if hold == Hold::Starting => {
                    self.on_node().must(|view| {
                        applications::report(view, &owned.id, epoch, |application| {
                            application.hold = Some(Hold::Ready);
                            application.needs_savepoint = version == NEEDS_SAVEPOINT;
                        })
                    });
                }
                _ => {}
            }
        }
    }

    /// Returns the epoch of the job's owner. If the job has no owner, takes the next step to place or claim it and
    /// returns `None`.
    fn epoch_or_place(&self, id: &JobId, job: &Job) -> Option<i64> {
        let (view, me) = (self.world.view(), &self.node);
        let epoch = view.created_at(&JobOwnerKey::new(id)).unwrap();
        if epoch.is_some() {
            return epoch;
        }
        if jobs::is_claimable(job, &me.me) && view.get(&JobCancelKey::new(id)).unwrap().is_none() {
            self.on_node().must(|view| testing::claim(view, id, &me.me, me.lease));
        } else {
            self.world.must(|view| jobs::drive(view, &Drive { waited_ms: u64::MAX, ..drive_request(id) }));
        }
        None
    }

    /// Takes the next step of the scheduler or of the job's owner: one transaction, or one request to Flink.
    pub(crate) fn owner_step(&mut self) {
        let job = self.job().filter(|(_, job)| !job.state.is_terminal() && !job.kind.holds_job_back());
        let Some((id, job)) = job else { return };
        let Some(epoch) = self.epoch_or_place(&id, &job) else { return };
        let is_cancelled = self.world.view().get(&JobCancelKey::new(&id)).unwrap().is_some();
        let owned = &Owned { id, job, epoch };
        let Owned { id, job, .. } = owned;
        if is_cancelled {
            self.flink.end(id, JobState::Canceled);
            return self.finish(owned, JobState::Canceled, Exit::default());
        }
        let has_attempt = job.attempts.last().is_some_and(|last| last.epoch == epoch);
        match self.flink.jobs.get(id).cloned() {
            // This owner has not started a JobManager yet.
            _ if job.is_application() && self.submitted != epoch => {
                self.start_job_manager(owned, has_attempt)
            }
            // The JobManager has exited.
            Some(FlinkJob { is_down: true, .. }) => self.job_manager_failed(owned),
            // Flink does not have the job yet.
            None if !job.is_created() => self.submit(owned, has_attempt),
            // A previous owner has submitted the job.
            _ if !has_attempt => {
                self.on_node().must(|view| jobs::adopt(view, id, epoch, self.node_ms()));
            }
            // Flink had the job, and has lost it.
            None => self.finish(owned, JobState::Failed, failure(Some("ENGINE_FORGOT"), "forgotten")),
            // The job is on Flink, and its record does not say so yet.
            Some(_) if !job.is_created() || job.state != JobState::Running && job.waiting.is_none() => {
                self.on_node().must(|view| jobs::created(view, id, epoch, self.node_ms()));
                self.flink.jobs.get_mut(id).unwrap().is_seen = true;
            }
            Some(FlinkJob { ended: Some(state), .. }) => self.finish(owned, state, failure(None, "it ended")),
            Some(live) => self.track(owned, &live),
        }
    }

    fn begin_attempt(&self, Owned { id, epoch, .. }: &Owned) {
        let copy = packages::CopyReport {
            for_job: Some(id.clone()),
            ..report(&self.program.id, &self.program.op, &self.node)
        };
        self.on_node().must(|view| packages::present(view, &copy, PACKAGE_BYTES));
        let using = packages::BeginUse { epoch: Some(*epoch), ..begin(&self.program, id, &self.node) };
        self.on_node().must(|view| packages::begin_use(view, &using));
        // The number of restarts identifies the session cluster's JobManager.
        let job_manager = self.flink.restarts.to_string();
        self.on_node().must(|view| jobs::submit(view, id, *epoch, Some(&job_manager), self.node_ms()));
    }

    /// Submits a job to the session cluster.
    fn submit(&mut self, owned: &Owned, has_attempt: bool) {
        let (Owned { id, job, epoch }, job_manager) = (owned, self.flink.restarts.to_string());
        let is_forgotten =
            job.attempts.last().is_some_and(|last| last.job_manager.as_ref() != Some(&job_manager));
        if let Some(other) = self.flink.live().first() {
            // Another job is still running. Cancel it if it is an earlier job of this deployment.
            let is_known = job.membership.as_ref().unwrap().unconfirmed.contains(other);
            if is_known || deployments::sibling(id, other.as_str()) == Some(deployments::Sibling::Earlier) {
                self.flink.end(other, JobState::Canceled);
            }
        } else if self.submitted == *epoch || is_forgotten {
            // The job may have run: this owner has already submitted it, or the JobManager has restarted since the attempt.
            self.end(owned, JobState::Failed, failure(Some("OUTCOME_UNKNOWN"), ""));
        } else if has_attempt {
            self.run_main(owned);
        } else {
            self.begin_attempt(owned);
        }
    }

    fn run_main(&mut self, owned: &Owned) {
        self.submitted = owned.epoch;
        if let Err(cause) = self.flink.submit(&owned.id, &owned.job) {
            self.finish(owned, JobState::Failed, failure(None, &cause));
        }
    }

    fn start_job_manager(&mut self, owned: &Owned, has_attempt: bool) {
        let Owned { id, job, epoch } = owned;
        if !has_attempt {
            return match job.instead_of_recovery() {
                Some((state, exit)) => self.end(owned, state, exit),
                None => self.begin_attempt(owned),
            };
        }
        if self.crashing.as_ref() == Some(id) {
            self.job_manager_failed(owned);
        } else if job.has_unsettled_stop() {
            self.flink.settle_stop(id);
            self.end(owned, JobState::Failed, failure(Some("RECOVERY_REFUSED"), "it was stopping"));
        } else if self.flink.jobs.contains_key(id) {
            self.submitted = *epoch;
            self.flink.recover(id);
        } else {
            self.run_main(owned);
        }
    }

    /// Reports that the JobManager has exited. The attempt counts as long-running, so the restart strategy never ends
    /// the job.
    fn job_manager_failed(&self, owned: &Owned) {
        let ending = self.ending(owned, JobState::Failed, failure(None, "the JobManager has exited"));
        let failed = MainFailed { ending, ran_ms: u64::MAX / 2, dice: JITTER_SEED };
        self.on_node()
            .must(|view| jobs::main_failed(view, &owned.id, owned.epoch, &failed, Usage::default()));
    }

    fn observe(&self, owned: &Owned, seen: Observed) -> Job {
        self.on_node().must(|view| jobs::observe(view, &owned.id, owned.epoch, &seen)).unwrap()
    }

    /// Polls a running job: reports its health and checkpoints, and advances its pending snapshot request.
    fn track(&mut self, owned: &Owned, live: &FlinkJob) {
        let Owned { id, job, epoch } = owned;
        let is_restoring = self.flink.now_ms < live.restoring_until_ms;
        let crashes = live.version == KEEPS_RESTARTING;
        let waiting = if crashes {
            Some(WaitReason::flink_restart("it crashes"))
        } else {
            is_restoring.then(WaitReason::restore)
        };
        self.on_node()
            .must(|view| jobs::report_health_at(view, id, *epoch, crashes, waiting.as_ref(), NOW_MS));
        if job.tracking.backend.is_none() {
            self.observe(owned, Observed::Settings(self.flink.settings()));
        }
        let pending = job.snapshots.pending().cloned();
        if pending.as_ref().is_none_or(|request| !request.started) {
            let observed = self.observe(owned, Observed::Running(self.flink.cached_report(id)));
            let runs_on_wrong_state = observed.tracking.rejection.is_some();
            if runs_on_wrong_state {
                return self.flink.end(id, JobState::Canceled);
            }
        }
        let Some(request) = pending else { return self.move_or_rescale(owned, live) };
        if !request.started {
            self.observe(owned, Observed::Sending(request.number));
            return;
        }
        if let Some(result) = live.operations.get(&request.flink_trigger()) {
            let seen = Observed::Completed(request.number, result.clone(), self.flink.fresh_report(id));
            let reported = self.observe(owned, seen).snapshots.requests.pop().unwrap().savepoint;
            if let Some(path) = reported
                && request.action == SnapshotAction::Savepoint
            {
                // A savepoint from before a wrong restart may be reported after it.
                self.flink.min_start_state = self.flink.min_start_state.max(self.flink.files[&path]);
                let job = self.flink.jobs.get_mut(id).unwrap();
                job.is_wrong |= job.state < self.flink.min_start_state && self.flink.config.is_stateful();
            }
            return;
        }
        let result = match request.action {
            SnapshotAction::Cancel if self.flink.cancels_slowly => return,
            SnapshotAction::Cancel => return self.flink.end(id, JobState::Canceled),
            SnapshotAction::Dispose if self.flink.disposals_fail => Err("permission denied".into()),
            SnapshotAction::Dispose => {
                self.flink.files.remove(request.target.as_ref().unwrap());
                Ok(request.target.clone().unwrap())
            }
            action => self.flink.savepoint(id, action == SnapshotAction::Stop),
        };
        self.flink.jobs.get_mut(id).unwrap().operations.insert(request.flink_trigger(), result);
    }

    /// Applies a changed parallelism in place, and moves the job off its node if that node is being drained.
    fn move_or_rescale(&mut self, owned: &Owned, live: &FlinkJob) {
        let (id, epoch, job) = (&owned.id, owned.epoch, self.job_record());
        if live.parallelism != job.spec.parallelism {
            self.flink.planned_restart(id);
            self.flink.jobs.get_mut(id).unwrap().parallelism = job.spec.parallelism;
        }
        if job
            .application()
            .is_some_and(|application| application.running_parallelism != job.spec.parallelism)
        {
            self.on_node().must(|view| {
                applications::report(view, id, epoch, |application| {
                    application.running_parallelism = job.spec.parallelism
                })
            });
        }
        if self.draining.as_ref() != Some(id) || job.state != JobState::Running {
            return;
        }
        if job.forbids(Restart::Move).is_some() {
            self.observe(owned, Observed::Draining(self.node_ms()));
            return;
        }
        self.flink.planned_restart(id);
        self.flink.kill_job_manager();
        self.draining = None;
        self.on_node()
            .must(|view| jobs::release_job(view, Release::new(id, epoch, "drained", self.node_ms())));
    }

    /// Records the job's last snapshots, and on the next call its end.
    fn finish(&mut self, owned: &Owned, state: JobState, exit: Exit) {
        let Owned { id, job, .. } = owned;
        match self.flink.jobs.get(id).filter(|ended| !ended.is_down && !ended.is_result_only) {
            _ if job.snapshots.confirmed => {}
            Some(ended) => {
                let stop =
                    job.snapshots.pending().and_then(|stop| ended.operations.get(&stop.flink_trigger()));
                if let Some(Ok(path)) = stop
                    && job.has_unsettled_stop()
                    && !job.must_verify_savepoints()
                {
                    self.observe(owned, Observed::Stopped(path.clone(), self.flink.now_ms));
                    return;
                }
                let report = self.flink.fresh_report(id);
                if job.snapshots.interval_ms.is_none() && report.has_triggered {
                    self.observe(owned, Observed::Settings(self.flink.settings()));
                }
                let state = ended.ended.unwrap();
                self.observe(owned, Observed::Ended { state, report, is_undrained: false });
                return;
            }
            None => {
                self.observe(
                    owned,
                    Observed::Forgotten { never_ran: !job.is_created(), on_disk: self.flink.on_disk(id) },
                );
            }
        }
        self.end(owned, state, exit);
    }

    fn ending(&self, owned: &Owned, state: JobState, exit: Exit) -> Ending {
        Ending {
            state,
            exit,
            created: self.flink.jobs.contains_key(&owned.id),
            retention: 0,
            now_ms: self.node_ms(),
        }
    }

    fn end(&mut self, owned: &Owned, state: JobState, exit: Exit) {
        self.on_node().must(|view| {
            jobs::ended(view, &owned.id, owned.epoch, &self.ending(owned, state, exit), Usage::default())
        });
        if owned.job.is_application() {
            self.flink.kill_job_manager();
        }
    }
}
