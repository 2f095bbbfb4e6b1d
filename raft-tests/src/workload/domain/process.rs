//! Simulates the life cycle of a node or dispatcher: register under a lease, renew it, crash or lose the lease, and
//! restart. Each registration starts a new *incarnation*. An incarnation's work is one future, so a crash stops all of
//! it at once. The module `kept` simulates the jobs that outlast their node's lease.
//!
//! A process loses its lease, and stops working, one TTL after it sent its last acknowledged renewal. It writes through
//! *plans*: transactions that are built from a `View` (a read of the store), with preconditions on what was read.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_client::{Commit, Kv, commit};
use kv_types::{LeaseId, Revision, Txn};
use records::nodes::{Register, register};
use records::record::{Node, NodeRef, Role};
use records::{Failure, Plan, Rejection, Scope, View, commit as plan_and_commit};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::history::RecordingKv;
use crate::workload::env::{Client, Env, Stage, WorkloadRng};

const TTL: Duration = Duration::from_secs(3);
const RENEWALS_PER_TTL: u32 = 5;
pub(crate) const BACKOFF: Duration = Duration::from_millis(150);
const FAULT_PHASE_UPTIME: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(16));
/// During the fault phase, one write in N *freezes* its process: the write is sent 1 to `MAX_FROZEN_TTLS` TTLs late.
const FREEZE_ONE_IN: u64 = 60;
const MAX_FROZEN_TTLS: u32 = 3;
/// Range of the downtime after a crash. A short one restarts the process before its old lease has expired.
const DOWNTIME: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

#[derive(Debug, Clone)]
pub(crate) struct Process {
    pub name: String,
    pub role: Role,
    /// The number of jobs that it can run at a time.
    pub slots: u32,
}

/// One incarnation of a process.
#[derive(Clone)]
pub(crate) struct Session {
    /// This process's name and incarnation, which changes with each registration.
    pub me: NodeRef,
    /// The lease of the registration; 0 for an API client, which does not register.
    pub lease: LeaseId,
    /// The connection to the store, which records each call in the history.
    pub kv: Arc<RecordingKv>,
    pub env: Env,
    end_incarnation: Arc<Notify>,
    lease_lost: Arc<AtomicBool>,
}

impl Process {
    /// Runs `work` in one incarnation after another, until the simulation ends.
    pub(crate) async fn run<F: Future<Output = ()>>(self, mut client: Client, work: impl Fn(Session) -> F) {
        let env = client.env.clone();
        env.until_over(async {
            loop {
                let (session, lease_deadline) = self.start_session(&mut client).await;
                let uptime = client.rng.between(FAULT_PHASE_UPTIME.0, FAULT_PHASE_UPTIME.1);
                let killed = async {
                    tokio::time::sleep(uptime).await;
                    if !env.is_fault_phase() {
                        std::future::pending::<()>().await;
                    }
                };
                let mut is_killed = false;
                tokio::select! {
                    biased;
                    () = killed => {
                        env.counters.count("process killed");
                        is_killed = true;
                    }
                    () = session.end_incarnation.notified() => {
                        let counter = if session.has_lost_lease() { "process cut off" } else { "process died in the middle" };
                        env.counters.count(counter);
                    }
                    () = session.hold_lease(lease_deadline) => env.counters.count("process lost its lease"),
                    () = work(session.clone()) => {}
                }
                // A killed process's supervisor revokes the lease, unless the whole host has failed (one time in two).
                if is_killed && client.rng.one_in(2) && client.kv.lease_revoke(session.lease).await.is_ok() {
                    env.counters.count("lease released by the supervisor");
                }
                let downtime = client.rng.between(DOWNTIME.0, DOWNTIME.1);
                tokio::select! {
                    biased;
                    () = env.reached(Stage::Recovery) => client.pause(BACKOFF).await,
                    () = tokio::time::sleep(downtime) => {}
                }
            }
        })
        .await;
    }

    /// Registers the process. Returns the session and the deadline up to which its lease can be trusted.
    async fn start_session(&self, client: &mut Client) -> (Session, Instant) {
        loop {
            let sent_at = Instant::now();
            let Ok(lease) = client.kv.lease_grant(0, TTL).await else {
                client.pause(BACKOFF).await;
                continue;
            };
            let request =
                Register { name: self.name.clone(), node: self.node_record(client), lease: lease.id };
            match plan_and_commit(&*client.kv, &Scope::registration(), |view| register(view, &request)).await
            {
                Ok(committed) => {
                    client.count("process registered");
                    return (Session::new(client, committed.result, lease.id), sent_at + lease.ttl);
                }
                Err(Failure::Rejected(_)) => client.count("process waits for its predecessor"),
                Err(_) => {}
            }
            // The registration may have committed despite the error. Revoking the lease removes it.
            let _ = client.kv.lease_revoke(lease.id).await;
            client.pause(BACKOFF * 2).await;
        }
    }

    fn node_record(&self, client: &mut Client) -> Node {
        Node {
            roles: vec![self.role],
            rest_address: None,
            node_address: None,
            slots: self.slots,
            version: String::new(),
            java: None,
            single_enable: None,
            boot: format!("{:032x}", client.rng.bits()),
            started_at_ms: 0,
            work_dir: Some(format!("work of {}", self.name)),
            flink: None,
            flink_home: None,
            stopping: false,
            ..Default::default()
        }
    }
}

/// Renews the lease, and returns once it can no longer be trusted.
async fn keep_alive(session: &Session, mut lease_deadline: Instant) {
    let interval = TTL / RENEWALS_PER_TTL;
    loop {
        let next = Instant::now() + interval;
        if next >= lease_deadline {
            return tokio::time::sleep_until(lease_deadline).await;
        }
        tokio::time::sleep_until(next).await;
        let sent_at = Instant::now();
        match tokio::time::timeout_at(lease_deadline, session.kv.lease_keep_alive(session.lease)).await {
            Ok(Ok(Some(ttl))) => lease_deadline = lease_deadline.max(sent_at + ttl),
            // The lease is gone, or its deadline has passed.
            Ok(Ok(None)) | Err(_) => return,
            Ok(Err(_)) => {}
        }
    }
}

impl Session {
    pub(crate) fn new(client: &Client, me: NodeRef, lease: LeaseId) -> Self {
        let (kv, env) = (client.kv.clone(), client.env.clone());
        Self { me, lease, kv, env, end_incarnation: Arc::default(), lease_lost: Arc::default() }
    }

    /// Keeps the lease alive. Once that fails, records the loss of the lease and returns.
    async fn hold_lease(&self, lease_deadline: Instant) {
        keep_alive(self, lease_deadline).await;
        self.lease_lost.store(true, Ordering::Relaxed);
    }

    /// True if the process has lost its lease without crashing.
    pub(crate) fn has_lost_lease(&self) -> bool {
        self.lease_lost.load(Ordering::Relaxed)
    }

    /// A crash point: during the fault phase, crashes the process with probability `1 / n`.
    pub(crate) async fn crash_one_in(&self, rng: &mut WorkloadRng, n: usize) {
        if rng.one_in(n) && self.env.is_fault_phase() {
            self.end_incarnation.notify_one();
            std::future::pending::<()>().await;
        }
    }

    /// During the fault phase, ends the incarnation with probability `1 / n`, as if it had lost its lease.
    pub(crate) async fn lose_lease_one_in(&self, rng: &mut WorkloadRng, n: usize) {
        if rng.one_in(n) && self.env.is_fault_phase() {
            self.lease_lost.store(true, Ordering::Relaxed);
            self.end_incarnation.notify_one();
            std::future::pending::<()>().await;
        }
    }

    /// Decides whether the process freezes before this write, and for how long.
    fn freeze_duration(&self, counter: &str) -> Option<Duration> {
        // The session has no random stream, so a hash makes the choice. It is just as reproducible.
        let mut hasher = DefaultHasher::new();
        (counter, &self.me.node, self.env.newest_revision()).hash(&mut hasher);
        let hash = hasher.finish();
        // API clients have no lease, and never freeze.
        let freezes = hash.is_multiple_of(FREEZE_ONE_IN) && self.env.is_fault_phase() && self.lease != 0;
        freezes.then(|| TTL + TTL * (hash / FREEZE_ONE_IN % u64::from(MAX_FROZEN_TTLS)) as u32)
    }

    /// Simulates a pause between read and write that outlasts the lease: the incarnation ends now, and a task commits
    /// its stale plan after `duration`. Only the plan's preconditions can reject that write. Never returns.
    async fn freeze(&self, duration: Duration, txn: &Txn, read_revision: Revision) {
        self.env.counters.count("process frozen");
        let (this, txn) = (self.clone(), txn.clone());
        tokio::spawn(async move {
            let env = this.env.clone();
            env.until_over(async {
                tokio::time::sleep(duration).await;
                match commit(&*this.kv, &txn, read_revision).await {
                    Ok(Commit::Done(_)) => this.env.counters.count("thawed process wrote"),
                    Ok(Commit::Conflict) => this.env.counters.count("thawed process was refused"),
                    Err(_) => {}
                }
            })
            .await;
        });
        self.end_incarnation.notify_one();
        std::future::pending::<()>().await;
    }

    /// Loads a view of `scope`, retrying until the read succeeds.
    pub(crate) async fn load(&self, scope: Scope) -> View {
        loop {
            match View::load(&*self.kv, scope.clone()).await {
                Ok(view) => return view,
                Err(_) => tokio::time::sleep(BACKOFF).await,
            }
        }
    }

    /// Tries once to commit `plan`, built from `view`. On success, increments `counter` and returns the plan's result.
    pub(crate) async fn commit<T>(
        &self,
        counter: &'static str,
        view: &View,
        plan: Result<Plan<T>, Rejection>,
    ) -> Option<T> {
        let plan = plan.ok()?;
        if plan.is_empty() {
            return Some(plan.into_result(view.revision()));
        }
        if let Some(duration) = self.freeze_duration(counter) {
            self.freeze(duration, plan.txn(), view.revision()).await;
        }
        match commit(&*self.kv, plan.txn(), view.revision()).await {
            Ok(Commit::Done(revision)) => {
                self.env.counters.count(counter);
                Some(plan.into_result(revision))
            }
            Ok(Commit::Conflict) => {
                self.env.counters.count("plan met a conflict");
                None
            }
            Err(_) => None,
        }
    }

    /// Loads, plans and commits, retrying until the plan commits or the planner rejects the request.
    pub(crate) async fn execute<T: Send>(
        &self,
        counter: &'static str,
        scope: &Scope,
        planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<T, Rejection> {
        if let Some(duration) = self.freeze_duration(counter) {
            let view = self.load(scope.clone()).await;
            let plan = planner(&view)?;
            if !plan.is_empty() {
                self.freeze(duration, plan.txn(), view.revision()).await;
            }
        }
        loop {
            match plan_and_commit(&*self.kv, scope, &planner).await {
                Ok(committed) => {
                    if committed.wrote {
                        self.env.counters.count(counter);
                    }
                    return Ok(committed.result);
                }
                Err(Failure::Rejected(rejection)) => return Err(rejection),
                Err(Failure::Store(_) | Failure::Contended) => tokio::time::sleep(BACKOFF).await,
            }
        }
    }
}
