//! Tests where the local files of a submission are stored, and how often its JAR is sent.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use jobmaster::Node;
use process_kit::{ByteSize, Shutdown};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::site::{PATIENCE, Site, end, with_lib};

const HELLO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello.jar");
const JAR_BYTES: usize = 4 << 20;

/// A link to the dispatcher that counts the bytes to it. It holds a connection that has carried half a JAR until `open`.
struct Link {
    url: String,
    sent: Arc<AtomicUsize>,
    open: watch::Sender<bool>,
}

impl Link {
    async fn to(site: &Site) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (url, target) = (format!("https://{}", listener.local_addr().unwrap()), site.url());
        let (sent, (open, opened)) = (Arc::new(AtomicUsize::new(0)), watch::channel(true));
        let counter = sent.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect(target.trim_start_matches("https://")).await.unwrap();
                let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
                    (client.into_split(), server.into_split());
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
        Self { url, sent, open }
    }

    fn jars_sent(&self) -> usize {
        self.sent.swap(0, Ordering::SeqCst) / JAR_BYTES
    }
}

/// Writes `job.jar` and `app.conf`, and returns their directory.
fn write_job(site: &Site) -> String {
    let dir = site.dir.path();
    fs::write(dir.join("padding"), vec![7; JAR_BYTES]).unwrap();
    flink_rest::jar::with_libraries(HELLO.as_ref(), &[dir.join("padding")], &dir.join("job.jar")).unwrap();
    fs::write(dir.join("app.conf"), "a=1").unwrap();
    dir.display().to_string()
}

async fn local_file(site: &Site) -> Value {
    let listed = site.json("icp list cp-").await;
    site.json(&format!("icp status {}", id_of(&listed[0]))).await
}

fn id_of(package: &Value) -> String {
    format!("{}:{}", package["name"].as_str().unwrap(), package["version"].as_str().unwrap())
}

fn holders(package: &Value) -> Vec<String> {
    let copies = package["nodes"].as_array().unwrap().iter();
    let intact = copies.filter(|copy| copy["alive"] == true && copy["status"] == "PRESENT");
    intact.map(|copy| copy["node"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jar_is_sent_once_although_its_request_is_checked_first() {
    let (site, nodes) = with_lib().await;
    let (link, dir) = (Link::to(&site).await, write_job(&site));
    let file = "name: nightly\ncron: '@yearly'\nrun: {jar: job.jar, files: [other.conf]}\n";
    fs::write(format!("{dir}/other.conf"), "b=2").unwrap();
    fs::write(format!("{dir}/job.yaml"), file).unwrap();
    for command in
        [format!("run submit --file {dir}/app.conf {dir}/job.jar"), format!("apply -f {dir}/job.yaml")]
    {
        let did = site.ctl(&format!("--dispatcher {} {command}", link.url)).await;
        assert_eq!((did.code, link.jars_sent()), (0, 1), "{command}: {did:?}");
    }
    end(site, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_is_removed_during_the_upload_of_the_jar_is_deployed_again() {
    let (site, nodes) = with_lib().await;
    let (link, dir) = (Link::to(&site).await, write_job(&site));
    link.open.send_replace(false);
    let command = format!("--dispatcher {} run submit --file {dir}/app.conf {dir}/job.jar", link.url);
    let remove = async {
        let is_held = || async {
            (link.sent.load(Ordering::SeqCst) > JAR_BYTES / 2).then_some(()).ok_or(String::new())
        };
        testkit::eventually_async(PATIENCE, "the JAR is being sent", is_held).await;
        let id = id_of(&local_file(&site).await);
        assert_eq!(site.ctl(&format!("icp remove {id}")).await.code, 0);
        link.open.send_replace(true);
    };
    let (did, ()) = tokio::join!(site.ctl(&command), remove);
    assert_eq!((did.code, did.err.contains("deploying the local files again")), (0, true), "{did:?}");
    end(site, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_is_on_four_nodes_and_regains_its_copies_before_a_further_run_is_accepted() {
    let site = Site::start().await;
    let (dir, mut nodes) = (write_job(&site), Vec::new());
    for number in 0..6 {
        nodes.push((format!("n{number}"), site.node(&format!("n{number}")).await));
    }
    let ((mut options, connect), shutdown) = (site.node_setup("full"), Shutdown::new());
    options.host.min_free = ByteSize(1 << 60);
    nodes.push(("full".into(), (Node::start(connect(), options, shutdown.clone()).await.unwrap(), shutdown)));
    let submit = format!("run submit --require zone=none --file {dir}/app.conf {HELLO}");
    assert_eq!(site.ctl(&submit).await.code, 0);
    let first = testkit::eventually_async(PATIENCE, "four copies", || async {
        let package = local_file(&site).await;
        Some(holders(&package)).filter(|holders| holders.len() == 4).ok_or(package.to_string())
    })
    .await;

    for (_, (_, shutdown)) in nodes.extract_if(.., |(name, _)| first[1..].contains(name)) {
        shutdown.finish(PATIENCE).await;
    }
    assert_eq!(local_file(&site).await["status"], "DEGRADED");
    assert_eq!(site.ctl(&submit).await.code, 0);
    assert_eq!(holders(&local_file(&site).await).len(), 2);
    end(site, nodes.into_iter().map(|(_, node)| node).collect()).await;
}
