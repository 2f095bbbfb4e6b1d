//! Runs the manual's procedures on real processes, as an operator would. Each test causes a problem, follows a section of a
//! page, and checks the result. `page` has the conventions for writing a procedure, and `site` has the machines.

mod fits;
mod page;
mod site;
mod tls;

use site::Site;

const THREE: [&str; 3] = ["r1", "r2", "r3"];

#[test]
fn lost_majority() {
    let site = Site::start(&THREE);
    site.ok("metactl put k v");
    // What is acknowledged is on a majority, perhaps without r1.
    site.ok("metactl --endpoints 10.0.0.1:2379 get k");
    for gone in ["r2", "r3"] {
        site.dies(gone);
        site.configure(gone);
    }
    site.follow("operate/members.md#recover-from-quorum-loss");
    for endpoint in ["10.0.0.2:2379", "10.0.0.3:2379"] {
        assert_eq!(site.ok(&format!("metactl --endpoints {endpoint} get k --print-value-only")), "v");
    }
}

/// r2 has a small disk of its own, which somebody fills.
#[test]
fn full_disk() {
    let site = Site::start(&THREE);
    if !site.try_on("r2", "mount -t tmpfs tmpfs /var/backups") {
        return testkit::skip(testkit::Missing::Feature("the right to mount a tmpfs"));
    }
    site.ok_on("r2", SMALL_DISK);
    site.ok("for i in $(seq 10 19); do metactl put old/$i v; done; metactl put new v; metactl put gone v");
    site.ok_on("r2", "systemctl stop metastore-replica; cat /dev/zero > /var/lib/metastore/copy.tar || true");
    site.ok_on("r2", "systemctl start metastore-replica");
    site.ok("metactl endpoint health --cluster --wait 1m");
    site.soon("! metactl put new w");
    // Without r1 nothing is written but with r2's disk.
    site.ok_on("r1", "systemctl stop metastore-replica");
    let through_r2 = "metactl --endpoints 10.0.0.2:2379";
    assert_eq!(site.ok(&format!("{through_r2} get new --print-value-only")), "v");
    assert_eq!(site.ok(&format!("{through_r2} del gone")), "1");
    site.ok(&format!("{through_r2} compact"));
    site.ok_on("r1", "systemctl start metastore-replica");
    site.ok("metactl endpoint health --cluster --wait 1m");
    site.follow("operate/disks.md#recover-from-a-full-disk");
}

const SMALL_DISK: &str = "
    systemctl stop metastore-replica
    mv /var/lib/metastore/replica /var/backups
    mount -t tmpfs -o size=256m tmpfs /var/lib/metastore
    mv /var/backups/replica /var/lib/metastore
    systemctl start metastore-replica";

/// A run that began before the store asked goes on, and a new one is taken.
#[test]
fn users_and_roles() {
    let site = with_a_run();
    site.follow("operate/secure-cluster.md#enable-store-authentication");
    let root = "export METACTL_USER='root:correct horse';";
    site.soon(&format!("{root} metactl job list | grep RUNNING"));
    let jar = testkit::binaries::root().join("examples/hello.jar");
    site.ok(&format!("{root} metactl run submit --trigger-id after {}", jar.display()));
    site.soon(&format!("{root} metactl job list | grep -c RUNNING | grep 2"));
}

#[test]
fn moving_from_etcd() {
    let site = beside_an_etcd();
    site.follow("operate/from-etcd.md#move-with-a-snapshot");
    site.follow("operate/from-etcd.md#move-back-to-etcd");
    assert_eq!(site.ok("metactl get app/17 --print-value-only"), "v17");
    // The eighth put had revision 9.
    assert_eq!(site.ok("metactl get app/ --prefix --rev 9 --count-only"), "8");
    let magic = site.ok_on("r1", "od -An -tx1 -j16 -N4 /var/backups/metastore.db");
    assert_eq!(magic.trim(), "ed da 0c ed", "not a bbolt file");
}

#[test]
fn mirroring_from_etcd() {
    let site = beside_an_etcd();
    site.follow("operate/from-etcd.md#move-with-a-mirror");
    assert_eq!(site.ok("metactl get app/17 --print-value-only"), "v17");
}

/// The old store stands in for an etcd: the same API, and no download. `cargo xtask conformance` compares the two.
fn beside_an_etcd() -> Site {
    let site = Site::start(&THREE);
    site.write("r4", "/etc/metastore/replica.toml", OLD);
    site.ok_on("r4", "systemctl start metastore-replica");
    let old = "metactl --endpoints 10.0.0.4:2379";
    site.soon(&format!("{old} endpoint health"));
    site.ok(&format!("for i in $(seq 10 29); do {old} put app/$i v$i; done"));
    site
}

const OLD: &str = r#"
node.name = "old"
data-dir = "/var/lib/metastore/replica"
listen.client = "10.0.0.4:2379"
listen.peer = "10.0.0.4:2380"
security.insecure = true
"#;

/// `FLINK_REST` is where a Flink cluster serves, `FLINK_HOME` an installation of its version, `FLINK_JAR` a job without an end.
#[test]
fn flink() {
    let [Ok(rest), Ok(home), Ok(jar)] = ["FLINK_REST", "FLINK_HOME", "FLINK_JAR"].map(std::env::var) else {
        return testkit::skip(testkit::Missing::Service("FLINK_REST"));
    };
    let mut site = Site::start(&THREE);
    site.is_at("flink-1:8081", &rest);
    with_a_dispatcher(&site);
    let install = format!("ln -s {home} /opt/flink");
    site.ok_on("r1", &install);
    site.ok(&format!("{install}; cp {jar} prices.jar"));
    site.follow("jobs/flink.md#run-and-upgrade-a-job");
    site.ok("metactl deployment delete prices --force");
    site.soon("metactl job list | grep CANCELED");
}

#[test]
fn schedules() {
    let site = Site::start(&THREE);
    with_a_dispatcher(&site);
    site.ok(&format!("cp {} report.jar", testkit::binaries::root().join("examples/hello.jar").display()));
    site.follow("jobs/schedules.md#create-a-schedule");
    site.follow("jobs/schedules.md#run-past-due-times");
    // The triggered job never ends, and the backfill waits for it.
    site.ok("metactl run cancel $(metactl run list | grep -o '^nightly-[^ ]*-m1')");
    site.soon("metactl schedule describe nightly | grep nightly-20260101T013000Z");
}

/// A site with a dispatcher on r1, and a run that has done its part: its job has been started.
fn with_a_run() -> Site {
    let site = Site::start(&THREE);
    with_a_dispatcher(&site);
    let jar = testkit::binaries::root().join("examples/hello.jar");
    site.ok(&format!("metactl run submit --trigger-id nightly {}", jar.display()));
    site.soon("metactl job list | grep RUNNING");
    site.soon("metactl run list | grep STARTED");
    site
}

fn with_a_dispatcher(site: &Site) {
    site.write("r1", "/opt/java", JAVA);
    site.write("r1", "/etc/metastore/dispatcher.toml", DISPATCHER);
    site.ok_on("r1", "chmod +x /opt/java; systemctl start metastore-dispatcher");
    site.soon("metactl node list | grep d1");
}

/// Whatever it is told to run runs for ever.
const JAVA: &str = r#"#!/bin/sh
[ "$1" = -version ] && { echo 'openjdk version "17.0.0"' >&2; exit 0; }
exec sleep 86400
"#;

const DISPATCHER: &str = r#"
node.name = "d1"
store.endpoints = ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]
listen.rest = "10.0.0.1:8081"
listen.node = "10.0.0.1:8092"
work-dir = "/var/lib/metastore/dispatcher/work"
engine.process.java = "/opt/java"
security.insecure = true
"#;

#[test]
fn backup_and_restore_and_resume() {
    let site = with_a_run();
    // As under systemd: the directory is the replica's user's. Only root can give it away.
    let given = site.try_on("r1", "chown 12345 /var/lib/metastore");
    site.follow("operate/backup.md#restore-a-backup");
    site.soon("metactl job list | grep RUNNING");
    let owner =
        "cd /var/lib/metastore; stat -c %u replica replica/*/ dispatcher dispatcher/work/{,lock,icp/*/*/*}";
    assert!(
        !given || site.ok_on("r1", owner).lines().all(|user| user == "12345"),
        "root has restored for itself"
    );
}

#[test]
fn backup_and_restore_and_fail() {
    let site = with_a_run();
    site.follow_second_way("operate/backup.md#restore-a-backup");
    site.soon("metactl job list | grep FAILED");
    let lease = site.ok(r#"metactl get /job/ --prefix -o json | grep -o '"lease":[0-9]*' | cut -d : -f 2"#);
    let lease = site.ok(&format!("metactl lease timetolive $(printf %x {lease})"));
    assert!(lease.contains("2592000"), "--job-retention was ignored: {lease}");
}

#[test]
fn every_procedure_has_a_test() {
    let tests = concat!(include_str!("mod.rs"), include_str!("tls.rs"));
    let procedures = page::procedures();
    assert!(procedures.iter().any(|link| link.starts_with("operate/members.md#")), "{procedures:?}");
    for link in procedures {
        assert!(tests.contains(&format!("follow(\"{link}\")")), "no test follows {link}");
    }
}
