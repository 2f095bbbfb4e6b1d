//! Tests restarts of nodes and jobs beside a *stuck* process: one whose `/proc/PID/cmdline` and `environ` block on
//! read, as when its memory map is locked. The tests simulate that by mounting FIFOs over those files.
//!
//! Before a restart, a job guard (the supervisor process of an attempt) reads those files to find leftovers of the earlier
//! attempt. Job processes have an `oom_score_adj` of 1000, so a stuck process with another score cannot be a leftover.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use job_guard::tree::descendants;
use records::JobId;
use records::record::{JobState, PackageRef, RestartStrategy};
use rustix::process::Pid;

use crate::common::{Cluster, deploy, fake_main, spec};

/// Reruns the named test in a child process with its own mount namespace. Returns true only in that child.
fn in_own_mount_namespace(test: &str) -> bool {
    let namespaces = if rustix::process::geteuid().is_root() { "--mount" } else { "--map-root-user" };
    let unshare = ["unshare", namespaces, "--mount"];
    !testkit::lacks_namespaces(&unshare)
        && testkit::in_own_process(&format!("stuck_process::{test}"), &unshare)
}

/// Blocks the reads of a process's files until it is dropped.
struct Stuck {
    /// Each FIFO, and the file in `/proc` that it is mounted over.
    mounts: Vec<(PathBuf, String)>,
}

impl Stuck {
    fn new(pid: Pid, dir: &Path) -> Self {
        let files = ["cmdline", "environ"].map(|file| {
            let (fifo, target) = (dir.join(format!("{pid}-{file}")), format!("/proc/{pid}/{file}"));
            assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
            assert!(Command::new("mount").arg("--bind").arg(&fifo).arg(&target).status().unwrap().success());
            (fifo, target)
        });
        Self { mounts: files.into() }
    }
}

impl Drop for Stuck {
    fn drop(&mut self) {
        for (fifo, target) in &self.mounts {
            let _ = Command::new("umount").args(["-l", target]).status();
            // Opening the FIFO wakes the readers that are blocked on it.
            let _ = fs::File::options().read(true).write(true).open(fifo);
        }
    }
}

/// A process without a job guard.
struct Sleeper(Child);

impl Sleeper {
    fn with_oom_score(score: &str) -> Self {
        let child = Command::new("sleep").arg("600").spawn().unwrap();
        fs::write(format!("/proc/{}/oom_score_adj", child.id()), score).unwrap();
        Self(child)
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }
}

impl Drop for Sleeper {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Admits a job whose first attempt fails, and whose second finishes. Each job needs its own `marker_file`.
async fn fails_once(cluster: &Cluster, program: &PackageRef, marker_file: &str) -> JobId {
    let mut spec =
        spec(program, fake_main::FAILS_ONCE, &[&cluster.dir.path().join(marker_file).to_string_lossy()]);
    spec.restart = RestartStrategy::fixed_delay(1, 50);
    cluster.admit(spec).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unrelated_stuck_process_does_not_delay_a_restart() {
    if !in_own_mount_namespace("an_unrelated_stuck_process_does_not_delay_a_restart") {
        return;
    }
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let program = deploy(&cluster, &node, "app").await;
    let running = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    cluster.until_running(&running).await;
    let attempt = node.first_attempt(&running);
    let guard = attempt.running_guard().unwrap();
    let is_main = |pid: &Pid| {
        fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.contains("fake-java"))
    };
    // The program is a shell script whose forks have the same name, so take the lowest PID.
    let main = descendants(guard).into_iter().filter(is_main).min_by_key(|pid| pid.as_raw_pid()).unwrap();
    // Three processes get stuck: one that is not a job's, and the program and the guard of the running job.
    let other = Sleeper::with_oom_score("999");
    let _stuck = [other.pid(), main, guard].map(|pid| Stuck::new(pid, cluster.dir.path()));

    // Restart the node, and then let another job restart. The running job must stay in its first attempt: after
    // `begin_restart`, the node stops without ending its jobs' processes.
    node.shutdown.begin_restart();
    node.stop().await;
    drop(node);
    let node = cluster.node("a").await;
    let (state, _, restarted) = cluster.until_ended(&fails_once(&cluster, &program, "marker").await).await;
    assert_eq!((state, restarted.attempt), (JobState::Finished, 2));
    assert_eq!(cluster.job(&running).await.attempt, 1);
    assert_eq!(attempt.read_exit(), Ok(None)); // The attempt has not exited.
    cluster.cancel(&running).await;
    assert_eq!(cluster.until_final_state(&running).await, JobState::Canceled);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_waits_for_a_stuck_process_that_may_be_a_leftover() {
    if !in_own_mount_namespace("a_restart_waits_for_a_stuck_process_that_may_be_a_leftover") {
        return;
    }
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let program = deploy(&cluster, &node, "app").await;
    let mut suspect = Sleeper::with_oom_score("1000");
    let stuck = Stuck::new(suspect.pid(), cluster.dir.path());
    // Both jobs must wait before their second attempt. One is cancelled during the wait, and the other runs afterwards.
    let (cancelled, waiting_job) =
        (fails_once(&cluster, &program, "marker-1").await, fails_once(&cluster, &program, "marker-2").await);
    let cause = format!("on node a, process {} is stuck", suspect.pid());
    for id in [&cancelled, &waiting_job] {
        let is_explained = |job: &records::record::Job| {
            job.waiting.as_ref().is_some_and(|reason| reason.starts_with(&cause))
        };
        let job = cluster.until_job(id, "the wait reason", is_explained).await;
        assert_eq!(job.state, JobState::Restarting);
        assert_eq!(job.attempt, 2);
    }
    cluster.cancel(&cancelled).await;
    assert_eq!(cluster.until_final_state(&cancelled).await, JobState::Canceled);
    assert_eq!(cluster.job(&waiting_job).await.state, JobState::Restarting);

    drop(stuck);
    let (state, _, job) = cluster.until_ended(&waiting_job).await;
    assert_eq!(state, JobState::Finished);
    assert_eq!(job.attempt, 2);
    assert_eq!(job.waiting, None);
    assert!(suspect.0.try_wait().unwrap().is_none(), "the process belongs to no job, but was killed");
    node.stop().await;
}
