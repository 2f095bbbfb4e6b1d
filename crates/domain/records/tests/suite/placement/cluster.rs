//! The fixture of the placement tests. It runs the real schedulers, simulated nodes and a clock over a [`World`].

use std::collections::BTreeMap;

use records::jobs::{self, Ending, MainFailed, Round, Scheduler};
use records::keys::{JobKey, JobOwnerKey};
use records::ownership::Actor;
use records::quotas::{self, Fences};
use records::record::{
    Caps, Encrypted, Exit, Job, JobState, Offer, PackageRef, Resources, RestartStrategy, Role, RunOptions,
    Usage,
};
use records::secrets::Cipher;
use records::time::Now;
use records::{JobId, TxnBuilder, View, nodes, testing};
use serde_json::Value;

use crate::world::{FullChecks, JITTER_SEED, PACKAGE_BYTES, Proc, World, admit_request, job, node};

pub(crate) const GIB: u64 = 1 << 30;
/// Late enough that a test can set a clock back by months.
const START_MS: u64 = 1 << 40;

/// The size of a node.
pub struct Capacity {
    pub slots: u64,
    pub gib: u64,
    pub cpus: u64,
}

impl From<Capacity> for Resources {
    fn from(capacity: Capacity) -> Self {
        Self::new(capacity.slots, capacity.gib * GIB, capacity.cpus * 1000)
    }
}

/// The number of slots that a job needs, which is its parallelism.
pub(crate) struct Slots(pub u32);

/// The only key with which [`FakeCipher`] can decrypt.
pub(crate) const KNOWN_KEY: &str = "k";

/// A cipher whose "ciphertext" is the value itself. It seals `VALUE` for a node as `VALUE for NODE`.
pub(crate) struct FakeCipher;

impl Cipher for FakeCipher {
    fn decrypt(&self, _: &str, value: &Encrypted) -> Result<Vec<u8>, String> {
        if value.key_id == KNOWN_KEY {
            Ok(value.ciphertext.clone().into())
        } else {
            Err("unknown key".into())
        }
    }

    fn seal(&self, public_key: &str, _: &str, value: &[u8]) -> Result<String, String> {
        Ok(format!("{} for {public_key}", String::from_utf8_lossy(value)))
    }
}

pub(crate) struct Cluster {
    pub world: World,
    /// The real time, which is also the cluster's steady (monotonic) time.
    pub now_ms: u64,
    /// How far the cluster's wall clock is ahead of the real time.
    pub skew_ms: i64,
    /// The configuration of the next runs.
    pub configuration: BTreeMap<String, String>,
    pub restart: RestartStrategy,
    pub nodes: BTreeMap<String, Proc>,
    dispatchers: Vec<(Proc, Scheduler)>,
    /// The package of every job. It is stored on the node `holder`, which has no slots.
    program: PackageRef,
    /// The number of runs so far.
    admitted: u128,
}

impl Cluster {
    /// Returns a cluster in which no node can run jobs yet.
    pub(crate) fn with_dispatchers(dispatchers: usize) -> Self {
        let world = World { full_checks: FullChecks::EveryNthRevision(16), ..World::default() };
        let program = world.package("p:1", &world.node_with_slots("holder", 0), "x");
        let dispatchers =
            (0..dispatchers).map(|n| (world.dispatcher(&format!("d{n}")), Scheduler::default()));
        let dispatchers = dispatchers.collect();
        Self {
            world,
            now_ms: START_MS,
            skew_ms: 0,
            configuration: BTreeMap::new(),
            restart: RestartStrategy::default(),
            nodes: BTreeMap::new(),
            dispatchers,
            program,
            admitted: 0,
        }
    }

    /// Starts a node without Flink, after killing any node of the same name.
    pub(crate) fn start_in_zone(&mut self, name: &str, capacity: impl Into<Resources>, zone: &str) {
        self.start_node(name, capacity.into(), zone, None);
    }

    /// Starts a node that has this Flink version. The nodes with one version share a zone.
    pub(crate) fn start_with_flink(&mut self, name: &str, capacity: Capacity, version: &str) {
        self.start_node(name, capacity.into(), version, Some(version));
    }

    fn start_node(&mut self, name: &str, capacity: Resources, zone: &str, flink_version: Option<&str>) {
        if let Some(old) = self.nodes.remove(name) {
            self.world.kill(&old);
        }
        let slots = u32::try_from(capacity.slots).unwrap();
        let process = self.world.node_with_slots(name, slots);
        let mut record = node(&[Role::Jobmaster], slots, &format!("{name}-{}", process.lease));
        let offer = Offer {
            memory_bytes: capacity.memory_bytes,
            cpu_millis: capacity.cpu_millis,
            ..Default::default()
        };
        record.offer = offer;
        record.started_at_ms = self.now_ms;
        record.labels = [("zone".to_owned(), zone.to_owned())].into();
        record.sealing_key = Some(name.to_owned());
        if let Some(version) = flink_version {
            let mut capabilities = records::record::Capabilities::default();
            capabilities.insert_flink(version);
            record.advertise(capabilities);
            record.flink_line = Some(version.to_owned());
        }
        self.world.must(|view| nodes::update(view, &process.me, &record));
        self.nodes.insert(name.to_owned(), process);
    }

    pub(crate) fn now(&self) -> Now {
        Now { date_ms: self.now_ms.saturating_add_signed(self.skew_ms), steady_ms: Some(self.now_ms) }
    }

    pub(crate) fn set_quota(&self, user: &str, caps: Value) {
        let caps: Caps = serde_json::from_value(caps).unwrap();
        self.world.must(|view| quotas::set(view, user, caps));
    }

    /// Admits a run. The dispatchers take turns.
    pub(crate) fn submit(&mut self, user: &str, Slots(slots): Slots, options: Value) -> JobId {
        self.admitted += 1;
        let (dispatcher, _) = &self.dispatchers[self.admitted as usize % self.dispatchers.len()];
        let mut request =
            admit_request(&format!("t{}", self.admitted), job(self.admitted), &self.program, dispatcher);
        request.submission.options = serde_json::from_value::<RunOptions>(options).unwrap();
        request.submission.actor = Actor::restricted(user);
        request.spec.parallelism = slots;
        request.now_ms = self.now_ms;
        if request.submission.options.is_application() {
            request.spec.engine = records::record::Engine::Flink;
        }
        request.spec.configuration.clone_from(&self.configuration);
        request.spec.restart = self.restart.clone();
        self.world.admit(&request);
        job(self.admitted)
    }

    /// Runs one round of a dispatcher's scheduler on `view`, which may be stale. Commits the steps that do not conflict.
    pub(crate) fn run_scheduler(&mut self, dispatcher: usize, view: &View) {
        let now = self.now();
        let (proc, scheduler) = &mut self.dispatchers[dispatcher];
        let mut round = Round::new(&proc.me.node, self.now_ms, now.date_ms, &FakeCipher);
        round.steady_ms = now.steady_ms;
        let scheduled = scheduler.plan(view, round).unwrap();
        assert!(scheduled.skipped.is_empty(), "{:?}", scheduled.skipped);
        // A placement under a quota also rewrites the quota's record. That write conflicts with the placements of
        // another dispatcher, so that the two cannot exceed the quota together.
        let mut fences = Fences::default();
        for planned in scheduled.steps {
            let quota_write = match &planned.quota {
                Some(key) => fences.txn(view, key),
                None => TxnBuilder::default(),
            };
            let committed = self.world.apply(planned.step.writes.and(quota_write).returning(()).txn());
            if let (Some(key), Some(revision)) = (&planned.quota, committed) {
                fences.committed(key, revision);
            }
        }
    }

    /// Lets every node claim and start what is placed on it, and returns those jobs.
    pub(crate) fn claim_and_start(&self) -> Vec<JobId> {
        let (mut started, view) = (Vec::new(), self.world.view());
        for (id, found) in jobs::ownerless(&view).unwrap() {
            let Some(node) = self.nodes.values().find(|node| jobs::is_claimable(&found, &node.me)) else {
                continue;
            };
            let current = self.world.view();
            let mut taken = testing::taken(&current, &node.me).unwrap();
            // A JobManager takes over the process of its standby, so the standby's capacity counts as free for it.
            let standby_node = found.standby_job(&id).and_then(|standby| self.owner(&standby));
            if standby_node.as_ref() == Some(&node.me.node) {
                taken = taken.minus(found.demand());
            }
            let Ok(claim) = jobs::claim(&current, &id, &node.me, node.lease, taken) else {
                continue;
            };
            let epoch = self.world.on(node).commit(claim).unwrap();
            self.launch(&id, node, epoch);
            started.push(id);
        }
        started
    }

    fn launch(&self, id: &JobId, node: &Proc, epoch: i64) {
        let package = &self.program.id;
        let report = records::packages::CopyReport {
            for_job: Some(id.clone()),
            ..crate::world::report(package, &self.program.op, node)
        };
        self.world.on(node).must(|view| records::packages::present(view, &report, PACKAGE_BYTES));
        let begin = records::packages::BeginUse {
            epoch: Some(epoch),
            ..crate::world::begin(&self.program, id, node)
        };
        self.world.on(node).must(|view| records::packages::begin_use(view, &begin));
        self.world.on(node).must(|view| jobs::start_attempt(view, id, epoch, self.now()));
    }

    /// Advances the clock by a second, and returns the jobs that start.
    pub(crate) fn tick(&mut self) -> Vec<JobId> {
        self.now_ms += 1000;
        for dispatcher in 0..self.dispatchers.len() {
            self.run_scheduler(dispatcher, &self.world.view());
        }
        self.claim_and_start()
    }

    /// Runs ticks until the job starts. Returns false if it has not started after 60.
    pub(crate) fn starts_within_a_minute(&mut self, id: &JobId) -> bool {
        (0..60).any(|_| self.tick().contains(id))
    }

    /// Ends a job that has an owner.
    pub(crate) fn finish(&self, id: &JobId) {
        let epoch = self.world.view().get(&JobOwnerKey::new(id)).unwrap().unwrap().create_revision;
        let exit =
            Exit { class: None, text: String::new(), code: Some(0), signal: None, extra: Default::default() };
        let end =
            Ending { state: JobState::Finished, exit, created: true, retention: 0, now_ms: self.now_ms };
        self.world.must(|view| jobs::ended(view, id, epoch, &end, Usage::default()));
    }

    /// Reports that the main() of a job that has an owner has failed after running for `ran_ms`.
    pub(crate) fn fail_after_ms(&self, id: &JobId, ran_ms: u64) {
        let epoch = self.world.view().get(&JobOwnerKey::new(id)).unwrap().unwrap().create_revision;
        let exit = Exit { code: Some(1), ..Exit::default() };
        let ending =
            Ending { state: JobState::Failed, exit, created: true, retention: 0, now_ms: self.now_ms };
        let failure = MainFailed { ending, ran_ms, dice: JITTER_SEED };
        self.world.must(|view| jobs::main_failed(view, id, epoch, &failure, Usage::default()));
    }

    pub(crate) fn record(&self, id: &JobId) -> Job {
        self.world.view().get(&JobKey::new(id)).unwrap().unwrap().value
    }

    /// Returns the node that owns a job.
    pub(crate) fn owner(&self, id: &JobId) -> Option<String> {
        self.world.view().get(&JobOwnerKey::new(id)).unwrap().map(|owner| owner.value.node)
    }

    /// Runs two ticks, and checks that no job starts and that this job's wait reason contains `text`.
    #[track_caller]
    pub(crate) fn assert_waits(&mut self, id: &JobId, text: &str) {
        assert_eq!([self.tick(), self.tick()].concat(), []);
        let reason = self.record(id).waiting.as_deref().unwrap_or_default().to_owned();
        assert!(reason.contains(text), "{reason:?}");
    }
}
