//! Checks the alert rules and dashboards in `deploy/monitoring`: with promtool, and with a Prometheus that discovers and
//! scrapes two real clusters. Every query must have data, and each fault must fire exactly the expected alerts.
//!
//! The *secured* cluster (TLS, `prometheus-secured.yml`) gets one fault after another. The *plain* cluster (no TLS,
//! `prometheus.yml`) stays healthy, so an alert about it reveals a rule that mixes clusters. Every job fails at once.

mod cluster;
mod files;
pub(crate) mod mixin;
mod named;
mod prometheus;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use self::cluster::Cluster;
use self::files::items;
use self::prometheus::Prometheus;
use super::{Outcome, on_path, output_dir, remove};
use crate::{shipped::prebuilt_or_debug, tools};

/// The value of `metastore_cluster` in `prometheus-secured.yml`.
const SECURED_CLUSTER: &str = "production";
/// The role and the name of each process of the secured cluster, sorted.
const PROCESSES: [(&str, &str); 6] = [
    ("dispatcher", "dispatcher-1"),
    ("dispatcher", "dispatcher-2"),
    ("node", "jobmaster-1"),
    ("replica", "replica-1"),
    ("replica", "replica-2"),
    ("replica", "replica-3"),
];
/// These alerts are ignored, because the test machine may be overloaded or short of disk space.
const LOAD_DEPENDENT_ALERTS: [&str; 3] = ["SlowDisk", "DiskAlmostFull", "FrequentLeaderChanges"];
/// This alert may fire after any fault: a killed replica can fail a reconciler (a control loop of the dispatcher).
const SIDE_EFFECT_ALERT: &str = "ReconcilerFailing";
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Needs `prometheus` and `promtool`. After a failure, the logs and data stay in `target/conformance/monitoring`.
pub(crate) fn run() -> anyhow::Result<Outcome> {
    files::check_runbooks()?;
    if let Some(missing) = ["prometheus", "promtool"].into_iter().find(|program| !on_path(program)) {
        return Ok(Outcome::Skipped(format!("no {missing}")));
    }
    let binaries = prebuilt_or_debug()?;
    let dir = output_dir().join("monitoring");
    remove(&dir)?;
    std::thread::scope(|scope| {
        let offline = scope.spawn(check_offline);
        let live = check_live(&binaries, &dir);
        offline.join().expect("promtool's thread panicked").and(live)
    })?;
    remove(&dir)?;
    Ok(Outcome::Passed)
}

fn check_offline() -> anyhow::Result<()> {
    for arguments in [
        "check rules --lint=all --lint-fatal alerts.yml",
        "check config --syntax-only prometheus.yml prometheus-secured.yml",
        "test rules alerts.test.yml",
    ] {
        let arguments: Vec<_> = arguments.split(' ').collect();
        tools::run(tools::program("promtool", &arguments).current_dir(files::directory()))?;
    }
    Ok(())
}

fn check_live(binaries: &Path, dir: &Path) -> anyhow::Result<()> {
    let plain = Cluster::start(binaries, dir.join("plain"), "--replicas 1 --dispatchers 1 --jobmasters 1")?;
    let flags = "--secure --replicas 3 --dispatchers 2 --jobmasters 1";
    let mut secured = Cluster::start(binaries, dir.join("secured"), flags)?;
    secured.run("cluster cert issue prometheus --role viewer")?;
    // `prometheus-secured.yml` reads the client certificate from `metastore/`.
    std::os::unix::fs::symlink(secured.dir.join("secure/users/prometheus"), dir.join("metastore"))?;
    secured.run("icp create lib:1 examples/hello.jar")?; // Creates a package, which a later fault makes unavailable.
    secured.schedule_backups("--every 1h")?;
    let prometheus =
        Prometheus::start(dir, [("prometheus.yml", &plain), ("prometheus-secured.yml", &secured)])?;
    let has_backup = "metastore_backup_last_success_timestamp_seconds > 0";
    wait_until("the first backup is saved", || has_data(&prometheus, has_backup))?;
    // One failed job fires no alert, but creates the series that count the attempts (executions) of jobs.
    fail_a_job(&secured)?;

    wait_until("discovery finds every process", || check_targets(&prometheus, &[]))?;
    wait_until("every selector matches and every panel has data", || check_queries(&prometheus))?;
    wait_until("healthy clusters fire nothing", || check_alerts(&prometheus, &[]))?;
    cause_faults(&mut secured, &prometheus)?;
    plain.check_logs(&[])?;
    secured.check_logs(&["database space exceeded"])
}

fn fail_a_job(cluster: &Cluster) -> anyhow::Result<()> {
    let output = cluster.metactl("run submit --wait examples/hello.jar").output()?;
    ensure!(output.stdout.starts_with(b"FAILED"), "the job did not fail: {output:?}");
    Ok(())
}

fn has_data(prometheus: &Prometheus, query: &str) -> anyhow::Result<()> {
    ensure!(!prometheus.query(query)?.is_empty(), "no data for {query}");
    Ok(())
}

/// Fails unless each process of the secured cluster is a target, and exactly those in `down` are down.
fn check_targets(prometheus: &Prometheus, down: &[&str]) -> anyhow::Result<()> {
    let series = prometheus.query(&format!(
        r#"up{{job="metastore-{SECURED_CLUSTER}", metastore_cluster="{SECURED_CLUSTER}"}}"#
    ))?;
    let describe = |up: &serde_json::Value| {
        let fields = [&up["metric"]["metastore_role"], &up["metric"]["instance"], &up["value"][1]];
        fields.map(|field| field.as_str().unwrap_or_default()).join(" ")
    };
    let mut found: Vec<_> = series.iter().map(describe).collect();
    found.sort();
    let expected = PROCESSES.map(|(role, name)| format!("{role} {name} {}", u8::from(!down.contains(&name))));
    ensure!(found == expected, "the targets are {found:?} instead of {expected:?}");
    Ok(())
}

fn check_queries(prometheus: &Prometheus) -> anyhow::Result<()> {
    let has_data = |query: &str| has_data(prometheus, query);
    has_data("count(up == 1) == count(up)")?; // Every target is up.
    let rules = prometheus.rules()?;
    ensure!(!rules.is_empty(), "no rule is loaded");
    // Each selector in a rule must match a series, except those about deployments and schedules, of which none exist yet,
    // and that of odd hosts, which a later fault creates.
    for rule in &rules {
        let selectors = files::selectors(rule["query"].as_str().unwrap_or_default());
        let exists_yet =
            |selector: &&str| !named::selects_by_name(selector) && *selector != "metastore_cluster_odd_hosts";
        selectors.into_iter().filter(exists_yet).try_for_each(has_data)?;
    }
    for query in files::dashboard_queries(files::CLUSTER_DASHBOARD)? {
        let query = query.replace("$cluster", SECURED_CLUSTER).replace("$__rate_interval", "1m");
        has_data(&query)?;
        // A healthy cluster has no series of alerts.
        let selectors = files::selectors(&query).into_iter();
        selectors.filter(|name| !name.starts_with("ALERTS")).try_for_each(has_data)?;
    }
    Ok(())
}

/// Fails unless exactly the `expected` alerts fire, all for the secured cluster. The names omit the prefix `Metastore`.
fn check_alerts(prometheus: &Prometheus, expected: &[&str]) -> anyhow::Result<()> {
    let mut firing = BTreeSet::new();
    for rule in prometheus.rules()? {
        ensure!(rule["health"] == "ok", "a rule was not evaluated: {rule}");
        let name = rule["name"].as_str().unwrap_or_default().trim_start_matches("Metastore");
        if LOAD_DEPENDENT_ALERTS.contains(&name) || (name == SIDE_EFFECT_ALERT && !expected.is_empty()) {
            continue;
        }
        for alert in items(&rule["alerts"]) {
            // A summary starts with its cluster's name. This also rejects a summary whose template failed to render.
            let summary = alert["annotations"]["summary"].as_str().unwrap_or_default();
            ensure!(summary.starts_with(SECURED_CLUSTER), "unexpected alert {alert}");
            firing.insert(name.to_owned());
        }
    }
    let expected: BTreeSet<_> = expected.iter().copied().map(String::from).collect();
    ensure!(firing == expected, "{firing:?} fire instead of {expected:?}");
    Ok(())
}

fn cause_faults(cluster: &mut Cluster, prometheus: &Prometheus) -> anyhow::Result<()> {
    cluster.run("cluster cert renew dispatcher-1 --valid-for 2d")?;
    // Checks the alerts that name a failing deployment or schedule. Their failed jobs also fire RunsFailing, expected below.
    named::check(cluster, prometheus)?;
    cluster.restart_with("jobmaster-1", "job.retention=7m")?;
    let odd_host =
        r#"ALERTS{alertname="MetastoreOddHost", host="jobmaster-1", reason=~".*job.retention = 7m.*"}"#;
    wait_until("a node with another setting is named", || has_data(prometheus, odd_host))?;
    cluster.run("run submit --parallelism 9999 examples/hello.jar")?; // Waits: no node has enough slots.
    cluster.kill("jobmaster-1")?;
    cluster.kill("replica-3")?;
    // `always_firing` alerts stay until the end. `degraded` alerts end when the quorum is lost: they need a readable store.
    let always_firing = ["CertificateExpiring", "CertificateExpiryImminent", "RunsFailing", "ProcessDown"];
    let degraded = ["NodeLost", "NoServerNode", "PackageLost", "ReplicaUnavailable", "QuorumAtRisk"];
    let mut expected = [&always_firing[..], &degraded].concat();
    wait_until("a short-lived certificate, failed jobs, a killed node and a killed replica fire", || {
        // MetastoreRunsWaiting fires only after a run has waited for 15 minutes, so this checks its metric instead.
        let waiting_runs = prometheus.query("metastore_cluster_longest_run_wait_seconds > 0")?;
        ensure!(waiting_runs.len() == 2, "not both dispatchers report the waiting run: {waiting_runs:?}");
        check_alerts(prometheus, &expected)
    })?;

    let value = cluster.dir.join("value");
    fs::write(&value, vec![b'v'; 1100 << 10])?; // Exceeds the cluster's quota of 1 MiB.
    tools::output(cluster.metactl("put large").stdin(File::open(value)?))?;
    let quota_alerts = ["QuotaAlmostFull", "WritesRejected"];
    expected.extend(quota_alerts);
    wait_until("a full quota fires", || check_alerts(prometheus, &expected))?;
    wait_until("killed processes are down", || check_targets(prometheus, &["jobmaster-1", "replica-3"]))?;

    cluster.kill("replica-2")?; // Loses the quorum.
    cluster.schedule_backups("--every 1s --command-timeout 1s")?;
    let expected =
        [&always_firing[..], &quota_alerts, &["NoQuorum", "BackupFailing", "BackupTooOld"]].concat();
    wait_until("a lost quorum and the failing backups fire", || check_alerts(prometheus, &expected))?;
    let down = ["jobmaster-1", "replica-2", "replica-3"];
    wait_until("the targets stay listed without a quorum", || check_targets(prometheus, &down))
}

/// Repeats `check` until it succeeds, and returns its last error after [`WAIT_TIMEOUT`].
fn wait_until(condition: &str, check: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    tools::step(condition, || {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            match check() {
                Err(_) if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
                result => return result.with_context(|| format!("waiting until {condition}")),
            }
        }
    })
}
