//! Kills real servers: nodes (jobmasters) and dispatchers. Each has a *supervisor* process, which must release the
//! server's lease, but only after the server and its jobs are dead. Leases last ten minutes here, so work can move only
//! through such a release. A *guard* is the parent process of one job. The job classes `Locked` and `LockedUntil` hold a
//! file lock, which reveals overlapping attempts. Cluster sizes are given as (replicas, dispatchers, nodes).

use std::fs::File;
use std::process::{Child, Command, Stdio};

use raft_tests::process_faults::{
    Stopped, children, is_gone, kill_supervisor, processes_of, send, supervisor_of, until_supervisor_exits,
};
use raft_tests::{JobCluster, RECOVERY, job_of, job_reaches, owner_of, run_request};
use rustix::process::Signal;
use serde_json::json;
use testkit::{Cluster, ClusterOptions, binaries, eventually, eventually_async};

use crate::run_cases::long_leases;

fn state_of(cluster: &Cluster, node: &str) -> String {
    let list = cluster.ctl().ok(&["node", "list", "--all"]);
    let row = list.lines().find(|row| row.split_whitespace().next() == Some(node)).unwrap_or_default();
    let state = row.split_whitespace().find(|field| ["alive", "lost", "stopped"].contains(field));
    state.unwrap_or(&list).to_owned()
}

fn wait_for_state(cluster: &Cluster, node: &str, state: &str) {
    eventually(RECOVERY, &format!("{node} is {state}"), || match state_of(cluster, node) {
        actual if actual == state => Ok(()),
        actual => Err(actual),
    });
}

fn wait_for_starts(world: &JobCluster, job: &str, count: usize) {
    eventually(RECOVERY, "main() starts", || match world.starts_of(job) {
        starts if starts.len() == count => Ok(()),
        starts => Err(format!("{starts:?}")),
    });
}

/// Submits a run. Returns the job's id and the node's name, once main() has started.
async fn start_job(world: &JobCluster, request: serde_json::Value) -> (String, String) {
    let rest = world.cluster.rest(0);
    assert_eq!(rest.post("/run-async", &request).await.unwrap().0, 200);
    let trigger = request["triggerId"].as_str().unwrap();
    (job_of(&rest, trigger).await, owner_of(&rest, trigger).await)
}

/// Runs `metastored release`, with which systemd frees a dead server's lease. Returns its exit code and stderr.
fn run_release_command(cluster: &Cluster, role: &str) -> (Option<i32>, String) {
    let mut command = Command::new(binaries::path("metastored"));
    command.args(["release", role, "--config"]).arg(cluster.path().join(format!("{role}-1.toml")));
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_moves_only_after_its_processes_are_dead() {
    let world = JobCluster::start(1, 1, 2, long_leases);
    let directory = world.scratch.path().display().to_string();
    let (job, owner) =
        start_job(&world, run_request(&world.upload().await, "t", "Locked", &[&directory, "600"])).await;
    let (node_pid, job_pids) = (world.cluster.pids[&owner], processes_of(&job));
    // A paused guard cannot kill the job's processes, so the supervisor must.
    let _paused_guard = Stopped::stop(&children(node_pid));
    send(node_pid, Signal::KILL);
    let key = format!("/job-owner/{job}");
    eventually(RECOVERY, "the job is evicted", || match world.cluster.ctl().ok(&["get", &key]) {
        record if record.contains(&format!("\"node\":\"{owner}\"")) => Err(record),
        _ => Ok(()),
    });
    assert!(
        !job_pids.is_empty() && job_pids.iter().all(|pid| is_gone(*pid)),
        "released before {job_pids:?} died"
    );
    wait_for_starts(&world, &job, 2);
    world.assert_no_overlap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_had_exited_does_not_run_again_and_a_kept_job_waits_for_its_node() {
    let mut world = JobCluster::start(1, 1, 1, |options| long_leases(options).set("node.slots", "2"));
    let (jar, directory) = (world.upload().await, world.scratch.path().display().to_string());
    let exit_fifo = world.scratch.path().join("go"); // `LockedUntil` exits when this FIFO is opened.
    testkit::sandbox::make_fifo(&exit_fifo);
    // `Locked` sleeps for 600 s. With `on-lost-store: keep`, the job is *kept*: it never moves to another node.
    let mut keep_request = run_request(&jar, "kept", "Locked", &[&directory, "600"]);
    keep_request["flinkConfiguration"] = json!({ "on-lost-store": "keep" });
    let ((exiting_job, node), (kept_job, _)) = tokio::join!(
        start_job(&world, run_request(&jar, "exits", "LockedUntil", &[&directory])),
        start_job(&world, keep_request)
    );

    // The node is paused, so only the guard records the exit.
    let pid = world.cluster.pids[&node];
    let _paused = Stopped::stop(&[pid]);
    std::fs::write(exit_fifo, "").unwrap();
    let record = world.cluster.path().join(format!("{node}/work/jobs/{exiting_job}/1/exit.json"));
    eventually(RECOVERY, "the exit record", || std::fs::metadata(&record).map_err(|error| error.to_string()));
    world.cluster.kill(&node);
    wait_for_state(&world.cluster, &node, "lost");

    let rest = world.cluster.rest(0);
    job_reaches(&rest, &exiting_job, "FINISHED").await;
    assert_eq!(rest.get_ok("/run-async/kept").await["run"]["job-node"], node);
    world.cluster.restart(&node);
    wait_for_starts(&world, &kept_job, 2);
    assert_eq!(world.starts_of(&exiting_job).len(), 1);
    world.assert_no_overlap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_runs_of_a_killed_dispatcher_are_adopted() {
    for jobmasters in [1, 0] {
        let world = JobCluster::start(1, 2, jobmasters, long_leases);
        let mut queued_run = run_request(&world.upload().await, "t", "Hello", &[]);
        // No node has that many slots, so the run stays queued and needs a dispatcher as its owner.
        queued_run["parallelism"] = json!(10_000);
        assert_eq!(world.cluster.rest(0).post("/run-async", &queued_run).await.unwrap().0, 200);
        let rest = world.cluster.rest(1);
        assert_eq!(rest.get_ok("/run-async/t").await["run"]["owner"], "dispatcher-1");
        world.cluster.kill("dispatcher-1");
        eventually_async(RECOVERY, "the run is adopted", || async {
            let run = rest.get_ok("/run-async/t").await;
            if run["run"]["owner"] == "dispatcher-2" { Ok(()) } else { Err(run.to_string()) }
        })
        .await;
    }
}

#[test]
fn a_killed_dispatcher_and_a_killed_idle_node_are_reported_lost_before_their_leases_expire() {
    let cluster = Cluster::start(&long_leases(ClusterOptions::new(1, 1, 1)));
    for name in ["jobmaster-1", "dispatcher-1"] {
        cluster.kill(name);
        wait_for_state(&cluster, name, "lost");
    }
}

#[test]
fn without_a_supervisor_a_restart_or_metastored_release_frees_the_lease() {
    let mut cluster = Cluster::start(&long_leases(ClusterOptions::new(1, 1, 1)));
    for role in ["dispatcher", "jobmaster"] {
        let name = format!("{role}-1");
        let pid = cluster.pids[&name];
        kill_supervisor(pid);
        let paused = Stopped::stop(&[pid]); // A paused server is still alive, so the command must fail.
        let (code, error) = run_release_command(&cluster, role);
        assert!(code == Some(1) && error.contains(&format!("a running process (pid {pid})")), "{error}");
        drop(paused);

        cluster.kill(&name);
        assert_eq!(state_of(&cluster, &name), "alive", "without a supervisor, the lease stays");
        // `restart` returns once the new process has registered, which requires the release of the old lease.
        cluster.restart(&name);

        kill_supervisor(cluster.pids[&name]);
        cluster.kill(&name);
        assert_eq!(run_release_command(&cluster, role).0, Some(0));
        assert_eq!(state_of(&cluster, &name), "lost");
        assert_eq!(run_release_command(&cluster, role).0, Some(0), "nothing is left to release");
    }
}

#[test]
fn the_supervisor_exits_silently_after_a_clean_shutdown() {
    let cluster = Cluster::start(&long_leases(ClusterOptions::new(1, 0, 1)));
    let pid = cluster.pids["jobmaster-1"];
    eventually(RECOVERY, "the supervisor starts", || supervisor_of(pid).ok_or_else(String::new));
    send(pid, Signal::TERM);
    until_supervisor_exits(pid);
    assert_eq!(state_of(&cluster, "jobmaster-1"), "stopped");
    let log = std::fs::read_to_string(cluster.path().join("jobmaster-1.log")).unwrap();
    assert!(!log.contains("supervisor") && !log.contains("dead process"), "{log}");
}

/// A node that is PID 1 of a Linux PID namespace, as in a container. It is killed when dropped.
struct Container(Child);

impl Container {
    const NODE: &str = "jobmaster-1";
    const UNSHARE: [&str; 6] =
        ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc"];

    fn start(cluster: &Cluster) -> Self {
        let mut command = Command::new(Self::UNSHARE[0]);
        let file = |extension| cluster.path().join(Self::NODE).with_extension(extension);
        command.args(&Self::UNSHARE[1..]).arg(binaries::path("metastored"));
        command.args(["jobmaster", "--config"]).arg(file("toml"));
        command.args(["--set", "node.lease=10m", "--set", "node.lease.margin=60s"]);
        command.stdout(Stdio::null()).stderr(File::options().append(true).open(file("log")).unwrap());
        let container = Self(command.spawn().unwrap());
        wait_for_state(cluster, Self::NODE, "alive");
        container
    }

    fn init_pid(&self) -> u32 {
        children(self.0.id())[0]
    }

    fn exit_code(&mut self) -> Option<i32> {
        eventually(RECOVERY, "the container exits", || self.0.try_wait().unwrap().ok_or_else(String::new))
            .code()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn in_a_container_pid_1_is_the_supervisor_and_the_server_is_its_child() {
    if testkit::lacks_namespaces(&Container::UNSHARE) {
        return;
    }
    let cluster = Cluster::start(&ClusterOptions::new(1, 0, 1));
    // Stop the node, so that the container can reuse the node's config and certificate.
    let pid = cluster.pids[Container::NODE];
    send(pid, Signal::TERM);
    eventually(RECOVERY, "the node exits", || is_gone(pid).then_some(()).ok_or_else(String::new));
    // The namespace has no user but root, so the node is expected to log that jobs run as root.
    cluster.faults().injects("jobs run as root, without capabilities");

    let mut container = Container::start(&cluster);
    let servers = children(container.init_pid());
    assert_eq!(servers.len(), 1, "the server starts no second supervisor");
    send(servers[0], Signal::KILL);
    assert_eq!(container.exit_code(), Some(137), "128 + SIGKILL");
    assert_eq!(state_of(&cluster, Container::NODE), "lost");

    let mut container = Container::start(&cluster);
    send(container.init_pid(), Signal::TERM);
    assert_eq!(container.exit_code(), Some(0));
    assert_eq!(state_of(&cluster, Container::NODE), "stopped");
}
