//! Jobs that are kept when the store is lost (`on-lost-store: keep`), on real processes: an outage that kills the others
//! does not touch them, and what was cancelled by force while its node was frozen dies when that thaws. Whoever is
//! stopped, a second child never starts. See docs/jobs/restarts.md.
//! `FROZEN_SECONDS=30 cargo test --test system kept:: -- --nocapture`.

use std::time::{Duration, Instant};

use raft_tests::rounds::{STEADY_LEASE as LEASE, steady_leases};
use raft_tests::strike::{GONE_WITHIN, Stopped, descendants, is_gone, processes_of, until_gone};
use raft_tests::{JobCluster, RECOVERY, job_of, job_reaches, owner_of, run_request};
use serde_json::{Value, json};
use testkit::{Rest, eventually_async};

/// Jobs of a scene run in one process, whatever the machine.
const SLOTS: &str = "8";
/// Where they run; the other one could take them.
const HERE: &str = "jobmaster-1";
const OTHER: &str = "jobmaster-2";

/// How long a node stays frozen after its lease ran out. In 30 s the store gives its connections up, too.
fn frozen_for() -> Duration {
    std::env::var("FROZEN_SECONDS").map_or(LEASE, |text| Duration::from_secs(text.parse().expect("a number")))
}

/// A job, and the process that its main() is.
struct Job {
    trigger: String,
    id: String,
    main: u32,
}

/// Three replicas, a dispatcher and two nodes, of which the first runs all jobs of the scene.
struct Scene {
    world: JobCluster,
    rest: Rest,
    jar: String,
}

impl Scene {
    async fn start() -> Self {
        // Without promises, an outage kills the jobs that are not kept.
        let world = JobCluster::start(3, 1, 2, |options| {
            steady_leases(options).set("node.slots", SLOTS).set("node.outage-timeout", "0s")
        });
        testkit::sandbox::make_fifo(&world.scratch.path().join("go"));
        world.cluster.ctl().ok(&["node", "drain", OTHER]);
        let jar = world.upload().await;
        let rest = world.cluster.rest(0);
        Self { world, rest, jar }
    }

    /// A job that runs until [`Self::go`].
    async fn submit(&self, trigger: &str, configuration: Value) -> Job {
        let dir = self.world.scratch.path().display().to_string();
        let mut request = run_request(&self.jar, trigger, "LockedUntil", &[&dir]);
        request["flinkConfiguration"] = configuration;
        let (status, body) = self.rest.post("/run-async", &request).await.unwrap();
        assert_eq!(status, 200, "{body}");
        let id = job_of(&self.rest, trigger).await;
        job_reaches(&self.rest, &id, "RUNNING").await;
        assert_eq!(owner_of(&self.rest, trigger).await, HERE);
        let [main] = processes_of(&id)[..] else { panic!("one process a job: {:?}", processes_of(&id)) };
        Job { trigger: trigger.to_owned(), id, main }
    }

    /// From now on what cannot run here could go elsewhere.
    fn open_the_other(&self) {
        self.world.cluster.ctl().ok(&["node", "drain", OTHER, "--cancel"]);
    }

    fn pid(&self, name: &str) -> u32 {
        self.world.cluster.pids[name]
    }

    /// What the dispatcher says of the job beside Flink's words.
    async fn told(&self, job: &Job) -> Value {
        let path = format!("/run-async/{}", job.trigger);
        eventually_async(RECOVERY, "an answer", || async {
            let (status, body) = self.rest.get(&path).await.map_err(|error| error.to_string())?;
            if status == 200 { Ok(body["run"].clone()) } else { Err(format!("{status} {body}")) }
        })
        .await
    }

    /// Until the job waits for its node, or does not wait any more.
    async fn waits(&self, job: &Job, waits: bool) {
        eventually_async(RECOVERY, &format!("{} waits for its node: {waits}", job.trigger), || async {
            let run = self.told(job).await;
            if run["waiting"].is_string() == waits { Ok(()) } else { Err(run.to_string()) }
        })
        .await;
    }

    /// The one child that ever was, as before.
    async fn is_untouched(&self, job: &Job, before: &Value) {
        let now = self.told(job).await;
        for what in ["job-node", "job-epoch", "attempts", "job-state"] {
            assert_eq!(now[what], before[what], "{what} of {}", job.trigger);
        }
        assert_eq!(processes_of(&job.id), [job.main], "{}: another process", job.trigger);
        self.started(job, 1);
    }

    /// main() was started so often, and each time nothing of the one before lived.
    fn started(&self, job: &Job, times: usize) {
        let wanted: Vec<String> = (1..=times).map(|attempt| format!("{} {attempt}", job.id)).collect();
        assert_eq!(self.world.starts_of(&job.id), wanted, "starts of {}", job.trigger);
        self.world.no_overlap();
    }

    /// Every main() that waits for it ends well.
    fn go(&self) {
        std::fs::write(self.world.scratch.path().join("go"), "").expect("somebody reads");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_is_away_for_three_leases_kills_the_others() {
    let s = Scene::start().await;
    let kept = s.submit("kept", json!({ "on-lost-store": "keep" })).await;
    let moves = s.submit("moves", json!({})).await;
    let once = s.submit("once", json!({ "restart-strategy.type": "none" })).await;
    s.open_the_other();
    let before = s.told(&kept).await;
    let replicas: Vec<u32> = (1..=3).map(|number| s.pid(&format!("replica-{number}"))).collect();
    s.world.cluster.faults().injects_outage();
    let stopped = Instant::now();
    let away = Stopped::stop(&replicas);
    // The last renewal was sent before that: a lease later, at the latest, the others could be started anew.
    let gone = tokio::join!(until_gone(moves.main, stopped), until_gone(once.main, stopped));
    for (job, (alive_at, gone)) in [(&moves, gone.0), (&once, gone.1)] {
        println!("{}: gone {gone:?} after the store was stopped, of a lease of {LEASE:?}", job.trigger);
        assert!(alive_at < LEASE, "{} lived {alive_at:?} after the store was stopped", job.trigger);
    }
    // The length of the fault, not a wait for something.
    tokio::time::sleep((3 * LEASE + LEASE / 2).saturating_sub(stopped.elapsed())).await;
    assert!(!is_gone(kept.main), "killed by the outage");
    for job in [&kept, &moves, &once] {
        s.started(job, 1);
    }
    drop(away);
    job_reaches(&s.rest, &once.id, "FAILED").await;
    eventually_async(RECOVERY, "what is not kept starts again", || async {
        let starts = s.world.starts_of(&moves.id);
        if starts.len() == 2 { Ok(()) } else { Err(format!("{starts:?}")) }
    })
    .await;
    job_reaches(&s.rest, &moves.id, "RUNNING").await;
    s.waits(&kept, false).await;
    s.is_untouched(&kept, &before).await;
    s.go();
    for job in [&kept, &moves] {
        job_reaches(&s.rest, &job.id, "FINISHED").await;
    }
    assert_eq!(s.told(&kept).await["attempts"], 1);
    s.started(&kept, 1);
    s.started(&moves, 2);
    s.started(&once, 1);
    s.world.cluster.ctl().ok(&["doctor"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_frozen_with_guards_and_children_and_thaws() {
    let s = Scene::start().await;
    let forced = s.submit("forced", json!({ "on-lost-store": "keep" })).await;
    let restart = json!({
        "on-lost-store": "keep", "restart-strategy.type": "fixed-delay", "restart-strategy.fixed-delay.delay": "0 s",
        "restart-strategy.fixed-delay.attempts": "5"
    });
    let waits = s.submit("waits", restart).await;
    s.open_the_other();
    let before = s.told(&waits).await;
    let node = s.pid(HERE);
    let all = [vec![node], descendants(node)].concat();
    assert!(all.contains(&forced.main) && all.contains(&waits.main), "{all:?}");
    let frozen = Stopped::stop(&all);
    s.waits(&forced, true).await;
    s.waits(&waits, true).await;
    s.world.cluster.ctl().ok(&["job", "cancel", &forced.id, "--force"]);
    job_reaches(&s.rest, &forced.id, "CANCELED").await;
    let over = s.rest.get_ok(&format!("/jobs/{}", forced.id)).await;
    // The length of the fault, not a wait for something: nobody starts what may still run.
    tokio::time::sleep(frozen_for()).await;
    s.is_untouched(&waits, &before).await;
    s.started(&forced, 1);
    assert!(!is_gone(forced.main), "nobody can have told it");
    let thawed = Instant::now();
    drop(frozen);
    let (alive_at, gone) = until_gone(forced.main, thawed).await;
    println!("cancelled by force: gone {gone:?} after the thaw");
    assert!(alive_at < GONE_WITHIN, "it lived {alive_at:?} after the thaw");
    s.waits(&waits, false).await;
    s.is_untouched(&waits, &before).await;
    assert_eq!(s.rest.get_ok(&format!("/jobs/{}", forced.id)).await["state"], over["state"]);
    s.go();
    job_reaches(&s.rest, &waits.id, "FINISHED").await;
    s.started(&forced, 1);
    s.started(&waits, 1);
    s.world.cluster.ctl().ok(&["doctor"]);
}
