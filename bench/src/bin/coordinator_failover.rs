//! Measures how much longer it takes to add a package (ICP, a job's files) to all nodes if the *coordinator*, the node that
//! drives the operation, is killed. `metactl icp create` uploads the files, and `icp register` finds them on the nodes.
//! Both first *reserve* the package's name. This benchmark also measures how soon Ctrl-C frees that name.
//! Run with `cargo run --release -p bench --bin coordinator_failover` on an idle machine. It uses default settings.

use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use raft_tests::measurements::{Latencies, ms};
use rand::Rng as _;
use testkit::{Cluster, ClusterOptions, binaries};

const NODES: usize = 3;
const EXIT_SIGINT: i32 = 130;
const PACKAGE: &str = "big:1"; // NAME:VERSION
const STATUS_PATH: &str = "/icp/big/1";
const PACKAGE_RESERVATION_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Parser)]
struct Args {
    /// Size of the package in MiB. Each node and the client store one copy.
    #[arg(long, default_value_t = 300)]
    mib: usize,
    /// Number of repetitions of each measurement.
    #[arg(long, default_value_t = 5)]
    rounds: u32,
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    let mut cluster = Cluster::start(
        &ClusterOptions::new(3, 1, NODES).unsecured("the figures are of the loopback default"),
    );
    let file = cluster.path().join("big.bin");
    write_random(&file, args.mib)?;
    for verb in ["create", "register"] {
        let (mut undisturbed, mut failovers, mut with_kill) =
            (Latencies::default(), Latencies::default(), Latencies::default());
        for round in 0..args.rounds {
            let (child, _) = start_command(&cluster, verb, &file).await?;
            let duration = wait_for_exit(child, Instant::now())?;
            undisturbed.push(duration);
            remove_package(&mut cluster, None);

            let (child, coordinator) = start_command(&cluster, verb, &file).await?;
            let reserved_at = Instant::now();
            // Each round kills later than the last, so the kills cover the first half of the operation.
            tokio::time::sleep(duration * round / (2 * args.rounds)).await;
            let killed_at = Instant::now();
            cluster.kill(&coordinator);
            failovers.push(until_replaced(&cluster, &coordinator, killed_at).await?);
            with_kill.push(wait_for_exit(child, reserved_at)?);
            remove_package(&mut cluster, Some(&coordinator));
        }
        println!("icp {verb} of {} MiB on {NODES} nodes", args.mib);
        print_times("from the reservation to the exit", &undisturbed);
        print_times("the same with the coordinator killed", &with_kill);
        print_times("from the kill to the next coordinator", &failovers);
        let time_lost = with_kill.percentile(100).saturating_sub(undisturbed.percentile(50));
        println!("  time lost, at most: {}", ms(time_lost));
    }
    let mut cancellations = Latencies::default();
    for _ in 0..args.rounds {
        let (mut child, _) = start_command(&cluster, "create", &file).await?;
        let interrupted_at = Instant::now();
        Command::new("sh").args(["-c", "kill -INT $0", &child.id().to_string()]).status()?;
        ensure!(child.wait()?.code() == Some(EXIT_SIGINT), "the create was not interrupted: raise --mib");
        cancellations.push(interrupted_at.elapsed());
        ensure!(cluster.rest(0).get(STATUS_PATH).await?.0 == 404, "the name is still reserved");
    }
    println!("icp create");
    print_times("from SIGINT to the exit, with the name free", &cancellations);
    Ok(())
}

fn write_random(path: &Path, mib: usize) -> Result<()> {
    let (mut file, mut block) = (std::fs::File::create(path)?, vec![0; 1 << 20]);
    for _ in 0..mib {
        rand::rng().fill_bytes(&mut block);
        file.write_all(&block)?;
    }
    Ok(())
}

/// Starts `metactl icp VERB`. Returns the process and the coordinator's name once the package's name is reserved.
async fn start_command(cluster: &Cluster, verb: &str, file: &Path) -> Result<(Child, String)> {
    let mut command = Command::new(binaries::path("metactl"));
    command.args(["--endpoints", &cluster.endpoints.join(","), "icp", verb, PACKAGE]);
    if verb == "create" {
        command.arg(file);
    } else {
        for node in 1..=NODES {
            let directory = cluster.path().join(format!("jobmaster-{node}/work/icp/big/1"));
            std::fs::create_dir_all(&directory)?;
            std::fs::copy(file, directory.join("big.bin"))?;
        }
    }
    let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let (rest, start) = (cluster.rest(0), Instant::now());
    loop {
        if let Some(coordinator) = rest.get(STATUS_PATH).await?.1["coordinator"].as_str() {
            return Ok((child, coordinator.to_owned()));
        }
        ensure!(start.elapsed() < PACKAGE_RESERVATION_TIMEOUT, "icp {verb} did not reserve {PACKAGE}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn until_replaced(cluster: &Cluster, old_coordinator: &str, since: Instant) -> Result<Duration> {
    let rest = cluster.rest(0);
    loop {
        let (_, status) = rest.get(STATUS_PATH).await?;
        if status["coordinator"].as_str().context("the operation was rolled back")? != old_coordinator {
            return Ok(since.elapsed());
        }
        ensure!(status["status"] == "CREATING", "the operation ended before the kill: raise --mib");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn wait_for_exit(child: Child, since: Instant) -> Result<Duration> {
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(since.elapsed())
}

/// If a node was killed, first restarts that node and waits until every node has the package.
fn remove_package(cluster: &mut Cluster, killed: Option<&str>) {
    if let Some(node) = killed {
        cluster.restart(node);
        cluster.ctl().ok(&["icp", "wait", PACKAGE]);
    }
    cluster.ctl().ok(&["icp", "remove", PACKAGE, "--wait"]);
}

fn print_times(label: &str, times: &Latencies) {
    println!("  {label:<45} median {}, longest {}", ms(times.percentile(50)), ms(times.percentile(100)));
}
