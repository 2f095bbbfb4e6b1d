//! Tests deployments in application mode, where nodes start a dedicated JobManager and TaskManagers for each job. The
//! Flink processes are fakes.
//!
//! `orders` is the deployment under test. Applying a new version, such as `v2`, upgrades it. Its parallelism is 2 and
//! each TaskManager has one slot, unless a test changes that.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use jobmaster::NodeOptions;
use records::deployments::Status;
use records::keys::PinKey;
use records::record::{JobState, Mode, RestartStrategy, TaskManager};
use records::{JobId, Scope};
use serde_json::json;

use super::deployment::{Orders, until_is};
use super::fake::processes::Processes;
use crate::common::{Cluster, NO_QUERY, create_package};
use crate::old_guards::{MISSING_IN_0_6_0, start_guards_without};

/// Starts a node with 8 slots and a fake Flink installation. The deployment is not applied yet.
pub(crate) async fn start() -> (Orders, Arc<Processes>) {
    start_with_watchdog(Duration::from_secs(180)).await
}

/// Like [`start`], but the node kills a process that does not start or respond within `limit`.
async fn start_with_watchdog(limit: Duration) -> (Orders, Arc<Processes>) {
    start_with_options(limit, |_| {}).await
}

async fn start_with_options(
    limit: Duration,
    configure: impl FnOnce(&mut NodeOptions),
) -> (Orders, Arc<Processes>) {
    let cluster = Cluster::without_placement().await;
    let (home, state) = (cluster.dir.path().join("flink"), cluster.dir.path().join("state"));
    fs::create_dir(&state).unwrap();
    let processes = Processes::install(cluster.kv.clone(), &home).await;
    // The fake Flink never opens the JAR, so its content is a placeholder.
    let orders = Orders::new(cluster, b"not read", |options| {
        options.slots = 8;
        options.config.flink_home = home;
        options.config.flink_state_dir = state.display().to_string();
        // Start the processes through Flink's scripts, which the fake installation replaces.
        options.config.flink_direct_start = false;
        options.config.flink_unresponsive_after = limit;
        options.config.flink_start_timeout = limit;
        configure(options);
    });
    let mut orders = orders.await;
    let settings = [
        ("jobmanager.scheduler", "adaptive"),
        ("jobmanager.memory.process.size", "256m"),
        ("taskmanager.memory.process.size", "256m"),
        ("taskmanager.numberOfTaskSlots", "1"),
    ];
    orders.run.spec.configuration.extend(settings.map(|(key, value)| (key.into(), value.into())));
    orders.run.spec.restart = RestartStrategy::default();
    orders.run.options.mode = Some(Mode::Application);
    (orders, processes)
}

/// Waits until the application's live processes are exactly `names`.
pub(crate) async fn until_processes(processes: &Processes, job: &JobId, names: &[&str]) {
    until_is("the processes", async || processes.of(job), |live| live == names).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_stops_the_job_only_when_the_next_one_has_its_task_managers() {
    let (orders, processes) = start().await;
    let first = orders.apply("v1").await;
    let flink = processes.flink(&first).await;
    // While this lock is held, the next job's second TaskManager cannot register.
    let slow_start = processes.later_task_managers.lock().await;
    orders.request(orders.change_to("v2")).await;
    let next =
        orders.until("the next job", |record| record.next_job().is_some()).await.next_job().unwrap().clone();
    until_processes(&processes, &next, &["jobmanager", "taskmanager-1", "taskmanager-2"]).await;
    // The node checks four times a second whether the next job is ready, so a premature stop would show within 2 s.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(flink.is_running(&first));
    drop(slow_start);
    assert_eq!(orders.until_running().await, next);
    let next_flink = processes.flink(&next).await;
    let restored_from = next_flink.memory().executions[&next].submission.savepoint.clone();
    assert_eq!(restored_from, Some(orders.record().await.savepoints.pop().unwrap().path));
    assert_eq!(processes.of(&first), Vec::<String>::new());
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_accounts_cannot_enter_the_directory_of_the_state() {
    let (orders, _processes) = start().await;
    orders.apply("v1").await;
    let state = orders.cluster.dir.path().join("state/deployments/orders");
    assert_eq!(state.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_single_run_leaves_its_last_checkpoint_and_names_it() {
    let (orders, _processes) = start().await;
    let (cluster, mut spec) = (&orders.cluster, orders.run.spec.clone());
    spec.configuration.remove("execution.checkpointing.externalized-checkpoint-retention").unwrap();
    let job = cluster
        .admit_with(spec, |request| request.submission.options = orders.run.options.known.clone())
        .await;
    let running = orders.until_job(&job, "a checkpoint", |job| job.snapshots.checkpoint.is_some()).await;
    assert_eq!(running.last_state(), None);
    cluster.cancel(&job).await;
    let (_, _, ended) = cluster.until_ended(&job).await;
    let path = ended.last_state().unwrap();
    assert!(fs::exists(format!("{}/_metadata", path.trim_start_matches("file:"))).unwrap(), "{path}");
    orders.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_outcome_of_a_job_is_recorded_and_its_job_manager_is_shut_down() {
    let (orders, processes) = start().await;
    let job = orders.apply("v1").await;
    let flink = processes.flink(&job).await;
    flink.set(&job, "FINISHED");
    orders.until_status(Status::Finished).await;
    let outcome = orders.cluster.job(&job).await.application().unwrap().outcome.clone();
    assert_eq!(outcome.map(|(state, _)| state), Some(JobState::Finished));
    assert!(flink.memory().is_shut_down);
    until_processes(&processes, &job, &[]).await;
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_job_stops_counting_as_running_before_its_end_is_recorded() {
    let (orders, processes) = start().await;
    let job = orders.apply("v1").await;
    processes.flink(&job).await.set(&job, "FAILED");
    // The node needs seconds to read the failure's cause. It first writes a wait reason, so that the deployment does not
    // count those seconds towards the job's health.
    let (_, _, record) = orders.cluster.until_ended(&job).await;
    // The record still contains that wait reason after the job has ended.
    let history = json!(record).to_string();
    assert!(history.contains("the job is FAILED on the Flink cluster"), "{history}");
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_manager_that_dies_is_replaced_and_recovers_the_same_job() {
    let (orders, processes) = start().await;
    let job = orders.apply("v1").await;
    processes.kill(&job, "jobmanager");
    let record = orders
        .until_job(&job, "the next attempt", |job| job.attempt > 1 && job.state == JobState::Running)
        .await;
    assert_eq!(record.last_failure.as_ref().unwrap().code, Some(137), "expected the exit code of SIGKILL");
    // A completed savepoint proves that the job runs under the new JobManager.
    orders.request_savepoint(&job).await;
    orders.until_savepoint(&job).await;
    assert_eq!(orders.until_running().await, job);
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgraded_node_replaces_the_processes_of_an_unsupported_release_and_flink_recovers_the_job() {
    let with_old_guards = |options: &mut NodeOptions| start_guards_without(options, MISSING_IN_0_6_0);
    let (mut orders, _processes) = start_with_options(Duration::from_secs(180), with_old_guards).await;
    let job = orders.apply("v1").await;
    let members = [job.clone(), TaskManager::job_id(&job, 1), TaskManager::job_id(&job, 2)];
    for member in &members {
        orders.cluster.until_running(member).await;
    }
    orders.until_job(&job, "a checkpoint", |job| job.snapshots.checkpoint.is_some()).await;

    orders.upgrade_node().await;

    for member in &members {
        assert!(orders.node.first_attempt(member).has_ended());
        orders
            .until_job(member, "the next attempt", |job| job.attempt > 1 && job.state == JobState::Running)
            .await;
    }
    // The owner would reject the savepoint of a job that had restarted from older state.
    orders.request_savepoint(&job).await;
    orders.until_savepoint(&job).await;
    assert_eq!(orders.until_running().await, job);
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_manager_that_hangs_is_replaced_and_its_task_managers_are_not() {
    let (orders, processes) = start_with_watchdog(Duration::from_secs(15)).await;
    let job = orders.apply("v1").await;
    processes.flink(&job).await.memory().is_hung = true;
    let record = orders
        .until_job(&job, "the next attempt", |job| job.attempt > 1 && job.state == JobState::Running)
        .await;
    assert_eq!(record.last_failure.unwrap().class.as_deref(), Some("UNRESPONSIVE"));
    // Each TaskManager has a job record of its own. TaskManager 1 is still in its first attempt.
    assert_eq!(orders.cluster.job(&TaskManager::job_id(&job, 1)).await.attempt, 1);
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_manager_that_is_not_registered_is_replaced() {
    let (orders, processes) = start_with_watchdog(Duration::from_secs(15)).await;
    let job = orders.apply("v1").await;
    let flink = processes.flink(&job).await;
    // Wait until the second TaskManager has registered, and remove it from the JobManager's list.
    until_is(
        "the TaskManager's registration",
        async || flink.memory().task_managers.remove("taskmanager-2"),
        Option::is_some,
    )
    .await;
    let record =
        orders.until_job(&TaskManager::job_id(&job, 2), "the next attempt", |job| job.attempt > 1).await;
    assert_eq!(record.last_failure.unwrap().class.as_deref(), Some("UNRESPONSIVE"));
    assert_eq!(orders.cluster.job(&TaskManager::job_id(&job, 1)).await.attempt, 1);
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rescale_adds_task_managers_and_releases_only_the_empty_ones() {
    let (mut orders, processes) = start().await;
    let job = orders.apply("v1").await;
    let flink = processes.flink(&job).await;
    // Rescale twice: to 3 by applying the same version with another parallelism, and to 4 by a rescale request.
    orders.run.spec.parallelism = 3;
    assert_eq!(orders.apply("v1").await, job, "the job must be rescaled in place");
    assert_eq!(flink.memory().executions[&job].placement.len(), 3);
    orders.request_rescale(&job, 4).await;
    orders.until_rescaled(&job).await;
    assert_eq!(flink.memory().executions[&job].placement.len(), 4);
    // The fake Flink places tasks on the newest TaskManager first, so only `taskmanager-4` stays in use.
    orders.request_rescale(&job, 1).await;
    until_processes(&processes, &job, &["jobmanager", "taskmanager-4"]).await;
    orders.end().await;
}

/// The job starts on four TaskManagers with two slots each. The fake Flink spreads its tasks, so a scale-down leaves no
/// TaskManager empty. Stopping one then fails the job's tasks, and Flink restarts the job.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scale_down_stops_busy_task_managers_only_if_restarts_are_unlimited_and_reports_no_loop() {
    let (mut orders, processes) = start().await;
    orders.run.spec.parallelism = 8;
    orders.run.spec.configuration.insert("taskmanager.numberOfTaskSlots".into(), "2".into());
    let job = orders.apply("v1").await;
    let flink = processes.flink(&job).await;
    // Stopping a TaskManager that has tasks would use up one of the job's three restarts, so all four must stay.
    flink.memory().restart_strategy = Some("Restart with fixed delay (PT1S). #3 restart attempts.");
    orders.request_rescale(&job, 6).await;
    orders.until_job(&job, "fewer slots", |job| job.application().unwrap().slots == 6).await;
    // The node checks for surplus TaskManagers after each metrics sample, which it takes every 2 s.
    let wait_for_samples = || tokio::time::sleep(Duration::from_secs(5));
    wait_for_samples().await;
    assert_eq!(flink.memory().task_managers.len(), 4);

    // Flink's default strategy does not limit restarts, so each scale-down stops one TaskManager. The three resulting
    // failures must not be reported as a restart loop.
    flink.memory().restart_strategy = None;
    for (parallelism, failures) in [(6, 1), (4, 2), (2, 3)] {
        orders.request_rescale(&job, parallelism).await;
        let count = async || flink.memory().executions[&job].failures.len();
        until_is("the stop of a TaskManager", count, |count| *count == failures).await;
    }
    wait_for_samples().await;
    assert_eq!(orders.cluster.job(&job).await.problems, []);
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_moves_an_application_after_a_checkpoint() {
    let (orders, processes) = start().await;
    let job = orders.apply("v1").await;
    let other = orders.second_node().await;
    orders.cluster.drain("a").await;
    orders
        .until_job(&job, "the move", |job| {
            job.state == JobState::Running && job.attempts.last().unwrap().owner.node == "b"
        })
        .await;
    // The only operation that the node can have requested is the checkpoint.
    assert!(!processes.flink(&job).await.memory().operations.is_empty());
    orders.end().await;
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incompatible_state_fails_the_upgrade_and_the_old_job_keeps_running() {
    // At parallelism 1, the next job starts beside the old one. At 5, the node's 8 slots do not fit both, so a *state
    // check* runs instead: a JobManager without TaskManagers, which runs main(), reports on the job graph and ends.
    for parallelism in [1, 5] {
        let (mut orders, processes) = start().await;
        orders.run.spec.parallelism = parallelism;
        let first = orders.apply("v1").await;
        // The next JobManager reports that the old state of the operator `sum` does not match its job graph.
        let graph = |kind| json!({"state": {"mismatches": [{"kind": kind, "id": "ab", "name": "sum", "bytes": 7, "max_parallelism": 128}]}});
        *processes.graph.lock() = graph("no-operator");
        orders.request(orders.change_to("v2")).await;
        let failure = orders.until("the failure", |record| record.failure.is_some()).await.failure.unwrap();
        assert!(failure.contains("No operator takes the state of \"sum\" (7 B, id ab)"), "{failure}");
        // No savepoint or stop was requested of the old job.
        assert!(orders.cluster.job(&first).await.snapshots.requests.is_empty());

        // State that the new version is allowed to drop only causes an event.
        *processes.graph.lock() = graph("dropped");
        assert_ne!(orders.apply("v3").await, first);
        let events = orders.record().await.events;
        let count = |text| events.iter().filter(|event| event.text.contains(text)).count();
        assert_eq!(count("drops the state of"), 1, "{events:#?}");
        let passed_state_checks = if parallelism == 5 { 1 } else { 0 };
        assert_eq!(count("the check has found no"), passed_state_checks, "{events:#?}");
        orders.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_gets_the_slots_that_its_graph_needs_and_the_old_job_keeps_running_if_they_cannot_fit() {
    let (mut orders, processes) = start().await;
    // Use Flink's default scheduler, which needs all slots of the graph. The adaptive scheduler can run with fewer.
    orders.run.spec.configuration.remove("jobmanager.scheduler");
    // Each JobManager reports how many slots its job graph needs. The node has 8.
    *processes.graph.lock() = json!({"slots": 3});
    let first = orders.apply("v1").await;
    until_processes(&processes, &first, &["jobmanager", "taskmanager-1", "taskmanager-2", "taskmanager-3"])
        .await;

    *processes.graph.lock() = json!({"slots": 9});
    orders.request(orders.change_to("v2")).await;
    let expected_reason = "needs 9 slots, and its run has a parallelism of 2";
    orders
        .until("the wait reason", |record| {
            record.waits_for("orders").is_some_and(|text| text.contains(expected_reason))
        })
        .await;
    assert!(processes.flink(&first).await.is_running(&first));

    // Six slots are available only once the first job has released its three.
    *processes.graph.lock() = json!({"slots": 6});
    let third = orders.apply("v3").await;
    assert_eq!(orders.cluster.job(&third).await.application().unwrap().task_managers.len(), 6);
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_process_has_the_files_of_the_run_and_pins_them() {
    let (mut orders, _processes) = start().await;
    let files: [(&str, &[u8]); 1] = [("conf/app.yaml", b"topic")];
    let package = create_package(&orders.cluster, &orders.node, "settings", NO_QUERY, &files).await;
    let package_id = package.id.clone();
    // The option `files` puts a package's files into each process's working directory. A spec lists such packages in
    // `class_path` too, which *pins* them: their removal waits for the job.
    orders.run.options.files = vec![package_id.to_string()];
    orders.run.spec.class_path = vec![package];
    let job = orders.apply("v1").await;
    // Check the second TaskManager and the JobManager.
    for id in [TaskManager::job_id(&job, 2), job] {
        let file = orders.path(&format!("a/jobs/{id}/1/cwd/conf/app.yaml"));
        until_is("the file", async || fs::read(&file).unwrap_or_default(), |bytes| bytes == b"topic").await;
        assert!(
            orders
                .cluster
                .view(Scope::package(&package_id))
                .await
                .get(&PinKey::new(&package_id, &id))
                .unwrap()
                .is_some()
        );
    }
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_never_started_does_not_block_the_next_upgrade() {
    let (mut orders, _processes) = start().await;
    // The node rejects this class name before it starts the JobManager.
    let valid_class = orders.run.spec.entry_class.replace("-not a class".into());
    orders.request(orders.change_to("v1")).await;
    assert_eq!(
        orders.until("the failure", |record| record.failure.is_some()).await.status(),
        Status::Restarting
    );
    orders.run.spec.entry_class = valid_class;
    orders.apply("v2").await;
    orders.end().await;
}
