//! Advances each schedule when it is due, or one of its jobs ends or stalls.
//!
//! Every dispatcher runs it, and the record's precondition lets one of them succeed. A round costs time only for the records
//! that have changed and the steps that are due, so idle schedules cost memory alone.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use client_runtime::now_ms;
use client_runtime::reconciler::Reconciler;
use cluster_clock::TOLERANCE_MS;
use futures_util::future::join_all;
use kv_client::TypedKey as _;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use records::keys::{JobKey, NodeKey, ScheduleKey};
use records::record::Schedule;
use records::schedules::{preferred_dispatcher, why_stalled};
use records::{Changes, JobId, View};
use server_runtime::{Metrics, RoundReport};

use crate::admission::scheduled::{Capacity, step};
use crate::error::ApiError;
use crate::limits::RECONCILE_EVERY;
use crate::reconcilers::deferred::MIN_PAUSE;
use crate::reconcilers::runner::skip_record;
use crate::state::AppState;

/// How long the preferred dispatcher has for a step before the others take it.
const TAKEOVER_MS: u64 = 2_000;
/// The delay before a step that has failed is tried again.
const RETRY_MS: u64 = 500;
/// The steps that are in flight together.
const CONCURRENT_STEPS: usize = 64;
const UNREADABLE: &str = "unreadable";

/// What the reconciler keeps of one schedule.
struct Tracked {
    state: &'static str,
    active: Vec<JobId>,
    /// True if the record says that one of those jobs is stalled.
    is_stalled: bool,
    wake_ms: Option<u64>,
    /// True if the preferred dispatcher has had its time for the next step.
    is_overdue: bool,
}

/// Admits the runs of schedules.
pub(crate) struct ScheduleReconciler {
    app: AppState,
    records: Changes<ScheduleKey>,
    jobs: Changes<JobKey>,
    tracked: HashMap<String, Tracked>,
    /// The schedule of each active job.
    schedule_of: HashMap<JobId, String>,
    /// The time of each schedule's next step.
    wakes: BTreeSet<(u64, String)>,
    /// The latest date at which a round has begun since all schedules were last tracked.
    latest_ms: u64,
    unreadable: BTreeMap<String, String>,
    states: Family<[(&'static str, &'static str); 1], Gauge>,
    last_missed: Gauge,
}

impl ScheduleReconciler {
    pub(crate) fn new(app: AppState, metrics: &Metrics) -> Self {
        let reconciler = Self {
            app,
            records: Changes::default(),
            jobs: Changes::default(),
            tracked: HashMap::new(),
            schedule_of: HashMap::new(),
            wakes: BTreeSet::new(),
            latest_ms: 0,
            unreadable: BTreeMap::new(),
            states: Family::default(),
            last_missed: Gauge::default(),
        };
        for state in ["scheduled", "paused", "blocked", "failing", UNREADABLE] {
            reconciler.count(state, 0);
        }
        metrics.with(|registry| {
            registry.register(
                "metastore_dispatcher_schedules",
                "Schedules, by state",
                reconciler.states.clone(),
            );
            registry.register(
                "metastore_dispatcher_schedule_last_missed_timestamp_seconds",
                "When a schedule last skipped a due time as missed",
                reconciler.last_missed.clone(),
            );
        });
        reconciler
    }

    fn count(&self, state: &'static str, change: i64) {
        self.states.get_or_create(&[("state", state)]).inc_by(change);
    }

    fn wake(&mut self, name: &str, at_ms: Option<u64>, is_overdue: bool) {
        let Some(tracked) = self.tracked.get_mut(name) else { return };
        if let Some(before) = std::mem::replace(&mut tracked.wake_ms, at_ms) {
            self.wakes.remove(&(before, name.to_owned()));
        }
        tracked.is_overdue = is_overdue;
        self.wakes.extend(at_ms.map(|at_ms| (at_ms, name.to_owned())));
    }

    fn forget(&mut self, name: &str) {
        self.wake(name, None, false);
        self.unreadable.remove(name);
        let Some(tracked) = self.tracked.remove(name) else { return };
        self.count(tracked.state, -1);
        for job in &tracked.active {
            self.schedule_of.remove(job);
        }
    }

    fn track(&mut self, view: &View, name: &str, record: Result<Schedule, String>) {
        let mut is_ahead = false;
        let record = record.and_then(|record| {
            is_ahead = record.is_ahead(&record.timetable().map_err(|error| error.text)?, now_ms());
            Ok(record)
        });
        let state = record.as_ref().map_or(UNREADABLE, |record| record.status().as_str());
        let active: Vec<_> = record.iter().flat_map(Schedule::active_jobs).cloned().collect();
        let is_stalled = record.as_ref().is_ok_and(Schedule::is_stalled);
        let has_news = active.iter().any(|job| !is_live(view, job))
            || is_stalled != active.iter().any(|job| has_stalled(view, job))
            || record.as_ref().is_ok_and(|record| record.job_to_replace().is_some());
        self.count(state, 1);
        self.schedule_of.extend(active.iter().map(|job| (job.clone(), name.to_owned())));
        self.tracked
            .insert(name.to_owned(), Tracked { state, active, is_stalled, wake_ms: None, is_overdue: false });
        match record {
            Ok(record) => {
                // A time in the future is that of a wrong clock, and would keep the alert firing.
                let missed = record.missed_at_ms.unwrap_or(0).min(now_ms()) / 1000;
                self.last_missed.set(self.last_missed.get().max(missed as i64));
                self.wake(name, if has_news || is_ahead { Some(0) } else { record.wants_run_at() }, false);
            }
            Err(error) => drop(self.unreadable.insert(name.to_owned(), error)),
        }
    }

    fn observe(&mut self, view: &View) {
        for (ScheduleKey { name }, record) in self.records.since(view) {
            self.forget(&name);
            let Some(record) = record.transpose() else { continue };
            let record = record.map(|stored| stored.value).map_err(|error| error.to_string());
            self.track(view, &name, record);
        }
        for (JobKey { job }, _) in self.jobs.keys_since(view) {
            let Some(name) = self.schedule_of.get(&job).cloned() else { continue };
            let was_stalled = self.tracked.get(&name).is_some_and(|tracked| tracked.is_stalled);
            if was_stalled || !is_live(view, &job) || has_stalled(view, &job) {
                self.wake(&name, Some(0), false);
            }
        }
    }

    /// Tracks all schedules again if the calendar has stepped back, because any of them may now be ahead of it.
    fn follow_calendar(&mut self, view: &View) {
        let now_ms = now_ms();
        if now_ms + TOLERANCE_MS < self.latest_ms {
            (self.records, self.latest_ms) = (Changes::default(), 0);
            self.last_missed.set(0);
            self.observe(view);
        }
        self.latest_ms = self.latest_ms.max(now_ms);
    }

    /// Returns the schedules whose step this dispatcher takes now, and postpones those that another one prefers.
    fn take_due(&mut self, view: &View) -> Result<Vec<ScheduleKey>, ApiError> {
        let now_ms = now_ms();
        let mut due: Vec<_> =
            self.wakes.range(..(now_ms + 1, String::new())).map(|(_, name)| name.clone()).collect();
        if due.is_empty() || !self.app.clock.is_settled() {
            return Ok(Vec::new());
        }
        let nodes = view.all::<NodeKey>()?.into_iter();
        let peers = nodes.filter(|(_, node)| node.is_dispatcher() && !node.stopping);
        let peers: Vec<_> = peers.map(|(key, _)| key.node).collect();
        due.retain(|name| {
            let is_own = preferred_dispatcher(name, &peers)
                .is_none_or(|peer| *peer == self.app.options.node_name)
                || self.tracked.get(name).is_some_and(|tracked| tracked.is_overdue);
            if !is_own {
                self.wake(name, Some(now_ms + TAKEOVER_MS), true);
            }
            is_own
        });
        Ok(due.into_iter().map(|name| ScheduleKey { name }).collect())
    }
}

/// False if the watch cache has dropped the job, or holds it as ended.
fn is_live(view: &View, job: &JobId) -> bool {
    view.readable(&JobKey::new(job)).ok().flatten().is_some_and(|job| !job.state.is_terminal())
}

fn has_stalled(view: &View, job: &JobId) -> bool {
    view.readable(&JobKey::new(job)).ok().flatten().is_some_and(|job| why_stalled(&job).is_some())
}

impl Reconciler for ScheduleReconciler {
    const NAME: &'static str = records::nodes::failing::SCHEDULES;
    type Error = ApiError;

    fn next_due(&self) -> Duration {
        let pause = if self.app.clock.is_settled() { MIN_PAUSE } else { Duration::from_millis(RETRY_MS) };
        let left =
            |(at_ms, _): &(u64, String)| Duration::from_millis(at_ms.saturating_sub(now_ms())).max(pause);
        self.wakes.first().map_or(RECONCILE_EVERY, left)
    }

    async fn round(&mut self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        self.observe(view);
        self.follow_calendar(view);
        for (name, error) in &self.unreadable {
            report.leave_aside(ScheduleKey::new(name).encode(), error);
        }
        for keys in self.take_due(view)?.chunks(CONCURRENT_STEPS) {
            let (app, capacity) = (&self.app, &Capacity::read(&self.app).await?);
            let mut steps = Vec::new();
            for key in keys {
                steps.push(async move {
                    let Some(record) = view.get(key)? else { return Ok(None) };
                    step(app, key, &record, capacity).await
                });
            }
            let outcomes: Vec<Result<_, ApiError>> = join_all(steps).await;
            let mut errors = Vec::new();
            for (key, outcome) in keys.iter().zip(outcomes) {
                let done = outcome.map_err(|error| errors.push((key, error))).ok().flatten();
                report.add("steps", u64::from(done.as_ref().is_some_and(|done| done.wrote)));
                // A write comes back as a change of the record, which sets the time again.
                self.wake(&key.name, done.map_or(Some(now_ms() + RETRY_MS), |done| done.result.due_ms), true);
            }
            errors.into_iter().try_for_each(|(key, error)| skip_record(report, key, error))?;
        }
        Ok(())
    }
}
