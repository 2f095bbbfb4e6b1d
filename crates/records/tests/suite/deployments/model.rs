//! Runs the planners of one deployment against a model of a Flink cluster and of a job's owner. The cluster checks P9 at
//! each submission. Every call takes one step, so a test can crash any process between any two.

use std::collections::BTreeMap;

use records::deployments::{self, Change, ChangeRequest, Changed, Status, Tick};
use records::jobs::{self, Ending};
use records::keys::{DeploymentKey, JobCancelKey, JobKey, JobOwnerKey};
use records::ownership::Actor;
use records::record::{
    Capability, Deployment, DeploymentPolicy, Engine, Exit, Job, JobState, PackageRef, RestartStrategy, Role,
    RunTemplate, SnapshotAction, Snapshots, StartFrom, StateSnapshot,
};
use records::{JobId, Plan, Rejection, View, nodes, packages};

use crate::world::{Proc, World, begin, drive_wish, node, report, spec, stated};

/// A job on the cluster. Its state is the number of records that it and its ancestors have processed.
#[derive(Debug, Default, Clone)]
pub struct FlinkJob {
    pub ended: Option<JobState>,
    pub state: u64,
    pub version: String,
    last_id: u64,
    checkpoint: Option<StateSnapshot>,
    savepoints: Vec<StateSnapshot>,
    stopped: bool,
    operations: BTreeMap<String, Result<String, String>>,
}

#[derive(Default)]
pub struct Flink {
    pub jobs: BTreeMap<JobId, FlinkJob>,
    /// The state in each checkpoint and savepoint.
    pub files: BTreeMap<String, u64>,
    /// The state of the last savepoint that a job stopped with, or that a user was told of.
    pub floor: u64,
    /// The id, version and initial state of every job so far.
    pub starts: Vec<(JobId, String, u64)>,
    /// The number of JobManager restarts.
    restarts: u32,
    pub savepoints_fail: bool,
    pub disposals_fail: bool,
    /// A stop completes its savepoint, and then fails the job.
    pub stops_fail: bool,
    pub cancels_slowly: bool,
    pub discards_checkpoints: bool,
}

impl Flink {
    pub fn live(&self) -> Vec<JobId> {
        self.jobs.iter().filter(|(_, job)| job.ended.is_none()).map(|(id, _)| id.clone()).collect()
    }

    /// Every job that works processes a record, and completes a checkpoint that replaces the one before.
    pub fn checkpoint(&mut self) {
        for (id, job) in self.jobs.iter_mut().filter(|(_, job)| job.ended.is_none() && job.version != "crash")
        {
            (job.state, job.last_id) = (job.state + 1, job.last_id + 1);
            let path = format!("s3://c/{id}/chk-{}", job.last_id);
            self.files.insert(path.clone(), job.state);
            let old = job.checkpoint.replace(StateSnapshot::new(job.last_id, Some(path), 0));
            old.and_then(|old| self.files.remove(&old.path?));
        }
    }

    pub fn end(&mut self, id: &JobId, state: JobState) {
        let Some(job) = self.jobs.get_mut(id).filter(|job| job.ended.is_none()) else { return };
        job.ended = Some(state);
        if state == JobState::Finished || self.discards_checkpoints {
            job.checkpoint.as_mut().and_then(|checkpoint| self.files.remove(&checkpoint.path.take()?));
        }
    }

    fn submit(&mut self, id: &JobId, record: &Job) -> Result<(), String> {
        let (version, path) = (record.spec.args[0].clone(), record.spec.savepoint_path.as_ref());
        let found = path.map(|path| self.files.get(path).ok_or("Cannot find checkpoint or savepoint file"));
        let state = found.transpose()?.copied().unwrap_or(0);
        if version == "broken" {
            return Err("Cannot map the state".into());
        }
        assert_eq!(self.live(), [], "P9: two jobs at once");
        assert!(
            state >= self.floor,
            "P9: job {id} starts from {state}, and the last savepoint has {}",
            self.floor
        );
        assert!(self.starts.iter().all(|(other, ..)| other != id), "job {id} starts twice");
        self.starts.push((id.clone(), version.clone(), state));
        self.jobs.insert(id.clone(), FlinkJob { state, version, ..FlinkJob::default() });
        Ok(())
    }

    fn savepoint(&mut self, id: &JobId, stops: bool) -> Result<String, String> {
        let job = self.jobs.get_mut(id).unwrap();
        if self.savepoints_fail || job.version == "crash" {
            return Err("the savepoint failed".into());
        }
        (job.state, job.last_id, job.stopped) = (job.state + 1, job.last_id + 1, stops);
        let path = format!("s3://s/savepoint-{id}-{}", job.last_id);
        self.files.insert(path.clone(), job.state);
        job.savepoints.push(StateSnapshot::new(job.last_id, Some(path.clone()), 0));
        if stops {
            self.floor = job.state;
            self.end(id, if self.stops_fail { JobState::Failed } else { JobState::Finished });
        }
        if stops && self.stops_fail { Err("failed during stopping".into()) } else { Ok(path) }
    }
}

pub struct Model {
    pub world: World,
    pub flink: Flink,
    pub now_ms: u64,
    pub policy: DeploymentPolicy,
    pub program: PackageRef,
    dispatcher: Proc,
    node: Proc,
    /// The epoch in which the owner has submitted its job.
    submitted: i64,
}

pub fn key() -> DeploymentKey {
    DeploymentKey { name: "app".into() }
}

fn flink_node(world: &World) -> Proc {
    let server = world.server("n");
    let mut record = node(&[Role::Jobmaster], 4, &format!("n-{}", server.lease));
    record.flink = Some("flink:8081".into());
    record.advertise(Capability::DEPLOYMENTS);
    world.must(|view| nodes::update(view, &server.me, &record));
    server
}

impl Model {
    pub fn new() -> Self {
        let world = World { sparse: 7, ..World::default() };
        let (node, dispatcher) = (flink_node(&world), world.dispatcher("d"));
        let (program, policy) = (world.package("p:1", &node, "x"), DeploymentPolicy::default());
        Self {
            world,
            flink: Flink::default(),
            now_ms: 1 << 40,
            policy,
            program,
            dispatcher,
            node,
            submitted: 0,
        }
    }

    /// A deployment whose version `v1` is healthy.
    pub fn running() -> Self {
        let mut model = Self::new();
        model.apply("v1");
        model.settle(Status::Running);
        model
    }

    pub fn run(&self, version: &str) -> RunTemplate {
        let (mut spec, mut stated) = (spec(&self.program, 1, RestartStrategy::default()), stated("d"));
        (spec.engine, spec.args) = (Engine::Flink, vec![version.into()]);
        stated.program_args = Some(spec.args.clone());
        RunTemplate::new(stated, Default::default(), spec, Default::default(), "app.jar".into())
    }

    pub fn request(&mut self, change: Change, start: Option<StartFrom>) -> Result<Changed, Rejection> {
        let mut request = ChangeRequest::new(key().name, change, Actor::ANONYMOUS, 0xabc, self.now_ms);
        request.start = start;
        let scope = deployments::change_scope(&request, self.world.view().get(&key())?.as_deref());
        let plan = deployments::change(&View::guess(&scope, &[&self.world.view()]), &request)?;
        Ok(self.world.commit(plan).unwrap())
    }

    pub fn apply(&mut self, version: &str) -> Changed {
        self.request(Change::Apply(self.policy.clone(), Box::new(self.run(version))), None).unwrap()
    }

    pub fn record(&self) -> Deployment {
        self.world.view().get(&key()).unwrap().unwrap().value
    }

    pub fn job(&self) -> Option<(JobId, Job)> {
        let id = self.world.view().get(&key()).unwrap()?.job()?.clone();
        let job = self.world.view().get(&JobKey::new(&id)).unwrap()?.value;
        Some((id, job))
    }

    /// Plans a dispatcher's step on the records of its scope. The caller may commit it late, or never.
    pub fn plan(&self) -> Plan<Option<u64>> {
        let Some(record) = self.world.view().get(&key()).unwrap() else { return Plan::already(None) };
        let view =
            View::guess(&deployments::reconcile_scope(&key(), &record).unwrap(), &[&self.world.view()]);
        let tick = Tick::new(self.dispatcher.me.clone(), self.dispatcher.lease, self.now_ms);
        deployments::reconcile(&view, &key(), &tick).unwrap()
    }

    pub fn kill_dispatcher(&mut self) {
        self.world.kill(&self.dispatcher);
        self.dispatcher = self.world.dispatcher("d");
    }

    pub fn kill_node(&mut self) {
        self.world.kill(&self.node);
        self.node = flink_node(&self.world);
    }

    /// A JobManager without high availability forgets its jobs, and their files stay.
    pub fn kill_job_manager(&mut self) {
        self.flink.jobs.clear();
        self.flink.restarts += 1;
    }

    /// One step of the dispatcher, and one of the owner.
    pub fn step(&mut self) {
        self.now_ms += 1000;
        self.world.commit(self.plan()).unwrap();
        self.owner_step();
    }

    #[track_caller]
    pub fn until(&mut self, holds: impl Fn(&Self) -> bool) {
        for number in 0..2000 {
            if holds(self) {
                return;
            }
            self.step();
            if number % 4 == 3 {
                self.flink.checkpoint();
            }
        }
        panic!("no progress: {:#?}\n{:#?}", self.record(), self.job());
    }

    #[track_caller]
    pub fn settle(&mut self, status: Status) {
        self.until(|model| model.record().status() == status);
    }

    /// Takes the next step of the scheduler or of the job's owner: one transaction, or one request to Flink.
    pub fn owner_step(&mut self) {
        let Some((id, job)) = self.job().filter(|(_, job)| !job.state.is_terminal()) else { return };
        let (view, me) = (self.world.view(), self.node.clone());
        let Some(epoch) = view.created_at(&JobOwnerKey::new(&id)).unwrap() else {
            if jobs::is_claimable(&job, &me.me) && view.get(&JobCancelKey::new(&id)).unwrap().is_none() {
                self.world.must(|view| jobs::claim(view, &id, &me.me, me.lease));
            } else {
                self.world.must(|view| jobs::drive(view, &drive_wish(&id)));
            }
            return;
        };
        let on_flink = self.flink.jobs.get(&id).cloned();
        if view.get(&JobCancelKey::new(&id)).unwrap().is_some() {
            self.flink.end(&id, JobState::Canceled);
            return self.finish(&id, &job, epoch, JobState::Canceled, "");
        }
        let has_attempt = job.attempts.last().is_some_and(|last| last.epoch == epoch);
        match on_flink {
            None if !job.is_created() => self.start(&id, &job, epoch, has_attempt),
            _ if !has_attempt => drop(self.world.must(|view| jobs::adopt(view, &id, epoch, self.now_ms))),
            None => self.finish(&id, &job, epoch, JobState::Failed, "forgotten"),
            Some(_) if !job.is_created() || job.state != JobState::Running && job.waiting.is_none() => {
                self.world.must(|view| jobs::created(view, &id, epoch, self.now_ms));
            }
            Some(FlinkJob { ended: Some(state), .. }) => self.finish(&id, &job, epoch, state, "it ended"),
            Some(live) => self.track(&id, &job, epoch, &live),
        }
    }

    fn start(&mut self, id: &JobId, job: &Job, epoch: i64, has_attempt: bool) {
        let job_manager = self.flink.restarts.to_string();
        let is_forgotten =
            job.attempts.last().is_some_and(|last| last.job_manager.as_ref() != Some(&job_manager));
        if let Some(other) = self.flink.live().first() {
            let is_known = job.membership().unwrap().unconfirmed.contains(other);
            if is_known || deployments::sibling(id, other.as_str()) == Some(deployments::Sibling::Earlier) {
                self.flink.end(other, JobState::Canceled);
            }
        } else if self.submitted == epoch || is_forgotten {
            let exit = Exit { class: Some("OUTCOME_UNKNOWN".into()), ..Exit::default() };
            self.end(id, epoch, JobState::Failed, exit);
        } else if has_attempt {
            self.submitted = epoch;
            if let Err(cause) = self.flink.submit(id, job) {
                self.finish(id, job, epoch, JobState::Failed, &cause);
            }
        } else {
            let copy = packages::CopyReport {
                for_job: Some(id.clone()),
                ..report(&self.program.unit, &self.program.op, &self.node)
            };
            self.world.must(|view| packages::present(view, &copy, 3));
            let using = packages::BeginUse { epoch: Some(epoch), ..begin(&self.program, id, &self.node) };
            self.world.must(|view| packages::begin_use(view, &using));
            self.world.must(|view| jobs::submit(view, id, epoch, Some(&job_manager), self.now_ms));
        }
    }

    fn note(&self, id: &JobId, epoch: i64, change: impl FnOnce(&mut Snapshots)) {
        self.world.must(|view| jobs::update_snapshots(view, id, epoch, change));
    }

    fn merge(&self, snapshots: &mut Snapshots, job: &FlinkJob) {
        snapshots.interval_ms = Some(1000);
        snapshots.retained_on_cancellation = !self.flink.discards_checkpoints;
        job.checkpoint.iter().for_each(|it| snapshots.note_checkpoint(it.clone()));
        job.savepoints.iter().for_each(|it| snapshots.note_savepoint(it.clone()));
    }

    fn track(&mut self, id: &JobId, job: &Job, epoch: i64, live: &FlinkJob) {
        let crashes = (live.version == "crash").then_some("it crashes");
        self.world.must(|view| jobs::report_health_at(view, id, epoch, crashes.is_some(), crashes, 0));
        let Some(request) = job.snapshots().pending().cloned() else {
            return self.note(id, epoch, |snapshots| self.merge(snapshots, live));
        };
        if !request.started {
            return self.note(id, epoch, |snapshots| snapshots.start(request.number));
        }
        if let Some(result) = live.operations.get(&request.flink_trigger()) {
            if let (SnapshotAction::Savepoint, Ok(path)) = (request.action, result) {
                self.flink.floor = self.flink.files[path];
            }
            return self.note(id, epoch, |snapshots| {
                self.merge(snapshots, live);
                snapshots.complete(request.number, result.clone());
            });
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

    /// Records the last snapshots, and in the next step the end.
    fn finish(&self, id: &JobId, job: &Job, epoch: i64, state: JobState, text: &str) {
        match self.flink.jobs.get(id) {
            Some(ended) if !job.snapshots().confirmed => {
                return self.note(id, epoch, |snapshots| {
                    self.merge(snapshots, ended);
                    if let Some(stop) = ended.savepoints.last().filter(|_| ended.stopped) {
                        snapshots.note_stop(stop.path.as_ref().unwrap(), 0);
                    }
                    snapshots.confirmed = true;
                });
            }
            None if !job.is_created() => self.note(id, epoch, |snapshots| snapshots.confirmed = true),
            Some(_) | None => {}
        }
        let class = (text == "forgotten").then(|| "ENGINE_FORGOT".to_owned());
        self.end(id, epoch, state, Exit { text: text.into(), class, ..Exit::default() });
    }

    fn end(&self, id: &JobId, epoch: i64, state: JobState, exit: Exit) {
        let ending = Ending {
            state,
            exit,
            created: self.flink.jobs.contains_key(id),
            retention: 0,
            now_ms: self.now_ms,
        };
        self.world.must(|view| jobs::ended(view, id, epoch, &ending));
    }

    /// The version and the initial state of the last job.
    pub fn last_start(&self) -> (&str, u64) {
        let (_, version, state) = self.flink.starts.last().unwrap();
        (version, *state)
    }
}
