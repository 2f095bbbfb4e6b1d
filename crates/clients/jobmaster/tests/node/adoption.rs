//! Tests that a node, as a subreaper, adopts the orphans of a killed job guard. It must kill and reap them, and no
//! other process. A job guard is the process that supervises one attempt of a job.
//!
//! The test runs in its own process, because being a subreaper affects the whole process.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use job_guard::spec::Isolation;
use job_guard::tree::{children, descendants};
use jobmaster::NodeOptions;
use jobmaster::adopt_orphans;
use records::record::{JobState, RestartStrategy};
use rustix::process::{Pid, Signal, getpid, kill_process};
use testkit::eventually_async;

use crate::common::{Cluster, TIMEOUT, deploy, fake_main, spec};

/// Waits until `file` contains a process id, and returns it.
async fn pid_in(file: &Path) -> Pid {
    eventually_async(TIMEOUT, "the program writes its child's pid", || async {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        text.trim().parse().ok().and_then(Pid::from_raw).ok_or(text)
    })
    .await
}

/// Kills a child process when the test ends.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Kills the attempt's processes when the test ends, in case the node has not.
struct KillTreeOnDrop(Vec<Pid>);

impl Drop for KillTreeOnDrop {
    fn drop(&mut self) {
        // Signal only children of this process, because their ids cannot be reused before they are reaped.
        for pid in children(getpid()).into_iter().filter(|pid| self.0.contains(pid)) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

fn exists(pid: Pid) -> bool {
    Path::new(&format!("/proc/{}", pid.as_raw_pid())).exists()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_orphans_of_a_killed_guard_are_killed_and_reaped() {
    let test = "adoption::only_the_orphans_of_a_killed_guard_are_killed_and_reaped";
    // The parent process only waits for the child process that runs the rest of the test.
    if !testkit::in_own_process(test, &[]) {
        return;
    }
    // The node must leave two bystanders alone: this child of its own process, and `other_job` below.
    let mut unrelated_child = Command::new("/bin/sleep");
    let unrelated_child = unrelated_child.arg("1000").stdout(Stdio::null()).stderr(Stdio::null());
    let mut unrelated_child = KillOnDrop(unrelated_child.spawn().unwrap());
    adopt_orphans().unwrap();
    let cluster = Cluster::new().await;
    let isolation = Isolation::Subreaper;
    let a = cluster.node_with(NodeOptions { slots: 8, isolation, ..cluster.options("a") }).await;
    let program = deploy(&cluster, &a, "app").await;
    let (finish_file, pid_file) = (cluster.dir.path().join("go"), cluster.dir.path().join("left"));
    let mut other_job = spec(&program, fake_main::RUNS_UNTIL_FILE_EXISTS, &[&finish_file.to_string_lossy()]);
    // Without restarts, the job would fail if the node killed it by mistake.
    other_job.restart = RestartStrategy::None;
    let other_job = cluster.admit(other_job).await;
    // The program starts a detached child with an empty environment, whose process id appears in `pid_file`.
    let job =
        cluster.admit(spec(&program, fake_main::STARTS_UNMARKED_CHILD, &[&pid_file.to_string_lossy()])).await;
    for job in [&other_job, &job] {
        cluster.until_running(job).await;
    }

    // The guard holds the lock of the attempt's directory.
    let dir = a.first_attempt(&job);
    let guard = Pid::from_raw(dir.holder().unwrap()).unwrap();
    let detached = pid_in(&pid_file).await;
    let tree = KillTreeOnDrop(descendants(guard));
    assert!(
        tree.0.contains(&detached) && tree.0.len() >= 3,
        "expected the guard's init process, the program and its detached child: {:?}",
        tree.0
    );
    kill_process(guard, Signal::KILL).unwrap();
    cluster.until_job(&job, "the second attempt", |job| job.attempt == 2).await;
    let survivors: Vec<_> = tree.0.iter().filter(|pid| exists(**pid)).collect();
    assert!(survivors.is_empty(), "these processes were not reaped before the next attempt: {survivors:?}");

    // The other job's guard is unaffected, and its exit status still reaches the task that waits for it.
    std::fs::write(&finish_file, "").unwrap();
    let (state, exit, record) = cluster.until_ended(&other_job).await;
    assert_eq!(state, JobState::Finished, "{exit:?}");
    assert_eq!(exit.code, Some(0), "{exit:?}");
    assert_eq!(record.attempt, 1, "{exit:?}");
    assert_eq!(unrelated_child.0.try_wait().unwrap(), None, "an unrelated child was killed");
    a.stop().await;
}
