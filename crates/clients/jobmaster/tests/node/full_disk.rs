//! Tests a node whose disk is full. A job's exit must still be recorded, a job must not start without space for its
//! exit record, and the files of ended jobs are evicted.
//!
//! Each test mounts a small tmpfs, so it runs in its own mount namespace.

use std::path::Path;
use std::process::Command;

use job_guard::logs::{self, LogWriter};
use job_guard::spec::{AttemptDir, Cause};
use jobmaster::NodeOptions;
use kv_client::testing::faulty::Fault;
use kv_types::{Op, Txn};
use records::keys::NodeKey;
use records::record::JobState;
use records::{JobId, Scope, View, nodes};

use crate::common::{
    Cluster, NO_QUERY, TIMEOUT, TestNode, create_package, deploy, deploy_to, fake_main, package_id, spec,
};

/// Reruns the named test in a child process with its own mount namespace. Returns true only in that child.
fn in_own_mount_namespace(test: &str) -> bool {
    let namespaces = if rustix::process::geteuid().is_root() { "--mount" } else { "--map-root-user" };
    let unshare = ["unshare", namespaces, "--mount"];
    !testkit::lacks_namespaces(&unshare) && testkit::in_own_process(&format!("full_disk::{test}"), &unshare)
}

fn mount_tmpfs(at: &Path, size: &str) {
    std::fs::create_dir_all(at).unwrap();
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", size, "none"]).arg(at).status().unwrap();
    assert!(mounted.success());
}

/// The pages that the JAR with the entry class takes while an attempt runs.
const LAUNCH_PAGES: usize = 3;

/// Returns true if almost nothing is free. The guard has deleted the launch files, and may have released one page of the
/// space reserved for its exit record.
fn is_full(at: &Path) -> bool {
    let probe = at.join("probe");
    let full = std::fs::write(&probe, [1; (LAUNCH_PAGES + 2) * 4096]).is_err();
    std::fs::remove_file(probe).unwrap();
    full
}

/// Starts a node whose work directory has a capacity of 2 MiB.
async fn small_node(cluster: &Cluster) -> TestNode {
    let options = NodeOptions { slots: 8, ..cluster.options("a") };
    mount_tmpfs(&options.config.work_dir, "size=2m");
    cluster.node_with(options).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_fills_the_disk_and_exits_with_0_does_not_run_again() {
    if !in_own_mount_namespace("a_job_that_fills_the_disk_and_exits_with_0_does_not_run_again") {
        return;
    }
    let cluster = Cluster::new().await;
    let a = small_node(&cluster).await;
    let program = deploy(&cluster, &a, "app").await;
    // Each start of main() appends the line "1" to this file.
    let starts = cluster.dir.path().join("starts");
    let job = cluster.admit(spec(&program, fake_main::FILLS_DISK, &[&starts.to_string_lossy()])).await;
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert!(is_full(&a.work_dir), "the program did not fill the disk");
    assert_eq!(state, JobState::Finished, "{exit:?}");
    assert_eq!(exit.code, Some(0), "{exit:?}");
    assert_eq!(record.attempt, 1, "{exit:?}");
    assert_eq!(std::fs::read_to_string(&starts).unwrap(), "1\n");
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_does_not_start_without_space_for_its_exit_record() {
    if !in_own_mount_namespace("a_job_does_not_start_without_space_for_its_exit_record") {
        return;
    }
    // Two pages are enough for the attempt's spec, but not for its exit record.
    starts_only_once_there_is_space(LAUNCH_PAGES + 2, "failed to start the job guard").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_is_tried_again_if_there_is_no_space_for_its_launch_files() {
    if !in_own_mount_namespace("a_job_is_tried_again_if_there_is_no_space_for_its_launch_files") {
        return;
    }
    starts_only_once_there_is_space(1, "launch files").await;
}

async fn starts_only_once_there_is_space(free_pages: usize, cause: &str) {
    let cluster = Cluster::new().await;
    let a = small_node(&cluster).await;
    let program = deploy_to(&cluster, &a, "app", "nodes=all").await;
    // Each start of main() appends the line "1" to this file.
    let starts = cluster.dir.path().join("starts");
    let filler = a.work_dir.join("filler");
    let fill = format!("head -c 8m /dev/zero >> '{}'", filler.display());
    // Fill the disk until the filler stops growing, because the node may still be deleting temporary files.
    let mut previous_size = 0;
    for _ in 0..20 {
        assert!(!Command::new("/bin/sh").args(["-c", &fill]).status().unwrap().success());
        let size = filler.metadata().unwrap().len();
        if size == previous_size {
            break;
        }
        previous_size = size;
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
    let file = std::fs::OpenOptions::new().write(true).open(&filler).unwrap();
    file.set_len(file.metadata().unwrap().len() - free_pages as u64 * 4096).unwrap();
    drop(file);
    // The node reports a full disk once. Without that report, the job is placed as it would be just before it.
    let key = NodeKey::new(&a.name);
    let reported = |view: &View| view.get(&key).unwrap().filter(|node| node.disk_problem.is_some());
    cluster.until("the node reports its disk", Scope::nodes(), reported).await;
    let withdraw = |view: &View| {
        let (me, mut node) = (nodes::current(view, &a.name)?.unwrap(), view.get(&key)?.unwrap().value);
        node.disk_problem = None;
        nodes::update(view, &me, &node)
    };
    records::commit(&*cluster.kv, &Scope::nodes(), withdraw).await.unwrap();
    let job = cluster.admit(spec(&program, fake_main::FILLS_DISK, &[&starts.to_string_lossy()])).await;
    // A false start is an attempt that did not start main().
    cluster.until_job(&job, "a failed start", |job| job.false_starts() > 0).await;
    assert!(!starts.exists(), "main() must not start");
    let first = a.first_attempt(&job);
    assert_eq!(first.read_exit(), Ok(None));
    // Once there is space, the job starts and its exit is recorded.
    std::fs::remove_file(filler).unwrap();
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Finished, "{exit:?}");
    assert_eq!(std::fs::read_to_string(&starts).unwrap(), "1\n");
    assert!(format!("{record:?}").contains(cause), "{record:?}");
    let last = AttemptDir::at(a.work_dir.join("jobs").join(job.as_str()).join(record.attempt.to_string()));
    assert_eq!(last.read_exit().unwrap().map(|exit| exit.cause), Some(Cause::Exited));
    a.stop().await;
}

#[test]
fn a_full_disk_drops_whole_lines_of_output() {
    if !in_own_mount_namespace("a_full_disk_drops_whole_lines_of_output") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    mount_tmpfs(dir.path(), "size=2m");
    let all = Vec::from_iter((0..6000).flat_map(|line| format!("{line:06}\n").into_bytes()));
    let mut log = LogWriter::open(dir.path(), "stdout", 1 << 20);
    for (step, chunk) in all.chunks(1000).enumerate() {
        // The disk is full from step 10 to step 30.
        match step {
            10 => assert!(std::fs::write(dir.path().join("filler"), vec![1; 2 << 20]).is_err()),
            30 => std::fs::remove_file(dir.path().join("filler")).unwrap(),
            _ => {}
        }
        log.write(chunk);
    }
    let head = logs::read(dir.path(), "stdout", 0, usize::MAX).unwrap().bytes;
    let tail = logs::read(dir.path(), "stdout", head.len() as i64, usize::MAX).unwrap().bytes;
    // Unmount the tmpfs, so that the temporary directory can be deleted.
    assert!(Command::new("umount").arg("--lazy").arg(dir.path()).status().unwrap().success());
    // The lines that were written while the disk was full are missing between `head` and `tail`.
    assert!(all.starts_with(&head) && all.ends_with(&tail));
    // Each line has 7 bytes.
    assert_eq!(head.len() % 7, 0);
    assert_eq!(tail.len() % 7, 0);
    assert!(log.lost() > 0 && head.len() + log.lost() as usize + tail.len() == all.len());
}

/// Returns the path of the file that `fake_main::WRITES_SCRATCH_FILE` writes.
fn scratch_of(node: &TestNode, job: &JobId) -> std::path::PathBuf {
    node.work_dir.join("jobs").join(job.as_str()).join("1/cwd/scratch")
}

async fn until_deleted(path: &Path) {
    testkit::eventually_async(TIMEOUT, "the file is deleted", || async {
        if path.exists() { Err(path.display().to_string()) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_of_ended_jobs_are_evicted_oldest_first_and_those_of_a_running_job_are_kept() {
    if !in_own_mount_namespace(
        "files_of_ended_jobs_are_evicted_oldest_first_and_those_of_a_running_job_are_kept",
    ) {
        return;
    }
    let cluster = Cluster::new().await;
    let options = NodeOptions { slots: 8, ..cluster.options("a") };
    // The node keeps a fifth of the disk free, which leaves space for five jobs of 18 MiB.
    mount_tmpfs(&options.config.work_dir, "size=120m");
    let a = cluster.node_with(options).await;
    let program = deploy(&cluster, &a, "app").await;
    let finish_file = cluster.dir.path().join("end");
    let running = cluster
        .admit(spec(&program, fake_main::WRITES_SCRATCH_FILE, &["18M", &finish_file.to_string_lossy()]))
        .await;
    cluster.until_running(&running).await;
    let mut ended: Vec<JobId> = Vec::new();
    for number in 0..8_usize {
        let job = cluster.admit(spec(&program, fake_main::WRITES_SCRATCH_FILE, &["18M"])).await;
        assert_eq!(cluster.until_final_state(&job).await, JobState::Finished);
        assert_eq!(scratch_of(&a, &job).metadata().unwrap().len(), 18 << 20);
        ended.push(job);
        // There is space for the running job and four ended ones, so each further job evicts the oldest.
        if let Some(oldest) = number.checked_sub(4) {
            until_deleted(&scratch_of(&a, &ended[oldest])).await;
        }
    }
    assert!(ended[4..].iter().chain([&running]).all(|job| scratch_of(&a, job).exists()));
    let output = async |job: &JobId| a.get(&format!("/jobs/{job}/attempts/1/stdout")).await;
    // The oldest job has lost its output too. The job that was evicted last has lost only its working directory.
    let (status, text) = output(&ended[0]).await;
    assert!(status == 404 && text.contains("was deleted to free disk space on node a"), "{text}");
    let (status, _) = output(&ended[3]).await;
    assert_eq!(status, 200, "evicting this job's working directory must free enough space");
    std::fs::write(finish_file, "").unwrap();
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_of_a_job_that_filled_the_disk_are_evicted_before_its_exit_reaches_the_store() {
    if !in_own_mount_namespace(
        "files_of_a_job_that_filled_the_disk_are_evicted_before_its_exit_reaches_the_store",
    ) {
        return;
    }
    let cluster = Cluster::new().await;
    let (options, store) = (cluster.options("a"), cluster.faulty_store());
    // The job writes 36 MiB, which leaves less than the fifth of the disk that the node keeps free.
    mount_tmpfs(&options.config.work_dir, "size=40m");
    let a = cluster.node_with_store(store.clone(), options).await;
    let program = deploy(&cluster, &a, "app").await;
    let finish_file = cluster.dir.path().join("end");
    let job = cluster
        .admit(spec(&program, fake_main::WRITES_SCRATCH_FILE, &["36M", &finish_file.to_string_lossy()]))
        .await;
    cluster.until_running(&job).await;
    assert!(scratch_of(&a, &job).exists());
    // Every write of a job's record fails from now on.
    store.fail_writes("/job/", Fault::NotSent, u32::MAX);
    std::fs::write(finish_file, "").unwrap();
    until_deleted(&scratch_of(&a, &job)).await;
    assert_eq!(cluster.job(&job).await.state, JobState::Running);
    store.stop_failing_writes();
    let (state, _, record) = cluster.until_ended(&job).await;
    assert_eq!((state, record.attempt), (JobState::Finished, 1));
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_leaves_a_fifth_of_the_disk_free_and_displaces_packages_without_a_record() {
    if !in_own_mount_namespace(
        "an_upload_leaves_a_fifth_of_the_disk_free_and_displaces_packages_without_a_record",
    ) {
        return;
    }
    let cluster = Cluster::new().await;
    let options = cluster.options("a");
    mount_tmpfs(&options.config.work_dir, "size=20m");
    let a = cluster.node_with(options).await;
    let (first, second) = (vec![1; 9 << 20], vec![2; 9 << 20]);
    let old = create_package(&cluster, &a, "old", NO_QUERY, &[("a", &first)]).await;
    // Both would fit, but leave only a tenth of the disk.
    let list = serde_json::json!({ "files": [{ "path": "a", "size": second.len(), "blake3": package_files::Digest::of(&second).to_string() }] });
    let create = async || {
        let request = package_files::peer::client().post(a.url("/packages/new/1.0.0")).json(&list);
        request.send().await.unwrap().status()
    };
    assert_eq!(create().await, 507);
    cluster.until_absent(&package_id("new")).await;

    let success = cluster.kv.snapshot().scan(b"/icp/").map(|kv| Op::delete(kv.key.clone())).collect();
    cluster.kv.apply_txn(&Txn { success, ..Txn::default() }).unwrap();
    cluster.notify(&old.id).await;
    let orphan = a.work_dir.join("icp-store/orphans").join(&old.op);
    testkit::eventually_true(TIMEOUT, "the copy is set aside", || orphan.join("tree").exists()).await;
    assert_eq!(create().await, 202);
    assert!(!orphan.exists());
    cluster.force_remove(&package_id("new")).await;
    a.stop().await;
}
