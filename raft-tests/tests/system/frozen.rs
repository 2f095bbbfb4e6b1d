//! Tests fencing on a real cluster while nodes and *guards* (the parent process of each job) are paused, killed or cut
//! off from the store. A job's first attempt must be dead before the second starts, and the store must reject the writes
//! of the job's former node. For more rounds, run `ROUNDS=20 cargo test --test system frozen:: -- --nocapture`.

use kv_client::{Commit, EtcdKv, EtcdOptions, commit};
use kv_types::Revision;
use raft_tests::process_faults::{Stopped, children, descendants, is_gone, send};
use raft_tests::rounds::{STEADY_LEASE, steady_leases};
use raft_tests::{JobCluster, RECOVERY, job_of, job_reaches, owner_of, run_request, store_client};
use records::jobs::{Ending, ended};
use records::keys::JobOwnerKey;
use records::record::{Exit, JobState, Usage};
use records::{Class, Failure, JobId, Plan, Scope, View};
use rustix::process::Signal;
use testkit::{Rest, eventually_async};

/// A job that runs until it is cancelled, on a cluster of three replicas, one dispatcher and two nodes.
struct Scenario {
    world: JobCluster,
    rest: Rest,
    trigger: String,
    job: String,
}

impl Scenario {
    /// `class` selects the job's script in `testkit::fake_java`. `Locked` detects overlapping attempts with a file lock.
    async fn start(class: &str) -> Self {
        let world = JobCluster::start(3, 1, 2, steady_leases);
        let jar = world.upload().await;
        let rest = world.cluster.rest(0);
        let mut scenario = Self { world, rest, trigger: String::new(), job: String::new() };
        scenario.submit(&jar, "first", class).await;
        scenario
    }

    async fn submit(&mut self, jar: &str, trigger: &str, class: &str) {
        let dir = self.world.scratch.path().display().to_string();
        let file = self.world.starts_file();
        // The job appends "JOB_ID ATTEMPT" to the starts file, which is in `dir`, and then sleeps for a day.
        let args = if class == "Unmarked" { vec![file.as_str()] } else { vec![dir.as_str(), "86400"] };
        let request = run_request(jar, trigger, class, &args);
        let (status, body) = self.rest.post("/run-async", &request).await.unwrap();
        assert_eq!(status, 200, "{body}");
        self.trigger = trigger.to_owned();
        self.job = job_of(&self.rest, trigger).await;
        job_reaches(&self.rest, &self.job, "RUNNING").await;
        self.wait_for_starts(1).await;
    }

    async fn owner(&self) -> String {
        owner_of(&self.rest, &self.trigger).await
    }

    fn pid(&self, name: &str) -> u32 {
        self.world.cluster.pids[name]
    }

    fn starts(&self) -> Vec<String> {
        self.world.starts_of(&self.job)
    }

    async fn wait_for_starts(&self, times: usize) {
        eventually_async(RECOVERY, &format!("start {times} of main()"), || async {
            let starts = self.starts();
            if starts.len() == times { Ok(()) } else { Err(format!("{starts:?}")) }
        })
        .await;
    }

    /// Waits until the job runs, cancels it, and asserts that it had exactly two attempts.
    async fn cancel_second_attempt(&self) {
        job_reaches(&self.rest, &self.job, "RUNNING").await;
        let cancelled = self.rest.patch(&format!("/jobs/{}?mode=cancel", self.job)).await.unwrap();
        assert_eq!(cancelled.0, 202, "{}", cancelled.1);
        job_reaches(&self.rest, &self.job, "CANCELED").await;
        assert_eq!(self.starts(), [format!("{} 1", self.job), format!("{} 2", self.job)]);
        self.world.cluster.ctl().ok(&["doctor"]); // Checks that the store's records are consistent.
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn campaign_a_job_moves_when_its_node_is_paused_beyond_its_lease() {
    let rounds = testkit::rounds(testkit::campaign_size(1, 3));
    let mut scenario = Scenario::start("Locked").await;
    let jar = scenario.world.upload().await;
    for round in 0..rounds {
        let (owner, first_start) = (scenario.owner().await, format!("{} 1", scenario.job));
        send(scenario.pid(&owner), Signal::STOP);
        scenario.wait_for_starts(2).await;
        scenario.world.assert_no_overlap();
        assert_ne!(scenario.owner().await, owner, "the job moved to another node");
        send(scenario.pid(&owner), Signal::CONT);
        assert_eq!(scenario.starts()[0], first_start);
        scenario.cancel_second_attempt().await;
        println!("round {round}: {} moved from {owner}", scenario.job);
        scenario.submit(&jar, &format!("next-{round}"), "Locked").await;
    }
}

/// Builds the transaction with which the job's node would mark the job as finished. Returns the node's fencing token
/// (*epoch*), the revision that was read, and the uncommitted transaction (*plan*).
async fn plan_finish(kv: &EtcdKv, job: &JobId) -> (Revision, Revision, Plan<JobState>) {
    let view = View::load(kv, Scope::default().and_job(job)).await.unwrap();
    let epoch = view.get(&JobOwnerKey::new(job)).unwrap().expect("an owner").create_revision;
    (
        epoch,
        view.revision(),
        ended(&view, job, epoch, &successful_exit(), Usage::default()).expect("the owner may write"),
    )
}

fn successful_exit() -> Ending {
    let exit =
        Exit { code: Some(0), signal: None, class: None, text: String::new(), extra: Default::default() };
    Ending { state: JobState::Finished, exit, created: true, retention: 0, now_ms: 0 }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_paused_with_its_guard_and_job_is_fenced_when_it_resumes() {
    // An `Unmarked` job clears its environment, so the next node cannot find and kill the job, as if it were remote.
    // The guard is paused too, so only the guard's kernel timer can kill the job before the node's lease expires.
    let scenario = Scenario::start("Unmarked").await;
    let kv = store_client(&scenario.world.cluster, &scenario.world.cluster.endpoints, EtcdOptions::default());
    let id: JobId = scenario.job.parse().unwrap();
    let pid = scenario.pid(&scenario.owner().await);
    let pids = [vec![pid], descendants(pid)].concat();
    let [_, _guard, .., job_pid] = pids[..] else { panic!("process, guard and child: {pids:?}") };
    let paused = Stopped::stop(&pids);
    let (epoch, read_revision, finish_plan) = plan_finish(&kv, &id).await;
    scenario.wait_for_starts(2).await;
    assert!(is_gone(job_pid), "the first attempt has outlived its deadline");

    drop(paused);
    // The test writes as the former node would. Its earlier transaction fails, and so does one built from a new read.
    assert_eq!(commit(&kv, finish_plan.txn(), read_revision).await.unwrap(), Commit::Conflict);
    let replanned = records::commit(&kv, &Scope::default().and_job(&id), |view| {
        ended(view, &id, epoch, &successful_exit(), Usage::default())
    })
    .await;
    assert!(
        matches!(&replanned, Err(Failure::Rejected(rejection)) if rejection.class == Class::Fenced),
        "{replanned:?}"
    );
    scenario.cancel_second_attempt().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn attempts_do_not_overlap_when_a_guard_is_killed_with_or_without_its_node() {
    // A `LockedBySession` job's lock is held by a descendant that has left the job's process group with setsid.
    for with_node in [false, true] {
        let scenario = Scenario::start("LockedBySession").await;
        let owner = scenario.owner().await;
        let pid = scenario.pid(&owner);
        let guards = children(pid);
        assert_eq!(guards.len(), 1, "one job, one guard");
        if with_node {
            send(pid, Signal::KILL);
        }
        send(guards[0], Signal::KILL);
        scenario.wait_for_starts(2).await;
        scenario.world.assert_no_overlap();
        scenario.cancel_second_attempt().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_killed_while_the_store_and_the_dispatcher_are_paused_for_three_leases() {
    let scenario = Scenario::start("Locked").await;
    let owner = scenario.owner().await;
    let replicas: Vec<u32> = (1..=3).map(|number| scenario.pid(&format!("replica-{number}"))).collect();
    let guards = children(scenario.pid(&owner));
    scenario.world.cluster.faults().injects_outage(); // Lets the logs report an unavailable store.
    let paused_replicas = Stopped::stop(&replicas);
    let paused_dispatcher = Stopped::stop(&[scenario.pid("dispatcher-1")]);
    // To keep the job, the node needs a renewed lease, or a dispatcher's promise not to move the job. It gets neither.
    eventually_async(RECOVERY, "the guard exits", || async {
        let alive: Vec<u32> =
            children(scenario.pid(&owner)).into_iter().filter(|pid| guards.contains(pid)).collect();
        if alive.is_empty() { Ok(()) } else { Err(format!("{alive:?}")) }
    })
    .await;
    tokio::time::sleep(3 * STEADY_LEASE).await;
    assert_eq!(scenario.starts().len(), 1, "nothing starts without a store");
    drop((paused_replicas, paused_dispatcher));
    scenario.wait_for_starts(2).await;
    scenario.world.assert_no_overlap();
    scenario.cancel_second_attempt().await;
}
