//! Restarts and kills the real process of a node while it runs a job. The node's next process must *reattach* to the
//! job: adopt it without restarting it. Otherwise the old *attempt* (one start of the job) must die before the next starts.
//!
//! - A *guard* is the parent process of one job. It outlives the node's process, and kills the job at a deadline.
//! - A *supervisor* releases the node's lease after the node's process has died. Tests kill it to keep the lease alive.
//! - A job's *owner key* names its node. The key's *fence* lists some dispatchers, the *witnesses*.
//! - During an *outage* of the store, the node cannot renew its lease. It asks each witness to promise not to move the
//!   job for one more lease TTL, and extends the guard's deadline only if all witnesses promise.

use raft_tests::process_faults::{children, is_gone, kill_supervisor, processes_of, send};
use raft_tests::rounds::steady_leases;
use raft_tests::{JobCluster, RECOVERY, job_of, job_reaches, run_request};
use rustix::process::Signal;
use serde_json::{Value, json};
use testkit::{ClusterOptions, eventually};

const NODE: &str = "jobmaster-1";

/// One replica, one dispatcher and one job, which exits when the test writes to the FIFO `go`. The job runs on `node`:
/// either [`NODE`], or the dispatcher, which hosts jobs itself in a cluster without nodes.
struct Scenario {
    world: JobCluster,
    node: &'static str,
    job: String,
    main_pid: u32,
}

impl Scenario {
    async fn start(node: &'static str, configuration: Value) -> Self {
        Self::start_with(node, configuration, |options| options).await
    }

    async fn start_with(
        node: &'static str,
        configuration: Value,
        configure: fn(ClusterOptions) -> ClusterOptions,
    ) -> Self {
        let world = JobCluster::start(1, 1, usize::from(node == NODE), configure);
        testkit::sandbox::make_fifo(&world.scratch.path().join("go"));
        let directory = world.scratch.path().display().to_string();
        // "t" is the trigger id (idempotency key). The program `LockedUntil` logs its starts, and detects overlaps.
        let mut request = run_request(&world.upload().await, "t", "LockedUntil", &[&directory]);
        request["flinkConfiguration"] = configuration;
        let rest = world.cluster.rest(0);
        assert_eq!(rest.post("/run-async", &request).await.unwrap().0, 200);
        let job = job_of(&rest, "t").await;
        job_reaches(&rest, &job, "RUNNING").await;
        let scenario = Self { main_pid: processes_of(&job)[0], world, node, job };
        // A job with `on-lost-store: keep` never moves to another node, so it needs no witnesses.
        if request["flinkConfiguration"]["on-lost-store"] != "keep" {
            scenario
                .wait_until("the owner key has a fence", || scenario.owner_record().contains("witnesses"));
        }
        scenario
    }

    fn wait_until(&self, what: &str, condition: impl Fn() -> bool) {
        eventually(RECOVERY, what, || if condition() { Ok(()) } else { Err(String::new()) });
    }

    fn owner_record(&self) -> String {
        self.world.cluster.ctl().ok(&["get", &format!("/job-owner/{}", self.job), "--print-value-only"])
    }

    fn node_pid(&self) -> u32 {
        self.world.cluster.pids[self.node]
    }

    fn stop_node(&self, signal: Signal) {
        let pid = self.node_pid();
        send(pid, signal);
        self.wait_until("the process has exited", || is_gone(pid));
    }

    /// Restarts the node, and waits until its new process owns the job. SIGUSR2 is the signal for a graceful restart.
    fn restart_node(&mut self, signal: Signal) {
        let before = self.owner_record();
        self.stop_node(signal);
        self.world.cluster.restart(self.node);
        self.wait_until("the attempt is resumed", || self.owner_record() != before);
    }

    fn wait_for_starts(&self, count: usize) {
        self.wait_until("main() starts", || self.world.starts_of(&self.job).len() == count);
        self.world.assert_no_overlap();
    }

    /// Lets the job exit. It must finish after exactly `starts` attempts, and the consistency check `doctor` must pass.
    async fn finish(&self, starts: usize) {
        std::fs::write(self.world.scratch.path().join("go"), "").unwrap();
        job_reaches(&self.world.cluster.rest(0), &self.job, "FINISHED").await;
        self.wait_for_starts(starts);
        self.world.cluster.ctl().ok(&["doctor"]);
    }

    fn work_dir(&self) -> std::path::PathBuf {
        self.world.cluster.path().join(format!("{}/work", self.node))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_outlives_restarts_and_crashes_of_a_node_and_of_a_hosting_dispatcher() {
    let no_restart = json!({ "restart-strategy.type": "none" });
    for (node, configuration) in
        [(NODE, no_restart.clone()), ("dispatcher-1", no_restart), (NODE, json!({ "on-lost-store": "keep" }))]
    {
        let mut scenario = Scenario::start(node, configuration).await;
        for signal in [Signal::USR2, Signal::KILL] {
            scenario.restart_node(signal);
            assert_eq!(processes_of(&scenario.job), [scenario.main_pid], "{node}, {signal:?}");
        }
        scenario.finish(1).await;
        let guard_pipes = std::fs::read_dir(scenario.work_dir().join("guards")).unwrap();
        assert_eq!(guard_pipes.count(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_stops_a_reattached_job_and_an_exit_while_the_node_is_down_is_recorded() {
    let mut scenario = Scenario::start(NODE, json!({})).await;
    scenario.restart_node(Signal::USR2);
    scenario.stop_node(Signal::TERM);
    assert!(is_gone(scenario.main_pid), "a node that shuts down stops its jobs");
    let ctl = scenario.world.cluster.ctl();
    ctl.ok(&["node", "cordon", NODE]); // A cordoned node gets no new jobs.
    scenario.world.cluster.restart(NODE);
    assert!(ctl.ok(&["node", "list"]).contains("cordoned"), "a stopped node can be cordoned");
    ctl.ok(&["node", "uncordon", NODE]);
    scenario.wait_for_starts(2);
    // The second attempt exits while the node is down. The node must record that exit, and start no third attempt.
    kill_supervisor(scenario.node_pid());
    scenario.stop_node(Signal::KILL);
    std::fs::write(scenario.world.scratch.path().join("go"), "").unwrap();
    scenario.wait_until("main() has exited", || processes_of(&scenario.job).is_empty());
    scenario.world.cluster.restart(NODE);
    job_reaches(&scenario.world.cluster.rest(0), &scenario.job, "FINISHED").await;
    scenario.wait_for_starts(2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_outlives_an_outage_in_which_its_node_restarts_but_not_the_loss_of_its_witness() {
    // The lease is long enough for a restart of the node on a busy machine. Killing the only replica starts the outage.
    let mut scenario =
        Scenario::start_with(NODE, json!({}), |options| steady_leases(options).set("node.lease", "10s"))
            .await;
    scenario.world.cluster.kill("replica-1");
    scenario.stop_node(Signal::KILL);
    scenario.world.cluster.restart(NODE);
    // The outage outlasts the lease, so only the promises of the witness, dispatcher-1, keep the job alive.
    tokio::time::sleep(std::time::Duration::from_secs(11)).await;
    assert!(!is_gone(scenario.main_pid), "killed by the outage");
    scenario.world.cluster.kill("dispatcher-1");
    eventually(RECOVERY, "the guard kills the job", || {
        is_gone(scenario.main_pid).then_some(()).ok_or(String::new())
    });
    scenario.world.cluster.restart("replica-1");
    scenario.world.cluster.restart("dispatcher-1");
    scenario.wait_for_starts(2);
    scenario.finish(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_killed_if_the_next_process_of_its_node_fails_to_start() {
    let scenario = Scenario::start(NODE, json!({ "on-lost-store": "keep" })).await;
    kill_supervisor(scenario.node_pid());
    scenario.stop_node(Signal::KILL);
    // A file in place of the package directory makes the node's startup fail.
    let store = scenario.work_dir().join("icp-store");
    std::fs::rename(&store, scenario.work_dir().join("aside"))
        .and_then(|()| std::fs::write(&store, ""))
        .unwrap();
    let mut start = std::process::Command::new(testkit::binaries::path("metastored"));
    start.args(["jobmaster", "--config"]).arg(scenario.world.cluster.path().join(format!("{NODE}.toml")));
    assert!(!start.args(["--set", "node.reattach-timeout=1s"]).output().unwrap().status.success());
    scenario.wait_until("the job is killed", || is_gone(scenario.main_pid));
}

#[tokio::test(flavor = "multi_thread")]
async fn metactl_suggests_declare_dead_for_jobs_whose_node_and_only_witness_are_replaced() {
    let mut scenario = Scenario::start_with("dispatcher-1", json!({}), |options| {
        steady_leases(options).set("dispatcher.slots", "2")
    })
    .await;
    // Allow the errors that this test causes in the logs. Then start a second job, as a *deployment* (a long-running job).
    scenario.world.cluster.faults().injects(r#"reconciler="evictions" record="/job-owner/"#);
    let (ctl, rest) = (scenario.world.cluster.ctl(), scenario.world.cluster.rest(0));
    let run = json!({ "jarId": scenario.world.upload().await, "entryClass": "Forever", "flinkConfiguration": { "engine": "process" } });
    let (status, body) =
        rest.put("/deployments/d", &json!({ "healthy-after": "1s", "run": run })).await.unwrap();
    assert!(status < 300, "{body}");
    scenario.wait_until("both jobs have a fence", || {
        ctl.ok(&["get", "--prefix", "/job-owner/"]).matches("witnesses").count() == 2
    });
    scenario.wait_until("the deployment runs", || ctl.ok(&["deployment", "list"]).contains("running"));
    let guards = children(scenario.node_pid());
    kill_supervisor(scenario.node_pid());
    scenario.stop_node(Signal::KILL);
    guards.into_iter().for_each(|guard| send(guard, Signal::KILL));
    // The dispatcher was the jobs' node and only witness. Without these files, it restarts as a new host. It may then move
    // the jobs only after `node.outage-timeout` (30 min), or after an operator declares the old host dead.
    std::fs::remove_file(scenario.work_dir().join("id")).unwrap();
    std::fs::remove_dir_all(scenario.work_dir().join("jobs")).unwrap();
    scenario.world.cluster.restart(scenario.node);
    for command in [&["job", "list"][..], &["doctor"]] {
        let names_remedy =
            || String::from_utf8_lossy(&ctl.run(command).stdout).contains("node declare-dead dispatcher-1");
        scenario.wait_until(&format!("{command:?} names the remedy"), names_remedy);
    }
    scenario.wait_until("the job counts as waiting", || {
        ctl.ok(&["job", "list", "--state", "restarting"]).contains("moves in 30 min")
    });
    scenario.wait_until("the deployment counts as waiting", || {
        let list = ctl.ok(&["deployment", "list"]);
        list.contains("restarting") && list.contains("moves in 30 min")
    });
    let metrics = scenario.world.cluster.rest(0).text("/metrics").await;
    assert!(metrics.contains("metastore_cluster_stranded_jobs 2"), "{metrics}");
    assert!(ctl.ok(&["node", "declare-dead", scenario.node]).contains(&scenario.job));
    scenario.wait_for_starts(2);
    scenario.finish(2).await;
}

/// Nomad's issue 1795: a rebooted node must not restart a job from its local files while the store is down.
#[tokio::test(flavor = "multi_thread")]
async fn a_rebooted_node_starts_nothing_by_itself() {
    let mut scenario = Scenario::start(NODE, json!({})).await;
    let guards = children(scenario.node_pid());
    kill_supervisor(scenario.node_pid());
    scenario.stop_node(Signal::KILL);
    guards.into_iter().for_each(|guard| send(guard, Signal::KILL));
    scenario.world.cluster.ctl().ok(&["job", "cancel", &scenario.job]);
    scenario.world.cluster.kill("replica-1");
    scenario.world.cluster.restart(NODE);
    let guard_pipes = scenario.work_dir().join("guards");
    eventually(RECOVERY, "the restarted node deletes the control pipes of its dead guards", || {
        (guard_pipes.read_dir().unwrap().count() == 0).then_some(()).ok_or(String::new())
    });
    assert!(processes_of(&scenario.job).is_empty());
    scenario.world.cluster.restart("replica-1");
    job_reaches(&scenario.world.cluster.rest(0), &scenario.job, "CANCELED").await;
    scenario.wait_for_starts(1);
}

/// Nomad's issue 17424: the job's owner key is deleted while the node is down. The restarted node may first read stale
/// data that still has the key, but the node must kill the old attempt.
#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_whose_owner_key_was_deleted_is_killed_before_the_next_starts() {
    let mut scenario = Scenario::start(NODE, json!({})).await;
    kill_supervisor(scenario.node_pid());
    scenario.stop_node(Signal::KILL);
    scenario.world.cluster.ctl().ok(&["del", &format!("/job-owner/{}", scenario.job)]);
    assert!(!is_gone(scenario.main_pid));
    scenario.world.cluster.restart(NODE);
    scenario.wait_for_starts(2);
    assert!(is_gone(scenario.main_pid));
    scenario.finish(2).await;
}

/// Nomad's issue 632: a failed reattachment leaves no process behind.
#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_that_cannot_be_reattached_is_killed() {
    use std::os::unix::fs::FileExt as _;
    let mut scenario = Scenario::start(NODE, json!({})).await;
    for (damage, expected_starts) in [("a later protocol", 2), ("no control pipe", 3)] {
        let (guard, main_pid) = (children(scenario.node_pid())[0], processes_of(&scenario.job)[0]);
        kill_supervisor(scenario.node_pid());
        scenario.stop_node(Signal::KILL);
        if damage == "a later protocol" {
            // A node reattaches by reading the guard's stdout, a file. Write an unknown protocol version at its offset.
            let file = std::fs::File::options().write(true).open(format!("/proc/{guard}/fd/1")).unwrap();
            file.write_all_at(br#"{"protocol":9"#, 4096).unwrap();
        } else {
            std::fs::remove_dir_all(scenario.work_dir().join("guards")).unwrap();
        }
        scenario.world.cluster.restart(NODE);
        assert!(is_gone(main_pid), "{damage}: the old attempt still runs after the node has registered");
        scenario.wait_for_starts(expected_starts);
    }
    scenario.finish(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cordon_leaves_a_job_running_and_a_drain_stops_it_only_at_the_deadline() {
    let scenario = Scenario::start(NODE, json!({})).await;
    let (ctl, rest) = (scenario.world.cluster.ctl(), scenario.world.cluster.rest(0));
    ctl.ok(&["node", "cordon", NODE]);
    assert!(ctl.ok(&["node", "list"]).contains("cordoned"));
    let nodes = rest.get_ok("/nodes").await; // `draining` means "gets no new jobs", so a cordon sets it too.
    assert_eq!(
        (&nodes["nodes"][1]["cordoned"], &nodes["nodes"][1]["draining"]),
        (&json!(true), &json!(true))
    );
    let started_at = std::time::Instant::now();
    assert!(!is_gone(scenario.main_pid));
    ctl.ok(&["node", "drain", NODE, "--deadline", "3s"]);
    assert!(started_at.elapsed().as_secs() >= 3 && is_gone(scenario.main_pid), "{:?}", started_at.elapsed());
    ctl.ok(&["node", "uncordon", NODE]);
    scenario.wait_for_starts(2);
    // If the job exits before the deadline, the drain returns then, and the job is not restarted.
    std::thread::scope(|scope| {
        scope.spawn(|| ctl.ok(&["node", "drain", NODE, "--deadline", "3m"]));
        scenario.wait_until("the drain has begun", || ctl.ok(&["node", "list"]).contains("draining"));
        std::fs::write(scenario.world.scratch.path().join("go"), "").unwrap();
    });
    job_reaches(&rest, &scenario.job, "FINISHED").await;
    scenario.wait_for_starts(2);
}
