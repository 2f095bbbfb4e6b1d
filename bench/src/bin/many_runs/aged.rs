//! Times an admin's operations, such as restarts and listings, on a new secured cluster and on an *aged* one.
//!
//! The aged cluster has many finished runs with their directories, and 1,000 suspended deployments. One deployment has 1,000
//! generations (versions). In both clusters, the dispatcher and the node are upgraded from the latest release while a job runs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kv_client::{EtcdKv, EtcdOptions, Kv as _};
use kv_types::RangeRequest;
use raft_tests::measurements::{Latencies, rss_mib};
use raft_tests::process_faults::{is_gone, processes_of, send};
use raft_tests::{job_of, job_reaches};
use rustix::process::Signal;
use serde_json::json;
use testkit::{Cluster, ClusterOptions, sandbox};

use crate::history::{self, REAL_RUNS};
use crate::load::Target;
use crate::submissions::TeamMember;
use crate::{report, report_median};

const NODE: &str = "jobmaster-1";
/// Exits at once, unless its last argument is `forever`.
const FAKE_JAVA: &str = "#!/bin/sh\necho started\ncase $* in *forever) exec sleep 86400;; esac\n";
const DEPLOYMENTS: usize = 1_000;
const GENERATIONS: usize = 1_000;
const CONSOLE_PAGES: [&str; 7] =
    ["", "runs", "runs/service", "deployments", "deployments/d0", "nodes", "nodes/jobmaster-1"];
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const SUBMISSIONS: usize = 5_000;
const REATTACHMENT: &str = "reattachment of a node, ms";

/// `release_bin` is the directory of the latest release's binaries, and `bin` that of this build's.
pub(crate) async fn measure(release_bin: &Path, bin: &Path, finished: usize, rounds: usize) -> Result<()> {
    let mut new = Setup::start(bin, None).await?;
    let new_metrics = measure_operations(&mut new, release_bin, bin, None, rounds).await?;
    let mut aged = Setup::start(bin, Some(finished)).await?;
    let aged_metrics = measure_operations(&mut aged, release_bin, bin, Some(finished), rounds).await?;
    for ((name, new), (_, aged)) in new_metrics.into_iter().zip(aged_metrics) {
        report(&name, new, aged, if name == REATTACHMENT { "at most 1.5" } else { "" });
    }
    compare_replicas(&mut aged, release_bin, bin, rounds).await?;
    compare_doctor(&aged.target, bin, rounds).await?;
    compare_submissions(&new, &aged, bin, rounds).await
}

/// Restarts the replica on the same data, alternately with the latest release and with this build.
async fn compare_replicas(setup: &mut Setup, release_bin: &Path, bin: &Path, rounds: usize) -> Result<()> {
    let (mut times, mut memory) = (Vec::new(), Vec::new());
    let mut restart = async |from: &Path| {
        link_binaries(from, setup.bin_links.path())?;
        let time = millis(setup.restart("replica-1").await?);
        tokio::time::sleep(history::SETTLE).await;
        anyhow::Ok((time, rss_mib(setup.target.cluster.pids["replica-1"])))
    };
    for _ in 0..rounds {
        let ((old_ms, old_mib), (new_ms, new_mib)) = (restart(release_bin).await?, restart(bin).await?);
        times.push((old_ms, new_ms));
        memory.push((old_mib, new_mib));
    }
    report_median("restart of the aged replica, compared with the latest release, ms", times, "at most 1");
    report_median("its memory, MiB", memory, "at most 1");
    Ok(())
}

async fn compare_doctor(target: &Target, bin: &Path, rounds: usize) -> Result<()> {
    let (directory, mut times) = (target.cluster.path().join("backup"), Vec::new());
    for _ in 0..rounds {
        let backup = metactl_ms(target, bin, &format!("backup save {}", directory.display())).await?;
        fs::remove_dir_all(&directory)?;
        times.push((backup, metactl_ms(target, bin, "doctor").await?));
    }
    report_median("`doctor` on the aged cluster, compared with its backup, ms", times, "at most 3");
    Ok(())
}

async fn compare_submissions(new: &Setup, aged: &Setup, bin: &Path, rounds: usize) -> Result<()> {
    let users = (TeamMember::create(&new.target, bin).await?, TeamMember::create(&aged.target, bin).await?);
    let rate_of = async |user: &TeamMember<'_>| {
        // Both clusters share the CPU. Wait until the other one has processed the runs that it has just queued.
        tokio::time::sleep(history::SETTLE).await;
        anyhow::Ok(user.submit(SUBMISSIONS).await?.per_second)
    };
    let mut rates = Vec::new();
    for _ in 0..rounds {
        rates.push((rate_of(&users.0).await?, rate_of(&users.1).await?));
    }
    let label = "submissions per second to the aged cluster, compared with the new one";
    report_median(label, rates, "at least 0.9");
    Ok(())
}

async fn metactl_ms(target: &Target, bin: &Path, command: &str) -> Result<f64> {
    let started = Instant::now();
    target.metactl(bin, command).await?;
    Ok(millis(started.elapsed()))
}

async fn measure_operations(
    setup: &mut Setup,
    release_bin: &Path,
    bin: &Path,
    finished: Option<usize>,
    rounds: usize,
) -> Result<Vec<(String, f64)>> {
    link_binaries(release_bin, setup.bin_links.path())?; // Downgrade, to time the upgrade below.
    for name in ["dispatcher-1", NODE] {
        setup.restart(name).await?;
    }
    if let Some(finished) = finished {
        copy_directories(&setup.job_dirs, finished / REAL_RUNS)?;
    }
    setup.start_job().await?;
    let processes = processes_of(&setup.job);
    link_binaries(bin, setup.bin_links.path())?;
    let mut metrics = Vec::new();
    metrics.push(("restart of the replica, ms".to_owned(), millis(setup.restart("replica-1").await?)));
    for name in ["dispatcher-1", NODE] {
        metrics.push((format!("upgrade of {name}, ms"), millis(setup.restart(name).await?)));
    }
    tokio::time::sleep(history::SETTLE).await;
    metrics.push((REATTACHMENT.to_owned(), median(rounds * 3, async || setup.restart(NODE).await).await?));
    let restart_ms = median(rounds, async || setup.restart("dispatcher-1").await).await?;
    metrics.push(("restart of a dispatcher, ms".to_owned(), restart_ms));
    let cluster = &setup.target.cluster;
    for page in CONSOLE_PAGES {
        let rest = cluster.rest(0);
        let load = async || {
            let started = Instant::now();
            rest.get_ok(&format!("/ui/{page}")).await;
            Ok(started.elapsed())
        };
        metrics.push((format!("`/ui/{page}` served, ms"), median(rounds * 3, load).await?));
    }
    for command in ["cluster status", "job list", "deployment list", "deployment describe d0"] {
        metrics.push((format!("`metactl {command}`, ms"), metactl_ms(&setup.target, bin, command).await?));
    }
    metrics.push(("memory of the node, MiB".to_owned(), rss_mib(cluster.pids[NODE])));
    ensure!(!processes.is_empty() && processes_of(&setup.job) == processes, "the running job was restarted");
    Ok(metrics)
}

/// A cluster of one replica, one dispatcher and one node.
struct Setup {
    target: Target,
    kv: EtcdKv,
    /// The directories of the jobs that really ran. The other finished runs are copies of their records.
    job_dirs: Vec<PathBuf>,
    /// The id of the running job. It is empty until [`Self::start_job`].
    job: String,
    /// Symlinks to the binaries that the next process starts from.
    bin_links: tempfile::TempDir,
}

impl Setup {
    /// Starts an aged cluster with `finished` runs, or a new cluster if `finished` is `None`.
    async fn start(bin: &Path, finished: Option<usize>) -> Result<Self> {
        let bin_links = sandbox::readable_directory();
        link_binaries(bin, bin_links.path())?;
        let options =
            ClusterOptions::new(1, 1, 1).java(FAKE_JAVA).set("node.slots", "8").set("run.queue.max", "0");
        let cluster = Cluster::start_from(bin_links.path(), &options);
        cluster.faults().injects_outage(); // Restarting the only replica makes the store unavailable.
        let url = cluster.url(&cluster.endpoints[0]);
        let kv = EtcdKv::connect_with(&[url], EtcdOptions::default(), cluster.connector())?;
        let target = Target::on(cluster).await?;
        let job_dirs = match finished {
            Some(finished) => age(&target, &kv, finished).await?,
            None => deploy_suspended(&target, 0, 1).await.map(|()| Vec::new())?,
        };
        Ok(Self { target, kv, job_dirs, job: String::new(), bin_links })
    }

    async fn start_job(&mut self) -> Result<()> {
        let Target { rest, jar, .. } = &self.target;
        let request = json!({ "jarId": jar, "triggerId": "service", "programArgsList": ["forever"] });
        rest.post("/run-async", &request).await?;
        self.job = job_of(rest, "service").await;
        job_reaches(rest, &self.job, "RUNNING").await;
        tokio::time::sleep(history::SETTLE).await;
        Ok(())
    }

    /// Restarts a server gracefully (SIGUSR2), and returns the time from the old process's exit until the new one serves.
    /// For a node, the time ends when the new process owns the running job, which is called *reattachment*.
    async fn restart(&mut self, name: &str) -> Result<Duration> {
        let pid = self.target.cluster.pids[name];
        send(pid, Signal::USR2);
        let stopping = Instant::now();
        while !is_gone(pid) {
            ensure!(stopping.elapsed() < STEP_TIMEOUT, "{name} does not exit");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let owner = async |kv: &EtcdKv| {
            kv.range(RangeRequest::get(format!("/job-owner/{}", self.job))).await.map(|reply| reply.value.kvs)
        };
        let old_owner =
            if name == NODE && !self.job.is_empty() { Some(owner(&self.kv).await?) } else { None };
        let started = Instant::now();
        self.target.cluster.restart(name);
        while let Some(old_owner) = &old_owner
            && owner(&self.kv).await? == *old_owner
        {
            ensure!(started.elapsed() < STEP_TIMEOUT, "{name} does not take its job over");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(started.elapsed())
    }
}

/// Fills the store with finished runs and deployments. Returns the directories of the jobs that really ran.
async fn age(target: &Target, kv: &EtcdKv, finished: usize) -> Result<Vec<PathBuf>> {
    target.run_all(0..REAL_RUNS).await?;
    history::copy_runs(target, kv, finished).await?;
    let jobs = fs::read_dir(target.cluster.path().join(NODE).join("work/jobs"))?;
    let job_dirs = jobs.flatten().map(|job| job.path()).collect();
    for number in 0..DEPLOYMENTS {
        deploy_suspended(target, number, 1).await?;
    }
    for generation in 2..=GENERATIONS {
        deploy_suspended(target, 0, generation).await?;
    }
    Ok(job_dirs)
}

/// Creates a directory for each copied job, with hard links to the files of the real job's attempt 1.
fn copy_directories(jobs: &[PathBuf], copies: usize) -> Result<()> {
    for job in jobs {
        let id = job.file_name().unwrap_or_default().to_string_lossy();
        let files: Vec<_> =
            fs::read_dir(job.join("1"))?.flatten().filter(|entry| entry.path().is_file()).collect();
        for copy in 1..copies {
            let attempt = job.with_file_name(history::id_of_copy(&id, copy)).join("1");
            fs::create_dir_all(&attempt)?;
            files.iter().try_for_each(|file| fs::hard_link(file.path(), attempt.join(file.file_name())))?;
        }
    }
    Ok(())
}

async fn deploy_suspended(target: &Target, number: usize, generation: usize) -> Result<()> {
    let run = json!({
        "jarId": target.jar, "programArgsList": [generation.to_string(), "forever"],
        "flinkConfiguration": { "engine": "process" },
    });
    let (status, body) = target.rest.put(&format!("/deployments/d{number}"), &json!({ "run": run })).await?;
    ensure!(status < 300, "failed to apply deployment d{number}: {body}");
    let (status, body) = target.rest.post(&format!("/deployments/d{number}/suspend"), &json!({})).await?;
    ensure!(status < 300, "failed to suspend deployment d{number}: {body}");
    Ok(())
}

fn link_binaries(from: &Path, to: &Path) -> Result<()> {
    for name in ["metastored", "metactl"] {
        let _ = fs::remove_file(to.join(name));
        symlink(from.join(name).canonicalize()?, to.join(name))?;
    }
    Ok(())
}

async fn median(rounds: usize, mut measure: impl AsyncFnMut() -> Result<Duration>) -> Result<f64> {
    let mut times = Latencies::default();
    for _ in 0..rounds {
        times.push(measure().await?);
    }
    Ok(millis(times.percentile(50)))
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
