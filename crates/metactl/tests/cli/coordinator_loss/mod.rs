//! Tests `icp create`, `icp register` and JAR uploads whose coordinator is killed, and creates that are interrupted.
//!
//! `icp.grace` and the leases are ten minutes long, so no test can pass by waiting for them.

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
    keys::{CopyKey, UnitKey},
    record::{Unit, UnitState},
};
use rustix::process::{Pid, Signal, kill_process};
use testkit::eventually_async;

use self::fixtures::{Stall, Victim};
use crate::site::{Did, PATIENCE, Site};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello.jar");
const MIB: u64 = 1 << 20;
/// The size of the uploaded file.
const SIZE: u64 = 3 * MIB;
/// How much of it the coordinator receives before the upload stalls, give or take the HTTP framing.
const STALLS_AT: u64 = 2 * MIB;

struct Scene {
    site: Site,
    nodes: BTreeMap<String, Victim>,
}

impl Scene {
    async fn start(names: &[&str]) -> Self {
        let mut scene = Self { site: Site::start().await, nodes: BTreeMap::new() };
        for name in names {
            scene.add(name).await;
        }
        scene
    }

    async fn add(&mut self, name: &str) {
        self.nodes.insert(name.to_owned(), Victim::start(&self.site, name).await);
    }

    async fn kill(&mut self, name: &str) {
        self.nodes.remove(name).unwrap().kill(&self.site).await;
    }

    /// Starts `metactl` in the site's directory.
    fn spawn(&self, line: &str) -> Child {
        let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
        command.current_dir(self.site.dir.path());
        command.args(self.site.credential().split(' ')).args(line.split(' '));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    /// Waits until the only package is CREATING and has this many copy records.
    async fn creating(&self, copies: usize) -> Unit {
        eventually_async(PATIENCE, "the operation is in progress", || async {
            let view = View::load(&*self.site.kv, Scope::packages()).await.unwrap();
            let found = view.all::<UnitKey>().unwrap().pop().map(|(_, found)| found.value);
            let has_copies = view.all::<CopyKey>().unwrap().len() == copies;
            found.filter(|found| found.state == UnitState::Creating && has_copies).ok_or("not yet".to_owned())
        })
        .await
    }

    /// Starts a create with only a dispatcher's URL, and waits until both nodes have what was sent before the stall.
    async fn stalled_create(&self) -> (Child, Stall, Unit) {
        fs::write(self.site.dir.path().join("big.jar"), content()).unwrap();
        let stall = Stall::start(self.site.dispatcher.rest_address, STALLS_AT).await;
        let child =
            self.spawn(&format!("--dispatcher {} icp create lib:1.0 big.jar --timeout 1m", stall.url));
        let found = self.creating(0).await;
        let part = format!("icp-store/staging/{}/parts/{}", found.op, blake3::hash(&content()));
        for node in self.nodes.keys() {
            eventually_async(PATIENCE, "the node has the first bytes", || async {
                let bytes =
                    fs::metadata(self.site.dir.path().join(node).join(&part)).map_or(0, |it| it.len());
                if bytes > STALLS_AT - MIB / 8 { Ok(()) } else { Err(format!("{node}: {bytes}")) }
            })
            .await;
        }
        (child, stall, found)
    }

    /// Starts a register in place that waits for n3, which has crashed but is still registered.
    async fn stalled_register(&mut self) -> (Child, Unit) {
        for node in ["n1", "n2"] {
            let file = self.site.file(node, "a.jar");
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "one").unwrap();
        }
        self.nodes.get_mut("n3").unwrap().crash().await;
        let store = self.site.replica.client_addr();
        let child = self.spawn(&format!("--endpoints {store} icp register lib:1.0 --timeout 1m"));
        (child, self.creating(2).await)
    }

    async fn stop(mut self) {
        for node in self.nodes.values_mut() {
            node.crash().await;
        }
        self.site.stop().await;
    }
}

fn content() -> Vec<u8> {
    (0..SIZE).map(|at| (at % 251) as u8).collect()
}

async fn ended(child: Child) -> Did {
    let output = tokio::task::spawn_blocking(|| child.wait_with_output().unwrap()).await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Did { code: output.status.code().unwrap_or(-1), out: text(output.stdout), err: text(output.stderr) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_create_continues_on_another_node_with_the_bytes_that_were_sent() {
    // A connection that stays silent is what a client sees if the dispatcher ran on the lost host.
    for is_silent in [false, true] {
        let mut scene = Scene::start(&["n1", "n2"]).await;
        let (child, stall, first) = scene.stalled_create().await;
        let lost = &first.coordinator.node;
        scene.kill(lost).await;
        if !is_silent {
            stall.close.cancel();
        }
        let did = ended(child).await;
        assert_eq!((did.code, did.out.as_str()), (0, "lib:1.0 READY\n"), "{did:?}");
        let survivor = scene.nodes.keys().next().unwrap();
        for text in [format!("coordinator {lost} was lost"), format!("node {survivor} took over")] {
            assert!(did.err.contains(&text), "{did:?}");
        }
        let forwarded = stall.forwarded.load(Ordering::SeqCst);
        assert!(forwarded < SIZE + MIB / 2, "{forwarded} bytes were sent");
        assert_eq!(fs::read(scene.site.file(survivor, "big.jar")).unwrap(), content());
        assert_eq!(scene.site.json("icp status lib:1.0").await["op"], first.op);
        scene.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_create_frees_its_name() {
    let scene = Scene::start(&["n1", "n2"]).await;
    for (signal, code) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        let (child, _stall, _) = scene.stalled_create().await;
        kill_process(Pid::from_child(&child), signal).unwrap();
        let did = ended(child).await;
        assert!(did.code == code && did.err.contains("lib:1.0 was not created"), "{did:?}");
        scene.site.fails("icp status lib:1.0", 5, "there is no package").await;
    }
    scene.site.fails(&format!("icp create lib:1.0 {JAR}"), 0, "").await;

    // An abort that comes too late removes nothing.
    assert_eq!(scene.site.rest().delete("/icp/lib/1.0?mode=abort").await.unwrap().0, 409);
    assert_eq!(scene.site.json("icp status lib:1.0").await["status"], "READY");
    scene.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_create_replaces_one_whose_client_and_coordinator_are_dead() {
    let mut scene = Scene::start(&["n1", "n2"]).await;
    // The coordinator has recorded its copy, and waits for n2.
    scene.nodes.get_mut("n2").unwrap().crash().await;
    scene.site.fails(&format!("icp create lib:1.0 {JAR} --no-wait"), 0, "").await;
    scene.creating(1).await;
    scene.kill("n1").await;
    scene.kill("n2").await;
    scene.add("n3").await;
    scene.site.fails(&format!("icp create lib:1.0 {JAR} --timeout 30s"), 0, "").await;
    scene.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_register_continues_on_another_node() {
    let mut scene = Scene::start(&["n1", "n2", "n3"]).await;
    let (child, first) = scene.stalled_register().await;
    let lost = &first.coordinator.node;
    scene.kill(lost).await;
    scene.kill("n3").await;
    let did = ended(child).await;
    assert!(did.code == 0 && did.err.contains(&format!("coordinator {lost} was lost")), "{did:?}");
    let status = scene.site.json("icp status lib:1.0").await;
    assert_eq!(status["op"], first.op, "the nodes keep their hashes");
    assert_ne!(status["coordinator"], *lost);
    assert_eq!(fs::read(scene.site.file(lost, "a.jar")).unwrap(), b"one");
    scene.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jar_is_deployed_through_another_node() {
    let mut scene = Scene::start(&["n1", "n2", "n3"]).await;
    // With two crashed nodes, n1 coordinates and waits for its second target.
    for node in ["n2", "n3"] {
        scene.nodes.get_mut(node).unwrap().crash().await;
    }
    let child = scene.spawn(&format!("--endpoints {} jar upload {JAR}", scene.site.replica.client_addr()));
    scene.creating(1).await;
    scene.add("n4").await;
    for node in ["n1", "n2", "n3"] {
        scene.kill(node).await;
    }
    let did = ended(child).await;
    assert!(did.code == 0 && did.out.contains("hello.jar"), "{did:?}");
    scene.stop().await;
}

/// A renewal thread that outlived its node would keep it registered, and later retry the port of this test's replica
/// for as long as the other tests run.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_tasks_have_ended_stops_renewing_its_lease() {
    let site = Site::start().await;
    Victim::with_lease(&site, "n1", Duration::from_secs(2)).await.crash().await;
    eventually_async(PATIENCE, "the registration expires", || async {
        let record = site.ok("get /node/n1").await;
        if record.is_empty() { Ok(()) } else { Err(record) }
    })
    .await;
    site.stop().await;
}
