//! Tests the scripts in the archive's `bin/`, which start and stop clusters of real processes from host lists.
//!
//! Each host is a loopback address that only one test uses, so the default ports are free on it. `over_ssh` tests hosts
//! that are reached by ssh.

mod bin_dir;
mod changes;
mod closed_connection;
mod edited_lists;
mod find_java;
mod home;
mod over_ssh;
mod pid_files;
mod port_conflicts;
mod restore;
mod secured;

use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Duration;

use home::{
    EXIT_FAILED, EXIT_USAGE, Home, HostLists, JobMasters, NODE_PORT, PORT_STEP, REST_PORT, ScriptResult,
    is_metastored, serves,
};
use testkit::{Ctl, Signal, eventually, own_address, send_signal};

/// The longest wait for any condition.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Asserts that there is one line for each process in `names`, in that order, and that each line contains `status`.
#[track_caller]
fn assert_each_reports(lines: &[String], names: &[&str], status: &str) {
    assert_eq!(lines.len(), names.len(), "{status}: {lines:?}");
    for (line, name) in lines.iter().zip(names) {
        assert!(
            line.contains(status) && line.split(' ').any(|word| word == *name),
            "{name} {status}: {lines:?}"
        );
    }
}

/// The processes of the first test, in the order in which they start.
const PROCESSES: [&str; 7] =
    ["replica-1", "replica-2", "replica-3", "dispatcher-1", "dispatcher-2", "jobmaster-1", "jobmaster-2"];

/// A process's name follows from its line in the list, and its port from its position among the processes of its host.
/// Loopback hosts must not need ssh.
#[test]
fn starting_and_stopping_a_cluster_on_three_hosts_is_idempotent() {
    let (a, b, c) = (own_address(), own_address(), own_address());
    let replicas = format!("# three\n\n{a}\n  {a}  # the second of this host\r\n{b}:2500\n");
    let mut home = Home::new(
        JobMasters::Separate,
        HostLists {
            replicas: &replicas,
            dispatchers: &format!("{a}\n{b}"),
            jobmasters: &format!("{c}\n{c}\n"),
        },
    );
    home.fake_program("ssh", "#!/bin/sh\necho 'ssh was called' >&2\nexit 1\n");
    home.secure();
    home.faults.injects_outage();
    assert_each_reports(&home.ok("start-cluster.sh"), &PROCESSES, "started");
    let ports = [
        ("replica-1", a, 2379),
        ("replica-2", a, 2379 + PORT_STEP),
        ("replica-3", b, 2500),
        ("dispatcher-1", a, REST_PORT),
        ("dispatcher-2", b, REST_PORT),
        ("jobmaster-1", c, NODE_PORT),
        ("jobmaster-2", c, NODE_PORT + PORT_STEP),
    ];
    for (name, host, port) in ports {
        assert!(home.serves(host, port), "{name} must serve at {host}:{port} when the script exits");
        assert!(!home.log(name).is_empty());
    }
    // 2389 is the client port of replica-2.
    let ctl = home.admin(&format!("{a}:2389"));
    let nodes = ctl.json(&["node", "list"]);
    let registered: Vec<_> =
        nodes.as_array().unwrap().iter().map(|node| node["node"].as_str().unwrap().to_owned()).collect();
    assert_eq!(registered, ["dispatcher-1", "dispatcher-2", "jobmaster-1", "jobmaster-2"]);
    assert_eq!(nodes[3]["nodeAddress"], format!("{c}:8102"), "the address of jobmaster-2");
    // A replica's peer port is its client port plus one.
    let members = ctl.ok(&["member", "list"]);
    assert!(members.contains(&format!("{a}:2390")) && members.contains(&format!("{b}:2501")), "{members}");

    // A second start leaves the running processes alone.
    let pids = PROCESSES.map(|name| home.running_pid(name));
    assert_each_reports(&home.ok("start-cluster.sh"), &PROCESSES, "is already running");
    assert_eq!(pids, PROCESSES.map(|name| home.running_pid(name)));

    // Only the killed processes are started again. `pids` and the script's output are in the order of `PROCESSES`.
    let (replica_3, jobmaster_2) = (2, 6);
    for pid in [pids[replica_3], pids[jobmaster_2]] {
        send_signal(pid, Signal::KILL);
        eventually(TIMEOUT, "the end of a killed process", || {
            if is_metastored(pid) { Err(format!("{pid} is still running")) } else { Ok(()) }
        });
    }
    let lines = home.ok("start-cluster.sh");
    assert_each_reports(
        &[lines[replica_3].clone(), lines[jobmaster_2].clone()],
        &["replica-3", "jobmaster-2"],
        "started",
    );
    assert_eq!(lines.iter().filter(|line| line.contains("is already running")).count(), 5, "{lines:?}");

    let pids = PROCESSES.map(|name| home.running_pid(name));
    let stop_order =
        ["jobmaster-1", "jobmaster-2", "dispatcher-1", "dispatcher-2", "replica-1", "replica-2", "replica-3"];
    assert_each_reports(&home.ok("stop-cluster.sh"), &stop_order, "stopped");
    assert!(!pids.iter().any(|pid| is_metastored(*pid)));
    assert_each_reports(&home.ok("stop-cluster.sh"), &stop_order, "is not running");
    // Every process shut down gracefully, and none was killed.
    for name in PROCESSES {
        assert!(home.log(name).contains("stopping"), "{name}: {}", home.log(name));
    }
}

/// The dispatchers run the JobMasters here, so the list JOB_MASTERS is ignored. The script reports a failed process with
/// its host and the cause, and leaves the other processes running.
#[test]
fn a_port_in_use_fails_only_its_process_and_a_later_start_recovers() {
    let (a, b) = (own_address(), own_address());
    let home = Home::new(
        JobMasters::InDispatchers,
        HostLists {
            replicas: &format!("{a}\n"),
            dispatchers: &format!("{a}\n{b}\n"),
            jobmasters: &format!("{b}:9000\n"),
        },
    )
    .unsecured("only an unsecured cluster ignores JOB_MASTERS");
    let in_use = TcpListener::bind((b, REST_PORT)).unwrap();
    let result = home.run("start-cluster.sh");
    assert_eq!(result.code, EXIT_FAILED, "{result:?}");
    let first = result.stdout.lines().next().unwrap();
    assert!(
        first.contains("JOB_MASTERS is not used") && first.contains("single.enable = false"),
        "{result:?}"
    );
    assert!(result.stderr.contains(&format!("dispatcher-2 on host {b} failed")), "{result:?}");
    assert!(
        result.stderr.contains(&format!("{b}:8081")) && result.stderr.contains("listen.rest"),
        "the error names the cause: {result:?}"
    );
    assert!(result.stderr.contains("failed: dispatcher-2\n"), "{result:?}");
    let surviving_pids = [home.running_pid("replica-1"), home.running_pid("dispatcher-1")];
    assert!(serves(a, REST_PORT) && !is_metastored(home.pid("dispatcher-2").unwrap()));

    // Once the port is free, two concurrent scripts start the missing process exactly once.
    drop(in_use);
    let starts = [(); 2].map(|()| {
        let mut start = home.command("start-cluster.sh");
        start.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    });
    let results = starts.map(|start| ScriptResult::from_output(start.wait_with_output().unwrap()));
    let both = results.each_ref().map(|result| result.stdout.as_str()).concat();
    assert!(results.iter().all(|result| result.code == 0), "{results:?}");
    assert_eq!(both.matches("started dispatcher-2 at").count(), 1, "{results:?}");
    assert_eq!(both.matches("dispatcher-2 is already running").count(), 1, "{results:?}");
    assert_eq!(surviving_pids, [home.running_pid("replica-1"), home.running_pid("dispatcher-1")]);
    assert!(home.pid("jobmaster-1").is_none());
    let nodes = Ctl::new(&format!("{a}:2379")).json(&["node", "list"]);
    assert_eq!(
        nodes[0]["roles"].as_array().unwrap().len(),
        2,
        "the dispatcher also runs JobMasters: {nodes}"
    );

    let lines = home.ok("stop-cluster.sh");
    assert!(lines[0].contains("JOB_MASTERS is not used"), "{lines:?}");
    assert_each_reports(&lines[1..], &["dispatcher-1", "dispatcher-2", "replica-1"], "stopped");
}

#[test]
fn jobmasters_are_started_and_stopped_by_hand() {
    let (a, b, c) = (own_address(), own_address(), own_address());
    let home = Home::new(
        JobMasters::Separate,
        HostLists { replicas: &format!("{a}\n"), dispatchers: "", jobmasters: &format!("{b}\n{b}\n{c}\n") },
    )
    .unsecured("a node that is in no list has no certificate");
    assert_each_reports(
        &home.ok("start-cluster.sh"),
        &["replica-1", "jobmaster-1", "jobmaster-2", "jobmaster-3"],
        "started",
    );
    // Without HOST, the script acts on this machine, which includes all loopback addresses.
    assert_each_reports(
        &home.ok("jobmaster.sh stop"),
        &["jobmaster-1", "jobmaster-2", "jobmaster-3"],
        "stopped",
    );
    assert_each_reports(
        &home.ok(&format!("jobmaster.sh start {b}")),
        &["jobmaster-1", "jobmaster-2"],
        "started",
    );
    assert!(serves(b, NODE_PORT) && serves(b, NODE_PORT + PORT_STEP) && !serves(c, NODE_PORT));
    // HOST:PORT selects one process. 8102 is `NODE_PORT + PORT_STEP`, the port of the second node on `b`.
    assert_each_reports(
        &home.ok(&format!("jobmaster.sh start {b}:8102")),
        &["jobmaster-2"],
        "is already running",
    );
    // A host that is in no list gets a process that is named after its address.
    let unlisted = own_address();
    let name = format!("jobmaster-{unlisted}");
    assert_each_reports(&home.ok(&format!("jobmaster.sh start {unlisted}")), &[&name], "started");
    assert!(serves(unlisted, NODE_PORT));
    assert_each_reports(&home.ok(&format!("jobmaster.sh stop {b}:8092")), &["jobmaster-1"], "stopped");
    let lines = home.ok("jobmaster.sh stop-all");
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(lines.contains(&format!("stopped {name}")) && lines.contains(&"stopped jobmaster-2".to_owned()));
    assert_eq!(home.ok("jobmaster.sh stop-all"), ["no jobmaster is running"]);
    assert!(serves(a, 2379), "the replica must keep running");

    // Six concurrent starts launch exactly one process.
    let start = format!("process.sh start jobmaster jobmaster-3 http://{c}:8092/readyz");
    let settings = [format!("listen.node={c}:8092"), format!("store.endpoints={a}:2379")];
    let starts = [(); 6].map(|()| {
        let mut command = home.command(&start);
        command.args(&settings).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    });
    let results = starts.map(|start| ScriptResult::from_output(start.wait_with_output().unwrap()));
    assert!(results.iter().all(|result| result.code == 0), "{results:?}");
    assert_eq!(
        results.iter().filter(|result| result.stdout.starts_with("started jobmaster-3 ")).count(),
        1,
        "{results:?}"
    );
    assert_each_reports(&home.ok(&format!("jobmaster.sh stop {c}")), &["jobmaster-3"], "stopped");

    // In the foreground, the script execs the server, so the server has the script's pid and receives its signals.
    let mut child = {
        let mut command = home.command(&format!("jobmaster.sh start-foreground {c}"));
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    };
    let wait = || if serves(c, NODE_PORT) { Ok(()) } else { Err("the process is not ready".to_owned()) };
    eventually(TIMEOUT, "the process in the foreground", wait);
    assert_eq!(home.running_pid("jobmaster-3"), child.id());
    for line in ["start", "start-foreground"] {
        let lines = home.ok(&format!("jobmaster.sh {line} {c}"));
        assert_each_reports(&lines, &["jobmaster-3"], "is already running");
    }
    assert_each_reports(&home.ok(&format!("jobmaster.sh stop {c}")), &["jobmaster-3"], "stopped");
    assert!(child.wait().unwrap().success());
}

#[test]
fn invalid_host_lists_and_arguments_are_rejected_with_the_cause() {
    let home = Home::new(
        JobMasters::Separate,
        HostLists { replicas: "h1\n", dispatchers: "h1\n", jobmasters: "h1\n" },
    );
    // Each case has a list, its content and the expected error.
    let cases = [
        ("REPLICAS", "h1\n\nh2 h3\n", "REPLICAS line 3: \"h2 h3\" is not HOST or HOST:PORT"),
        ("REPLICAS", "-oProxyCommand=x\n", "line 1: \"-oProxyCommand=x\" is not HOST or HOST:PORT"),
        ("REPLICAS", "$(reboot)\n", "is not HOST or HOST:PORT"),
        ("REPLICAS", "::1:2379\n", "an IPv6 address in brackets"),
        ("REPLICAS", "https://h1\n", "sets up TLS"),
        ("REPLICAS", "h1:65535\n", "line 1: h1:65535: the port must be from 1 to 65534"),
        ("REPLICAS", "# none\n", "conf/REPLICAS lists no host"),
        ("REPLICAS", "h1\nh1:2380\n", "replica-2 and replica-1 would both listen on port 2380 of h1"),
        ("REPLICAS", "localhost\n127.0.0.1:2379\n", "would both listen on port 2379 of 127.0.0.1"),
        ("DISPATCHERS", "h1:0\n", "DISPATCHERS line 1: h1:0: the port must be from 1 to 65534"),
        ("DISPATCHERS", "h1:99999999999999999999\n", "the port must be from 1 to 65534"),
        ("DISPATCHERS", "h1:2379\n", "dispatcher-1 and replica-1 would both listen on port 2379 of h1"),
        ("JOB_MASTERS", "h1:\n", "JOB_MASTERS line 1: \"h1:\" is not HOST or HOST:PORT"),
        ("JOB_MASTERS", "H1:8081\n", "jobmaster-1 and dispatcher-1 would both listen on port 8081 of H1"),
    ];
    for (list, text, error) in cases {
        home.write_list(list, text);
        let result = home.run("start-cluster.sh");
        assert_eq!((result.code, result.stdout.as_str()), (EXIT_USAGE, ""), "{text}: {result:?}");
        assert!(result.stderr.contains(error) && result.stderr.lines().count() == 1, "{text}: {result:?}");
        home.write_list(list, "h1\n");
    }
    std::fs::remove_file(home.path("conf/DISPATCHERS")).unwrap();
    assert!(home.run("start-cluster.sh").stderr.contains("conf/DISPATCHERS: it must list one host per line"));
    home.write_list("DISPATCHERS", "h1\n");
    for line in ["jobmaster.sh", "jobmaster.sh restart", "jobmaster.sh start a b", "start-cluster.sh x"] {
        let result = home.run(line);
        assert!(result.code == EXIT_USAGE && result.stderr.contains(".sh"), "{line}: {result:?}");
    }
    for host in ["-x", "a;b", "a:b", "h1:70000"] {
        let result = home.run(&format!("jobmaster.sh start {host}"));
        assert_eq!(result.code, EXIT_USAGE, "{host}: {result:?}");
    }
    // Without HOST, the script acts on this machine, but the list has only h1.
    let result = home.run("jobmaster.sh start");
    assert!(
        result.code == EXIT_USAGE && result.stderr.contains("lists no process of this machine"),
        "{result:?}"
    );
    // A source checkout has no `bin/`, so the script explains what to set.
    let script = testkit::binaries::root().join("deploy/start-cluster.sh");
    let result =
        ScriptResult::from_output(Command::new(script).env_remove("METASTORE_HOME").output().unwrap());
    assert!(
        result.code == EXIT_FAILED && result.stderr.contains("set METASTORE_HOME to an unpacked archive"),
        "{result:?}"
    );
}
