//! Shared helpers that start replicas in temporary directories on free ports and connect clients to them.

use std::net::SocketAddr;
use std::time::Duration;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use etcd_api::pb::etcdserverpb::watch_client::WatchClient;
use replica::{Replica, ReplicaOptions};
use server_runtime::Shutdown;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

/// The limit on every wait. It is generous, so that a busy machine does not fail a test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// The empty `range_end`, with which a request applies to its key alone.
pub(crate) const SINGLE_KEY: &str = "";

/// The lease id that means "no lease".
pub(crate) const NO_LEASE: i64 = 0;

/// The lease id with which a grant lets the server or the client library choose an unused id.
pub(crate) const ANY_LEASE_ID: i64 = 0;

/// The lowest bcrypt cost, at which a hash takes milliseconds.
pub(crate) const MIN_BCRYPT_COST: u32 = 4;

/// Awaits `work`, and panics after [`TIMEOUT`]. `what` names the awaited result in the panic message.
pub(crate) async fn within<T>(what: &str, work: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, work).await {
        Ok(done) => done,
        Err(_) => panic!("timed out after {TIMEOUT:?} waiting for {what}"),
    }
}

/// A single-member cluster, with clients that are connected to it.
pub(crate) struct SingleReplica {
    pub replica: Replica,
    pub dir: TempDir,
    pub kv: KvClient<Channel>,
    pub lease: LeaseClient<Channel>,
}

impl SingleReplica {
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| ()).await
    }

    pub(crate) async fn start_with(change: impl FnOnce(&mut ReplicaOptions)) -> Self {
        let dir = TempDir::new().unwrap();
        let mut options = options(&dir);
        change(&mut options);
        Self::open(options, dir).await
    }

    /// Stops the replica without a graceful shutdown, as a kill would, and restarts it on its data directory with the
    /// default options.
    pub(crate) async fn restart(self) -> Self {
        self.replica.abandon().await;
        Self::open(options(&self.dir), self.dir).await
    }

    /// Starts a replica and waits until it is ready.
    pub(crate) async fn open(options: ReplicaOptions, dir: TempDir) -> Self {
        let replica =
            within("the replica to start", Replica::start(options, None, &Shutdown::new())).await.unwrap();
        within("a leader", replica.ready()).await;
        let channel = channel(replica.client_addr()).await;
        Self { replica, dir, kv: KvClient::new(channel.clone()), lease: LeaseClient::new(channel) }
    }

    pub(crate) async fn channel(&self) -> Channel {
        channel(self.replica.client_addr()).await
    }

    pub(crate) async fn put(&mut self, key: &str, value: &str) -> i64 {
        put(&mut self.kv, key, value).await
    }
}

/// Returns the default options, with free ports and a data directory inside `dir`.
pub(crate) fn options(dir: &TempDir) -> ReplicaOptions {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    ReplicaOptions {
        listen_client: any,
        listen_peer: any,
        data_dir: dir.path().join("data"),
        ..ReplicaOptions::default()
    }
}

pub(crate) async fn channel(addr: SocketAddr) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{addr}")).unwrap();
    within("a connection", endpoint.connect()).await.unwrap()
}

/// Writes a key and returns the revision of the write.
pub(crate) async fn put(kv: &mut KvClient<Channel>, key: &str, value: &str) -> i64 {
    let request =
        pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
    within("a put", kv.put(request)).await.unwrap().into_inner().header.unwrap().revision
}

pub(crate) async fn get(kv: &mut KvClient<Channel>, key: &str) -> pb::RangeResponse {
    within("a get", kv.range(range(key, SINGLE_KEY))).await.unwrap().into_inner()
}

pub(crate) fn range(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), range_end: end.to_owned().into(), ..Default::default() }
}

/// Asserts that a call failed with this gRPC code and message.
#[track_caller]
pub(crate) fn assert_rejected<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, text: &str) {
    let status = result.unwrap_err();
    assert_eq!((status.code(), status.message()), (code, text));
}

/// Three replicas of one cluster.
pub(crate) struct ThreeReplicas {
    /// `None` while a replica is stopped.
    pub replicas: Vec<Option<Replica>>,
    pub options: Vec<ReplicaOptions>,
    _dirs: Vec<TempDir>,
}

impl ThreeReplicas {
    pub(crate) async fn start() -> Self {
        Self::start_with(|_, _| ()).await
    }

    /// Calls `change` with each replica's index and options before it starts the cluster.
    pub(crate) async fn start_with(change: impl Fn(usize, &mut ReplicaOptions)) -> Self {
        let dirs: Vec<_> = (0..3).map(|_| TempDir::new().unwrap()).collect();
        let ports = testkit::closed_ports(6);
        let (peer_ports, client_ports) = ports.split_at(3);
        let initial: Vec<_> = (0..3).map(|i| format!("r{}={}", i + 1, peer_ports[i])).collect();
        let mut options: Vec<_> = (0..3)
            .map(|i| ReplicaOptions {
                listen_client: client_ports[i],
                listen_peer: peer_ports[i],
                node_name: format!("r{}", i + 1),
                initial: initial.clone(),
                ..options(&dirs[i])
            })
            .collect();
        options.iter_mut().enumerate().for_each(|(index, options)| change(index, options));
        let mut three = Self { replicas: Vec::new(), options, _dirs: dirs };
        three.open().await;
        three
    }

    /// Starts all three replicas on their data directories.
    pub(crate) async fn open(&mut self) {
        self.replicas = vec![None, None, None];
        self.reopen(&[0, 1, 2]).await;
    }

    /// Starts the replicas with these indexes on their data directories, and waits until they are ready.
    pub(crate) async fn reopen(&mut self, indexes: &[usize]) {
        let starts = indexes.iter().map(|i| {
            let options = self.options[*i].clone();
            async move { Replica::start(options, None, &Shutdown::new()).await.unwrap() }
        });
        let replicas = within("the replicas to start", futures_util::future::join_all(starts)).await;
        for (i, replica) in indexes.iter().zip(replicas) {
            within("a leader", replica.ready()).await;
            self.replicas[*i] = Some(replica);
        }
    }

    /// Returns replica `i`, which must be running.
    pub(crate) fn replica(&self, i: usize) -> &Replica {
        self.replicas[i].as_ref().unwrap()
    }

    /// Stops replica `i` without a graceful shutdown, as a kill would.
    pub(crate) async fn kill(&mut self, i: usize) {
        self.replicas[i].take().unwrap().abandon().await;
    }

    /// Stops replica `i` gracefully.
    pub(crate) async fn shut_down(&mut self, i: usize) {
        self.replicas[i].take().unwrap().shutdown().await;
    }

    pub(crate) async fn channel(&self, i: usize) -> Channel {
        channel(self.replica(i).client_addr()).await
    }

    pub(crate) async fn kv(&self, i: usize) -> KvClient<Channel> {
        KvClient::new(self.channel(i).await)
    }

    /// Returns the index of the leader.
    pub(crate) fn leader(&self) -> usize {
        let leads =
            |replica: &Option<Replica>| replica.as_ref().is_some_and(|r| r.status().borrow().is_leader());
        self.replicas.iter().position(leads).expect("a leader")
    }
}

/// A bidirectional `Watch` stream, which can carry several watches.
pub(crate) struct WatchStream {
    requests: mpsc::UnboundedSender<pb::WatchRequest>,
    pub responses: Streaming<pb::WatchResponse>,
}

impl WatchStream {
    pub(crate) async fn open(channel: Channel) -> Self {
        let (requests, receiver) = mpsc::unbounded_channel();
        let mut client = WatchClient::new(channel).max_decoding_message_size(64 << 20);
        let responses =
            within("a stream", client.watch(UnboundedReceiverStream::new(receiver))).await.unwrap();
        Self { requests, responses: responses.into_inner() }
    }

    pub(crate) fn create(&self, create: pb::WatchCreateRequest) {
        use pb::watch_request::RequestUnion::CreateRequest;
        self.requests.send(pb::WatchRequest { request_union: Some(CreateRequest(create)) }).unwrap();
    }

    pub(crate) async fn next(&mut self) -> pb::WatchResponse {
        within("a watch response", self.responses.message()).await.unwrap().expect("an open stream")
    }

    /// Watches for future events. Waits for the confirmation, and returns the revision in its header.
    pub(crate) async fn watch(&mut self, key: &str, end: &str) -> i64 {
        self.create_and_confirm(watch_create(key, end)).await
    }

    /// Like [`Self::watch`], but also replays the history from `start_revision` on.
    pub(crate) async fn watch_from_revision(&mut self, start_revision: i64, key: &str, end: &str) -> i64 {
        self.create_and_confirm(pb::WatchCreateRequest { start_revision, ..watch_create(key, end) }).await
    }

    async fn create_and_confirm(&mut self, create: pb::WatchCreateRequest) -> i64 {
        self.create(create);
        let created = self.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        created.header.unwrap().revision
    }
}

/// Returns a request that watches the range from `key` to `end` for future events.
pub(crate) fn watch_create(key: &str, end: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..Default::default()
    }
}
