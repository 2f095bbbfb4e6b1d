//! Tests a replica whose disk fills up: it rejects puts, still serves reads, deletes and compactions, and accepts puts
//! again once there is space. The disks are in-memory `MemDisk`s with a capacity limit.
//!
//! `Replica::abandon` stops a replica as a kill would.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use consensus::{CheckpointKind, Listener, Net, Seams, TcpNet, Threads};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kv_types::RangeRequest;
use raft_storage::disk::{DiskFile, DiskLock, OpenMode};
use raft_storage::{Disk, MemDisk, MemDiskFaults, WalOptions};
use replica::{Ports, Replica, ReplicaOptions};
use replica::{SystemClock, SystemRng};
use server_runtime::{ByteSize, Shutdown};
use state_machine::LoadError;
use tempfile::TempDir;
use tonic::Code;
use tonic::transport::Channel;

use crate::http::http;
use crate::rig::{TIMEOUT, channel, get, options, put, range, within};

const SEGMENT_BYTES: u64 = 128 << 10;
/// Holds five log segments, as a disk of 330 MiB does with the default segment size.
const SMALL_DISK_BYTES: u64 = SEGMENT_BYTES * 330 / 64;
/// The size of the value that [`fill`] writes to the key `kept`.
const KEPT_VALUE_BYTES: u64 = SEGMENT_BYTES / 8;
/// The `range_end` of the prefix `fill`.
const FILL_END: &str = "film";
/// The seed that decides which unsynced data survives a simulated power loss.
const CRASH_SEED: u64 = 1;
const NOSPACE: &str = r#"metastore_alarms{kind="nospace"}"#;

async fn bind() -> Box<dyn Listener> {
    TcpNet.bind("127.0.0.1:0").await.unwrap()
}

/// Starts a single-member cluster on `disk`.
async fn start(disk: &MemDisk) -> (Replica, KvClient<Channel>) {
    start_member(disk, options(&TempDir::new().unwrap()), bind().await).await
}

/// Starts a replica, waits until it is ready, and connects to it.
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
    raft.checkpoints.min_log_bytes = SEGMENT_BYTES;
    raft.wal = WalOptions { segment_bytes: SEGMENT_BYTES, prewrite_bytes: 0, ..WalOptions::default() };
    let seams = Seams {
        clock: Arc::new(SystemClock::new()),
        rng: Arc::new(SystemRng),
        disk: Arc::new(disk.clone()),
        net: Arc::new(TcpNet),
        workers: Arc::new(Threads),
    };
    let shutdown = Shutdown::new();
    let starting = Replica::start_with(options, raft, seams, ports, &shutdown, |_| ());
    within("the replica to start", starting).await.unwrap()
}

#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    Accepted,
    Rejected,
}

/// Writes new `fill*` keys until a put has the `wanted` outcome. Only `ResourceExhausted` counts as a rejection.
async fn put_until(kv: &mut KvClient<Channel>, wanted: Outcome) {
    let value = bytes::Bytes::from(vec![b'v'; 4096]);
    let done = async {
        for i in 0u64.. {
            let key = format!("fill{i}").into();
            let outcome =
                match kv.put(pb::PutRequest { key, value: value.clone(), ..Default::default() }).await {
                    Ok(_) => Outcome::Accepted,
                    Err(status) if status.code() == Code::ResourceExhausted => Outcome::Rejected,
                    Err(status) => panic!("{status:?}"),
                };
            if outcome == wanted {
                return;
            }
            if outcome == Outcome::Rejected {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    };
    within("a put with the wanted outcome", done).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_rejects_puts_but_allows_restarts_reads_deletes_and_compaction() {
    let disk = MemDisk::new();
    // Set the capacity before the start. A running replica needs up to a second to notice a smaller disk, and the test
    // fills the disk faster than that.
    set_capacity(&disk, 2 << 20);
    let (replica, mut kv) = start(&disk).await;
    put(&mut kv, "kept", "v").await;
    assert_eq!(gauge(&replica, NOSPACE).await, 0);
    assert!(gauge(&replica, "metastore_disk_free_bytes").await > 1 << 20);
    assert!(gauge(&replica, "metastore_disk_needed_bytes").await >= SEGMENT_BYTES);
    put_until(&mut kv, Outcome::Rejected).await;
    set_capacity(&disk, disk.used_bytes());

    // With no free byte, the replica still restarts, reads, deletes and compacts.
    replica.abandon().await;
    let (replica, mut kv) = start(&disk).await;
    assert_eq!(get(&mut kv, "kept").await.kvs.len(), 1);
    let all = pb::DeleteRangeRequest { key: "fill".into(), range_end: FILL_END.into(), prev_kv: false };
    let deleted = within("a delete", kv.delete_range(all)).await.unwrap().into_inner();
    assert!(deleted.deleted > 10);
    let revision = deleted.header.unwrap().revision;
    within("a compaction", kv.compact(pb::CompactionRequest { revision, physical: true })).await.unwrap();
    assert_eq!(kv.range(range("fill", FILL_END)).await.unwrap().into_inner().count, 0);

    // Once there is space again, the replica accepts puts without an operator's help.
    remove_capacity_limit(&disk);
    put_until(&mut kv, Outcome::Accepted).await;
    replica.shutdown().await;
}

/// Returns the value of one series from the replica's `/metrics`.
pub(crate) async fn gauge(replica: &Replica, series: &str) -> u64 {
    let text = http(replica.client_addr(), "/metrics").await.body;
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {series} in {text}")).parse().unwrap()
}

async fn wait_until_nonzero(replica: &Replica, series: &'static str) {
    let is_set = || async { if gauge(replica, series).await > 0 { Ok(()) } else { Err("0".to_owned()) } };
    testkit::eventually_async(TIMEOUT, series, is_set).await;
}

fn set_capacity(disk: &MemDisk, bytes: u64) {
    disk.set_faults(MemDiskFaults { capacity_bytes: Some(bytes), ..MemDiskFaults::default() });
}

fn remove_capacity_limit(disk: &MemDisk) {
    disk.set_faults(MemDiskFaults::default());
}

/// Writes the key `kept`, and then `fill*` keys until the disk is full. Waits until every replica has a checkpoint of
/// the large state.
async fn fill(replicas: &[&Replica], kv: &mut KvClient<Channel>) {
    put(kv, "kept", &"v".repeat(KEPT_VALUE_BYTES as usize)).await;
    put_until(kv, Outcome::Rejected).await;
    for replica in replicas {
        within("a checkpoint", replica.status().wait_for(|status| status.checkpoint.is_some()))
            .await
            .unwrap();
    }
}

async fn delete_and_compact(kv: &mut KvClient<Channel>) {
    let all = pb::DeleteRangeRequest { key: "fill".into(), range_end: FILL_END.into(), prev_kv: false };
    let revision =
        within("a delete", kv.delete_range(all)).await.unwrap().into_inner().header.unwrap().revision;
    within("a compaction", kv.compact(pb::CompactionRequest { revision, physical: true })).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_disk_accepts_puts_again_after_deletes() {
    #[derive(PartialEq)]
    enum Case {
        OnlyDelete,
        RestartAfterDeleting,
        ShrinkBeforeDeleting,
    }
    for case in [Case::OnlyDelete, Case::RestartAfterDeleting, Case::ShrinkBeforeDeleting] {
        let shrink_to_usage = case == Case::ShrinkBeforeDeleting;
        let disk = MemDisk::new();
        // The case that shrinks the disk to its current usage starts with a larger disk. An empty store needs more than
        // three segments, and on the small disk the usage can be below that if the log was just purged.
        set_capacity(&disk, if shrink_to_usage { 2 * SMALL_DISK_BYTES } else { SMALL_DISK_BYTES });
        let (mut replica, mut kv) = start(&disk).await;
        fill(&[&replica], &mut kv).await;
        if shrink_to_usage {
            set_capacity(&disk, disk.used_bytes());
        }
        delete_and_compact(&mut kv).await;
        if case == Case::RestartAfterDeleting {
            replica.abandon().await;
            (replica, kv) = start(&disk).await;
        }
        put_until(&mut kv, Outcome::Accepted).await;
        replica.abandon().await;

        // The data that survives a power loss is enough to recover.
        let (replica, mut kv) = start(&disk.crash(CRASH_SEED)).await;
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
        set_capacity(&disk, SMALL_DISK_BYTES);
        async move { start_member(&disk, options, peer).await }
    });
    let (replicas, mut kvs): (Vec<_>, Vec<_>) =
        futures_util::future::join_all(starts).await.into_iter().unzip();
    fill(&replicas.iter().collect::<Vec<_>>(), &mut kvs[0]).await;
    delete_and_compact(&mut kvs[1]).await;
    for kv in &mut kvs {
        put_until(kv, Outcome::Accepted).await;
    }
    for replica in replicas {
        replica.abandon().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_filled_up_during_a_restart_rejects_the_first_put() {
    let disk = MemDisk::new();
    let (first_run, client) = start(&disk).await;
    first_run.shutdown().await;
    drop(client);
    set_capacity(&disk, disk.used_bytes());
    let (replica, mut kv) = start(&disk).await;
    let rejected = kv.put(pb::PutRequest { key: "k".into(), ..Default::default() }).await.unwrap_err();
    assert_eq!(rejected.code(), Code::ResourceExhausted);
    assert_eq!(gauge(&replica, NOSPACE).await, 1);
    assert_eq!(gauge(&replica, r#"metastore_alarms{kind="corrupt"}"#).await, 0);
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_nospace_alarm_clears_on_a_disk_with_barely_enough_space() {
    let disk = MemDisk::new();
    let (replica, mut kv) = start(&disk).await;
    set_capacity(&disk, disk.used_bytes());
    wait_until_nonzero(&replica, NOSPACE).await;
    // Free one log segment plus 5%. The alarm clears at once only with a margin of 10%. With less, it clears when the
    // space has been sufficient for 10 s.
    set_capacity(&disk, disk.used_bytes() + SEGMENT_BYTES + SEGMENT_BYTES / 20);
    put_until(&mut kv, Outcome::Accepted).await;
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_reader_does_not_keep_the_disk_full() {
    let disk = MemDisk::new();
    set_capacity(&disk, 2 * SMALL_DISK_BYTES);
    let options = ReplicaOptions { values_cache: ByteSize(0), ..options(&TempDir::new().unwrap()) };
    let (replica, mut kv) = start_member(&disk, options, bind().await).await;
    fill(&[&replica], &mut kv).await;
    // Defragment, which moves all values to tables and purges the log. Afterwards only the deleted values can free space.
    // The disk is then made full again.
    remove_capacity_limit(&disk);
    within("a defragmentation", replica.raft().defragment()).await.unwrap();
    put_until(&mut kv, Outcome::Accepted).await;
    set_capacity(&disk, disk.used_bytes());
    wait_until_nonzero(&replica, NOSPACE).await;
    // A lookup that has not loaded its values yet stands in for a stalled reader.
    let lookup = |prefix| replica.raft().core().read().lookup(&RangeRequest::prefix(prefix)).unwrap();
    let (deleted_range, live_range) = (lookup("fill"), lookup("kept"));
    delete_and_compact(&mut kv).await;
    put_until(&mut kv, Outcome::Accepted).await;
    assert_eq!(deleted_range.load().err(), Some(LoadError::Removed));
    assert_eq!(live_range.load().unwrap().key_values().next().unwrap().value.len() as u64, KEPT_VALUE_BYTES);
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_space_for_a_checkpoint_reports_it_and_catches_up_later() {
    let address = format!("{}:0", testkit::own_address());
    let peers = futures_util::future::try_join_all([(); 3].map(|()| TcpNet.bind(&address))).await.unwrap();
    let addresses: Vec<_> = peers.iter().map(|peer| peer.local_addr().unwrap().to_string()).collect();
    let initial: Vec<_> = (0..3).map(|i| format!("r{i}={}", addresses[i])).collect();
    let dir = TempDir::new().unwrap();
    let disks = [(); 3].map(|()| MemDisk::new());
    let options_of =
        |i| ReplicaOptions { node_name: format!("r{i}"), initial: initial.clone(), ..options(&dir) };
    let starts = peers.into_iter().enumerate().map(|(i, peer)| start_member(&disks[i], options_of(i), peer));
    let mut members = futures_util::future::join_all(starts).await;
    // Stop the third member, write, and purge the log, so that the member needs a checkpoint to catch up.
    let (third, third_kv) = members.pop().unwrap();
    third.shutdown().await;
    drop(third_kv);
    let (_, first_kv) = &mut members[0];
    for key in 0..40 {
        put(first_kv, &format!("k{key}"), &"v".repeat(SEGMENT_BYTES as usize / 4)).await;
    }
    for (replica, _) in &members {
        within("a purge", replica.raft().defragment()).await.unwrap();
    }

    // The checkpoint holds ten segments' worth of values, and the member's disk has space for three. The member reports
    // that, and the leader backs off between attempts.
    set_capacity(&disks[2], disks[2].used_bytes() + 3 * SEGMENT_BYTES);
    let lagging = launch(&disks[2], options_of(2), TcpNet.bind(&addresses[2]).await.unwrap()).await;
    wait_until_nonzero(&lagging, "metastore_catch_up_blocked").await;
    let mut maintenance = MaintenanceClient::new(channel(lagging.client_addr()).await);
    let errors = maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner().errors;
    let cluster_serves = true;
    let problem = etcd_api::status::member_problem(&errors, cluster_serves).unwrap();
    assert!(problem.starts_with("cannot catch up") && problem.contains("/data/"), "{problem}");
    // `rejections` counts the operations that the full disk has failed. The backoff between transfers starts at 500 ms, so
    // only a few can fail in 2 s.
    let before = disks[2].rejections();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(disks[2].rejections() - before < 8, "{} attempts in 2 s", disks[2].rejections() - before);

    // With enough space it catches up.
    remove_capacity_limit(&disks[2]);
    within("the catch-up", lagging.ready()).await;
    assert_eq!(gauge(&lagging, "metastore_catch_up_blocked").await, 0);
    for replica in members.into_iter().map(|(replica, _)| replica).chain([lagging]) {
        replica.abandon().await;
    }
}

/// Two disks: `wal` holds `/wal`, and `data` holds everything else.
#[derive(Clone, Default)]
struct TwoDisks {
    data: MemDisk,
    wal: MemDisk,
}

impl TwoDisks {
    fn disk_for(&self, path: &Path) -> &MemDisk {
        if path.starts_with("/wal") { &self.wal } else { &self.data }
    }

    async fn start(&self) -> (Replica, KvClient<Channel>) {
        let options = ReplicaOptions { wal_dir: "/wal".into(), ..options(&TempDir::new().unwrap()) };
        start_member(self, options, bind().await).await
    }
}

impl Disk for TwoDisks {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        self.disk_for(path).open(path, mode)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk_for(dir).list(dir)
    }
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk_for(dir).create_dir_all(dir)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk_for(path).remove_file(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk_for(from).rename(from, to)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk_for(dir).sync_dir(dir)
    }
    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.disk_for(dir).free_bytes(dir)
    }
    fn device(&self, dir: &Path) -> io::Result<u64> {
        Ok(dir.starts_with("/wal").into())
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk_for(path).lock(path)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_wal_disk_is_purged_so_that_the_state_can_outgrow_it() {
    let disks = TwoDisks::default();
    set_capacity(&disks.wal, SMALL_DISK_BYTES);
    let (replica, mut kv) = disks.start().await;
    let value = bytes::Bytes::from(vec![b'v'; SEGMENT_BYTES as usize / 8]);
    let mut written = 0;
    let writes = async {
        // Write twice as much as the WAL disk holds.
        while written * SEGMENT_BYTES / 8 < 2 * SMALL_DISK_BYTES {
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
    assert!(
        gauge(&replica, "metastore_disk_free_bytes").await < SMALL_DISK_BYTES,
        "the fuller disk is reported"
    );
    replica.abandon().await;
    let after_power_loss = TwoDisks { data: disks.data.crash(CRASH_SEED), wal: disks.wal.crash(CRASH_SEED) };
    let (replica, mut kv) = after_power_loss.start().await;
    assert_eq!(kv.range(range("fill", FILL_END)).await.unwrap().into_inner().count as u64, written);
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_data_disk_with_a_separate_wal_disk_accepts_puts_again_after_deletes() {
    let disks = TwoDisks::default();
    set_capacity(&disks.data, SMALL_DISK_BYTES);
    let (replica, mut kv) = disks.start().await;
    fill(&[&replica], &mut kv).await;
    // A reserve file on the data disk keeps space for the checkpoint that frees the deleted values.
    assert_eq!(disks.data.contents(Path::new("/data/reserve")).unwrap().len() as u64, SEGMENT_BYTES);
    set_capacity(&disks.data, disks.data.used_bytes());
    let committed_when_full = replica.raft().inspect().committed;
    delete_and_compact(&mut kv).await;
    within("a checkpoint", replica.status().wait_for(|status| status.checkpoint > committed_when_full))
        .await
        .unwrap();
    set_capacity(&disks.data, SMALL_DISK_BYTES);
    put_until(&mut kv, Outcome::Accepted).await;
    assert_eq!(get(&mut kv, "kept").await.kvs.len(), 1);
    replica.shutdown().await;
}
