//! One replica of the simulated cluster: its disk, which outlives it, and the process that runs the real replica.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use meta_raft::{CheckpointKind, CheckpointOptions, MemberChange, Net, RaftHandle, RaftOptions, Seams};
use meta_replica::{Ports, Replica, ReplicaOptions, StartError};
use meta_store::{Disk, MemDisk, MemDiskFaults, WalOptions};
use process_kit::Shutdown;
use tokio::sync::mpsc;

use super::bandwidth::LimitedNet;
use super::chance::Chance;
use super::clock::SimClock;
use super::net::{CLIENT_PORT, PEER_PORT, SimNet};
use super::plan::Setting;
use super::workers::{DiskSpeed, SimWorkers};

/// Where a replica's files are, on its own disk.
const DATA_DIR: &str = "/data";
const CHECKPOINT_DIR: &str = "/data/checkpoints";
const TABLE_DIR: &str = "/data/tables";

/// What became of a replica's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Process {
    /// It starts: waits for peers, reads its disk.
    Starting,
    /// It is a member and runs.
    Running,
    /// It ended by itself, as a process does whose disk failed.
    Ended(String),
    /// It was crashed.
    Down,
}

/// See the module.
pub struct Node {
    /// Its name, and its host's.
    pub name: String,
    /// The peer port of its next start.
    pub peer_port: Cell<u16>,
    setting: Rc<Setting>,
    disk: RefCell<MemDisk>,
    /// How long its disk takes.
    pub speed: DiskSpeed,
    /// Its network to its peers.
    pub net: LimitedNet,
    /// Its idea of time.
    pub clock: SimClock,
    chance: Chance,
    process: RefCell<Process>,
    handle: RefCell<Option<RaftHandle>>,
    boots: Cell<u64>,
    trouble: Cell<Trouble>,
    /// By disks that it had before.
    refused: Cell<u64>,
    orders: RefCell<Option<mpsc::UnboundedSender<Order>>>,
}

/// What a leader is asked to do.
#[derive(Debug)]
enum Order {
    /// Hand over to this member.
    MoveLeader(u64),
    /// Change the membership.
    Change(MemberChange),
}

/// How long a change of the membership may take; whoever asked looks at the members, not at the answer.
const CHANGE_WITHIN: Duration = Duration::from_secs(5);

/// What a disk is up to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Trouble {
    /// Nothing.
    #[default]
    None,
    /// Syncs fail from the next one on.
    FailingSync,
    /// So many bytes still fit.
    Full {
        /// How many.
        room: u64,
    },
    /// Power goes in this writing operation from now on.
    PowerOff {
        /// Which; 0 is the next.
        after: u64,
    },
}

impl Node {
    /// A replica on an empty disk.
    pub fn new(name: String, setting: Rc<Setting>, chance: &Chance) -> Self {
        let (min, max) = setting.disk;
        Self {
            chance: chance.fork(&name),
            name,
            peer_port: Cell::new(PEER_PORT),
            disk: RefCell::default(),
            speed: DiskSpeed::new(min, max),
            net: LimitedNet::default(),
            clock: SimClock::new(),
            process: RefCell::new(Process::Down),
            handle: RefCell::default(),
            boots: Cell::new(0),
            trouble: Cell::default(),
            refused: Cell::default(),
            orders: RefCell::default(),
            setting,
        }
    }

    /// The process, from its start to its end by itself.
    pub async fn run(self: Rc<Self>) {
        self.boots.set(self.boots.get() + 1);
        self.process.replace(Process::Starting);
        let end = match self.start().await {
            Ok(replica) => {
                let (orders, mut to) = mpsc::unbounded_channel();
                self.orders.replace(Some(orders));
                self.process.replace(Process::Running);
                loop {
                    tokio::select! {
                        why = replica.failed() => break why,
                        Some(order) = to.recv() => match order {
                            Order::MoveLeader(to) => replica.raft().transfer_leader(to).await,
                            Order::Change(change) => {
                                let raft = replica.raft().clone();
                                tokio::spawn(async move { raft.change_members(change, CHANGE_WITHIN).await });
                            }
                        },
                    }
                }
            }
            Err(error) => error.to_string(),
        };
        self.process.replace(Process::Ended(end));
    }

    async fn start(&self) -> Result<Replica, StartError> {
        let bind = |port: u16| async move {
            SimNet.bind(&format!("0.0.0.0:{port}")).await.map_err(StartError::Address)
        };
        let peer =
            self.net.bind(&format!("0.0.0.0:{}", self.peer_port.get())).await.map_err(StartError::Address)?;
        let ports = Ports { client: bind(CLIENT_PORT).await?, peer, metrics: None };
        let options = self.options();
        let address = |port: &dyn meta_raft::Listener| port.local_addr().map_err(StartError::Address);
        let mut raft = options.raft(address(&*ports.client)?, address(&*ports.peer)?)?;
        self.tune(&mut raft);
        let seams = Seams {
            clock: Arc::new(self.clock.clone()),
            rng: Arc::new(self.chance.clone()),
            disk: Arc::new(self.disk.borrow().clone()),
            net: Arc::new(self.net.clone()),
            workers: Arc::new(SimWorkers { speed: self.speed.clone(), chance: self.chance.clone() }),
        };
        let joined = |raft: &RaftHandle| drop(self.handle.replace(Some(raft.clone())));
        Replica::start_with(options, raft, seams, ports, &Shutdown::new(), joined).await
    }

    /// The peer address of its next start.
    pub fn peer_addr(&self) -> String {
        format!("{}:{}", self.name, self.peer_port.get())
    }

    fn options(&self) -> ReplicaOptions {
        // The entries of other members that have moved stay out of date, as in a real config file.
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

    /// Files as small as the runs are short.
    fn tune(&self, raft: &mut RaftOptions) {
        raft.checkpoints = CheckpointOptions {
            min_log_bytes: self.setting.checkpoint_bytes,
            kind: CheckpointKind::Disk,
            // Replicas need not agree on these.
            inline_bytes: *self.chance.pick(&[16, 16, 1 << 10]),
            cache_bytes: *self.chance.pick(&[0, 8 << 10]),
            incremental: self.boots() > self.setting.boots_with_full_checkpoints,
        };
        raft.wal = WalOptions {
            segment_bytes: self.setting.segment_bytes,
            prewrite_bytes: 0,
            cache_bytes: 64 * 1024,
            ..WalOptions::default()
        };
    }

    /// The running replica's consensus, for a look.
    pub fn handle(&self) -> Option<RaftHandle> {
        self.handle.borrow().clone()
    }

    /// What its process does.
    pub fn process(&self) -> Process {
        self.process.borrow().clone()
    }

    /// How often it was started.
    pub fn boots(&self) -> u64 {
        self.boots.get()
    }

    /// Tells a leader to hand over.
    pub fn move_leader(&self, to: u64) {
        self.order(Order::MoveLeader(to));
    }

    /// Asks a leader to change the membership.
    pub fn change_members(&self, change: MemberChange) {
        self.order(Order::Change(change));
    }

    fn order(&self, order: Order) {
        if let Some(orders) = &*self.orders.borrow() {
            // A process that just ended does nothing.
            let _ = orders.send(order);
        }
    }

    /// Whatever was on its disk is lost; the next one is empty and works.
    pub fn lose_disk(&self) {
        // A disk that is gone has refused everything.
        self.refused.set(self.refusals() + 1);
        self.disk.replace(MemDisk::default());
        self.trouble.set(Trouble::None);
    }

    /// The process is gone. What was written stays on the disk, synced or not; with a `power_cut`, only what was
    /// synced and, by its number, some of the rest.
    pub fn went_down(&self, power_cut: Option<u64>) {
        self.handle.take();
        self.orders.take();
        self.process.replace(Process::Down);
        if let Some(seed) = power_cut {
            let was_off = self.disk.borrow().is_off();
            let after = self.disk.borrow().crash(seed);
            self.disk.replace(after);
            if was_off {
                self.trouble.set(Trouble::None);
            }
            self.arm();
        }
    }

    /// Its disk behaves from now on as told.
    pub fn set_trouble(&self, trouble: Trouble) {
        self.trouble.set(trouble);
        self.arm();
    }

    fn arm(&self) {
        let disk = self.disk.borrow();
        let faults = MemDiskFaults::default();
        disk.set_faults(match self.trouble.get() {
            Trouble::None => faults,
            Trouble::FailingSync => {
                MemDiskFaults { fail_sync_at: Some(disk.syncs()), fail_syncs_after: true, ..faults }
            }
            Trouble::Full { room } => {
                MemDiskFaults { capacity_bytes: Some(disk.used_bytes() + room), ..faults }
            }
            Trouble::PowerOff { after } => {
                MemDiskFaults { power_off_at: Some(disk.operations() + after), ..faults }
            }
        });
    }

    /// How often its disks refused to write or sync.
    pub fn refusals(&self) -> u64 {
        self.refused.get() + self.disk.borrow().refusals()
    }

    /// The disk, to look at it or to damage its files.
    pub fn disk(&self) -> MemDisk {
        self.disk.borrow().clone()
    }

    /// Damages a checkpoint, the newest or the one before, or loses it. False if there is none.
    pub fn damage_checkpoint(&self, newest: bool, lost: bool) -> bool {
        let disk = self.disk();
        let mut files = disk.list(Path::new(CHECKPOINT_DIR)).unwrap_or_default();
        files.retain(|name| name.starts_with("generation-"));
        let at = files.len().saturating_sub(if newest { 1 } else { 2 });
        let Some(name) = files.get(at) else { return false };
        self.damage(&Path::new(CHECKPOINT_DIR).join(name), lost);
        true
    }

    /// Returns the names of the finished tables of values, or of versions.
    pub fn tables(&self, values: bool) -> Vec<String> {
        let mut files = self.disk().list(Path::new(TABLE_DIR)).unwrap_or_default();
        files.retain(|name| name.starts_with("values-") == values && !name.contains('.'));
        files
    }

    /// Damages or loses a random table of values, or of versions. False if there is none.
    pub fn damage_table(&self, values: bool, lost: bool) -> bool {
        let files = self.tables(values);
        if !files.is_empty() {
            self.damage(&Path::new(TABLE_DIR).join(self.chance.pick(&files)), lost);
        }
        !files.is_empty()
    }

    fn damage(&self, path: &Path, lost: bool) {
        let disk = self.disk();
        if lost {
            return disk.lose(path);
        }
        let mut bytes = disk.contents(path).unwrap_or_default();
        let at = self.chance.below(bytes.len().max(1) as u64) as usize;
        if let Some(byte) = bytes.get_mut(at) {
            *byte ^= 1 << self.chance.below(8);
        }
        disk.put(path, bytes);
    }

    /// True if it has a checkpoint.
    pub fn has_checkpoint(&self) -> bool {
        let files = self.disk().list(Path::new(CHECKPOINT_DIR)).unwrap_or_default();
        files.iter().any(|name| name.starts_with("generation-"))
    }
}
