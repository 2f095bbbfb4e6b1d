//! Defines the options of a replica's consensus layer, with their defaults and validation.

pub(crate) mod raft;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kv_types::seams::{Clock, Rng};

use self::raft::openraft_config;
use crate::error::StartError;
use crate::seams::net::Net;
use crate::seams::workers::Workers;

/// One entry of `cluster.initial`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialMember {
    /// The replica's name.
    pub name: String,
    /// The replica's peer address, `host:port`.
    pub peer_addr: String,
}

impl InitialMember {
    /// A member of which only the address is known, as from DNS. The address stands in for its name.
    pub fn unnamed(peer_addr: String) -> Self {
        Self { name: peer_addr.clone(), peer_addr }
    }
}

/// The configuration of a replica's Raft layer.
#[derive(Debug, Clone)]
pub struct RaftOptions {
    /// The cluster's name. Replicas reject peers that have another one.
    pub cluster_name: String,
    /// This replica's name, one of `initial` on the first start of a new cluster.
    pub node_name: String,
    /// Directory for the log, checkpoints and identity. It is created if absent, and locked while in use.
    pub data_dir: PathBuf,
    /// The address advertised to peers, `host:port`.
    pub peer_addr: String,
    /// The address advertised to clients, `host:port`.
    pub client_addr: String,
    /// The members that form the cluster. Later starts use the list only to find peers and to check the directory.
    pub initial: Vec<InitialMember>,
    /// Start as the only member of a new cluster, with the data in this directory. Use it after a permanent loss of
    /// quorum. Acknowledged writes that never reached this member are lost.
    pub force_new_cluster: bool,
    /// Maximum number of learners that await promotion by an operator. Automatically promoted members do not count.
    pub max_learners: usize,
    /// Heartbeat interval, election timeouts and peer timeouts.
    pub timing: Timing,
    /// When and in which format checkpoints are written.
    pub checkpoints: CheckpointOptions,
    /// Limits on the commands in flight.
    pub proposer: ProposerOptions,
    /// Segment size and other settings of the write-ahead log.
    pub wal: raft_storage::WalOptions,
}

impl RaftOptions {
    /// Validates the timing and, if the data directory is empty, the initial members.
    pub fn check(&self) -> Result<(), StartError> {
        openraft_config(self)?;
        let mut entries = std::fs::read_dir(&self.data_dir).into_iter().flatten().flatten();
        if entries.any(|entry| entry.file_name() != "lost+found") {
            return Ok(());
        }
        check_initial_members(self)
    }
}

/// How a replica forms and rejoins its cluster: see [`Startup`](crate::Startup). By default all are off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JoinOptions {
    /// Form a new cluster once a majority of [`RaftOptions::initial`] is present. The risk: a wiped member and one that
    /// never started can form a second cluster while the others are unreachable.
    pub form_by_majority: bool,
    /// Keep the peer address that the membership has, even if [`RaftOptions::peer_addr`] differs.
    pub keep_peer_addr: bool,
    /// Join a running cluster of another name than [`RaftOptions::cluster_name`], and take that name, if the cluster has
    /// a member slot for this replica's address.
    pub adopt_name: bool,
}

/// Validates `cluster.initial`: names are unique and include this replica.
pub(crate) fn check_initial_members(options: &RaftOptions) -> Result<(), StartError> {
    let mut names: Vec<_> = options.initial.iter().map(|m| m.name.as_str()).collect();
    names.sort_unstable();
    if names.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(StartError::Config("cluster.initial contains a duplicate replica name".into()));
    }
    if !names.contains(&options.node_name.as_str()) {
        let name = &options.node_name;
        return Err(StartError::Config(format!(
            "cluster.initial does not name this replica, {name:?}; it lists {}",
            names.join(", ")
        )));
    }
    Ok(())
}

/// Intervals and timeouts of Raft and the peer protocol.
///
/// After each message from the leader, a follower honors the leader's lease for `election_max`, and votes for no other
/// candidate. Its election timeout, a random time between `election_min` and `election_max`, starts only when that
/// lease expires. It therefore campaigns after `election_max + election_min` to `2 * election_max` of silence: 1.3 to
/// 1.6 s by default. A leader whose process has exited, or is silent for `failure_timeout`, is replaced sooner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Interval between the leader's heartbeats. Must be less than `election_min`.
    pub heartbeat: Duration,
    /// Lower bound of the random wait that follows the leader's lease. Must be less than `election_max`.
    pub election_min: Duration,
    /// Upper bound of that wait, and the duration of the leader's lease.
    pub election_max: Duration,
    /// How long the leader's process may be silent before a quorum of followers replaces it: at least 300 ms, or zero
    /// for no such limit. `None` means 450 ms, or no limit if one of the three durations above exceeds its default.
    pub failure_timeout: Option<Duration>,
    /// Minimum timeout of a heartbeat, a pre-vote and a read index round. openraft passes the heartbeat interval, which is
    /// too short for a busy peer. Votes and appends wait for a disk, and get at least 6 s.
    pub append_floor: Duration,
    /// The longest time for which an interrupted fetch of a checkpoint retries one peer without progress. The transfer as
    /// a whole has no deadline.
    pub install: Duration,
    /// Timeout of a connection attempt, including the hello. It grows to four times this while attempts time out.
    pub connect: Duration,
}

impl Default for Timing {
    /// The defaults suit processes that share few CPUs: a follower must miss six heartbeats before it campaigns, so a
    /// heartbeat that waits for a CPU causes no election. Halving the heartbeat interval doubles an idle replica's CPU
    /// use.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(200),
            election_min: Duration::from_millis(500),
            election_max: Duration::from_millis(800),
            failure_timeout: None,
            append_floor: Duration::from_secs(1),
            install: Duration::from_secs(30),
            connect: Duration::from_secs(1),
        }
    }
}

/// Four beacons must be missing in a row. That outlasts one TCP retransmission, which takes at least 200 ms.
const DEFAULT_FAILURE_TIMEOUT: Duration = Duration::from_millis(450);
/// Three beacon intervals.
const MIN_FAILURE_TIMEOUT: Duration = Duration::from_millis(300);

impl Timing {
    /// Returns the failure timeout that applies, if any. An operator who has raised another timing expects longer
    /// pauses to be tolerated, so the default does not apply then.
    pub(crate) fn effective_failure_timeout(&self) -> Option<Duration> {
        let default = Self::default();
        let is_raised = self.heartbeat > default.heartbeat
            || self.election_min > default.election_min
            || self.election_max > default.election_max;
        let timeout = self.failure_timeout.or((!is_raised).then_some(DEFAULT_FAILURE_TIMEOUT));
        timeout.filter(|timeout| !timeout.is_zero())
    }

    fn check_failure_timeout(&self) -> Result<(), StartError> {
        match self.effective_failure_timeout() {
            Some(timeout) if timeout < MIN_FAILURE_TIMEOUT => Err(StartError::Config(format!(
                "invalid Raft timing: raft.failure-timeout is {timeout:?}; use at least {MIN_FAILURE_TIMEOUT:?}, or 0s \
                 to turn it off"
            ))),
            _ => Ok(()),
        }
    }
}

/// The storage format of checkpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CheckpointKind {
    /// A write-once sled database.
    #[default]
    Sled,
    /// Plain sorted files on the `Disk` seam, for the simulator.
    Disk,
}

/// Checkpoint settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointOptions {
    /// The log growth, in bytes, by which a checkpoint is due. If the last generation is larger, its size applies.
    pub min_log_bytes: u64,
    /// The storage format.
    pub kind: CheckpointKind,
    /// Values up to this size stay in memory. A checkpoint moves larger ones to disk.
    pub inline_bytes: u64,
    /// Memory for values that are on disk, in bytes.
    pub cache_bytes: u64,
}

impl Default for CheckpointOptions {
    fn default() -> Self {
        Self {
            min_log_bytes: 64 << 20,
            kind: CheckpointKind::Sled,
            inline_bytes: 1 << 10,
            cache_bytes: 128 << 20,
        }
    }
}

/// Values up to this size are never stored separately. The reference to one would be about as large, and a transfer
/// tells the two forms of a version apart by their lengths.
const MIN_INLINE_BYTES: u64 = 16;

impl CheckpointOptions {
    /// True if the version has a value in memory that belongs on disk.
    pub(crate) fn is_large(&self, version: &state_machine::Version) -> bool {
        version.content().value.len() as u64 > self.inline_bytes.max(MIN_INLINE_BYTES)
    }

    /// The size at which a table is complete. Merging one must fit into the space that the NOSPACE alarm leaves.
    pub(crate) fn table_bytes(&self) -> u64 {
        self.min_log_bytes.clamp(4 << 10, 64 << 20)
    }
}

/// Limits on the commands that one replica has in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProposerOptions {
    /// Maximum number of commands in flight. Above it, those of the caller with the longest backlog are rejected as
    /// overloaded. Keep it below the state's deduplication window.
    pub max_commands: usize,
    /// Maximum total size of the commands in flight, in bytes.
    pub max_bytes: usize,
    /// Maximum number of batches in flight. At the limit, new commands accumulate in the next batch.
    pub max_batches: usize,
}

impl Default for ProposerOptions {
    fn default() -> Self {
        Self { max_commands: 16_384, max_bytes: 64 * 1024 * 1024, max_batches: 2 }
    }
}

/// The interfaces to time, randomness, disk, network and threads. The simulator replaces all of them.
#[derive(Clone)]
pub struct Seams {
    /// Monotonic time.
    pub clock: Arc<dyn Clock>,
    /// Source of randomness.
    pub rng: Arc<dyn Rng>,
    /// The disk under the data directory.
    pub disk: Arc<dyn raft_storage::Disk>,
    /// The network between replicas.
    pub net: Arc<dyn Net>,
    /// Threads for blocking work.
    pub workers: Arc<dyn Workers>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_failure_timeout_yields_to_raised_timings() {
        let (default, ms) = (Timing::default(), Duration::from_millis);
        for (timing, expected) in [
            (default, Some(ms(450))),
            (Timing { heartbeat: ms(50), ..default }, Some(ms(450))),
            (Timing { heartbeat: ms(499), ..default }, None),
            (Timing { election_min: ms(799), ..default }, None),
            (Timing { election_max: ms(5000), ..default }, None),
            (Timing { election_max: ms(5000), failure_timeout: Some(ms(300)), ..default }, Some(ms(300))),
            (Timing { failure_timeout: Some(ms(0)), ..default }, None),
        ] {
            assert_eq!(timing.effective_failure_timeout(), expected, "{timing:?}");
            timing.check_failure_timeout().unwrap();
        }
        let error = Timing { failure_timeout: Some(ms(299)), ..default }.check_failure_timeout().unwrap_err();
        assert!(error.to_string().contains("raft.failure-timeout is 299ms; use at least 300ms"), "{error}");
    }
}
