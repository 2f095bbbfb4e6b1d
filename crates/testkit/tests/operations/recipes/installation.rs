//! Follows the stages of an installation, and the procedure for sites that copy the files themselves.

use super::site::{CLUSTER_DIRECTORY, HOSTS, JAR, Site};

/// Follows the procedure that connects an etcd client. `metactl` stands in for etcdctl, because it has the same flags.
/// `cargo xtask conformance` runs etcdctl itself.
pub fn connect_an_application(site: &mut Site) {
    site.substitute("etcdctl", "metactl --context ''");
    site.follow("operate/install.md#connect-an-application");
}

#[test]
fn the_store_is_installed_first_and_nodes_are_added_later() {
    let Some(mut site) = Site::with_package(&[]) else { return };
    // The machines already have the package's files, so the steps that would install the package are disabled.
    site.substitute("sudo apt install", "true with");
    site.substitute("install metastore_0.6.0_amd64.deb", "install --timeout 2m");
    site.follow("operate/install.md#install-the-metastorage");
    connect_an_application(&mut site);
    site.ok("metactl backup save backups");
    let checklist = site.ok("metactl doctor --production --backups backups");
    assert_eq!(checklist.matches("skipped").count(), 4, "{checklist}");

    // Rehearsing a restore must change neither the store nor the backups.
    let fingerprint = "metactl endpoint hashkv; find backups -type f -exec cksum {} + | sort";
    let before = site.ok(fingerprint);
    site.follow("operate/restore.md#rehearse-a-restore");
    assert_eq!(site.ok(fingerprint), before);

    site.follow("operate/install.md#add-dispatchers-and-nodes");
    assert!(!site.ok("metactl doctor --production || true").contains("skipped"));

    // Store a secret, and then lose the cluster directory with the key that encrypts it.
    site.ok(&format!(
        "metactl secret put password <<< hunter2; rm -r {CLUSTER_DIRECTORY} ~/.config/metastore"
    ));
    site.follow("operate/secure-cluster.md#replace-a-lost-cluster-directory");
    // Re-encrypting the secret succeeds only if the procedure has recovered the old key.
    site.ok("metactl secret key add; metactl cluster push; metactl secret reencrypt");
    site.ok(&format!("metactl run submit --wait --trigger-id after {JAR} -- 1 10"));
    assert_eq!(site.ok_on("10.0.0.1", "find /etc/metastore -name '*.kept-*'"), "");
}

/// Copies a replica's files to its host, as a tool such as Ansible would.
fn copy_files(site: &Site, number: usize) {
    site.ok_on(&format!("10.0.0.{number}"), "mkdir -p /etc/metastore/secrets");
    site.ok(&format!(
        "tar -C {CLUSTER_DIRECTORY}/processes --owner metastore -c replica-{number} | ssh 10.0.0.{number} sudo tar -xC /etc/metastore/secrets"
    ));
}

#[test]
fn a_cluster_is_installed_and_changed_by_copying_files() {
    let Some(site) = Site::with_package(&[]) else { return };
    site.ok(&format!("metactl cluster init --replicas {}", HOSTS.join(",")));
    (1..=3).for_each(|number| copy_files(&site, number));
    site.follow("operate/archive.md#install-by-copying-files");
    site.ok("metactl put k v");

    // Replace the second host, which has lost power, with a fourth.
    site.cut_power("10.0.0.2");
    site.retry_until_ok("metactl put elected yes");
    site.follow("operate/archive.md#change-members-by-copying-files");
    [1, 3, 4].into_iter().for_each(|number| copy_files(&site, number));
    let steps = super::page::steps(&super::page::section("operate/archive.md#install-by-copying-files"));
    site.ok_on("10.0.0.4", &steps[0].commands);
    site.retry_until_ok("metactl cluster status --check");
    site.ok_on(
        "10.0.0.1",
        "grep 'cluster.initial.*replica-3=10.0.0.3:2380.*replica-4' /etc/metastore/replica.toml",
    );
    site.ok(
        "metactl backup save backups; metactl doctor --production --backups backups | grep 'skipped configs'",
    );

    // Any command boots the old host again. Its replica must learn that it was removed.
    site.ok_on("10.0.0.2", "true");
    site.retry_until_ok("metactl cluster status | grep 'the replaced replica-2 on 10.0.0.2'");
    site.retry_until_ok(
        "ssh 10.0.0.2 sudo journalctl -u metastore-replica | grep 'was removed from the cluster'",
    );
}
