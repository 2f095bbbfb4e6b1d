//! Tests *kept* jobs (`on-lost-store: keep`), which run on when their node loses its lease. The tests pause real replicas
//! or a node for longer than that lease. A kept job must neither die nor start a second time. If it is force-cancelled
//! while its node is paused, it must die when the node resumes. `FROZEN_SECONDS=30` makes the node's pause longer.

use std::time::{Duration, Instant};

use raft_tests::process_faults::{GONE_WITHIN, Stopped, descendants, is_gone, processes_of, until_gone};
use raft_tests::rounds::{STEADY_LEASE as LEASE, steady_leases};
use raft_tests::{JobCluster, RECOVERY, job_of, job_reaches, owner_of, run_request};
use serde_json::{Value, json};
use testkit::{Rest, eventually_async};

const SLOTS: &str = "8"; // Enough for all jobs of a test to run on one node.
/// The node that runs the jobs. [`SPARE_NODE`] is drained until they have started, and is then free for a failover.
const JOB_NODE: &str = "jobmaster-1";
const SPARE_NODE: &str = "jobmaster-2";

/// How long a node stays paused after its lease has expired. After 30 s the store also closes the node's connections.
fn pause_duration() -> Duration {
    std::env::var("FROZEN_SECONDS").map_or(LEASE, |text| Duration::from_secs(text.parse().expect("a number")))
}

struct Job {
    trigger: String,
    id: String,
    main_pid: u32,
}

/// Three replicas, a dispatcher and two nodes.
struct Scenario {
    world: JobCluster,
    rest: Rest,
    jar: String,
}

impl Scenario {
    async fn start() -> Self {
        // With `node.outage-timeout` at 0, an outage of the store kills every job that is not kept.
        let world = JobCluster::start(3, 1, 2, |options| {
            steady_leases(options).set("node.slots", SLOTS).set("node.outage-timeout", "0s")
        });
        testkit::sandbox::make_fifo(&world.scratch.path().join("go")); // Each job blocks on opening it.
        world.cluster.ctl().ok(&["node", "drain", SPARE_NODE]);
        let jar = world.upload().await;
        let rest = world.cluster.rest(0);
        Self { world, rest, jar }
    }

    /// Submits a job that runs until [`Self::let_jobs_exit`] is called.
    async fn submit(&self, trigger: &str, configuration: Value) -> Job {
        let dir = self.world.scratch.path().display().to_string();
        let mut request = run_request(&self.jar, trigger, "LockedUntil", &[&dir]);
        request["flinkConfiguration"] = configuration;
        let (status, body) = self.rest.post("/run-async", &request).await.unwrap();
        assert_eq!(status, 200, "{body}");
        let id = job_of(&self.rest, trigger).await;
        job_reaches(&self.rest, &id, "RUNNING").await;
        assert_eq!(owner_of(&self.rest, trigger).await, JOB_NODE);
        let [main_pid] = processes_of(&id)[..] else {
            panic!("expected one process: {:?}", processes_of(&id))
        };
        Job { trigger: trigger.to_owned(), id, main_pid }
    }

    fn undrain_spare_node(&self) {
        self.world.cluster.ctl().ok(&["node", "drain", SPARE_NODE, "--cancel"]);
    }

    fn pid(&self, name: &str) -> u32 {
        self.world.cluster.pids[name]
    }

    /// Returns the status of the job's run (its submission): the job's node, state, attempts and reason for waiting.
    async fn run_status(&self, job: &Job) -> Value {
        let path = format!("/run-async/{}", job.trigger);
        eventually_async(RECOVERY, "the run's status", || async {
            let (status, body) = self.rest.get(&path).await.map_err(|error| error.to_string())?;
            if status == 200 { Ok(body["run"].clone()) } else { Err(format!("{status} {body}")) }
        })
        .await
    }

    /// Polls until the job's status shows (`true`), or no longer shows (`false`), that it waits for its node to return.
    async fn expect_waiting(&self, job: &Job, is_waiting: bool) {
        eventually_async(RECOVERY, &format!("{} waits for its node: {is_waiting}", job.trigger), || async {
            let run = self.run_status(job).await;
            if run["waiting"].is_string() == is_waiting { Ok(()) } else { Err(run.to_string()) }
        })
        .await;
    }

    /// Asserts that the job still runs its first attempt, in the same process.
    async fn assert_untouched(&self, job: &Job, before: &Value) {
        let current = self.run_status(job).await;
        for field in ["job-node", "job-epoch", "attempts", "job-state"] {
            assert_eq!(current[field], before[field], "{field} of {}", job.trigger);
        }
        assert_eq!(processes_of(&job.id), [job.main_pid], "{}: another process", job.trigger);
        self.assert_starts(job, 1);
    }

    /// Asserts that main() was started `times` times, and that no two attempts overlapped.
    fn assert_starts(&self, job: &Job, times: usize) {
        let expected: Vec<String> = (1..=times).map(|attempt| format!("{} {attempt}", job.id)).collect();
        assert_eq!(self.world.starts_of(&job.id), expected, "starts of {}", job.trigger);
        self.world.assert_no_overlap();
    }

    fn let_jobs_exit(&self) {
        std::fs::write(self.world.scratch.path().join("go"), "").expect("the FIFO is writable");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_of_three_lease_ttls_kills_only_the_jobs_that_are_not_kept() {
    let scenario = Scenario::start().await;
    let kept = scenario.submit("kept", json!({ "on-lost-store": "keep" })).await;
    let restarting = scenario.submit("moves", json!({})).await;
    let no_restart = scenario.submit("once", json!({ "restart-strategy.type": "none" })).await;
    scenario.undrain_spare_node();
    let before = scenario.run_status(&kept).await;
    let replicas: Vec<u32> = (1..=3).map(|number| scenario.pid(&format!("replica-{number}"))).collect();
    scenario.world.cluster.faults().injects_outage(); // Tells the final log check to expect store errors.
    let paused_at = Instant::now();
    let outage = Stopped::stop(&replicas);
    // The node's lease can expire one TTL after the pause began, so the two jobs that are not kept must be dead by then.
    let exits =
        tokio::join!(until_gone(restarting.main_pid, paused_at), until_gone(no_restart.main_pid, paused_at));
    for (job, (alive_for, gone_at)) in [(&restarting, exits.0), (&no_restart, exits.1)] {
        println!("{}: gone {gone_at:?} after the store was stopped, of a lease of {LEASE:?}", job.trigger);
        assert!(alive_for < LEASE, "{} lived {alive_for:?} after the store was stopped", job.trigger);
    }
    tokio::time::sleep((3 * LEASE + LEASE / 2).saturating_sub(paused_at.elapsed())).await;
    assert!(!is_gone(kept.main_pid), "killed by the outage");
    for job in [&kept, &restarting, &no_restart] {
        scenario.assert_starts(job, 1);
    }
    drop(outage); // Resumes the replicas.
    job_reaches(&scenario.rest, &no_restart.id, "FAILED").await;
    eventually_async(RECOVERY, "the job that is not kept restarts", || async {
        let starts = scenario.world.starts_of(&restarting.id);
        if starts.len() == 2 { Ok(()) } else { Err(format!("{starts:?}")) }
    })
    .await;
    job_reaches(&scenario.rest, &restarting.id, "RUNNING").await;
    scenario.expect_waiting(&kept, false).await;
    scenario.assert_untouched(&kept, &before).await;
    scenario.let_jobs_exit();
    for job in [&kept, &restarting] {
        job_reaches(&scenario.rest, &job.id, "FINISHED").await;
    }
    assert_eq!(scenario.run_status(&kept).await["attempts"], 1);
    scenario.assert_starts(&kept, 1);
    scenario.assert_starts(&restarting, 2);
    scenario.assert_starts(&no_restart, 1);
    scenario.world.cluster.ctl().ok(&["doctor"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn kept_jobs_wait_for_a_paused_node_and_a_cancelled_one_dies_when_it_resumes() {
    let scenario = Scenario::start().await;
    let forced = scenario.submit("forced", json!({ "on-lost-store": "keep" })).await;
    let restart = json!({
        "on-lost-store": "keep", "restart-strategy.type": "fixed-delay", "restart-strategy.fixed-delay.delay": "0 s",
        "restart-strategy.fixed-delay.attempts": "5"
    });
    let waiting = scenario.submit("waits", restart).await;
    scenario.undrain_spare_node();
    let before = scenario.run_status(&waiting).await;
    let node = scenario.pid(JOB_NODE);
    let pids = [vec![node], descendants(node)].concat();
    assert!(pids.contains(&forced.main_pid) && pids.contains(&waiting.main_pid), "{pids:?}");
    let paused = Stopped::stop(&pids); // Pauses the node and its jobs. The node's lease then expires.
    scenario.expect_waiting(&forced, true).await;
    scenario.expect_waiting(&waiting, true).await;
    scenario.world.cluster.ctl().ok(&["job", "cancel", &forced.id, "--force"]);
    job_reaches(&scenario.rest, &forced.id, "CANCELED").await;
    let cancelled = scenario.rest.get_ok(&format!("/jobs/{}", forced.id)).await;
    // No second attempt may start during the pause, because the first may still be running.
    tokio::time::sleep(pause_duration()).await;
    scenario.assert_untouched(&waiting, &before).await;
    scenario.assert_starts(&forced, 1);
    assert!(!is_gone(forced.main_pid), "the paused node cannot have seen the cancellation");
    let resumed_at = Instant::now();
    drop(paused); // Resumes the node.
    let (alive_for, gone) = until_gone(forced.main_pid, resumed_at).await;
    println!("cancelled by force: gone {gone:?} after the node resumed");
    assert!(alive_for < GONE_WITHIN, "it lived {alive_for:?} after the node resumed");
    scenario.expect_waiting(&waiting, false).await;
    scenario.assert_untouched(&waiting, &before).await;
    assert_eq!(scenario.rest.get_ok(&format!("/jobs/{}", forced.id)).await["state"], cancelled["state"]);
    scenario.let_jobs_exit();
    job_reaches(&scenario.rest, &waiting.id, "FINISHED").await;
    scenario.assert_starts(&forced, 1);
    scenario.assert_starts(&waiting, 1);
    scenario.world.cluster.ctl().ok(&["doctor"]);
}
