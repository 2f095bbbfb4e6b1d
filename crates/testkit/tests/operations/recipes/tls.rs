//! Runs the procedures that move a cluster to TLS and to a new CA, while a client writes keys and submits runs.

use super::archive;
use super::site::{ADMIN, CLUSTER_DIRECTORY, JAR, Site};

/// The only accepted failure: metactl started between the replacement of its key and that of its certificate.
const KEY_MISMATCH: &str = "the key does not match";
/// Every Nth write submits a run.
const WRITES_PER_RUN: usize = 8;
/// Names two dispatchers, because the store may list only one while the other restarts. The context is explicit, because
/// the default one applies only to the addresses that it lists.
const WITH_DISPATCHERS: &str = "METACTL_CONTEXT=$(ls ~/.config/metastore/context.toml 2> /dev/null || true) \
    metactl --dispatcher 10.0.0.1:8081,10.0.0.2:8081";

/// Runs `work` while a client writes. No write may fail.
fn under_writes(site: &Site, label: &str, work: impl FnOnce()) {
    let write = |count: usize| match count % WRITES_PER_RUN {
        0 => format!("{WITH_DISPATCHERS} run submit --trigger-id {label}-{count} {JAR} -- finish"),
        _ => format!("metactl put meanwhile {count}"),
    };
    let writes = site.repeat_during(write, KEY_MISMATCH, work);
    println!("{label}: {writes} writes");
    assert!(writes > 1, "only {writes} writes");
}

fn assert_a_job_finishes(site: &Site, trigger: &str) {
    site.ok(&format!("metactl run submit --wait --trigger-id {trigger} {JAR} -- finish"));
}

#[test]
fn a_cluster_moves_to_tls_without_a_failed_write() {
    let Some(site) = archive::unsecured_cluster() else { return };
    archive::start_node(&site, "10.0.0.2", "dispatcher", "dispatcher-2");
    archive::start_node(&site, "10.0.0.3", "jobmaster", "jobmaster-1");
    under_writes(&site, "tls", || site.follow("operate/archive.md#move-a-running-cluster-to-tls"));
    assert_a_job_finishes(&site, "secured");
    // Clients without a certificate are now rejected.
    for action in ["Range", "Status"] {
        site.faults().injects(&format!(r#"user="" role="" action="{action}""#));
    }
    for without_credential in ["METACTL_CONTEXT= metactl", "METACTL_CONTEXT= metactl --cacert secure/ca.crt"]
    {
        assert!(
            !site.succeeds_on(ADMIN, &format!("{without_credential} --command-timeout 1s get secured")),
            "{without_credential}"
        );
    }
}

#[test]
fn the_ca_is_replaced_without_a_failed_write() {
    let Some(site) = Site::install() else { return };
    site.ok(&format!("cp -a {CLUSTER_DIRECTORY}/users/admin old"));
    site.ok("metactl --context old/context.toml put secured yes");
    under_writes(&site, "ca", || site.follow("operate/tls.md#replace-the-ca"));
    // Established connections would hide a process that cannot open a new one.
    site.ok_on("10.0.0.1", "systemctl restart metastore-{replica,dispatcher,jobmaster}");
    site.ok("metactl endpoint health --cluster --wait 1m");
    assert_a_job_finishes(&site, "rotated");
    // A certificate from the old CA is rejected, even if its client trusts the new CA.
    site.ok(&format!("cp {CLUSTER_DIRECTORY}/ca.crt old"));
    assert!(!site.succeeds_on(ADMIN, "metactl --context old/context.toml --command-timeout 1s get secured"));
}
