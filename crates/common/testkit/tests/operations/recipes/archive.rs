//! Runs the procedures for a cluster that `cluster install` has not built: its configs are written by hand, and it is
//! not secured.

use super::output_pattern::output_matches;
use super::start_a_job;
use super::systemd_cluster::{HOSTS, JAR, JAVA_SETTING, SystemdCluster};

/// Starts three replicas, and a dispatcher that also runs jobs. Returns `None` if the test is skipped.
pub(crate) fn unsecured_cluster_or_skip() -> Option<SystemdCluster> {
    let cluster = SystemdCluster::boot_with_archive_or_skip()?;
    let members = r#"cluster.initial = ["replica-1=10.0.0.1:2380", "replica-2=10.0.0.2:2380", "replica-3=10.0.0.3:2380"]"#;
    for (number, host) in (1..).zip(HOSTS) {
        start_replica(&cluster, host, &format!("replica-{number}"), members);
    }
    cluster.retry_until_ok("metactl endpoint health --cluster");
    start_node(&cluster, "10.0.0.1", "dispatcher", "dispatcher-1");
    Some(cluster)
}

/// Starts a replica without TLS. `settings` are further lines of its config.
pub(crate) fn start_replica(cluster: &SystemdCluster, host: &str, name: &str, settings: &str) {
    let config = format!(
        r#"node.name = "{name}"
data-dir = "/var/lib/metastore/{name}"
listen.client = "{host}:2379"
listen.peer = "{host}:2380"
security.insecure = true
{settings}"#
    );
    cluster.write(host, "/etc/metastore/replica.toml", &config);
    cluster.ok_on(host, "systemctl start metastore-replica");
}

/// Starts a process that runs jobs, and waits until it has registered.
pub(crate) fn start_node(cluster: &SystemdCluster, host: &str, role: &str, name: &str) {
    let rest = if role == "dispatcher" { format!("listen.rest = \"{host}:8081\"") } else { String::new() };
    let config = format!(
        r#"node.name = "{name}"
store.endpoints = ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]
listen.node = "{host}:8092"
work-dir = "/var/lib/metastore/{name}/work"
security.insecure = true
{JAVA_SETTING}
{rest}"#
    );
    cluster.write(host, &format!("/etc/metastore/{role}.toml"), &config);
    cluster.ok_on(host, &format!("systemctl start metastore-{role}"));
    cluster.retry_until_ok(&format!("metactl node list | grep {name}"));
}

/// Saves a backup and follows the procedure for a manual restore, with the steps that it gives only in prose. The
/// dispatcher's work directory is moved away, so its packages must come from the backup too.
fn restore_by_hand(cluster: &SystemdCluster) {
    let assert_output = |shown: &str, printed: String| assert!(output_matches(shown, &printed), "{printed}");
    assert_output(
        "/var/backups/metastore/backup-... saved: revision ..., ... keys, 1 packages, ...",
        cluster.ok_on("10.0.0.1", "metactl backup save /var/backups/metastore"),
    );
    cluster.ok_on("10.0.0.1", "systemctl stop metastore-dispatcher");
    cluster.ok_on("10.0.0.1", "mv /var/lib/metastore/dispatcher-1 /var/lib/metastore/dispatcher.old");
    cluster.follow("operate/restore.md#restore-by-hand");
    assert_output(
        "warning: a node of the old cluster that was not stopped keeps its jobs running, ...
        ...
        metactl: 1 runs and jobs were unfinished at the snapshot's revision ...",
        // Without `--resume` the command fails, because a job was unfinished.
        cluster.ok("! metactl cluster unfreeze"),
    );
    assert_output("...\nthe cluster is unfrozen: ...", cluster.ok("metactl cluster unfreeze --resume"));
    cluster.ok_on("10.0.0.1", "systemctl start metastore-dispatcher");
    assert_output(
        "PACKAGE STATUS ...\n... READY ...",
        cluster.retry_until_ok("list=$(metactl icp list --all); grep -q ' READY ' <<< $list; echo \"$list\""),
    );
}

/// The restored job keeps running when authentication is enabled, and a new one starts.
#[test]
fn jobs_run_after_a_manual_restore_and_with_store_authentication() {
    let Some(cluster) = unsecured_cluster_or_skip() else { return };
    start_a_job(&cluster);
    restore_by_hand(&cluster);
    cluster.retry_until_ok("metactl job list | grep RUNNING");
    let owners = "cd /var/lib/metastore; stat -c %U replica-1 replica-1/*/ dispatcher-1 dispatcher-1/work/{,lock,icp/*/*/*}";
    assert!(
        cluster.ok_on("10.0.0.1", owners).lines().all(|user| user == "metastore"),
        "the restore left files that the service user does not own"
    );

    // A process has no token while authentication is disabled, and logs in after its first denial. Permit that
    // denial in the logs.
    cluster.faults().injects("user name is empty");
    cluster.follow("operate/archive.md#store-authentication-without-tls");
    // The procedure has set this password.
    let root = "export METACTL_USER='root:correct horse';";
    cluster.retry_until_ok(&format!("{root} metactl job list | grep RUNNING"));
    cluster.ok(&format!("{root} metactl run submit --trigger-id after {JAR}"));
    cluster.retry_until_ok(&format!("{root} metactl job list | grep -c RUNNING | grep 2"));
}
