//! Runs the Helm chart's pods under a simulated kubelet, through restarts, new addresses, power loss, a restore and
//! growth to five replicas. After each event, the cluster must become healthy and run a job. A trigger id (a submission's
//! idempotency key) that was used before the event must not create a second job.
//!
//! Replicas hold the store, dispatchers serve the REST API, and nodes run jobs. The rollout pod replaces outdated pods.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::s3;
use crate::conformance::deployment::kubelet::Cluster;
use crate::conformance::deployment::manifests::{NAMESPACE, RELEASE, S3};
use crate::conformance::deployment::{
    HELLO_JAR, certificates, eventually, expect_hidden_from_jobs, items, run_hello, text,
};
use crate::tools::{self, step};

const NODE_KEY: &str = "/etc/metastore/tls/tls.key"; // A node's private key, which jobs must not read.

/// With `is_short`, runs only the first three steps.
pub(crate) fn run(binaries: &Path, is_short: bool) -> anyhow::Result<()> {
    let mut cluster = Cluster::new("chart-default", binaries)?;
    step("pods start before their peers and names exist", || first_start(&mut cluster))?;
    step("the rollout pod observes the servers", || observe_from_rollout(&mut cluster))?;
    step("pods return with new addresses", || replace_pods(&mut cluster))?;
    if !is_short {
        step("the nodes' host vanishes", || lose_nodes(&mut cluster))?;
        step("all pods lose power and swap addresses", || swap_addresses(&mut cluster))?;
        // Uploads a package (`icp`), which a job uses after each restore.
        tools::output(&mut cluster.metactl(&["icp", "create", "lib:1.0", HELLO_JAR]))?;
        step("backup and restore", || backup_and_restore(&mut cluster, "backup.enabled=true"))?;
        step("an encrypted backup in S3, and its restore", || {
            let _server = s3::start(&mut cluster)?;
            backup_and_restore(&mut cluster, S3)
        })?;
        drop(cluster);
        step("cluster init, the full sandbox and five replicas", || grow_with_secrets(binaries))?;
        step("jobs as another user", || run_job_with(binaries, "node.sandbox=user"))?;
        step("a user id from OpenShift's range", || run_job_with(binaries, "podUser=1000680000"))?;
        step("no TLS", || run_job_with(binaries, "tls.source=none"))?;
    }
    Ok(())
}

fn submit_hello(cluster: &Cluster, trigger: &str) -> anyhow::Result<String> {
    run_hello(&|args| cluster.metactl(args), Path::new(HELLO_JAR), trigger)
}

fn wait_healthy(cluster: &Cluster) -> anyhow::Result<Value> {
    let check = ["cluster", "status", "--check", "-o", "json"];
    let status = eventually("the cluster is healthy", || tools::output(&mut cluster.metactl(&check)))?;
    Ok(serde_json::from_str(&status)?)
}

/// Checks that resubmitting the trigger id "first" creates no second job, and that a job with the new id `trigger` runs.
fn expect_intact(cluster: &Cluster, trigger: &str) -> anyhow::Result<()> {
    let jobs = wait_healthy(cluster)?["counts"]["jobs"].clone();
    submit_hello(cluster, "first")?;
    ensure!(wait_healthy(cluster)?["counts"]["jobs"] == jobs, "a used trigger id made a second job");
    submit_hello(cluster, trigger).map(drop)
}

fn first_start(cluster: &mut Cluster) -> anyhow::Result<()> {
    let keys = cluster.dir.join("secrets/keys");
    fs::create_dir_all(&keys)?;
    // The key with which dispatchers encrypt secrets: 32 bytes in Base64. `secret reencrypt` below fails without it.
    fs::write(keys.join("secrets.key"), format!("{}=\n", "A".repeat(43)))?;
    cluster.apply("dispatcher.keySecret=keys")?;
    let first_pods = ["node-1", "dispatcher-0", "replica-2"]; // No quorum: they must be live, but not ready.
    first_pods.iter().try_for_each(|name| cluster.start(name))?;
    cluster.wait_for_probe("livenessProbe")?;
    for name in first_pods {
        ensure!(cluster.probe(name, "readinessProbe").is_err(), "{name} is ready without a store");
    }
    cluster.start_servers()?;
    let status = wait_healthy(cluster)?;
    ensure!(status["security"]["secured"] == true, "the default is not secured: {status}");
    let output = cluster.metactl(&["member", "list"]).output()?;
    ensure!(output.stderr.is_empty(), "metactl warns in a pod: {}", String::from_utf8_lossy(&output.stderr));
    let anonymous = cluster.get("dispatcher-0", &json!({"scheme": "https", "port": "rest", "path": "/jobs"}));
    ensure!(
        anonymous.is_err_and(|error| error.to_string().contains("error: 401")),
        "/jobs must reject a request without a credential"
    );
    submit_hello(cluster, "first")?;
    tools::output(&mut cluster.metactl(&["secret", "reencrypt"])).context("the dispatchers have no key")?;
    expect_hidden_from_jobs(&|args| cluster.metactl(args), NODE_KEY)
}

/// Calls the functions of `rollout.sh` that query the servers, with the rollout pod's variables, certificate and user.
fn observe_from_rollout(cluster: &mut Cluster) -> anyhow::Result<()> {
    // `health ROLE ORDINAL STATUS` combines the pod's status in Kubernetes with a probe. `replica 7` does not exist.
    let script = r#"source /etc/metastore/rollout/rollout.sh; ready='"type": "Ready", "status": "True"'
        voters 3; health replica 1 "$ready"; health dispatcher 1 "$ready"; health replica 7 "$ready"
        health replica 1 ''; health replica 7 ''"#;
    cluster.start("rollout")?;
    let pod = cluster.take("rollout")?; // Returns the container, which keeps running.
    eventually("the rollout pod logs its first pass", || {
        let log = fs::read_to_string(cluster.dir.join("rollout.log"))?;
        // This cluster has no API server, so every pass of the script fails with this message.
        ensure!(log.contains("failed to read StatefulSet"), "its log is {log:?}");
        Ok(())
    })?;
    eventually("the rollout pod sees the servers' states", || {
        let states = tools::output(&mut pod.exec("bash", &["-c", script]))?;
        // One line for each call of the script: the number of voters, and then the five results of `health`.
        ensure!(states == "3\nready\nready\nunready\nunready\ndown\n", "it sees {states:?}");
        Ok(())
    })?;
    pod.signal("TERM")?;
    pod.wait()
}

/// Restarts some pods at new addresses. The other pods keep connections to the old addresses, and DNS is stale at first.
fn replace_pods(cluster: &mut Cluster) -> anyhow::Result<()> {
    for prefix in ["node", "dispatcher-1", "replica-1", "replica-2"] {
        cluster.delete(prefix)?;
    }
    cluster.start_servers()?;
    expect_intact(cluster, "replaced")
}

/// Powers off both nodes and starts new ones. The dispatchers' connections to the old nodes stay open.
fn lose_nodes(cluster: &mut Cluster) -> anyhow::Result<()> {
    wait_healthy(cluster)?;
    ["node-0", "node-1"].iter().try_for_each(|name| cluster.take(name)?.power_off())?;
    cluster.start_servers()?;
    // The upload of a package (`icp`) comes first, because a status request would discard the dead connections.
    tools::output(&mut cluster.metactl(&["icp", "create", "after:1.0", HELLO_JAR]))?;
    expect_intact(cluster, "vanished")
}

/// Powers off every pod, and restarts it at another pod's address. Until DNS is updated, names lead to the wrong pods.
fn swap_addresses(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (names, mut hosts): (Vec<_>, Vec<_>) =
        cluster.running.iter().map(|(name, pod)| (name.clone(), pod.host)).unzip();
    names.iter().try_for_each(|name| cluster.take(name)?.power_off())?;
    hosts.rotate_left(1);
    names.iter().zip(hosts).rev().try_for_each(|(name, host)| cluster.start_at(name, host))?;
    cluster.start_servers()?;
    expect_intact(cluster, "swapped")
}

/// Follows the procedure of `docs/operate/kubernetes.md`.
fn backup_and_restore(cluster: &mut Cluster, values: &str) -> anyhow::Result<()> {
    cluster.apply(values)?;
    cluster.start("backup")?;
    cluster.wait_for_probe("livenessProbe")?;
    cluster.wait_for_probe("readinessProbe")?;
    eventually("a backup succeeds", || {
        let metrics =
            cluster.get("backup", &json!({"scheme": "http", "port": "metrics", "path": "/metrics"}))?;
        let last_success = metrics
            .lines()
            .find_map(|line| line.strip_prefix("metastore_backup_last_success_timestamp_seconds "));
        ensure!(last_success.context("no metric")?.parse::<f64>()? > 0.0, "see backup.log");
        Ok(())
    })?;
    delete_all(cluster)?; // Simulate a disaster: lose all pods, and then the servers' volumes.
    for claim in fs::read_dir(cluster.dir.join("claims"))? {
        let claim = claim?;
        if claim.file_name().to_string_lossy().starts_with("data-") {
            fs::remove_dir_all(claim.path())?;
        }
    }
    cluster.apply(&format!("{values},restore.enabled=true"))?;
    cluster.start("restore")?;
    cluster.take("restore")?.wait()?;
    cluster.apply(values)?;
    // A restored cluster is frozen until an operator unfreezes it, so do not wait for its pods to be ready yet.
    for name in ["replica-2", "replica-1", "node-1", "node-0", "dispatcher-0", "replica-0"] {
        cluster.start(name)?;
    }
    cluster.wait_for_probe("startupProbe")?;
    cluster.publish_names()?;
    eventually("the store is unfrozen", || tools::output(&mut cluster.metactl(&["cluster", "unfreeze"])))?;
    cluster.start_servers()?;
    let jobs = wait_healthy(cluster)?["counts"]["jobs"].clone();
    let resubmit = ["run", "submit", "--trigger-id", "first", "--wait", HELLO_JAR, "1", "1"];
    tools::output(&mut cluster.metactl(&resubmit))?;
    ensure!(wait_healthy(cluster)?["counts"]["jobs"] == jobs, "a used trigger id made a second job");
    tools::output(&mut cluster.metactl(&["run", "submit", "-C", "lib:1.0", "--wait", HELLO_JAR, "1", "1"]))
        .map(drop)
}

fn delete_all(cluster: &mut Cluster) -> anyhow::Result<()> {
    ["backup", "node", "dispatcher", "replica"].iter().try_for_each(|prefix| cluster.delete(prefix))
}

/// Grows a cluster from three to five replicas. Its certificates are Kubernetes Secrets that `secrets.sh` creates.
fn grow_with_secrets(binaries: &Path) -> anyhow::Result<()> {
    let mut cluster = Cluster::new("chart-secrets", binaries)?;
    let apply = |cluster: &mut Cluster, replicas: u32| {
        let secrets = certificates::run_secrets_script(binaries, &cluster.dir.join("secure"), replicas)?;
        certificates::write_secrets(&secrets, &cluster.dir.join("secrets"))?;
        cluster.apply(&format!("tls.source=secrets,node.sandbox=namespaces,replica.count={replicas}"))
    };
    apply(&mut cluster, 3)?;
    cluster.start_servers()?;
    let status = wait_healthy(&cluster)?;
    ensure!(status["warnings"] == json!([]), "the full sandbox has warnings: {}", status["warnings"]);
    submit_hello(&cluster, "first")?;
    expect_hidden_from_jobs(&|args| cluster.metactl(args), "/etc/metastore/tls/metastore-node-0.key")?;
    for name in ["replica-3", "replica-4"].map(|name| format!("{RELEASE}-{name}")) {
        let peer = format!("{name}.{RELEASE}-replica.{NAMESPACE}.svc.cluster.local:2380");
        tools::output(&mut cluster.metactl(&["member", "add", &name, "--peer", &peer]))?;
    }
    apply(&mut cluster, 5)?;
    cluster.start_servers()?;
    // The changed config restarts the old replicas, one at a time.
    for name in ["replica-2", "replica-1", "replica-0"] {
        cluster.delete(name)?;
        cluster.start_servers()?;
    }
    let status = wait_healthy(&cluster)?;
    let voters = items(&status["replicas"])
        .filter(|replica| ["leader", "follower"].contains(&text(&replica["state"])));
    ensure!(voters.count() == 5, "expected five voters: {}", status["replicas"]);
    expect_intact(&cluster, "grown")
}

/// Forms a cluster of five replicas with these values, and runs a job.
fn run_job_with(binaries: &Path, values: &str) -> anyhow::Result<()> {
    let mut cluster = Cluster::new(&format!("chart-{}", values.replace(['.', '='], "-")), binaries)?;
    cluster.apply(&format!("{values},replica.count=5,node.count=1,dispatcher.count=1"))?;
    cluster.start_servers()?;
    submit_hello(&cluster, "first")?;
    if wait_healthy(&cluster)?["security"]["secured"] == true {
        expect_hidden_from_jobs(&|args| cluster.metactl(args), NODE_KEY)?;
    }
    delete_all(&mut cluster)
}
