//! Helpers that start, stop and restart the replicas of an in-process cluster. Every wait has a timeout.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use consensus::{
    ApplyHook, CheckpointOptions, InitialMember, JoinOptions, NoHook, ProposeError, RaftHandle, RaftOptions,
    RaftStatus, Seams, StartError, Startup, TcpNet, Threads, Timing, start_member,
};
use consensus::{CheckpointKind, Listener, Net};
use fair_queue::Flow;
use futures_util::future::select_all;
use kv_types::limits::FEATURE_LEVEL;
use kv_types::seams::{Clock, Rng};
use kv_types::{Command, Outcome, PutRequest, RangeRequest};
use raft_storage::{MemDisk, RealDisk, WalOptions};
use tempfile::TempDir;
use tokio::sync::watch;

use crate::cut_net::CuttableNet;

/// The timeout of every wait and request that is expected to succeed.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

struct RealClock(Instant);

impl Clock for RealClock {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }
}

struct RealRng;

impl Rng for RealRng {
    fn next_u64(&self) -> u64 {
        use std::hash::{BuildHasher, Hasher};
        std::hash::RandomState::new().build_hasher().finish()
    }
}

/// Returns the production clock, randomness, disk, network and threads.
pub(crate) fn seams() -> Seams {
    Seams {
        clock: Arc::new(RealClock(Instant::now())),
        rng: Arc::new(RealRng),
        disk: Arc::new(RealDisk),
        net: Arc::new(TcpNet),
        workers: Arc::new(Threads),
    }
}

/// A replica's configuration, and its handle while it runs.
pub(crate) struct Node {
    pub options: RaftOptions,
    pub join: JoinOptions,
    /// The replaceable clock, randomness, disk, network and threads.
    pub seams: Seams,
    pub handle: Option<RaftHandle>,
    /// The peer port, bound in advance so that no other test takes it. The next start consumes it.
    port: Option<Box<dyn Listener>>,
}

/// The replicas of a test, and the temporary directory that holds their data directories.
pub(crate) struct Cluster {
    pub nodes: Vec<Node>,
    dir: TempDir,
}

/// Returns short heartbeat and election timeouts, so that elections finish quickly.
pub(crate) fn fast_timing() -> Timing {
    Timing {
        heartbeat: Duration::from_millis(50),
        election_min: Duration::from_millis(250),
        election_max: Duration::from_millis(400),
        ..Timing::default()
    }
}

/// Stores the replica's log and checkpoints on an in-memory disk.
pub(crate) fn on_mem_disk(node: &mut Node, disk: MemDisk) {
    node.seams.disk = Arc::new(disk);
    node.options.checkpoints.kind = CheckpointKind::Disk;
    node.options.wal = WalOptions { segment_bytes: 64 * 1024, prewrite_bytes: 0, ..WalOptions::default() };
}

/// Leaves the options as [`Cluster::prepare`] sets them.
pub(crate) fn default_options(_: &mut RaftOptions) {}

/// Makes the replica write a checkpoint and purge its log after a few entries.
pub(crate) fn small_log(options: &mut RaftOptions) {
    options.checkpoints =
        CheckpointOptions { min_log_bytes: 8 * 1024, kind: CheckpointKind::Sled, ..Default::default() };
    options.wal = WalOptions {
        segment_bytes: 16 * 1024,
        prewrite_bytes: 0,
        cache_bytes: 4096,
        ..WalOptions::default()
    };
}

impl Cluster {
    /// Configures `n` replicas and binds their ports, but does not start them.
    pub(crate) async fn prepare(n: usize, adjust: impl Fn(&mut RaftOptions)) -> Self {
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_test_writer()
            .try_init();
        let dir = TempDir::new().unwrap();
        let mut ports = Vec::new();
        let address = testkit::own_address();
        for _ in 0..n {
            ports.push(TcpNet.bind(&format!("{address}:0")).await.unwrap());
        }
        let initial: Vec<InitialMember> = ports
            .iter()
            .enumerate()
            .map(|(i, port)| InitialMember {
                name: format!("r{}", i + 1),
                peer_addr: port.local_addr().unwrap().to_string(),
            })
            .collect();
        let nodes = ports.into_iter().zip(&initial).map(|(port, me)| {
            let mut options = RaftOptions {
                cluster_name: "test".into(),
                node_name: me.name.clone(),
                data_dir: dir.path().join(&me.name),
                peer_addr: me.peer_addr.clone(),
                client_addr: format!("client-of-{}", me.name),
                initial: initial.clone(),
                force_new_cluster: false,
                max_learners: 1,
                timing: fast_timing(),
                checkpoints: CheckpointOptions::default(),
                proposer: Default::default(),
                // A replica allocates two segments, and about 40 replicas run at once.
                wal: WalOptions { segment_bytes: 8 << 20, ..WalOptions::default() },
            };
            adjust(&mut options);
            Node { options, join: JoinOptions::default(), seams: seams(), handle: None, port: Some(port) }
        });
        Self { nodes: nodes.collect(), dir }
    }

    /// Starts `n` replicas and waits until they have formed a cluster and serve requests.
    pub(crate) async fn start(n: usize, adjust: impl Fn(&mut RaftOptions)) -> Self {
        let mut cluster = Self::prepare(n, adjust).await;
        futures_util::future::join_all(cluster.nodes.iter_mut().map(Node::start)).await;
        cluster.wait_until_serving().await;
        cluster
    }

    /// Configures one more replica, with a bound port and an empty directory. Neither starts it nor makes it a member.
    pub(crate) async fn add_node(&mut self, name: &str) -> &mut Node {
        let port = TcpNet.bind(&format!("{}:0", testkit::own_address())).await.unwrap();
        let mut options = self.nodes[0].options.clone();
        options.node_name = name.into();
        options.data_dir = self.dir.path().join(name);
        options.peer_addr = port.local_addr().unwrap().to_string();
        options.client_addr = format!("client-of-{name}");
        options.initial.push(InitialMember { name: name.into(), peer_addr: options.peer_addr.clone() });
        self.nodes.push(Node {
            options,
            join: JoinOptions::default(),
            seams: seams(),
            handle: None,
            port: Some(port),
        });
        self.nodes.last_mut().expect("the node was just added")
    }

    /// Waits until every running replica serves requests.
    pub(crate) async fn wait_until_serving(&self) {
        for node in &self.nodes {
            if let Some(handle) = &node.handle {
                wait_for(handle, |status| status.serving).await;
            }
        }
    }

    /// Returns the handle of replica `i`, which must be running.
    pub(crate) fn at(&self, i: usize) -> &RaftHandle {
        self.nodes[i].handle.as_ref().expect("the replica is running")
    }

    /// Waits until all running replicas agree on a running leader, and returns its index.
    pub(crate) async fn leader(&self) -> usize {
        let running: Vec<usize> = (0..self.nodes.len()).filter(|i| self.nodes[*i].handle.is_some()).collect();
        let found = async {
            let mut receivers: Vec<_> = running.iter().map(|i| self.at(*i).status()).collect();
            loop {
                let views: Vec<RaftStatus> =
                    receivers.iter_mut().map(|status| status.borrow_and_update().clone()).collect();
                let leader = views[0].leader;
                if let Some(leader) = leader
                    && views.iter().all(|view| view.leader == Some(leader))
                    && let Some(position) = views.iter().position(|view| view.member_id == leader)
                {
                    return running[position];
                }
                any_changed(&mut receivers).await;
            }
        };
        tokio::time::timeout(TIMEOUT, found).await.expect("the replicas agree on a leader in time")
    }

    /// Stops all replicas.
    pub(crate) async fn stop(&mut self) {
        for node in &mut self.nodes {
            node.stop().await;
        }
    }
}

impl Node {
    /// Starts the replica, and panics if that fails.
    pub(crate) async fn start(&mut self) {
        self.try_start().await.expect("the replica starts");
    }

    /// Starts the replica, or returns the startup error.
    pub(crate) async fn try_start(&mut self) -> Result<(), StartError> {
        self.try_start_with(Arc::new(NoHook)).await
    }

    /// Starts the replica with a hook that observes the applied entries.
    pub(crate) async fn start_with(&mut self, hook: Arc<dyn ApplyHook>) {
        self.try_start_with(hook).await.expect("the replica starts");
    }

    async fn try_start_with(&mut self, hook: Arc<dyn ApplyHook>) -> Result<(), StartError> {
        let port = match self.port.take() {
            Some(port) => port,
            None => TcpNet.bind(&self.options.peer_addr).await.expect("the replica's port is free again"),
        };
        let mut startup = Startup::new(self.options.clone(), self.seams.clone(), port, hook);
        startup.join = self.join;
        let starting = start_member(startup);
        let handle = tokio::time::timeout(TIMEOUT, starting).await.expect("the replica starts in time")?;
        self.handle = Some(handle);
        Ok(())
    }

    /// Tries to start a second replica on this replica's data directory.
    pub(crate) async fn try_start_duplicate(&self) -> Result<RaftHandle, StartError> {
        let port = TcpNet.bind("127.0.0.1:0").await.unwrap();
        start_member(Startup::new(self.options.clone(), self.seams.clone(), port, Arc::new(NoHook))).await
    }

    /// Gives the replica a network that the test can cut. Call it before the replica starts.
    pub(crate) async fn use_cuttable_net(&mut self) -> CuttableNet {
        self.use_net(CuttableNet::new()).await
    }

    /// Makes the replica use `net`, and returns `net`. Call it before the replica starts.
    pub(crate) async fn use_net<N: Net + Clone>(&mut self, net: N) -> N {
        self.close_port(); // Frees the address, so that `net` can bind it.
        self.port = Some(net.bind(&self.options.peer_addr).await.expect("the replica's port is free again"));
        self.seams.net = Arc::new(net.clone());
        net
    }

    /// Closes the port of a replica that has not started, so that connections to it are refused.
    pub(crate) fn close_port(&mut self) {
        self.port = None;
    }

    /// Shuts the replica down if it is running.
    pub(crate) async fn stop(&mut self) {
        if let Some(handle) = self.handle.take() {
            handle.shutdown().await;
        }
    }

    /// Deletes the whole data directory.
    pub(crate) fn remove_data_dir(&self) {
        self.remove_dir("");
    }

    /// Deletes the subdirectory `name` of the data directory. This can fail if the replica still writes there after
    /// `stop`, which would be a bug.
    pub(crate) fn remove_dir(&self, name: &str) {
        let directory = self.path(name);
        std::fs::remove_dir_all(&directory)
            .unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    }

    /// Returns the path of `name` in the replica's data directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.options.data_dir.join(name)
    }
}

/// Waits until the replica's status satisfies `wanted`, and returns that status.
pub(crate) async fn wait_for(handle: &RaftHandle, wanted: impl Fn(&RaftStatus) -> bool) -> RaftStatus {
    let mut status = handle.status();
    let found = tokio::time::timeout(TIMEOUT, status.wait_for(|status| wanted(status))).await;
    match found {
        Ok(found) => found.expect("the replica is running").clone(),
        Err(_) => panic!("timed out waiting for a status; the last was {:?}", handle.status().borrow()),
    }
}

/// Waits until the replica has applied the cluster info (id, name and current feature level). The leader writes it
/// shortly after it starts to serve.
pub(crate) async fn wait_for_cluster_info(handle: &RaftHandle) {
    let mut applied = handle.applied();
    let has_info = async {
        while handle.core().read().cluster().is_none_or(|cluster| cluster.feature_level < FEATURE_LEVEL) {
            applied.changed().await.expect("the replica runs");
        }
    };
    tokio::time::timeout(TIMEOUT, has_info).await.expect("the replica applies the cluster info in time");
}

/// Returns the index of the replica that is neither `a` nor `b`, in a cluster of three.
pub(crate) fn third_replica(a: usize, b: usize) -> usize {
    3 - a - b // The indexes 0, 1 and 2 add up to 3.
}

/// Returns the flow of a test's commands. Without one, they would count as the replica's own.
pub(crate) fn client_flow() -> Option<Flow> {
    Some(Flow::of(()))
}

/// Builds a put command.
pub(crate) fn put(key: impl Into<String>, value: impl Into<String>) -> Command {
    let (key, value) = (key.into().into_bytes().into(), value.into().into_bytes().into());
    Command::Put(PutRequest { key, value, ..PutRequest::default() })
}

/// Puts a key and asserts that the put succeeds.
pub(crate) async fn write(handle: &RaftHandle, key: &str, value: &str) -> Outcome {
    let outcome = handle.propose(client_flow(), &put(key, value), TIMEOUT).await.expect("the put commits");
    assert!(outcome.result.is_ok(), "{outcome:?}");
    outcome
}

/// Puts the value "v" and returns the outcome or the error.
pub(crate) async fn try_write(
    handle: &RaftHandle,
    key: &str,
    timeout: Duration,
) -> Result<Outcome, ProposeError> {
    handle.propose(client_flow(), &put(key, "v"), timeout).await
}

/// The index of the replica to which a helper sends its requests.
#[derive(Clone, Copy)]
pub(crate) struct Via(pub usize);

/// The log index that a purge must pass.
pub(crate) struct PastIndex(pub u64);

/// Writes until every running replica has written a checkpoint and purged its log past `index`.
pub(crate) async fn write_until_purged(cluster: &Cluster, Via(via): Via, PastIndex(index): PastIndex) {
    /// A few values of this size trigger a checkpoint.
    const VALUE_BYTES: usize = 1000;
    /// Checkpoints are paced, so they are slow on a busy machine.
    const PURGED_WITHIN: Duration = Duration::from_secs(60);
    /// The pause between writes, which leaves CPU time to the checkpoint thread.
    const PAUSE: Duration = Duration::from_millis(1);

    let (value, deadline) = ("x".repeat(VALUE_BYTES), Instant::now() + PURGED_WITHIN);
    for n in 0.. {
        write(cluster.at(via), &format!("fill{}", n % 20), &value).await;
        let mut running = cluster.nodes.iter().filter_map(|node| node.handle.as_ref());
        if running.all(|handle| handle.status().borrow().purged > Some(index)) {
            return;
        }
        assert!(Instant::now() < deadline, "the log was never purged");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Reads a key linearizably.
pub(crate) async fn read(handle: &RaftHandle, key: &str) -> Option<String> {
    handle.read_index(TIMEOUT).await.expect("a read");
    read_local(handle, key)
}

/// Reads a key from the replica's local state, which may be stale.
pub(crate) fn read_local(handle: &RaftHandle, key: &str) -> Option<String> {
    let core = handle.core();
    let reply = core.read().range(&RangeRequest::get(key.to_owned())).unwrap();
    reply.kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
}

/// Returns the key's version in the local state: the number of puts applied to it, or 0 if it does not exist.
pub(crate) fn version(handle: &RaftHandle, key: &str) -> i64 {
    let core = handle.core();
    let reply = core.read().range(&RangeRequest::get(key.to_owned())).unwrap();
    reply.kvs.first().map_or(0, |kv| kv.version)
}

/// Waits until any of the receivers sees a new value.
async fn any_changed<T>(receivers: &mut [watch::Receiver<T>]) {
    let changes = receivers.iter_mut().map(|receiver| Box::pin(receiver.changed()));
    let (first_change, ..) = select_all(changes).await;
    first_change.expect("a running replica keeps its channel open");
}

/// Waits until all running replicas have the same applied position, revision and state hash.
pub(crate) async fn wait_for_same_state(cluster: &Cluster) {
    let running: Vec<&RaftHandle> = cluster.nodes.iter().filter_map(|node| node.handle.as_ref()).collect();
    let same = async {
        let mut applied: Vec<_> = running.iter().map(|handle| handle.applied()).collect();
        loop {
            applied.iter_mut().for_each(watch::Receiver::mark_unchanged);
            let states: Vec<_> = running
                .iter()
                .map(|handle| {
                    let core = handle.core();
                    let core = core.read();
                    (core.applied(), core.revision(), core.state_hash())
                })
                .collect();
            if states.windows(2).all(|pair| pair[0] == pair[1]) {
                return;
            }
            any_changed(&mut applied).await;
        }
    };
    tokio::time::timeout(TIMEOUT, same).await.expect("all replicas reach the same state");
}
