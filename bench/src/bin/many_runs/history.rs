//! Compares a cluster's memory and REST latency with 2,000 finished runs in its store and with many more.
//!
//! The first 2,000 are real runs. The others are copies of their records and secondary index keys under new ids, written while
//! the cluster runs, because real ones would take half an hour.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kv_client::{EtcdKv, EtcdOptions, Kv as _, Stored};
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{KeyValue, Op, RangeRequest, Txn};
use raft_tests::measurements::{Latencies, rss_mib};
use records::record::Run;

use crate::load::{TRIGGER, Target};
use crate::report;

pub(crate) const REAL_RUNS: usize = 2_000;
/// Lets allocators return free memory, and background work end.
pub(crate) const SETTLE: Duration = Duration::from_secs(15);
const REQUESTS: usize = 100;
const CONCURRENT_TXNS: usize = 8;
const LISTINGS: [&str; 2] =
    ["/run-async?order=newest&label=team=a&limit=100", "/run-async?order=newest&state=FINISHED&limit=100"];

/// The job id and the key-value pairs of one real run, from which copies are made.
pub(crate) struct Template {
    job: String,
    keys: Vec<Arc<KeyValue>>,
}

/// Reports the metrics at `finished` runs, with those at 2,000 as the baseline.
pub(crate) async fn measure(bin: &Path, finished: usize) -> Result<()> {
    let mut target = Target::start(bin).await?;
    target.labelled = true; // Gives each run a `team` label.
    target.run_all(0..REAL_RUNS).await?;
    let small = measure_metrics(&target).await?;

    let kv = EtcdKv::connect(&target.cluster.endpoints, EtcdOptions::default())?;
    let total = copy_runs(&target, &kv, finished).await?;
    let large = measure_metrics(&target).await?;
    for ((name, bound, small), (_, _, large)) in small.iter().zip(&large) {
        report(&format!("{name}: {REAL_RUNS} and {total} runs"), *small, *large, bound);
    }
    Ok(())
}

/// Copies the real runs until the store has about `finished` runs, and returns the exact total.
pub(crate) async fn copy_runs(target: &Target, kv: &EtcdKv, finished: usize) -> Result<usize> {
    let templates = templates(kv).await?;
    let keys = templates.iter().flat_map(|template| &template.keys);
    let bytes: usize = keys.clone().map(|kv| kv.key.len() + kv.value.len()).sum();
    println!("| store bytes per run, in {} keys | {} | | | |", keys.count() / REAL_RUNS, bytes / REAL_RUNS);
    let copies = finished / REAL_RUNS;
    for copy in 1..copies {
        write_copy(kv, &templates, copy).await?;
    }
    let total = copies * REAL_RUNS;
    let reported = target.rest.get_ok("/overview").await["jobs-finished"].clone();
    ensure!(reported == total, "/overview counts {reported} finished jobs, not {total}");
    Ok(total)
}

/// Returns the name, the allowed ratio (such as "at most 2") and the value of each metric.
async fn measure_metrics(target: &Target) -> Result<Vec<(String, &'static str, f64)>> {
    tokio::time::sleep(SETTLE).await;
    let mut metrics = Vec::new();
    for path in LISTINGS.into_iter().chain(["/overview"]) {
        let mut latencies = Latencies::default();
        for _ in 0..REQUESTS {
            let started = Instant::now();
            let (rows, _) = target.rest.page(path).await?;
            latencies.push(started.elapsed());
            ensure!(rows == 100 || !LISTINGS.contains(&path), "{path} returned {rows} rows");
        }
        let p50_ms = latencies.percentile(50).as_secs_f64() * 1e3;
        metrics.push((format!("`{path}`, p50, ms"), "at most 2", p50_ms));
    }
    for (role, bound) in [("dispatcher", "at most 1.5"), ("jobmaster", "at most 1.5"), ("replica", "")] {
        let largest = target.pids(role).into_iter().map(rss_mib).fold(0.0, f64::max);
        metrics.push((format!("memory of a {role}, MiB"), bound, largest));
    }
    Ok(metrics)
}

/// Returns a template for each run: the keys whose last segment is the run's trigger id or its job's id.
pub(crate) async fn templates(kv: &EtcdKv) -> Result<Vec<Template>> {
    let mut by_id: BTreeMap<String, Vec<Arc<KeyValue>>> = BTreeMap::new();
    for prefix in ["/job", "/run"] {
        for key in kv.range(RangeRequest::prefix(prefix)).await?.value.kvs {
            by_id.entry(last_segment(&key)).or_default().push(key);
        }
    }
    let template = |key: &Arc<KeyValue>| {
        let job = Stored::<Run>::read(key)?.job.to_string();
        let keys = [&job, &last_segment(key)].map(|id| by_id.get(id).cloned().unwrap_or_default()).concat();
        Ok(Template { job, keys })
    };
    kv.range(RangeRequest::prefix("/run/")).await?.value.kvs.iter().map(template).collect()
}

fn last_segment(kv: &KeyValue) -> String {
    String::from_utf8_lossy(&kv.key).rsplit('/').next().unwrap_or_default().to_owned()
}

/// Returns the trigger id of a copy of the real run with this number. Copy 0 is the real run.
pub(crate) fn trigger_of_copy(copy: usize, number: impl Display) -> String {
    format!("run-{copy:04}-{number}")
}

/// Returns the job id that [`copy_runs`] gives to a copy of a real job: `copy` replaces the first 8 hex digits.
pub(crate) fn id_of_copy(job: &str, copy: usize) -> String {
    format!("{copy:08x}{}", &job[8..])
}

/// Copies each run. The trigger id of the copy is [`trigger_of_copy`].
pub(crate) async fn write_copy(kv: &EtcdKv, templates: &[Template], copy: usize) -> Result<()> {
    let max_keys_per_run =
        templates.iter().map(|template| template.keys.len()).max().context("no run has finished")?;
    // Finished runs are deleted when their lease expires. As in a real cluster, only runs of similar age share a lease.
    let lease = kv.lease_grant(0, Duration::from_secs(7 * 24 * 3600)).await?.id;
    let write = |batch: &[Template]| {
        let mut success = Vec::new();
        for Template { job, keys } in batch {
            let new_job = id_of_copy(job, copy);
            let rename = |bytes: &[u8]| {
                String::from_utf8_lossy(bytes)
                    .replace(job, &new_job)
                    .replace(TRIGGER, &trigger_of_copy(copy, ""))
            };
            success.extend(keys.iter().map(|old| {
                Op::put_leased(rename(&old.key), rename(&old.value), if old.lease == 0 { 0 } else { lease })
            }));
        }
        kv.txn(Txn { success, ..Txn::default() })
    };
    // A run's keys are written together, as in a real run.
    let batches: Vec<_> = templates.chunks(MAX_TXN_OPS / max_keys_per_run).collect();
    for concurrent in batches.chunks(CONCURRENT_TXNS) {
        futures_util::future::try_join_all(concurrent.iter().copied().map(write)).await?;
    }
    Ok(())
}
