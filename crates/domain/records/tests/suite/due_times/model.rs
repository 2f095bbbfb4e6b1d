//! Runs the planners of one schedule on an in-memory store, with a clock that the test sets.

use kv_types::{DeleteRangeRequest, KeyRange, Op, Txn};
use records::deployments::Tick;
use records::jobs::{self, Ending};
use records::keys::{JobCancelKey, JobKey, ScheduleKey};
use records::ownership::Actor;
use records::record::{
    Exit, Job, JobState, Overlap, PackageRef, RestartStrategy, RunTemplate, Schedule, SchedulePolicy, Usage,
};
use records::schedules::{self, Advance, Advanced, ScheduleChange, ScheduleChanged, ScheduleRequest};
use records::{JobId, Plan, Rejection, View};

use crate::world::{FullChecks, Proc, World, drive_request, job, spec, stated};

pub(crate) const MINUTE: u64 = 60_000;
/// 2027-01-01T00:00:00Z.
pub(crate) const START: u64 = 1_798_761_600_000;

pub(crate) struct Model {
    pub world: World,
    pub now_ms: u64,
    pub policy: SchedulePolicy,
    pub run: RunTemplate,
    pub program: PackageRef,
    /// The reason why the cluster admits no runs, if any.
    pub obstacle: Option<String>,
    pub dispatcher: Proc,
    pub node: Proc,
    /// A counter for unique request and job ids.
    ids: u128,
}

pub(crate) fn key() -> ScheduleKey {
    ScheduleKey { name: "s".into() }
}

impl Model {
    /// Returns a schedule that is due every minute, from one minute after [`START`].
    pub(crate) fn new(overlap: Overlap) -> Self {
        Self::with_cron(overlap, "* * * * *")
    }

    pub(crate) fn with_cron(overlap: Overlap, cron: &str) -> Self {
        let world = World { full_checks: FullChecks::EveryNthRevision(8), ..World::default() };
        let (node, dispatcher) = (world.node("n"), world.dispatcher("d"));
        let (program, mut policy) = (world.package("p:1", &node, "x"), SchedulePolicy::default());
        policy.cron = cron.into();
        policy.overlap = overlap;
        let spec = spec(&program, 1, RestartStrategy::OnContainerLoss);
        let run =
            RunTemplate::new(stated("d"), Default::default(), spec, Default::default(), "app.jar".into());
        let mut model =
            Self { world, now_ms: START, policy, run, program, obstacle: None, dispatcher, node, ids: 0 };
        model.apply().unwrap();
        model
    }

    pub(crate) fn request_with_id(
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

    pub(crate) fn request(&mut self, change: ScheduleChange) -> Result<ScheduleChanged, Rejection> {
        self.ids += 1;
        self.request_with_id(&self.ids.to_string(), change)
    }

    pub(crate) fn apply(&mut self) -> Result<ScheduleChanged, Rejection> {
        self.request(ScheduleChange::Apply(self.policy.clone(), Box::new(self.run.clone())))
    }

    pub(crate) fn record(&self) -> Schedule {
        self.world.view().get(&key()).unwrap().unwrap().value
    }

    /// Plans the step of a dispatcher whose clock shows `now_ms`. The caller may commit it late, or never.
    pub(crate) fn plan(&mut self, now_ms: u64) -> Plan<Advanced> {
        self.ids += 1;
        let mut request =
            Advance::new(Tick::new(self.dispatcher.me.clone(), self.dispatcher.lease, now_ms), job(self.ids));
        request.obstacle.clone_from(&self.obstacle);
        let scope = schedules::advance_scope(&key(), &self.record(), &request).unwrap();
        assert!(scope.ranges().len() <= kv_types::limits::MAX_TXN_OPS);
        schedules::advance(&View::guess(&scope, &[&self.world.view()]), &key(), &request).unwrap()
    }

    /// Sets the clock to some minutes after [`START`], and takes every step that is due.
    pub(crate) fn run_at_minute(&mut self, minutes: u64) {
        self.now_ms = START + minutes * MINUTE;
        self.settle();
    }

    /// Takes every step that is due.
    pub(crate) fn settle(&mut self) {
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
    pub(crate) fn live(&self) -> Vec<(JobId, Job)> {
        let jobs = self.world.view().all::<JobKey>().unwrap().into_iter();
        jobs.filter(|(_, job)| !job.state.is_terminal()).map(|(key, job)| (key.job, job.value)).collect()
    }

    pub(crate) fn oldest_live_job(&self) -> Job {
        let (_, job) = self.live().remove(0);
        job
    }

    /// Places a job and starts it, and returns its owner's epoch.
    pub(crate) fn launch(&self, id: &JobId) -> i64 {
        self.world.must(|view| jobs::drive(view, &drive_request(id)));
        self.world.launch(id, &self.node)
    }

    /// Ends the oldest live job, if there is one. A job with a cancel request ends as cancelled.
    pub(crate) fn end(&self, state: JobState) {
        let Some((id, _)) = self.live().into_iter().next() else { return };
        if self.world.view().get(&JobCancelKey::new(&id)).unwrap().is_some() {
            return self.cancel(&id);
        }
        let epoch = self.launch(&id);
        let ending =
            Ending { state, exit: Exit::default(), created: true, retention: 0, now_ms: self.now_ms };
        self.world.on(&self.node).must(|view| jobs::ended(view, &id, epoch, &ending, Usage::default()));
    }

    pub(crate) fn cancel(&self, job: &JobId) {
        let request =
            jobs::Cancel { job: job.clone(), reason: String::new(), retention: 0, now_ms: self.now_ms };
        self.world.must(|view| jobs::cancel_by_force(view, &request));
    }

    /// Deletes the records of all runs and jobs, as their retentions do, unless a job is live.
    pub(crate) fn expire_runs(&self) {
        let prefixes =
            "/job/ /job-cancel/ /job-index/ /job-live/ /run/ /run-index/ /run-live/ /run-owner/ /run-token/"
                .split(' ');
        let delete =
            |prefix| Op::DeleteRange(DeleteRangeRequest { range: KeyRange::prefix(prefix), prev_kv: false });
        if self.live().is_empty() {
            self.world
                .kv
                .apply_txn(&Txn { success: prefixes.map(delete).collect(), ..Txn::default() })
                .unwrap();
        }
    }

    /// Summarizes the history, with due times in minutes after [`START`].
    pub(crate) fn history(&self) -> String {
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
