//! Destroys every disk of a secured cluster, and restores it from a backup with `start-cluster.sh --restore`. Also
//! restores a snapshot of etcd that way.
//!
//! The scripts treat `[::ffff:ADDRESS]` as a remote host. The fake ssh gives that host the installation in `remote/`.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt as _, symlink},
    process::Command,
};

use testkit::{Ctl, binaries, eventually, own_address};

use super::TIMEOUT;
use super::home::{Home, HostLists, JobMasters, ScriptResult};
use super::secured::{SSH, StopRemoteOnDrop};

/// Replaces Java. It appends the job's last argument, and the `content ...` lines of the files on its class path, to
/// `shared/starts`. The job keeps running if that argument is `forever`.
const JAVA: &str = r#"#!/bin/bash
[ "$1" = -version ] && { echo 'openjdk version "17.0.0"' >&2; exit 0; }
while [ "$1" != -cp ]; do shift; done
IFS=: read -ra files <<< "$2"
echo "${!#} $(grep -ah ^content "${files[@]}")" >> "${0%/*}/../shared/starts"
[ "${!#}" != forever ] || exec sleep 86400
"#;

/// Returns an installation with three replicas and two nodes, and a store endpoint. The first node is reached by ssh.
fn install() -> (Home, String) {
    let (host, remote) = (own_address(), own_address());
    let (replicas, nodes) = (format!("{host}\n").repeat(3), format!("[::ffff:{remote}]\n{host}\n"));
    let mut home = Home::new(
        JobMasters::Separate,
        HostLists { replicas: &replicas, dispatchers: &format!("{host}\n"), jobmasters: &nodes },
    );
    home.fake_program("ssh", SSH);
    home.fake_program("java", JAVA);
    fs::create_dir(home.path("remote")).unwrap();
    for part in ["bin", "conf"] {
        symlink(home.path(part), home.path("remote").join(part)).unwrap();
    }
    let (java, shared) = (home.path("fake-bin/java"), home.path("shared"));
    fs::create_dir(&shared)
        .and_then(|()| fs::set_permissions(&shared, Permissions::from_mode(0o777)))
        .unwrap();
    let config =
        format!("engine.process.java = {java:?}\njob.sandbox.write-paths = [{shared:?}]\nnode.slots = 2\n");
    fs::write(home.path("conf/jobmaster.toml"), config).unwrap();
    home.secure();
    home.faults.injects_outage();
    (home, format!("{host}:2379"))
}

/// Waits until the fake Java has recorded exactly these job starts.
fn await_starts(home: &Home, expected: &[&str]) {
    eventually(TIMEOUT, "the starts of the jobs", || {
        let starts = fs::read_to_string(home.path("shared/starts")).unwrap_or_default();
        if starts.lines().eq(expected.iter().copied()) { Ok(()) } else { Err(starts) }
    });
}

#[test]
fn a_cluster_that_lost_every_disk_runs_jobs_on_restored_packages() {
    let (home, endpoint) = install();
    let _remote = StopRemoteOnDrop(&home);
    let path = |below: &str| home.path(below).display().to_string();
    let restore = || {
        let mut command = home.command("start-cluster.sh --restore");
        ScriptResult::from_output(command.arg(path("backups")).output().unwrap())
    };

    // Fill the cluster with packages, jobs and credentials, and save a backup.
    assert_eq!(home.run("start-cluster.sh").code, 0);
    let admin = home.admin(&endpoint);
    let ctl = |args: &[&str]| admin.ok(&[&["--command-timeout", "1m"], args].concat());
    for name in ["lib", "old"] {
        fs::write(home.path("part.jar"), format!("content of {name}\n")).unwrap();
        ctl(&["icp", "create", &format!("{name}:1"), &path("part.jar")]);
    }
    let hello = binaries::root().join("examples/hello.jar").display().to_string();
    let uploaded = ctl(&["jar", "upload", &hello]);
    let submit_and_wait =
        |id| ctl(&["run", "submit", "--trigger-id", id, "-C", "lib:1", "--wait", &uploaded, id]);
    submit_and_wait("used");
    // This job has a private JAR, and pins a package that is being removed.
    ctl(&["run", "submit", "--trigger-id", "running", "-C", "old:1", &hello, "forever"]);
    let mut starts = vec!["used content of lib", "forever content of old"];
    await_starts(&home, &starts);
    ctl(&["icp", "remove", "old:1"]);
    ctl(&["token", "create", "ci", "--role", "submitter"]);
    ctl(&["team", "create", "pay", "--private"]);
    ctl(&["team", "add", "pay", "ci", "--role", "admin"]);
    // The fourth line of that file is a login session of ben@example.com.
    let session =
        include_str!("../../../../../domain/records/testdata/teams-and-logins.json").lines().nth(3).unwrap();
    ctl(&["put", "/login/session/0123456789abcdef", session]);
    // No node has 99 slots, so this job is still queued when the backup is saved. With restart strategy `none`, it may
    // run at most once.
    ctl(&[
        "run",
        "submit",
        "--trigger-id",
        "once",
        "-p",
        "99",
        "-D",
        "restart-strategy.type=none",
        &uploaded,
    ]);
    let saved = admin.json(&["--command-timeout", "1m", "backup", "save", &path("backups")]);
    assert_eq!(saved["packages"], 4, "lib:1, old:1, the uploaded JAR and the private JAR: {saved}");

    // A restore is rejected while a replica runs or has data. Stop the cluster, and delete every disk.
    assert!(restore().stderr.contains("replica-1 is running"));
    assert_eq!(home.run("stop-cluster.sh").code, 0);
    // While the nodes stop, the job may have moved to the one that stopped last, so forget the recorded starts.
    fs::write(home.path("shared/starts"), "").unwrap();
    starts.clear();
    assert!(restore().stderr.contains("replica-1 has data"));
    let disks = ["data", "log", "run", "secrets"].map(|part| [path(part), path(&format!("remote/{part}"))]);
    for (program, flags) in [("chmod", ["-R", "u+w"]), ("rm", ["-r", "--"])] {
        assert!(Command::new(program).args(flags).args(disks.as_flattened()).status().unwrap().success());
    }

    // The restored cluster is frozen until the operator has reviewed it. "was secured" would be the warning about a
    // restore without security, which the end of this test provokes.
    let result = restore();
    assert!(
        result.stderr.contains("to decide: tokens that were revoked")
            && !result.stderr.contains("was secured"),
        "{result:?}"
    );
    assert!(result.code == 0 && result.stdout.contains("jobmaster-1: restored 4 packages"), "{result:?}");
    assert!(result.stderr.trim_end().ends_with("run: metactl cluster unfreeze"), "{result:?}");
    // The only entry must be the directory of jobmaster-1.
    assert_eq!(
        fs::read_dir(home.path("remote/data")).unwrap().count(),
        1,
        "the temporary copy of the backup was not deleted"
    );
    assert_eq!(admin.json(&["node", "list"]), serde_json::json!([]), "a node registered while frozen");
    // Both commands point to `cluster unfreeze`. No package is reported as LOST, although no node is registered.
    for args in [&["run", "submit", &uploaded][..], &["doctor"]] {
        let result = ScriptResult::from_output(
            home.command("metactl --context secure/users/admin/context.toml")
                .current_dir(path(""))
                .args(args)
                .output()
                .unwrap(),
        );
        assert!(
            format!("{result:?}").contains("cluster unfreeze") && !result.stdout.contains("LOST"),
            "{result:?}"
        );
    }
    assert!(
        !ctl(&["get", "--prefix", "/login/session/"]).contains("ben@"),
        "a login session survived the restore"
    );
    let review = admin.json(&["cluster", "unfreeze", "--dry-run"]);
    assert!(review["frozen"] == true && review["rights"][1]["right"] == "admin of team pay", "{review}");
    // The job `running` starts again. The job `once` does not, because it may have started after the backup.
    ctl(&["cluster", "unfreeze", "--resume", "--keep-tokens", "--keep-rights"]);
    assert!(ctl(&["job", "status", "once"]).contains("at most once"));
    starts.push("forever content of old");
    await_starts(&home, &starts);

    // The old trigger id is still deduplicated, and a new job runs on a restored package.
    submit_and_wait("used");
    submit_and_wait("new");
    starts.push("new content of lib");
    await_starts(&home, &starts);
    assert_eq!(admin.json(&["job", "list"]).as_array().unwrap().len(), 4, "used, running, once and new");
    // A restore adds a billion to the revision.
    let revision = admin.json(&["put", "k", "v"])["header"]["revision"].as_i64().unwrap();
    assert!(revision > saved["revision"].as_i64().unwrap() + 1_000_000_000);
    eventually(TIMEOUT, "the other node has fetched the package", || {
        let copy = fs::read_to_string(home.path("data/jobmaster-2/work/icp/lib/1/part.jar"));
        assert_eq!(copy.map_err(|error| error.to_string())?, "content of lib\n");
        Ok(())
    });

    // Restoring into an unsecured replica prints a warning.
    let unsecured_restore = home
        .command("metactl backup restore")
        .arg(path("backups"))
        .args(["--set", &format!("data-dir={}", path("open"))])
        .output();
    let result = ScriptResult::from_output(unsecured_restore.unwrap());
    assert!(result.code == 0 && result.stderr.contains("the old cluster was secured"), "{result:?}");
}

#[test]
fn every_package_is_ready_again_after_all_records_are_deleted_and_restored() {
    let host = own_address();
    let (one, two) = (format!("{host}\n"), format!("{host}\n").repeat(2));
    let mut home =
        Home::new(JobMasters::Separate, HostLists { replicas: &one, dispatchers: &one, jobmasters: &two });
    home.secure();
    home.faults.injects_outage();
    assert_eq!(home.run("start-cluster.sh").code, 0);
    let admin = home.admin(&format!("{host}:2379"));
    let ctl = |args: &[&str]| admin.ok(&[&["--command-timeout", "1m"], args].concat());
    let path = |below: &str| home.path(below).display().to_string();
    let create = |package: &str, content: &str| {
        fs::write(home.path("part"), content).unwrap();
        ctl(&["icp", "create", package, &path("part")]);
    };
    let copies = |package: &str| {
        [1, 2].map(|n| {
            fs::read_to_string(home.path(&format!("data/jobmaster-{n}/work/icp/{package}/part"))).ok()
        })
    };
    let await_copies = |package: &str, content: Option<&str>| {
        eventually(TIMEOUT, "the copies on both nodes", || {
            let found = copies(package);
            if found.iter().all(|it| it.as_deref() == content) { Ok(()) } else { Err(format!("{found:?}")) }
        });
    };
    let await_health = || {
        eventually(TIMEOUT, "a healthy cluster of three processes", || {
            let status = admin.json(&["cluster", "status"]);
            let registered = ctl(&["get", "--prefix", "/node/", "--keys-only"]).matches("/node/").count();
            if status["verdict"] == "healthy" && registered == 3 { Ok(()) } else { Err(status.to_string()) }
        });
    };
    create("lib:1", "library");
    create("model:1", "weights");
    ctl(&["jar", "upload", &binaries::root().join("examples/hello.jar").display().to_string()]);
    ctl(&["backup", "save", &path("backups")]);
    ctl(&["snapshot", "save", &path("store.snap")]);

    // The snapshot has no files, so its packages depend on what the nodes have kept.
    for source in ["store.snap", "backups"] {
        ctl(&["del", "", "--prefix", "--include-records"]);
        await_health();
        await_copies("model/1", None);
        create("lib:1", "another library");
        await_copies("lib/1", Some("another library"));

        assert_eq!(home.run("stop-cluster.sh").code, 0);
        fs::remove_dir_all(home.path("data/replica-1")).unwrap();
        let restored = home.command("start-cluster.sh --restore").arg(path(source)).output().unwrap();
        assert!(restored.status.success(), "{restored:?}");
        ctl(&["cluster", "unfreeze"]);
        await_copies("lib/1", Some("library"));
        await_copies("model/1", Some("weights"));
        eventually(TIMEOUT, "every package is READY", || {
            let listed = ctl(&["icp", "list", "--all"]);
            if listed.matches("READY").count() == 3 { Ok(()) } else { Err(listed) }
        });
        await_health();
    }
}

#[test]
fn a_restored_store_serves_its_users_only_once_they_are_confirmed() {
    let host = own_address();
    let replicas = format!("{host}\n");
    let mut home = Home::new(
        JobMasters::InDispatchers,
        HostLists { replicas: &replicas, dispatchers: "", jobmasters: "" },
    );
    home.secure();
    assert_eq!(home.run("start-cluster.sh").code, 0);
    let metactl = |line: &str| {
        let mut command = home.command(&format!("metactl --context secure/users/admin/context.toml {line}"));
        ScriptResult::from_output(command.current_dir(home.path("")).output().unwrap())
    };
    fs::write(home.path("password"), "sesame").unwrap();
    let mut add_user = home.command("metactl --context secure/users/admin/context.toml user add ops");
    let password = fs::File::open(home.path("password")).unwrap();
    assert!(add_user.current_dir(home.path("")).stdin(password).status().unwrap().success());
    for line in [
        "user add root --no-password",
        "user grant-role root root",
        "user grant-role ops root",
        "auth enable",
        "snapshot save store.snap",
    ] {
        let result = metactl(line);
        assert_eq!(result.code, 0, "{line}: {result:?}");
    }
    assert_eq!(home.run("stop-cluster.sh").code, 0);
    fs::remove_dir_all(home.path("data")).unwrap();
    let restored = home.command("start-cluster.sh --restore").arg(home.path("store.snap")).output().unwrap();
    assert!(restored.status.success(), "{restored:?}");

    // The user's password takes precedence over the admin's certificate.
    let put = || metactl("--user ops:sesame put k v");
    assert!(put().stderr.contains("serves no store user"), "{:?}", put());
    let undecided = metactl("cluster unfreeze");
    assert!(undecided.stdout.contains("ops") && undecided.stderr.contains("--keep-rights"), "{undecided:?}");
    assert_eq!(metactl("cluster unfreeze --keep-rights").code, 0);
    assert_eq!(put().code, 0);
}

#[test]
fn a_snapshot_of_etcd_is_sent_to_a_replica_and_restored() {
    let remote = own_address();
    let mut home = Home::new(
        JobMasters::InDispatchers,
        HostLists { replicas: &format!("[::ffff:{remote}]\n"), dispatchers: "", jobmasters: "" },
    )
    .unsecured("the snapshot has etcd's own users");
    home.fake_program("ssh", SSH);
    home.env.insert("METASTORE_HOME".into(), home.path("bin").parent().unwrap().display().to_string());
    fs::create_dir(home.path("remote")).unwrap();
    for part in ["bin", "conf"] {
        symlink(home.path(part), home.path("remote").join(part)).unwrap();
    }
    fs::write(home.path("conf/replica.toml"), "security.insecure = true\n").unwrap();
    let _remote = StopRemoteOnDrop(&home);
    let file = binaries::root().join("crates/store/etcd-snapshot/testdata/v3.7.db");
    let result =
        ScriptResult::from_output(home.command("start-cluster.sh --restore").arg(file).output().unwrap());
    assert!(
        result.code == 0 && result.stdout.contains("replica-1: restored 53 keys of revision 12"),
        "{result:?}"
    );
    // The user `app`, its password and the value of `k` are from `etcd-snapshot/testdata/make.sh`.
    let get = ["--user", "app:word", "get", "k", "--print-value-only"];
    assert_eq!(Ctl::new(&format!("{remote}:2379")).ok(&get).trim(), "4");
}
