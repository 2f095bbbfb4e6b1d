//! Tests how jobs leave a node that stops, is drained, cannot start them, or is partitioned from the store.
//!
//! A script stands in for `java`. The entry class (a constant of `fake_main`) selects what it does.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use client_runtime::session::Registration;
use futures_util::StreamExt;
use job_guard::spec::{AttemptDir, Cause, ExitRecord};
use jobmaster::NodeOptions;
use jobmaster::RELEASE_PAUSE;
use kv_client::record::from_bytes;
use kv_client::{Kv, TypedKey, WatchRequest};
use kv_types::KeyRange;
use records::keys::{JobKey, NodeKey};
use records::record::{Job, JobState, RestartStrategy};
use records::{JobId, Scope};
use rustix::process::{Signal, kill_process};
use testkit::eventually_async;

use crate::common::{Cluster, TIMEOUT, TestNode, deploy, deploy_to, fake_main, spec, until_guard_is_gone};

/// Starts node `a` with more slots than other nodes, so that the scheduler prefers it.
async fn preferred_node(cluster: &Cluster) -> TestNode {
    cluster.node_with(NodeOptions { slots: 8, ..cluster.options("a") }).await
}

/// Returns the exit record of an attempt that has ended.
fn exit_of(dir: &AttemptDir) -> ExitRecord {
    let exit = dir.read_exit().unwrap().expect("the attempt has ended");
    assert!(dir.lock().is_ok(), "the attempt's guard is still running");
    exit
}

async fn until_second_attempt(cluster: &Cluster, job: &JobId) -> Job {
    let is_running = |job: &Job| job.attempt == 2 && job.state == JobState::Running;
    cluster.until_job(job, "the second attempt", is_running).await
}

/// Watches a job's record. The returned closure yields the versions that were written since its last call.
async fn watch_job(cluster: &Cluster, job: &JobId) -> impl FnMut() -> Vec<Job> {
    let range = KeyRange::one(JobKey::new(job).encode());
    let request = WatchRequest { range, ..WatchRequest::default() };
    let mut watcher = cluster.kv.watch(request).await.unwrap();
    move || {
        let mut seen = Vec::new();
        // Take the batches that have already arrived, without waiting for more.
        while let Some(Some(Ok(batch))) = futures_util::FutureExt::now_or_never(watcher.batches.next()) {
            seen.extend(batch.events.iter().map(|event| from_bytes::<Job>(&event.kv.value).unwrap()));
        }
        seen
    }
}

/// The job must not be placed on the stopping node again, although that node is still registered and has the most
/// slots. The next attempt must not wait for a timeout, or for the node to finish stopping.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_nodes_jobs_start_elsewhere_immediately() {
    let cluster = Cluster::new().await;
    let mut shortest_pause = Duration::MAX;
    let b = cluster.node("b").await;
    // One fast handover passes the test. The repetitions allow for a busy machine.
    for _ in 0..5 {
        let mut options = NodeOptions { slots: 8, ..cluster.options("a") };
        options.config.stop_timeout = Duration::from_millis(1500);
        let a = cluster.node_with(options).await;
        let program = deploy_to(&cluster, &a, "app", "nodes=all").await;
        let job = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
        // This job delays the node's shutdown until the stop timeout.
        let stubborn = cluster.admit(spec(&program, fake_main::IGNORES_SIGTERM, &[])).await;
        for job in [&job, &stubborn] {
            assert_eq!(cluster.until_running(job).await.attempts[0].owner.node, "a");
        }
        let mut versions = watch_job(&cluster, &job).await;
        a.stop().await;
        let moved = cluster.until_job(&job, "the second start", |job| job.attempt == 2).await;
        assert_eq!(moved.attempts[1].owner.node, "b");
        let placements = versions().into_iter().filter_map(|job| job.placed).map(|placed| placed.node);
        let placements = Vec::from_iter(placements);
        assert!(placements.iter().all(|node| node != "a"), "{placements:?}");
        let exited_at = exit_of(&a.first_attempt(&job)).ended_at_ms;
        let pause = Duration::from_millis(moved.attempts[1].started_at_ms.saturating_sub(exited_at));
        shortest_pause = shortest_pause.min(pause);
        let stubborn_exited_at = exit_of(&a.first_attempt(&stubborn)).ended_at_ms;
        assert!(
            moved.attempts[1].started_at_ms < stubborn_exited_at,
            "the job waited for the node's shutdown"
        );
        for job in [&job, &stubborn] {
            cluster.cancel(job).await;
            cluster.until_ended(job).await;
        }
        if shortest_pause < Duration::from_secs(1) {
            break;
        }
    }
    assert!(shortest_pause < Duration::from_secs(1), "the successor waited {shortest_pause:?}");
    b.stop().await;
}

/// A job on a stopping node has until the stop timeout to exit. Its next attempt starts only after it has exited.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_ignores_sigterm_is_killed_at_the_stop_timeout_before_its_next_attempt() {
    let cluster = Cluster::new().await;
    let mut options = NodeOptions { slots: 8, ..cluster.options("a") };
    options.config.stop_timeout = Duration::from_millis(1500);
    let a = cluster.node_with(options).await;
    let b = cluster.node("b").await;
    let program = deploy_to(&cluster, &a, "app", "nodes=all").await;
    let stubborn = cluster.admit(spec(&program, fake_main::IGNORES_SIGTERM, &[])).await;
    let cooperative = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    for job in [&stubborn, &cooperative] {
        assert_eq!(cluster.until_running(job).await.attempts[0].owner.node, "a");
    }
    let stopped_at = Instant::now();
    a.stop().await;
    assert!(stopped_at.elapsed() >= Duration::from_millis(1500), "the job was killed before the timeout");
    for job in [&stubborn, &cooperative] {
        let second = until_second_attempt(&cluster, job).await;
        let exit = exit_of(&a.first_attempt(job));
        assert_eq!(exit.cause, Cause::Cancelled);
        let was_killed = exit.signal == Some(libc::SIGKILL);
        assert_eq!(
            was_killed,
            job == &stubborn,
            "only the job that ignores SIGTERM must be killed: {exit:?}"
        );
        assert!(second.attempts[1].started_at_ms >= exit.ended_at_ms, "{second:?} overlaps with {exit:?}");
    }
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_releases_restartable_jobs_and_waits_for_the_others() {
    let cluster = Cluster::new().await;
    let a = preferred_node(&cluster).await;
    let b = cluster.node("b").await;
    let program = deploy_to(&cluster, &a, "app", "nodes=all").await;
    let finish_file = cluster.dir.path().join("go");
    let restartable = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    let mut no_restart = spec(&program, fake_main::RUNS_UNTIL_FILE_EXISTS, &[&finish_file.to_string_lossy()]);
    no_restart.restart = RestartStrategy::None;
    let no_restart = cluster.admit(no_restart).await;
    for job in [&restartable, &no_restart] {
        assert_eq!(cluster.until_running(job).await.attempts[0].owner.node, "a");
    }
    cluster.drain("a").await;
    let moved = until_second_attempt(&cluster, &restartable).await;
    assert_eq!(moved.attempts[1].owner.node.as_str(), "b");
    assert_eq!(moved.failures, 0);
    assert_eq!(exit_of(&a.first_attempt(&restartable)).cause, Cause::Cancelled);
    // A new job avoids the drained node, while the job that cannot restart keeps running there.
    let new = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    assert_eq!(cluster.until_running(&new).await.attempts[0].owner.node, "b");
    assert_eq!(cluster.job(&no_restart).await.state, JobState::Running);
    std::fs::write(&finish_file, "").unwrap();
    let (state, _, record) = cluster.until_ended(&no_restart).await;
    assert_eq!((state, record.attempt), (JobState::Finished, 1));
    a.stop().await;
    b.stop().await;
}

/// With no other node to move to, the job waits. It must never be recorded as ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_on_the_only_node_waits_until_the_drain_is_cancelled() {
    let cluster = Cluster::new().await;
    let a = preferred_node(&cluster).await;
    let program = deploy(&cluster, &a, "app").await;
    let job = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    cluster.until_running(&job).await;
    let mut versions = watch_job(&cluster, &job).await;
    cluster.drain("a").await;
    let expected_reason = "every server node is being drained, is stopping or has no Java";
    let waiting = cluster
        .until_job(&job, "the wait reason", |job| job.waiting.as_deref() == Some(expected_reason))
        .await;
    assert_eq!(waiting.state, JobState::Restarting);
    assert_eq!(exit_of(&a.first_attempt(&job)).cause, Cause::Cancelled);
    cluster.cancel_drain("a").await;
    let again = until_second_attempt(&cluster, &job).await;
    assert_eq!(again.attempts[1].owner.node, "a");
    assert!(versions().iter().all(|job| !job.state.is_terminal() && job.exit.is_none()));
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_main_restarts_according_to_its_restart_strategy() {
    let cluster = Cluster::new().await;
    let a = preferred_node(&cluster).await;
    let program = deploy(&cluster, &a, "app").await;
    let with_one_restart = |class: &str, args: &[&str]| {
        let mut spec = spec(&program, class, args);
        spec.restart = RestartStrategy::fixed_delay(1, 50);
        spec
    };
    let mark = cluster.dir.path().join("was-here");
    // A job counts as created once its program has run for 1 s.
    // The first job fails only once. The second always exits with 4 after 1.3 s, and the third does so immediately.
    let recovers = cluster.admit(with_one_restart(fake_main::FAILS_ONCE, &[&mark.to_string_lossy()])).await;
    let fails = cluster.admit(with_one_restart(fake_main::EXITS_WITH_CODE, &["4", "1.3"])).await;
    let fails_early = cluster.admit(with_one_restart(fake_main::EXITS_WITH_CODE, &["4"])).await;
    let (state, _, record) = cluster.until_ended(&recovers).await;
    assert_eq!(state, JobState::Finished);
    assert_eq!(record.attempt, 2);
    assert_eq!(record.failures, 1);
    let (state, exit, record) = cluster.until_ended(&fails).await;
    assert_eq!(state, JobState::Failed);
    assert_eq!(exit.code, Some(4));
    assert_eq!(record.attempt, 2);
    assert!(record.attempts[1].epoch > record.attempts[0].epoch);
    // A program that fails before its job counts as created is restarted too.
    let (state, _, record) = cluster.until_ended(&fails_early).await;
    assert_eq!(state, JobState::Failed);
    assert_eq!(record.attempt, 2);
    assert!(!record.is_created());
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_whose_guard_cannot_start_moves_to_another_node_or_fails() {
    let cluster = Cluster::new().await;
    // Node `a` has the most slots, so every job is placed there first.
    let guard = vec!["/no/such/guard".into()];
    let a = cluster.node_with(NodeOptions { slots: 8, guard, ..cluster.options("a") }).await;
    let program = deploy(&cluster, &a, "app").await;
    let mut no_restart = spec(&program, fake_main::SUCCEEDS, &[]);
    no_restart.restart = RestartStrategy::None;
    // With no other node, a job fails after five attempts whatever its restart strategy, because main() never started.
    let (without_restart, with_restart) = (
        cluster.admit(no_restart.clone()).await,
        cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await,
    );
    for job in [&without_restart, &with_restart] {
        let (state, exit, record) = cluster.until_ended(job).await;
        assert_eq!((state, exit.class.as_deref()), (JobState::Failed, Some("CANNOT_START")));
        assert!(exit.text.contains("node a failed to start the job guard"), "{}", exit.text);
        assert_eq!(record.attempt, 5);
        assert!(!record.is_created());
    }
    // With a healthy second node, even a job that must not restart moves there.
    let b = cluster.node("b").await;
    let job = cluster.admit(no_restart).await;
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Finished, "{exit:?}");
    assert_eq!(record.attempt, 2);
    assert_eq!(record.main_starts(), 1);
    assert_eq!(record.attempts[1].owner.node.as_str(), "b");
    a.stop().await;
    b.stop().await;
}

/// Losing the guard does not count as a failure of the job, so no restart limit applies. Only the backoff prevents a
/// hot loop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guard_that_exits_immediately_is_restarted_with_a_backoff() {
    let cluster = Cluster::new().await;
    let guard = vec!["/bin/false".into()];
    let a = cluster.node_with(NodeOptions { slots: 8, guard, ..cluster.options("a") }).await;
    let program = deploy(&cluster, &a, "app").await;
    let mut no_restart = spec(&program, fake_main::SUCCEEDS, &[]);
    no_restart.restart = RestartStrategy::None;
    let (state, exit, record) = cluster.until_ended(&cluster.admit(no_restart).await).await;
    assert_eq!(state, JobState::Failed);
    assert_eq!(exit.class.as_deref(), Some("OWNER_LOST"));
    assert_eq!(record.attempt, 1);
    // Unlike the first job, this one has the default strategy, which restarts a job whose process is lost.
    let job = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    let record = cluster.until_job(&job, "a third attempt", |job| job.attempt == 3).await;
    let (first, third) = (record.attempts[0].started_at_ms, record.attempts[2].started_at_ms);
    // The node waits for `RELEASE_PAUSE` before it releases the job, once after each of the first two attempts.
    let pauses = RELEASE_PAUSE.as_millis() as u64 * 2;
    assert!(third - first >= pauses, "{} ms for two starts", third - first);
    a.stop().await;
}

/// Blocks the start of a job's first attempt until it is dropped. It puts a FIFO where the node writes the attempt's
/// first file.
struct BlockedStart(PathBuf);

impl BlockedStart {
    fn at(node: &TestNode, job: &JobId) -> Self {
        let dir = node.first_attempt(job);
        std::fs::create_dir_all(dir.path()).unwrap();
        let path = dir.path().join("spec.json.tmp");
        let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
        rustix::fs::mknodat(rustix::fs::CWD, &path, rustix::fs::FileType::Fifo, mode, 0).unwrap();
        Self(path)
    }
}

impl Drop for BlockedStart {
    fn drop(&mut self) {
        // Opening a FIFO for both reading and writing never blocks. It wakes a blocked writer, whose write then fails.
        // A later writer finds the path free.
        let pipe = std::fs::OpenOptions::new().read(true).write(true).open(&self.0);
        let _ = std::fs::remove_file(&self.0);
        drop(pipe);
    }
}

/// A client that sees the state CANCELED can rely on no process of the job starting afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_job_does_not_end_while_its_guard_is_starting() {
    let cluster = Cluster::new().await;
    let a = preferred_node(&cluster).await;
    let program = deploy(&cluster, &a, "app").await;
    let other = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    cluster.until_running(&other).await;
    let job = {
        // The job needs all 8 slots, so it waits for `other` while the test creates the FIFO.
        let mut spec = spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[]);
        spec.parallelism = 8;
        cluster.admit(spec).await
    };
    let blocked_start = BlockedStart::at(&a, &job);
    cluster.cancel(&other).await;
    cluster.until_ended(&other).await;
    cluster.until_job(&job, "the start", |job| job.attempt == 1).await;
    cluster.cancel(&job).await;
    // Once the node has processed a later request, the removal of a package, it has also seen the cancellation.
    let witness = deploy(&cluster, &a, "witness").await;
    cluster.remove(&witness.id).await;
    cluster.until_absent(&witness.id).await;
    assert!(!cluster.job(&job).await.state.is_terminal(), "the job ended while its guard was starting");
    drop(blocked_start);
    assert_eq!(cluster.until_final_state(&job).await, JobState::Canceled);
    a.stop().await;
}

/// A partitioned node reconnects after its job has failed over. Only the newer attempt keeps running, and a
/// cancellation reaches that attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_reconnects_does_not_take_back_a_job_that_failed_over() {
    let cluster = Cluster::new().await;
    let kv = cluster.faulty_store();
    let mut options = NodeOptions { slots: 8, lease: Duration::from_secs(3), ..cluster.options("a") };
    options.config.keep_alive = Duration::from_millis(200);
    options.config.lease_margin = Duration::from_millis(500);
    let a = cluster.node_with_store(kv.clone(), options).await;
    let b = cluster.node("b").await;
    let program = deploy_to(&cluster, &a, "app", "nodes=all").await;
    let job = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    assert_eq!(cluster.until_running(&job).await.attempts[0].owner.node, "a");
    let session = a.node.session().borrow().clone().unwrap();
    kv.set_partitioned(true);
    let first = a.first_attempt(&job);
    until_guard_is_gone(&first).await;
    assert_eq!(exit_of(&first).cause, Cause::Deadline);
    // The lease expires in the store only after the guard's deadline.
    cluster.kv.revoke(session.lease);
    let second = until_second_attempt(&cluster, &job).await;
    assert_eq!(second.attempts[1].owner.node, "b");
    kv.set_partitioned(false);
    let mut sessions = a.node.session();
    let again = sessions.wait_for(|s| s.as_ref().is_some_and(|s| s.me.incarnation > session.me.incarnation));
    tokio::time::timeout(TIMEOUT, again).await.unwrap().unwrap();
    // Node `a` has registered again and runs new jobs, but the first job stays on `b`.
    let new = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    assert_eq!(cluster.until_running(&new).await.attempts[0].owner.node, "a");
    let now = cluster.job(&job).await;
    assert_eq!(now.attempt, 2);
    assert_eq!(now.state, JobState::Running);
    cluster.cancel(&job).await;
    let (state, _, record) = cluster.until_ended(&job).await;
    assert_eq!((state, record.attempt), (JobState::Canceled, 2));
    let (_, output) = b.get(&format!("/jobs/{job}/attempts/2/stdout")).await;
    // The program prints this when it gets SIGTERM.
    assert!(output.contains("terminated"), "{output}");
    a.stop().await;
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarting_node_keeps_its_name_reserved_for_its_work_directory() {
    let cluster = Cluster::new().await;
    let mut node = cluster.node("a").await;
    let program = deploy(&cluster, &node, "app").await;
    // The name is reserved in two ways. Without a job, the node revokes its lease and reserves the name under a new
    // one. With a job, it keeps its lease, so that its next process can reattach to the job.
    for has_job in [false, true] {
        if has_job {
            cluster
                .until_running(&cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await)
                .await;
        }
        let mut other_node =
            cluster.view(Scope::nodes()).await.get(&NodeKey::new(&node.name)).unwrap().unwrap().value;
        // Make the record of another process that has the same name, but another work directory.
        other_node.boot = "other".into();
        other_node.work_dir = Some("other".into());
        // Stop the node as for a restart in place.
        node.shutdown.begin_restart();
        node.stop().await;
        // That process must wait for the name. `register` reports why it waits through the callback.
        let (reason_sender, mut reasons) = tokio::sync::mpsc::unbounded_channel();
        let report = |why: &str| drop(reason_sender.send(why.to_owned()));
        let registration = Registration::new(&*cluster.kv, "a", &other_node, Duration::from_secs(15));
        tokio::select! {
            _ = registration.register(|| (), report) => panic!("the name is free"),
            why = reasons.recv() => assert!(why.unwrap().contains("reserved for a restarting node")),
        }
        node = cluster.node("a").await;
    }
    node.stop().await;
}

/// The guard is paused, so the node learns of the exit only after the limit, as it does on a slow disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_has_exited_within_its_time_limit_is_finished() {
    const LIMIT: Duration = Duration::from_secs(5);
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let (program, go) = (deploy(&cluster, &a, "app").await, cluster.dir.path().join("go"));
    let spec = spec(&program, fake_main::RUNS_UNTIL_FILE_EXISTS, &[go.to_str().unwrap()]);
    let job = cluster.admit_with(spec, |run| run.submission.options.time_limit = Some(LIMIT.into())).await;
    let dir = a.first_attempt(&job);
    eventually_async(TIMEOUT, "the start", || async {
        dir.has_started().then_some(()).ok_or_else(String::new)
    })
    .await;
    let guard = dir.running_guard().unwrap();
    kill_process(guard, Signal::STOP).unwrap();
    std::fs::write(&go, "").unwrap();
    tokio::time::sleep(LIMIT + Duration::from_millis(200)).await;
    // Near its deadline, the kernel resumes the guard.
    let _ = kill_process(guard, Signal::CONT);
    let (state, exit, _) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Finished, "{exit:?}");
    a.stop().await;
}
