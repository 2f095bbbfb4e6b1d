//! Computes the gauges that describe the whole cluster: its nodes, slots, live jobs and packages.
//!
//! Every dispatcher exports them, so queries take the `max`. One that cannot read the store exports no values instead
//! of its last ones, which would hide those of the others. They are read for a scrape, so an idle cluster pays nothing.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use client_runtime::now_ms;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use records::deployments::Status;
use records::frozen::reject_if_frozen;
use records::health::{Observed, Reason, odd_hosts};
use records::keys::{
    CopyKey, DeploymentKey, FrozenKey, JobCancelKey, JobOwnerKey, NodeKey, PackageKey, ScheduleKey,
};
use records::record::JobState;
use records::{Changes, JobId, Parsed, Rejection, Scope, View, live, nodes, packages};
use tokio::time::{Instant, timeout};

use super::job_cache::JobSnapshot;
use super::reader::StoreReader;
use super::{AppState, Freshness};
use crate::error::ApiError;

/// Scrapes within this time share one read, which bounds the load that scrapers can cause.
const REUSE_FOR: Duration = Duration::from_millis(500);

/// The name and help text of a gauge.
type Gauge = (&'static str, &'static str);

const FROZEN: Gauge = ("metastore_cluster_frozen", "1 from a restore until the cluster is unfrozen");
const NODES: Gauge = ("metastore_cluster_nodes", "Dispatchers and nodes, by state");
const JOB_NODES: Gauge = ("metastore_cluster_server_nodes", "Registered processes that run jobs");
const SLOTS: Gauge = ("metastore_cluster_slots", "Slots of the registered nodes, by state");
const JOBS: Gauge = ("metastore_cluster_jobs", "Jobs that have not ended, by state");
const RUNS_WAITING: Gauge = ("metastore_cluster_runs_waiting", "Runs whose job is not created yet");
const LONGEST_WAIT: Gauge = ("metastore_cluster_longest_run_wait_seconds", "Age of the oldest waiting run");
const PACKAGES: Gauge = ("metastore_cluster_packages", "Packages, by state");
const DEPLOYMENTS: Gauge = ("metastore_cluster_deployments", "Deployments, by state");
const STRANDED: Gauge =
    ("metastore_cluster_stranded_jobs", "Jobs of lost nodes that wait for node.outage-timeout");
const STRANDED_WAIT: Gauge =
    ("metastore_cluster_stranded_remaining_seconds", "Time until the last stranded job moves");
const ODD_HOSTS: Gauge = (
    "metastore_cluster_odd_hosts",
    "1 for each fault that a process reports, and each setting in which it differs",
);
const GAUGES: [Gauge; 11] = [
    STRANDED,
    STRANDED_WAIT,
    DEPLOYMENTS,
    FROZEN,
    NODES,
    JOB_NODES,
    SLOTS,
    JOBS,
    RUNS_WAITING,
    LONGEST_WAIT,
    PACKAGES,
];

/// A gauge, its label `state` if it has one, and the value.
type Sample = (Gauge, Option<&'static str>, i64);

/// The values of one read.
#[derive(Debug, Default)]
struct Samples {
    counts: Vec<Sample>,
    /// Their number is bounded, and so is the length of their texts.
    odd_hosts: Vec<Reason>,
}

/// The result of the latest read. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ClusterGauges {
    samples: Arc<parking_lot::Mutex<Samples>>,
    /// It is locked during a read.
    last_read: Arc<tokio::sync::Mutex<LastRead>>,
}

/// When the latest read ended, and what the next one can reuse.
#[derive(Default)]
struct LastRead {
    read_at: Option<Instant>,
    packages: PackageCounts,
    owners: Parsed<JobOwnerKey>,
}

impl fmt::Debug for ClusterGauges {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.samples.fmt(formatter)
    }
}

impl ClusterGauges {
    /// Reads the current values, or removes them if the store does not respond within `limit`.
    pub(crate) async fn refresh(&self, app: &AppState, limit: Duration) {
        let LastRead { read_at, packages, owners } = &mut *self.last_read.lock().await;
        if read_at.is_some_and(|at| at.elapsed() < REUSE_FOR) {
            return;
        }
        let samples = match timeout(limit, read(app, packages, owners)).await {
            Ok(read) => read.map_err(|error| error.to_string()),
            Err(_) => Err(format!("the store did not respond within {limit:?}")),
        };
        *self.samples.lock() = samples.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the cluster-wide metrics; omitting them");
            Samples::default()
        });
        *read_at = Some(Instant::now());
    }

    /// True if the latest read has succeeded.
    pub(crate) fn is_current(&self) -> bool {
        !self.samples.lock().counts.is_empty()
    }
}

impl Collector for ClusterGauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let samples = self.samples.lock();
        for (name, help) in GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (_, state, value) in samples.counts.iter().filter(|(gauge, ..)| gauge.0 == name) {
                match state {
                    Some(state) => family.encode_family(&[("state", *state)])?.encode_gauge(value)?,
                    None => family.encode_gauge(value)?,
                }
            }
        }
        let mut family = encoder.encode_descriptor(ODD_HOSTS.0, ODD_HOSTS.1, None, MetricType::Gauge)?;
        for Reason { subject, text, .. } in &samples.odd_hosts {
            let labels = [("host", subject.as_deref().unwrap_or_default()), ("reason", text)];
            family.encode_family(&labels)?.encode_gauge(&1)?;
        }
        Ok(())
    }
}

async fn read(
    app: &AppState,
    packages: &mut PackageCounts,
    owners: &mut Parsed<JobOwnerKey>,
) -> Result<Samples, ApiError> {
    // The watch cache lacks these records. Their revision also shows whether the cache is current.
    let members = app.fresh(nodes::departures_scope().and_all::<FrozenKey>()).await?;
    let work = match app.mirror.view_at(members.revision()).await {
        Some(view) => view,
        None => {
            live::load(
                &StoreReader::new(app, Freshness::Linearizable),
                Scope::packages().and_all::<DeploymentKey>().and_all::<ScheduleKey>(),
            )
            .await?
        }
    };
    let mut samples = of_nodes(&members)?;
    samples.extend(packages.at(&work)?);
    samples.extend(of_deployments(app, &work));
    owners.update(&work);
    let stranded = owners
        .iter()
        .filter_map(|(key, owner)| Some((&key.job, owner.fence.as_ref()?.moves_at_ms?)))
        .collect();
    samples.extend(of_jobs(&*app.last_jobs.at(work).await, &stranded, now_ms())?);
    Ok(Samples { counts: samples, odd_hosts: odd_hosts(&Observed::default(), &members)? })
}

fn of_nodes(view: &View) -> Result<Vec<Sample>, Rejection> {
    let (alive, departed) = (nodes::live(view)?, nodes::departed(view)?);
    let stopped = departed.iter().filter(|(_, seen)| seen.stopped).count();
    Ok(vec![
        (FROZEN, None, reject_if_frozen(view).is_err().into()),
        (NODES, Some("alive"), alive.len() as i64),
        (NODES, Some("stopped"), stopped as i64),
        (NODES, Some("lost"), (departed.len() - stopped) as i64),
        (JOB_NODES, None, alive.iter().filter(|(_, node)| node.runs_jobs()).count() as i64),
    ])
}

/// The counts of packages, which are read again only after a change, because a cluster may have thousands.
#[derive(Default)]
struct PackageCounts {
    changes: (Changes<PackageKey>, Changes<CopyKey>, Changes<NodeKey>),
    counts: Option<[Sample; 6]>,
}

impl PackageCounts {
    fn at(&mut self, view: &View) -> Result<[Sample; 6], Rejection> {
        let (package_records, copies, nodes) = &mut self.changes;
        let changes = package_records.keys_since(view).len()
            + copies.keys_since(view).len()
            + nodes.keys_since(view).len();
        self.counts.take_if(|_| changes > 0);
        if let Some(counts) = self.counts {
            return Ok(counts);
        }
        let packages = packages::packages(view)?;
        Ok(*self.counts.insert(["creating", "ready", "degraded", "lost", "removing", "purging"].map(
            |state| {
                let count =
                    packages.iter().filter(|package| package.status.eq_ignore_ascii_case(state)).count();
                (PACKAGES, Some(state), count as i64)
            },
        )))
    }
}

fn of_deployments(app: &AppState, view: &View) -> [Sample; 10] {
    let series = app.named.at(view);
    Status::ALL.map(|state| (DEPLOYMENTS, Some(state.as_str()), series.deployments.count(state) as i64))
}

/// `stranded` has the time at which each stranded job moves.
fn of_jobs(
    jobs: &JobSnapshot,
    stranded: &HashMap<&JobId, u64>,
    now_ms: u64,
) -> Result<Vec<Sample>, Rejection> {
    let (mut used, mut free) = (0, 0);
    for node in jobs.slots()?.values() {
        used += i64::from(node.slots) - node.free;
        free += if node.closed { 0 } else { node.free.max(0) };
    }
    // Joining the jobs with their owners would parse every owner key for each scrape.
    let cancelled: HashSet<_> = jobs.view().keys::<JobCancelKey>()?.into_iter().map(|key| key.job).collect();
    // A TaskManager or a standby JobManager is part of its application's job.
    let live = jobs.iter().filter(|(_, job)| !job.state.is_terminal() && !job.kind.is_auxiliary());
    let live: Vec<_> = live
        .map(|(id, job)| match job.state {
            _ if cancelled.contains(id) => (JobState::Cancelling, job),
            JobState::Running if stranded.contains_key(id) => (JobState::Restarting, job),
            state => (state, job),
        })
        .collect();
    let in_state = |state| live.iter().filter(|(shown, _)| *shown == state).count() as i64;
    let waiting = || live.iter().map(|(_, job)| job).filter(|job| !job.is_created());
    let longest_ms = waiting().map(|job| now_ms.saturating_sub(job.admitted_at_ms)).max().unwrap_or(0);
    Ok(vec![
        (SLOTS, Some("used"), used),
        (SLOTS, Some("free"), free),
        (JOBS, Some("initializing"), in_state(JobState::Initializing)),
        (JOBS, Some("running"), in_state(JobState::Running)),
        (JOBS, Some("restarting"), in_state(JobState::Restarting)),
        (JOBS, Some("cancelling"), in_state(JobState::Cancelling)),
        (STRANDED, None, stranded.len() as i64),
        (
            STRANDED_WAIT,
            None,
            stranded.values().max().map_or(0, |at_ms| at_ms.saturating_sub(now_ms) / 1000) as i64,
        ),
        (RUNS_WAITING, None, waiting().count() as i64),
        (LONGEST_WAIT, None, (longest_ms / 1000) as i64),
    ])
}
