//! Claims jobs that are placed on this node and starts their JobMasters.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use cluster_member::session::ActiveSession;
use meta_client::KvError;
use meta_types::Revision;
use records::jobs::{claim, is_claimable, is_kept};
use records::keys::{JobKey, JobOwnerKey, NodeKey};
use records::nodes::say_stopping;
use records::record::NodeRef;
use records::{Changes, Failure, JobId, Scope, View, carry_out, mod_revision};
use retry_policy::Policy;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::blocking::blocking;
use crate::config::limits::{RESCAN_EVERY, SAY_STOPPING};
use crate::guard::remove::remove_tree;
use crate::job::master::JobMaster;
use crate::job::recovery::report_kept_attempt;
use crate::state::Host;
use crate::state::kept::RunningAttempt;

/// Claims jobs that are placed here and starts their JobMasters.
pub struct Claims<'a> {
    host: &'a Arc<Host>,
    session: &'a ActiveSession,
    /// The job and epoch of each running task.
    running: HashMap<tokio::task::Id, (JobId, Revision)>,
    /// The JobMasters. Each returns whether it ended its epoch.
    masters: JoinSet<bool>,
    /// Tells the JobMasters to release their jobs.
    stop: CancellationToken,
    local: LocalJobs,
}

/// The jobs that concern this node. It is updated incrementally, because the cluster may have many waiting jobs.
#[derive(Default)]
struct LocalJobs {
    jobs: Changes<JobKey>,
    owners: Changes<JobOwnerKey>,
    /// Jobs that are placed on this node and have not ended, oldest first.
    placed: BTreeSet<(Revision, JobId)>,
    age: HashMap<JobId, Revision>,
    /// Epochs of the jobs that this incarnation owns.
    owned: HashMap<JobId, Revision>,
    /// Epochs that their JobMasters have ended. The owner keys stay visible until the watch cache catches up.
    done: HashMap<JobId, Revision>,
    /// Epochs of the kept jobs (`on-lost-store: keep`) of an earlier incarnation on this work directory.
    left: HashMap<JobId, Revision>,
    /// Jobs that have an owner, on any node.
    taken: HashSet<JobId>,
    /// Jobs whose claim was rejected. They are skipped until they change or slots become free.
    rejected: HashSet<JobId>,
}

impl LocalJobs {
    /// Applies the changes since the last view, and returns the number of changed records.
    fn update(&mut self, view: &View, me: &NodeRef, work_dir: &str) -> usize {
        let mut examined = 0;
        for (JobKey { job }, record) in self.jobs.since(view) {
            examined += 1;
            self.rejected.remove(&job);
            if let Some(age) = self.age.remove(&job) {
                self.placed.remove(&(age, job.clone()));
            }
            let record = record.ok().flatten();
            if let Some(record) = record.filter(|record| is_claimable(record, me)) {
                self.age.insert(job.clone(), record.create_revision);
                self.placed.insert((record.create_revision, job));
            }
        }
        for (JobOwnerKey { job }, owner) in self.owners.since(view) {
            examined += 1;
            if self.owned.remove(&job).or(self.left.remove(&job)).is_some() {
                self.rejected.clear();
            }
            if matches!(owner, Ok(None)) {
                self.taken.remove(&job);
                continue;
            }
            // An unreadable owner record still counts as an owner.
            if let Ok(Some(owner)) = owner.map(|owner| owner.filter(|owner| owner.node == me.node)) {
                if owner.incarnation == me.incarnation {
                    self.owned.insert(job.clone(), owner.create_revision);
                } else if is_kept(&owner) && owner.work_dir.as_deref() == Some(work_dir) {
                    self.left.insert(job.clone(), owner.create_revision);
                }
            }
            self.taken.insert(job);
        }
        self.done.retain(|job, epoch| self.owned.get(job) == Some(epoch));
        examined
    }

    /// Returns the jobs that this incarnation owns and has not ended. One without a JobMaster is a claim whose response
    /// was lost.
    fn owned_and_open(&self) -> impl Iterator<Item = (&JobId, &Revision)> {
        self.owned.iter().filter(|(job, epoch)| self.done.get(*job) != Some(*epoch))
    }

    /// Returns the jobs that are placed here, have no owner and were not rejected, oldest first.
    fn claimable(&self) -> Vec<JobId> {
        let open = |job: &JobId| !self.taken.contains(job) && !self.rejected.contains(job);
        self.placed.iter().filter(|(_, job)| open(job)).map(|(_, job)| job.clone()).collect()
    }
}

impl<'a> Claims<'a> {
    /// Creates the claim loop of one session.
    pub fn new(host: &'a Arc<Host>, session: &'a ActiveSession) -> Self {
        let (running, masters) = (HashMap::new(), JoinSet::new());
        Self { host, session, running, masters, stop: CancellationToken::new(), local: LocalJobs::default() }
    }

    /// Claims jobs until the session is lost or the process stops, then waits for all JobMasters to finish.
    pub async fn run(mut self) {
        self.claim_until_stopped().await;
        self.mark_stopping().await;
        self.stop.cancel();
        tracing::info!(jobs = self.running.len(), "releasing all jobs");
        while self.masters.join_next().await.is_some() {}
    }

    /// Marks the registration as stopping before any job is released, so that the jobs are placed on other nodes. Gives
    /// up after `SAY_STOPPING`.
    async fn mark_stopping(&self) {
        if self.session.lost.is_cancelled() {
            return;
        }
        let me = &self.session.me;
        let scope = Scope::default().and_key(&NodeKey::new(&me.node));
        let write = self.host.commit(self.session, &scope, |view| say_stopping(view, me));
        match timeout(SAY_STOPPING, write).await {
            Ok(Ok(())) => {}
            Ok(Err(rejection)) => {
                tracing::warn!(%rejection, "failed to mark the node as stopping")
            }
            Err(_) => tracing::warn!("timed out marking the node as stopping"),
        }
    }

    async fn claim_until_stopped(&mut self) {
        let mut views = self.host.views.clone();
        let end = self.host.shutdown.token();
        let mut again = false;
        let mut backoff = Policy::UNAVAILABLE.start();
        let mut pruned_at = Instant::now();
        loop {
            let view = views.borrow_and_update().clone();
            if view.revision() >= self.session.me.incarnation {
                again = tokio::select! {
                    biased;
                    // If a claim in flight was applied, it expires with the lease.
                    () = end.cancelled() => return,
                    again = self.reconcile(&view) => again,
                };
                if pruned_at.elapsed() > RESCAN_EVERY {
                    pruned_at = Instant::now();
                    self.prune(&view).await;
                }
            }
            let pause = if again {
                backoff.next_delay()
            } else {
                backoff.reset();
                RESCAN_EVERY
            };
            tokio::select! {
                () = self.session.lost.cancelled() => return,
                () = end.cancelled() => return,
                changed = views.changed() => if changed.is_err() { return },
                Some(done) = self.masters.join_next_with_id() => {
                    match done {
                        Ok((id, is_over)) => {
                            let ended = self.running.remove(&id);
                            self.local.done.extend(ended.filter(|_| is_over));
                        }
                        Err(error) => {
                            tracing::error!(%error, "a JobMaster panicked");
                            self.running.remove(&error.id());
                        }
                    }
                    self.local.rejected.clear();
                }
                () = sleep(pause) => self.local.rejected.clear(),
            }
        }
    }

    fn is_running(&self, job: &JobId) -> bool {
        self.running.values().any(|(running, _)| running == job)
    }

    /// Starts a JobMaster for each job that needs one. Returns true if a claim should be retried soon.
    async fn reconcile(&mut self, view: &View) -> bool {
        let me = &self.session.me;
        self.local.update(view, me, &self.host.work_dir_id);
        // Resume the attempts that the previous session kept. Each JobMaster checks that its epoch is still current.
        for (job, running) in self.host.kept.take() {
            self.start(job, running.epoch, Some(running));
        }
        let left = self.local.left.iter().filter(|(job, _)| !self.is_running(job));
        let left: Vec<(JobId, Revision)> = left.map(|(job, epoch)| (job.clone(), *epoch)).collect();
        for (job, epoch) in left {
            let (host, session, id) = (self.host.clone(), self.session.clone(), job.clone());
            let report = async move {
                report_kept_attempt(&host, &session, &id, epoch).await;
                false
            };
            let task = self.masters.spawn(report);
            self.running.insert(task.id(), (job, epoch));
        }
        // If the response to a claim was lost, the owner record has the epoch.
        let lost = self.local.owned_and_open().filter(|(job, _)| !self.is_running(job));
        let lost: Vec<(JobId, Revision)> = lost.map(|(job, epoch)| (job.clone(), *epoch)).collect();
        for (job, epoch) in lost {
            self.start(job, epoch, None);
        }
        for job in self.local.claimable() {
            if self.is_running(&job) {
                continue;
            }
            let lease = self.session.lease;
            let scope = Scope::claim(&job);
            let claimed = carry_out(&*self.host.kv, &scope, |view| claim(view, &job, me, lease)).await;
            match claimed {
                Ok(done) => self.start(job, done.answer, None),
                Err(Failure::Refused(rejection)) => {
                    tracing::debug!(%job, %rejection, "job claim rejected");
                    self.local.rejected.insert(job);
                }
                Err(Failure::Store(error @ KvError::Rejected { .. })) => {
                    tracing::warn!(%job, %error, "the store rejected the job claim; continuing with other jobs");
                    self.local.rejected.insert(job);
                }
                Err(error) => {
                    tracing::warn!(%job, %error, "failed to claim the job; retrying");
                    // The claim may have been applied and use slots, so claim no other job until its outcome is known.
                    return true;
                }
            }
        }
        false
    }

    fn start(&mut self, id: JobId, epoch: Revision, left: Option<RunningAttempt>) {
        let (host, session, stop) = (self.host.clone(), self.session.clone(), self.stop.clone());
        let master = JobMaster { host, session, id: id.clone(), epoch, stop };
        let task = self.masters.spawn(master.run(left));
        self.running.insert(task.id(), (id, epoch));
    }

    /// Deletes the output of jobs whose records have expired.
    async fn prune(&self, view: &View) {
        let jobs = self.host.jobs_dir.clone();
        let view = view.clone();
        let running: Vec<JobId> = self.running.values().map(|(job, _)| job.clone()).collect();
        blocking(move || {
            for entry in std::fs::read_dir(jobs).into_iter().flatten().flatten() {
                let Some(job) = entry.file_name().to_str().and_then(|n| n.parse::<JobId>().ok()) else {
                    continue;
                };
                if mod_revision(&view, &JobKey::new(&job)) != 0 || running.contains(&job) {
                    continue;
                }
                if let Err(error) = remove_tree(&entry.path()) {
                    tracing::warn!(%job, %error, "failed to delete the output of an expired job");
                }
            }
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use bytes::Bytes;
    use meta_client::{Snapshot, TypedKey, record::to_bytes};
    use meta_types::{Event, EventKind, KeyRange, KeyValue};
    use records::jobs::claimable;
    use records::record::{Job, JobOwner, JobSpec, JobState, PackageRef, Placed, RestartStrategy};
    use records::{TriggerId, UnitId};

    use super::*;

    const WAITING: usize = 5_000;

    fn me() -> NodeRef {
        NodeRef { node: "n1".into(), incarnation: 7 }
    }

    fn id(number: usize) -> JobId {
        JobId::from_random(number as u128)
    }

    fn job(placed: bool) -> Bytes {
        let program = PackageRef { unit: UnitId::new("p", "1.0.0").unwrap(), op: "op".into() };
        let spec = JobSpec {
            engine: Default::default(),
            name: "Main".into(),
            program,
            jar_file: "a.jar".into(),
            class_path: Vec::new(),
            entry_class: Some("Main".into()),
            args: Vec::new(),
            parallelism: 1,
            savepoint_path: None,
            restore_mode: None,
            allow_non_restored_state: false,
            configuration: Default::default(),
            restart: RestartStrategy::None,
            on_lost_store: Default::default(),
        };
        to_bytes(&Job {
            spec,
            trigger: TriggerId::from_random(1),
            state: JobState::Initializing,
            attempt: 0,
            attempts: Vec::new(),
            placed: placed.then(|| Placed { node: "n1".into(), incarnation: 7, at_ms: 0 }),
            waiting: None,
            created_at_ms: None,
            exit: None,
            released_epoch: None,
            failures: 0,
            unfit: Vec::new(),
            pause_ms: None,
            last_failure: None,
            admitted_at_ms: 0,
            ended_at_ms: None,
            extra: Default::default(),
        })
    }

    fn put(key: &impl TypedKey, value: Bytes, revision: i64) -> Event {
        let kv = KeyValue {
            key: key.encode().into(),
            value,
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        };
        Event { kind: EventKind::Put, kv: Arc::new(kv), prev: None }
    }

    fn many_waiting() -> Snapshot {
        let mut snapshot = Snapshot::new(0, vec![KeyRange::prefix("/")], []);
        let jobs = (0..WAITING).map(|n| put(&JobKey::new(&id(n)), job(false), n as i64 + 1));
        snapshot.advance(WAITING as i64, &jobs.collect::<Vec<_>>());
        snapshot
    }

    #[test]
    fn what_is_placed_here_is_found_and_left_again() {
        let mut snapshot = many_waiting();
        let mut local = LocalJobs::default();
        assert_eq!(local.update(&snapshot.clone().into(), &me(), "w"), WAITING);
        assert!(local.claimable().is_empty());
        let revision = WAITING as i64 + 1;
        snapshot.advance(revision, &[put(&JobKey::new(&id(3)), job(true), revision)]);
        assert_eq!(local.update(&snapshot.clone().into(), &me(), "w"), 1);
        assert_eq!(local.claimable(), [id(3)]);
        // Refused: not tried again until something changes.
        local.rejected.insert(id(3));
        assert!(local.claimable().is_empty());
        snapshot.advance(revision + 1, &[put(&JobKey::new(&id(3)), job(true), revision + 1)]);
        local.update(&snapshot.clone().into(), &me(), "w");
        assert_eq!(local.claimable(), [id(3)]);
        // A claim whose answer was lost shows as owned; the end of it frees what was refused for want of slots.
        let owner = to_bytes(&JobOwner {
            node: "n1".into(),
            incarnation: 7,
            slots: 1,
            work_dir: None,
            extra: Default::default(),
        });
        let owned = put(&JobOwnerKey::new(&id(3)), owner, revision + 2);
        snapshot.advance(revision + 2, std::slice::from_ref(&owned));
        local.update(&snapshot.clone().into(), &me(), "w");
        assert_eq!(local.owned.get(&id(3)), Some(&(revision + 2)));
        assert_eq!(local.owned_and_open().count(), 1);
        // Its JobMaster is done, and the watch cache is behind: it is not started again. Another epoch is.
        local.done.insert(id(3), revision + 2);
        assert_eq!(local.owned_and_open().count(), 0);
        local.done.insert(id(3), revision + 1);
        assert_eq!(local.owned_and_open().count(), 1);
        assert!(local.claimable().is_empty());
        local.rejected.insert(id(9));
        let gone = KeyValue { mod_revision: revision + 3, ..(*owned.kv).clone() };
        snapshot.advance(revision + 3, &[Event { kind: EventKind::Delete, kv: Arc::new(gone), prev: None }]);
        local.update(&snapshot.into(), &me(), "w");
        assert!(local.rejected.is_empty() && local.owned.is_empty());
    }

    /// What a change costs beside thousands of jobs that wait: as many records are looked at as changed.
    #[test]
    fn a_change_costs_no_look_at_the_jobs_that_wait() {
        let mut snapshot = many_waiting();
        let mut local = LocalJobs::default();
        local.update(&snapshot.clone().into(), &me(), "w");
        let (rounds, mut spent) = (100, std::time::Duration::ZERO);
        for n in 0..rounds {
            let revision = (WAITING + n + 1) as i64;
            let event = put(&JobKey::new(&id(WAITING + n)), job(false), revision);
            let started = Instant::now();
            snapshot.advance(revision, &[event]);
            let view = View::from(snapshot.clone());
            assert_eq!(local.update(&view, &me(), "w"), 1);
            assert!(local.claimable().is_empty());
            spent += started.elapsed();
        }
        let started = Instant::now();
        let everything: Snapshot = Snapshot::new(0, vec![KeyRange::prefix("/")], snapshot.iter().cloned());
        assert!(claimable(&View::from(everything), &me()).unwrap().is_empty());
        println!(
            "{WAITING} jobs wait: {:?} a change; a copy and a look at all of them takes {:?}",
            spent / rounds as u32,
            started.elapsed()
        );
    }
}
