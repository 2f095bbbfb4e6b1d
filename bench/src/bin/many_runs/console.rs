//! Compares the load times of the web console's pages on a small cluster (2,000 runs, 20 nodes) and a large one
//! (`total_runs` runs, 200 nodes). Only two nodes are processes. The others exist only in the store, as copies of
//! one node's registration and package records.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kv_client::{EtcdKv, EtcdOptions, Kv as _};
use kv_types::{Op, RangeRequest, Txn};
use raft_tests::measurements::Latencies;
use reqwest::multipart::{Form, Part};
use serde_json::Value;

use crate::history::{self, REAL_RUNS};
use crate::load::{TRIGGER, Target};
use crate::report;

const SOURCE_NODE: &str = "jobmaster-1";
const REQUESTS_PER_PAGE: usize = 50;

pub(crate) async fn measure(bin: &Path, total_runs: usize) -> Result<()> {
    let mut target = Target::start(bin).await?;
    target.labelled = true; // Each run gets a label such as `team=a`, for the page that filters by label.
    target.run_all(0..REAL_RUNS).await?;
    let url = &target.cluster.dispatchers[0];
    let http = reqwest::Client::builder().no_proxy().build()?;
    for package in ["a", "b", "c"] {
        let form = Form::new().part("file", Part::text(package).file_name(package));
        http.put(format!("{url}/icp/{package}/1.0.0")).multipart(form).send().await?.error_for_status()?;
    }
    let kv = EtcdKv::connect(&target.cluster.endpoints, EtcdOptions::default())?;
    let run_page = format!("runs/{TRIGGER}7"); // Any one run.
    let pages = [
        "",
        "runs",
        "runs?label=team%3Da",
        "runs?q=run-0000-1",
        &run_page,
        "packages",
        "nodes",
        "store?prefix=/job/",
    ];
    let urls = pages.map(|page| format!("{url}/ui/{page}"));

    copy_node(&kv, 2..20).await?;
    let small = page_times(&http, &urls).await?;
    history::copy_runs(&target, &kv, total_runs).await?;
    copy_node(&kv, 20..200).await?;
    let large = page_times(&http, &urls).await?;
    for (page, (small, large)) in pages.iter().zip(small.iter().zip(large)) {
        report(&format!("`/ui/{page}` drawn in Chromium, p50, ms"), small.drawn, large.drawn, "at most 2");
        report(&format!("`/ui/{page}` served, p50, ms"), small.served, large.served, "");
    }
    Ok(())
}

/// The median times of one page, in milliseconds.
struct PageTimes {
    served: f64,
    drawn: f64,
}

async fn page_times(http: &reqwest::Client, urls: &[String]) -> Result<Vec<PageTimes>> {
    tokio::time::sleep(history::SETTLE).await;
    // Node.js runs this script, which prints one line per URL: the time that Chromium takes to draw the page.
    let script = testkit::binaries::root().join("crates/clients/dispatcher/console/tests/load-time.js");
    let output = tokio::process::Command::new("node").arg(script).args(urls).output().await?;
    ensure!(output.status.success(), "load-time.js failed: {}", String::from_utf8_lossy(&output.stderr));
    let mut times = Vec::new();
    for (url, drawn) in urls.iter().zip(String::from_utf8(output.stdout)?.lines()) {
        let mut latencies = Latencies::default();
        for _ in 0..REQUESTS_PER_PAGE {
            let started = Instant::now();
            http.get(url).send().await?.error_for_status()?.bytes().await?;
            latencies.push(started.elapsed());
        }
        times.push(PageTimes { served: latencies.percentile(50).as_secs_f64() * 1e3, drawn: drawn.parse()? });
    }
    Ok(times)
}

/// Registers a copy of [`SOURCE_NODE`] for each number, with its package (`icp`) records. Each such record must
/// name the node's *incarnation*, the revision at which the node registered.
async fn copy_node(kv: &EtcdKv, numbers: Range<usize>) -> Result<()> {
    let lease = kv.lease_grant(0, Duration::from_secs(3600)).await?.id;
    let mut found = kv.range(RangeRequest::get(format!("/node/{SOURCE_NODE}"))).await?.value.kvs;
    let registration = found.pop().context("the node is not registered")?;
    let mut copies = kv.range(RangeRequest::prefix("/icp/node/")).await?.value.kvs;
    copies.retain(|copy| copy.key.ends_with(SOURCE_NODE.as_bytes()));
    for name in numbers.map(|number| format!("extra-{number}")) {
        let put = Op::put_leased(format!("/node/{name}"), registration.value.clone(), lease);
        let incarnation = kv.txn(Txn { success: vec![put], ..Txn::default() }).await?.revision;
        let mut success = Vec::new();
        for copy in &copies {
            let mut record: Value = serde_json::from_slice(&copy.value)?;
            record["incarnation"] = incarnation.into();
            let key = String::from_utf8_lossy(&copy.key).replace(SOURCE_NODE, &name);
            success.push(Op::put_leased(key, record.to_string(), 0));
        }
        kv.txn(Txn { success, ..Txn::default() }).await?;
    }
    Ok(())
}
