//! A disk that fills up.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use meta_api::pb::etcdserverpb as pb;
use meta_api::pb::etcdserverpb::kv_client::KvClient;
use meta_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use meta_core::LoadError;
use meta_raft::{CheckpointKind, Listener, Net, Seams, TcpNet, Threads};
use meta_replica::{Ports, Replica, ReplicaOptions};
use meta_store::disk::{DiskFile, DiskLock, OpenMode};
use meta_store::{Disk, MemDisk, MemDiskFaults, WalOptions};
use meta_types::RangeRequest;
use process_kit::{ByteSize, Shutdown, SystemClock, SystemRng};
use tempfile::TempDir;
use tonic::Code;
use tonic::transport::Channel;

use crate::http::http;
use crate::rig::{PATIENCE, channel, get, options, put, range, within};

const SEGMENT: u64 = 128 << 10;
/// Holds five log segments, as a disk of 330 MiB does with the default segment size.
const SMALL_DISK: u64 = SEGMENT * 330 / 64;
const NOSPACE: &str = r#"metastore_alarms{kind="nospace"}"#;

async fn bind() -> Box<dyn Listener> {
    TcpNet.bind("127.0.0.1:0").await.unwrap()
}

/// A replica alone on a disk of its own.
async fn start(disk: &MemDisk) -> (Replica, KvClient<Channel>) {
    start_member(disk, options(&TempDir::new().unwrap()), bind().await).await
}

async fn start_member(
    disk: &(impl Disk + Clone),
    options: ReplicaOptions,
    peer: Box<dyn Listener>,
) -> (Replica, KvClient<Channel>) {
    let replica = launch(disk, options, peer).await;
    within("a leader", replica.ready()).await;
    let kv = KvClient::new(channel(replica.client_addr()).await);
    (replica, kv)
}

/// Starts a replica without waiting for it to serve.
async fn launch(disk: &(impl Disk + Clone), options: ReplicaOptions, peer: Box<dyn Listener>) -> Replica {
    let ports = Ports { client: bind().await, peer, metrics: None };
    let address = |port: &dyn Listener| port.local_addr().unwrap();
    let mut raft = options.raft(address(&*ports.client), address(&*ports.peer)).unwrap();
    raft.data_dir = "/data".into();
    raft.checkpoints.kind = CheckpointKind::Disk;
    raft.checkpoints.min_log_bytes = SEGMENT;
    raft.wal = WalOptions { segment_bytes: SEGMENT, prewrite_bytes: 0, ..WalOptions::default() };
    let seams = Seams {
        clock: Arc::new(SystemClock::new()),
        rng: Arc::new(SystemRng),
        disk: Arc::new(disk.clone()),
        net: Arc::new(TcpNet),
        workers: Arc::new(Threads),
    };
    let shutdown = Shutdown::new();
    let starting = Replica::start_with(options, raft, seams, ports, &shutdown, |_| ());
    within("a start", starting).await.unwrap()
}

/// Puts until it is refused, or until it is not refused any more.
async fn put_until(kv: &mut KvClient<Channel>, refused: bool) {
    let value = bytes::Bytes::from(vec![b'v'; 4096]);
    let done = async {
        for i in 0u64.. {
            let key = format!("fill{i}").into();
            match kv.put(pb::PutRequest { key, value: value.clone(), ..Default::default() }).await {
                Ok(_) if refused => {}
                Ok(_) => return,
                Err(status) if status.code() == Code::ResourceExhausted && refused => return,
                Err(status) if status.code() == Code::ResourceExhausted => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Err(status) => panic!("{status:?}"),
            }
        }
    };
    within("an answer that changes", done).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_growth_and_nothing_else() {
    let disk = MemDisk::new();
    // Before the start: a replica notices within a second that its disk has shrunk, and the fill takes less.
    limit(&disk, 2 << 20);
    let (replica, mut kv) = start(&disk).await;
    put(&mut kv, "kept", "v").await;
    assert_eq!(gauge(&replica, NOSPACE).await, 0);
    assert!(gauge(&replica, "metastore_disk_free_bytes").await > 1 << 20);
    assert!(gauge(&replica, "metastore_disk_needed_bytes").await >= SEGMENT);
    put_until(&mut kv, true).await;
    let full = MemDiskFaults { capacity_bytes: Some(disk.used_bytes()), ..MemDiskFaults::default() };
    disk.set_faults(full);

    // It starts, reads, deletes, compacts.
    replica.abandon().await;
    let (replica, mut kv) = start(&disk).await;
    assert_eq!(get(&mut kv, "kept").await.kvs.len(), 1);
    let all = pb::DeleteRangeRequest { key: "fill".into(), range_end: "film".into(), prev_kv: false };
    let deleted = within("a delete", kv.delete_range(all)).await.unwrap().into_inner();
    assert!(deleted.deleted > 10);
    let revision = deleted.header.unwrap().revision;
    within("a compaction", kv.compact(pb::CompactionRequest { revision, physical: true })).await.unwrap();
    assert_eq!(kv.range(range("fill", "film")).await.unwrap().into_inner().count, 0);

    // With room on the disk it goes on by itself.
    disk.set_faults(MemDiskFaults::default());
    put_until(&mut kv, false).await;
    replica.shutdown().await;
}

pub async fn gauge(replica: &Replica, series: &str) -> u64 {
    let (_, text) = http(replica.client_addr(), "/metrics").await;
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {series} in {text}")).parse().unwrap()
}

async fn until_set(replica: &Replica, series: &'static str) {
    let is_set = || async { if gauge(replica, series).await > 0 { Ok(()) } else { Err("0".to_owned()) } };
    testkit::eventually_async(PATIENCE, series, is_set).await;
}

fn limit(disk: &MemDisk, bytes: u64) {
    disk.set_faults(MemDiskFaults { capacity_bytes: Some(bytes), ..MemDiskFaults::default() });
}

/// Writes until the disk is full and every replica has a checkpoint of the large state.
async fn fill(replicas: &[&Replica], kv: &mut KvClient<Channel>) {
    put(kv, "kept", &"v".repeat(SEGMENT as usize / 8)).await;
    put_until(kv, true).await;
    for replica in replicas {
        within("a checkpoint", replica.status().wait_for(|status| status.checkpoint.is_some()))
            .await
            .unwrap();
    }
}

async fn delete_and_compact(kv: &mut KvClient<Channel>) {
    let all = pb::DeleteRangeRequest { key: "fill".into(), range_end: "film".into(), prev_kv: false };
    let revision =
        within("a delete", kv.delete_range(all)).await.unwrap().into_inner().header.unwrap().revision;
    within("a compaction", kv.compact(pb::CompactionRequest { revision, physical: true })).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_disk_accepts_puts_again_after_deletes() {
    for (restart, no_byte_free) in [(false, false), (true, false), (false, true)] {
        let disk = MemDisk::new();
        // A disk that shrinks to its usage must still hold an empty store, which needs more than three segments. On the
        // small disk, usage falls below that if the log is purged first.
        limit(&disk, if no_byte_free { 2 * SMALL_DISK } else { SMALL_DISK });
        let (mut replica, mut kv) = start(&disk).await;
        fill(&[&replica], &mut kv).await;
        if no_byte_free {
            limit(&disk, disk.used_bytes());
        }
        delete_and_compact(&mut kv).await;
        if restart {
            replica.abandon().await;
            (replica, kv) = start(&disk).await;
        }
        put_until(&mut kv, false).await;
        replica.abandon().await;

        // What is left on the disk is enough to recover.
        let (replica, mut kv) = start(&disk.crash(1)).await;
        assert_eq!(get(&mut kv, "kept").await.kvs.len(), 1);
        replica.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_small_disks_accept_puts_again_after_deletes() {
    let peers = [bind().await, bind().await, bind().await];
    let initial: Vec<_> = (0..3).map(|i| format!("r{i}={}", peers[i].local_addr().unwrap())).collect();
    let dir = TempDir::new().unwrap();
    let starts = peers.into_iter().enumerate().map(|(i, peer)| {
        let options =
            ReplicaOptions { node_name: format!("r{i}"), initial: initial.clone(), ..options(&dir) };
        let disk = MemDisk::new();
        limit(&disk, SMALL_DISK);
        async move { start_member(&disk, options, peer).await }
    });
    let (replicas, mut kvs): (Vec<_>, Vec<_>) =
        futures_util::future::join_all(starts).await.into_iter().unzip();
    fill(&replicas.iter().collect::<Vec<_>>(), &mut kvs[0]).await;
    delete_and_compact(&mut kvs[1]).await;
    for kv in &mut kvs {
        put_until(kv, false).await;
    }
    for replica in replicas {
        replica.abandon().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_filled_up_during_a_restart_rejects_the_first_put() {
    let disk = MemDisk::new();
    start(&disk).await.0.shutdown().await;
    limit(&disk, disk.used_bytes());
    let (replica, mut kv) = start(&disk).await;
    let rejected = kv.put(pb::PutRequest { key: "k".into(), ..Default::default() }).await.unwrap_err();
    assert_eq!(rejected.code(), Code::ResourceExhausted);
    assert_eq!(gauge(&replica, NOSPACE).await, 1);
    assert_eq!(gauge(&replica, r#"metastore_alarms{kind="corrupt"}"#).await, 0);
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_alarm_ends_on_a_disk_with_barely_enough_space() {
    let disk = MemDisk::new();
    let (replica, mut kv) = start(&disk).await;
    limit(&disk, disk.used_bytes());
    until_set(&replica, NOSPACE).await;
    limit(&disk, disk.used_bytes() + SEGMENT + SEGMENT / 20);
    put_until(&mut kv, false).await;
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_reader_does_not_keep_the_disk_full() {
    let disk = MemDisk::new();
    limit(&disk, 2 * SMALL_DISK);
    let options = ReplicaOptions { values_cache: ByteSize(0), ..options(&TempDir::new().unwrap()) };
    let (replica, mut kv) = start_member(&disk, options, bind().await).await;
    fill(&[&replica], &mut kv).await;
    // Moves all values to tables, and leaves no log that could be freed instead.
    disk.set_faults(MemDiskFaults::default());
    within("a defragmentation", replica.raft().defragment()).await.unwrap();
    put_until(&mut kv, false).await;
    limit(&disk, disk.used_bytes());
    until_set(&replica, NOSPACE).await;
    let lookup = |prefix| replica.raft().core().read().lookup(&RangeRequest::prefix(prefix)).unwrap();
    let (of_deleted, of_live) = (lookup("fill"), lookup("kept"));
    delete_and_compact(&mut kv).await;
    put_until(&mut kv, false).await;
    assert_eq!(of_deleted.load().err(), Some(LoadError::Removed));
    assert_eq!(of_live.load().unwrap().key_values().next().unwrap().value.len() as u64, SEGMENT / 8);
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_space_for_a_checkpoint_says_so_and_catches_up_later() {
    let address = format!("{}:0", testkit::own_address());
    let peers = futures_util::future::try_join_all([(); 3].map(|()| TcpNet.bind(&address))).await.unwrap();
    let addresses: Vec<_> = peers.iter().map(|peer| peer.local_addr().unwrap().to_string()).collect();
    let initial: Vec<_> = (0..3).map(|i| format!("r{i}={}", addresses[i])).collect();
    let (dir, disks) = (TempDir::new().unwrap(), [(); 3].map(|()| MemDisk::new()));
    let of = |i| ReplicaOptions { node_name: format!("r{i}"), initial: initial.clone(), ..options(&dir) };
    let starts = peers.into_iter().enumerate().map(|(i, peer)| start_member(&disks[i], of(i), peer));
    let mut members = futures_util::future::join_all(starts).await;
    members.pop().unwrap().0.shutdown().await;
    for key in 0..40 {
        put(&mut members[0].1, &format!("k{key}"), &"v".repeat(SEGMENT as usize / 4)).await;
    }
    for (replica, _) in &members {
        within("a purge", replica.raft().defragment()).await.unwrap();
    }

    limit(&disks[2], disks[2].used_bytes() + 3 * SEGMENT);
    let late = launch(&disks[2], of(2), TcpNet.bind(&addresses[2]).await.unwrap()).await;
    until_set(&late, "metastore_catch_up_blocked").await;
    let mut maintenance = MaintenanceClient::new(channel(late.client_addr()).await);
    let errors = maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner().errors;
    let problem = meta_api::status::member_problem(&errors, true).unwrap();
    assert!(problem.starts_with("cannot catch up") && problem.contains("/data/"), "{problem}");
    let before = disks[2].refusals();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(disks[2].refusals() - before < 8, "{} attempts in 2 s", disks[2].refusals() - before);

    disks[2].set_faults(MemDiskFaults::default());
    within("the catch-up", late.ready()).await;
    assert_eq!(gauge(&late, "metastore_catch_up_blocked").await, 0);
    for replica in members.into_iter().map(|(replica, _)| replica).chain([late]) {
        replica.abandon().await;
    }
}

/// One disk for the data directory, and another at `/wal`.
#[derive(Clone, Default)]
struct TwoDisks([MemDisk; 2]);

impl TwoDisks {
    fn of(&self, path: &Path) -> &MemDisk {
        &self.0[usize::from(path.starts_with("/wal"))]
    }

    async fn start(&self) -> (Replica, KvClient<Channel>) {
        let options = ReplicaOptions { wal_dir: "/wal".into(), ..options(&TempDir::new().unwrap()) };
        start_member(self, options, bind().await).await
    }
}

impl Disk for TwoDisks {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        self.of(path).open(path, mode)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.of(dir).list(dir)
    }
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.of(dir).create_dir_all(dir)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.of(path).remove_file(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.of(from).rename(from, to)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.of(dir).sync_dir(dir)
    }
    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.of(dir).free_bytes(dir)
    }
    fn device(&self, dir: &Path) -> io::Result<u64> {
        Ok(dir.starts_with("/wal").into())
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.of(path).lock(path)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_wal_disk_is_purged_and_holds_a_larger_state() {
    let disks = TwoDisks::default();
    limit(&disks.0[1], SMALL_DISK);
    let (replica, mut kv) = disks.start().await;
    let value = bytes::Bytes::from(vec![b'v'; SEGMENT as usize / 8]);
    let mut written = 0;
    let writes = async {
        while written * SEGMENT / 8 < 2 * SMALL_DISK {
            let key = format!("fill{written}").into();
            match kv.put(pb::PutRequest { key, value: value.clone(), ..Default::default() }).await {
                Ok(_) => written += 1,
                Err(status) => {
                    assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    };
    within("the writes", writes).await;
    assert!(gauge(&replica, "metastore_disk_free_bytes").await < SMALL_DISK, "the fuller disk is reported");
    replica.abandon().await;
    let (replica, mut kv) = TwoDisks(disks.0.each_ref().map(|disk| disk.crash(1))).start().await;
    assert_eq!(kv.range(range("fill", "film")).await.unwrap().into_inner().count as u64, written);
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_data_disk_beside_a_wal_disk_accepts_puts_again_after_deletes() {
    let disks = TwoDisks::default();
    limit(&disks.0[0], SMALL_DISK);
    let (replica, mut kv) = disks.start().await;
    fill(&[&replica], &mut kv).await;
    assert_eq!(disks.0[0].contents(Path::new("/data/reserve")).unwrap().len() as u64, SEGMENT);
    limit(&disks.0[0], disks.0[0].used_bytes());
    let full_at = replica.raft().inspect().committed;
    delete_and_compact(&mut kv).await;
    within("a checkpoint", replica.status().wait_for(|status| status.checkpoint > full_at)).await.unwrap();
    limit(&disks.0[0], SMALL_DISK);
    put_until(&mut kv, false).await;
    assert_eq!(get(&mut kv, "kept").await.kvs.len(), 1);
    replica.shutdown().await;
}
