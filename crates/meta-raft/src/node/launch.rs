//! The tasks of a replica's Raft part, and what they share.

use std::sync::Arc;

use meta_types::Origin;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::Tasks;
use super::handle::{Inner, RaftHandle};
use super::peer_server::{PeerServer, Running};
use crate::adapter::Raft;
use crate::adapter::log_store::{FlushTimes, Flusher};
use crate::adapter::state_machine::StateMachine;
use crate::bootstrap::data_dir::DataDir;
use crate::bootstrap::discovery::{Candidate, Forming};
use crate::bootstrap::recover::Start;
use crate::checkpoint::store::Checkpoints;
use crate::config::{RaftOptions, Seams};
use crate::leader::forwarder::Courier;
use crate::leader::handler::LeaderDesk;
use crate::leader::read_index::{ReadQueue, ReadRounds};
use crate::maintenance::checkpoints::CheckpointDriver;
use crate::maintenance::cluster::Upkeep;
use crate::maintenance::feature_level::LevelMark;
use crate::membership::forwarder::ChangeCourier;
use crate::membership::handler::MemberDesk;
use crate::monitor::disk_space::DiskWatch;
use crate::monitor::integrity::IntegrityWatch;
use crate::monitor::leader_failure::DeathWatch;
use crate::monitor::removal::RemovalWatch;
use crate::monitor::slow_disk::FlushWatch;
use crate::monitor::status::StatusTask;
use crate::propose::proposer::Proposer;
use crate::state::State;
use crate::state::hook::ApplyHook;
use crate::state::lease_clock::LeaseClock;
use crate::transport::peers::Peers;
use crate::types::member_record::MemberV1;
use crate::types::status::RaftStatus;

/// What is shared between the tasks.
pub(crate) struct Parts {
    pub(crate) state: Arc<State>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) reads: Arc<ReadQueue>,
    pub(crate) lease_clock: Arc<LeaseClock>,
    pub(crate) flush_times: Arc<FlushTimes>,
}

impl Parts {
    pub(crate) fn new(options: &RaftOptions, seams: &Seams, disk: &DataDir, start: Start) -> Self {
        let state = Arc::new(State::new(start.core, start.membership));
        let origin = Origin { member: disk.identity.member_id, boot: seams.rng.next_u64().max(1) };
        Self {
            checkpoints: Arc::new(Checkpoints::new(
                seams.workers.clone(),
                disk.generations.clone(),
                state.clone(),
                start.newest,
            )),
            state,
            proposer: Arc::new(Proposer::new(origin, options.proposer)),
            reads: Arc::new(ReadQueue::new()),
            lease_clock: Arc::new(LeaseClock::new(seams.clock.clone())),
            flush_times: Arc::default(),
        }
    }

    pub(crate) fn state_machine(&self, hook: Arc<dyn ApplyHook>) -> StateMachine {
        StateMachine {
            state: self.state.clone(),
            checkpoints: self.checkpoints.clone(),
            hook,
            proposer: self.proposer.clone(),
            lease_clock: self.lease_clock.clone(),
        }
    }
}

/// Everything but openraft itself.
pub(crate) struct Launch {
    pub(crate) options: RaftOptions,
    pub(crate) seams: Seams,
    pub(crate) disk: DataDir,
    pub(crate) forming: Arc<Forming>,
    pub(crate) server: Arc<PeerServer>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) parts: Parts,
}

impl Launch {
    /// Starts every task beside openraft.
    pub(crate) fn run(
        self,
        raft: Raft,
        mut tasks: JoinSet<()>,
        flusher: Flusher,
        grown: Arc<Notify>,
    ) -> RaftHandle {
        let desk = LeaderDesk {
            raft: raft.clone(),
            lease_clock: self.parts.lease_clock.clone(),
            read_timeout: self.options.timing.append_floor,
        };
        let cluster_id = self.disk.identity.cluster_id;
        let member_id = self.disk.identity.member_id;
        let (to, status) = watch::channel(RaftStatus { member_id, cluster_id, ..RaftStatus::default() });
        let members = self.members(&raft, &status);
        let room = Arc::new(self.disk_watch());
        let leader_left = Arc::new(Notify::new());
        *self.server.running.write() = Some(Arc::new(Running {
            cluster_id,
            member_id,
            raft: raft.clone(),
            desk: desk.clone(),
            members: members.clone(),
            checkpoints: self.parts.checkpoints.clone(),
            leader_left: leader_left.clone(),
        }));
        tasks.spawn(self.status_task(&raft, to).run());
        tasks.spawn(self.courier(&desk, &status).run());
        tasks.spawn(self.read_rounds(&desk, &status).run());
        tasks.spawn(self.checkpoint_driver(&raft, grown, room.clone()).run());
        tasks.spawn(self.flush_watch(&raft, &status).run());
        tasks.spawn(self.upkeep(&members).run());
        tasks.spawn(self.removal_watch(&status).run());
        tasks.spawn(self.death_watch(&raft, &status, leader_left).run());
        let level_mark = self.level_mark();
        let identity = level_mark.writing.clone();
        tasks.spawn(level_mark.run());
        tasks.spawn(self.integrity_watch(&status).run());
        let Self { disk, peers, parts, .. } = self;
        let Parts { state, checkpoints, proposer, reads, lease_clock, flush_times } = parts;
        let lock = disk.lock;
        let tasks = Tasks { tasks, flusher, checkpoints: checkpoints.clone(), identity, peers, _lock: lock };
        let (wal, tasks) = (disk.wal, Mutex::new(Some(tasks)));
        let inner = Inner {
            proposer,
            reads,
            state,
            status,
            lease_clock,
            flush_times,
            wal,
            checkpoints,
            members,
            disk: room,
            raft,
            tasks,
        };
        RaftHandle { inner: Arc::new(inner) }
    }

    fn members(&self, raft: &Raft, status: &watch::Receiver<RaftStatus>) -> ChangeCourier {
        let desk = MemberDesk {
            raft: raft.clone(),
            state: self.parts.state.clone(),
            patience: 3 * self.options.timing.election_max,
            max_learners: self.options.max_learners,
        };
        ChangeCourier { desk, peers: self.peers.clone(), status: status.clone() }
    }

    fn status_task(&self, raft: &Raft, to: watch::Sender<RaftStatus>) -> StatusTask {
        StatusTask {
            cluster_id: self.disk.identity.cluster_id,
            raft: raft.clone(),
            forming: self.forming.clone(),
            state: self.parts.state.clone(),
            reads: self.parts.reads.clone(),
            proposer: self.parts.proposer.clone(),
            to,
        }
    }

    fn courier(&self, desk: &LeaderDesk, status: &watch::Receiver<RaftStatus>) -> Courier {
        Courier {
            proposer: self.parts.proposer.clone(),
            desk: desk.clone(),
            peers: self.peers.clone(),
            status: status.clone(),
        }
    }

    fn read_rounds(&self, desk: &LeaderDesk, status: &watch::Receiver<RaftStatus>) -> ReadRounds {
        ReadRounds {
            queue: self.parts.reads.clone(),
            desk: desk.clone(),
            peers: self.peers.clone(),
            status: status.clone(),
            round_timeout: self.options.timing.append_floor,
        }
    }

    fn death_watch(
        &self,
        raft: &Raft,
        status: &watch::Receiver<RaftStatus>,
        left: Arc<Notify>,
    ) -> DeathWatch {
        DeathWatch { raft: raft.clone(), peers: self.peers.clone(), status: status.clone(), left }
    }

    fn disk_watch(&self) -> DiskWatch {
        DiskWatch {
            disk: self.seams.disk.clone(),
            dir: self.options.data_dir.clone(),
            workers: self.seams.workers.clone(),
            state: self.parts.state.clone(),
            segment_bytes: self.options.wal.segment_bytes,
        }
    }

    fn level_mark(&self) -> LevelMark {
        LevelMark {
            identity: self.disk.identity.clone(),
            dir: self.options.data_dir.clone(),
            disk: self.seams.disk.clone(),
            workers: self.seams.workers.clone(),
            state: self.parts.state.clone(),
            wal: self.disk.wal.clone(),
            writing: Arc::default(),
        }
    }

    fn removal_watch(&self, status: &watch::Receiver<RaftStatus>) -> RemovalWatch {
        RemovalWatch {
            me: Candidate::new(self.disk.identity.member_id, &self.options),
            options: self.options.clone(),
            seams: self.seams.clone(),
            reads: self.parts.reads.clone(),
            state: self.parts.state.clone(),
            status: status.clone(),
        }
    }

    fn integrity_watch(&self, status: &watch::Receiver<RaftStatus>) -> IntegrityWatch {
        IntegrityWatch {
            state: self.parts.state.clone(),
            checkpoints: self.parts.checkpoints.clone(),
            proposer: self.parts.proposer.clone(),
            peers: self.peers.clone(),
            status: status.clone(),
        }
    }

    fn checkpoint_driver(&self, raft: &Raft, grown: Arc<Notify>, room: Arc<DiskWatch>) -> CheckpointDriver {
        CheckpointDriver {
            checkpoints: self.parts.checkpoints.clone(),
            wal: self.disk.wal.clone(),
            grown,
            applied: self.parts.state.applied(),
            state: self.parts.state.clone(),
            raft: raft.clone(),
            room,
            options: self.options.checkpoints,
        }
    }

    fn flush_watch(&self, raft: &Raft, status: &watch::Receiver<RaftStatus>) -> FlushWatch {
        FlushWatch {
            times: self.parts.flush_times.clone(),
            clock: self.seams.clock.clone(),
            raft: raft.clone(),
            status: status.clone(),
            limit: self.options.timing.election_max,
        }
    }

    fn upkeep(&self, members: &ChangeCourier) -> Upkeep {
        Upkeep {
            cluster_name: self.options.cluster_name.clone(),
            mine: MemberV1 {
                name: self.options.node_name.clone(),
                peer_addr: self.options.peer_addr.clone(),
                client_addr: self.options.client_addr.clone(),
            },
            members: members.clone(),
            proposer: self.parts.proposer.clone(),
        }
    }
}
