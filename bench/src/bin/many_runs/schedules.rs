//! Measures what idle schedules cost a dispatcher, and how fast due ones are admitted beside plain submissions.

use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use meta_client::{EtcdKv, EtcdOptions, Kv as _};
use meta_types::RangeRequest;
use raft_tests::figures::cpu;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::load::{CLIENTS, Target};
use crate::report;

const IDLE: usize = 10_000;
const DUE: usize = 1_000;
const IDLE_TIME: Duration = Duration::from_secs(20);

pub async fn measure(bin: &Path, rounds: usize) -> Result<()> {
    let mut pairs = Vec::new();
    for _ in 0..rounds.max(1) {
        let pair = (submitted(bin).await?, scheduled(bin).await?);
        eprintln!("admissions per second: submitted {:.0}, scheduled {:.0}", pair.0, pair.1);
        pairs.push(pair);
    }
    pairs.sort_by(|a, b| (a.1 / a.0).total_cmp(&(b.1 / b.0)));
    let (plain, due) = pairs[pairs.len() / 2];
    report("admissions per second of 1,000 due schedules, beside submissions", plain, due, "at least 1");

    let target = Target::start(bin).await?;
    let without = idle_permille(&target).await;
    create(&target, IDLE, "@yearly").await?;
    report(
        "a dispatcher's CPU with 10,000 idle schedules, beside none, in 0.1%",
        without,
        idle_permille(&target).await,
        "under 10",
    );
    Ok(())
}

/// A run that no node fits, so that only its admission is measured.
fn waiting_run(target: &Target) -> Value {
    json!({ "jarId": target.jar, "require": { "zone": "none" } })
}

async fn create(target: &Target, count: usize, cron: &str) -> Result<()> {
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
    sleep(Duration::from_secs(5)).await;
    let used = || target.pids("dispatcher").into_iter().map(cpu);
    let before: Vec<_> = used().collect();
    sleep(IDLE_TIME).await;
    let most =
        used().zip(before).map(|(after, before)| after.saturating_sub(before)).max().unwrap_or_default();
    most.as_secs_f64() / IDLE_TIME.as_secs_f64() * 1e3
}

/// Submits through both dispatchers, which also share the schedules.
async fn submitted(bin: &Path) -> Result<f64> {
    let target = Target::start(bin).await?;
    let (run, dispatchers) = (&waiting_run(&target), &[target.cluster.rest(0), target.cluster.rest(1)]);
    let submit = |number: usize| async move {
        let (status, response) = dispatchers[number % 2].post("/run-async", run).await?;
        ensure!(status == 200, "failed to submit a run: {response}");
        Ok(())
    };
    let started = Instant::now();
    stream::iter(0..DUE).map(Ok).try_for_each_concurrent(CLIENTS, submit).await?;
    Ok(DUE as f64 / started.elapsed().as_secs_f64())
}

/// Measures from the due time until the store has every run.
async fn scheduled(bin: &Path) -> Result<f64> {
    let target = Target::start(bin).await?;
    let kv = EtcdKv::connect(&target.cluster.endpoints, EtcdOptions::default())?;
    let minute = (UNIX_EPOCH.elapsed()?.as_secs() + 20) / 60 + 1;
    create(&target, DUE, &format!("{} * * * *", minute % 60)).await?;
    let due = UNIX_EPOCH + Duration::from_secs(minute * 60);
    ensure!(due.elapsed().is_err(), "the schedules were due before all of them were created");
    sleep(due.duration_since(std::time::SystemTime::now())?).await;
    let count = RangeRequest { count_only: true, ..RangeRequest::prefix("/run/") };
    while kv.range(count.clone()).await?.value.count < DUE as i64 {
        ensure!(
            due.elapsed().unwrap_or_default() < Duration::from_secs(120),
            "the schedules were not admitted"
        );
        sleep(Duration::from_millis(20)).await;
    }
    Ok(DUE as f64 / due.elapsed()?.as_secs_f64())
}
