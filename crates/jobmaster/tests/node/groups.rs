//! Where control groups can be made each process of an attempt is in that of its attempt, whatever isolates it, and the
//! groups are given back. What cannot be made here is said, and not looked for.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use futures_util::future::join_all;
use jobmaster::NodeOptions;
use jobmaster::guard::spec::{AttemptDir, Isolation};
use jobmaster::guard::tree::descendants;
use process_kit::ByteSize;
use records::record::JobState;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::Pid;
use testkit::{Missing, eventually_async, skip};

use crate::common::{BOUND, Cluster, deploy, spec};

/// A process that is ending has ended, on a busy machine too.
const GONE_WITHIN: Duration = Duration::from_secs(10);

const NO_GROUPS: Missing = Missing::Feature("writable control groups");

/// Processes that a job may have.
const LIMIT: u64 = 20;

/// The names by which the kernel lists the trees of groups that limits are looked for in: version 2, and two controllers
/// of version 1.
const TREES: [&str; 3] = ["", "pids", "memory"];

/// The group of a process in one of the trees, from `/proc/PID/cgroup`.
fn group_of(pid: &str, tree: &str) -> Option<String> {
    let all = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let mut lines = all.lines().map(|line| line.splitn(3, ':').skip(1).collect::<Vec<_>>());
    lines.find(|line| line[0].split(',').any(|it| it == tree)).map(|line| line[1].to_owned())
}

/// A group below that of this test can be made, and a process moved into it: then where. Not as the guard finds out.
fn usable(tree: &str) -> Option<PathBuf> {
    let own = group_of("self", tree)?;
    let points = if tree.is_empty() { vec!["unified", "."] } else { vec![tree] };
    points.into_iter().find_map(|point| {
        let below = Path::new("/sys/fs/cgroup").join(point).join(own.trim_start_matches('/'));
        // With cgroup v1, /sys/fs/cgroup itself is a plain tmpfs.
        below.join("cgroup.procs").exists().then_some(())?;
        // Named after the thread, because tests probe concurrently.
        let probe = below.join(format!("probe-{}", rustix::thread::gettid().as_raw_pid()));
        fs::create_dir(&probe).ok()?;
        let mut member = Command::new("/bin/sleep").arg("1000").stdout(Stdio::null()).spawn().unwrap();
        let joined = fs::write(probe.join("cgroup.procs"), member.id().to_string()).is_ok();
        member.kill().unwrap();
        member.wait().unwrap();
        fs::remove_dir(&probe).unwrap();
        joined.then_some(below)
    })
}

async fn until_gone(pid: Pid, or: &str) {
    eventually_async(GONE_WITHIN, or, || async {
        let is_there = Path::new(&format!("/proc/{}", pid.as_raw_pid())).exists();
        if is_there { Err("it stays".to_owned()) } else { Ok(()) }
    })
    .await;
}

/// A fork bomb is held at `engine.process.limits.processes`, and as long as it stays there everything else goes on as if
/// it were not there: a job that runs, jobs that start and end, the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fork_bomb_at_its_limit_disturbs_nothing_else() {
    if usable("pids").or_else(|| usable("")).is_none() {
        return skip(NO_GROUPS);
    }
    let cluster = Cluster::new().await;
    let mut options = NodeOptions { slots: 8, ..cluster.options("a") };
    options.host.limit_processes = Some(LIMIT);
    let node = cluster.node_with(options).await;
    let program = deploy(&cluster, &node, "app", "").await;
    let before = cluster.admit(spec(&program, "forever", &[])).await;
    cluster.until_running(&before).await;
    let stays = cluster.dir.path().join("stays");
    mknodat(CWD, &stays, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    let bomb = cluster.admit(spec(&program, "bomb", &[stays.to_str().unwrap()])).await;
    eventually_async(BOUND, "the bomb is at its limit", || async {
        if stays.with_extension("reached").exists() { Ok(()) } else { Err("it is not".to_owned()) }
    })
    .await;
    let dir = AttemptDir::at(node.work_dir.join("jobs").join(bomb.as_str()).join("1"));
    let guard = Pid::from_raw(dir.holder().expect("a guard")).unwrap();
    // Init is none of the job's. The shell that hit the limit has ended.
    let processes = descendants(guard).len() as u64 - 1;
    assert!((LIMIT - 1..=LIMIT).contains(&processes), "{processes} processes, {LIMIT} may be");

    let meanwhile = join_all((0..6).map(|_| cluster.admit(spec(&program, "finish", &[])))).await;
    for job in &meanwhile {
        let (state, exit, ended) = cluster.until_over(job).await;
        assert_eq!((state, ended.attempt), (JobState::Finished, 1), "{exit:?}");
    }
    assert_eq!(node.get("/readyz").await.0, 200);
    for job in [&before, &bomb] {
        let record = cluster.until_running(job).await;
        assert_eq!(record.attempt, 1, "it was not disturbed");
        cluster.cancel(job).await;
        assert_eq!(cluster.until_over(job).await.0, JobState::Canceled);
    }
    assert!(descendants(guard).is_empty());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_process_of_an_attempt_is_in_its_group_and_the_group_goes_with_it() {
    let trees: Vec<(&str, PathBuf)> =
        TREES.iter().filter_map(|tree| usable(tree).map(|at| (*tree, at))).collect();
    println!("groups can be made in {trees:?}");
    if trees.is_empty() {
        return skip(NO_GROUPS);
    }
    let cluster = Cluster::new().await;
    for (name, isolation) in [
        ("namespace", Isolation::Namespace),
        ("user", Isolation::UserNamespace),
        ("subreaper", Isolation::Subreaper),
    ] {
        let mut options = NodeOptions { isolation, ..cluster.options(name) };
        options.host.limit_processes = Some(64);
        options.host.limit_memory = Some(ByteSize(1 << 30));
        let node = cluster.node_with(options).await;
        let program = deploy(&cluster, &node, name, "").await;
        // It ignores SIGTERM and starts a process that leaves its session.
        let job = cluster.admit(spec(&program, "stubborn", &[])).await;
        let epoch = cluster.until_running(&job).await.attempts[0].epoch;
        let dir = AttemptDir::at(node.work_dir.join("jobs").join(job.as_str()).join("1"));
        let guard = Pid::from_raw(dir.holder().expect("a guard")).unwrap();

        // Init, the program and what that started; processes of a moment may be gone by now.
        let all = testkit::eventually(BOUND, "the program has a child", || {
            let all = descendants(guard);
            if all.len() >= 3 { Ok(all) } else { Err(format!("{all:?}")) }
        });
        let wanted = format!("metastore-job-{job}-1-{epoch}");
        for (tree, at) in &trees {
            let mut members = 0;
            for pid in &all {
                let Some(group) = group_of(&pid.as_raw_pid().to_string(), tree) else { continue };
                if group.ends_with(&wanted) {
                    members += 1;
                } else {
                    // Of a process that is ending the kernel says "/", in version 1: then it is gone in a moment.
                    until_gone(*pid, &format!("{name}: {pid:?} is in {group:?} of {tree:?}")).await;
                }
            }
            assert!(members >= 3, "{name}: {members} in the group of {tree:?}");
            let own = (group_of("self", tree), group_of(&guard.as_raw_pid().to_string(), tree));
            assert_eq!(own.0, own.1, "the guard stays outside, or it would be killed with it");
            assert!(at.join(&wanted).is_dir());
        }
        if let Some((_, at)) = trees.iter().find(|(tree, _)| *tree == "pids") {
            let limit = fs::read_to_string(at.join(&wanted).join("pids.max")).unwrap();
            assert_eq!(limit.trim(), "65", "init is a member too");
        }
        if let Some((_, at)) = trees.iter().find(|(tree, _)| *tree == "memory") {
            let limit = fs::read_to_string(at.join(&wanted).join("memory.limit_in_bytes")).unwrap();
            assert_eq!(limit.trim(), (1u64 << 30).to_string());
        }

        cluster.cancel(&job).await;
        cluster.until_over(&job).await;
        eventually_async(BOUND, "the groups are given back", || async {
            let left = trees.iter().find(|(_, at)| at.join(&wanted).exists());
            left.map_or(Ok(()), |(tree, _)| Err(format!("that of {tree:?} is there")))
        })
        .await;
        node.stop().await;
    }
}

/// Another node of the host has made it this moment, and starts a program in it the next.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_starts_leaves_the_groups_of_others_alone() {
    let Some(at) = usable("pids").or_else(|| usable("")) else {
        return skip(NO_GROUPS);
    };
    let group = at.join(format!("metastore-job-of-another-{}", std::process::id()));
    fs::create_dir(&group).unwrap();
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let is_there = group.exists();
    let _ = fs::remove_dir(&group);
    assert!(is_there);
    node.stop().await;
}
