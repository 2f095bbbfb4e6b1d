//! Runs the procedures that move a cluster to TLS and to a new CA, while a client writes keys and submits runs.

use super::archive;
use super::systemd_cluster::{ADMIN, CLUSTER_DIRECTORY, JAR, SystemdCluster};

/// The only accepted failure: metactl started between the replacement of its key and that of its certificate.
const KEY_MISMATCH: &str = "the key does not match";
/// Every Nth write submits a run.
const WRITES_PER_RUN: usize = 8;
/// The start of a `metactl` command. It names two dispatchers, because the store may list only one while the
/// other restarts. The context is explicit, because the default one applies only to the addresses that it lists.
const WITH_DISPATCHERS: &str = "METACTL_CONTEXT=$(ls ~/.config/metastore/context.toml 2> /dev/null || true) \
    metactl --dispatcher 10.0.0.1:8081,10.0.0.2:8081";

/// Runs `work` while a client writes. No write may fail.
fn under_writes(cluster: &SystemdCluster, label: &str, work: impl FnOnce()) {
    let write = |count: usize| match count % WRITES_PER_RUN {
        0 => format!("{WITH_DISPATCHERS} run submit --trigger-id {label}-{count} {JAR} -- finish"),
        _ => format!("metactl put meanwhile {count}"),
    };
    let writes = cluster.repeat_during(write, KEY_MISMATCH, work);
    println!("{label}: {writes} writes");
    assert!(writes > 1, "only {writes} writes");
}

fn assert_a_job_finishes(cluster: &SystemdCluster, trigger: &str) {
    cluster.ok(&format!("metactl run submit --wait --trigger-id {trigger} {JAR} -- finish"));
}

#[test]
fn a_cluster_moves_to_tls_without_a_failed_write() {
    let Some(cluster) = archive::unsecured_cluster_or_skip() else { return };
    archive::start_node(&cluster, "10.0.0.2", "dispatcher", "dispatcher-2");
    archive::start_node(&cluster, "10.0.0.3", "jobmaster", "jobmaster-1");
    under_writes(&cluster, "tls", || cluster.follow("operate/archive.md#move-a-running-cluster-to-tls"));
    assert_a_job_finishes(&cluster, "secured");
    // Clients without a certificate are now rejected. Declare these denials, so that the check of the logs accepts them.
    for action in ["Range", "Status"] {
        cluster.faults().injects(&format!(r#"user="" role="" action="{action}""#));
    }
    // The key does not matter: only a rejection makes a `get` fail.
    for without_credential in ["METACTL_CONTEXT= metactl", "METACTL_CONTEXT= metactl --cacert secure/ca.crt"]
    {
        assert!(
            !cluster.succeeds_on(ADMIN, &format!("{without_credential} --command-timeout 1s get secured")),
            "{without_credential}"
        );
    }
}

#[test]
fn the_ca_is_replaced_without_a_failed_write() {
    let Some(cluster) = SystemdCluster::install_or_skip() else { return };
    // Keep a copy of the administrator's certificate from the old CA, and check that it works before the replacement.
    cluster.ok(&format!("cp -a {CLUSTER_DIRECTORY}/users/admin old"));
    cluster.ok("metactl --context old/context.toml put secured yes");
    under_writes(&cluster, "ca", || cluster.follow("operate/tls.md#replace-the-ca"));
    // Established connections would hide a process that cannot open a new one.
    cluster.ok_on("10.0.0.1", "systemctl restart metastore-{replica,dispatcher,jobmaster}");
    cluster.ok("metactl endpoint health --cluster --wait 1m");
    assert_a_job_finishes(&cluster, "rotated");
    // A certificate from the old CA is rejected, even if its client trusts the new CA.
    cluster.ok(&format!("cp {CLUSTER_DIRECTORY}/ca.crt old"));
    assert!(
        !cluster.succeeds_on(ADMIN, "metactl --context old/context.toml --command-timeout 1s get secured")
    );
}
