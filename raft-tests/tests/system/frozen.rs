//! P5 with real processes: whoever is stopped, killed or cut off, the first child is dead before the second one starts,
//! and what thaws later changes nothing any more. `FROZEN_ROUNDS=20 cargo test --test system frozen:: -- --nocapture`.

use meta_client::{Commit, EtcdKv, EtcdOptions, commit};
use meta_types::Revision;
use raft_tests::rounds::{STEADY_LEASE, steady_leases};
use raft_tests::strike::{Stopped, children, descendants, is_gone, send};
use raft_tests::{JobCluster, RECOVERY, job_of, job_reaches, owner_of, run_request, store_client};
use records::jobs::{Ending, ended};
use records::keys::JobOwnerKey;
use records::record::{Exit, JobState};
use records::{Class, Failure, JobId, Plan, Scope, View, carry_out};
use rustix::process::Signal;
use testkit::{Rest, eventually_async};

/// A job that runs until it is cancelled, on a cluster with two nodes.
struct Scene {
    world: JobCluster,
    rest: Rest,
    trigger: String,
    job: String,
}

impl Scene {
    async fn start(class: &str) -> Self {
        let world = JobCluster::start(3, 1, 2, steady_leases);
        let jar = world.upload().await;
        let rest = world.cluster.rest(0);
        let mut scene = Self { world, rest, trigger: String::new(), job: String::new() };
        scene.submit(&jar, "first", class).await;
        scene
    }

    async fn submit(&mut self, jar: &str, trigger: &str, class: &str) {
        let dir = self.world.scratch.path().display().to_string();
        let file = self.world.starts_file();
        let args = if class == "Unmarked" { vec![file.as_str()] } else { vec![dir.as_str(), "86400"] };
        let request = run_request(jar, trigger, class, &args);
        let (status, body) = self.rest.post("/run-async", &request).await.unwrap();
        assert_eq!(status, 200, "{body}");
        self.trigger = trigger.to_owned();
        self.job = job_of(&self.rest, trigger).await;
        job_reaches(&self.rest, &self.job, "RUNNING").await;
        self.started(1).await;
    }

    /// The node that owns the job.
    async fn owner(&self) -> String {
        owner_of(&self.rest, &self.trigger).await
    }

    fn pid(&self, name: &str) -> u32 {
        self.world.cluster.pids[name]
    }

    fn starts(&self) -> Vec<String> {
        self.world.starts_of(&self.job)
    }

    async fn started(&self, times: usize) {
        eventually_async(RECOVERY, &format!("start {times} of main()"), || async {
            let starts = self.starts();
            if starts.len() == times { Ok(()) } else { Err(format!("{starts:?}")) }
        })
        .await;
    }

    /// The second attempt runs undisturbed, and is the last.
    async fn second_stays(&self) {
        job_reaches(&self.rest, &self.job, "RUNNING").await;
        let cancelled = self.rest.patch(&format!("/jobs/{}?mode=cancel", self.job)).await.unwrap();
        assert_eq!(cancelled.0, 202, "{}", cancelled.1);
        job_reaches(&self.rest, &self.job, "CANCELED").await;
        assert_eq!(self.starts(), [format!("{} 1", self.job), format!("{} 2", self.job)]);
        self.world.cluster.ctl().ok(&["doctor"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn campaign_a_jobmaster_process_that_is_stopped_longer_than_its_lease() {
    let rounds = std::env::var("FROZEN_ROUNDS")
        .map_or(testkit::campaign_size(1, 3), |text| text.parse().expect("a number"));
    let mut scene = Scene::start("Locked").await;
    let jar = scene.world.upload().await;
    for round in 0..rounds {
        let (owner, first) = (scene.owner().await, format!("{} 1", scene.job));
        send(scene.pid(&owner), Signal::STOP);
        scene.started(2).await;
        scene.world.no_overlap();
        assert_ne!(scene.owner().await, owner, "it went on elsewhere");
        send(scene.pid(&owner), Signal::CONT);
        assert_eq!(scene.starts()[0], first);
        scene.second_stays().await;
        println!("round {round}: {} moved from {owner}", scene.job);
        scene.submit(&jar, &format!("next-{round}"), "Locked").await;
    }
}

/// The last write of a job's owner as it was planned before the owner froze: the job has ended well.
async fn planned_end(kv: &EtcdKv, job: &JobId) -> (Revision, Revision, Plan<JobState>) {
    let view = View::load(kv, Scope::default().and_job(job)).await.unwrap();
    let epoch = view.get(&JobOwnerKey::new(job)).unwrap().expect("an owner").create_revision;
    (epoch, view.revision(), ended(&view, job, epoch, &ending()).expect("the owner may write"))
}

fn ending() -> Ending {
    let exit = Exit { code: Some(0), signal: None, class: None, text: String::new() };
    Ending { state: JobState::Finished, exit, created: true, retention: 0, now_ms: 0 }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_is_frozen_with_guard_and_child_and_thaws_too_late() {
    // As on a host of its own: the successor does not find the first child, so only its guard can kill it.
    let scene = Scene::start("Unmarked").await;
    let kv = store_client(&scene.world.cluster, &scene.world.cluster.endpoints, EtcdOptions::default());
    let id: JobId = scene.job.parse().unwrap();
    let pid = scene.pid(&scene.owner().await);
    let all = [vec![pid], descendants(pid)].concat();
    let [_, _guard, .., main] = all[..] else { panic!("process, guard and child: {all:?}") };
    let frozen = Stopped::stop(&all);
    let (epoch, read_at, end) = planned_end(&kv, &id).await;
    scene.started(2).await;
    assert!(is_gone(main), "the first attempt has outlived its deadline");

    drop(frozen);
    // What the old owner had on its way, and what it would plan now.
    assert_eq!(commit(&kv, end.txn(), read_at).await.unwrap(), Commit::Conflict);
    let again =
        carry_out(&kv, &Scope::default().and_job(&id), |view| ended(view, &id, epoch, &ending())).await;
    assert!(matches!(&again, Err(Failure::Refused(refusal)) if refusal.class == Class::Fenced), "{again:?}");
    scene.second_stays().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_that_is_killed_alone_and_with_its_process() {
    // Its grandchild has called setsid, and holds the lock as well.
    for with_process in [false, true] {
        let scene = Scene::start("LockedBySession").await;
        let owner = scene.owner().await;
        let pid = scene.pid(&owner);
        let guards = children(pid);
        assert_eq!(guards.len(), 1, "one job, one guard");
        if with_process {
            send(pid, Signal::KILL);
        }
        send(guards[0], Signal::KILL);
        scene.started(2).await;
        scene.world.no_overlap();
        scene.second_stays().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_and_the_dispatcher_are_away_for_three_leases() {
    let scene = Scene::start("Locked").await;
    let owner = scene.owner().await;
    let replicas: Vec<u32> = (1..=3).map(|number| scene.pid(&format!("replica-{number}"))).collect();
    let guard = children(scene.pid(&owner));
    scene.world.cluster.faults().injects_outage();
    let away = Stopped::stop(&replicas);
    let silent = Stopped::stop(&[scene.pid("dispatcher-1")]);
    // Nothing renews the lease or promises to wait, so the child is dead before the lease ends.
    eventually_async(RECOVERY, "the child dies", || async {
        let left: Vec<u32> =
            children(scene.pid(&owner)).into_iter().filter(|pid| guard.contains(pid)).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
    // The length of the fault, not a wait for something.
    tokio::time::sleep(3 * STEADY_LEASE).await;
    assert_eq!(scene.starts().len(), 1, "nothing starts without a store");
    drop((away, silent));
    scene.started(2).await;
    scene.world.no_overlap();
    scene.second_stays().await;
}
