//! Tests the cgroups of attempts. Under every isolation mode, all processes of an attempt are in its cgroup, the limits
//! apply, and the cgroup is deleted afterwards. The tests are skipped on a host without writable cgroups.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use futures_util::future::join_all;
use job_guard::spec::Isolation;
use job_guard::tree::descendants;
use jobmaster::NodeOptions;
use records::record::JobState;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::Pid;
use server_runtime::ByteSize;
use testkit::{Missing, eventually_async, skip};

use crate::common::{Cluster, TIMEOUT, deploy, fake_main, spec};

/// The time that an exiting process may take to disappear, even on a busy machine.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

const NO_GROUPS: Missing = Missing::Feature("writable control groups");

/// The maximum number of processes of a job.
const PROCESS_LIMIT: u64 = 20;

/// In `/proc/PID/cgroup`, the hierarchy of cgroup v2 has an empty name.
const CGROUP_V2: &str = "";
/// The hierarchy of cgroup v2, and two controllers of cgroup v1.
const HIERARCHIES: [&str; 3] = [CGROUP_V2, "pids", "memory"];

/// Returns the cgroup of a process in one hierarchy.
fn group_of(pid: &str, hierarchy: &str) -> Option<String> {
    let all = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    // Each line is `ID:CONTROLLERS:PATH`.
    all.lines().find_map(|line| {
        let (_id, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        controllers.split(',').any(|controller| controller == hierarchy).then(|| path.to_owned())
    })
}

/// Returns the directory of this test's cgroup if a child cgroup can be created and joined there. It probes the kernel
/// directly, so that a bug in the guard cannot cause a skip.
fn writable_cgroup(hierarchy: &str) -> Option<PathBuf> {
    let own = group_of("self", hierarchy)?;
    let mount_points = if hierarchy == CGROUP_V2 { vec!["unified", "."] } else { vec![hierarchy] };
    mount_points.into_iter().find_map(|mount_point| {
        let own_dir = Path::new("/sys/fs/cgroup").join(mount_point).join(own.trim_start_matches('/'));
        // With cgroup v1, /sys/fs/cgroup itself is a plain tmpfs.
        if !own_dir.join("cgroup.procs").exists() {
            return None;
        }
        // Named after the thread, because tests probe concurrently.
        let probe = own_dir.join(format!("probe-{}", rustix::thread::gettid().as_raw_pid()));
        fs::create_dir(&probe).ok()?;
        let mut member = Command::new("/bin/sleep").arg("1000").stdout(Stdio::null()).spawn().unwrap();
        let joined = fs::write(probe.join("cgroup.procs"), member.id().to_string()).is_ok();
        member.kill().unwrap();
        member.wait().unwrap();
        fs::remove_dir(&probe).unwrap();
        joined.then_some(own_dir)
    })
}

async fn until_gone(pid: Pid, what: &str) {
    eventually_async(EXIT_TIMEOUT, what, || async {
        let exists = Path::new(&format!("/proc/{}", pid.as_raw_pid())).exists();
        if exists { Err("the process still exists".to_owned()) } else { Ok(()) }
    })
    .await;
}

/// A fork bomb is capped at `engine.process.limits.processes`. Meanwhile a running job, new jobs and the node itself
/// must be unaffected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fork_bomb_at_its_limit_disturbs_nothing_else() {
    if writable_cgroup("pids").or_else(|| writable_cgroup(CGROUP_V2)).is_none() {
        return skip(NO_GROUPS);
    }
    let cluster = Cluster::new().await;
    let mut options = NodeOptions { slots: 8, ..cluster.options("a") };
    options.config.limit_processes = Some(PROCESS_LIMIT);
    let node = cluster.node_with(options).await;
    let program = deploy(&cluster, &node, "app").await;
    let neighbor = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    cluster.until_running(&neighbor).await;
    // At the limit, the bomb creates `stays.reached`. It then blocks on this FIFO, and keeps its processes.
    let fifo = cluster.dir.path().join("stays");
    mknodat(CWD, &fifo, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    let bomb = cluster.admit(spec(&program, fake_main::FORK_BOMB, &[fifo.to_str().unwrap()])).await;
    eventually_async(TIMEOUT, "the bomb is at its limit", || async {
        if fifo.with_extension("reached").exists() { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
    let dir = node.first_attempt(&bomb);
    let guard = Pid::from_raw(dir.holder().expect("the attempt has a guard")).unwrap();
    // Subtract the guard's init process, which does not count towards the limit. The count can be one below the limit,
    // because the shell whose fork failed has exited.
    let processes = descendants(guard).len() as u64 - 1;
    assert!(
        (PROCESS_LIMIT - 1..=PROCESS_LIMIT).contains(&processes),
        "{processes} processes, but the limit is {PROCESS_LIMIT}"
    );

    let meanwhile = join_all((0..6).map(|_| cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])))).await;
    for job in &meanwhile {
        let (state, exit, ended) = cluster.until_ended(job).await;
        assert_eq!((state, ended.attempt), (JobState::Finished, 1), "{exit:?}");
    }
    assert_eq!(node.get_status("/readyz").await, 200);
    for job in [&neighbor, &bomb] {
        let record = cluster.until_running(job).await;
        assert_eq!(record.attempt, 1, "the job was restarted");
        cluster.cancel(job).await;
        assert_eq!(cluster.until_final_state(job).await, JobState::Canceled);
    }
    assert!(descendants(guard).is_empty());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_process_of_an_attempt_is_in_its_cgroup_which_is_deleted_afterwards() {
    let hierarchies: Vec<(&str, PathBuf)> = HIERARCHIES
        .iter()
        .filter_map(|hierarchy| writable_cgroup(hierarchy).map(|parent| (*hierarchy, parent)))
        .collect();
    println!("cgroups can be created in {hierarchies:?}");
    if hierarchies.is_empty() {
        return skip(NO_GROUPS);
    }
    let cluster = Cluster::new().await;
    for (name, isolation) in [
        ("namespace", Isolation::Namespace),
        ("user", Isolation::UserNamespace),
        ("subreaper", Isolation::Subreaper),
    ] {
        let mut options = NodeOptions { isolation, ..cluster.options(name) };
        options.config.limit_processes = Some(64);
        options.config.limit_memory = Some(ByteSize(1 << 30));
        let node = cluster.node_with(options).await;
        let program = deploy(&cluster, &node, name).await;
        // This program also starts a detached child.
        let job = cluster.admit(spec(&program, fake_main::IGNORES_SIGTERM, &[])).await;
        let epoch = cluster.until_running(&job).await.attempts[0].epoch;
        let dir = node.first_attempt(&job);
        let guard = Pid::from_raw(dir.holder().expect("the attempt has a guard")).unwrap();

        // Expect init, the program and its child. Short-lived processes in the list may already have exited.
        let all = testkit::eventually(TIMEOUT, "the program has a child", || {
            let all = descendants(guard);
            if all.len() >= 3 { Ok(all) } else { Err(format!("{all:?}")) }
        });
        let group_name = format!("metastore-job-{job}-1-{epoch}");
        for (hierarchy, parent) in &hierarchies {
            let mut members = 0;
            for pid in &all {
                let Some(group) = group_of(&pid.as_raw_pid().to_string(), hierarchy) else { continue };
                if group.ends_with(&group_name) {
                    members += 1;
                } else {
                    // cgroup v1 reports "/" for an exiting process, so a process outside the cgroup must disappear
                    // soon.
                    until_gone(*pid, &format!("{name}: {pid:?} is in {group:?} of {hierarchy:?}")).await;
                }
            }
            assert!(members >= 3, "{name}: {members} in the group of {hierarchy:?}");
            let group_of_guard = group_of(&guard.as_raw_pid().to_string(), hierarchy);
            assert_eq!(
                group_of_guard,
                group_of("self", hierarchy),
                "the guard must stay outside the cgroup that it kills"
            );
            assert!(parent.join(&group_name).is_dir());
        }
        if let Some((_, parent)) = hierarchies.iter().find(|(hierarchy, _)| *hierarchy == "pids") {
            let limit = fs::read_to_string(parent.join(&group_name).join("pids.max")).unwrap();
            assert_eq!(limit.trim(), "65", "the limit must be 64 plus one for init");
        }
        if let Some((_, parent)) = hierarchies.iter().find(|(hierarchy, _)| *hierarchy == "memory") {
            let limit = fs::read_to_string(parent.join(&group_name).join("memory.limit_in_bytes")).unwrap();
            assert_eq!(limit.trim(), (1u64 << 30).to_string());
        }

        cluster.cancel(&job).await;
        cluster.until_ended(&job).await;
        eventually_async(TIMEOUT, "the cgroups are deleted", || async {
            let left = hierarchies.iter().find(|(_, parent)| parent.join(&group_name).exists());
            left.map_or(Ok(()), |(hierarchy, _)| Err(format!("the cgroup in {hierarchy:?} still exists")))
        })
        .await;
        node.stop().await;
    }
}

/// An empty cgroup may belong to another node on this host that is about to start a program in it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_starting_node_does_not_delete_the_cgroups_of_other_nodes() {
    let Some(parent) = writable_cgroup("pids").or_else(|| writable_cgroup(CGROUP_V2)) else {
        return skip(NO_GROUPS);
    };
    let group = parent.join(format!("metastore-job-of-another-{}", std::process::id()));
    fs::create_dir(&group).unwrap();
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let exists = group.exists();
    let _ = fs::remove_dir(&group);
    assert!(exists);
    node.stop().await;
}
