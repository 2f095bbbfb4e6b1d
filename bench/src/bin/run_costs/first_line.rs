//! Measures the time from a run's submission to the first line of its job's main(), and compares it with a bare `java -cp` of
//! the same class. With the arguments `stamp FILE`, that main() writes the current time to FILE.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use raft_tests::run_request;
use testkit::{Cluster, ClusterOptions};

use crate::trial;
use raft_tests::measurements::{Latencies, ms, ratio};

const ROUNDS: usize = 40;
const MAIN_START_TIMEOUT: Duration = Duration::from_secs(30);
/// main() writes its own timestamp, so this interval does not affect the result.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) async fn measure() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let jar = trial::build(scratch.path())?;
    let cluster =
        Cluster::start(&ClusterOptions::new(3, 2, 2).unsecured("the figures are of the loopback default"));
    let rest = cluster.rest(0);
    let jar_id = rest.upload("trial.jar", std::fs::read(&jar)?).await;
    let (mut bare, mut ours) = (Latencies::default(), Latencies::default());
    for round in 0..ROUNDS {
        let file = scratch.path().join(format!("bare-{round}"));
        let sent_at = unix_time();
        let mut command = Command::new("java");
        command.arg("-cp").arg(&jar).args([trial::CLASS, "stamp"]).arg(&file);
        let mut java = command.spawn().context("java cannot be started")?;
        let bare_latency = wait_for_timestamp(&file).await?.saturating_sub(sent_at);
        java.wait()?;
        let file = scratch.path().join(format!("ours-{round}"));
        let args = ["stamp", &file.display().to_string()];
        let request = run_request(&jar_id, &format!("first-{round}"), trial::CLASS, &args);
        let sent_at = unix_time();
        let (status, body) = rest.post("/run-async", &request).await?;
        ensure!(status == 200, "{status} {body}");
        let our_latency = wait_for_timestamp(&file).await?.saturating_sub(sent_at);
        // The first round only warms the page cache.
        if round > 0 {
            bare.push(bare_latency);
            ours.push(our_latency);
        }
        let job = raft_tests::job_of(&rest, &format!("first-{round}")).await;
        raft_tests::job_reaches(&rest, &job, "FINISHED").await;
    }
    println!("bare java -cp to its first line   {}", bare.summary());
    println!("POST /run-async to the same line  {}", ours.summary());
    let (bare, ours) = (bare.percentile(50), ours.percentile(50));
    let limit = bare.mul_f64(1.3) + Duration::from_millis(20);
    println!("p50: {:.2}x; wanted at most 1.3x plus 20 ms = {}", ratio(ours, bare), ms(limit));
    Ok(())
}

pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() // main() reads the same clock.
}

/// Waits until main() has written its timestamp to `file`, and returns it.
pub(crate) async fn wait_for_timestamp(file: &Path) -> Result<Duration> {
    let deadline = tokio::time::Instant::now() + MAIN_START_TIMEOUT;
    loop {
        if let Ok(text) = std::fs::read_to_string(file) {
            return Ok(Duration::from_micros(text.parse()?));
        }
        ensure!(tokio::time::Instant::now() < deadline, "no main() began within {MAIN_START_TIMEOUT:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
