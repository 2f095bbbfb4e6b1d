//! Tests jobs with `on-lost-store: keep` (docs/jobs/restarts.md). They survive an outage that kills other jobs, and never
//! get a second attempt. One that is force-cancelled while its node is paused dies when the node resumes.
//! For a longer pause, run `FROZEN_SECONDS=30 cargo test --test system kept:: -- --nocapture`.

use std::time::{Duration, Instant};

use raft_tests::rounds::{STEADY_LEASE as LEASE, steady_leases};
use raft_tests::strike::{GONE_WITHIN, Stopped, descendants, is_gone, processes_of, until_gone};
use raft_tests::{JobCluster, RECOVERY, job_of, job_reaches, owner_of, run_request};
use serde_json::{Value, json};
use testkit::{Rest, eventually_async};

/// Enough for all jobs of a test to run on one node, on any machine.
const SLOTS: &str = "8";
/// The node that runs the jobs. They could fail over to [`SPARE_NODE`].
const JOB_NODE: &str = "jobmaster-1";
const SPARE_NODE: &str = "jobmaster-2";

/// How long a node stays paused after its lease has expired. After 30 s the store also closes the node's connections.
fn frozen_for() -> Duration {
    std::env::var("FROZEN_SECONDS").map_or(LEASE, |text| Duration::from_secs(text.parse().expect("a number")))
}

/// A job, with the pid of its main().
struct Job {
    trigger: String,
    id: String,
    main: u32,
}

/// Three replicas, a dispatcher and two nodes, of which the first runs all jobs.
struct Scenario {
    world: JobCluster,
    rest: Rest,
    jar: String,
}

impl Scenario {
    async fn start() -> Self {
        // Without promises, an outage kills the jobs that are not kept.
        let world = JobCluster::start(3, 1, 2, |options| {
            steady_leases(options).set("node.slots", SLOTS).set("node.outage-timeout", "0s")
        });
        testkit::sandbox::make_fifo(&world.scratch.path().join("go"));
        world.cluster.ctl().ok(&["node", "drain", SPARE_NODE]);
        let jar = world.upload().await;
        let rest = world.cluster.rest(0);
        Self { world, rest, jar }
    }

    /// Submits a job that runs until [`Self::finish_jobs`] is called.
    async fn submit(&self, trigger: &str, configuration: Value) -> Job {
        let dir = self.world.scratch.path().display().to_string();
        let mut request = run_request(&self.jar, trigger, "LockedUntil", &[&dir]);
        request["flinkConfiguration"] = configuration;
        let (status, body) = self.rest.post("/run-async", &request).await.unwrap();
        assert_eq!(status, 200, "{body}");
        let id = job_of(&self.rest, trigger).await;
        job_reaches(&self.rest, &id, "RUNNING").await;
        assert_eq!(owner_of(&self.rest, trigger).await, JOB_NODE);
        let [main] = processes_of(&id)[..] else { panic!("expected one process: {:?}", processes_of(&id)) };
        Job { trigger: trigger.to_owned(), id, main }
    }

    /// Ends the drain of the spare node, so that jobs can fail over to it.
    fn undrain_spare_node(&self) {
        self.world.cluster.ctl().ok(&["node", "drain", SPARE_NODE, "--cancel"]);
    }

    fn pid(&self, name: &str) -> u32 {
        self.world.cluster.pids[name]
    }

    /// Returns the `run` object of the run's status, which has the fields that Flink's API lacks.
    async fn run_status(&self, job: &Job) -> Value {
        let path = format!("/run-async/{}", job.trigger);
        eventually_async(RECOVERY, "the run's status", || async {
            let (status, body) = self.rest.get(&path).await.map_err(|error| error.to_string())?;
            if status == 200 { Ok(body["run"].clone()) } else { Err(format!("{status} {body}")) }
        })
        .await
    }

    /// Waits until the job's status says that it waits for its node, or until it no longer does.
    async fn until_waiting(&self, job: &Job, waits: bool) {
        eventually_async(RECOVERY, &format!("{} waits for its node: {waits}", job.trigger), || async {
            let run = self.run_status(job).await;
            if run["waiting"].is_string() == waits { Ok(()) } else { Err(run.to_string()) }
        })
        .await;
    }

    /// Asserts that the job still runs its first attempt, in the same process.
    async fn assert_untouched(&self, job: &Job, before: &Value) {
        let now = self.run_status(job).await;
        for field in ["job-node", "job-epoch", "attempts", "job-state"] {
            assert_eq!(now[field], before[field], "{field} of {}", job.trigger);
        }
        assert_eq!(processes_of(&job.id), [job.main], "{}: another process", job.trigger);
        self.assert_starts(job, 1);
    }

    /// Asserts that main() was started `times` times, and that no two attempts overlapped.
    fn assert_starts(&self, job: &Job, times: usize) {
        let wanted: Vec<String> = (1..=times).map(|attempt| format!("{} {attempt}", job.id)).collect();
        assert_eq!(self.world.starts_of(&job.id), wanted, "starts of {}", job.trigger);
        self.world.no_overlap();
    }

    /// Lets every main() exit successfully.
    fn finish_jobs(&self) {
        std::fs::write(self.world.scratch.path().join("go"), "").expect("the FIFO is writable");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_of_three_leases_kills_only_the_jobs_that_are_not_kept() {
    let s = Scenario::start().await;
    let kept = s.submit("kept", json!({ "on-lost-store": "keep" })).await;
    let moves = s.submit("moves", json!({})).await;
    let once = s.submit("once", json!({ "restart-strategy.type": "none" })).await;
    s.undrain_spare_node();
    let before = s.run_status(&kept).await;
    let replicas: Vec<u32> = (1..=3).map(|number| s.pid(&format!("replica-{number}"))).collect();
    s.world.cluster.faults().injects_outage();
    let stopped = Instant::now();
    let outage = Stopped::stop(&replicas);
    // The last renewal preceded the outage, so the other jobs must be dead within one lease: they may be restarted then.
    let gone = tokio::join!(until_gone(moves.main, stopped), until_gone(once.main, stopped));
    for (job, (alive_at, gone)) in [(&moves, gone.0), (&once, gone.1)] {
        println!("{}: gone {gone:?} after the store was stopped, of a lease of {LEASE:?}", job.trigger);
        assert!(alive_at < LEASE, "{} lived {alive_at:?} after the store was stopped", job.trigger);
    }
    tokio::time::sleep((3 * LEASE + LEASE / 2).saturating_sub(stopped.elapsed())).await;
    assert!(!is_gone(kept.main), "killed by the outage");
    for job in [&kept, &moves, &once] {
        s.assert_starts(job, 1);
    }
    drop(outage);
    job_reaches(&s.rest, &once.id, "FAILED").await;
    eventually_async(RECOVERY, "the job that is not kept restarts", || async {
        let starts = s.world.starts_of(&moves.id);
        if starts.len() == 2 { Ok(()) } else { Err(format!("{starts:?}")) }
    })
    .await;
    job_reaches(&s.rest, &moves.id, "RUNNING").await;
    s.until_waiting(&kept, false).await;
    s.assert_untouched(&kept, &before).await;
    s.finish_jobs();
    for job in [&kept, &moves] {
        job_reaches(&s.rest, &job.id, "FINISHED").await;
    }
    assert_eq!(s.run_status(&kept).await["attempts"], 1);
    s.assert_starts(&kept, 1);
    s.assert_starts(&moves, 2);
    s.assert_starts(&once, 1);
    s.world.cluster.ctl().ok(&["doctor"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn kept_jobs_wait_for_a_paused_node_and_a_cancelled_one_dies_when_it_resumes() {
    let s = Scenario::start().await;
    let forced = s.submit("forced", json!({ "on-lost-store": "keep" })).await;
    let restart = json!({
        "on-lost-store": "keep", "restart-strategy.type": "fixed-delay", "restart-strategy.fixed-delay.delay": "0 s",
        "restart-strategy.fixed-delay.attempts": "5"
    });
    let waits = s.submit("waits", restart).await;
    s.undrain_spare_node();
    let before = s.run_status(&waits).await;
    let node = s.pid(JOB_NODE);
    let all = [vec![node], descendants(node)].concat();
    assert!(all.contains(&forced.main) && all.contains(&waits.main), "{all:?}");
    let frozen = Stopped::stop(&all);
    s.until_waiting(&forced, true).await;
    s.until_waiting(&waits, true).await;
    s.world.cluster.ctl().ok(&["job", "cancel", &forced.id, "--force"]);
    job_reaches(&s.rest, &forced.id, "CANCELED").await;
    let cancelled = s.rest.get_ok(&format!("/jobs/{}", forced.id)).await;
    // No second attempt may start during the pause, because the first may still be running.
    tokio::time::sleep(frozen_for()).await;
    s.assert_untouched(&waits, &before).await;
    s.assert_starts(&forced, 1);
    assert!(!is_gone(forced.main), "the paused node cannot have seen the cancellation");
    let thawed = Instant::now();
    drop(frozen);
    let (alive_at, gone) = until_gone(forced.main, thawed).await;
    println!("cancelled by force: gone {gone:?} after the thaw");
    assert!(alive_at < GONE_WITHIN, "it lived {alive_at:?} after the thaw");
    s.until_waiting(&waits, false).await;
    s.assert_untouched(&waits, &before).await;
    assert_eq!(s.rest.get_ok(&format!("/jobs/{}", forced.id)).await["state"], cancelled["state"]);
    s.finish_jobs();
    job_reaches(&s.rest, &waits.id, "FINISHED").await;
    s.assert_starts(&forced, 1);
    s.assert_starts(&waits, 1);
    s.world.cluster.ctl().ok(&["doctor"]);
}
