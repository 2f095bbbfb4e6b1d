//! Tests `icp create`, `icp register` and JAR uploads when their coordinator is killed, and `icp create` when it is
//! interrupted. The coordinator is the node that distributes a package to the other nodes.
//!
//! `icp.grace` and the leases are ten minutes long, so no test can pass by waiting for them to expire.

mod fixtures;

use std::{
    collections::BTreeMap,
    fs,
    process::{Child, Command, Stdio},
    sync::atomic::Ordering,
    time::Duration,
};

use records::{
    Scope, View,
    keys::{CopyKey, PackageKey},
    record::{Package, PackageState},
};
use rustix::process::{Pid, Signal, kill_process};
use testkit::eventually_async;

use self::fixtures::{KillableNode, StallingProxy};
use crate::{
    exit,
    test_cluster::{CommandResult, TIMEOUT, TestCluster},
};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");
const MIB: u64 = 1 << 20;
/// The size of the uploaded file.
const FILE_BYTES: u64 = 3 * MIB;
/// How much of it the coordinator receives before the upload stalls, give or take the HTTP framing.
const STALLS_AT: u64 = 2 * MIB;

/// A cluster whose nodes can be killed.
struct KillableCluster {
    cluster: TestCluster,
    nodes: BTreeMap<String, KillableNode>,
}

impl KillableCluster {
    async fn start(names: &[&str]) -> Self {
        let mut killable = Self { cluster: TestCluster::start().await, nodes: BTreeMap::new() };
        for name in names {
            killable.add_node(name).await;
        }
        killable
    }

    async fn add_node(&mut self, name: &str) {
        self.nodes.insert(name.to_owned(), KillableNode::start(&self.cluster, name).await);
    }

    async fn kill(&mut self, name: &str) {
        self.nodes.remove(name).unwrap().kill(&self.cluster).await;
    }

    /// Starts `metactl` in the cluster's directory.
    fn spawn(&self, line: &str) -> Child {
        let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
        command.current_dir(self.cluster.dir.path());
        command.args(self.cluster.credential().split(' ')).args(line.split(' '));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    /// Waits until the only package is CREATING and this many nodes have recorded their copy.
    async fn wait_until_creating_with_copies(&self, copies: usize) -> Package {
        eventually_async(TIMEOUT, "the operation is in progress", || async {
            let view = View::load(&*self.cluster.kv, Scope::packages()).await.unwrap();
            let package = view.all::<PackageKey>().unwrap().pop().map(|(_, package)| package.value);
            let has_copies = view.all::<CopyKey>().unwrap().len() == copies;
            match package {
                Some(package) if package.state == PackageState::Creating && has_copies => Ok(package),
                _ => Err("not yet".to_owned()),
            }
        })
        .await
    }

    /// Starts `icp create` through a proxy that stalls the upload, and waits until both nodes have the bytes that were
    /// sent. Returns the command, the proxy and the package's record.
    async fn stalled_create(&self) -> (Child, StallingProxy, Package) {
        fs::write(self.cluster.dir.path().join("big.jar"), content()).unwrap();
        let proxy = StallingProxy::start(self.cluster.dispatcher.rest_address, STALLS_AT).await;
        let child =
            self.spawn(&format!("--dispatcher {} icp create lib:1.0 big.jar --timeout 1m", proxy.url));
        let package = self.wait_until_creating_with_copies(0).await;
        let part = format!("icp-store/staging/{}/parts/{}", package.op, blake3::hash(&content()));
        for node in self.nodes.keys() {
            eventually_async(TIMEOUT, "the node has the first bytes", || async {
                let bytes = fs::metadata(self.cluster.dir.path().join(node).join(&part))
                    .map_or(0, |metadata| metadata.len());
                // Allow for the bytes of the TLS and HTTP framing.
                if bytes > STALLS_AT - MIB / 8 { Ok(()) } else { Err(format!("{node}: {bytes}")) }
            })
            .await;
        }
        (child, proxy, package)
    }

    /// Starts `icp register` for files that are already on n1 and n2. It waits for n3, which has crashed but is still
    /// registered. Returns the command and the package's record.
    async fn stalled_register(&mut self) -> (Child, Package) {
        for node in ["n1", "n2"] {
            let file = self.cluster.package_file(node, "a.jar");
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "one").unwrap();
        }
        self.nodes.get_mut("n3").unwrap().crash().await;
        let store = self.cluster.replica.client_addr();
        let child = self.spawn(&format!("--endpoints {store} icp register lib:1.0 --timeout 1m"));
        (child, self.wait_until_creating_with_copies(2).await)
    }

    async fn stop(mut self) {
        for node in self.nodes.values_mut() {
            node.crash().await;
        }
        self.cluster.stop().await;
    }
}

/// Returns the content of the uploaded file.
fn content() -> Vec<u8> {
    (0..FILE_BYTES).map(|offset| (offset % 251) as u8).collect()
}

/// Waits for a command to exit, and returns its result.
async fn wait_for_exit(child: Child) -> CommandResult {
    let output = tokio::task::spawn_blocking(|| child.wait_with_output().unwrap()).await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    CommandResult {
        code: output.status.code().unwrap_or(-1),
        stdout: text(output.stdout),
        stderr: text(output.stderr),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_create_resumes_on_another_node_without_uploading_everything_again() {
    // The client's stalled connection is either closed, or stays open but silent. The second case stands for a dispatcher
    // that ran on the lost host.
    for is_silent in [false, true] {
        let mut killable = KillableCluster::start(&["n1", "n2"]).await;
        let (child, proxy, original) = killable.stalled_create().await;
        let lost = &original.coordinator.node;
        killable.kill(lost).await;
        if !is_silent {
            proxy.close.cancel();
        }
        let result = wait_for_exit(child).await;
        assert_eq!((result.code, result.stdout.as_str()), (0, "lib:1.0 READY\n"), "{result:?}");
        let survivor = killable.nodes.keys().next().unwrap();
        for text in [format!("coordinator {lost} was lost"), format!("node {survivor} took over")] {
            assert!(result.stderr.contains(&text), "{result:?}");
        }
        let forwarded = proxy.forwarded.load(Ordering::SeqCst);
        // Sending the whole file again would add `STALLS_AT` bytes.
        assert!(forwarded < FILE_BYTES + MIB / 2, "{forwarded} bytes were sent");
        assert_eq!(fs::read(killable.cluster.package_file(survivor, "big.jar")).unwrap(), content());
        assert_eq!(killable.cluster.json("icp status lib:1.0").await["op"], original.op);
        killable.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_create_frees_its_name() {
    let killable = KillableCluster::start(&["n1", "n2"]).await;
    for (signal, code) in [(Signal::INT, exit::INTERRUPTED), (Signal::TERM, exit::TERMINATED)] {
        let (child, _proxy, _) = killable.stalled_create().await;
        kill_process(Pid::from_child(&child), signal).unwrap();
        let result = wait_for_exit(child).await;
        assert!(result.code == code && result.stderr.contains("lib:1.0 was not created"), "{result:?}");
        killable.cluster.exits("icp status lib:1.0", exit::NOT_FOUND, "there is no package").await;
    }
    killable.cluster.exits_with(&format!("icp create lib:1.0 {JAR}"), exit::OK).await;

    // Aborting a create that has already finished is rejected, and removes nothing.
    let (status, _) = killable.cluster.rest().delete("/icp/lib/1.0?mode=abort").await.unwrap();
    assert_eq!(status, 409);
    assert_eq!(killable.cluster.json("icp status lib:1.0").await["status"], "READY");
    killable.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_create_without_waiting_fails_if_the_coordinator_does_not_keep_the_upload() {
    let killable = KillableCluster::start(&["n1"]).await;
    // A file takes the place of `lib`'s directory, so the node accepts the upload but cannot move it there.
    let jar = killable.cluster.package_file("n1", "hello.jar");
    fs::write(jar.ancestors().nth(2).unwrap(), "").unwrap();
    let result = wait_for_exit(killable.spawn(&format!(
        "--endpoints {} icp create lib:1.0 {JAR} --no-wait",
        killable.cluster.replica.client_addr()
    )))
    .await;
    assert!(result.code != exit::OK && result.stderr.contains("lib:1.0 was not created"), "{result:?}");
    killable.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_create_replaces_one_whose_client_and_coordinator_are_dead() {
    let mut killable = KillableCluster::start(&["n1", "n2"]).await;
    // The coordinator has recorded its copy, and waits for n2.
    killable.nodes.get_mut("n2").unwrap().crash().await;
    killable.cluster.exits_with(&format!("icp create lib:1.0 {JAR} --no-wait"), exit::OK).await;
    killable.wait_until_creating_with_copies(1).await;
    killable.kill("n1").await;
    killable.kill("n2").await;
    killable.add_node("n3").await;
    killable.cluster.exits_with(&format!("icp create lib:1.0 {JAR} --timeout 30s"), exit::OK).await;
    killable.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_register_continues_on_another_node() {
    let mut killable = KillableCluster::start(&["n1", "n2", "n3"]).await;
    let (child, original) = killable.stalled_register().await;
    let lost = &original.coordinator.node;
    // Kill the coordinator. Then revoke the lease of n3, so that the new coordinator does not wait for it.
    killable.kill(lost).await;
    killable.kill("n3").await;
    let result = wait_for_exit(child).await;
    assert!(
        result.code == 0 && result.stderr.contains(&format!("coordinator {lost} was lost")),
        "{result:?}"
    );
    let status = killable.cluster.json("icp status lib:1.0").await;
    assert_eq!(status["op"], original.op, "the operation id is kept, so the nodes can reuse their hashes");
    assert_ne!(status["coordinator"], *lost);
    assert_eq!(fs::read(killable.cluster.package_file(lost, "a.jar")).unwrap(), b"one");
    killable.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jar_upload_continues_on_another_node() {
    let mut killable = KillableCluster::start(&["n1", "n2", "n3"]).await;
    // An upload needs two copies. n2 and n3 crash but stay registered, so n1 coordinates and waits for the second copy.
    for node in ["n2", "n3"] {
        killable.nodes.get_mut(node).unwrap().crash().await;
    }
    let child =
        killable.spawn(&format!("--endpoints {} jar upload {JAR}", killable.cluster.replica.client_addr()));
    killable.wait_until_creating_with_copies(1).await;
    killable.add_node("n4").await;
    for node in ["n1", "n2", "n3"] {
        killable.kill(node).await;
    }
    let result = wait_for_exit(child).await;
    assert!(result.code == 0 && result.stdout.contains("hello.jar"), "{result:?}");
    killable.stop().await;
}

/// A keep-alive thread that outlived its node would keep the node registered. It would also keep connecting to this
/// replica's port while the other tests run.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_tasks_have_ended_stops_renewing_its_lease() {
    let cluster = TestCluster::start().await;
    KillableNode::with_lease(&cluster, "n1", Duration::from_secs(2)).await.crash().await;
    eventually_async(TIMEOUT, "the registration expires", || async {
        let record = cluster.ok("get /node/n1").await;
        if record.is_empty() { Ok(()) } else { Err(record) }
    })
    .await;
    cluster.stop().await;
}
