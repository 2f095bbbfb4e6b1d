//! Tests recovery from the loss of most or all hosts, by following the manual and the advice that the commands print.

use super::start_a_job;
use super::systemd_cluster::{CLUSTER_DIRECTORY, HOSTS, JAR, SystemdCluster};

/// Edits a node's config on its host. The tests check that a recovery preserves the edit.
const ADD_LABEL: &str = r#"printf '# ours\nnode.labels = ["rack=b"]\n' >> /etc/metastore/jobmaster.toml"#;

/// Returns the line of `doctor --production` for one item.
fn checklist_item(cluster: &SystemdCluster, item: &str) -> String {
    cluster.ok(&format!("{{ metactl doctor --production || true; }} | grep -E '^[a-zA-Z]+ +{item}'"))
}

#[test]
fn a_cluster_recovers_from_quorum_loss_with_its_data_configs_and_jobs() {
    let Some(cluster) = SystemdCluster::install_or_skip() else { return };
    start_a_job(&cluster);
    // `doctor` reports a config that was edited only on its host, until a push has saved it.
    cluster.ok_on("10.0.0.2", ADD_LABEL);
    assert!(checklist_item(&cluster, "configs").contains("only the host has the config of jobmaster-2:"));
    cluster.ok("metactl cluster push; metactl put k v");
    assert!(checklist_item(&cluster, "configs").starts_with("ok"));
    cluster.ok("metactl user add root --no-password; metactl user grant-role root root; metactl auth enable");
    // An acknowledged write is on a majority, which may not include replica-1. This read waits until replica-1 has it.
    cluster.ok("metactl --endpoints 10.0.0.1:2379 get k");
    assert!(cluster.ok("! metactl cluster recover --force").contains("has a quorum"));
    // End the quorum first. Otherwise the job could fail over from the wiped host, and would resume as attempt 3.
    for host in ["10.0.0.3", "10.0.0.2"] {
        cluster.ok_on(host, "systemctl stop metastore-replica");
    }
    cluster.replace_with_empty("10.0.0.2");
    // replica-3 restarts with an empty data directory, so it has files but no Raft state.
    cluster.ok_on("10.0.0.3", "rm -r /var/lib/metastore/replica-3/*");
    cluster.ok_on("10.0.0.3", "systemctl start --no-block metastore-replica");
    assert!(cluster.ok("! metactl cluster recover").contains("pass --force"));

    cluster.follow("operate/members.md#recover-from-quorum-loss");
    for endpoint in ["10.0.0.2:2379", "10.0.0.3:2379"] {
        assert_eq!(cluster.ok(&format!("metactl --endpoints {endpoint} get k --print-value-only")), "v");
    }
    cluster.retry_until_ok("metactl node list | grep 'jobmaster-2.*rack=b'");
    cluster.retry_until_ok("metactl run status nightly | grep 'attempt: 2'");
    // The recovery keeps the surviving replica's old data directory.
    cluster.ok_on("10.0.0.1", "test -s /var/lib/metastore/replica-1.replaced-*/data/identity");
}

#[test]
fn a_cluster_whose_hosts_have_all_moved_keeps_its_writes_and_packages() {
    let Some(cluster) = SystemdCluster::install_or_skip() else { return };
    start_a_job(&cluster);
    // The first replica misses the last write.
    cluster.ok_on("10.0.0.1", "systemctl stop metastore-replica");
    cluster.retry_until_ok("metactl put k v");
    for host in ["10.0.0.2", "10.0.0.3"] {
        cluster.ok_on(host, "systemctl stop metastore-replica");
    }
    for (old, new) in HOSTS.into_iter().zip(["10.0.0.4", "10.0.0.5", "10.0.0.6"]) {
        cluster.change_address(old, new);
    }
    cluster.ok("sudo ip neigh flush all");

    cluster.follow("operate/members.md#move-all-replicas-to-new-addresses");
    assert_eq!(cluster.ok("metactl --endpoints 10.0.0.4:2379 get k --print-value-only"), "v");
    cluster.retry_until_ok("metactl run status nightly | grep 'attempt: 2'");
    cluster.retry_until_ok("metactl job list | grep RUNNING");
    cluster.retry_until_ok("metactl cluster status --check");
}

/// Two hosts lose power and are replaced. Then they boot again, and systemd starts their old processes.
#[test]
fn replaced_hosts_that_return_serve_nothing() {
    let Some(cluster) = SystemdCluster::install_or_skip() else { return };
    start_a_job(&cluster);
    // This schedule is due every second, so an old host that still served would soon start a job.
    cluster.ok(&format!(
        "printf 'name: tick\\ncron: \"@every 1s\"\\nrun:\\n  jar: {JAR}\\n  args: [finish]\\n' > tick.yaml"
    ));
    // `get k` is only a read barrier: it waits until replica-1, which will survive, has the schedule.
    cluster.ok("metactl schedule apply -f tick.yaml; metactl --endpoints 10.0.0.1:2379 get k");
    // Keep the administrator's credentials from before the recovery, for a client of the old replicas.
    cluster.ok(&format!("cp -r {CLUSTER_DIRECTORY}/users/admin old"));
    let old_hosts = ["10.0.0.2", "10.0.0.3"];
    for (old, new) in old_hosts.into_iter().zip(["10.0.0.4", "10.0.0.5"]) {
        cluster.cut_power(old);
        cluster.power_on(new);
    }
    // Clear the ARP cache of the administration machine.
    cluster.ok("sudo ip neigh flush all");
    let printed = cluster.ok("metactl cluster recover --force --replace 10.0.0.2=10.0.0.4,10.0.0.3=10.0.0.5");
    assert!(printed.contains("replica-1 on 10.0.0.1 has revision"), "{printed}");
    cluster.ok("metactl cluster unfreeze --resume");

    // The first command on an old host boots it. The cluster must report the host, and its replica must learn that it
    // was replaced. The recovery has revoked the old hosts' certificates, so permit those errors in the logs.
    cluster.faults().injects("certificate is revoked");
    // Each start of a job creates an output file.
    let output_files =
        |host| cluster.ok_on(host, "find /var/lib/metastore/jobmaster-*/work -name 'stdout*' | sort");
    let before = old_hosts.map(output_files);
    for host in old_hosts {
        cluster.retry_until_ok(&format!(
            "metactl cluster status | grep 'reason: the replaced replica-. on {host}'"
        ));
        cluster.retry_until_ok(&format!(
            "ssh {host} sudo journalctl -u metastore-replica | grep 'was replaced in a recovery'"
        ));
    }
    // The two old replicas would be a quorum of the old cluster. They must not serve even while the surviving replica is
    // down.
    cluster.ok_on("10.0.0.1", "systemctl stop metastore-replica");
    let old_client = "metactl --context '' --cacert old/ca.crt --cert old/tls.crt --key old/tls.key";
    cluster.ok(&format!(
        "! {old_client} --endpoints https://10.0.0.2:2379,https://10.0.0.3:2379 --command-timeout 8s put k v"
    ));
    for (host, before) in old_hosts.into_iter().zip(before) {
        // A running job would be a `sleep` process.
        cluster
            .ok_on(host, "! journalctl -b -u metastore-replica | grep 'replica started' && ! pgrep -x sleep");
        assert_eq!(output_files(host), before, "{host} has started a job");
    }
    cluster.retry_until_ok("metactl job list | grep RUNNING");
}

/// The commands that `cluster restore` or `cluster unfreeze --dry-run` may suggest while the cluster is frozen, each
/// with the arguments that this test passes.
const WHILE_FROZEN: [(&str, &str); 13] = [
    ("cluster restart", "replica-2 dispatcher-1 jobmaster-2"),
    ("cluster cert renew", ""),
    ("cluster cert revoke", "leaver"),
    ("cluster push", ""),
    ("cluster install", ""),
    ("token list", ""),
    ("token revoke", "lee"),
    ("team remove", "payments lee"),
    ("team create --private", "payments"),
    ("secret put --allow", "admin password <<< changed"),
    ("sso forget", "lee"),
    ("job cancel --force", "nightly"),
    ("icp remove --force", "lib:1"),
];

#[test]
fn the_commands_that_a_restore_suggests_work_while_the_cluster_is_frozen() {
    let Some(cluster) = SystemdCluster::install_or_skip() else { return };
    start_a_job(&cluster);
    // Grant each kind of access, save a backup, and lose all hosts.
    cluster
        .ok("metactl team create payments; metactl token create lee --role submitter; metactl sso link lee");
    cluster.ok(
        "metactl team add payments lee --role submitter; metactl secret put password --allow lee <<< first",
    );
    cluster.ok(&format!("metactl icp create lib:1 {JAR}; metactl cluster cert issue leaver --role admin"));
    cluster.ok_on("10.0.0.2", ADD_LABEL);
    cluster.ok("metactl user add root --no-password; metactl user grant-role root root; metactl auth enable");
    cluster.ok("metactl cluster restart jobmaster-2; metactl backup save backups");
    HOSTS.into_iter().for_each(|host| cluster.replace_with_empty(host));

    let restored = cluster.ok("metactl cluster restore backups");
    assert!(restored.contains("the certificates of admin, leaver are valid"), "{restored}");
    // The restored config has both the operator's edit and the port range that `cluster init` wrote.
    cluster.ok_on(
        "10.0.0.2",
        "grep '# ours' /etc/metastore/jobmaster.toml; grep 20000-20999 /etc/metastore/jobmaster.toml",
    );
    assert!(checklist_item(&cluster, "ports").contains("not checked: the cluster is frozen"));
    // Every suggested command must be in `WHILE_FROZEN`, and must succeed. The dry run lists each restored right with
    // the command that withdraws it.
    let withdrawals = cluster.ok(
        r#"metactl cluster unfreeze --dry-run -o json | grep -o '"withdraw":"[^"]*' | sed 's/.*"/metactl /'"#,
    );
    for printed in format!("{restored}\n{withdrawals}").split("metactl ").skip(1) {
        let is_run = WHILE_FROZEN.iter().any(|(command, _)| printed.starts_with(command));
        assert!(is_run || printed.starts_with("cluster unfreeze"), "no test runs metactl {printed}");
    }
    for (command, arguments) in WHILE_FROZEN {
        cluster.ok(&format!("metactl {command} {arguments}"));
    }
    // An administrator without the cluster directory finds the dispatchers too.
    cluster.ok(&format!("METASTORE_SECURE_DIR=/absent metactl --context {CLUSTER_DIRECTORY}/users/admin/context.toml team list"));
    // `unfreeze` lists the remaining rights. The commands above have withdrawn all of lee's.
    assert!(
        !cluster.ok("metactl cluster unfreeze --resume --keep-rights").contains("lee"),
        "lee still has a right"
    );
    cluster.retry_until_ok("metactl node list | grep 'jobmaster-2.*rack=b'");
}
