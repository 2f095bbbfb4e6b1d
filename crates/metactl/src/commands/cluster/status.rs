//! Implements `metactl cluster status`: a one-page summary of the cluster's health.

use std::collections::BTreeSet;

use meta_api::pb::etcdserverpb as pb;
use meta_api::pb::etcdserverpb::alarm_request::AlarmAction;
use records::{
    Scope, View,
    frozen::refuse_if_frozen,
    keys::{FrozenKey, JobKey, NodeKey, RunKey, UnitKey},
    record::{Phase, UnitState},
};
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    super::{alarm, member::Members, quorum::Census},
    security::Summary,
};
use crate::{
    cli::Globals,
    exit::{CommandResult, Failure, OK, UNAVAILABLE},
    rest::{self, Dispatchers},
    show, view,
};

/// Prints the summary. Fails only if the cluster cannot serve reads; warnings do not change the exit code.
pub async fn run(globals: &Globals) -> CommandResult {
    let members = match Members::load(globals).await {
        Err(failure) if failure.code == UNAVAILABLE => return without_quorum(globals, failure).await,
        members => members?,
    };
    let view = view::load(globals, Scope::everything().and_all::<FrozenKey>()).await?;
    let census = Census::take(globals).await?;
    let (replicas, verdict) = (replicas(&census), census.verdict(true));
    let feature_level = replicas.iter().filter_map(|replica| replica["feature-level"].as_u64()).max();
    let mut warnings = warnings(&view)?;
    warnings.extend((!verdict.is_healthy()).then(|| verdict.to_string()));
    warnings.extend(alarms(&members).await?);
    warnings.extend(refuse_if_frozen(&view).err().map(|rejection| rejection.text));
    warnings.extend(tls_failures(&census));
    let security = Summary::collect(globals, &members.store, &census, &view).await?;
    warnings.extend(security.warnings((show::now_ms() / 1000).cast_signed()));
    let reconcilers = reconcilers(globals, &view, &mut warnings).await?;
    let (counts, flink) = (counts(&view)?, flink(&view)?);
    if globals.json() {
        show::json_line(&json!({
            "revision": view.revision(), "feature-level": feature_level, "replicas": replicas, "health": verdict.as_str(),
            "counts": counts, "reconcilers": reconcilers, "flink": flink, "warnings": warnings,
            "security": security.to_json(),
        }))?;
        return Ok(OK);
    }
    show::line(format_args!(
        "revision {}, feature level {}",
        view.revision(),
        feature_level.unwrap_or_default()
    ))?;
    print_replicas(&replicas)?;
    if !reconcilers.is_empty() {
        let columns = ["node", "reconciler", "last-run", "took", "actions", "last-error"];
        show::table(&columns, &reconcilers.iter().map(reconciler_row).collect::<Vec<_>>())?;
    }
    if !flink.is_empty() {
        let fields = ["node", "cluster", "main"];
        let row = |node: &Value| fields.iter().map(|name| text(&node[*name])).collect();
        show::table(&["node", "flink", "runs-main"], &flink.iter().map(row).collect::<Vec<_>>())?;
    }
    for (name, count) in counts.as_object().into_iter().flatten() {
        show::line(format_args!("{name}: {count}"))?;
    }
    show::line(format_args!("security: {}", security.verdict()))?;
    for warning in &warnings {
        show::line(format_args!("warning: {warning}"))?;
    }
    Ok(OK)
}

/// Prints what the replicas report on their own, and fails with the verdict.
async fn without_quorum(globals: &Globals, failure: Failure) -> CommandResult {
    let Ok(census) = Census::take(globals).await else { return Err(failure) };
    let (replicas, verdict) = (replicas(&census), census.verdict(false));
    if globals.json() {
        show::json_line(&json!({ "health": verdict.as_str(), "replicas": replicas }))?;
    } else {
        print_replicas(&replicas)?;
    }
    Err(Failure::unavailable(verdict.to_string()))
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

fn print_replicas(replicas: &[Value]) -> std::io::Result<()> {
    let fields = ["name", "address", "state", "version", "term", "applied"];
    let row = |replica: &Value| fields.iter().map(|name| text(&replica[*name])).collect();
    let columns = ["replica", "address", "state", "version", "term", "applied"];
    show::table(&columns, &replicas.iter().map(row).collect::<Vec<_>>())
}

fn replicas(census: &Census) -> Vec<Value> {
    census.members.iter().map(|(member, status)| replica(member, status)).collect()
}

fn replica(member: &pb::Member, status: &Result<pb::StatusResponse, Failure>) -> Value {
    let address = member.client_ur_ls.first().map(|url| url.trim_start_matches("http://").to_owned());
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

/// Returns a warning for each active alarm, with the replica that raised it.
async fn alarms(members: &Members) -> Result<Vec<String>, Failure> {
    let raised = alarm::send(&members.store, AlarmAction::Get, &pb::AlarmMember::default()).await?;
    let warning = |alarm: &pb::AlarmMember| {
        let member = members.all.iter().find(|member| member.id == alarm.member_id);
        let name = member.map_or_else(|| format!("{:x}", alarm.member_id), |member| member.name.clone());
        format!("alarm {} of {name}: {}", alarm.alarm().as_str_name(), meaning(alarm.alarm()))
    };
    Ok(raised.iter().map(warning).collect())
}

/// Describes an alarm's effect and its remedy.
fn meaning(alarm: pb::AlarmType) -> &'static str {
    match alarm {
        pb::AlarmType::Nospace => {
            "puts are rejected: free space on its disk, or delete keys if the quota is reached"
        }
        pb::AlarmType::Corrupt => {
            "writes are rejected because the replicas' states differ and no majority agrees: see metactl alarm --help"
        }
        pb::AlarmType::None => "unknown alarm type: upgrade metactl",
    }
}

/// Returns the status of every reconciler, which one dispatcher collects from all processes. A process that cannot be
/// reached adds a warning, so that the rest of the summary is still printed.
async fn reconcilers(
    globals: &Globals,
    view: &View,
    warnings: &mut Vec<String>,
) -> Result<Vec<Value>, Failure> {
    if !view.all::<NodeKey>()?.iter().any(|(_, node)| node.is_dispatcher()) {
        return Ok(Vec::new());
    }
    let request = async {
        let dispatchers = Dispatchers::find(globals).await?;
        rest::json(dispatchers.simple(Method::GET, "/reconcilers", globals.command_timeout).await?).await
    };
    let response = match request.await {
        Ok(response) => response,
        Err(failure) => {
            warnings.push(format!("failed to get the reconciler status: {failure}"));
            return Ok(Vec::new());
        }
    };
    for process in response["unreachable"].as_array().into_iter().flatten() {
        let text = |name: &str| process[name].as_str().unwrap_or_default().to_owned();
        warnings.push(format!(
            "{} {}: failed to get its reconciler status: {}",
            text("role"),
            text("node"),
            text("error")
        ));
    }
    let rows = response["reconcilers"].as_array().cloned().unwrap_or_default();
    let skipped = rows.iter().filter_map(|row| row["left-aside"].as_object()).flatten();
    // Every dispatcher reports the same skipped records, so they are deduplicated.
    let skipped: BTreeSet<(&String, &str)> =
        skipped.map(|(record, reason)| (record, reason.as_str().unwrap_or_default())).collect();
    warnings.extend(skipped.into_iter().map(|(record, reason)| format!("{record} is skipped: {reason}")));
    Ok(rows)
}

/// Formats one row. The action counts are totals since the process started; the duration is that of the last pass.
fn reconciler_row(result: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let last_run = result["last-run"].as_u64();
    let actions = result["did"].as_object().into_iter().flatten();
    let error = &result["last-error"];
    vec![
        text(&result["node"]),
        text(&result["name"]),
        last_run.map(show::time).unwrap_or_default(),
        last_run.map(|_| format!("{}ms", result["took-ms"])).unwrap_or_default(),
        actions.map(|(kind, count)| format!("{kind}={count}")).collect::<Vec<_>>().join(","),
        error["at"]
            .as_u64()
            .map(|at| format!("{} {}", show::time(at), text(&error["text"])))
            .unwrap_or_default(),
    ]
}

fn counts(view: &View) -> Result<Value, Failure> {
    let nodes = view.all::<NodeKey>()?;
    let units = view.all::<UnitKey>()?;
    let runs = view.all::<RunKey>()?;
    let jobs = view.all::<JobKey>()?;
    Ok(json!({
        "dispatchers": nodes.iter().filter(|(_, node)| node.is_dispatcher()).count(),
        "server nodes": nodes.iter().filter(|(_, node)| node.is_server()).count(),
        "packages": units.len(),
        "packages ready": units.iter().filter(|(_, unit)| unit.state == UnitState::Ready).count(),
        "runs": runs.len(),
        "runs in progress": runs.iter().filter(|(_, run)| run.phase != Phase::Completed).count(),
        "jobs": jobs.len(),
        "jobs alive": jobs.iter().filter(|(_, job)| !job.state.is_terminal()).count(),
    }))
}

/// Lists the nodes that submit jobs to a Flink cluster, and where each runs main().
fn flink(view: &View) -> Result<Vec<Value>, Failure> {
    let nodes = view.all::<NodeKey>()?;
    let row = |(key, node): &(NodeKey, meta_client::Stored<records::record::Node>)| {
        let main = node.flink_home.as_deref().unwrap_or("in the JobManager");
        Some(json!({ "node": key.node, "cluster": node.flink.as_ref()?, "main": main }))
    };
    Ok(nodes.iter().filter_map(row).collect())
}

/// Warns about inconsistent dispatcher modes and about a cluster without a server node.
fn warnings(view: &View) -> Result<Vec<String>, Failure> {
    let nodes = view.all::<NodeKey>()?;
    let mut warnings = Vec::new();
    let dispatchers: Vec<_> = nodes.iter().filter(|(_, node)| node.is_dispatcher()).collect();
    if let Some((_, first)) = dispatchers.first()
        && dispatchers.iter().any(|(_, node)| node.single_enable != first.single_enable)
    {
        let describe = |(key, node): &&(NodeKey, _)| {
            let node: &meta_client::Stored<records::record::Node> = node;
            format!("{}={}", key.node, node.single_enable.unwrap_or_default())
        };
        let values: Vec<_> = dispatchers.iter().map(describe).collect();
        warnings.push(format!(
            "jobmanager.jobmaster.single.enable differs among dispatchers ({}): set the same value on all",
            values.join(", ")
        ));
    }
    if !nodes.is_empty() && !nodes.iter().any(|(_, node)| node.is_server()) {
        warnings.push("no server node is alive: start a jobmaster or set single.enable=false".to_owned());
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meta_client::{Snapshot, TypedKey as _};
    use meta_types::{KeyRange, KeyValue};

    use super::*;

    /// Nodes as they are in the store: name, roles, `single.enable`.
    fn view(nodes: &[(&str, &str, Option<bool>)]) -> View {
        let kvs = nodes.iter().map(|(name, role, single)| {
            let record = json!({ "v": 1, "roles": [role], "single_enable": single, "boot": "b" });
            let key = NodeKey::new(&(*name).to_owned()).encode();
            Arc::new(KeyValue { key: key.into(), value: record.to_string().into(), ..KeyValue::default() })
        });
        Snapshot::new(1, vec![KeyRange::prefix("/node")], kvs.collect::<Vec<_>>()).into()
    }

    #[test]
    fn an_alarm_says_what_to_do() {
        assert!(meaning(pb::AlarmType::Nospace).contains("free space on its disk, or delete keys"));
        assert!(meaning(pb::AlarmType::Corrupt).ends_with("see metactl alarm --help"));
    }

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

    #[test]
    fn differing_modes_of_dispatchers_are_a_warning() {
        let found = |nodes: &[_]| warnings(&view(nodes)).unwrap();
        let differ =
            [("d1", "dispatcher", Some(true)), ("d2", "dispatcher", Some(false)), ("j1", "jobmaster", None)];
        let said_of_two = found(&differ);
        assert_eq!(said_of_two.len(), 1, "{said_of_two:?}");
        assert!(said_of_two[0].contains("differs among dispatchers (d1=true, d2=false)"), "{said_of_two:?}");
        assert!(found(&[differ[0], differ[2]]).is_empty());
        assert!(found(&[differ[0]])[0].contains("no server node is alive"));
        assert!(found(&[]).is_empty());
    }
}
