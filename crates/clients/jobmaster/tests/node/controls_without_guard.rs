//! Tests that the job guard keeps two attempts of a job from overlapping.
//!
//! Each fault is injected twice: with the real guard, and with a no-op guard (`tests/stand-in.sh`) that only starts the
//! program. Every attempt takes the same file lock, and records an overlap if the lock is held. The run with the no-op
//! guard must end in a violation, which proves that the check can fail. `raft-tests/tests/system/frozen.rs` injects
//! such faults into real node processes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use job_guard::control::Boottime;
use job_guard::spec::{ATTEMPT_VERSION, AttemptDir, Isolation, Limits, Spec};
use job_guard::tree::{JOB_MARK, MARK, children, descendants};
use jobmaster::NodeOptions;
use kv_client::testing::faulty::Faulty;
use records::JobId;
use records::record::{JobState, RestartStrategy};
use rustix::process::{Pid, Signal, kill_process};

use crate::common::{Cluster, TIMEOUT, TestNode, deploy_to, fake_java, fake_main, spec};

const LEASE: Duration = Duration::from_secs(3);
/// A guard that is resumed after its deadline must kill its attempt within this time.
const THAW_TIMEOUT: Duration = Duration::from_secs(5);

/// The program that the node starts as its job guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Guard {
    Real,
    NoOp,
}

impl Guard {
    fn command(self) -> Vec<OsString> {
        match self {
            Self::Real => vec![env!("CARGO_BIN_EXE_jobmaster-guard").into()],
            Self::NoOp => {
                vec!["/bin/sh".into(), concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stand-in.sh").into()]
            }
        }
    }
}

/// The result of a scenario.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Safe,
    /// A process of an earlier attempt was alive when it must not have been.
    Violation,
}

/// The file lock that every attempt takes. Attempts append a line to `lock.starts`, and to `lock.overlaps` if the lock
/// is held.
struct Lock {
    path: PathBuf,
    _dir: tempfile::TempDir,
}

impl Lock {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { path: dir.path().canonicalize().unwrap().join("lock"), _dir: dir }
    }

    /// Counts the lines of the file `lock.<suffix>`.
    fn lines(&self, suffix: &str) -> usize {
        let file = self.path.with_file_name(format!("lock.{suffix}"));
        fs::read_to_string(file).unwrap_or_default().lines().count()
    }

    /// Reports a violation if an attempt has found the lock held.
    fn verdict(&self) -> Verdict {
        if self.lines("overlaps") > 0 { Verdict::Violation } else { Verdict::Safe }
    }

    /// Waits until exactly `times` attempts have started.
    fn expect_starts(&self, times: usize) {
        until("the start", || self.lines("starts") >= times);
        assert_eq!(self.lines("starts"), times);
    }

    /// Waits for the program's detached child, `sleep 1000`. Its other children come and go.
    fn detached_child(&self) -> Pid {
        let is_sleep = |pid: &Pid| {
            fs::read(format!("/proc/{}/cmdline", pid.as_raw_pid()))
                .is_ok_and(|line| line == ["sleep\0", "1000\0"].concat().as_bytes())
        };
        testkit::eventually(TIMEOUT, "the program's child", || {
            self.holders().into_iter().find(is_sleep).ok_or_else(|| "not started".to_owned())
        })
    }

    /// Returns the processes that have the lock file open.
    fn holders(&self) -> Vec<Pid> {
        let holds = |pid: &Pid| {
            let fds = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_pid())).into_iter().flatten().flatten();
            fds.filter_map(|fd| fs::read_link(fd.path()).ok()).any(|file| file == self.path)
        };
        pids().filter(holds).collect()
    }
}

/// Kills the processes that the no-op guard leaves behind.
impl Drop for Lock {
    fn drop(&mut self) {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let holders = self.holders();
            if holders.is_empty() {
                return;
            }
            for pid in holders {
                let _ = kill_process(pid, Signal::KILL);
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

fn pids() -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    entries.filter_map(|e| e.file_name().to_str()?.parse().ok()).filter_map(Pid::from_raw)
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    testkit::eventually(TIMEOUT, what, || if condition() { Ok(()) } else { Err("not yet".to_owned()) });
}

/// Returns the guard process of the attempt in `dir`.
fn guard_of(dir: &Path) -> Pid {
    let has_dir_argument = |pid: &Pid| {
        let command = fs::read(format!("/proc/{}/cmdline", pid.as_raw_pid())).unwrap_or_default();
        command.split(|byte| *byte == 0).any(|arg| arg == dir.as_os_str().as_encoded_bytes())
    };
    // The guard's forks have the same command line. The guard is the process that descends from none of the others.
    let all: Vec<Pid> = pids().filter(has_dir_argument).collect();
    let below: Vec<Pid> = all.iter().flat_map(|pid| descendants(*pid)).collect();
    *all.iter().find(|pid| !below.contains(pid)).expect("the attempt has a guard")
}

fn is_alive(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_pid())).unwrap_or_default();
    // The process's state follows its name, which is in parentheses. `Z` is a zombie.
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

/// Processes that were stopped with SIGSTOP. Dropping this resumes them, even if the test fails.
struct Frozen(Vec<Pid>);

impl Frozen {
    /// Stops the guard, its descendants and `child`, which has left the tree of a no-op guard.
    fn all_of(guard: Pid, child: Pid) -> Self {
        let mut frozen = Self(Vec::new());
        // Repeat until no new process appears, because a process can fork before it is stopped.
        loop {
            let all = descendants(guard).into_iter().filter(|pid| *pid != child).chain([guard, child]);
            let new: Vec<Pid> = all.filter(|pid| is_alive(*pid) && !frozen.0.contains(pid)).collect();
            if new.is_empty() {
                return frozen;
            }
            for pid in new {
                // The process may have exited in the meantime.
                let _ = kill_process(pid, Signal::STOP);
                frozen.0.push(pid);
            }
        }
    }

    /// Resumes the processes, and returns them.
    fn thaw(mut self) -> Vec<Pid> {
        self.resume();
        std::mem::take(&mut self.0)
    }

    fn resume(&self) {
        for pid in &self.0 {
            let _ = kill_process(*pid, Signal::CONT);
        }
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        self.resume();
    }
}

/// A job on node `a`, which can be partitioned from the store. Node `b` is available for the failover.
struct Fixture {
    cluster: Cluster,
    kv: Arc<Faulty>,
    a: TestNode,
    _b: TestNode,
    job: JobId,
}

impl Fixture {
    /// Starts a job whose entry class is `class`, and waits until its first attempt holds `lock`.
    async fn start(guard: Guard, lock: &Lock, class: &str) -> Self {
        let cluster = Cluster::new().await;
        let kv = cluster.faulty_store();
        let with_slots = |name: &str, slots| {
            let mut options = NodeOptions { slots, guard: guard.command(), ..cluster.options(name) };
            options.lease = LEASE;
            options.config.keep_alive = Duration::from_millis(200);
            options.config.lease_margin = Duration::from_millis(500);
            options
        };
        // The scheduler prefers `a`, which has more slots.
        let a = cluster.node_with_store(kv.clone(), with_slots("a", 8)).await;
        let b = cluster.node_with(with_slots("b", 4)).await;
        let program = deploy_to(&cluster, &a, "app", "nodes=all").await;
        let mut job_spec = spec(&program, class, &[&lock.path.to_string_lossy()]);
        if class == fake_main::FAILS_WHILE_CHILD_HOLDS_LOCK {
            job_spec.restart = RestartStrategy::fixed_delay(1, 50);
        }
        let job = cluster.admit(job_spec).await;
        assert_eq!(cluster.until_running(&job).await.attempts[0].owner.node, "a");
        // RUNNING is recorded before the program has taken the lock.
        until("the first start", || lock.lines("starts") > 0);
        Self { cluster, kv, a, _b: b, job }
    }

    fn guard(&self) -> Pid {
        guard_of(self.a.first_attempt(&self.job).path())
    }

    /// Partitions node `a`, and waits until its lease has expired and the job runs on `b`. The store and the guard
    /// cannot tell this from a paused node: the lease is not renewed, and the node's pipe to the guard stays
    /// open but silent.
    async fn partition_until_failover(&self) {
        let lease = self.a.node.session().borrow().as_ref().unwrap().lease;
        self.kv.set_partitioned(true);
        // The in-memory store expires no lease by itself, so wait for the lease's duration and then revoke it.
        let expiry = Boottime::now().plus(LEASE);
        tokio::time::sleep(expiry.left()).await;
        self.cluster.kv.revoke(lease);
        self.until_second_attempt().await;
    }

    async fn until_second_attempt(&self) {
        let is_running = |job: &records::record::Job| job.attempt >= 2 && job.state == JobState::Running;
        self.cluster.until_job(&self.job, "the second attempt", is_running).await;
    }
}

/// Runs a scenario on its own runtime, and then shuts that runtime down so that no further attempt starts.
fn run_with(guard: Guard, scenario: &impl AsyncFn(Guard, &Lock) -> Verdict) -> Verdict {
    let lock = Lock::new();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let result = catch_unwind(AssertUnwindSafe(|| runtime.block_on(scenario(guard, &lock))));
    runtime.shutdown_timeout(TIMEOUT);
    result.unwrap_or_else(|panic| resume_unwind(panic))
}

#[test]
fn attempts_do_not_overlap_when_a_node_pauses_for_longer_than_its_lease() {
    let scenario = async |guard, lock: &Lock| {
        let fixture = Fixture::start(guard, lock, fake_main::HOLDS_LOCK).await;
        fixture.partition_until_failover().await;
        lock.expect_starts(2);
        lock.verdict()
    };
    assert_eq!(run_with(Guard::Real, &scenario), Verdict::Safe);
    assert_eq!(run_with(Guard::NoOp, &scenario), Verdict::Violation, "the check missed the violation");
}

/// The node stays alive through the partition. After it reconnects, it must leave the job on the other node.
#[test]
fn attempts_do_not_overlap_in_a_partition_that_lasts_three_leases() {
    let scenario = async |guard, lock: &Lock| {
        let fixture = Fixture::start(guard, lock, fake_main::HOLDS_LOCK).await;
        let partitioned_at = Boottime::now();
        let mut sessions = fixture.a.node.session();
        let old_incarnation = sessions.borrow().as_ref().unwrap().me.incarnation;
        fixture.partition_until_failover().await;
        tokio::time::sleep(partitioned_at.plus(LEASE * 3).left()).await;
        fixture.kv.set_partitioned(false);
        if guard == Guard::Real {
            // A node registers again only after all of its attempts have ended, which never happens with the no-op guard.
            let registered =
                sessions.wait_for(|s| s.as_ref().is_some_and(|s| s.me.incarnation > old_incarnation));
            tokio::time::timeout(TIMEOUT, registered).await.expect("the node registers again").unwrap();
        }
        let job = fixture.cluster.job(&fixture.job).await;
        assert_eq!(job.attempt, 2);
        assert_eq!(job.attempts[1].owner.node.as_str(), "b");
        lock.expect_starts(2);
        lock.verdict()
    };
    assert_eq!(run_with(Guard::Real, &scenario), Verdict::Safe);
    assert_eq!(run_with(Guard::NoOp, &scenario), Verdict::Violation, "the check missed the violation");
}

/// A guard cannot kill its attempt while both are frozen. It must do so as soon as they are resumed.
#[test]
fn a_frozen_attempt_is_killed_when_it_thaws_after_its_deadline() {
    let scenario = async |guard, lock: &Lock| {
        let fixture = Fixture::start(guard, lock, fake_main::HOLDS_LOCK).await;
        let frozen = Frozen::all_of(fixture.guard(), lock.detached_child());
        assert!(frozen.0.len() >= 3, "expected the guard, the program and its child: {:?}", frozen.0);
        fixture.partition_until_failover().await;
        let all = frozen.thaw();
        let deadline = Instant::now() + THAW_TIMEOUT;
        while all.iter().any(|pid| is_alive(*pid)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
        if all.iter().any(|pid| is_alive(*pid)) { Verdict::Violation } else { Verdict::Safe }
    };
    assert_eq!(run_with(Guard::Real, &scenario), Verdict::Safe);
    assert_eq!(run_with(Guard::NoOp, &scenario), Verdict::Violation, "the check missed the violation");
}

/// main() fails and is restarted, while its detached child still holds the lock.
#[test]
fn attempts_do_not_overlap_when_a_detached_child_outlives_its_program() {
    let scenario = async |guard, lock: &Lock| {
        let _fixture = Fixture::start(guard, lock, fake_main::FAILS_WHILE_CHILD_HOLDS_LOCK).await;
        lock.expect_starts(2);
        lock.verdict()
    };
    assert_eq!(run_with(Guard::Real, &scenario), Verdict::Safe);
    assert_eq!(run_with(Guard::NoOp, &scenario), Verdict::Violation, "the check missed the violation");
}

#[test]
fn attempts_do_not_overlap_when_only_the_guard_is_killed() {
    let scenario = async |guard, lock: &Lock| {
        let fixture = Fixture::start(guard, lock, fake_main::HOLDS_LOCK).await;
        kill_process(fixture.guard(), Signal::KILL).unwrap();
        fixture.until_second_attempt().await;
        lock.expect_starts(2);
        lock.verdict()
    };
    assert_eq!(run_with(Guard::Real, &scenario), Verdict::Safe);
    assert_eq!(run_with(Guard::NoOp, &scenario), Verdict::Violation, "the check missed the violation");
}

/// Prepares an attempt's directory as a node does. A guard finds leftover processes by the two marks in `env`.
fn prepare(job_dir: &Path, lock: &Lock, attempt: u32) -> AttemptDir {
    let dir = AttemptDir::at(job_dir.join(attempt.to_string()));
    let args = ["-cp", "none", fake_main::HOLDS_LOCK, &lock.path.to_string_lossy()].map(str::to_owned);
    let job_mark = format!("{}/", job_dir.display());
    let spec = Spec {
        v: ATTEMPT_VERSION,
        job: "job".into(),
        attempt,
        epoch: 7,
        program: fake_java(),
        args: args.to_vec(),
        env: BTreeMap::from([(MARK.into(), dir.mark()), (JOB_MARK.into(), job_mark)]),
        current_dir: dir.current_dir(),
        stream_limit_bytes: 4000,
        limits: Limits::default(),
        isolation: Isolation::default(),
        created_file: None,
        submits: false,
    };
    dir.prepare(&spec).unwrap();
    dir
}

/// The shell command `sleep 1000 | GUARD` stands in for the node, which keeps a pipe to the guard's stdin open.
#[test]
fn attempts_do_not_overlap_when_the_guard_and_its_node_are_killed_together() {
    let scenario = |guard: Guard| {
        let (lock, scratch) = (Lock::new(), tempfile::tempdir().unwrap());
        let job_dir = scratch.path().canonicalize().unwrap();
        let start = |dir: &AttemptDir| {
            let command: Vec<String> =
                guard.command().iter().map(|arg| format!("'{}'", arg.display())).collect();
            // The guard kills its attempt at this deadline, which is far enough away to play no part in the test.
            let deadline = Boottime::now().plus(TIMEOUT * 10).as_ns();
            let script = format!("sleep 1000 | {} '{}' {deadline}", command.join(" "), dir.path().display());
            let mut process = Command::new("/bin/sh");
            process.args(["-c", &script]).stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap()
        };
        let kill = |process: &mut std::process::Child| {
            let pid = Pid::from_raw(process.id() as i32).unwrap();
            let all = [vec![pid], children(pid)].concat();
            assert_eq!(all.len(), 3, "expected the shell, `sleep` and the guard");
            all.iter().for_each(|pid| kill_process(*pid, Signal::KILL).unwrap());
            process.wait().unwrap();
        };
        // The first attempt's processes may outlive their guard. They must be gone before the second attempt starts.
        let mut first = start(&prepare(&job_dir, &lock, 1));
        lock.expect_starts(1);
        kill(&mut first);
        let mut second = start(&prepare(&job_dir, &lock, 2));
        lock.expect_starts(2);
        kill(&mut second);
        lock.verdict()
    };
    assert_eq!(scenario(Guard::Real), Verdict::Safe);
    assert_eq!(scenario(Guard::NoOp), Verdict::Violation, "the check missed the violation");
}
