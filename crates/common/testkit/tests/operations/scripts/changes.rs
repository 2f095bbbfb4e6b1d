//! Tests `metactl cluster restart`, `grow`, `shrink` and `replace` on one machine. `cargo xtask conformance operations`
//! runs them on separate hosts.

use testkit::{Ctl, own_address};

use super::assert_each_reports;
use super::home::{
    EXIT_CONFLICT, EXIT_FAILED, EXIT_NOT_FOUND, EXIT_USAGE, Home, HostLists, JobMasters, is_metastored,
};

#[test]
fn the_only_replica_can_be_restarted_and_replaced_but_not_removed() {
    let (a, b) = (own_address(), own_address());
    let mut home = Home::new(
        JobMasters::InDispatchers,
        HostLists {
            replicas: &format!("# the store\n{a}\n"),
            dispatchers: &format!("{a}\n"),
            jobmasters: "",
        },
    )
    .unsecured("the commands edit the lists, which only an unsecured cluster uses");
    home.env.insert("METASTORE_HOME".into(), home.path("").display().to_string());
    home.env.insert("METACTL_ENDPOINTS".into(), format!("{a}:2379"));
    home.env.insert("METACTL_COMMAND_TIMEOUT".into(), "30s".into());
    home.faults.injects_outage();
    home.ok("start-cluster.sh");
    home.ok("metactl put kept yes");
    let first_pid = home.running_pid("replica-1");

    // Invalid or unsafe changes are rejected.
    let fails = |arguments: &str, code, text: &str| {
        let result = home.run(&format!("metactl cluster {arguments}"));
        assert!(result.code == code && result.stderr.contains(text), "{arguments}: {result:?}");
    };
    fails("restart", EXIT_CONFLICT, "--allow-downtime; nothing was changed");
    fails("shrink replica-1", EXIT_CONFLICT, "would have no replica");
    fails("shrink replica-2", EXIT_NOT_FOUND, "no host or process");
    fails("grow", EXIT_USAGE, "name the hosts");
    fails("grow --replicas 127.0.0.1:70000", EXIT_USAGE, "is not HOST");
    fails(&format!("grow --dispatchers {a}:2380"), EXIT_USAGE, "replica-1 already uses that port");
    fails(&format!("grow --jobmasters {b}"), EXIT_USAGE, "JOB_MASTERS is not used");
    fails(
        &format!("upgrade {}", testkit::binaries::root().join("conf").display()),
        EXIT_USAGE,
        "is not a release",
    );
    // `a` is already a host of the cluster, so growing onto it changes nothing.
    assert_eq!(home.ok(&format!("metactl cluster grow --hosts {a} --dry-run")), ["nothing to do"]);

    // With an invalid config, a restart fails before it stops the process. The restart stays recorded as unfinished.
    let config = std::fs::read(home.path("conf/replica.toml")).unwrap();
    std::fs::write(home.path("conf/replica.toml"), "mistyped = 1\n").unwrap();
    fails("restart --allow-downtime", EXIT_FAILED, "unknown key mistyped");
    // Abandoning the unfinished command cancels any drain that it may have started. Start a drain by hand, and pass
    // `--abandon` to a `grow` that changes nothing else.
    home.ok("metactl node drain dispatcher-1");
    assert_eq!(
        home.ok(&format!("metactl cluster grow --hosts {a} --abandon")),
        ["no process needed a change"]
    );
    assert_eq!(Ctl::new(&format!("{a}:2379")).json(&["node", "list"])[0]["draining"], false);
    // Leave another restart unfinished, and then repair the config.
    fails("restart replica-1 --allow-downtime", EXIT_FAILED, "unknown key mistyped");
    assert_eq!(home.running_pid("replica-1"), first_pid);
    std::fs::write(home.path("conf/replica.toml"), config).unwrap();
    // No other change may start until the unfinished one is repeated or abandoned.
    fails("restart dispatcher-1", EXIT_CONFLICT, "'metactl cluster restart replica-1' is unfinished");
    // Simulate a restart that was interrupted between the stop and the start. Repeating the command completes it.
    home.ok("process.sh stop replica-1");
    let result = home.run("metactl cluster restart replica-1 --allow-downtime");
    assert!(result.code == 0 && home.running_pid("replica-1") != first_pid, "{result:?}");

    // The dispatcher knows only the old replica, so it must restart before that one leaves.
    let old_pid = home.running_pid("replica-1");
    let result = home.run(&format!("metactl cluster replace replica-1 {b}"));
    assert!(
        result.stdout.starts_with("added replica-2; removed replica-1; restarted dispatcher-1;"),
        "{result:?}"
    );
    assert!(!is_metastored(old_pid) && !home.path("data/replica-1").exists());
    assert_eq!(std::fs::read_to_string(home.path("conf/REPLICAS")).unwrap(), format!("# the store\n{b}\n"));
    // The first line only says that JOB_MASTERS is not used.
    assert_each_reports(
        &home.ok("start-cluster.sh")[1..],
        &["replica-2", "dispatcher-1"],
        "is already running",
    );
    let ctl = Ctl::new(&format!("{b}:2379"));
    assert_eq!(ctl.ok(&["get", "kept", "--print-value-only"]), "yes");
    assert_eq!(ctl.json(&["node", "list"])[0]["state"], "alive");
}
