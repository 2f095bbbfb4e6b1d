//! The shared test fixture: an in-memory store, processes that register under leases, and a commit function that checks
//! the invariants after every transaction.
//!
//! A *planner* is a function of `records` that reads a `View` of the store and returns a `Plan`: a transaction and its
//! result. A *trigger* is the idempotency key of a run.

use std::time::Duration;

use kv_client::MemKv;
use kv_types::{LeaseId, Txn};
use records::jobs;
use records::keys::NodeKey;
use records::nodes::{Register, register};
use records::ownership::Actor;
use records::packages::{self, BeginUse, CopyReport, Remove, Reserve, Targets};
use records::record::{
    JobSpec, Manifest, ManifestFile, Node, NodeRef, PackageOrigin, PackageRef, Policy, RestartStrategy, Role,
    StatedRequest,
};
use records::runs::{self, Admission, Submission};
use records::testing::Caller;
use records::{JobId, PackageId, Plan, Rejection, TriggerId, View, invariants, step_violations, testing};

/// The size of every test package.
pub(crate) const PACKAGE_BYTES: u64 = 3;
/// The epoch of a package operation until another coordinator takes it over.
pub(crate) const FIRST_EPOCH: u64 = 1;
/// The progress of a fetch that has just begun.
pub(crate) const NO_BYTES_YET: u64 = 0;
/// The number of jobs that still run on a draining copy.
pub(crate) const NO_USES: u64 = 0;
pub(crate) const NO_LEASE: LeaseId = 0;
/// The slots of a node, unless a test chooses another number.
pub(crate) const DEFAULT_SLOTS: u32 = 4;
/// The time of a step whose time does not matter to the test, and a time after it.
pub(crate) const NOW_MS: u64 = 0;
pub(crate) const LATER_MS: u64 = 1;
/// The random value from which the jitter of a restart delay is computed.
pub(crate) const JITTER_SEED: u32 = 0;

/// Whether main() had created its job before it ended.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Created {
    Yes,
    No,
}

/// How often to check all invariants, which is slow because it parses every record. The changes that a transaction makes
/// are always checked.
#[derive(Clone, Copy, Default)]
pub(crate) enum FullChecks {
    #[default]
    Always,
    EveryNthRevision(i64),
    Never,
}

/// A registered process.
#[derive(Debug, Clone)]
pub(crate) struct Proc {
    pub me: NodeRef,
    pub lease: LeaseId,
}

#[derive(Clone, Default)]
pub(crate) struct World {
    pub kv: MemKv,
    /// Skips the check that a transaction cannot be applied twice. The naive protocol in `sim_literal` needs this,
    /// because its transactions have no preconditions.
    pub allows_replay: bool,
    pub full_checks: FullChecks,
    pub writer: Writer,
}

/// The identity whose permissions apply to a world's planners and transactions.
#[derive(Clone)]
pub(crate) enum Writer {
    Admin,
    Process(Caller),
}

impl Default for Writer {
    fn default() -> Self {
        Self::Process(Caller::Dispatcher)
    }
}

pub(crate) fn package_id(text: &str) -> PackageId {
    text.parse().unwrap()
}

pub(crate) fn trigger(text: &str) -> TriggerId {
    text.parse().unwrap()
}

pub(crate) fn job(number: u128) -> JobId {
    JobId::from_random(number)
}

/// Returns the digest and the manifest of a package with one file. The digest is `digest-{name}`.
pub(crate) fn content(name: &str) -> (String, Manifest) {
    let file = ManifestFile {
        path: "app.jar".into(),
        size: PACKAGE_BYTES,
        hash: name.into(),
        executable: false,
        extra: Default::default(),
    };
    (format!("digest-{name}"), Manifest { files: vec![file], holders: vec![], ..Default::default() })
}

/// Returns the spec of a job that runs `app.jar` from the package `program`.
pub(crate) fn spec(program: &PackageRef, parallelism: u32, restart: RestartStrategy) -> JobSpec {
    JobSpec {
        engine: Default::default(),
        name: "app".into(),
        program: program.clone(),
        jar_file: "app.jar".into(),
        class_path: vec![],
        entry_class: None,
        args: vec![],
        parallelism,
        savepoint_path: None,
        restore_mode: None,
        allow_non_restored_state: false,
        configuration: Default::default(),
        restart,
        on_lost_store: Default::default(),
        extra: Default::default(),
    }
}

/// Returns a client's request that specifies only the digest of its jar.
pub(crate) fn stated(digest: &str) -> StatedRequest {
    StatedRequest { jar_digest: Some(digest.into()), ..StatedRequest::default() }
}

impl World {
    pub(crate) fn view(&self) -> View {
        // Cache decoded records, because the checks read the same ones after every transaction.
        kv_client::testing::memo::enable();
        self.kv.snapshot().into()
    }

    /// Returns the same store with the permissions of a node, or of the dispatcher that hosts it.
    pub(crate) fn on(&self, node: &Proc) -> Self {
        let registration = self.view().readable(&NodeKey::new(&node.me.node)).unwrap();
        if registration.is_some_and(|record| record.is_dispatcher()) {
            return Self { writer: Writer::default(), ..self.clone() };
        }
        Self { writer: Writer::Process(Caller::Node(node.me.node.clone())), ..self.clone() }
    }

    /// Returns the same store with the permissions of `metactl`.
    pub(crate) fn as_admin(&self) -> Self {
        Self { writer: Writer::Admin, ..self.clone() }
    }

    /// Returns the records that the writer may read. A dispatcher reads every kind.
    fn readable(&self) -> View {
        match &self.writer {
            Writer::Process(node @ Caller::Node(_)) => node.view(&self.kv),
            Writer::Process(Caller::Dispatcher) | Writer::Admin => self.view(),
        }
    }

    /// Applies a transaction and checks the invariants. Returns its revision, or `None` if it did not commit.
    ///
    /// Also checks that the same transaction fails if it is sent again, which makes a retry after an unknown outcome
    /// safe.
    pub(crate) fn apply(&self, txn: &Txn) -> Option<i64> {
        self.try_apply(txn).unwrap_or_else(|violations| panic!("{violations}"))
    }

    /// Like `apply`, but returns a violation instead of panicking.
    pub(crate) fn try_apply(&self, txn: &Txn) -> Result<Option<i64>, String> {
        let txn = &match &self.writer {
            Writer::Admin => txn.clone(),
            Writer::Process(caller) => caller
                .authorize_txn(&self.kv, txn.clone())
                .map_err(|range| format!("{caller:?} may not access {range:?} in {txn:#?}"))?,
        };
        let before = self.view();
        let reply = match self.kv.apply_txn(txn) {
            Ok(reply) if reply.value.succeeded => reply,
            // A precondition failed, or a lease has expired.
            Ok(_) | Err(_) => return Ok(None),
        };
        let after = self.view();
        let mut violations = step_violations(&before, &after);
        let checks_all = match self.full_checks {
            FullChecks::Always => true,
            FullChecks::EveryNthRevision(interval) => after.revision() % interval == 0,
            FullChecks::Never => false,
        };
        if checks_all {
            violations.extend(invariants(&after));
        }
        if !violations.is_empty() {
            return Err(format!("{violations:#?}\nafter {txn:#?}"));
        }
        if self.allows_replay {
            return Ok(Some(reply.revision));
        }
        let again = self.kv.apply_txn(txn).map(|reply| reply.value.succeeded);
        if matches!(again, Ok(true)) {
            return Err(format!("the transaction was applied twice: {txn:#?}"));
        }
        Ok(Some(reply.revision))
    }

    /// Commits a plan and returns its result, or `None` if a precondition failed.
    pub(crate) fn commit<T>(&self, plan: Plan<T>) -> Option<T> {
        if plan.is_empty() {
            return Some(plan.into_result(self.view().revision()));
        }
        let revision = self.apply(plan.txn())?;
        Some(plan.into_result(revision))
    }

    /// Runs the planner on the current view and commits its plan. Panics if either step fails.
    pub(crate) fn must<T>(&self, planner: impl FnOnce(&View) -> Result<Plan<T>, Rejection>) -> T {
        let plan = planner(&self.readable())
            .unwrap_or_else(|rejection| panic!("the planner rejected the request: {rejection}"));
        let before = self.view();
        let result = self.commit(plan).expect("there is no concurrent writer");
        assert_notified(&before, &self.view());
        result
    }

    /// Runs the planner on the current view and returns its rejection. Panics if the planner accepts the request.
    pub(crate) fn rejection_of<T>(
        &self,
        planner: impl FnOnce(&View) -> Result<Plan<T>, Rejection>,
    ) -> Rejection {
        match planner(&self.view()) {
            Err(rejection) => rejection,
            Ok(plan) => panic!("expected a rejection, got {plan:?}"),
        }
    }

    /// Starts a safe removal even if a schedule or a deployment holds the package, as releases up to 0.6.0 did.
    pub(crate) fn remove_despite_holders(&self, package: &PackageId) {
        let key = records::keys::PackageKey::new(package);
        let found = self.view().get(&key).unwrap().unwrap();
        let record = records::record::Package {
            state: records::record::PackageState::Removing,
            ..found.value.clone()
        };
        let txn = records::TxnBuilder::new().if_unchanged(&key, &found).put(&key, &record);
        self.commit(txn.returning(())).unwrap();
    }

    /// Registers a process under a new lease.
    fn start(&self, name: &str, roles: &[Role], slots: u32) -> Proc {
        let lease = self.kv.grant(Duration::from_secs(15)).id;
        let node = node(roles, slots, &format!("{name}-{lease}"));
        let me = self.must(|view| register(view, &Register { name: name.into(), node: node.clone(), lease }));
        Proc { me, lease }
    }

    /// Registers a node that runs jobs.
    pub(crate) fn node(&self, name: &str) -> Proc {
        self.node_with_slots(name, DEFAULT_SLOTS)
    }

    pub(crate) fn node_with_slots(&self, name: &str, slots: u32) -> Proc {
        self.start(name, &[Role::Jobmaster], slots)
    }

    pub(crate) fn dispatcher(&self, name: &str) -> Proc {
        self.start(name, &[Role::Dispatcher], 0)
    }

    /// Revokes the lease of a process, as if the process had died and its lease had expired.
    pub(crate) fn kill(&self, proc: &Proc) {
        assert!(self.kv.revoke(proc.lease));
        let violations = invariants(&self.view());
        assert!(violations.is_empty(), "{violations:#?}");
    }

    /// Creates a READY package with one copy, on `coordinator`. `name` determines its content and its operation id.
    pub(crate) fn package(&self, id: &str, coordinator: &Proc, name: &str) -> PackageRef {
        let intent = reserve(id, name, coordinator);
        let node = self.on(coordinator);
        node.must(|view| packages::reserve_package(view, &intent));
        node.must(|view| {
            packages::present(view, &report(&intent.package, &intent.op, coordinator), PACKAGE_BYTES)
        });
        node.must(|view| packages::ready(view, &intent.package, &intent.op, FIRST_EPOCH));
        PackageRef::new(intent.package, intent.op)
    }

    /// Does what a node does for a job that is placed on it: claims the job, records the use of its package and starts
    /// an attempt. Returns the owner's epoch.
    pub(crate) fn launch(&self, id: &JobId, node: &Proc) -> i64 {
        let world = self.on(node);
        let epoch = world.must(|view| testing::claim(view, id, &node.me, node.lease));
        world.must(|view| {
            let program = jobs::job(view, id)?.unwrap().job.spec.program.clone();
            packages::begin_use(view, &BeginUse { epoch: Some(epoch), ..begin(&program, id, node) })
        });
        world.must(|view| jobs::start_attempt(view, id, epoch, NOW_MS));
        epoch
    }

    /// Returns the slots of a live node.
    pub(crate) fn slots_of(&self, node: &Proc) -> jobs::NodeSlots {
        let view = self.view();
        let all = view.all::<records::keys::JobKey>().unwrap();
        let slots = jobs::count_slots(&view, all.iter().map(|(key, job)| (&key.job, &job.value)));
        slots.unwrap()[&node.me].clone()
    }

    pub(crate) fn admit(&self, intent: &Admission) -> runs::Admitted {
        self.must(|view| runs::admit_run(view, intent))
    }
}

/// Returns a stored record without the endless restart delay with which releases up to 0.6.0 held a job.
pub(crate) fn without_hold(stored: &str) -> String {
    stored.trim_end().replace(r#""pause_ms":9007199254740990,"#, "")
}

/// Removes the copy of its settings that a deployment had at its top level in releases up to 0.7.0.
pub(crate) fn without_policy_copy(mut record: serde_json::Value) -> serde_json::Value {
    let copied = "savepoint_format restore_timeout prune_state_after stall_timeout restart_after_stall start_early autoscale";
    if record.get("generations").is_some() {
        record.as_object_mut().unwrap().retain(|name, _| !copied.split(' ').any(|copy| copy == name));
    }
    record
}

/// Checks that a record encodes to the JSON of a stored sample, apart from the order of its fields, a hold and a policy's copy.
#[track_caller]
pub(crate) fn assert_encodes_to<T: kv_client::Record>(record: &T, stored: &str) {
    let json = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).unwrap();
    let expected = without_policy_copy(json(without_hold(stored).as_bytes()));
    assert_eq!(json(&kv_client::to_bytes(record)), expected);
}

/// Returns a node record. Its work directory is the part of `boot` before the first hyphen.
pub(crate) fn node(roles: &[Role], slots: u32, boot: &str) -> Node {
    Node {
        roles: roles.to_vec(),
        rest_address: None,
        node_address: None,
        slots,
        version: String::new(),
        java: None,
        single_enable: None,
        boot: boot.into(),
        started_at_ms: 0,
        work_dir: Some(boot.split('-').next().unwrap().to_owned()),
        flink: None,
        flink_home: None,
        stopping: false,
        ..Default::default()
    }
}

/// Returns a request to create the package `id` on one node, with the operation id `op-{name}`.
pub(crate) fn reserve(id: &str, name: &str, coordinator: &Proc) -> Reserve {
    Reserve {
        package: package_id(id),
        op: format!("op-{name}"),
        origin: PackageOrigin::Icp,
        coordinator: coordinator.me.clone(),
        manifest: Some(content(name)),
        uploading: false,
        targets: Targets::Some(1),
        policy: Policy::All,
        request: None,
        now_ms: 0,
        from: None,
        actor: Actor::ANONYMOUS,
        records_modes: false,
    }
}

/// Returns a request to remove a package.
pub(crate) fn remove_request(id: &str) -> Remove {
    Remove { package: package_id(id), op: None, reason: "removed".into() }
}

/// Returns the report that `proc` sends about its copy of a package.
pub(crate) fn report(package: &PackageId, op: &str, proc: &Proc) -> CopyReport {
    CopyReport { package: package.clone(), op: op.into(), me: proc.me.clone(), for_job: None }
}

/// Returns a request to record that `job` uses `package` on `proc`.
pub(crate) fn begin(package: &PackageRef, job: &JobId, proc: &Proc) -> BeginUse {
    BeginUse {
        package: package.id.clone(),
        op: package.op.clone(),
        me: proc.me.clone(),
        lease: proc.lease,
        holder: job.to_string(),
        job: Some(job.clone()),
        epoch: None,
        attempt: 1,
        now_ms: 0,
    }
}

/// Returns a request to admit a run with the trigger `id`. Its jar has the digest `d`.
pub(crate) fn admit_request(id: &str, job: JobId, program: &PackageRef, dispatcher: &Proc) -> Admission {
    let spec = spec(program, 1, RestartStrategy::OnContainerLoss);
    Admission::new(
        Submission::new(trigger(id), stated("d")),
        job,
        spec,
        dispatcher.me.clone(),
        dispatcher.lease,
    )
}

/// Returns a request for the scheduler's next step on a job, such as placing or restarting it.
pub(crate) fn drive_request(id: &JobId) -> jobs::Drive {
    jobs::Drive { job: id.clone(), waited_ms: 0, give_up_on: None, retention: 0, now_ms: 0 }
}

/// Returns the run that was already admitted for `trigger`, if any. The request is anonymous and has no options.
pub(crate) fn lookup(
    view: &View,
    trigger: &TriggerId,
    stated: &StatedRequest,
) -> Result<Option<runs::Admitted>, Rejection> {
    runs::find_admitted(view, &Submission::new(trigger.clone(), stated.clone()))
}

/// Checks that a step which changes a package's life cycle notifies its live targets, coordinators and holders.
fn assert_notified(before: &View, after: &View) {
    use kv_client::TypedKey as _;
    use records::keys::{CopyKey, PackageKey, below};

    for (old, new) in after.snapshot().differences(before.snapshot(), PackageKey::PREFIX.as_bytes()) {
        // The package was created, changed or deleted, so at least one side has its key.
        let key = PackageKey::decode(std::str::from_utf8(&old.or(new).unwrap().key).unwrap()).unwrap();
        let [old, new] =
            [before, after].map(|view| view.readable(&key).unwrap().map(|package| package.value));
        let life_cycle = |package: &Option<records::record::Package>| {
            package.as_ref().map(|package| {
                (
                    package.state,
                    package.epoch,
                    package.uploading,
                    package.manifest.clone(),
                    package.targets.clone(),
                )
            })
        };
        if life_cycle(&old) == life_cycle(&new) {
            continue;
        }
        let named = old
            .into_iter()
            .chain(new)
            .flat_map(|package| package.targets.into_iter().chain([package.coordinator.node]));
        let holders = after.under::<CopyKey>(&below(CopyKey::PREFIX, &key.package)).unwrap();
        for node in named.chain(holders.into_iter().map(|(key, _)| key.node)) {
            let is_notified =
                [packages::notice_key(&node), packages::shared_notice_key()].iter().any(|notice| {
                    after.get(notice).unwrap().is_some_and(|notice| {
                        notice.mod_revision == after.revision() && notice.package == key.package
                    })
                });
            let is_alive = records::nodes::current(after, &node).unwrap().is_some();
            assert!(is_notified || !is_alive, "{node} was not notified about {}", key.package);
        }
    }
}
