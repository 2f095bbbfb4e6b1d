//! Simulates a dispatcher. It serves the API for *runs*: requests to start a job, with a *trigger* as idempotency key.
//! It also adopts the runs of dead dispatchers, places jobs on nodes, and cleans up packages (`package` in the code).
//! The product's `records` crate builds each transaction (*plan*) from a read (*view*). A view may be stale, so safety
//! depends on the plan's preconditions. `Session::commit` tries a plan once; its first argument names a counter.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_client::{Commit, KvError, commit};
use kv_types::Revision;
use records::index;
use records::jobs::{self, Drive};
use records::keys::{CopyKey, IndexStatusKey, PackageKey, RunOwnerKey, RunTokenKey};
use records::packages;
use records::record::{
    Backoff, JobSpec, NodeRef, OnLostStore, PackageState, Phase, RestartStrategy, RunResult, StatedRequest,
    TokenEnd,
};
use records::runs::{self, Admission, Advance, Delete, Submission};
use records::{
    Class, Failure, JobId, PackageId, Rejection, Scope, TriggerId, View, commit as plan_and_commit,
};
use tokio::time::Instant;

use super::process::Session;
use super::truth::Truth;
use crate::history::{RunOutcome, RunResponse};
use crate::workload::env::{Env, WorkloadRng};

const RECONCILE_INTERVAL: Duration = Duration::from_millis(180);
/// A placement is abandoned if its node does not claim the job within this time.
const CLAIM_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long the dispatcher waits to roll back a package's creation after the creating node (*coordinator*) has died.
const COORDINATOR_GRACE: Duration = Duration::from_millis(1_500);
/// How long a DELETE waits for the job's main() to stop.
const DELETE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Separates a dispatcher's random stream from those of the clients.
const RNG_SALT: u64 = 0xd15_9a7c;

/// Restart strategies with few attempts and short delays, so that some jobs use up all their attempts.
const STRATEGIES: [RestartStrategy; 4] = [
    RestartStrategy::None,
    RestartStrategy::OnContainerLoss,
    RestartStrategy::fixed_delay(1, 300),
    RestartStrategy::ExponentialDelay(Backoff {
        initial_ms: 100,
        max_ms: 800,
        multiplier_permille: 2000,
        reset_ms: 1_500,
        jitter_permille: 100,
        attempts: Some(2),
        extra: records::stored::UnknownFields::NONE,
    }),
];

/// Maps the operation id (`op`) of a package's creation to the time at which its coordinator was first found dead.
type OrphanedSince = BTreeMap<String, Instant>;

/// A dispatcher, from its registration until it crashes or loses its lease.
#[derive(Clone)]
pub(crate) struct Dispatcher {
    pub session: Session,
    /// The simulated world outside the store, in which users find this dispatcher.
    pub truth: Truth,
    pub env: Env,
}

impl Dispatcher {
    pub(crate) async fn work(self) {
        let _registration = self.truth.open_dispatcher(self.session.clone());
        let mut rng = self.env.rng_for(self.session.me.incarnation as u64 ^ RNG_SALT);
        let mut first_seen: BTreeMap<JobId, (Revision, Instant)> = BTreeMap::new();
        let mut orphaned_since = OrphanedSince::new();
        loop {
            tokio::time::sleep(rng.between(RECONCILE_INTERVAL / 2, RECONCILE_INTERVAL * 3 / 2)).await;
            let view = self.session.load(Scope::everything().and_all::<IndexStatusKey>()).await;
            // Mark the job indexes (secondary keys for lists) as complete: every simulated process maintains them.
            if !index::is_trusted(&view).unwrap_or(true) {
                self.session.commit("indexes trusted", &view, index::publish(&view, view.revision())).await;
            }
            self.drive_runs(&view, &mut rng).await;
            self.drive_jobs(&view, &mut first_seen).await;
            self.clean_packages(&view, &mut rng, &mut orphaned_since).await;
        }
    }

    /// Adopts one orphaned run, and advances this dispatcher's runs. `epoch` is the owner's fencing token.
    async fn drive_runs(&self, view: &View, rng: &mut WorkloadRng) {
        let Session { me, lease, .. } = &self.session;
        let orphans = runs::orphans(view).unwrap_or_default();
        if let Some(trigger) = rng.pick(&orphans) {
            self.session.commit("run adopted", view, runs::adopt(view, trigger, me, *lease)).await;
        }
        for (RunOwnerKey { trigger }, owner) in view.all::<RunOwnerKey>().unwrap_or_default() {
            if owner.node != me.node || owner.incarnation != me.incarnation {
                continue;
            }
            let epoch = owner.create_revision;
            let step = Advance { trigger, epoch, run_retention: 0, token_retention: 0, now_ms: 0 };
            self.session.commit("run advanced", view, runs::advance(view, &step)).await;
        }
    }

    /// Places or ends the jobs that no node owns. Timeouts count from when this process first saw the job's revision.
    async fn drive_jobs(&self, view: &View, first_seen: &mut BTreeMap<JobId, (Revision, Instant)>) {
        let ownerless = jobs::ownerless(view).unwrap_or_default();
        first_seen.retain(|job, (revision, _)| {
            ownerless.iter().any(|(other, record)| other == job && record.mod_revision == *revision)
        });
        for (job, record) in ownerless {
            let placed = record.placed.as_ref();
            let placed_on = placed.map(|on| NodeRef::new(on.node.clone(), on.incarnation));
            let (_, since) = *first_seen.entry(job.clone()).or_insert((record.mod_revision, Instant::now()));
            let give_up_on = placed_on.filter(|_| since.elapsed() > CLAIM_TIMEOUT);
            let waited_ms = since.elapsed().as_millis() as u64;
            let request = Drive { job, waited_ms, give_up_on, retention: 0, now_ms: 0 };
            self.session.commit("job driven", view, jobs::drive(view, &request)).await;
        }
    }

    async fn clean_packages(&self, view: &View, rng: &mut WorkloadRng, orphaned_since: &mut OrphanedSince) {
        for (key, record) in view.all::<PackageKey>().unwrap_or_default() {
            let package = &key.package;
            for (copy, _) in view.under::<CopyKey>(&copies_prefix(package)).unwrap_or_default() {
                let plan = packages::dead_copy(view, package, &copy.node);
                self.session.commit("dead copy removed", view, plan).await;
            }
            match record.state {
                PackageState::Creating => {
                    // `coordinator_lost` returns the plan of a rollback, or an error if the coordinator is alive.
                    let rollback = packages::coordinator_lost(view, package, &record.op);
                    let since = *orphaned_since.entry(record.op.clone()).or_insert_with(Instant::now);
                    if rollback.is_err() {
                        orphaned_since.remove(&record.op);
                    } else if since.elapsed() > COORDINATOR_GRACE || rng.one_in(8) {
                        // One in 8 polls skips the grace period, to race with a node that becomes the new coordinator.
                        self.session.commit("create without coordinator undone", view, rollback).await;
                    }
                }
                PackageState::Removing | PackageState::Purging => {
                    let Some(digest) = record.manifest.clone() else {
                        let plan = packages::finish(view, package, &record.op); // Deletes the package's record.
                        self.session.commit("package gone", view, plan).await;
                        continue;
                    };
                    let scope = Scope::package(package).and_manifest(&digest);
                    let fresh = self.session.load(scope).await;
                    let plan = packages::finish(&fresh, package, &record.op);
                    self.session.commit("package gone", &fresh, plan).await;
                }
                PackageState::Ready => {}
            }
        }
    }
}

fn copies_prefix(package: &PackageId) -> String {
    records::keys::below(<CopyKey as kv_client::TypedKey>::PREFIX, package)
}

pub(crate) struct Post {
    pub trigger: TriggerId,
    /// Identifies the request's content. A trigger that is reused with another fingerprint is a conflict.
    pub fingerprint: String,
    /// The package with the job's program.
    pub program: PackageId,
}

/// `Err` holds the outcome of a request that got no response: failed or unknown.
type RunApiResult = Result<RunResponse, RunOutcome>;

pub(crate) async fn post(session: &Session, rng: &mut WorkloadRng, request: &Post) -> RunOutcome {
    try_post(session, rng, request).await.map_or_else(|outcome| outcome, RunOutcome::Ok)
}

async fn try_post(session: &Session, rng: &mut WorkloadRng, request: &Post) -> RunApiResult {
    let stated = StatedRequest {
        jar_digest: Some("d".into()),
        entry_class: Some(request.fingerprint.clone()),
        ..StatedRequest::default()
    };
    let view = load_view(session, Scope::run(&request.trigger)).await?;
    let submission = Submission::new(request.trigger.clone(), stated);
    match runs::find_admitted(&view, &submission) {
        Ok(None) => {} // The trigger is new.
        Ok(Some(_)) => return Ok(RunResponse::Accepted),
        Err(rejection) => return from_rejection(rejection),
    }
    let view = load_view(session, Scope::default().and_key(&PackageKey::new(&request.program))).await?;
    let program = match packages::ready_package(&view, &request.program) {
        Ok(program) => program,
        Err(rejection) => return from_rejection(rejection),
    };
    let restart = STRATEGIES[rng.below(STRATEGIES.len())].clone();
    let spec = JobSpec {
        engine: Default::default(),
        name: "app".into(),
        program,
        jar_file: "app.jar".into(),
        class_path: vec![],
        entry_class: None,
        args: vec![],
        parallelism: 1,
        savepoint_path: None,
        restore_mode: None,
        allow_non_restored_state: false,
        configuration: Default::default(),
        restart,
        on_lost_store: if rng.one_in(2) { OnLostStore::Keep } else { OnLostStore::Kill },
        extra: Default::default(),
    };
    let job = JobId::from_random(rng.bits());
    let admit = Admission::new(submission, job, spec, session.me.clone(), session.lease);
    let scope = Scope::run(&request.trigger).and_job(&admit.job).and_nodes();
    let scope = scope.and_key(&PackageKey::new(&request.program));
    match plan_and_commit(&*session.kv, &scope, |view| runs::admit_run(view, &admit)).await {
        Ok(committed) => {
            session.crash_one_in(rng, 12).await;
            let counter = if committed.result.new { "run admitted" } else { "run admitted before" };
            session.env.counters.count(counter);
            Ok(RunResponse::Accepted)
        }
        Err(failure) => from_failure(failure),
    }
}

async fn load_view(session: &Session, scope: Scope) -> Result<View, RunOutcome> {
    // A failed read has no effect, so the outcome is a definite failure.
    View::load(&*session.kv, scope).await.map_err(|error| RunOutcome::Failed(error.to_string()))
}

fn from_rejection(rejection: Rejection) -> RunApiResult {
    match rejection.class {
        Class::Different => Ok(RunResponse::TriggerConflict),
        Class::Deleted => Ok(RunResponse::WasDeleted),
        Class::NotFound | Class::PackageNotReady | Class::BadRequest | Class::JobIdInUse => {
            Ok(RunResponse::Rejected(rejection.text))
        }
        _ => Err(RunOutcome::Failed(rejection.text)),
    }
}

fn from_failure(failure: Failure) -> RunApiResult {
    match failure {
        Failure::Rejected(rejection) => from_rejection(rejection),
        Failure::Store(KvError::Unknown(_)) | Failure::Contended => Err(RunOutcome::Unknown),
        Failure::Store(error) => Err(RunOutcome::Failed(error.to_string())),
    }
}

pub(crate) async fn get(session: &Session, trigger: &TriggerId) -> RunOutcome {
    let view = match load_view(session, Scope::run(trigger)).await {
        Ok(view) => view,
        Err(outcome) => return outcome,
    };
    let result = match runs::run(&view, trigger) {
        Ok(Some(record)) if record.run.phase != Phase::Completed => {
            return RunOutcome::Ok(RunResponse::InProgress);
        }
        Ok(Some(record)) => record.run.result.clone(),
        // The run's record is gone. Its *token*, a record that is retained longer, still says how the run ended.
        Ok(None) | Err(_) => match view.get(&RunTokenKey::new(trigger)) {
            Ok(Some(token)) => match &token.end {
                TokenEnd::Completed(result) => Some(result.clone()),
                TokenEnd::Deleted => None,
            },
            Ok(None) | Err(_) => None,
        },
    };
    RunOutcome::Ok(match result {
        Some(RunResult::Jobid(job)) => RunResponse::Completed { job: job.to_string() },
        Some(RunResult::FailureCause(cause)) => RunResponse::RunFailed { class: cause.class },
        None => RunResponse::NotFound,
    })
}

pub(crate) async fn delete(session: &Session, trigger: &TriggerId) -> RunOutcome {
    try_delete(session, trigger).await.map_or_else(|outcome| outcome, RunOutcome::Ok)
}

async fn try_delete(session: &Session, trigger: &TriggerId) -> RunApiResult {
    let view = load_view(session, Scope::run(trigger)).await?;
    let run_job = runs::run(&view, trigger).ok().flatten().map(|record| record.run.job.clone());
    let token_job = view.get(&RunTokenKey::new(trigger)).ok().flatten().map(|token| token.job.clone());
    let Some(job) = run_job.or(token_job) else { return Ok(RunResponse::NotFound) };
    let request = Delete { trigger: trigger.clone(), token_retention: 0, job_retention: 0, now_ms: 0 };
    let scope = Scope::run(trigger).and_job(&job);
    let deleted = match plan_and_commit(&*session.kv, &scope, |view| runs::delete(view, &request)).await {
        Ok(committed) => committed.result,
        Err(Failure::Rejected(rejection)) if rejection.class == Class::NotFound => {
            return Ok(RunResponse::NotFound);
        }
        Err(failure) => return from_failure(failure),
    };
    session.env.counters.count("run deleted");
    let deadline = Instant::now() + DELETE_TIMEOUT;
    let mut has_stopped = deleted.settled;
    while !has_stopped && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        let view = load_view(session, Scope::default().and_job(&deleted.job)).await;
        has_stopped = view.is_ok_and(|view| runs::is_settled(&view, &deleted.job).unwrap_or(false));
    }
    Ok(if has_stopped { RunResponse::Deleted } else { RunResponse::Cancelling })
}

/// Tries once to cancel a job. The clients' history omits the call, so the checks see only its effect in the store.
pub(crate) async fn cancel(session: &Session, job: &JobId) {
    let request = jobs::Cancel { job: job.clone(), reason: "cancel".into(), retention: 0, now_ms: 0 };
    let Ok(view) = View::load(&*session.kv, Scope::default().and_job(job)).await else { return };
    let Ok(plan) = jobs::request_cancel(&view, &request) else { return };
    if let Ok(Commit::Done(_)) = commit(&*session.kv, plan.txn(), view.revision()).await {
        session.env.counters.count("job cancel asked");
    }
}

/// Cancels a job without waiting for its unreachable node.
pub(crate) async fn cancel_by_force(session: &Session, view: &View, job: &JobId) {
    let request = jobs::Cancel { job: job.clone(), reason: "cancel".into(), retention: 0, now_ms: 0 };
    session.commit("job cancelled by force", view, jobs::cancel_by_force(view, &request)).await;
}
