//! Runs the planners of one deployment against models of Flink (`flink`) and of the node that owns its job (`owner`).
//! Each call takes one step, so a test can crash any process between any two steps.
//!
//! A *version* is the program's only argument. `versions` lists those that misbehave.

use std::cell::Cell;

use kv_types::{Op, Txn};
use records::applications::{self, Due, Preparation, Tracker};
use records::deployments::{
    self, Change, ChangeRequest, Changed, EarlierState, Status, Stepped, Tick, mark_restored,
};
use records::keys::{DeploymentKey, FlinkLeaderKey, JobKey};
use records::ownership::Actor;
use records::record::{
    Capabilities, Capability, Deployment, DeploymentPolicy, Engine, Job, Mode, Offer, PackageRef,
    RestartStrategy, Role, RunTemplate, StartFrom, UpgradeMode,
};
use records::runs::{Admission, Submission, admit_run};
use records::time::Now;
use records::{JobId, Plan, Rejection, View, frozen, jobs, nodes};

use super::flink::Flink;
use super::versions::FITS_NO_NODE;
use crate::world::{DEFAULT_SLOTS, FullChecks, NOW_MS, Proc, World, node, spec, stated};

/// The configuration of a modelled deployment and of its Flink.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Config {
    pub has_checkpoints: bool,
    pub checkpoints_kept: u64,
    pub is_application: bool,
    pub is_adaptive: bool,
    /// True if the node can hold a job back for an early start. One whose Flink has a fixed port cannot.
    pub holds_jobs: bool,
    pub mode: UpgradeMode,
    /// True if the state is on a file system. Otherwise it is in object storage, which no node can read.
    pub has_local_files: bool,
    /// True if an application writes only to its directory below `/state`, and reads only that and its
    /// `readable_state`.
    pub is_sandboxed: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            has_checkpoints: true,
            checkpoints_kept: 1,
            is_application: false,
            is_adaptive: false,
            holds_jobs: false,
            mode: UpgradeMode::Savepoint,
            has_local_files: true,
            is_sandboxed: false,
        }
    }
}

impl Config {
    pub(crate) fn application() -> Self {
        Self { is_application: true, has_local_files: false, ..Self::default() }
    }

    pub(crate) fn starting_early() -> Self {
        Self { holds_jobs: true, ..Self::application() }
    }

    pub(crate) fn is_stateful(&self) -> bool {
        self.mode != UpgradeMode::Stateless
    }
}

/// The offsets of the processes' wall clocks from the real time, which is Flink's `now_ms`. In a real cluster the
/// hosts vote on the date, which corrects such offsets, but no timeout may depend on that.
pub(crate) struct Clocks {
    /// One offset for each dispatcher. The dispatchers take their steps in turn, and the first one also handles
    /// requests.
    pub dispatchers_ms: Vec<i64>,
    pub node_ms: i64,
    /// False if the dispatchers or their store run release 0.5.0, which has no steady (monotonic) cluster time.
    pub has_steady_time: bool,
}

/// The random bits that identify the first deployment.
pub(crate) const RANDOM_BITS: u64 = 0xabc;
/// The real time at which the model begins.
const START_MS: u64 = 1 << 40;

pub(crate) struct Model {
    /// The revision at which a step last wrote nothing, and when the next one was due.
    asleep: Cell<Option<(i64, u64)>>,
    pub world: World,
    pub flink: Flink,
    pub policy: DeploymentPolicy,
    pub parallelism: u32,
    /// The random bits of every request, which identify a new deployment.
    pub random_bits: u64,
    /// Whether applying a spec that has already failed tries it again. `None` is the default of a request.
    pub retries: Option<bool>,
    pub program: PackageRef,
    /// The Flink release lines that the node offers, such as `1.20`, with the default first.
    pub flink_versions: Vec<&'static str>,
    /// The job whose JobManagers exit during startup.
    pub crashing: Option<JobId>,
    /// The job whose node is being drained.
    pub draining: Option<JobId>,
    /// The job of a single run, which the owner runs while there is no deployment.
    pub single: Option<JobId>,
    pub node: Proc,
    /// The epoch in which the owner has submitted its job, or started its JobManager.
    pub submitted: i64,
    pub clocks: Clocks,
    dispatcher: Proc,
    tracker: Tracker,
}

pub(crate) fn key() -> DeploymentKey {
    DeploymentKey { name: "app".into() }
}

/// Starts a node with 8 GiB.
fn flink_node(world: &World, flink_versions: &[&str], config: Config) -> Proc {
    let process = world.node("n");
    let mut record = node(&[Role::Jobmaster], DEFAULT_SLOTS, &format!("n-{}", process.lease));
    let (mut capabilities, mut offer) = (Capabilities::default(), Offer::default());
    flink_versions.iter().for_each(|line| capabilities.insert_flink(line));
    if config.holds_jobs {
        capabilities.insert(Capability::HELD_JOBS);
        capabilities.insert(Capability::CHECKS);
    }
    record.flink = Some("flink:8081".into());
    offer.memory_bytes = 8 << 30;
    record.advertise(capabilities);
    record.offer = offer;
    record.flink_line = flink_versions.first().copied().map(str::to_owned);
    world.must(|view| nodes::update(view, &process.me, &record));
    process
}

impl Model {
    pub(crate) fn new() -> Self {
        Self::with_config(Config::default())
    }

    pub(crate) fn with_config(config: Config) -> Self {
        let (world, flink_versions) =
            (World { full_checks: FullChecks::EveryNthRevision(32), ..World::default() }, vec!["1.20"]);
        let (node, dispatcher) = (flink_node(&world, &flink_versions, config), world.dispatcher("d"));
        let (program, mut policy) = (world.package("p:1", &node, "x"), DeploymentPolicy::default());
        policy.upgrade_mode = config.mode;
        let mut flink = Flink::new(config, world.kv.clone());
        flink.now_ms = START_MS;

        Self {
            world,
            flink,
            policy,
            parallelism: 1,
            random_bits: RANDOM_BITS,
            retries: None,
            program,
            flink_versions,
            crashing: None,
            draining: None,
            single: None,
            asleep: Cell::new(None),
            node,
            submitted: 0,
            clocks: Clocks { dispatchers_ms: vec![0], node_ms: 0, has_steady_time: true },
            dispatcher,
            tracker: Tracker::default(),
        }
    }

    /// Returns a deployment whose version `v1` is running and healthy.
    pub(crate) fn running() -> Self {
        Self::running_with(Config::default())
    }

    pub(crate) fn running_with(config: Config) -> Self {
        let mut model = Self::with_config(config);
        model.apply("v1");
        model.until_status(Status::Running);
        model
    }

    /// Returns the run template of a version.
    pub(crate) fn template(&self, version: &str) -> RunTemplate {
        let (mut spec, mut stated) =
            (spec(&self.program, self.parallelism, RestartStrategy::default()), stated("d"));
        spec.engine = Engine::Flink;
        spec.args = vec![version.into()];
        stated.program_args = Some(spec.args.clone());
        stated.parallelism = Some(self.parallelism);
        if self.flink.config.is_adaptive {
            spec.configuration.insert("jobmanager.scheduler".into(), "adaptive".into());
        }
        let mut run =
            RunTemplate::new(stated, Default::default(), spec, Default::default(), "app.jar".into());
        run.options.mode = self.flink.config.is_application.then_some(Mode::Application);
        run.options.memory = (version == FITS_NO_NODE).then(|| "1TiB".parse().unwrap());
        run
    }

    pub(crate) fn request(&mut self, change: Change) -> Result<Changed, Rejection> {
        self.commit_request(change, None)
    }

    /// Like `request`, but the user chooses the state from which the next job starts.
    pub(crate) fn request_from(&mut self, change: Change, start: StartFrom) -> Result<Changed, Rejection> {
        self.commit_request(change, Some(start))
    }

    fn commit_request(&mut self, change: Change, start: Option<StartFrom>) -> Result<Changed, Rejection> {
        let mut request = ChangeRequest::new(
            key().name,
            change,
            Actor::ANONYMOUS,
            self.random_bits,
            self.time_of(0).date_ms,
        );
        request.start = start;
        request.retries = self.retries;
        request.earlier_state = self.earlier_state();
        let scope = deployments::change_scope(&request, self.world.view().get(&key())?.as_deref());
        let plan = deployments::change(&View::guess(&scope, &[&self.world.view()]), &request)?;
        Ok(self.world.commit(plan).unwrap())
    }

    /// Returns what a dispatcher finds: the records of jobs, and the files of the deployment's applications.
    fn earlier_state(&self) -> EarlierState {
        if self.exists() {
            return EarlierState::Absent;
        }
        let jobs = self.world.view().all::<JobKey>().unwrap();
        let has_records = jobs.iter().any(|(_, job)| EarlierState::is_shown_by(job, &key().name));
        let has_files = self.flink.config.is_application
            && self.flink.starts.iter().any(|start| Some(&start.id) != self.single.as_ref());
        if has_records || has_files { EarlierState::Found { newest: None } } else { EarlierState::Absent }
    }

    pub(crate) fn exists(&self) -> bool {
        self.world.view().get(&key()).unwrap().is_some()
    }

    /// Admits a single run of this version.
    pub(crate) fn submit_single(&mut self, version: &str, id: &JobId) {
        let (run, Proc { me, lease, .. }) = (self.template(version), &self.dispatcher);
        let mut request = Admission::new(
            Submission::new("single".parse().unwrap(), run.stated),
            id.clone(),
            run.spec,
            me.clone(),
            *lease,
        );
        request.submission.options = run.options.known;
        self.world.must(|view| admit_run(view, &request));
        self.single = Some(id.clone());
    }

    /// Applies this version together with `self.policy`. Tests apply the running version again to change only the policy.
    pub(crate) fn apply(&mut self, version: &str) -> Changed {
        self.request(Change::Apply(self.policy.clone(), Box::new(self.template(version)))).unwrap()
    }

    pub(crate) fn record(&self) -> Deployment {
        self.world.view().get(&key()).unwrap().unwrap().value
    }

    pub(crate) fn job(&self) -> Option<(JobId, Job)> {
        let record = self.world.view().get(&key()).unwrap();
        let id = match record {
            Some(record) => record.job().cloned()?,
            None => self.single.clone()?,
        };
        let job = self.world.view().get(&JobKey::new(&id)).unwrap()?.value;
        Some((id, job))
    }

    /// Returns the id of the current job. Panics if there is none.
    #[track_caller]
    pub(crate) fn job_id(&self) -> JobId {
        let (id, _) = self.job().unwrap();
        id
    }

    /// Returns the record of the current job. Panics if there is none.
    #[track_caller]
    pub(crate) fn job_record(&self) -> Job {
        let (_, job) = self.job().unwrap();
        job
    }

    /// Plans a dispatcher's step on the records of its scope. The caller may commit it late, or never.
    pub(crate) fn plan(&self) -> Plan<Stepped> {
        self.plan_on(0)
    }

    /// Returns the time that a dispatcher passes to its planners.
    pub(crate) fn time_of(&self, dispatcher: usize) -> Now {
        Now {
            date_ms: self.flink.now_ms.saturating_add_signed(self.clocks.dispatchers_ms[dispatcher]),
            steady_ms: self.clocks.has_steady_time.then(|| self.flink.now_ms - START_MS),
        }
    }

    /// Returns the date that the node writes.
    pub(crate) fn node_ms(&self) -> u64 {
        self.flink.now_ms.saturating_add_signed(self.clocks.node_ms)
    }

    /// Upgrades the dispatchers from release 0.5.0.
    pub(crate) fn upgrade_dispatchers(&mut self) {
        self.clocks.has_steady_time = true;
        self.asleep.set(None);
    }

    fn plan_on(&self, dispatcher: usize) -> Plan<Stepped> {
        let all = self.world.view();
        let Some(record) = all.get(&key()).unwrap() else { return Plan::already(Stepped::default()) };
        // `View::guess` copies only the records of the scope, so a planner that reads any other record fails.
        let view = View::guess(&deployments::reconcile_scope(&key(), &record).unwrap(), &[&all]);
        let tick = Tick::new(self.dispatcher.me.clone(), self.dispatcher.lease, self.time_of(dispatcher));
        let plan = deployments::step(&view, &key(), &tick, Some(&all)).unwrap();
        if plan.is_empty() {
            let stepped = plan.into_result(all.revision());
            let due_ms = stepped
                .due_ms
                .map_or(u64::MAX, |due_ms| self.flink.now_ms.saturating_add(due_ms - tick.now_ms));
            // Without steady time, the wake-up time cannot be compared with the real time.
            self.asleep.set(self.clocks.has_steady_time.then_some((all.revision(), due_ms)));
            return Plan::already(stepped);
        }
        // A real dispatcher sleeps until a record changes or its wake-up time comes, so it would have missed this step.
        let is_asleep = self
            .asleep
            .get()
            .is_some_and(|(revision, due_ms)| revision == all.revision() && self.flink.now_ms < due_ms);
        assert!(!is_asleep, "the previous step requested no wake-up for this write: {:?}", plan.txn());
        plan
    }

    /// Kills the dispatcher and starts a new one.
    pub(crate) fn kill_dispatcher(&mut self) {
        self.world.kill(&self.dispatcher);
        self.dispatcher = self.world.dispatcher("d");
    }

    /// Kills the node, with an application's JobManager, and starts a new one.
    pub(crate) fn kill_node(&mut self) {
        self.world.kill(&self.node);
        self.node = flink_node(&self.world, &self.flink_versions, self.flink.config);
        if self.flink.config.is_application {
            self.flink.kill_job_manager();
        }
    }

    pub(crate) fn kill_job_manager(&mut self) {
        self.flink.kill_job_manager();
    }

    /// Replaces the records with those of `backup`, and does what `cluster unfreeze --resume` does.
    pub(crate) fn restore(&mut self, backup: &View) {
        // `kill_node` ends the JobManager but starts a new node, whose lease must end too.
        self.kill_node();
        self.world.kill(&self.node);
        self.world.kill(&self.dispatcher);
        // Delete every key, and put back those of the backup that had no lease.
        let present = self.world.view();
        let deletes = present.snapshot().scan(b"/").map(|kv| Op::delete(kv.key.clone()));
        let kept = backup.snapshot().scan(b"/").filter(|kv| kv.lease == 0);
        for op in deletes.chain(kept.map(|kv| Op::put(kv.key.clone(), kv.value.clone()))) {
            self.world.kv.apply_txn(&Txn { success: vec![op], ..Txn::default() }).unwrap();
        }
        self.flink.now_ms += 1000;
        let now_ms = self.flink.now_ms;
        self.world.as_admin().must(|view| mark_restored(view, &key(), now_ms));
        // An application would recover from the backup's outdated checkpoint, so its job is ended and replaced.
        if let Some((job, _)) = self.job().filter(|(_, job)| frozen::is_replaced(job)) {
            let request = jobs::Cancel { job, reason: "restored".into(), retention: 0, now_ms };
            self.world.must(|view| frozen::give_up(view, &request));
        }
        self.node = flink_node(&self.world, &self.flink_versions, self.flink.config);
        self.dispatcher = self.world.dispatcher("d");
    }

    /// Advances time by a second, and takes one step of each reconciler and one of the job's owner.
    pub(crate) fn step(&mut self) {
        self.flink.now_ms += 1000;
        if self.flink.config.is_application {
            self.reconcile_applications();
        }
        for dispatcher in 0..self.clocks.dispatchers_ms.len() {
            self.world.commit(self.plan_on(dispatcher)).unwrap();
        }
        self.held_steps();
        self.owner_step();
    }

    /// Takes one step a second. Unlike `run_secs`, it lets no checkpoint complete.
    pub(crate) fn step_secs(&mut self, seconds: usize) {
        for _ in 0..seconds {
            self.step();
        }
    }

    fn reconcile_applications(&mut self) {
        for id in self.tracker.releasable(&self.world.view()).unwrap() {
            self.world.must(|view| applications::release(view, &id));
        }
        for (id, due) in self.tracker.due(&self.world.view()).unwrap() {
            match due {
                Due::Prepare => {
                    let ui_key = 7;
                    self.world.must(|view| {
                        applications::prepare(view, &id, &Preparation::new(ui_key, None, NOW_MS))
                    })
                }
                Due::CleanUp => {
                    let scope = applications::clean_up_scope(&id);
                    self.world.must(|view| applications::clean_up(&View::guess(&scope, &[view]), &id));
                    let leader = FlinkLeaderKey { cluster: id.to_string() };
                    assert_eq!(self.world.view().created_at(&leader).unwrap(), None);
                }
                Due::Resize(_) | Due::Cancel => unreachable!("the model has no TaskManagers"),
            }
        }
    }

    /// Takes steps, with a checkpoint after every fourth, until the condition holds. Panics after 2,000 steps.
    #[track_caller]
    pub(crate) fn until(&mut self, condition: impl Fn(&Self) -> bool) {
        for number in 0..2000 {
            if condition(self) {
                return;
            }
            self.step();
            if number % 4 == 3 {
                self.flink.checkpoint();
            }
            // Long waits pass faster.
            if number > 60 {
                self.flink.now_ms += 4000;
            }
        }
        panic!("no progress: {:#?}\n{:#?}", self.record(), self.job());
    }

    /// Takes steps until the deployment has this status. After a change, `Running` means that the change has either
    /// succeeded or been undone, so the caller must check which.
    #[track_caller]
    pub(crate) fn until_status(&mut self, status: Status) {
        self.until(|model| model.record().status() == status);
    }

    /// Lets this many seconds pass, with steps and checkpoints.
    pub(crate) fn run_secs(&mut self, seconds: u64) {
        let end_ms = self.flink.now_ms + seconds * 1000;
        self.until(|model| model.flink.now_ms >= end_ms);
    }

    /// Returns the version and the initial state of the job that started last.
    pub(crate) fn last_start(&self) -> (&str, u64) {
        let start = self.flink.starts.last().unwrap();
        (&start.version, start.state)
    }

    pub(crate) fn last_started_version(&self) -> &str {
        &self.flink.starts.last().unwrap().version
    }

    /// Returns the state from which the last job started. 0 is empty state.
    pub(crate) fn last_initial_state(&self) -> u64 {
        self.flink.starts.last().unwrap().state
    }
}
