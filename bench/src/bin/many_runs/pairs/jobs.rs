//! Compares jobs in a secured cluster with the same programs when they are started directly.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use testkit::ClusterOptions;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use super::Inputs;
use super::cost::{Cost, Metric, Pairs};
use super::setup::{Setup, cost_of_program, run, shell};
use crate::load::{NO_OP, hello_jar, without_java};

const WAITED_JOBS: usize = 8;
const FOLLOWED_JOBS: u32 = 3;
/// One step of 700 ms, so that the job is still running when its first line is shown.
const FOLLOWED_ARGS: [&str; 2] = ["1", "700"];
const FIRST_LINE: &str = "Hello from job";
const NO_OP_RUNS: usize = 100;

/// Two nodes, which together run four jobs at a time.
fn options() -> ClusterOptions {
    ClusterOptions::new(3, 1, 2).set("node.slots", "2")
}

pub(super) async fn measure_jvm(inputs: &Inputs<'_>) -> Result<()> {
    let setup = Setup::start(inputs.bin, &options()).await?;
    let submit = |flag, args: &[&str]| {
        let mut metactl = setup.as_user(&["run", "submit", flag, &setup.target.jar]);
        metactl.args(args);
        metactl
    };
    let until_end = async || {
        let ours = cost_of_program(&setup.pids, WAITED_JOBS, &mut submit("--wait", &["0"])).await?;
        anyhow::Ok((ours, cost_of_program(&[], WAITED_JOBS, &mut java(&["0"])).await?))
    };
    until_end().await?; // Warms up the page cache and the nodes.
    let (mut ends, mut first_lines) = (Pairs::default(), Pairs::default());
    for _ in 0..inputs.rounds {
        let (ours, peer) = until_end().await?;
        ends.push(ours, peer);
        let ours = time_first_line(&mut submit("--follow", &FOLLOWED_ARGS)).await?;
        first_lines.push(ours, time_first_line(&mut java(&FOLLOWED_ARGS)).await?);
    }
    ends.report("`run submit --wait` of a JVM job, beside `java -jar`", Metric::WallMillis, Some(1.3));
    first_lines.report("its first line under `--follow`, beside `java -jar`", Metric::WallMillis, Some(1.5));
    Ok(())
}

fn java(args: &[&str]) -> Command {
    let mut java = Command::new("java");
    java.arg("-jar").arg(hello_jar()).args(args);
    java
}

/// Returns the mean time from the start of a command until it prints the job's first line.
async fn time_first_line(command: &mut Command) -> Result<Cost> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut total = Duration::ZERO;
    for _ in 0..FOLLOWED_JOBS {
        let started = Instant::now();
        let mut process = command.spawn()?;
        let mut lines = BufReader::new(process.stdout.take().context("the output is not piped")?).lines();
        while !lines.next_line().await?.context("the job's first line is missing")?.starts_with(FIRST_LINE) {}
        total += started.elapsed();
        ensure!(process.wait().await?.success(), "the followed job failed");
    }
    Ok(Cost::of_wall_time(total / FOLLOWED_JOBS))
}

pub(super) async fn measure_no_op(inputs: &Inputs<'_>) -> Result<()> {
    let setup = Setup::start(inputs.bin, &without_java(options())).await?;
    let mut xargs = shell(&format!("seq {NO_OP_RUNS} | xargs -P4 -n1 {NO_OP}"));
    let mut pairs = Pairs::default();
    // Round 0 is the warm-up.
    for round in 0..=inputs.rounds {
        let runs = async {
            let request = |number| json!({ "triggerId": format!("run-{round}-{number}") });
            setup.target.submit_all((0..NO_OP_RUNS).map(request)).await?;
            setup.wait_for_finished((round + 1) * NO_OP_RUNS).await
        };
        let ours = Cost::of(&setup.pids, NO_OP_RUNS, runs).await?;
        let peer = Cost::of(&[], NO_OP_RUNS, run(&mut xargs)).await?;
        if round > 0 {
            pairs.push(ours, peer);
        }
    }
    let figure = "a run of `/bin/true`, beside `xargs`";
    pairs.report(figure, Metric::CpuMillis, Some(13.0));
    pairs.report(figure, Metric::PerSecond, None);
    Ok(())
}
