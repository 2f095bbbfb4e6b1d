//! Implements `metactl cluster status`: a verdict with its reasons, and a one-page summary of the cluster.

use std::{collections::BTreeMap, io};

use clap::Args;
use ctl_client::{
    cli::Globals,
    client::{Clocks, RawStore, load_from, members::Members, quorum::Census},
    exit::{CommandResult, DEGRADED, Failure, OK, UNAVAILABLE},
    show::{self, Table, Tone},
};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::alarm_request::AlarmAction;
use etcd_api::socket_url::preferred_url;
use records::{
    Scope, View,
    frozen::reject_if_frozen,
    health::{self, Alarm, ClusterHealth, ClusterVerdict, Observed, Quorum},
    keys::{DeploymentKey, NodeKey, PackageKey},
    record::PackageState,
};
use rest_types::{DeploymentRow, FlinkClusterRow, FlinkClusters};
use serde_json::{Value, json};

use super::{
    reconcilers::{reconciler_row, reconcilers},
    security::Summary,
};
use crate::commands::jobs::{outage, report::unhealthy_deployment};
use crate::commands::maintenance::alarm;

const EXAMPLES: &str = "Examples:
  metactl cluster status
  metactl cluster status --check > /dev/null || echo 'the cluster needs attention'

The verdict is healthy, degraded, no quorum, or unavailable if a majority responds but serves no read. Without --check,
the command fails only if the store serves no read. Warnings change neither the verdict nor the exit code. An unhealthy
deployment is a warning, because its cause is usually outside the cluster.

Without endpoints, the command asks a dispatcher, which requires the role admin.";

const MAX_DEPLOYMENT_WARNINGS: usize = 10;

/// The flags of `cluster status`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Status {
    /// Exit 0 if the cluster is healthy, 6 if it is degraded, and 3 if it has no quorum or is unavailable.
    #[arg(long)]
    check: bool,
    /// Also show each reconciler's last round, actions and last error.
    #[arg(short, long)]
    verbose: bool,
}

impl Status {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        if globals.endpoints.is_empty() {
            return match Box::pin(Page::through_dispatchers(globals)).await {
                Ok(page) => self.show(globals, &page),
                Err(failure) => Err(Box::pin(outage::status_without_store(globals)).await.unwrap_or(failure)),
            };
        }
        let members = match Members::load(globals).await {
            Err(failure) if failure.code == UNAVAILABLE => {
                return without_reads(globals, failure, Vec::new()).await;
            }
            members => members?,
        };
        let view = match globals.client().load(health::scope()).await {
            // A CORRUPT alarm makes the store reject reads. It still lists its members and alarms.
            Err(failure) if failure.code == UNAVAILABLE => {
                return without_reads(globals, failure, alarms(&members).await.unwrap_or_default()).await;
            }
            view => view?,
        };
        let (census, alarms) =
            (Census::of_members(globals, members.all.clone()).await, alarms(&members).await?);
        let clocks = globals.client().clocks().await;
        self.show(
            globals,
            &Page::collect(globals, &RawStore::Replica(members.store), census, alarms, clocks, &view).await?,
        )
    }

    fn show(&self, globals: &Globals, page: &Page) -> CommandResult {
        if globals.json() {
            show::json_line(&page.to_json())?;
        } else {
            show::at_once(|| page.print(self.verbose))?;
        }
        Ok(if self.check && page.health.verdict != ClusterVerdict::Healthy { DEGRADED } else { OK })
    }
}

/// Prints the verdict and what the replicas and the nodes report on their own, and fails.
async fn without_reads(globals: &Globals, failure: Failure, alarms: Vec<(Alarm, String)>) -> CommandResult {
    let (census, running) = tokio::join!(Census::take(globals), Box::pin(outage::report(globals)));
    let Ok(census) = census else {
        let printed = Box::pin(outage::status_without_store(globals)).await;
        return Err(if printed.is_some() { failure } else { outage::with_hint(globals, failure) });
    };
    let is_corrupt = alarms.iter().any(|(alarm, _)| *alarm == Alarm::Corrupt);
    let (replicas, quorum) = (replicas(&census), census.verdict(false));
    let health = health::assess(&observed(&census, false, alarms), None)?;
    if globals.json() {
        show::json_line(&json!({
            "verdict": health.verdict, "reasons": health.reasons, "health": quorum.as_str(), "replicas": replicas,
            "outage": running,
        }))?;
    } else {
        print_verdict(&health)?;
        show::line("")?;
        print_replicas(&replicas)?;
        running.as_ref().map_or(Ok(()), outage::print)?;
    }
    Err(if is_corrupt { failure } else { Failure::unavailable(quorum.to_string()) })
}

/// The status of a cluster whose store serves reads.
struct Page {
    health: ClusterHealth,
    quorum: Quorum,
    revision: i64,
    replicas: Vec<Value>,
    reconcilers: Vec<rest_types::ReconcilerRow>,
    flink: Vec<Value>,
    flink_clusters: Vec<FlinkClusterRow>,
    counts: Value,
    /// The deployments that have a problem.
    unhealthy: Vec<DeploymentRow>,
    security: Summary,
    /// The names of the processes, by their version and commit.
    versions: BTreeMap<String, Vec<String>>,
    /// Problems that leave the verdict unchanged.
    warnings: Vec<String>,
    /// Problems that are among the reasons. The JSON lists them as warnings too, where existing programs look for them.
    restated: Vec<String>,
}

impl Page {
    async fn through_dispatchers(globals: &Globals) -> Result<Self, Failure> {
        let found = globals.client().store_members().await?;
        let (clocks, store) = (Clocks::reported(found.clocks), globals.client().raw_store().await?);
        let census = Census::of_dispatcher(found.members);
        let members: Vec<_> = census.members.iter().map(|(member, _)| member.clone()).collect();
        let kind = |name| pb::AlarmType::from_str_name(name).unwrap_or_default();
        let alarms =
            found.alarms.iter().map(|alarm| named(&members, alarm.member, kind(&alarm.kind))).collect();
        let view = load_from(&store, health::scope()).await?;
        Self::collect(globals, &store, census, alarms, Ok(clocks), &view).await
    }

    async fn collect(
        globals: &Globals,
        store: &RawStore,
        census: Census,
        alarms: Vec<(Alarm, String)>,
        clocks: Result<Clocks, Failure>,
        view: &View,
    ) -> Result<Self, Failure> {
        let (quorum, mut observed) = (census.verdict(true), observed(&census, true, alarms));
        let security = Summary::collect(globals, store, &census, view).await?;
        let mut warnings = Vec::new();
        match clocks {
            Ok(clocks) => {
                warnings.extend(clocks.own_warning());
                observed.clocks = clocks.agreement;
            }
            Err(failure) => warnings.push(format!("the clocks were not checked: {failure}")),
        }
        warnings.extend(security.warnings((show::now_ms() / 1000).cast_signed()));
        let reconcilers = reconcilers(globals, view, &mut warnings).await?;
        observed.flink_errors = reconcilers.flink_errors();
        observed.reconciler_errors = reconcilers.last_errors();
        let reconcilers = reconcilers.reconcilers;
        let health = health::assess(&observed, Some(view))?;

        let no_node = health.reasons.iter().filter(|reason| reason.kind == health::ReasonKind::NoLiveNode);
        let mut restated: Vec<_> = no_node.map(|reason| reason.text.clone()).collect();
        restated.extend((!quorum.is_healthy()).then(|| quorum.to_string()));
        restated.extend(observed.alarms.iter().map(|(alarm, replica)| alarm.describe(replica)));
        restated.extend(reject_if_frozen(view).err().map(|rejection| rejection.text));
        restated.extend(tls_failures(&census));
        Ok(Self {
            health,
            quorum,
            revision: view.revision(),
            replicas: replicas(&census),
            reconcilers,
            flink: flink(view)?,
            flink_clusters: flink_clusters(store).await,
            counts: counts(globals, view).await?,
            unhealthy: unhealthy_deployments(globals, store, view).await,
            security,
            versions: versions(&census, view)?,
            warnings,
            restated,
        })
    }

    fn feature_level(&self) -> Option<u64> {
        self.replicas.iter().filter_map(|replica| replica["feature-level"].as_u64()).max()
    }

    /// Returns a warning for each unhealthy deployment, about its first problem.
    fn deployment_warnings(&self) -> impl Iterator<Item = String> {
        self.unhealthy.iter().filter_map(|row| Some(unhealthy_deployment(&row.name, row.problems.first()?)))
    }

    fn to_json(&self) -> Value {
        let warnings = self.restated.iter().chain(&self.warnings).cloned();
        let warnings: Vec<_> = warnings.chain(self.deployment_warnings()).collect();
        json!({
            "verdict": self.health.verdict, "reasons": self.health.reasons, "health": self.quorum.as_str(),
            "revision": self.revision, "feature-level": self.feature_level(), "replicas": self.replicas,
            "counts": self.counts, "reconcilers": self.reconcilers, "flink": self.flink, "warnings": warnings,
            "security": self.security.to_json(), "flink-clusters": self.flink_clusters, "versions": self.versions,
            "unhealthy-deployments": self.unhealthy,
        })
    }

    fn print(&self, is_verbose: bool) -> io::Result<()> {
        let warn =
            |warning: &String| show::toned_line("", Some(Tone::Warning), "warning:", format!(" {warning}"));
        print_verdict(&self.health)?;
        self.deployment_warnings().take(MAX_DEPLOYMENT_WARNINGS).try_for_each(|warning| warn(&warning))?;
        if self.unhealthy.len() > MAX_DEPLOYMENT_WARNINGS {
            warn(&format!(
                "{} deployments are unhealthy: see metactl deployment list",
                self.unhealthy.len()
            ))?;
        }
        show::line("")?;
        let feature_level = self.feature_level().unwrap_or_default();
        show::line(format_args!("revision {}, feature level {feature_level}", self.revision))?;
        print_replicas(&self.replicas)?;
        if is_verbose && !self.reconcilers.is_empty() {
            let columns = ["node", "reconciler", "last-run", "took", "actions", "last-error"];
            show::table(&columns, &self.reconcilers.iter().map(reconciler_row).collect::<Vec<_>>())?;
        }
        if !self.flink.is_empty() {
            let fields = ["node", "cluster", "main"];
            let row = |node: &Value| fields.iter().map(|name| text(&node[*name])).collect();
            show::table(&["node", "flink", "runs-main"], &self.flink.iter().map(row).collect::<Vec<_>>())?;
        }
        if !self.flink_clusters.is_empty() {
            let row = |cluster: &FlinkClusterRow| {
                let leader = cluster.leader.as_deref().unwrap_or("starting");
                [&cluster.id, leader, &cluster.version].map(show::one_line).to_vec()
            };
            let rows: Vec<_> = self.flink_clusters.iter().map(row).collect();
            show::table(&["flink-cluster", "leader", "version"], &rows)?;
        }
        for (name, count) in self.counts.as_object().into_iter().flatten() {
            // The JSON field keeps its released name.
            show::line(format_args!("{}: {count}", name.trim_start_matches("server ")))?;
        }
        for (version, names) in &self.versions {
            let who =
                if self.versions.len() > 1 { format!(" ({})", names.join(", ")) } else { String::new() };
            show::line(show::one_line(&format!("version: {version}{who}")))?;
        }
        show::line(format_args!("security: {}", self.security.verdict()))?;
        self.warnings.iter().try_for_each(warn)
    }
}

pub(in crate::commands) fn versions(
    census: &Census,
    view: &View,
) -> Result<BTreeMap<String, Vec<String>>, Failure> {
    let replicas = census.members.iter().filter_map(|(member, status)| {
        Some((status.as_ref().ok()?.program_version.clone(), member.name.clone()))
    });
    let nodes = view.all::<NodeKey>()?.into_iter().map(|(key, node)| (node.version.clone(), key.node));
    let mut versions = BTreeMap::<_, Vec<_>>::new();
    for (version, name) in replicas.chain(nodes).filter(|(version, _)| !version.is_empty()) {
        versions.entry(version).or_default().push(name);
    }
    Ok(versions)
}

fn observed(census: &Census, serves: bool, alarms: Vec<(Alarm, String)>) -> Observed {
    Observed {
        replicas: census.replicas(serves),
        alarms,
        replaced_hosts: census.security.values().flat_map(|status| status.replaced_hosts.clone()).collect(),
        ..Observed::default()
    }
}

/// Prints the verdict, and one line for each reason.
fn print_verdict(health: &ClusterHealth) -> io::Result<()> {
    let verdict = health.verdict.as_str();
    show::toned_line("verdict: ", Tone::of_state(verdict), verdict, "")?;
    for reason in &health.reasons {
        show::line(format_args!("reason: {}", show::one_line(&reason.text)))?;
    }
    Ok(())
}

/// Explains the TLS failures of replicas that are listed as unreachable, such as an expired certificate.
fn tls_failures(census: &Census) -> impl Iterator<Item = String> {
    census.members.iter().filter_map(|(member, status)| {
        let failure = status.as_ref().err().filter(|failure| failure.is_tls())?;
        Some(format!("replica {}: {failure}", member.name))
    })
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn print_replicas(replicas: &[Value]) -> io::Result<()> {
    let fields = ["name", "address", "state", "version", "term", "applied"];
    let row = |replica: &Value| fields.iter().map(|name| text(&replica[*name])).collect();
    let columns = ["replica", "address", "state", "version", "term", "applied"];
    Table::new(&columns, replicas.iter().map(row).collect()).optional(&["term", "version"]).print()
}

fn replicas(census: &Census) -> Vec<Value> {
    census.members.iter().map(|(member, status)| replica(member, status)).collect()
}

fn replica(member: &pb::Member, status: &Result<pb::StatusResponse, Failure>) -> Value {
    let address = preferred_url(&member.client_ur_ls).map(|url| url.trim_start_matches("http://").to_owned());
    match status {
        Ok(status) => {
            let state = match status.leader {
                0 => "no leader",
                leader if leader == member.id => "leader",
                _ if status.is_learner => "learner",
                _ => "follower",
            };
            json!({
                "name": member.name, "address": address, "state": state, "version": status.program_version,
                "feature-level": status.feature_level, "term": status.raft_term,
                "applied": status.raft_applied_index,
            })
        }
        Err(failure) => json!({
            "name": member.name, "address": address, "state": "unreachable", "version": "-", "term": "-",
            "applied": "-", "error": failure.to_string(),
        }),
    }
}

/// Returns each active alarm, with the name of the replica that raised it.
async fn alarms(members: &Members) -> Result<Vec<(Alarm, String)>, Failure> {
    let raised = alarm::send(&members.store, AlarmAction::Get, &pb::AlarmMember::default()).await?;
    Ok(raised.iter().map(|alarm| named(&members.all, alarm.member_id, alarm.alarm())).collect())
}

fn named(members: &[pb::Member], id: u64, kind: pb::AlarmType) -> (Alarm, String) {
    let member = members.iter().find(|member| member.id == id);
    let kind = match kind {
        pb::AlarmType::Nospace => Alarm::NoSpace,
        pb::AlarmType::Corrupt => Alarm::Corrupt,
        pb::AlarmType::None => Alarm::Unknown,
    };
    (kind, member.map_or_else(|| format!("{id:x}"), |member| member.name.clone()))
}

async fn counts(globals: &Globals, view: &View) -> Result<Value, Failure> {
    let work = globals.client().count_work().await?;
    let nodes = view.all::<NodeKey>()?;
    let packages = view.all::<PackageKey>()?;
    Ok(json!({
        "dispatchers": nodes.iter().filter(|(_, node)| node.is_dispatcher()).count(),
        "server nodes": nodes.iter().filter(|(_, node)| node.runs_jobs()).count(),
        "packages": packages.len(),
        "packages ready": packages.iter().filter(|(_, package)| package.state == PackageState::Ready).count(),
        "runs": work.totals.runs,
        "runs in progress": work.runs_in_progress,
        "jobs": work.totals.jobs,
        "jobs alive": work.active_jobs,
    }))
}

/// Lists the nodes that submit jobs to a Flink cluster, and where each runs main().
fn flink(view: &View) -> Result<Vec<Value>, Failure> {
    let nodes = view.all::<NodeKey>()?;
    let row = |(key, node): &(NodeKey, kv_client::Stored<records::record::Node>)| {
        let main = node.flink_home.as_deref().unwrap_or("in the JobManager");
        Some(json!({ "node": key.node, "cluster": node.flink.as_ref()?, "main": main }))
    };
    Ok(nodes.iter().filter_map(row).collect())
}

/// Lists the leaders that Flink clusters have elected in the store, or none if the caller may not read them.
async fn flink_clusters(store: &RawStore) -> Vec<FlinkClusterRow> {
    let view = load_from(store, FlinkClusters::scope()).await.ok();
    view.and_then(|view| FlinkClusters::of(&view).ok()).unwrap_or_default().clusters
}

/// Reads the records, or asks a dispatcher if the caller may not.
async fn unhealthy_deployments(globals: &Globals, store: &RawStore, nodes: &View) -> Vec<DeploymentRow> {
    let has_dispatcher =
        nodes.all::<NodeKey>().is_ok_and(|all| all.iter().any(|(_, node)| node.is_dispatcher()));
    let mut rows = match load_from(store, Scope::default().and_all::<DeploymentKey>()).await {
        Ok(view) => {
            let records = view.all::<DeploymentKey>().unwrap_or_default();
            records.iter().map(|(key, record)| DeploymentRow::new(&key.name, record, None)).collect()
        }
        Err(_) if has_dispatcher => globals.client().deployments().await.unwrap_or_default().deployments,
        Err(_) => Vec::new(),
    };
    rows.retain(|row| !row.problems.is_empty());
    rows
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kv_client::{Snapshot, TypedKey as _};
    use kv_types::{KeyRange, KeyValue};

    use super::*;

    #[test]
    fn who_submits_to_flink_says_how() {
        let nodes =
            [("j1", Some("f:8081"), Some("/opt/flink")), ("j2", Some("f:8081"), None), ("j3", None, None)];
        let kvs = nodes.map(|(name, flink, home)| {
            let record =
                json!({ "v": 1, "roles": ["jobmaster"], "flink": flink, "flink_home": home, "boot": "b" });
            let key = NodeKey::new(&name.to_owned()).encode();
            Arc::new(KeyValue { key: key.into(), value: record.to_string().into(), ..KeyValue::default() })
        });
        let view = Snapshot::new(1, vec![KeyRange::prefix("/node")], kvs.to_vec()).into();
        let found: Vec<_> = flink(&view).unwrap().iter().map(|node| node["main"].clone()).collect();
        assert_eq!(found, ["/opt/flink", "in the JobManager"]);
    }
}
