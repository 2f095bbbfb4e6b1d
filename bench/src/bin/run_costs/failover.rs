//! Measures failover with default settings: from SIGKILL of a node or a dispatcher until another process takes over.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use raft_tests::measurements::{Latencies, ms, pss_mib};
use raft_tests::process_faults::supervisor_of;
use raft_tests::{RECOVERY, job_of, owner_of, run_request};
use serde_json::json;
use testkit::{Cluster, ClusterOptions, Rest, eventually_async};

use crate::trial;

const ROUNDS: usize = 10;
const MAIN_START_TIMEOUT: Duration = Duration::from_secs(30);

/// Uses three replicas and two dispatchers, with two nodes (`jobmasters`) or with dispatchers that run the jobs themselves.
pub(crate) async fn measure() -> Result<()> {
    for (layout, jobmasters) in [("separate nodes", 2), ("dispatchers that host jobs", 0)] {
        let scratch = tempfile::tempdir()?;
        let jar = std::fs::read(trial::build(scratch.path())?)?;
        let mut cluster = Cluster::start(
            &ClusterOptions::new(3, 2, jobmasters).unsecured("the figures are of the loopback default"),
        );
        // A supervisor is a process that waits for its server's death, and then releases the server's lease.
        let supervisor =
            supervisor_of(cluster.pids["dispatcher-1"]).context("dispatcher-1 has no supervisor")?;
        println!("{layout}; an idle supervisor takes {:.1} MiB (PSS)", pss_mib(supervisor));
        let jar = cluster.rest(0).upload("trial.jar", jar).await;
        kill_nodes(&mut cluster, &jar, scratch.path()).await?;
        kill_dispatchers(&mut cluster, &jar).await?;
    }
    Ok(())
}

/// Starts one job, with the trigger id `moves`, and repeatedly kills its node. The times include sending the signal.
async fn kill_nodes(cluster: &mut Cluster, jar: &str, timestamp_dir: &Path) -> Result<()> {
    let rest = cluster.rest(0);
    let request =
        run_request(jar, "moves", trial::CLASS, &["stamp-attempt", &timestamp_dir.display().to_string()]);
    ensure!(rest.post("/run-async", &request).await?.0 == 200, "the run was rejected");
    let job = job_of(&rest, "moves").await;
    let mut failovers = Latencies::default();
    // With `stamp-attempt`, each attempt of the job writes its start time to a file named after the attempt's number.
    for attempt in 2..ROUNDS + 2 {
        let owner = owner_of(&rest, "moves").await;
        let killed_at = SystemTime::now().duration_since(UNIX_EPOCH)?; // main() reads the same clock.
        cluster.kill(&owner);
        let restarted_at = wait_for_timestamp(&timestamp_dir.join(attempt.to_string())).await?;
        failovers.push(restarted_at.saturating_sub(killed_at));
        cluster.restart(&owner);
    }
    rest.patch(&format!("/jobs/{job}?mode=cancel")).await?;
    print_times("node killed, until main() runs on another", &failovers);
    Ok(())
}

/// Waits until main() has written its timestamp to `file`, and returns it.
async fn wait_for_timestamp(file: &Path) -> Result<Duration> {
    let read = || async { std::fs::read_to_string(file).map_err(|error| error.to_string()) };
    Ok(Duration::from_micros(eventually_async(MAIN_START_TIMEOUT, "main() starts", read).await.parse()?))
}

/// Repeatedly kills and restarts the dispatcher that owns a queued run, so that the other dispatcher adopts the run.
async fn kill_dispatchers(cluster: &mut Cluster, jar: &str) -> Result<()> {
    let mut request = run_request(jar, "adopted", trial::CLASS, &["block"]);
    request["parallelism"] = json!(10_000); // No node has that many slots, so the run stays queued.
    ensure!(cluster.rest(0).post("/run-async", &request).await?.0 == 200, "the run was rejected");
    let (mut adoptions, mut restarts) = (Latencies::default(), Latencies::default());
    for round in 0..ROUNDS {
        let (owner, other) = (round % 2, (round + 1) % 2);
        let name = |index: usize| format!("dispatcher-{}", index + 1);
        let killed_at = Instant::now();
        let rest = cluster.rest(other);
        let adoption = tokio::spawn(until_owned(rest, name(other), killed_at));
        cluster.kill(&name(owner));
        adoptions.push(adoption.await?);
        let started = Instant::now();
        cluster.restart(&name(owner));
        restarts.push(started.elapsed());
    }
    print_times("dispatcher killed, until its run is adopted", &adoptions);
    print_times("dispatcher started again, until it is ready", &restarts);
    Ok(())
}

async fn until_owned(rest: Rest, owner: String, since: Instant) -> Duration {
    eventually_async(RECOVERY, "the run is adopted", || async {
        let run = rest.get_ok("/run-async/adopted").await;
        if run["run"]["owner"] == owner { Ok(since.elapsed()) } else { Err(run.to_string()) }
    })
    .await
}

fn print_times(label: &str, times: &Latencies) {
    let (median, longest) = (ms(times.percentile(50)), ms(times.percentile(100)));
    println!("  {label:<45} median {median}, longest {longest} (of {ROUNDS})");
}
