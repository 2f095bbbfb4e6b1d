//! Collects the cluster's verdict as `metactl cluster status` does. It needs no quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kv_client::inspect::Member;
use records::health::{self, Alarm, ClusterHealth, Observed, Replica};
use records::keys::NodeKey;
use records::record::SecurityStatus;
use rest_types::Reconcilers;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::error::ApiError;
use crate::state::AppState;

/// How long a report is reused, which bounds the load of any number of open consoles.
const MAX_AGE: Duration = Duration::from_secs(1);
/// How long a replica or a node has to respond.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long the store has to serve a linearizable read. It outlasts an election.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The health of the cluster.
pub(in crate::console) struct Report {
    pub health: ClusterHealth,
    /// The store's members, or why no endpoint listed them.
    pub members: Result<Vec<Member>, String>,
    /// False if the store served no linearizable read.
    pub is_readable: bool,
}

/// A report, and when it was completed.
type Entry = Option<(Instant, Arc<Report>)>;

/// The most recent report. Concurrent requests wait for one assessment.
#[derive(Clone, Default)]
pub(in crate::console) struct HealthCache(Arc<Mutex<Entry>>);

impl HealthCache {
    pub(crate) async fn report(&self, app: &AppState) -> Result<Arc<Report>, ApiError> {
        let mut cached = self.0.lock().await;
        if let Some((_, report)) = cached.as_ref().filter(|(at, _)| at.elapsed() < MAX_AGE) {
            return Ok(report.clone());
        }
        let report = Arc::new(assess(app).await?);
        *cached = Some((Instant::now(), report.clone()));
        Ok(report)
    }
}

/// Lists the store's members. A store without this call has none.
pub(in crate::console) async fn members(app: &AppState) -> Result<Vec<Member>, String> {
    let Some(store) = app.kv.inspect() else { return Ok(Vec::new()) };
    let mut members = store.members(PROBE_TIMEOUT).await.map_err(|error| error.to_string())?;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(members)
}

/// Returns the meaning of an alarm, and the name of the member that raised it.
pub(in crate::console) fn named(alarm: &kv_client::inspect::Alarm, members: &[Member]) -> (Alarm, String) {
    let kind = match alarm.kind {
        "NOSPACE" => Alarm::NoSpace,
        "CORRUPT" => Alarm::Corrupt,
        _ => Alarm::Unknown,
    };
    let member = members.iter().find(|member| member.id == alarm.member);
    (kind, member.map_or_else(|| format!("{:x}", alarm.member), |member| member.name.clone()))
}

async fn assess(app: &AppState) -> Result<Report, ApiError> {
    let alarms = async {
        let Some(store) = app.kv.inspect() else { return Ok(Vec::new()) };
        let response =
            timeout(READ_TIMEOUT, store.alarms()).await.map_err(|_| "the request timed out".to_owned())?;
        response.map_err(|error| error.to_string())
    };
    let read = timeout(READ_TIMEOUT, app.fresh(health::scope()));
    let clocks = timeout(READ_TIMEOUT, app.clock.agreement());
    let (members, alarms, view, probes, clocks) =
        tokio::join!(members(app), alarms, read, flink_probes(app), clocks);
    // The last known records say nothing about the present health.
    let view = if app.stale_ms().is_some() { None } else { view.ok().and_then(Result::ok) };
    let known = members.as_deref().unwrap_or_default();
    let replicas = known
        .iter()
        .map(|it| {
            let problem = it.status.as_ref().ok().and_then(|status| status.problem(view.is_some()));
            let status = it.status.as_ref().ok();
            let settings = status.and_then(|status| serde_json::from_str(status.settings.as_deref()?).ok());
            Replica::new(&it.name, it.is_voter, it.status.as_ref().err().cloned())
                .with_settings(settings.unwrap_or_default(), status.map_or(0, |status| status.usage.quota))
                .with_rejected_work(status.and_then(|status| status.rejected_work.clone()))
                .with_problem(problem)
                .with_version(status.map_or("", |status| &status.version))
                .with_damage(it.status.as_ref().ok().and_then(|status| status.damage()))
        })
        .collect();
    let security = known.iter().filter_map(|member| member.status.as_ref().ok()?.security.as_deref());
    let security = security.filter_map(|json| serde_json::from_str::<SecurityStatus>(json).ok());
    let mut observed = Observed {
        replicas,
        replaced_hosts: security.flat_map(|status| status.replaced_hosts).collect(),
        alarms: alarms.iter().flatten().map(|alarm| named(alarm, known)).collect(),
        ..Observed::default()
    };
    // A store that serves no read has other reasons.
    observed.alarms_error = alarms.err().filter(|_| view.is_some());
    observed.clocks = clocks.ok().and_then(Result::ok).flatten().unwrap_or_default();
    observed.flink_errors = probes.flink_errors();
    Ok(Report { health: health::assess(&observed, view.as_ref())?, members, is_readable: view.is_some() })
}

/// Returns the reconciler rows of one node for each Flink cluster. Asking every node would grow with the cluster.
async fn flink_probes(app: &AppState) -> Reconcilers {
    let view = app.mirror.views().borrow().clone();
    let nodes = view.all::<NodeKey>().unwrap_or_default().into_iter();
    let by_cluster: BTreeMap<_, _> = nodes
        .filter_map(|(key, node)| Some((node.value.flink?, (key.node, node.value.node_address?))))
        .collect();
    let ask = async |(node, address): &(String, String)| {
        let response = timeout(PROBE_TIMEOUT, app.nodes.get_json(address, "/reconcilers")).await;
        Some((node.clone(), serde_json::from_value(response.ok()?.ok()?).ok()?))
    };
    let mut all = Reconcilers::default();
    for (node, report) in join_all(by_cluster.values().map(ask)).await.into_iter().flatten() {
        all.add(&node, "server", Ok(report));
    }
    all
}
