//! Builds the state that the background tasks share, and spawns them.

use std::sync::Arc;

use kv_types::Origin;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;

use super::Tasks;
use super::caller_check::CallerCheck;
use super::checkpoint_server::Installer;
use super::handle::{Inner, RaftHandle};
use super::peer_server::{PeerServer, Running};
use super::refill::Refill;
use crate::adapter::Raft;
use crate::adapter::flush_times::FlushTimes;
use crate::adapter::log_store::{Flusher, LogStore};
use crate::adapter::state_machine::StateMachine;
use crate::bootstrap::data_dir::DataDir;
use crate::bootstrap::discovery::{Candidate, Discovery};
use crate::bootstrap::recover::Start;
use crate::checkpoint::store::Checkpoints;
use crate::config::{JoinOptions, RaftOptions, Seams};
use crate::leader::clocks::ClockService;
use crate::leader::forwarder::BatchForwarder;
use crate::leader::handler::LeaderHandler;
use crate::leader::read_index::{ReadQueue, ReadRounds};
use crate::maintenance::checkpoints::CheckpointScheduler;
use crate::maintenance::cluster::ClusterMaintenance;
use crate::maintenance::defragment::MAX_QUEUED_REQUESTS;
use crate::maintenance::feature_level::FeatureLevelMarker;
use crate::membership::forwarder::ChangeForwarder;
use crate::membership::handler::MembershipHandler;
use crate::monitor::commit_stall::{CommitStallMonitor, STALL_LIMIT};
use crate::monitor::connections::ConnectionMonitor;
use crate::monitor::disk_space::DiskSpaceMonitor;
use crate::monitor::integrity::IntegrityMonitor;
use crate::monitor::leader_failure::LeaderFailureMonitor;
use crate::monitor::leader_silence::LeaderSilenceMonitor;
use crate::monitor::peer_health::PeerHealthMonitor;
use crate::monitor::removal::RemovalMonitor;
use crate::monitor::repair::TableRepair;
use crate::monitor::round_trip::RoundTripMonitor;
use crate::monitor::slow_disk::SlowDiskMonitor;
use crate::monitor::status::StatusPublisher;
use crate::monitor::suspicion::Suspicion;
use crate::monitor::tables::TableMonitor;
use crate::propose::proposer::Proposer;
use crate::state::State;
use crate::state::election_hold::ElectionHold;
use crate::state::hook::ApplyHook;
use crate::state::lease_clock::LeaseClock;
use crate::transport::beacon::Beacons;
use crate::transport::peers::{LocalIdentity, Peers};
use crate::types::member_record::MemberV1;
use crate::types::status::RaftStatus;

/// The components that openraft and the background tasks share.
pub(crate) struct Parts {
    pub(crate) state: Arc<State>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) reads: Arc<ReadQueue>,
    pub(crate) lease_clock: Arc<LeaseClock>,
    pub(crate) flush_times: Arc<FlushTimes>,
    pub(crate) hold: Arc<ElectionHold>,
}

impl Parts {
    pub(crate) fn new(options: &RaftOptions, seams: &Seams, disk: &DataDir, start: Start) -> Self {
        let state = Arc::new(State::new(start.core, start.membership));
        state.is_trusted.send_replace(!disk.has_diverged);
        let origin = Origin { member: disk.identity.member_id, boot: seams.rng.next_u64().max(1) };
        Self {
            checkpoints: Arc::new(Checkpoints::new(
                seams.workers.clone(),
                disk.storage.clone(),
                state.clone(),
                start.newest,
                start.tables,
            )),
            state,
            proposer: Arc::new(Proposer::new(origin, options.proposer)),
            reads: Arc::new(ReadQueue::new()),
            lease_clock: Arc::new(LeaseClock::new(seams.clock.clone())),
            flush_times: Arc::default(),
            hold: Arc::new(ElectionHold::new(disk.identity.member_id, options.timing.election_min)),
        }
    }

    pub(crate) fn state_machine(&self, log: LogStore, hook: Arc<dyn ApplyHook>) -> StateMachine {
        StateMachine {
            log,
            state: self.state.clone(),
            checkpoints: self.checkpoints.clone(),
            hook,
            proposer: self.proposer.clone(),
            lease_clock: self.lease_clock.clone(),
        }
    }
}

/// The inputs from which the background tasks are built.
pub(crate) struct Launch {
    pub(crate) options: RaftOptions,
    pub(crate) join: JoinOptions,
    pub(crate) seams: Seams,
    pub(crate) disk: DataDir,
    pub(crate) discovery: Arc<Discovery>,
    pub(crate) server: Arc<PeerServer>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) parts: Parts,
}

impl Launch {
    /// Spawns the background tasks, opens the peer server to members, and returns the handle.
    pub(crate) fn run(
        self,
        raft: Raft,
        mut tasks: JoinSet<()>,
        flusher: Flusher,
        log: LogStore,
    ) -> RaftHandle {
        let handler = self.leader_handler(&raft, &log);
        let LocalIdentity { cluster_id, member_id, .. } = self.peers.me;
        let (to, status) = watch::channel(RaftStatus { member_id, cluster_id, ..RaftStatus::default() });
        let members = self.members(&handler, &status);
        let disk_space = Arc::new(self.disk_space_monitor());
        let (leader_left, suspicion) = self.monitor_leader(&raft, &status, &mut tasks);
        let clocks = Arc::new(self.clock_service(&status));
        *self.server.running.write() = Some(Arc::new(Running {
            cluster_id,
            member_id,
            raft: raft.clone(),
            wal: self.disk.wal.clone(),
            handler: handler.clone(),
            members: members.clone(),
            reads: self.parts.reads.clone(),
            checkpoints: self.parts.checkpoints.clone(),
            installer: Installer::new(raft.clone(), log.clone(), self.parts.checkpoints.clone()),
            leader_left,
            suspicion,
            beacons: Beacons::new(self.seams.workers.clone()),
            callers: self.caller_check(&status),
            clocks: clocks.clone(),
        }));
        tasks.spawn(self.status_publisher(&raft, to).run());
        tasks.spawn(self.forwarder(&handler, &status).run());
        tasks.spawn(self.read_rounds(&handler, &status).run());
        let (defragment, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        tasks.spawn(self.checkpoint_scheduler(&raft, log.grown(), disk_space.clone()).run(requests));
        tasks.spawn(self.refill(&raft, log, &status).run());
        tasks.spawn(self.slow_disk_monitor(&handler, &status).run());
        tasks.spawn(self.commit_stall_monitor(&handler, &status).run());
        tasks.spawn(ConnectionMonitor { peers: self.peers.clone(), status: status.clone() }.run());
        tasks.spawn(self.cluster_maintenance(&members).run());
        tasks.spawn(PeerHealthMonitor { handler: members.handler.clone(), status: status.clone() }.run());
        tasks.spawn(self.removal_monitor(&status).run());
        let feature_level_marker = self.feature_level_marker();
        let identity = feature_level_marker.writing.clone();
        tasks.spawn(feature_level_marker.run());
        tasks.spawn(self.integrity_monitor(&status).run());
        tasks.spawn(self.round_trip_monitor(&status).run());
        tasks.spawn(TableMonitor { checkpoints: self.parts.checkpoints.clone() }.run());
        let Self { disk, peers, parts, seams, .. } = self;
        let Parts { state, checkpoints, proposer, reads, flush_times, .. } = parts;
        let lock = disk.lock;
        let tasks = Tasks { tasks, flusher, checkpoints: checkpoints.clone(), identity, peers, _lock: lock };
        let (wal, tasks) = (disk.wal, Mutex::new(Some(tasks)));
        let inner = Inner {
            proposer,
            reads,
            state,
            status,
            flush_times,
            clock: seams.clock,
            clocks,
            commit_times: disk.commit_times,
            wal,
            checkpoints,
            members,
            disk: disk_space,
            defragment,
            raft,
            tasks,
        };
        RaftHandle { inner: Arc::new(inner) }
    }

    pub(crate) fn table_repair(&self) -> TableRepair {
        TableRepair {
            checkpoints: self.parts.checkpoints.clone(),
            state: self.parts.state.clone(),
            wal: self.disk.wal.clone(),
            peers: self.peers.clone(),
            discovery: self.discovery.clone(),
            options: self.options.clone(),
        }
    }

    fn leader_handler(&self, raft: &Raft, log: &LogStore) -> LeaderHandler {
        LeaderHandler {
            raft: raft.clone(),
            lease_clock: self.parts.lease_clock.clone(),
            read_timeout: self.options.timing.append_floor,
            log: log.clone(),
            flush_times: self.parts.flush_times.clone(),
            hold: self.parts.hold.clone(),
            stall: Arc::default(),
        }
    }

    fn clock_service(&self, status: &watch::Receiver<RaftStatus>) -> ClockService {
        ClockService {
            tally: Mutex::default(),
            clock: self.seams.clock.clone(),
            lease_clock: self.parts.lease_clock.clone(),
            peers: self.peers.clone(),
            status: status.clone(),
        }
    }

    fn members(&self, leader: &LeaderHandler, status: &watch::Receiver<RaftStatus>) -> ChangeForwarder {
        let handler = MembershipHandler {
            member_id: self.disk.identity.member_id,
            raft: leader.raft.clone(),
            leader: leader.clone(),
            state: self.parts.state.clone(),
            unreachable_after: 3 * self.options.timing.election_max,
            max_learners: self.options.max_learners,
        };
        ChangeForwarder { handler, peers: self.peers.clone(), status: status.clone() }
    }

    fn refill(&self, raft: &Raft, log: LogStore, status: &watch::Receiver<RaftStatus>) -> Refill {
        Refill {
            raft: raft.clone(),
            wal: self.disk.wal.clone(),
            log,
            state: self.parts.state.clone(),
            checkpoints: self.parts.checkpoints.clone(),
            proposer: self.parts.proposer.clone(),
            peers: self.peers.clone(),
            workers: self.seams.workers.clone(),
            status: status.clone(),
        }
    }

    fn caller_check(&self, status: &watch::Receiver<RaftStatus>) -> CallerCheck {
        CallerCheck {
            discovery: self.discovery.clone(),
            peers: self.peers.clone(),
            reads: self.parts.reads.clone(),
            state: self.parts.state.clone(),
            status: status.clone(),
        }
    }

    fn status_publisher(&self, raft: &Raft, to: watch::Sender<RaftStatus>) -> StatusPublisher {
        StatusPublisher {
            cluster_id: self.disk.identity.cluster_id,
            raft: raft.clone(),
            discovery: self.discovery.clone(),
            peers: self.peers.clone(),
            state: self.parts.state.clone(),
            reads: self.parts.reads.clone(),
            proposer: self.parts.proposer.clone(),
            to,
        }
    }

    fn forwarder(&self, handler: &LeaderHandler, status: &watch::Receiver<RaftStatus>) -> BatchForwarder {
        BatchForwarder {
            proposer: self.parts.proposer.clone(),
            handler: handler.clone(),
            peers: self.peers.clone(),
            status: status.clone(),
        }
    }

    fn read_rounds(&self, handler: &LeaderHandler, status: &watch::Receiver<RaftStatus>) -> ReadRounds {
        ReadRounds {
            queue: self.parts.reads.clone(),
            handler: handler.clone(),
            peers: self.peers.clone(),
            status: status.clone(),
            round_timeout: self.options.timing.append_floor,
        }
    }

    /// Spawns the tasks that detect a failed leader, and returns what the peer server shares with them.
    fn monitor_leader(
        &self,
        raft: &Raft,
        status: &watch::Receiver<RaftStatus>,
        tasks: &mut JoinSet<()>,
    ) -> (Arc<Notify>, Arc<Suspicion>) {
        let (left, suspicion) = (Arc::new(Notify::new()), Arc::new(Suspicion::new()));
        let (raft, peers, status) = (raft.clone(), self.peers.clone(), status.clone());
        if let Some(timeout) = self.options.timing.effective_failure_timeout() {
            let silence = LeaderSilenceMonitor {
                raft: raft.clone(),
                peers: peers.clone(),
                status: status.clone(),
                suspicion: suspicion.clone(),
                timeout,
            };
            tasks.spawn(silence.run());
        }
        tasks.spawn(LeaderFailureMonitor { raft, peers, status, left: left.clone() }.run());
        (left, suspicion)
    }

    fn disk_space_monitor(&self) -> DiskSpaceMonitor {
        DiskSpaceMonitor {
            disk: self.seams.disk.clone(),
            dir: self.options.data_dir.clone(),
            workers: self.seams.workers.clone(),
            state: self.parts.state.clone(),
            wal: self.disk.wal.clone(),
            checkpoints: self.parts.checkpoints.clone(),
            segment_bytes: self.options.wal.segment_bytes,
            log_disk: self.disk.log_disk.clone(),
        }
    }

    fn feature_level_marker(&self) -> FeatureLevelMarker {
        FeatureLevelMarker {
            identity: self.disk.identity.clone(),
            dir: self.options.data_dir.clone(),
            disk: self.seams.disk.clone(),
            workers: self.seams.workers.clone(),
            state: self.parts.state.clone(),
            writing: Arc::default(),
        }
    }

    fn removal_monitor(&self, status: &watch::Receiver<RaftStatus>) -> RemovalMonitor {
        RemovalMonitor {
            me: Candidate::new(self.disk.identity.member_id, &self.options),
            options: self.options.clone(),
            seams: self.seams.clone(),
            reads: self.parts.reads.clone(),
            state: self.parts.state.clone(),
            status: status.clone(),
            rival: self.peers.rival.subscribe(),
        }
    }

    fn integrity_monitor(&self, status: &watch::Receiver<RaftStatus>) -> IntegrityMonitor {
        IntegrityMonitor {
            data_dir: self.options.data_dir.clone(),
            seams: self.seams.clone(),
            reads: self.parts.reads.clone(),
            state: self.parts.state.clone(),
            checkpoints: self.parts.checkpoints.clone(),
            proposer: self.parts.proposer.clone(),
            peers: self.peers.clone(),
            status: status.clone(),
        }
    }

    fn round_trip_monitor(&self, status: &watch::Receiver<RaftStatus>) -> RoundTripMonitor {
        RoundTripMonitor { peers: self.peers.clone(), status: status.clone() }
    }

    fn checkpoint_scheduler(
        &self,
        raft: &Raft,
        grown: Arc<Notify>,
        disk_space: Arc<DiskSpaceMonitor>,
    ) -> CheckpointScheduler {
        CheckpointScheduler {
            member_id: self.disk.identity.member_id,
            checkpoints: self.parts.checkpoints.clone(),
            wal: self.disk.wal.clone(),
            grown,
            applied: self.parts.state.applied(),
            state: self.parts.state.clone(),
            raft: raft.clone(),
            disk_space,
            options: self.options.checkpoints,
            purge_requested: 0.into(),
        }
    }

    fn slow_disk_monitor(
        &self,
        handler: &LeaderHandler,
        status: &watch::Receiver<RaftStatus>,
    ) -> SlowDiskMonitor {
        SlowDiskMonitor {
            times: self.parts.flush_times.clone(),
            handler: handler.clone(),
            status: status.clone(),
            margin: self.options.timing.election_max,
        }
    }

    fn commit_stall_monitor(
        &self,
        handler: &LeaderHandler,
        status: &watch::Receiver<RaftStatus>,
    ) -> CommitStallMonitor {
        let limit = STALL_LIMIT.max(2 * self.options.timing.election_max);
        CommitStallMonitor { stall: handler.stall.clone(), status: status.clone(), limit }
    }

    /// True if the membership applied at startup lists the configured peer address. A difference that appears later
    /// then comes from `member update`, and must not be reverted.
    fn peer_addr_is_unchanged(&self) -> bool {
        let applied = self.parts.state.membership.lock();
        let listed = applied.membership().get_node(&self.disk.identity.member_id);
        listed.is_some_and(|listed| listed.peer_addr == self.options.peer_addr)
    }

    fn cluster_maintenance(&self, members: &ChangeForwarder) -> ClusterMaintenance {
        ClusterMaintenance {
            cluster_name: self.options.cluster_name.clone(),
            mine: MemberV1 {
                name: self.options.node_name.clone(),
                peer_addr: self.options.peer_addr.clone(),
                client_addr: self.options.client_addr.clone(),
            },
            keep_peer_addr: self.join.keep_peer_addr || self.peer_addr_is_unchanged(),
            discovery: self.discovery.clone(),
            members: members.clone(),
            proposer: self.parts.proposer.clone(),
        }
    }
}
