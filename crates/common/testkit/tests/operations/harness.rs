//! Checks that the test helpers cannot skip a test silently, and that they notice the faults of a cluster's own processes.
//!
//! A *fault* is a log line that shows a denied request or a failed reconciler round. It fails the test, unless the test has
//! declared it with `injects` or `injects_outage`. Those methods only permit the line, and cause nothing.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::time::Duration;

use testkit::own_faults::logs_in;
use testkit::{Cluster, ClusterOptions, OwnFaults, eventually};

#[test]
#[should_panic(expected = "did not pass in its own process")]
fn in_own_process_fails_if_its_name_matches_no_test() {
    testkit::in_own_process("harness::no_such_test", &[]);
}

/// CI runs a test at its full size only if its name starts with `campaign_`. A test's name is the name of its thread.
#[test]
fn only_campaigns_may_scale_their_size() {
    let call_from_test = |name: &str| {
        let thread = std::thread::Builder::new().name(name.to_owned());
        let (quick, full) = (1, 1);
        thread.spawn(move || testkit::campaign_size(quick, full)).unwrap().join()
    };
    assert!(call_from_test("rounds::many_rounds").is_err());
    assert!(call_from_test("rounds::campaign_many_rounds").is_ok());
}

/// The log lines come from real processes, so this test also fails if their wording changes.
#[test]
fn dropping_a_cluster_fails_the_test_if_its_logs_have_an_undeclared_fault() {
    let (replicas, dispatchers, nodes) = (1, 1, 1);
    let cluster = Cluster::start(
        &ClusterOptions::new(replicas, dispatchers, nodes)
            .java(testkit::fake_java::SCRIPT)
            .set("quota", "1MiB"),
    );
    let logs = || logs_in(cluster.path());
    assert_eq!(cluster.faults().check(&logs()), Ok(()));
    // The check reports a node without a sandbox. Confirm that it passed because this node has one, where that is possible.
    let is_sandboxed = logs()["jobmaster-1.log"].contains("jobs run in a sandbox");
    assert!(is_sandboxed || testkit::sandbox::is_unavailable());

    // First fault: a node's request is denied, because nodes may not write tokens.
    let file = |name| cluster.files_of("jobmaster-1").join(name).display().to_string();
    let put =
        cluster.ctl().run(&["--cert", &file("tls.crt"), "--key", &file("tls.key"), "put", "/token/t", "v"]);
    assert!(!put.status.success());
    // Second fault: a reconciler fails, because a schedule cannot start its runs in a full store.
    let (input, jar) = (cluster.path().join("input"), testkit::binaries::root().join("examples/hello.jar"));
    std::fs::write(&input, format!("name: tick\ncron: '@every 1s'\nrun: {{jar: {jar:?}}}\n")).unwrap();
    cluster.ctl().ok(&["schedule", "apply", "-f", input.to_str().unwrap()]);
    // This value alone exceeds the quota of 1 MiB.
    std::fs::write(&input, vec![b'v'; 1100 << 10]).unwrap();
    let filled =
        cluster.ctl().command(&["put", "large"]).stdin(File::open(&input).unwrap()).output().unwrap();
    assert!(filled.status.success(), "{filled:?}");
    let denial = r#"role="node" action="Put""#;
    let full_store = "database space exceeded";
    eventually(Duration::from_secs(60), "the check finds both faults", || {
        let found = cluster.faults().check(&logs()).err().unwrap_or_default();
        if found.contains(denial) && found.contains(full_store) { Ok(()) } else { Err(found) }
    });

    // Declare only the second fault. Dropping the cluster must then report the first.
    cluster.faults().injects(full_store);
    let directory = cluster.path().to_owned();
    let panic = catch_unwind(AssertUnwindSafe(|| drop(cluster))).expect_err("the denial was not declared");
    let message = panic.downcast_ref::<String>().unwrap();
    assert!(message.contains(denial) && !message.contains(full_store), "{message}");
    // Package files are read-only, so make them writable before the cleanup.
    assert!(Command::new("chmod").args(["-R", "u+w"]).arg(&directory).status().unwrap().success());
    std::fs::remove_dir_all(directory).expect("a failed test keeps its directory");
}

#[test]
fn repeated_store_unavailable_errors_are_faults_unless_an_outage_was_declared() {
    let failed_round = |error: &str| {
        format!("WARN reconciler round failed; retrying reconciler=\"runs\" error=\"{error}\"\n")
    };
    let passes = |faults: &OwnFaults, log: String| faults.check(&[("d1".to_owned(), log)].into()).is_ok();
    let faults = OwnFaults::default();
    let unavailable = failed_round("the metastore is unavailable (no leader)");
    // Two failed rounds are tolerated, because a busy machine causes an occasional election. A third is a fault.
    assert!(passes(&faults, unavailable.repeat(2)));
    assert!(!passes(&faults, unavailable.repeat(3)));
    // Failures before the process reports that it is ready do not count.
    assert!(passes(&faults, unavailable.repeat(3) + "ready dispatcher\n"));
    // A declared outage excuses any number of them, but no other error.
    faults.injects_outage();
    assert!(passes(&faults, unavailable.repeat(3)));
    assert!(!passes(&faults, failed_round("etcdserver: permission denied")));

    // A denied request is a fault, unless the client has a user's role, such as viewer.
    let denial = |role: &str| format!(r#"{{"message":"request denied","user":"u","role":"{role}"}}"#);
    assert!(passes(&faults, denial("viewer")));
    assert!(["replica", "dispatcher", "node", "flink", ""].iter().all(|role| !passes(&faults, denial(role))));
    // A node without a sandbox is a fault too.
    assert!(!passes(&faults, "WARN jobs are not fully isolated: job.sandbox.mode is off".to_owned()));
}
