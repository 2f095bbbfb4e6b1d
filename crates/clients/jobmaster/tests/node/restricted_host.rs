//! Tests jobs on hosts that deny cgroups or one of the steps that isolate a job, and a node's report of a full disk.
//! The library `deny-steps.c` is preloaded into the job guard to inject the faults.

use std::path::{Path, PathBuf};
use std::process::Command;

use jobmaster::NodeOptions;
use records::record::{Exit, JobState};
use serde_json::Value;
use server_runtime::ByteSize;

use crate::common::{Cluster, deploy, fake_main, spec};
use crate::launch::{hello, java_options};

pub(crate) fn compile_injector(cluster: &Cluster) -> PathBuf {
    let library = cluster.dir.path().join("deny-steps.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/deny-steps.c");
    let status = Command::new("cc").args(["-shared", "-fPIC", source, "-ldl", "-o"]).arg(&library).status();
    assert!(status.expect("the build needs a C compiler too").success());
    library
}

/// Changes `options` so that the comma-separated `steps` fail in the node's job guards. The steps are:
///
/// - `root-clone`, `user-clone`: creating a PID namespace without, or with, a user namespace;
/// - `setgroups`, `gid_map`, `uid_map`: opening that file in `/proc/self`;
/// - `proc-mount`: mounting `/proc`;
/// - `mount-setattr`: the system call of that name, which Linux lacks before 5.12;
/// - `crash`: the guard's init process exits while it sets up the user namespace;
/// - `job-group`: creating the attempt's cgroup.
pub(crate) fn denying(steps: &str, injector: &Path, mut options: NodeOptions) -> NodeOptions {
    let wrapper = ["env".to_owned(), format!("LD_PRELOAD={}", injector.display()), format!("DENY={steps}")];
    options.guard.splice(..0, wrapper.map(Into::into));
    options
}

/// Runs one job on a new node. Returns the job's final state, its exit, and the `guard.json` of its first attempt.
async fn run(cluster: &Cluster, options: NodeOptions, class: &str) -> (JobState, Exit, Value) {
    let node = cluster.node_with(options).await;
    let program = deploy(cluster, &node, &node.name).await;
    let job = cluster.admit(spec(&program, class, &[])).await;
    let (state, exit, _) = cluster.until_ended(&job).await;
    let guard_json =
        std::fs::read(node.work_dir.join(format!("jobs/{job}/1/guard.json"))).unwrap_or_default();
    node.stop().await;
    (state, exit, serde_json::from_slice(&guard_json).unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_starts_whichever_step_of_the_isolation_fails() {
    let cluster = Cluster::new().await;
    let injector = compile_injector(&cluster);
    // Find out whether this host allows user namespaces at all. Mounting `/proc` is optional, so denying it as well
    // must not prevent the start.
    let unprivileged = denying("root-clone,proc-mount", &injector, cluster.options("first"));
    let (state, exit, guard_json) = run(&cluster, unprivileged, fake_main::SUCCEEDS).await;
    assert_eq!(state, JobState::Finished, "{exit:?}");
    let has_user_namespaces = guard_json["isolation"] == "user-namespace";

    // Both kinds of namespace fail, so the guard falls back to being a subreaper. `guard.json` records the reason.
    for (step, reason) in [
        ("user-clone", "user-namespace: failed to clone"),
        ("setgroups", "failed to write /proc/self/setgroups"),
        ("gid_map", "failed to write /proc/self/gid_map"),
        ("uid_map", "failed to write /proc/self/uid_map"),
        ("crash", "init died"),
    ] {
        let options = cluster.options(&step.replace('_', "-"));
        let options = denying(&format!("root-clone,{step}"), &injector, options);
        let (state, exit, guard_json) = run(&cluster, options, fake_main::SUCCEEDS).await;
        assert_eq!(
            (state, guard_json["isolation"].as_str()),
            (JobState::Finished, Some("subreaper")),
            "{step}: {exit:?}"
        );
        if has_user_namespaces {
            assert!(guard_json["failed"].to_string().contains(reason), "{step}: {guard_json}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_configured_isolation_is_used_and_never_weakened() {
    let cluster = Cluster::new().await;
    let mut options = cluster.options("a");
    options.config.isolation = "subreaper".into();
    let (state, _, guard_json) = run(&cluster, options, fake_main::SUCCEEDS).await;
    assert_eq!((state, guard_json["isolation"].as_str()), (JobState::Finished, Some("subreaper")));

    // The configured user namespace cannot be set up. The job must wait, and not fall back to a subreaper.
    let mut options = denying("setgroups", &compile_injector(&cluster), cluster.options("b"));
    options.config.isolation = "user-namespace".into();
    let node = cluster.node_with(options).await;
    let job = cluster.admit(spec(&deploy(&cluster, &node, "b").await, fake_main::SUCCEEDS, &[])).await;
    let names_the_key = |why: &str| why.contains("engine.process.isolation = user-namespace");
    let record =
        cluster.until_job(&job, "the reason", |job| job.waiting.as_deref().is_some_and(names_the_key)).await;
    assert_eq!(record.main_starts(), 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_over_its_memory_limit_is_killed_and_the_failure_names_the_limit() {
    let cluster = Cluster::new().await;
    let injector = compile_injector(&cluster);
    // Without a cgroup, the guard enforces the limit itself, by sampling the memory of the job's processes.
    let mut options = denying("job-group", &injector, cluster.options("a"));
    options.config.limit_memory = Some(ByteSize(24 << 20));
    let (state, exit, _) = run(&cluster, options, fake_main::HOLDS_32_MB).await;
    assert_eq!((state, exit.signal), (JobState::Failed, Some(libc::SIGKILL)), "{exit:?}");
    assert!(exit.text.contains("exceeded its memory limit of 24MiB"), "{exit:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jvm_runs_under_a_memory_limit_without_a_control_group() {
    if testkit::lacks_program("java") {
        return;
    }
    let cluster = Cluster::new().await;
    let mut options = denying("job-group", &compile_injector(&cluster), java_options(&cluster));
    options.config.limit_memory = Some(ByteSize(1 << 30));
    let (state, output) =
        hello(&cluster, options, &[("env.java.opts.all", "-XX:+PrintCommandLineFlags")]).await;
    assert_eq!(state, JobState::Finished, "{output}");
    // The node gives the heap a quarter of the memory limit.
    assert!(output.contains(&format!("-XX:MaxHeapSize={} ", 256 << 20)), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reports_that_its_disk_is_full() {
    let cluster = Cluster::new().await;
    let mut options = cluster.options("a");
    // No disk has this much free space.
    options.config.min_free = ByteSize(1 << 60);
    let node = cluster.node_with(options).await;
    let problem = cluster
        .until("the report", records::Scope::nodes(), |view| {
            let nodes = records::nodes::live_nodes(view).ok()?;
            let (_, record) = nodes.first()?;
            record.disk_problem.clone()
        })
        .await;
    assert!(problem.contains("icp.min-free"), "{problem}");
    node.stop().await;
}
