//! Claims jobs that are placed on this node and starts their JobMasters.

use std::collections::HashMap;
use std::sync::Arc;

use client_runtime::retention::Retention;
use client_runtime::session::ActiveSession;
use job_guard::control::Boottime;
use kv_client::KvError;
use kv_types::Revision;
use records::fencing::WitnessChoice;
use records::jobs::claim;
use records::keys::{JobKey, NodeKey};
use records::nodes::say_stopping;
use records::{Failure, JobId, Parsed, Scope, View, commit_from_guess, mod_revision};
use retry_policy::Policy;
use server_runtime::browser::host_of;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::config::limits::{RESCAN_EVERY, SAY_STOPPING};
use crate::job::local_jobs::LocalJobs;
use crate::job::local_state_sweep::LocalStateSweeper;
use crate::job::master::JobMaster;
use crate::job::owner::Owner;
use crate::job::recovery::report_left_attempt;
use crate::state::NodeState;
use crate::state::kept::RunningAttempt;

/// The most jobs whose records share a lease. A secured store checks every key of the lease whenever a node attaches
/// another, so the cost of a burst of jobs would otherwise be quadratic.
const JOBS_PER_RETENTION: u32 = 100;

/// Claims jobs that are placed here and starts their JobMasters.
pub(crate) struct Claims<'a> {
    node: &'a Arc<NodeState>,
    session: &'a ActiveSession,
    /// The job and epoch of each running task.
    running: HashMap<tokio::task::Id, (JobId, Revision)>,
    /// The JobMasters. Each returns whether it ended its epoch.
    masters: JoinSet<bool>,
    /// Tells the JobMasters to release their jobs.
    stop: CancellationToken,
    local: LocalJobs,
    nodes: Parsed<NodeKey>,
    witnesses: WitnessChoice,
    /// The lease that expires the records of the jobs that end here.
    retention: Arc<Retention>,
    /// The jobs that have been given that lease.
    retained: u32,
}

impl<'a> Claims<'a> {
    /// Creates the claim loop of one session.
    pub(crate) fn new(node: &'a Arc<NodeState>, session: &'a ActiveSession) -> Self {
        let (running, masters) = (HashMap::new(), JoinSet::new());
        let retention = Arc::new(node.job_retention());
        Self {
            node,
            session,
            running,
            masters,
            stop: CancellationToken::new(),
            local: LocalJobs::default(),
            nodes: Parsed::default(),
            witnesses: WitnessChoice::after(node.witnesses.current.borrow().clone()),
            retention,
            retained: 0,
        }
    }

    /// Claims jobs until the session is lost or the process stops, then waits for all JobMasters to finish.
    pub(crate) async fn run(mut self) {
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
        let write = self.session.commit(&*self.node.kv, &scope, |view| say_stopping(view, me));
        match timeout(SAY_STOPPING, write).await {
            Ok(Ok(())) => {}
            Ok(Err(rejection)) => {
                tracing::warn!(%rejection, "failed to mark the node as stopping")
            }
            Err(_) => tracing::warn!("timed out marking the node as stopping"),
        }
    }

    async fn claim_until_stopped(&mut self) {
        let mut views = self.node.views.clone();
        let end = self.node.shutdown.token();
        let mut again = false;
        let mut backoff = Policy::UNAVAILABLE.start();
        let mut sweeper = LocalStateSweeper::new(self.node.jobs_dir.parent().unwrap_or(&self.node.jobs_dir));
        loop {
            let view = views.borrow_and_update().clone();
            let mut pause = RESCAN_EVERY;
            if view.revision() >= self.session.me.incarnation {
                if sweeper.due_in().is_zero() {
                    self.local.rejected.clear();
                }
                again = tokio::select! {
                    biased;
                    // If a claim in flight was applied, it expires with the lease.
                    () = end.cancelled() => return,
                    again = self.reconcile(&view) => again,
                };
                // In this loop, so that no job with a reused id starts between the check and the deletion.
                tokio::select! {
                    () = end.cancelled() => return,
                    () = self.session.lost.cancelled() => return,
                    () = sweeper.sweep_if_due(&*self.node.kv, &self.session.me.node, |job| self.is_running(job)) => {}
                }
                pause = sweeper.due_in();
            }
            if again {
                pause = backoff.next_delay();
            } else {
                backoff.reset();
            }
            tokio::select! {
                () = self.session.lost.cancelled() => return,
                () = end.cancelled() => return,
                changed = views.changed() => if changed.is_err() { return },
                Some(done) = self.masters.join_next_with_id() => {
                    match done {
                        Ok((id, is_over)) => {
                            let ended = self.running.remove(&id);
                            if is_over {
                                self.local.done.extend(ended);
                            }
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
        self.local.update(view, me, &self.node.work_dir_id);
        self.update_witnesses(view);
        // Resume the attempts of an earlier session or process. Each JobMaster checks that its epoch is still current.
        for (job, running) in self.node.kept.take() {
            self.start(job, running.epoch, Some(running), None);
        }
        let left = self.local.left.iter().filter(|(job, _)| !self.is_running(job));
        let left: Vec<(JobId, Revision)> = left.map(|(job, epoch)| (job.clone(), *epoch)).collect();
        for (job, epoch) in left {
            let (node, session, id) = (self.node.clone(), self.session.clone(), job.clone());
            let report = async move {
                report_left_attempt(&node, &session, &id, epoch).await;
                false
            };
            let task = self.masters.spawn(self.node.job_dirs.clone().while_in_use(job.clone(), report));
            self.running.insert(task.id(), (job, epoch));
        }
        // If the response to a claim was lost, the owner record has the epoch.
        let lost = self.local.owned_and_open().filter(|(job, _)| !self.is_running(job));
        let lost: Vec<(JobId, Revision)> = lost.map(|(job, epoch)| (job.clone(), *epoch)).collect();
        for (job, epoch) in lost {
            self.start(job, epoch, None, None);
        }
        for job in self.local.claimable() {
            if self.is_running(&job) {
                continue;
            }
            // On a slow store, the earlier claims may have taken so long that this job has moved. Its claim would fail, and
            // cost as much as one that succeeds. The loop continues with the newer view.
            let key = JobKey::new(&job);
            if mod_revision(&self.node.views.borrow(), &key) != mod_revision(view, &key) {
                break;
            }
            let lease = self.session.lease;
            let scope = Scope::claim(&job, &me.node);
            self.local.unconfirmed.remove(&job);
            let used = self.local.used(self.running.values().map(|(job, _)| job));
            // An application takes over the process of its standby, so it needs no capacity beside that.
            let used = used.minus(self.node.standbys.demand(&job));
            let planner = |view: &View| claim(view, &job, me, lease, used);
            let guess = View::guess(&scope, &[view]);
            let claimed = commit_from_guess(&*self.node.kv, Some(&guess), &scope, planner).await;
            match claimed {
                Ok((done, after)) => self.start(job, done.result, None, Some(after)),
                Err(Failure::Rejected(rejection)) => {
                    tracing::debug!(%job, %rejection, "job claim rejected");
                    self.local.rejected.insert(job);
                }
                Err(Failure::Store(error @ KvError::Rejected { .. })) => {
                    tracing::warn!(%job, %error, "the store rejected the job claim; continuing with other jobs");
                    self.local.rejected.insert(job);
                }
                Err(error) => {
                    tracing::warn!(%job, %error, "failed to claim the job; retrying");
                    self.local.unconfirmed.insert(job);
                    return true;
                }
            }
        }
        false
    }

    /// The last witnesses stay while no dispatcher is registered, as when the only one restarts.
    fn update_witnesses(&mut self, view: &View) {
        if self.nodes.update(view).is_empty() && !self.witnesses.has_departed() {
            return;
        }
        let mut nodes: Vec<_> = self.nodes.iter().collect();
        nodes.sort_by_key(|(key, _)| &key.node);
        let own = nodes.iter().find(|(key, _)| key.node == self.session.me.node);
        let own_host = own.and_then(|(_, node)| node.node_address.as_deref()).map(host_of);
        let is_local = |url: &str| own_host == Some(host_of(url));
        let registered = nodes.iter().map(|(_, node)| &node.value);
        if let Some(chosen) = self.witnesses.update(registered, is_local, Boottime::now().as_ms()) {
            self.node
                .witnesses
                .current
                .send_if_modified(|current| std::mem::replace(current, chosen) != *current);
        }
    }

    fn start(&mut self, id: JobId, epoch: Revision, left: Option<RunningAttempt>, claimed: Option<View>) {
        let (node, session, stop) = (self.node.clone(), self.session.clone(), self.stop.clone());
        let owner = Owner::new(node, session, id.clone(), epoch, stop);
        if self.retained == JOBS_PER_RETENTION {
            self.retention = Arc::new(self.node.job_retention());
            self.retained = 0;
        }
        self.retained += 1;
        let master = JobMaster { owner, retention: self.retention.clone() };
        let work = Box::pin(master.run(left, claimed));
        let task = self.masters.spawn(self.node.job_dirs.clone().while_in_use(id.clone(), work));
        self.running.insert(task.id(), (id, epoch));
    }
}
