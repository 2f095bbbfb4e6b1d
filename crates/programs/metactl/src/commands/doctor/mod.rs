//! Implements `metactl doctor`: checks the record invariants and the package copies of a live cluster.

mod access;
mod hosts;
mod layout;
mod paged;
mod production;
mod reads;

use std::{path::PathBuf, time::Duration};

use clap::Args;
use ctl_client::{
    cli::Globals,
    client::{RawStore, load_from, packages::Copies, quorum::Census},
    exit::{CommandResult, FAILED, Failure, OK},
    show,
};
use installer::site::loaded;
use kv_client::TypedKey as _;
use kv_types::{KeyRange, RangeRequest};
use records::health::EVICTIONS;
use records::keys::FlinkApplicationKey;
use records::{
    PackageId, Scope, View, Violation,
    deployments::Status,
    health::{Observed, Replica, odd_hosts, overloaded},
    invariants,
    keys::{DeploymentKey, JobKey, NodeKey, PackageKey, ScheduleKey, SecretKey},
    kinds,
    nodes::{failing::FailingReconcilers, live, live_nodes},
    packages::{PackageHolder, held_by},
};
use rest_types::{FlinkClusters, SecretRow, Secrets};
use serde_json::json;

use super::jobs::report::unhealthy_deployment;

/// Timeout of a request for a node's disk. The exit code depends on it, so it outlasts the dispatcher's wait for the node.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

const EXAMPLES: &str = "Examples:
  metactl doctor
  metactl doctor --production --backups s3://backups/metastore

Exits 1 if there is a violation: records that contradict each other or cannot be read, or a package that is LOST.
A package that lacks only some copies, or whose nodes are down, is a warning. So are a wrong clock, a node that
cannot start Java or Flink, an old plugin, a cluster-wide setting that differs, a reconciler that keeps failing,
unrepaired damage on a replica's disk, a process that has not loaded the current certificates or revocations,
a secret whose key a dispatcher lacks, a deployment that is unhealthy or cannot grow, a node that cannot reach a
dispatcher, a Flink cluster that has jobs and no leader, a team that is missing, a private team that is exposed, a role
or rule that matches no one or too many, and a person who cannot sign in.

The last lines say which failures of hosts the jobs would survive now. They do not change the exit code.

Without endpoints, the command reads through a dispatcher, which requires the role admin.";

/// Check that all records are consistent, and that every package has an intact copy.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Doctor {
    /// Check the list for going to production instead of the records. Exits 1 if an item fails.
    #[arg(long)]
    production: bool,
    /// The directory or S3 URL that must have a backup of the last 26 hours.
    #[arg(long, value_name = "LOCATION", requires = "production")]
    backups: Option<PathBuf>,
}

impl Doctor {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let store = &globals.client().raw_store().await?;
        if self.production {
            return Box::pin(production::run(globals, store, self.backups.as_deref())).await;
        }
        let (mut violations, view) = Box::pin(paged::check(store)).await?;
        let (unreadable, unchecked) = check_details(store).await?;
        violations.extend(unreadable);
        let (lost, mut warnings) = match globals.client().freeze_advice().await {
            Some(advice) => (Vec::new(), vec![format!("the packages were not checked, because {advice}")]),
            None => check_packages(globals, store, &view).await?,
        };
        warnings.extend(unchecked);
        let full = live_nodes(&view)?.into_iter().filter_map(|(of, node)| {
            Some(format!(
                "node {} cannot store packages or output: {}",
                of.node,
                node.disk_problem.as_deref()?
            ))
        });
        warnings.extend(full);
        warnings.extend(or_unchecked("clocks", check_clocks(globals).await));
        warnings.extend(check_reconcilers(globals, &view).await);
        warnings.extend(check_deployments(&view)?);
        warnings.extend(check_schedules(&view)?);
        warnings.extend(or_unchecked("Flink clusters", check_flink_clusters(store).await));
        warnings.extend(or_unchecked("witnesses", check_witnesses(globals, &view).await));
        warnings.extend(or_unchecked("teams", access::check_teams(store, &view).await));
        warnings.extend(or_unchecked("rights", access::check_rights(store).await));
        let has_secrets = has_secrets(store).await.unwrap_or_else(|failure| {
            warnings.extend(or_unchecked("secrets", Err(failure)));
            false
        });
        if has_secrets {
            warnings.extend(check_secrets(globals).await);
        }
        let mut survival = None;
        let census = Census::take(globals).await;
        warnings.extend(check_hosts(census.as_ref().ok(), &view)?);
        if let Ok(census) = census.map_err(|failure| warnings.extend(or_unchecked("replicas", Err(failure))))
        {
            survival = layout::survival(&census, &view)?;
            warnings.extend(census.replicas(true).iter().filter_map(Replica::describe_damage));
            warnings.extend(check_tls_files(&census, &view)?);
            if has_secrets && census.security.values().any(|status| status.secured && !status.node_identity) {
                let text = "any node's certificate can obtain the secrets of other nodes' jobs";
                warnings.push(format!("{text}: set security.node-identity on every process"));
            }
        }
        violations.extend(lost);
        if globals.json() {
            let list: Vec<_> = violations
                .iter()
                .map(|it| json!({ "invariant": it.invariant, "key": it.key, "text": it.text }))
                .collect();
            show::json_line(
                &json!({ "revision": view.revision(), "violations": list, "warnings": warnings, "layout": survival }),
            )?;
        } else {
            show::line(format_args!("revision {}: {} violations", view.revision(), violations.len()))?;
            for violation in &violations {
                show::line(violation)?;
            }
            for warning in &warnings {
                show::line(format_args!("warning: {warning}"))?;
            }
            survival.iter().flat_map(|it| it.lines()).try_for_each(show::line)?;
        }
        Ok(if violations.is_empty() { OK } else { FAILED })
    }
}

/// Returns the unreadable records of the kinds that no other invariant needs, and a warning for each kind that the
/// caller may not read. Such a store user still gets the other checks.
async fn check_details(store: &RawStore) -> Result<(Vec<Violation>, Vec<String>), Failure> {
    let (mut violations, mut warnings) = (Vec::new(), Vec::new());
    for prefix in kinds::prefixes(|kind| kind.class == kinds::Class::Detail) {
        match invariants::unreadable_under(store, prefix).await {
            Ok(found) => violations.extend(found),
            Err(failure) if failure.is_about_access() => {
                warnings.push(format!("the records under {prefix} were not checked: {failure}"));
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok((violations, warnings))
}

/// Returns a warning for each wrong clock, including this machine's.
async fn check_clocks(globals: &Globals) -> Result<Vec<String>, Failure> {
    let clocks = globals.client().clocks().await?;
    let wrong = records::health::of_clocks(&clocks.agreement);
    Ok(wrong.iter().map(|reason| show::one_line(&reason.text)).chain(clocks.own_warning()).collect())
}

/// Returns a warning for each host that is overloaded, reports a fault, or has another value of a cluster-wide setting.
fn check_hosts(census: Option<&Census>, view: &View) -> Result<Vec<String>, Failure> {
    let replicas = census.map(|census| census.replicas(true)).unwrap_or_default();
    let observed = Observed { replicas, ..Observed::default() };
    let reasons = [overloaded(&observed, Some(view))?, odd_hosts(&observed, view)?].concat();
    Ok(reasons.iter().map(|reason| show::one_line(&reason.text)).collect())
}

/// Returns a warning for each reconciler that keeps failing.
async fn check_reconcilers(globals: &Globals, view: &View) -> Vec<String> {
    let failing = FailingReconcilers::of(view);
    if failing.iter().next().is_none() {
        return Vec::new();
    }
    let errors = globals.client().reconcilers().await.map(|all| all.last_errors()).unwrap_or_default();
    let warnings = failing.iter().map(|failing| {
        let error = errors.get(&(failing.node.clone(), failing.name.clone()));
        show::one_line(&failing.describe(Some(error.map_or("its log has the error", String::as_str))))
    });
    warnings.collect()
}

/// Returns warnings if nodes cannot reach a dispatcher, whose promise they need during an outage of the store, and if a
/// job of a lost node cannot be evicted.
async fn check_witnesses(globals: &Globals, view: &View) -> Result<Vec<String>, Failure> {
    if live(view)?.iter().all(|(_, node)| node.witness_id.is_none()) {
        return Ok(Vec::new());
    }
    let all = globals.client().reconcilers().await?;
    let errors = all.witness_errors();
    let others = if errors.len() > 1 { format!(" and {} more", errors.len() - 1) } else { String::new() };
    let unprotected = errors.first_key_value().map(|(node, error)| {
        format!(
            "an outage of the store would stop the jobs of node {node}{others}: {}",
            show::one_line(error)
        )
    });
    let evictions = all.reconcilers.iter().filter(|row| row.result.name == EVICTIONS);
    let stranded =
        evictions.map(|row| &row.result.left_aside).find(|jobs| !jobs.is_empty()).into_iter().flatten();
    let stranded = stranded.map(|(key, reason)| format!("{key}: {}", show::one_line(reason)));
    Ok(unprotected.into_iter().chain(stranded).collect())
}

/// Returns the packages that are lost, and warnings about those that lack copies or whose removal cannot end.
async fn check_packages(
    globals: &Globals,
    store: &RawStore,
    view: &View,
) -> Result<(Vec<Violation>, Vec<String>), Failure> {
    let has_nodes = !live_nodes(view)?.is_empty();
    let (mut lost, mut warnings) = (Vec::new(), Vec::new());
    for (package, Copies { status, intact, offline, problems }) in
        globals.client().copies(view, DISK_TIMEOUT).await?
    {
        if status == "LOST" && is_unused(store, &package).await? {
            continue;
        }
        let details: String = problems.iter().map(|problem| format!("; {problem}")).collect();
        if status == "LOST" && offline == 0 && has_nodes {
            let text = format!(
                "no node has an intact copy of {package}: restore it with metactl icp create or import{details}"
            );
            lost.push(Violation { invariant: "LOST", key: PackageKey { package }.encode(), text });
        } else if matches!(status, "LOST" | "DEGRADED") || (status == "READY" && !problems.is_empty()) {
            warnings.push(format!("package {package} is {status} with {intact} intact copies{details}"));
        } else if status == "REMOVING" {
            let holders =
                held_by(&load_from(store, Scope::default().and_references(&package)).await?, &package)?;
            if !holders.is_empty() {
                warnings.push(format!(
                    "package {package} is REMOVING, but held by {}: to keep it, repeat metactl icp create with the same files",
                    PackageHolder::list(&holders)
                ));
            }
        }
    }
    Ok((lost, warnings))
}

/// True for a package that only waits for its removal, such as the JAR of an ended run. A backup omits its files.
async fn is_unused(store: &RawStore, package: &PackageId) -> Result<bool, Failure> {
    let view = load_from(store, Scope::version(package)).await?;
    match view.readable(&PackageKey::new(package))? {
        Some(found) => Ok(!backup::is_needed(&view, package, &found)?),
        None => Ok(true),
    }
}

/// Returns warnings about processes that lack the current certificates or revocations.
fn check_tls_files(census: &Census, view: &View) -> Result<Vec<String>, Failure> {
    let replicas =
        census.members.iter().map(|(member, _)| (member.name.clone(), census.security.get(&member.id)));
    let mut statuses: Vec<_> = replicas.filter_map(|(name, status)| Some((name, status?.clone()))).collect();
    statuses.extend(view.all::<NodeKey>()?.into_iter().map(|(key, node)| (key.node, node.security.clone())));
    Ok(loaded::warnings(&statuses).iter().map(|warning| show::one_line(warning)).collect())
}

/// Returns a warning for each problem of a deployment, and for each deployment that cannot start or has failed.
fn check_deployments(view: &View) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for (DeploymentKey { name }, record) in view.all::<DeploymentKey>()? {
        // The advice for a blocked deployment may be longer than the cause of a problem.
        if record.problems().is_empty() || record.status() == Status::Blocked {
            let job = record.job().and_then(|job| view.readable(&JobKey::new(job)).ok()?);
            let reason = record.problem(&name, job.as_deref());
            warnings.extend(
                reason.map(|reason| format!("deployment {name} is {}: {reason}", record.status().as_str())),
            );
        } else {
            warnings.extend(record.problems().iter().map(|problem| unhealthy_deployment(&name, problem)));
        }
        let limit = record.scaling().advice.as_ref().filter(|advice| advice.is_limit);
        warnings.extend(limit.map(|limit| format!("deployment {name} cannot grow: {}", limit.text)));
    }
    Ok(warnings.iter().map(|warning| show::one_line(warning)).collect())
}

/// Returns a warning for each schedule that fails, is blocked or has missed a due time.
fn check_schedules(view: &View) -> Result<Vec<String>, Failure> {
    let warnings = view.all::<ScheduleKey>()?.into_iter().filter_map(|(ScheduleKey { name }, record)| {
        Some(format!("schedule {name}: {}", show::one_line(&record.problem(&name, show::now_ms())?)))
    });
    Ok(warnings.collect())
}

/// Returns a warning for each Flink cluster that has high availability data and no leader.
async fn check_flink_clusters(store: &RawStore) -> Result<Vec<String>, Failure> {
    let view = load_from(store, FlinkClusters::scope().and_all::<FlinkApplicationKey>()).await?;
    let (leaders, applications) = (FlinkClusters::of(&view)?.clusters, view.keys::<FlinkApplicationKey>()?);
    let (mut rest, mut warnings) = (KeyRange::prefix(kinds::FLINK_HA), Vec::new());
    loop {
        let request =
            RangeRequest { range: rest.clone(), limit: 1, keys_only: true, ..RangeRequest::default() };
        let page = store.range(request).await?;
        let Some(first) = page.kvs.first() else { return Ok(warnings) };
        let below = &first.key[kinds::FLINK_HA.len()..];
        let Some(slash) = below.iter().position(|byte| *byte == b'/') else {
            rest.key = [&first.key[..], b"\0"].concat().into();
            continue;
        };
        // `0` is the byte after the slash.
        rest.key = [kinds::FLINK_HA.as_bytes(), &below[..slash], b"0"].concat().into();
        let id = show::one_line(&String::from_utf8_lossy(&below[..slash]));
        // The nodes replace the JobManager of an application.
        if leaders.iter().all(|cluster| cluster.id != id)
            && applications.iter().all(|key| key.job.as_str() != id)
        {
            warnings.push(format!(
                "Flink cluster {id} has jobs to recover, and no leader: start a JobManager, or abandon the jobs with \
                 metactl del --prefix {}{id}/",
                kinds::FLINK_HA
            ));
        }
    }
}

/// Returns the warnings of a check, or else one that says that it has not run.
fn or_unchecked(what: &str, checked: Result<Vec<String>, Failure>) -> Vec<String> {
    checked.unwrap_or_else(|failure| vec![format!("the {what} were not checked: {failure}")])
}

async fn has_secrets(store: &RawStore) -> Result<bool, Failure> {
    let request = RangeRequest { count_only: true, ..RangeRequest::prefix(SecretKey::PREFIX) };
    Ok(store.range(request).await?.count > 0)
}

/// Returns a warning for each dispatcher that lacks the key of a secret.
async fn check_secrets(globals: &Globals) -> Vec<String> {
    let lists = match globals.client().secrets_by_dispatcher().await {
        Ok(lists) => lists,
        Err(failure) => return vec![format!("the keys of the secrets were not checked: {failure}")],
    };
    let check = |(url, list): (String, Result<Secrets, Failure>)| {
        let Secrets { secrets, key_ids, .. } = match list {
            Ok(list) => list,
            Err(failure) => return Some(format!("the keys of dispatcher {url} were not checked: {failure}")),
        };
        let mut locked = secrets.iter().filter(|secret| !key_ids.contains(&secret.key_id));
        let SecretRow { name, key_id, .. } = locked.next()?;
        Some(format!(
            "dispatcher {url} cannot decrypt {} secret(s), such as {name}: add key {key_id} to its secrets.key-file",
            locked.count() + 1
        ))
    };
    lists.into_iter().filter_map(check).collect()
}
