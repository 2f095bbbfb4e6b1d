//! Runs the recipes that move a cluster to TLS and then to a new CA, while a client writes keys and submits runs.

use super::site::Site;
use super::{JAR, THREE};

/// The only accepted failure: metactl started between the replacement of its key and that of its certificate.
const OWN_FILES_CHANGED: &str = "the key does not match";
/// Every Nth write submits a run.
const WRITES_PER_RUN: usize = 8;
/// Names both dispatchers, because the store lists only one while the other restarts. The context is explicit, because
/// the default one applies only to the addresses that it lists.
const WITH_DISPATCHERS: &str = "METACTL_CONTEXT=$(ls ~/.config/metastore/context.toml 2> /dev/null || true) \
    metactl --dispatcher 10.0.0.1:8081,10.0.0.2:8081";
/// The machine, role and name of each node.
const NODES: [(&str, &str, &str); 3] =
    [("r1", "dispatcher", "d1"), ("r2", "dispatcher", "d2"), ("r3", "jobmaster", "j1")];

const JAVA: &str = r#"#!/bin/sh
[ "$1" != -version ] || echo 'openjdk version "17.0.0"' >&2
"#;

fn start_nodes(site: &Site) {
    for (machine, role, name) in NODES {
        let host = machine.replace('r', "10.0.0.");
        let rest =
            if role == "dispatcher" { format!("listen.rest = \"{host}:8081\"") } else { String::new() };
        let config = format!(
            r#"node.name = "{name}"
store.endpoints = ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]
listen.node = "{host}:8092"
work-dir = "/var/lib/metastore/{name}/work"
engine.process.java = "/opt/java"
security.insecure = true
{rest}
"#
        );
        site.write(machine, "/opt/java", JAVA);
        site.write(machine, &format!("/etc/metastore/{role}.toml"), &config);
        site.ok_on(machine, &format!("chmod +x /opt/java; systemctl start metastore-{role}"));
    }
    site.soon("metactl node list | grep -c '^[dj][12] ' | grep 3");
}

/// Runs `work` while a client writes. No write may fail.
fn under_writes(site: &Site, label: &str, work: impl FnOnce()) {
    let write = |count: usize| match count % WRITES_PER_RUN {
        0 => format!("{WITH_DISPATCHERS} run submit --trigger-id {label}-{count} {JAR}"),
        _ => format!("metactl put meanwhile {count}"),
    };
    let writes = site.repeated_meanwhile(write, OWN_FILES_CHANGED, work);
    println!("{label}: {writes} writes");
    assert!(writes > 1, "only {writes} writes");
}

fn assert_a_job_finishes(site: &Site, trigger: &str) {
    site.ok(&format!("metactl run submit --wait --trigger-id {trigger} {JAR}"));
}

/// One test, because the second recipe starts from the result of the first.
#[test]
fn a_cluster_moves_to_tls_and_then_to_a_new_ca_without_a_failed_write() {
    let Some(site) = Site::start(&THREE) else { return };
    start_nodes(&site);
    under_writes(&site, "tls", || site.follow("operate/tls.md#move-a-running-cluster-to-tls"));
    assert_a_job_finishes(&site, "secured");
    for action in ["Range", "Status"] {
        site.faults().injects(&format!(r#"user="" role="" action="{action}""#));
    }
    for stranger in ["METACTL_CONTEXT= metactl", "METACTL_CONTEXT= metactl --cacert secure/ca.crt"] {
        assert!(!site.try_on("admin", &format!("{stranger} --command-timeout 1s get secured")), "{stranger}");
    }

    site.ok("cp -a secure/users/admin old");
    under_writes(&site, "ca", || site.follow("operate/tls.md#replace-the-ca"));
    // Established connections would hide a process that cannot open a new one.
    site.ok_on("r1", "systemctl restart metastore-replica; systemctl restart metastore-dispatcher");
    site.ok("metactl endpoint health --cluster --wait 1m");
    assert_a_job_finishes(&site, "rotated");
    site.ok("cp secure/ca.crt old");
    assert!(!site.try_on("admin", "metactl --context old/context.toml --command-timeout 1s get secured"));
}
