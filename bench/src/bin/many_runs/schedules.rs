//! Measures how fast dispatchers create (*admit*) the runs of cron schedules that fire together, compared with runs that
//! clients submit. Then measures the CPU time that idle schedules cost a dispatcher.

use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kv_client::{EtcdKv, EtcdOptions, Kv as _};
use kv_types::RangeRequest;
use raft_tests::measurements::cpu;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::load::{CLIENTS, Target};
use crate::report;

const IDLE_SCHEDULES: usize = 10_000;
const ADMISSIONS: usize = 1_000;
const IDLE_TIME: Duration = Duration::from_secs(20);

pub(crate) async fn measure(bin_dir: &Path, rounds: usize) -> Result<()> {
    let mut rates = Vec::new();
    for _ in 0..rounds.max(1) {
        let (submitted, scheduled) = (submission_rate(bin_dir).await?, schedule_rate(bin_dir).await?);
        eprintln!("admissions per second: submitted {submitted:.0}, scheduled {scheduled:.0}");
        rates.push((submitted, scheduled));
    }
    rates.sort_by(|a, b| (a.1 / a.0).total_cmp(&(b.1 / b.0)));
    let (submitted, scheduled) = rates[rates.len() / 2]; // The round with the median ratio.
    let label = "admissions per second of 1,000 due schedules, compared with submissions";
    report(label, submitted, scheduled, "at least 1");

    let target = Target::start(bin_dir).await?;
    let baseline = idle_permille(&target).await;
    create_schedules(&target, IDLE_SCHEDULES, "@yearly").await?;
    let label = "a dispatcher's CPU with 10,000 idle schedules, compared with none, in 0.1%";
    report(label, baseline, idle_permille(&target).await, "under 10");
    Ok(())
}

/// A run that requires a zone that no node is in. Its job never starts, so only the admission is measured.
fn waiting_run(target: &Target) -> Value {
    json!({ "jarId": target.jar, "require": { "zone": "none" } })
}

async fn create_schedules(target: &Target, count: usize, cron: &str) -> Result<()> {
    let body = &json!({ "cron": cron, "run": waiting_run(target) });
    let apply = |number| async move {
        let (status, response) = target.rest.put(&format!("/schedules/s{number}"), body).await?;
        ensure!(status == 200, "failed to create a schedule: {response}");
        Ok(())
    };
    stream::iter(0..count).map(Ok).try_for_each_concurrent(CLIENTS, apply).await
}

/// Returns the CPU time of the busier dispatcher, in thousandths of the time that has passed.
async fn idle_permille(target: &Target) -> f64 {
    sleep(Duration::from_secs(5)).await; // Lets the cluster become idle.
    let cpu_times = || target.pids("dispatcher").into_iter().map(cpu);
    let before: Vec<_> = cpu_times().collect();
    sleep(IDLE_TIME).await;
    let max_cpu =
        cpu_times().zip(before).map(|(after, before)| after.saturating_sub(before)).max().unwrap_or_default();
    max_cpu.as_secs_f64() / IDLE_TIME.as_secs_f64() * 1e3
}

/// Returns the admissions per second of plain submissions. They go to both dispatchers, because both fire schedules.
async fn submission_rate(bin_dir: &Path) -> Result<f64> {
    let target = Target::start(bin_dir).await?;
    let (run, dispatchers) = (&waiting_run(&target), &[target.cluster.rest(0), target.cluster.rest(1)]);
    let submit = |number: usize| async move {
        let (status, response) = dispatchers[number % 2].post("/run-async", run).await?;
        ensure!(status == 200, "failed to submit a run: {response}");
        Ok(())
    };
    let started = Instant::now();
    stream::iter(0..ADMISSIONS).map(Ok).try_for_each_concurrent(CLIENTS, submit).await?;
    Ok(ADMISSIONS as f64 / started.elapsed().as_secs_f64())
}

/// Returns the admissions per second of schedules, timed from their common due time until the store has every run.
async fn schedule_rate(bin_dir: &Path) -> Result<f64> {
    let target = Target::start(bin_dir).await?;
    let kv = EtcdKv::connect(&target.cluster.endpoints, EtcdOptions::default())?;
    // The first full minute that leaves at least 20 s to create the schedules.
    let minute = (UNIX_EPOCH.elapsed()?.as_secs() + 20) / 60 + 1;
    create_schedules(&target, ADMISSIONS, &format!("{} * * * *", minute % 60)).await?;
    let due_at = UNIX_EPOCH + Duration::from_secs(minute * 60);
    ensure!(due_at.elapsed().is_err(), "the schedules were due before all of them were created");
    sleep(due_at.duration_since(std::time::SystemTime::now())?).await;
    let count = RangeRequest { count_only: true, ..RangeRequest::prefix("/run/") };
    while kv.range(count.clone()).await?.value.count < ADMISSIONS as i64 {
        let waited = due_at.elapsed().unwrap_or_default();
        ensure!(waited < Duration::from_secs(120), "the schedules were not admitted");
        sleep(Duration::from_millis(20)).await;
    }
    Ok(ADMISSIONS as f64 / due_at.elapsed()?.as_secs_f64())
}
