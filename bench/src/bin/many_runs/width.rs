//! Times a secured cluster of many jobmasters (nodes), whose jobs sleep, through four steps: kill the Raft leader, copy a package
//! to all nodes, kill a tenth of the nodes, and queue 10,000 runs. It fails if any step restarts a job whose node is alive.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use raft_tests::measurements::cpu;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, setpriority_process};
use serde_json::{Value, json};
use testkit::cluster::{Cluster, ClusterOptions};
use tokio::time::sleep;

use crate::load::{TRIGGER, Target};

const JOBS: usize = 2000;
const QUEUED_RUNS: usize = 10_000;
/// Submissions in flight. The number is small, because all nodes share the machine's cores.
const CONCURRENCY: usize = 8;
/// How long idle CPU is sampled, and how long jobs are watched after the leader's kill. It outlasts a node's lease.
const OBSERVATION: Duration = Duration::from_secs(30);
const STEP_LIMIT: Duration = Duration::from_secs(600);

/// The node and the attempt of each running job, by job id.
type Running = BTreeMap<String, (String, String)>;

pub(crate) async fn measure(bin: &Path, nodes: usize) -> Result<()> {
    // Three replicas and two dispatchers. The script replaces `java`.
    let options = ClusterOptions::new(3, 2, nodes).java("#!/bin/sh\n[ $1 = -version ] || exec sleep 86400\n");
    // A quarter more slots than jobs, so that the jobs of the killed nodes fit on the others.
    let options = options.set("node.slots", (JOBS * 5 / 4).div_ceil(nodes).to_string());
    let mut target = Target::on(Cluster::start_from(bin, &options)).await?;
    for pid in ["replica", "dispatcher"].into_iter().flat_map(|role| target.pids(role)) {
        raise_priority(pid).context("failed to raise the priority of a server, which needs root")?;
    }
    let starts =
        stream::iter(0..JOBS).map(Ok).try_for_each_concurrent(CONCURRENCY, |number| target.run(number));
    timed(&format!("start {JOBS} jobs on {nodes} nodes"), starts).await?;
    let before = until_running(&target, bin, JOBS).await?;
    report_idle_cpu(&target).await;

    target.cluster.kill_leader();
    sleep(OBSERVATION).await;
    let file = target.cluster.path().join("library");
    std::fs::write(&file, (0..1 << 20).map(|_| rand::random()).collect::<Vec<u8>>())?;
    let create = format!("icp create lib:1 {}", file.display()); // `icp` is the command for packages.
    timed("create a package of 1 MiB on all nodes", target.metactl(bin, &create)).await?;
    timed("`icp list`", target.metactl(bin, "icp list")).await?;
    ensure!(
        until_running(&target, bin, JOBS).await? == before,
        "the leader's kill or the package's creation restarted a job"
    );

    let lost: Vec<String> = (1..=nodes / 10).map(|number| format!("jobmaster-{number}")).collect();
    for node in &lost {
        let pid = target.cluster.pids.remove(node).and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
        kill_process(pid.context("the node has no process")?, Signal::KILL)?;
    }
    let has_moved = |now: &Running| now.len() == JOBS && now.values().all(|(node, _)| !lost.contains(node));
    let after =
        timed(&format!("move the jobs of {} killed nodes", lost.len()), until(&target, bin, has_moved))
            .await?;
    let is_undisturbed = |(job, placement): (&String, &(String, String))| {
        lost.contains(&placement.0) || after[job] == *placement
    };
    ensure!(before.iter().all(is_undisturbed), "a job of a surviving node has restarted");

    let submissions = stream::iter(0..QUEUED_RUNS).map(Ok);
    let submissions =
        submissions.try_for_each_concurrent(CONCURRENCY, |number| submit_waiting(&target, number));
    timed(&format!("submit {QUEUED_RUNS} runs that no node fits"), submissions).await?;
    timed("start a further job", target.run(JOBS)).await?;
    timed("`job list --limit 100`", target.metactl(bin, "job list --limit 100")).await?;
    timed("`doctor`", target.metactl(bin, "doctor")).await?;
    let last = until_running(&target, bin, JOBS + 1).await?;
    ensure!(after.iter().all(|(job, placement)| last[job] == *placement), "the queue has restarted a job");
    Ok(())
}

/// Keeps the nodes from starving a replica or a dispatcher of CPU. In production, each has its own host.
fn raise_priority(pid: u32) -> Result<()> {
    const HIGHEST: i32 = -20;
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let id = thread?.file_name().to_string_lossy().parse()?;
        match setpriority_process(Pid::from_raw(id), HIGHEST) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // If the kernel groups processes by session, only the group's priority counts.
    let group = format!("/proc/{pid}/autogroup");
    if Path::new(&group).exists() {
        std::fs::write(group, HIGHEST.to_string())?;
    }
    Ok(())
}

async fn timed<T>(step: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    let started = Instant::now();
    let result = work.await.with_context(|| format!("failed to {step}"))?;
    println!("| {step}, s | {:.1} | | | |", started.elapsed().as_secs_f64());
    Ok(result)
}

/// Submits a run that stays queued, because no node is in the zone `none`.
async fn submit_waiting(target: &Target, number: usize) -> Result<()> {
    let trigger = format!("{TRIGGER}waiting-{number}");
    let request = json!({ "jarId": target.jar, "triggerId": trigger, "require": { "zone": "none" } });
    let (status, body) = target.rest.post("/run-async", &request).await?;
    ensure!(status == 200, "{status} {body}");
    Ok(())
}

async fn report_idle_cpu(target: &Target) {
    const ROLES: [&str; 3] = ["replica", "dispatcher", "jobmaster"];
    let used = || ROLES.map(|role| target.pids(role).into_iter().map(cpu).sum::<Duration>());
    let before = used();
    sleep(OBSERVATION).await;
    for ((role, before), after) in ROLES.iter().zip(before).zip(used()) {
        let percent = 100.0 * (after - before).as_secs_f64() / OBSERVATION.as_secs_f64();
        println!("| idle CPU of all processes `{role}`, percent of a core | {percent:.0} | | | |");
    }
}

async fn until_running(target: &Target, bin: &Path, jobs: usize) -> Result<Running> {
    until(target, bin, |running| running.len() == jobs).await
}

async fn until(target: &Target, bin: &Path, is_expected: impl Fn(&Running) -> bool) -> Result<Running> {
    let started = Instant::now();
    loop {
        let problem = match running_jobs(target, bin).await {
            Ok(running) if is_expected(&running) => return Ok(running),
            Ok(running) => format!("{} jobs are running", running.len()),
            // The listing can fail while many starting jobs take the replicas' CPU time.
            Err(error) => error.to_string(),
        };
        ensure!(started.elapsed() < STEP_LIMIT, "after {STEP_LIMIT:?}, {problem}");
        sleep(Duration::from_secs(3)).await;
    }
}

async fn running_jobs(target: &Target, bin: &Path) -> Result<Running> {
    let listed = target.metactl(bin, "job list --state RUNNING -o json").await?;
    let text = |row: &Value, field: &str| row[field].to_string().trim_matches('"').to_owned();
    let entry = |row: &Value| (text(row, "job"), (text(row, "node"), text(row, "attempt")));
    Ok(serde_json::from_str::<Vec<Value>>(&listed)?.iter().map(entry).collect())
}
