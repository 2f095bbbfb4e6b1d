//! Follows the stages of an installation, and the procedure for sites that copy the files themselves.

use super::systemd_cluster::{CLUSTER_DIRECTORY, HOSTS, JAR, SystemdCluster};

/// Follows the procedure that connects an etcd client. `metactl` stands in for etcdctl, because it has the same flags.
/// `cargo xtask conformance` runs etcdctl itself.
pub(crate) fn connect_an_application(cluster: &mut SystemdCluster) {
    cluster.substitute("etcdctl", "metactl --context ''");
    cluster.follow("operate/install.md#connect-an-application");
}

#[test]
fn the_store_is_installed_first_and_nodes_are_added_later() {
    let Some(mut cluster) = SystemdCluster::boot_with_package_or_skip(&[]) else { return };
    // The machines already have the package's files, so the steps that would install the package are disabled: `true`
    // ignores its arguments, and `cluster install` gets no package.
    cluster.substitute("sudo apt install", "true with");
    cluster.substitute("install metastore_0.8.0_amd64.deb", "install --timeout 2m");
    cluster.follow("operate/install.md#install-the-metastorage");
    connect_an_application(&mut cluster);
    cluster.ok("metactl backup save backups");
    let checklist = cluster.ok("metactl doctor --production --backups backups");
    assert_eq!(checklist.matches("skipped").count(), 4, "four items need nodes: {checklist}");

    // Rehearsing a restore must change neither the store nor the backups.
    let fingerprint = "metactl endpoint hashkv; find backups -type f -exec cksum {} + | sort";
    let before = cluster.ok(fingerprint);
    cluster.follow("operate/restore.md#rehearse-a-restore");
    assert_eq!(cluster.ok(fingerprint), before);

    cluster.follow("operate/install.md#add-dispatchers-and-nodes");
    assert!(!cluster.ok("metactl doctor --production || true").contains("skipped"));

    // Store a secret, and then lose the cluster directory with the key that encrypts it.
    cluster.ok(&format!(
        "metactl secret put password <<< hunter2; rm -r {CLUSTER_DIRECTORY} ~/.config/metastore"
    ));
    cluster.follow("operate/secure-cluster.md#replace-a-lost-cluster-directory");
    // Re-encrypting the secret succeeds only if the procedure has recovered the old key.
    cluster.ok("metactl secret key add; metactl cluster push; metactl secret reencrypt");
    // The arguments make the job run one step of 10 ms.
    cluster.ok(&format!("metactl run submit --wait --trigger-id after {JAR} -- 1 10"));
    // A push renames a key file to `*.kept-*` if it would otherwise destroy the key. That must not have been necessary.
    assert_eq!(cluster.ok_on("10.0.0.1", "find /etc/metastore -name '*.kept-*'"), "");
}

/// Copies a replica's files to its host, as a tool such as Ansible would.
fn copy_files(cluster: &SystemdCluster, number: usize) {
    cluster.ok_on(&format!("10.0.0.{number}"), "mkdir -p /etc/metastore/secrets");
    cluster.ok(&format!(
        "tar -C {CLUSTER_DIRECTORY}/processes --owner metastore -c replica-{number} | ssh 10.0.0.{number} sudo tar -xC /etc/metastore/secrets"
    ));
}

#[test]
fn a_cluster_is_installed_and_changed_by_copying_files() {
    let Some(cluster) = SystemdCluster::boot_with_package_or_skip(&[]) else { return };
    cluster.ok(&format!("metactl cluster init --replicas {}", HOSTS.join(",")));
    (1..=3).for_each(|number| copy_files(&cluster, number));
    cluster.follow("operate/archive.md#install-by-copying-files");
    cluster.ok("metactl put k v");

    // Replace the second host, which has lost power, with a fourth.
    cluster.cut_power("10.0.0.2");
    // The lost replica may have been the leader. Wait until the store accepts writes again.
    cluster.retry_until_ok("metactl put elected yes");
    cluster.follow("operate/archive.md#change-members-by-copying-files");
    [1, 3, 4].into_iter().for_each(|number| copy_files(&cluster, number));
    // The new host needs only the first step of the installation.
    let steps = super::page::steps(&super::page::section("operate/archive.md#install-by-copying-files"));
    cluster.ok_on("10.0.0.4", &steps[0].commands);
    cluster.retry_until_ok("metactl cluster status --check");
    cluster.ok_on(
        "10.0.0.1",
        "grep 'cluster.initial.*replica-3=10.0.0.3:2380.*replica-4' /etc/metastore/replica.toml",
    );
    // `doctor` cannot compare the hosts' configs, because `cluster install` does not manage these hosts.
    cluster.ok(
        "metactl backup save backups; metactl doctor --production --backups backups | grep 'skipped configs'",
    );

    // The old host returns. Its replica must learn that it was removed.
    cluster.power_on("10.0.0.2");
    cluster.retry_until_ok("metactl cluster status | grep 'the replaced replica-2 on 10.0.0.2'");
    cluster.retry_until_ok(
        "ssh 10.0.0.2 sudo journalctl -u metastore-replica | grep 'was removed from the cluster'",
    );
}
