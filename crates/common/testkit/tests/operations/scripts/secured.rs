//! Tests `start-cluster.sh` and `local-cluster.sh` on secured clusters.
//!
//! `secure/` is the *cluster directory*: it has the CA, and the certificates and keys of every process. A *push* copies each
//! process's files from there to `secrets/` on its host.

use std::os::unix::fs::PermissionsExt as _;

use testkit::{Cluster, ClusterOptions, Ctl, own_address};

use super::assert_each_reports;
use super::home::{EXIT_CONFLICT, EXIT_FAILED, EXIT_USAGE, Home, HostLists, JobMasters, REST_PORT, serves};

/// Replaces ssh. The remote host has its own copy of the archive, in `remote/`. Programs in `remote/path/` replace
/// the system's. The last line runs the command with every path of the installation redirected to `remote/`.
pub(crate) const SSH: &str = r#"#!/bin/bash
while [ "$1" != -- ]; do shift; done
here=$(printf %q "$METASTORE_HOME")
exec env -i PATH="$METASTORE_HOME/remote/path:$PATH" bash -c "${3//"$here"/"$here/remote"}"
"#;

/// Returns the sorted names in a directory of the installation.
fn entries(home: &Home, dir: &str) -> Vec<String> {
    let entries = std::fs::read_dir(home.path(dir)).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Stops the processes of the remote host when it is dropped, even if the test fails.
pub(crate) struct StopRemoteOnDrop<'a>(pub &'a Home);

impl Drop for StopRemoteOnDrop<'_> {
    fn drop(&mut self) {
        for role in ["jobmaster", "replica"] {
            let mut stop = self.0.command(&format!("process.sh stop-all {role}"));
            let _ = stop.env("METASTORE_HOME", self.0.path("remote")).output();
        }
    }
}

#[test]
fn each_host_gets_only_its_own_files_and_reloads_renewed_ones() {
    let (local, remote) = (own_address(), own_address());
    // The scripts treat an IPv4-mapped loopback address as a remote host.
    let remote = format!("[::ffff:{remote}]");
    let mut home = Home::new(
        JobMasters::Separate,
        HostLists {
            replicas: &format!("{local}\n"),
            dispatchers: &format!("{local}\n"),
            jobmasters: &format!("{remote}\n"),
        },
    );
    home.fake_program("ssh", SSH);
    std::fs::create_dir(home.path("remote")).unwrap();
    for part in ["bin", "conf"] {
        std::os::unix::fs::symlink(home.path(part), home.path("remote").join(part)).unwrap();
    }
    home.secure();
    let _remote = StopRemoteOnDrop(&home);
    home.ok("metactl cluster cert issue alice --role viewer");
    let names = ["replica-1", "dispatcher-1", "jobmaster-1"];
    // The script warns that the remote host may not reach a loopback address, so stderr is not empty.
    let result = home.run("start-cluster.sh");
    assert_eq!(result.code, 0, "{result:?}");
    assert_eq!(result.stdout.matches("started").count(), names.len(), "{result:?}");
    assert!(!serves(local, 2379) && !serves(local, REST_PORT), "a port serves plain text");

    // Each host has only the keys of its own processes, and other users cannot read them.
    assert_eq!(entries(&home, "secrets"), ["PROCESSES", "dispatcher-1", "replica-1"]);
    assert_eq!(entries(&home, "remote/secrets"), ["PROCESSES", "jobmaster-1"]);
    assert_eq!(
        entries(&home, "remote/secrets/jobmaster-1"),
        ["ca.crt", "config.toml", "crl.pem", "tls.crt", "tls.key"]
    );
    let mode = |file| home.path(file).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(mode("remote/secrets/jobmaster-1"), 0o700);
    assert_eq!(mode("remote/secrets/jobmaster-1/tls.key"), 0o600);

    let admin = home.admin(&format!("{local}:2379"));
    let alice_reads = || {
        let mut list = home.command("metactl --command-timeout 1m run list");
        list.env("METACTL_CONTEXT", home.path("secure/users/alice/context.toml"))
            .output()
            .unwrap()
            .status
            .success()
    };
    assert_eq!(admin.json(&["node", "list"]).as_array().unwrap().len(), 2);
    let status = admin.ok(&["cluster", "status"]);
    assert!(status.contains("security: secured"), "{status}");
    assert!(alice_reads());

    // A revocation and a renewal must take effect without a restart.
    let pid = home.running_pid("dispatcher-1");
    home.ok("metactl cluster cert revoke alice");
    home.ok("metactl cluster cert renew jobmaster-1");

    // While the remote host's clock is behind, no host gets a new certificate.
    let fake_date = home.path("remote/path/date");
    let installed = home.path("remote/secrets/jobmaster-1/tls.crt");
    let before = std::fs::read(&installed).unwrap();
    std::fs::create_dir(home.path("remote/path")).unwrap();
    std::fs::write(&fake_date, "#!/bin/sh\nexec /bin/date -d -9hours \"$@\"\n").unwrap();
    std::fs::set_permissions(&fake_date, std::fs::Permissions::from_mode(0o755)).unwrap();
    for line in ["metactl cluster push", "metactl cluster push --force", "start-cluster.sh"] {
        let result = home.run(line);
        assert!(
            result.code != 0 && result.stderr.contains("certificate of jobmaster-1 is not valid before"),
            "{result:?}"
        );
        assert!(result.stderr.contains("this machine's clock is 9h ahead"), "{result:?}");
    }
    assert_eq!(std::fs::read(&installed).unwrap(), before);
    std::fs::remove_file(&fake_date).unwrap();
    assert_each_reports(&home.ok("start-cluster.sh --push"), &names, "installed");
    assert!(!alice_reads(), "the push returned before the revocation took effect");
    let log = std::fs::read_to_string(home.path("remote/log/jobmaster-1.log")).unwrap();
    assert!(
        log.lines().any(|line| line.contains("reloaded a TLS file") && line.contains("tls.crt")),
        "{log}"
    );
    assert_eq!(pid, home.running_pid("dispatcher-1"));

    // A revoked dispatcher gets no new encryption key. The saved `cluster.json` undoes this revocation afterwards.
    let keys = || std::fs::read(home.path("secure/processes/dispatcher-1/secrets.key")).unwrap();
    let before = keys();
    let cluster_json = std::fs::read(home.path("secure/cluster.json")).unwrap();
    home.ok("metactl cluster cert revoke dispatcher-1");
    home.ok("metactl secret key add");
    assert_eq!(keys(), before);

    // A push reports a running process that is missing from `cluster.json`. After each edit of that file, a
    // `cert revoke` makes `metactl` write the other files of the directory again.
    let mut state: serde_json::Value = serde_json::from_slice(&cluster_json).unwrap();
    state["processes"].as_array_mut().unwrap().retain(|process| process["name"] != "jobmaster-1");
    std::fs::write(home.path("secure/cluster.json"), state.to_string()).unwrap();
    home.ok("metactl cluster cert revoke jobmaster-1 --superseded");
    let result = home.run("metactl cluster push");
    assert!(
        result.code == EXIT_FAILED && result.stderr.contains("jobmaster-1: it is in the cluster, but not in"),
        "{result:?}"
    );
    std::fs::write(home.path("secure/cluster.json"), cluster_json).unwrap();
    home.ok("metactl cluster cert revoke jobmaster-1 --superseded");
    home.ok("metactl cluster push");

    // The scripts work while the CA is offline. Only `--push` needs the cluster directory.
    std::fs::rename(home.path("secure"), home.path("offline")).unwrap();
    assert_each_reports(
        &home.ok("stop-cluster.sh"),
        &["jobmaster-1", "dispatcher-1", "replica-1"],
        "stopped",
    );
    assert_eq!(home.run("start-cluster.sh --push").code, EXIT_USAGE);
}

#[test]
fn no_command_deletes_the_last_copy_of_a_secret_encryption_key() {
    let host = format!("{}\n", own_address());
    let mut home = Home::new(
        JobMasters::InDispatchers,
        HostLists { replicas: &host, dispatchers: &host, jobmasters: "" },
    );
    home.secure();
    let read = |file: &str| std::fs::read_to_string(home.path(file)).unwrap();
    // Replaces the cluster directory with a new one, and returns the line of the old one's key, which ends with its id.
    let lose_directory = || {
        let keys = read("secure/secrets.key");
        std::fs::remove_dir_all(home.path("secure")).unwrap();
        home.ok("metactl cluster init");
        keys.lines().last().unwrap().to_owned()
    };
    // Returns the contents of the key files that a push has set aside on the host.
    let kept = || {
        let names = entries(&home, "secrets/dispatcher-1").into_iter().filter(|name| name.contains(".kept-"));
        names.map(|name| read(&format!("secrets/dispatcher-1/{name}"))).collect::<String>()
    };
    home.ok("metactl cluster push --no-wait");
    // A push that would replace the host's key needs `--force`, and then copies that key into the new directory.
    let first = lose_directory();
    assert_eq!(home.run("metactl cluster push --no-wait").code, EXIT_CONFLICT);
    assert_eq!(home.run("metactl cluster push --no-wait --force").code, 0);
    assert!(
        read("secure/secrets.key").trim_end().ends_with(&first),
        "the old key must remain the active one"
    );

    // A key that is removed on purpose is archived in the cluster directory, and deleted from the host.
    home.ok("metactl secret key add");
    let first_id = first.rsplit(' ').next().unwrap();
    home.ok(&format!("metactl secret key remove {first_id}"));
    home.ok("metactl cluster push --no-wait");
    assert!(read("secure/secrets.key.removed").contains(&first));
    assert!(!read("secrets/dispatcher-1/secrets.key").contains(&first) && kept().is_empty());

    // If the main key file is lost, the key is recovered from the dispatcher's copy in the cluster directory.
    let current = read("secure/secrets.key").lines().last().unwrap().to_owned();
    std::fs::remove_file(home.path("secure/secrets.key")).unwrap();
    home.ok("metactl secret key add");
    assert!(read("secure/secrets.key").contains(&current));
    home.ok("metactl cluster push --no-wait");

    // The start script pushes the files without asking for `--force`, so the host sets its old key aside.
    let second = lose_directory();
    assert!(home.run("start-cluster.sh").stderr.contains("keeps it in"));
    assert!(kept().contains(&second));
}

#[test]
fn a_replica_does_not_start_empty_if_its_host_has_data_under_another_name() {
    let host = own_address();
    let mut home = Home::new(
        JobMasters::InDispatchers,
        HostLists { replicas: &format!("{host}\n"), dispatchers: "", jobmasters: "" },
    );
    // The variable names a cluster directory that does not exist yet, so the first start fails.
    home.env.insert("METASTORE_SECURE_DIR".into(), home.path("elsewhere").display().to_string());
    let result = home.run("start-cluster.sh");
    assert!(result.code == EXIT_FAILED && result.stderr.contains("run 'metactl cluster init'"), "{result:?}");

    // The new cluster directory names this host's replica `replica-1`, but the host has the data of `replica-4`.
    home.ok(&format!("metactl cluster init --replicas {host}"));
    std::fs::create_dir_all(home.path("data/replica-4")).unwrap();
    std::fs::write(home.path("data/replica-4/identity"), "").unwrap();
    std::fs::write(home.path("data/replica-4/addresses"), format!("listen.client={host}:2379\n")).unwrap();
    let result = home.run("start-cluster.sh");
    assert!(
        result.code == EXIT_FAILED && result.stderr.contains(&format!("as replica-4={host}")),
        "{result:?}"
    );
    assert_eq!(entries(&home, "data"), ["replica-4"]);
}

#[test]
fn a_secured_local_cluster_kills_and_restarts_its_leader() {
    let (replicas, dispatchers, nodes) = (1, 0, 0);
    let mut cluster = Cluster::start(&ClusterOptions::new(replicas, dispatchers, nodes));
    cluster.ctl().ok(&["put", "k", "v"]);
    assert_eq!(cluster.kill_leader(), cluster.endpoints[0]);
    cluster.restart("replica-1");
    assert_eq!(cluster.ctl().ok(&["get", "k", "--print-value-only"]), "v");
    let ca = cluster.path().join("secure/ca.crt").display().to_string();
    // Declare the denial of the anonymous read, so that the check of the logs accepts it.
    cluster.faults().injects(r#"user="" role="" action="Range""#);
    let anonymous = Ctl::new(&cluster.endpoints[0]).run(&["--cacert", &ca, "get", "k"]);
    assert!(!anonymous.status.success(), "a client without a credential could read the store");
}
