//! Runs the planners of one schedule on an in-memory store, with a clock that the test sets.

use records::deployments::Tick;
use records::jobs::{self, Ending};
use records::keys::{JobCancelKey, JobKey, ScheduleKey};
use records::ownership::Actor;
use records::record::{
    Capability, Exit, Job, JobState, Overlap, PackageRef, RestartStrategy, Role, RunTemplate, Schedule,
    SchedulePolicy,
};
use records::schedules::{self, Advance, Advanced, ScheduleChange, ScheduleChanged, ScheduleRequest};
use records::{JobId, Plan, Rejection, View, nodes};

use crate::world::{DEFAULT_SLOTS, FullChecks, Proc, World, drive_request, job, spec, stated};

pub const MINUTE: u64 = 60_000;
/// 2027-01-01T00:00:00Z.
pub const START: u64 = 1_798_761_600_000;

pub struct Model {
    pub world: World,
    pub now_ms: u64,
    pub policy: SchedulePolicy,
    pub run: RunTemplate,
    pub program: PackageRef,
    /// The reason why the cluster admits no runs, if any.
    pub obstacle: Option<String>,
    /// False while a dispatcher of an earlier release may advance the schedule again by its own clock.
    pub may_rewind: bool,
    pub dispatcher: Proc,
    pub node: Proc,
    /// A counter for unique request and job ids.
    ids: u128,
}

pub fn key() -> ScheduleKey {
    ScheduleKey { name: "s".into() }
}

impl Model {
    /// Returns a schedule that is due every minute, from one minute after [`START`].
    pub fn new(overlap: Overlap) -> Self {
        let world = World { full_checks: FullChecks::EveryNthRevision(8), ..World::default() };
        let (node, dispatcher) = (world.server("n"), world.dispatcher("d"));
        let mut record = crate::world::node(&[Role::Jobmaster], DEFAULT_SLOTS, &format!("n-{}", node.lease));
        record.advertise(Capability::ENVIRONMENT);
        world.must(|view| nodes::update(view, &node.me, &record));
        let (program, mut policy) = (world.package("p:1", &node, "x"), SchedulePolicy::default());
        policy.cron = "* * * * *".into();
        policy.overlap = overlap;
        let spec = spec(&program, 1, RestartStrategy::OnContainerLoss);
        let run =
            RunTemplate::new(stated("d"), Default::default(), spec, Default::default(), "app.jar".into());
        let mut model = Self {
            world,
            now_ms: START,
            policy,
            run,
            program,
            obstacle: None,
            may_rewind: true,
            dispatcher,
            node,
            ids: 0,
        };
        model.apply().unwrap();
        model
    }

    pub fn request_with_id(
        &mut self,
        id: &str,
        change: ScheduleChange,
    ) -> Result<ScheduleChanged, Rejection> {
        let request = ScheduleRequest::new(key().name, change, id.into(), Actor::ANONYMOUS, self.now_ms);
        let scope = schedules::change_scope(&request, self.world.view().readable(&key())?.as_deref());
        // `View::guess` copies only the records of the scope, so a planner that reads any other record fails.
        let plan = schedules::change(&View::guess(&scope, &[&self.world.view()]), &request)?;
        Ok(self.world.commit(plan).unwrap())
    }

    pub fn request(&mut self, change: ScheduleChange) -> Result<ScheduleChanged, Rejection> {
        self.ids += 1;
        self.request_with_id(&self.ids.to_string(), change)
    }

    pub fn apply(&mut self) -> Result<ScheduleChanged, Rejection> {
        self.request(ScheduleChange::Apply(self.policy.clone(), Box::new(self.run.clone())))
    }

    pub fn record(&self) -> Schedule {
        self.world.view().get(&key()).unwrap().unwrap().value
    }

    /// Plans the step of a dispatcher whose clock shows `now_ms`. The caller may commit it late, or never.
    pub fn plan(&mut self, now_ms: u64) -> Plan<Advanced> {
        self.ids += 1;
        let mut request =
            Advance::new(Tick::new(self.dispatcher.me.clone(), self.dispatcher.lease, now_ms), job(self.ids));
        request.may_rewind = self.may_rewind;
        request.obstacle.clone_from(&self.obstacle);
        let scope = schedules::advance_scope(&key(), &self.record(), &request).unwrap();
        assert!(scope.ranges().len() <= meta_types::limits::MAX_TXN_OPS);
        schedules::advance(&View::guess(&scope, &[&self.world.view()]), &key(), &request).unwrap()
    }

    /// Sets the clock to some minutes after [`START`], and takes every step that is due.
    pub fn run_at_minute(&mut self, minutes: u64) {
        self.now_ms = START + minutes * MINUTE;
        for _ in 0..200 {
            let plan = self.plan(self.now_ms);
            if plan.is_empty() {
                return;
            }
            self.world.commit(plan).unwrap();
        }
        panic!("the schedule never settles: {:#?}", self.record());
    }

    /// Returns the jobs that have not ended, oldest first.
    pub fn live(&self) -> Vec<(JobId, Job)> {
        let jobs = self.world.view().all::<JobKey>().unwrap().into_iter();
        jobs.filter(|(_, job)| !job.state.is_terminal()).map(|(key, job)| (key.job, job.value)).collect()
    }

    pub fn oldest_live_job(&self) -> Job {
        let (_, job) = self.live().remove(0);
        job
    }

    /// Places a job and starts it, and returns its owner's epoch.
    pub fn launch(&self, id: &JobId) -> i64 {
        self.world.must(|view| jobs::drive(view, &drive_request(id)));
        self.world.launch(id, &self.node)
    }

    /// Ends the oldest live job, if there is one. A job with a cancel request ends as cancelled.
    pub fn end(&self, state: JobState) {
        let Some((id, _)) = self.live().into_iter().next() else { return };
        if self.world.view().get(&JobCancelKey::new(&id)).unwrap().is_some() {
            let request = jobs::Cancel { job: id, reason: String::new(), retention: 0, now_ms: self.now_ms };
            self.world.must(|view| jobs::cancel_by_force(view, &request));
            return;
        }
        let epoch = self.launch(&id);
        let ending =
            Ending { state, exit: Exit::default(), created: true, retention: 0, now_ms: self.now_ms };
        self.world.on(&self.node).must(|view| jobs::ended(view, &id, epoch, &ending));
    }

    /// Summarizes the history, with due times in minutes after [`START`].
    pub fn history(&self) -> String {
        let minute = |ms: u64| (ms as i64 - START as i64) / MINUTE as i64;
        let entries = self.record().history.into_iter().map(|entry| {
            let last = if entry.last_due == entry.due {
                String::new()
            } else {
                format!("-{}", minute(entry.last_due))
            };
            format!(
                "{}{last} {}",
                minute(entry.due),
                entry.reason.map_or(entry.outcome.as_str(), |reason| reason.as_str())
            )
        });
        entries.collect::<Vec<_>>().join(", ")
    }
}
