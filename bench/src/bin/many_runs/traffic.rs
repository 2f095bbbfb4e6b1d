//! Compares the bytes that the store sends to one node in clusters of 10 and 200 nodes, at the same load per node.
//!
//! The nodes are real processes. Eight of them reach the store through a proxy that counts bytes.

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

use crate::load::{NO_OP, Target};
use crate::report;

/// The nodes that [`Target::start`] starts itself.
const OWN_NODES: usize = 2;
const OBSERVED: usize = 8;
const WINDOW: Duration = Duration::from_secs(30);
/// The runs per node within [`WINDOW`].
const RUNS_PER_NODE: usize = 6;

/// Reports the traffic with 200 nodes, with that of 10 as the baseline.
pub async fn measure(bin: &Path) -> Result<()> {
    let (few, many) = (bytes_per_job(bin, 10).await?, bytes_per_job(bin, 200).await?);
    report("store traffic to one node, bytes per job that it ran: 10 and 200 nodes", few, many, "at most 2");
    Ok(())
}

async fn bytes_per_job(bin: &Path, nodes: usize) -> Result<f64> {
    let target = Target::start(bin).await?;
    let store = target.cluster.endpoints[0].clone();
    let received = Arc::new(AtomicU64::new(0));
    let proxy = start_proxy(store.parse()?, received.clone()).await?.to_string();
    let mut children = Vec::new();
    for number in 0..nodes - OWN_NODES {
        let endpoint = if number < OBSERVED { &proxy } else { &store };
        children.push(start_node(bin, target.cluster.path(), number, endpoint)?);
        sleep(Duration::from_millis(50)).await;
    }
    wait_for_nodes(&target, nodes).await?;
    let copying = tokio::time::Instant::now();
    distribute_jar(&target).await?;
    eprintln!("{nodes} nodes: copying the JAR to each took {:.0?}", copying.elapsed());
    sleep(Duration::from_secs(3)).await;

    let before = received.load(Ordering::Relaxed);
    let (runs, started) = (RUNS_PER_NODE * nodes, tokio::time::Instant::now());
    let paced = async |number: usize| {
        tokio::time::sleep_until(started + WINDOW.mul_f64((number + 1) as f64 / runs as f64)).await;
        target.run(number).await
    };
    futures_util::future::try_join_all((0..runs).map(paced)).await?;
    let bytes = received.load(Ordering::Relaxed) - before;
    let mut observed_runs = 0;
    for number in 0..OBSERVED {
        observed_runs += target.rest.page(&format!("/run-async?order=newest&node=extra-{number}")).await?.0;
    }
    eprintln!("{nodes} nodes: the observed ones ran {observed_runs} jobs and received {bytes} bytes");
    for child in &mut children {
        child.kill().await?;
    }
    Ok(bytes as f64 / observed_runs as f64)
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

/// Copies the JAR to every node. All nodes see each new copy, which is a cost of the package and not of a run.
async fn distribute_jar(target: &Target) -> Result<()> {
    let id = target.jar.split('_').next().unwrap_or_default();
    let nodes = target.rest.get_ok("/nodes").await;
    let servers = nodes["nodes"].as_array().into_iter().flatten().filter_map(|node| node["node"].as_str());
    for node in servers.filter(|name| !name.starts_with("dispatcher")) {
        let (status, body) =
            target.rest.post(&format!("/icp/jar-{id}/1/pull?node={node}"), &json!({})).await?;
        ensure!(status == 200, "failed to copy the JAR to {node}: {body}");
    }
    Ok(())
}

async fn wait_for_nodes(target: &Target, nodes: usize) -> Result<()> {
    for _ in 0..120 {
        if target.rest.get_ok("/overview").await["taskmanagers"] == nodes {
            return Ok(());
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
        ended = downstream => ended,
        ended = tokio::io::copy(&mut from_node, &mut to_store) => ended.map(drop),
    }
}
