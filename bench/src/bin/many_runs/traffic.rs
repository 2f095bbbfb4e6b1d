//! Compares the bytes that the store sends to one node in clusters of 10 and 200 nodes, at the same load per node.
//!
//! The nodes are real processes. Eight of them reach the store through a proxy that counts bytes. The runs are of three equally
//! frequent kinds: with a JAR that was uploaded before, with a JAR attached to the request, and with an extra file. After
//! the runs, the benchmark creates packages (`metactl icp`) on all nodes, restarts a node that is not proxied, and removes the packages.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use crate::load::{NO_OP, TRIGGER, Target};
use crate::report;

const INITIAL_NODES: usize = 2; // `Target::start` starts these itself.
const PROXIED_NODES: usize = 8;
/// With 200 nodes, this gives 10 runs per second, which two cores can carry.
const LOAD_DURATION: Duration = Duration::from_secs(60);
const RUNS_PER_NODE: usize = 3;
const PACKAGES: usize = 5;
/// The time after which the nodes have reacted to a change.
const SETTLE: Duration = Duration::from_secs(10);

/// The bytes that the store sends to one proxied node: per job that it runs, per package, and per restart of another node.
struct Traffic {
    per_job: f64,
    per_create: f64,
    per_restart: f64,
    per_removal: f64,
}

pub(crate) async fn measure(bin: &Path) -> Result<()> {
    let (few, many) = (measure_cluster(bin, 10).await?, measure_cluster(bin, 200).await?);
    let report_row = |cause: &str, metric: fn(&Traffic) -> f64, allowed_ratio| {
        let name = format!("store traffic to one node, bytes per {cause}: 10 and 200 nodes");
        report(&name, metric(&few), metric(&many), allowed_ratio);
    };
    report_row("job that it ran", |traffic| traffic.per_job, "at most 2");
    // This grows with the cluster: the package's record lists all nodes, and a node lists them to find a copy to fetch.
    report_row("create on all nodes", |traffic| traffic.per_create, "at most 20");
    report_row("restart of another node", |traffic| traffic.per_restart, "at most 2");
    report_row("removal from all nodes", |traffic| traffic.per_removal, "at most 20");
    Ok(())
}

async fn measure_cluster(bin: &Path, nodes: usize) -> Result<Traffic> {
    let mut target = Target::start(bin).await?;
    let store = target.cluster.endpoints[0].clone();
    let received = Arc::new(AtomicU64::new(0));
    let proxy = start_proxy(store.parse()?, received.clone()).await?.to_string();
    let mut children = Vec::new();
    for number in 0..nodes - INITIAL_NODES {
        let endpoint = if number < PROXIED_NODES { &proxy } else { &store };
        children.push(start_node(bin, target.cluster.path(), number, endpoint)?);
        sleep(Duration::from_millis(50)).await;
    }
    wait_for_nodes(&target, nodes).await?;
    let bytes_since_last = async || {
        sleep(SETTLE).await;
        received.swap(0, Ordering::Relaxed) as f64
    };
    bytes_since_last().await; // Discards the traffic of the startup.

    let (runs, started) = (RUNS_PER_NODE * nodes, tokio::time::Instant::now());
    let run_on_schedule = async |number: usize| {
        tokio::time::sleep_until(started + LOAD_DURATION.mul_f64((number + 1) as f64 / runs as f64)).await;
        match number % 3 {
            0 => target.run(number).await,
            1 => run_with_attached_jar(&target, number).await,
            _ => run_with_file(&target, bin, number).await,
        }
    };
    futures_util::future::try_join_all((0..runs).map(run_on_schedule)).await?;
    let bytes = bytes_since_last().await;
    let mut proxied_runs = 0;
    for number in 0..PROXIED_NODES {
        proxied_runs += target.rest.page(&format!("/run-async?order=newest&node=extra-{number}")).await?.0;
    }
    eprintln!("{nodes} nodes: the proxied ones ran {proxied_runs} jobs and received {bytes} bytes");

    let file = target.cluster.path().join("package.txt");
    std::fs::write(&file, "content")?;
    for number in 0..PACKAGES {
        metactl(&target, bin, &format!("icp create lib{number}:1 {}", file.display())).await?;
    }
    let per_create = bytes_since_last().await / (PACKAGES * PROXIED_NODES) as f64;
    target.cluster.kill("jobmaster-1");
    target.cluster.restart("jobmaster-1");
    let per_restart = bytes_since_last().await / PROXIED_NODES as f64;
    for number in 0..PACKAGES {
        metactl(&target, bin, &format!("icp remove lib{number}:1")).await?;
    }
    let per_removal = bytes_since_last().await / (PACKAGES * PROXIED_NODES) as f64;
    for child in &mut children {
        child.kill().await?;
    }
    Ok(Traffic { per_job: bytes / proxied_runs as f64, per_create, per_restart, per_removal })
}

async fn run_with_attached_jar(target: &Target, number: usize) -> Result<()> {
    let jar = std::fs::read(testkit::binaries::root().join("examples/hello.jar"))?;
    let trigger = format!("{TRIGGER}{number}");
    let response = target.rest.submit_jar(&json!({ "triggerId": trigger }), &jar).await?;
    target.until_completed(&trigger, response).await
}

async fn run_with_file(target: &Target, bin: &Path, number: usize) -> Result<()> {
    let file = target.cluster.path().join(format!("{number}.conf"));
    std::fs::write(&file, number.to_string())?;
    metactl(target, bin, &format!("run submit --wait --file {} {}", file.display(), target.jar)).await
}

async fn metactl(target: &Target, bin: &Path, command: &str) -> Result<()> {
    let mut metactl = Command::new(bin.join("metactl"));
    metactl.args(["--endpoints", &target.cluster.endpoints.join(",")]).args(command.split(' '));
    let output = metactl.output().await?;
    ensure!(output.status.success(), "metactl {command} failed: {output:?}");
    Ok(())
}

fn start_node(bin: &Path, dir: &Path, number: usize, endpoint: &str) -> Result<Child> {
    let settings = [
        format!("node.name=extra-{number}"),
        format!("work-dir={}/extra-{number}", dir.display()),
        format!("store.endpoints={endpoint}"),
        format!("engine.process.java={NO_OP}"),
        "listen.node=127.0.0.1:0".to_owned(),
        "node.slots=2".to_owned(),
    ];
    let mut node = Command::new(bin.join("metastored"));
    node.arg("jobmaster").args(settings.iter().flat_map(|setting| ["--set", setting]));
    Ok(node.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn()?)
}

async fn wait_for_nodes(target: &Target, nodes: usize) -> Result<()> {
    for _ in 0..120 {
        if target.rest.get_ok("/overview").await["taskmanagers"] == nodes {
            return Ok(()); // The REST API is Flink's, which calls a node a task manager.
        }
        sleep(Duration::from_millis(500)).await;
    }
    bail!("fewer than {nodes} nodes registered within a minute")
}

/// Forwards connections to `store`, and adds the bytes that it sends to `received`.
async fn start_proxy(store: SocketAddr, received: Arc<AtomicU64>) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((node, _)) = listener.accept().await {
            tokio::spawn(forward(node, store, received.clone()));
        }
    });
    Ok(address)
}

async fn forward(mut node: TcpStream, store: SocketAddr, received: Arc<AtomicU64>) -> std::io::Result<()> {
    let mut store = TcpStream::connect(store).await?;
    node.set_nodelay(true)?;
    store.set_nodelay(true)?;
    let ((mut from_node, mut to_node), (mut from_store, mut to_store)) = (node.split(), store.split());
    let downstream = async {
        let mut buffer = vec![0; 16 << 10];
        while let length @ 1.. = from_store.read(&mut buffer).await? {
            received.fetch_add(length as u64, Ordering::Relaxed);
            to_node.write_all(&buffer[..length]).await?;
        }
        Ok(())
    };
    tokio::select! {
        result = downstream => result,
        result = tokio::io::copy(&mut from_node, &mut to_store) => result.map(drop),
    }
}
