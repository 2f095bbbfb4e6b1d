//! Checks that etcd's monitoring mixin (its alert rules and dashboards) works on three Metastore members. Every query
//! must have data. A nearly full quota, a killed member and a lost quorum must each fire exactly the expected alerts.
//!
//! The mixin comes from etcd's Go module and keeps its default configuration. This check removes only the rules' `for` delays.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::files::{self, items};
use super::prometheus::Prometheus;
use super::{has_data, remove, wait_until};
use crate::conformance::{Outcome, output_dir};
use crate::servers::Servers;
use crate::shipped::prebuilt_or_debug;
use crate::tools::{self, on_path};

/// The Prometheus job that scrapes all members.
const ALL_JOB: &str = "etcd";
/// The Prometheus job that omits the member that is killed first. It can detect that failure only from peer metrics.
const SURVIVORS_JOB: &str = "etcd-survivors";
/// These alerts are ignored, because they fire on an overloaded machine.
const LOAD_DEPENDENT_ALERTS: [&str; 5] = [
    "etcdGRPCRequestsSlow",
    "etcdHighCommitDurations",
    "etcdHighFsyncDurations",
    "etcdHighNumberOfLeaderChanges",
    "etcdMemberCommunicationSlow",
];

const QUOTA_MIB: usize = 112;
/// The number of 1 MiB values. The fragmentation alert ignores a store below 100 MiB.
const KEY_COUNT: usize = 101;

/// The dashboard for Grafana 10 is built with Grafonnet. This stands in for the two functions that its queries use.
const GRAFONNET_STUB: (&str, &str) = (
    "github.com/grafana/grafonnet/gen/grafonnet-v10.0.0",
    "{ query: { prometheus: { new(source, expr): { expr: expr }, withLegendFormat(format): {} } } }",
);
const RENDER_SCRIPT: &str = "
    local mixin = import 'mixin.libsonnet';
    {
        rules: mixin.prometheusAlerts,
        dashboards: [
            (import 'dashboards/targets.libsonnet')({ datasource: { name: '' } }, mixin._config),
            (mixin + { _config+:: { grafana7x: true } }).grafanaDashboards,
        ],
    }";

/// Needs Go, `jsonnet` and `prometheus`. After a failure, the logs and data stay in `target/conformance/mixin`.
pub(crate) fn run() -> anyhow::Result<Outcome> {
    if let Some(missing) = ["go", "jsonnet", "prometheus"].into_iter().find(|program| !on_path(program)) {
        return Ok(Outcome::Skipped(format!("no {missing}")));
    }
    let dir = output_dir().join("mixin");
    remove(&dir)?;
    fs::create_dir_all(&dir)?;
    let source = match download(&dir) {
        Ok(source) => source,
        Err(error) => return Ok(Outcome::Skipped(format!("etcd's Go module: {error:#}"))),
    };
    check(&render(&source, &dir)?, &prebuilt_or_debug()?, &dir)?;
    remove(&dir)?;
    Ok(Outcome::Passed)
}

/// Returns the mixin's directory in Go's module cache.
fn download(dir: &Path) -> anyhow::Result<PathBuf> {
    let module = format!("go.etcd.io/etcd/v3@v{}", tools::ETCD);
    let info = tools::output(tools::program("go", &["mod", "download", "-json", &module]).current_dir(dir))?;
    let info: Value = serde_json::from_str(&info)?;
    Ok(Path::new(info["Dir"].as_str().context("go reported no directory")?).join("contrib/mixin"))
}

fn render(source: &Path, dir: &Path) -> anyhow::Result<Value> {
    let (library, text) = GRAFONNET_STUB;
    fs::create_dir_all(dir.join(library))?;
    fs::write(dir.join(library).join("main.libsonnet"), text)?;
    let mut jsonnet = tools::program("jsonnet", &["-e", RENDER_SCRIPT]);
    Ok(serde_json::from_str(&tools::output(jsonnet.arg("-J").arg(source).arg("-J").arg(dir))?)?)
}

/// Returns the values of all fields named `expr`, at any depth.
fn expressions(json: &Value) -> Vec<&str> {
    match json {
        Value::Object(fields) => {
            let own = fields.get("expr").and_then(Value::as_str);
            fields.values().flat_map(expressions).chain(own).collect()
        }
        _ => items(json).flat_map(expressions).collect(),
    }
}

fn check(mixin: &Value, binaries: &Path, dir: &Path) -> anyhow::Result<()> {
    let member = || {
        let mut command = Command::new(binaries.join("metastored"));
        command.args(["etcd", "--quota-backend-bytes", &(QUOTA_MIB << 20).to_string()]);
        command
    };
    let mut servers = Servers::start(3, member, &dir.join("cluster"))?;
    let client = Client { binaries, endpoint: servers.addresses[0].clone(), value: dir.join("value") };
    fs::write(&client.value, vec![b'v'; 1 << 20])?;
    // Fills the store before the first scrape. In a short series, any growth would make the mixin predict a full quota.
    tools::step("fill 90% of the quota", || client.put(0..KEY_COUNT))?;
    let prometheus = start_prometheus(mixin, &servers.addresses, dir)?;
    // There are five targets: three in `ALL_JOB` and two in `SURVIVORS_JOB`.
    wait_until("all members are scraped", || has_data(&prometheus, "count(up == 1) == 5"))?;

    let streams = client.open_streams()?;
    wait_until("a watch and a keep-alive are open", || {
        has_data(
            &prometheus,
            r#"count(grpc_server_started_total{job="etcd",grpc_type="bidi_stream"} > 0) == 2"#,
        )
    })?;
    drop(streams);
    // Overwrites every key, and four of them twice, so that the old versions are larger than the live values.
    tools::step("write more history than live data", || client.put((0..KEY_COUNT).chain(0..4)))?;
    wait_until("the history is scraped", || {
        has_data(&prometheus, "count(metastore_history_bytes > metastore_live_bytes) == 5")
    })?;
    wait_until("every selector matches and every panel has data", || check_queries(mixin, &prometheus))?;
    wait_until("a healthy cluster fires nothing", || check_alerts(&prometheus, &[]))?;
    report_latencies(&prometheus)?;

    client.put(KEY_COUNT..QUOTA_MIB - 4)?; // 108 of 112 MiB, or 96% of the quota.
    let mut expected =
        vec![("etcdDatabaseQuotaLowSpace", ALL_JOB), ("etcdDatabaseQuotaLowSpace", SURVIVORS_JOB)];
    expected
        .extend([("etcdExcessiveDatabaseGrowth", ALL_JOB), ("etcdExcessiveDatabaseGrowth", SURVIVORS_JOB)]);
    wait_until("96% of the quota fires", || check_alerts(&prometheus, &expected))?;

    servers.kill(2)?;
    expected.extend([("etcdMembersDown", ALL_JOB), ("etcdMembersDown", SURVIVORS_JOB)]);
    wait_until("a killed member fires", || check_alerts(&prometheus, &expected))?;

    servers.kill(1)?;
    for name in ["etcdInsufficientMembers", "etcdNoLeader"] {
        expected.extend([(name, ALL_JOB), (name, SURVIVORS_JOB)]);
    }
    wait_until("a lost quorum fires", || check_alerts(&prometheus, &expected))
}

fn start_prometheus(mixin: &Value, members: &[String], dir: &Path) -> anyhow::Result<Prometheus> {
    let groups = items(&mixin["rules"]["groups"]).map(|group| {
        let mut rules: Vec<_> = items(&group["rules"]).cloned().collect();
        for rule in &mut rules {
            rule["for"] = "0s".into();
        }
        json!({ "name": group["name"], "rules": rules })
    });
    let rules = json!({ "groups": groups.collect::<Vec<_>>() });
    let all = json!({ "job_name": ALL_JOB, "static_configs": [{ "targets": members }] });
    // `etcdMembersDown` has the form `up ... or peer_failures ...`. PromQL's `or` drops a series on its right that has the
    // same labels as one on its left. This job adds a label to the scraped series, so that the peer failures remain.
    let survivors = json!({
        "job_name": SURVIVORS_JOB,
        "static_configs": [{ "targets": &members[..2] }],
        "metric_relabel_configs": [{ "target_label": "endpoint", "replacement": "client" }],
    });
    Prometheus::start_with(dir, &format!("- {all}\n- {survivors}\n"), &rules.to_string())
}

fn check_queries(mixin: &Value, prometheus: &Prometheus) -> anyhow::Result<()> {
    let rules = expressions(&mixin["rules"]);
    ensure!(!rules.is_empty() && rules.len() == prometheus.rules()?.len(), "not all rules are loaded");
    // `selectors` also returns bare label names, such as `grpc_type`. Every real selector of the mixin has braces.
    for selector in rules.into_iter().flat_map(files::selectors).filter(|selector| selector.contains('{')) {
        has_data(prometheus, selector)?;
    }
    for dashboard in items(&mixin["dashboards"]) {
        let queries = expressions(dashboard);
        ensure!(!queries.is_empty(), "a dashboard has no queries");
        for query in queries {
            let query = query.replace("$cluster", ALL_JOB).replace("$__rate_interval", "30m");
            // The comparison drops NaN, which is the quantile of a histogram without samples.
            has_data(prometheus, &format!("({query}) >= 0"))?;
        }
    }
    Ok(())
}

/// Fails unless exactly the `expected` pairs of alert and job fire.
fn check_alerts(prometheus: &Prometheus, expected: &[(&str, &str)]) -> anyhow::Result<()> {
    let (rules, mut firing) = (prometheus.rules()?, BTreeSet::new());
    for rule in &rules {
        ensure!(rule["health"] == "ok", "a rule was not evaluated: {rule}");
        let name = rule["name"].as_str().unwrap_or_default();
        if !LOAD_DEPENDENT_ALERTS.contains(&name) {
            let jobs = items(&rule["alerts"]).filter_map(|alert| alert["labels"]["job"].as_str());
            firing.extend(jobs.map(|job| (name, job)));
        }
    }
    let expected: BTreeSet<_> = expected.iter().copied().collect();
    ensure!(firing == expected, "{firing:?} fire instead of {expected:?}");
    Ok(())
}

/// Prints the latencies that the alerts [`LOAD_DEPENDENT_ALERTS`] are based on.
fn report_latencies(prometheus: &Prometheus) -> anyhow::Result<()> {
    for name in ["disk_wal_fsync_duration", "disk_backend_commit_duration", "network_peer_round_trip_time"] {
        let query = format!("max(histogram_quantile(0.99, rate(etcd_{name}_seconds_bucket[30m])))");
        for series in prometheus.query(&query)? {
            eprintln!("highest p99 of etcd_{name}_seconds: {}", series["value"][1]);
        }
    }
    Ok(())
}

/// Runs metactl against the member that is never killed.
struct Client<'a> {
    binaries: &'a Path,
    endpoint: String,
    value: PathBuf, // A file of 1 MiB, which is the value of every key.
}

struct OpenStream(Child); // A metactl process that holds a stream open.

impl Drop for OpenStream {
    fn drop(&mut self) {
        // Both fail only if it has ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Client<'_> {
    fn metactl(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.binaries.join("metactl"));
        command.args(["--context", "", "--endpoints", &self.endpoint, "--command-timeout", "30s"]);
        command.args(["--output", "table"]).args(arguments);
        command
    }

    fn put(&self, mut keys: impl Iterator<Item = usize>) -> anyhow::Result<()> {
        keys.try_for_each(|key| {
            tools::output(self.metactl(&["put", &key.to_string()]).stdin(File::open(&self.value)?)).map(drop)
        })
    }

    fn open_streams(&self) -> anyhow::Result<[OpenStream; 2]> {
        let granted = tools::output(&mut self.metactl(&["lease", "grant", "3600"]))?;
        let lease = granted.split(' ').nth(1).context("metactl printed no lease id")?;
        let open = |arguments: &[&str]| self.metactl(arguments).stdout(Stdio::null()).spawn().map(OpenStream);
        Ok([open(&["watch", "key"])?, open(&["lease", "keep-alive", lease])?])
    }
}
