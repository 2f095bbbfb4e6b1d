//! Tests where the local files of a submission are stored, and how often its JAR is sent. A local file is a file on the
//! user's machine, such as that of `--file`. `metactl` deploys it as a package before it sends the request.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use jobmaster::Node;
use serde_json::Value;
use server_runtime::{ByteSize, Shutdown};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::test_cluster::{TIMEOUT, TestCluster, start_with_package, stop_all};

const HELLO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");
const JAR_BYTES: usize = 4 << 20;

/// A TCP proxy to the dispatcher that counts the bytes from clients. While `is_open` is false, it stops forwarding after
/// half a JAR.
struct Proxy {
    url: String,
    sent: Arc<AtomicUsize>,
    is_open: watch::Sender<bool>,
}

impl Proxy {
    async fn start(cluster: &TestCluster) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (url, target) = (format!("https://{}", listener.local_addr().unwrap()), cluster.url());
        let sent = Arc::new(AtomicUsize::new(0));
        let (is_open, opened) = watch::channel(true);
        let counter = sent.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect(target.trim_start_matches("https://")).await.unwrap();
                let (mut from_client, mut to_client) = client.into_split();
                let (mut from_server, mut to_server) = server.into_split();
                tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
                let (counter, mut opened) = (counter.clone(), opened.clone());
                tokio::spawn(async move {
                    let mut buffer = vec![0; 1 << 16];
                    while let Ok(read @ 1..) = from_client.read(&mut buffer).await {
                        if counter.fetch_add(read, Ordering::SeqCst) > JAR_BYTES / 2 {
                            opened.wait_for(|is_open| *is_open).await.map(drop).unwrap();
                        }
                        if to_server.write_all(&buffer[..read]).await.is_err() {
                            break;
                        }
                    }
                });
            }
        });
        Self { url, sent, is_open }
    }

    /// Returns how many JARs' worth of bytes were sent since the last call.
    fn jars_sent(&self) -> usize {
        self.sent.swap(0, Ordering::SeqCst) / JAR_BYTES
    }
}

/// Writes `job.jar`, which is padded to more than [`JAR_BYTES`], and `app.conf`. Returns their directory.
fn write_job(cluster: &TestCluster) -> String {
    let dir = cluster.dir.path();
    fs::write(dir.join("padding"), vec![7; JAR_BYTES]).unwrap();
    flink_api::jar::with_libraries(HELLO.as_ref(), &[dir.join("padding")], &dir.join("job.jar")).unwrap();
    fs::write(dir.join("app.conf"), "a=1").unwrap();
    dir.display().to_string()
}

/// Returns the status of the package in which the submission's local file is stored. The names of such packages start
/// with `cp-`.
async fn local_file(cluster: &TestCluster) -> Value {
    let listed = cluster.json("icp list cp-").await;
    cluster.json(&format!("icp status {}", id_of(&listed[0]))).await
}

fn id_of(package: &Value) -> String {
    format!("{}:{}", package["name"].as_str().unwrap(), package["version"].as_str().unwrap())
}

/// Returns the live nodes that have an intact copy of the package.
fn holders(package: &Value) -> Vec<String> {
    let copies = package["nodes"].as_array().unwrap().iter();
    let intact = copies.filter(|copy| copy["alive"] == true && copy["status"] == "PRESENT");
    intact.map(|copy| copy["node"].as_str().unwrap().to_owned()).collect()
}

/// Before it deploys local files, `metactl` has the dispatcher check the request. That check sends a stub of the JAR.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jar_is_sent_once_although_its_request_is_checked_first() {
    let (cluster, nodes) = start_with_package().await;
    let (proxy, dir) = (Proxy::start(&cluster).await, write_job(&cluster));
    let file = "name: nightly\ncron: '@yearly'\nrun: {jar: job.jar, files: [other.conf]}\n";
    fs::write(format!("{dir}/other.conf"), "b=2").unwrap();
    fs::write(format!("{dir}/job.yaml"), file).unwrap();
    for command in
        [format!("run submit --file {dir}/app.conf {dir}/job.jar"), format!("apply -f {dir}/job.yaml")]
    {
        let result = cluster.ctl(&format!("--dispatcher {} {command}", proxy.url)).await;
        assert_eq!(result.code, 0, "{command}: {result:?}");
        assert_eq!(proxy.jars_sent(), 1, "{command}: {result:?}");
    }
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_is_removed_during_the_upload_of_the_jar_is_deployed_again() {
    let (cluster, nodes) = start_with_package().await;
    let (proxy, dir) = (Proxy::start(&cluster).await, write_job(&cluster));
    // Stall the upload of the JAR halfway. By then `app.conf` is deployed, and the test can remove its package.
    proxy.is_open.send_replace(false);
    let command = format!("--dispatcher {} run submit --file {dir}/app.conf {dir}/job.jar", proxy.url);
    let remove = async {
        let is_held = || async {
            let sent = proxy.sent.load(Ordering::SeqCst);
            if sent > JAR_BYTES / 2 { Ok(()) } else { Err(format!("{sent} bytes were sent")) }
        };
        testkit::eventually_async(TIMEOUT, "the JAR is being sent", is_held).await;
        let id = id_of(&local_file(&cluster).await);
        assert_eq!(cluster.ctl(&format!("icp remove {id}")).await.code, 0);
        proxy.is_open.send_replace(true);
    };
    let (result, ()) = tokio::join!(cluster.ctl(&command), remove);
    assert!(result.code == 0 && result.stderr.contains("deploying the local files again"), "{result:?}");
    stop_all(cluster, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_local_file_gets_four_copies_and_is_replicated_again_when_it_is_reused() {
    let cluster = TestCluster::start().await;
    let dir = write_job(&cluster);
    let mut nodes = Vec::new();
    for number in 0..6 {
        nodes.push((format!("n{number}"), cluster.start_node(&format!("n{number}")).await));
    }
    // A seventh node has too little free space to take a copy.
    let (mut options, connect) = cluster.node_setup("full");
    let shutdown = Shutdown::new();
    options.config.min_free = ByteSize(1 << 60);
    let full_node = Node::start(connect(), options, shutdown.clone()).await.unwrap();
    nodes.push(("full".into(), (full_node, shutdown)));
    // No node has the required label, so the job keeps waiting.
    let submit = format!("run submit --require zone=none --file {dir}/app.conf {HELLO}");
    assert_eq!(cluster.ctl(&submit).await.code, 0);
    let first_holders = testkit::eventually_async(TIMEOUT, "four copies", || async {
        let package = local_file(&cluster).await;
        let holders = holders(&package);
        if holders.len() == 4 { Ok(holders) } else { Err(package.to_string()) }
    })
    .await;

    // Stop three of the four holders. A submission needs two copies before it is acknowledged, so the next one must create
    // a second copy before it returns.
    let to_stop = &first_holders[1..];
    for (_name, (_, shutdown)) in nodes.extract_if(.., |(name, _)| to_stop.contains(name)) {
        shutdown.finish(TIMEOUT).await;
    }
    assert_eq!(local_file(&cluster).await["status"], "DEGRADED");
    assert_eq!(cluster.ctl(&submit).await.code, 0);
    assert_eq!(holders(&local_file(&cluster).await).len(), 2);
    stop_all(cluster, nodes.into_iter().map(|(_, node)| node).collect()).await;
}
