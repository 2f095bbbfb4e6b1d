//! Defines `Node`, a simulated host that runs one real replica. Its in-memory disk survives crashes and can be damaged.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use consensus::{CheckpointKind, CheckpointOptions, MemberChange, Net, RaftHandle, RaftOptions, Seams};
use raft_storage::{Disk, MemDisk, MemDiskFaults, WalOptions};
use replica::{Ports, Replica, ReplicaOptions, StartError};
use server_runtime::Shutdown;
use tokio::sync::mpsc;

use super::bandwidth::LimitedNet;
use super::clock::SimClock;
use super::flood;
use super::net::{CLIENT_PORT, PEER_PORT, SimNet};
use super::plan::Setting;
use super::rng::SimRng;
use super::workers::{DiskLatency, SimWorkers};

const DATA_DIR: &str = "/data";
const CHECKPOINT_DIR: &str = "/data/checkpoints";
const TABLE_DIR: &str = "/data/tables";

/// The state of a replica's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Process {
    /// Reading its disk, or waiting for peers.
    Starting,
    Running,
    /// Exited with this error, for example after a disk failure.
    Exited(String),
    /// Killed by the simulator, or not started yet.
    Down,
}

/// A replica's host: its disk, clock and network, and the current process.
pub(crate) struct Node {
    /// The replica's name, which is also its host name.
    pub name: String,
    /// The Raft port that the next process binds. A fault can change it.
    pub peer_port: Cell<u16>,
    setting: Rc<Setting>,
    disk: RefCell<MemDisk>,
    pub disk_latency: DiskLatency,
    /// The network for Raft traffic, whose bandwidth a fault can limit.
    pub net: LimitedNet,
    pub clock: SimClock,
    rng: SimRng,
    process: RefCell<Process>,
    handle: RefCell<Option<RaftHandle>>,
    start_count: Cell<u64>,
    disk_fault: Cell<DiskFault>,
    /// The number of I/O errors on this host's earlier disks.
    past_disk_errors: Cell<u64>,
    requests: RefCell<Option<mpsc::UnboundedSender<AdminRequest>>>,
}

#[derive(Debug)]
enum AdminRequest {
    MoveLeader(u64),
    Change(MemberChange),
}

/// The timeout of a membership change. Callers poll the membership and ignore the response.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The fault that a disk's next operations will hit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum DiskFault {
    #[default]
    None,
    /// Syncs fail from the next one on.
    FailingSync,
    /// The disk is full after `free_bytes` more bytes.
    Full { free_bytes: u64 },
    /// Power fails during a write, once `after_writes` more write operations have completed.
    PowerOff { after_writes: u64 },
}

impl Node {
    pub(crate) fn new(name: String, setting: Rc<Setting>, rng: &SimRng) -> Self {
        Self {
            rng: rng.fork(&name),
            name,
            peer_port: Cell::new(PEER_PORT),
            disk: RefCell::default(),
            disk_latency: DiskLatency::new(setting.disk),
            net: LimitedNet::default(),
            clock: SimClock::default(),
            process: RefCell::new(Process::Down),
            handle: RefCell::default(),
            start_count: Cell::new(0),
            disk_fault: Cell::default(),
            past_disk_errors: Cell::default(),
            requests: RefCell::default(),
            setting,
        }
    }

    /// Runs one process, until it fails to start or exits with an error.
    pub(crate) async fn run(self: Rc<Self>) {
        self.start_count.set(self.start_count.get() + 1);
        self.process.replace(Process::Starting);
        let exit_reason = match self.start().await {
            Ok(replica) => {
                let (requests, mut receiver) = mpsc::unbounded_channel();
                self.requests.replace(Some(requests));
                self.process.replace(Process::Running);
                loop {
                    tokio::select! {
                        error = replica.failed() => break error,
                        Some(request) = receiver.recv() => match request {
                            AdminRequest::MoveLeader(to) => replica.raft().transfer_leader(to).await,
                            AdminRequest::Change(change) => {
                                let raft = replica.raft().clone();
                                tokio::spawn(async move { raft.change_members(change, CHANGE_TIMEOUT).await });
                            }
                        },
                    }
                }
            }
            Err(error) => error.to_string(),
        };
        self.process.replace(Process::Exited(exit_reason));
    }

    async fn start(&self) -> Result<Replica, StartError> {
        let bind = |port: u16| async move {
            SimNet.bind(&format!("0.0.0.0:{port}")).await.map_err(StartError::Address)
        };
        let peer =
            self.net.bind(&format!("0.0.0.0:{}", self.peer_port.get())).await.map_err(StartError::Address)?;
        let ports = Ports { client: bind(CLIENT_PORT).await?, peer, metrics: None };
        let options = self.options();
        let address = |port: &dyn consensus::Listener| port.local_addr().map_err(StartError::Address);
        let mut raft = options.raft(address(&*ports.client)?, address(&*ports.peer)?)?;
        self.shrink_storage(&mut raft);
        if self.setting.is_flooded {
            raft.proposer.max_commands = flood::MAX_COMMANDS;
        }
        let seams = Seams {
            clock: Arc::new(self.clock.clone()),
            rng: Arc::new(self.rng.clone()),
            disk: Arc::new(self.disk.borrow().clone()),
            net: Arc::new(self.net.clone()),
            workers: Arc::new(SimWorkers { disk_latency: self.disk_latency.clone(), rng: self.rng.clone() }),
        };
        let on_raft_created = |raft: &RaftHandle| drop(self.handle.replace(Some(raft.clone())));
        Replica::start_with(options, raft, seams, ports, &Shutdown::new(), on_raft_created).await
    }

    /// The Raft address that the next process advertises.
    pub(crate) fn peer_addr(&self) -> String {
        format!("{}:{}", self.name, self.peer_port.get())
    }

    fn options(&self) -> ReplicaOptions {
        // If another member has changed its port, `initial` keeps the old port, as a real config file would.
        let entry = |name: &String| {
            let port = if *name == self.name { self.peer_port.get() } else { PEER_PORT };
            format!("{name}={name}:{port}")
        };
        ReplicaOptions {
            advertise_client: format!("{}:{CLIENT_PORT}", self.name),
            advertise_peer: self.peer_addr(),
            data_dir: DATA_DIR.into(),
            node_name: self.name.clone(),
            initial: self.setting.names.iter().map(entry).collect(),
            form_by_majority: self.setting.late_founders,
            heartbeat: self.setting.heartbeat,
            election_min: self.setting.election.0,
            election_max: self.setting.election.1,
            ..ReplicaOptions::default()
        }
    }

    /// Shrinks segments, checkpoints and caches, so that a short run rotates, purges and evicts.
    fn shrink_storage(&self, raft: &mut RaftOptions) {
        raft.checkpoints = CheckpointOptions {
            min_log_bytes: self.setting.checkpoint_bytes,
            kind: CheckpointKind::Disk,
            // Values above `inline_bytes` move to disk. Each start picks both sizes at random; replicas may differ.
            inline_bytes: *self.rng.pick(&[16, 16, 1 << 10]),
            cache_bytes: *self.rng.pick(&[0, 8 << 10]),
        };
        raft.wal = WalOptions {
            segment_bytes: self.setting.segment_bytes,
            prewrite_bytes: 0,
            cache_bytes: 64 * 1024,
            ..WalOptions::default()
        };
    }

    /// Returns the Raft handle, or `None` until the process has created it.
    pub(crate) fn handle(&self) -> Option<RaftHandle> {
        self.handle.borrow().clone()
    }

    pub(crate) fn process(&self) -> Process {
        self.process.borrow().clone()
    }

    pub(crate) fn start_count(&self) -> u64 {
        self.start_count.get()
    }

    /// Asks this replica, the leader, to transfer the leadership to member `to`.
    pub(crate) fn move_leader(&self, to: u64) {
        self.request(AdminRequest::MoveLeader(to));
    }

    pub(crate) fn change_members(&self, change: MemberChange) {
        self.request(AdminRequest::Change(change));
    }

    fn request(&self, request: AdminRequest) {
        if let Some(requests) = &*self.requests.borrow() {
            // The process may have just exited.
            let _ = requests.send(request);
        }
    }

    pub(crate) fn replace_disk(&self) {
        // The simulator ends a disk fault once `disk_errors` has grown. Add one, so that a fault on the old disk ends.
        self.past_disk_errors.set(self.disk_errors() + 1);
        self.disk.replace(MemDisk::default());
        self.disk_fault.set(DiskFault::None);
    }

    /// Records a crash. Without a power cut, all writes survive. With a power cut, the synced writes survive, and
    /// `power_cut_seed` selects which unsynced writes also survive.
    pub(crate) fn on_crash(&self, power_cut_seed: Option<u64>) {
        self.handle.take();
        self.requests.take();
        self.process.replace(Process::Down);
        if let Some(seed) = power_cut_seed {
            let was_off = self.disk.borrow().is_off();
            let recovered = self.disk.borrow().crash(seed);
            self.disk.replace(recovered);
            if was_off {
                self.disk_fault.set(DiskFault::None);
            }
            self.apply_disk_fault();
        }
    }

    pub(crate) fn set_disk_fault(&self, disk_fault: DiskFault) {
        self.disk_fault.set(disk_fault);
        self.apply_disk_fault();
    }

    fn apply_disk_fault(&self) {
        let disk = self.disk.borrow();
        let faults = MemDiskFaults::default();
        disk.set_faults(match self.disk_fault.get() {
            DiskFault::None => faults,
            DiskFault::FailingSync => {
                MemDiskFaults { fail_sync_at: Some(disk.syncs()), fail_syncs_after: true, ..faults }
            }
            DiskFault::Full { free_bytes } => {
                MemDiskFaults { capacity_bytes: Some(disk.used_bytes() + free_bytes), ..faults }
            }
            DiskFault::PowerOff { after_writes } => {
                MemDiskFaults { power_off_at: Some(disk.operations() + after_writes), ..faults }
            }
        });
    }

    /// Returns how many writes and syncs have failed, on all disks that it has had.
    pub(crate) fn disk_errors(&self) -> u64 {
        self.past_disk_errors.get() + self.disk.borrow().rejections()
    }

    /// Returns a handle that shares the disk's state.
    pub(crate) fn disk(&self) -> MemDisk {
        self.disk.borrow().clone()
    }

    /// Flips a bit in the newest or the previous checkpoint, or deletes it if `delete`. False if there is none.
    pub(crate) fn damage_checkpoint(&self, newest: bool, delete: bool) -> bool {
        let disk = self.disk();
        let mut files = disk.list(Path::new(CHECKPOINT_DIR)).unwrap_or_default();
        files.retain(|name| name.starts_with("generation-"));
        let index = files.len().saturating_sub(if newest { 1 } else { 2 });
        let Some(name) = files.get(index) else { return false };
        self.damage(&Path::new(CHECKPOINT_DIR).join(name), delete);
        true
    }

    /// Lists the finished tables (data files that checkpoints share) of large values if `of_values`, or else of keys.
    pub(crate) fn tables(&self, of_values: bool) -> Vec<String> {
        let mut files = self.disk().list(Path::new(TABLE_DIR)).unwrap_or_default();
        files.retain(|name| name.starts_with("values-") == of_values && !name.contains('.'));
        files
    }

    /// Flips a bit in a random one of [`Self::tables`], or deletes it if `delete`. Returns false if there is none.
    pub(crate) fn damage_table(&self, of_values: bool, delete: bool) -> bool {
        let files = self.tables(of_values);
        if !files.is_empty() {
            self.damage(&Path::new(TABLE_DIR).join(self.rng.pick(&files)), delete);
        }
        !files.is_empty()
    }

    fn damage(&self, path: &Path, delete: bool) {
        let disk = self.disk();
        if delete {
            return disk.lose(path);
        }
        let mut bytes = disk.contents(path).unwrap_or_default();
        let index = self.rng.below(bytes.len().max(1) as u64) as usize;
        if let Some(byte) = bytes.get_mut(index) {
            *byte ^= 1 << self.rng.below(8);
        }
        disk.put(path, bytes);
    }

    pub(crate) fn has_checkpoint(&self) -> bool {
        let files = self.disk().list(Path::new(CHECKPOINT_DIR)).unwrap_or_default();
        files.iter().any(|name| name.starts_with("generation-"))
    }
}
