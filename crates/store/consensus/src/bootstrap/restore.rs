//! Builds a data directory from a snapshot, and provides the steps that `force_new_cluster` shares.
//!
//! Both produce a checkpoint with a new cluster id in which this replica is the only voter, so replicas of the old
//! cluster are rejected. Other replicas join as new members (see [`crate::membership`]). A restore creates their
//! slots up front, so they only need to be started with empty data directories.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use kv_types::limits::FEATURE_LEVEL;
use kv_types::seams::Rng;
use kv_types::{Batch, Command, Origin, Revision, Sequenced};
use raft_storage::wal::Watermark;
use raft_storage::{Disk, Identity, Position, RealDisk, Vote, Wal, WalOptions};
use state_machine::{ClusterInfo, Core, EntryPosition};

use super::candidacy::{self, Candidacy};
use super::data_dir::LOG_DIR;
use super::ownership;
use super::staging::{Staging, first_file};
use crate::checkpoint::increment::write_at_once;
use crate::config::InitialMember;
use crate::error::StartError;
use crate::types::member::Member;
use crate::types::{Membership, StoredMembership, log_id};

/// The default gap between a snapshot's last revision and the restored cluster's first. It exceeds any revision that
/// clients can have seen since the snapshot was taken.
pub const REVISION_BUMP: Revision = 1_000_000_000;
/// The log position of the restored state.
const START: Position = Position { term: 1, index: 1 };
const START_ENTRY: EntryPosition = EntryPosition { index: START.index, term: START.term };

/// The target of a snapshot restore.
#[derive(Debug, Clone)]
pub struct Restore {
    /// The data directory to create. It must be absent or have no files, apart from `lost+found`.
    pub data_dir: PathBuf,
    /// The name of the new cluster.
    pub cluster_name: String,
    /// The replica that will use the directory.
    pub me: InitialMember,
    /// That replica's client address.
    pub client_addr: String,
    /// The other replicas, which will start with empty data directories.
    pub others: Vec<InitialMember>,
    /// The amount added to the snapshot's revision, normally [`REVISION_BUMP`].
    pub revision_bump: Revision,
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The id of the new cluster.
    pub cluster_id: u64,
    /// The id of the replica.
    pub member_id: u64,
    /// The revision at which the new cluster starts.
    pub revision: Revision,
}

impl Restore {
    /// Creates the data directory atomically from the records of a checkpoint. Blocks.
    ///
    /// `first` receives the restored state and the new cluster id, and returns the first commands to apply.
    /// `staging` must be for the same data directory.
    pub fn run_in(
        &self,
        mut staging: Staging,
        rng: &dyn Rng,
        records: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
        first: impl FnOnce(&Core, u64) -> Vec<Command>,
    ) -> Result<Restored, StartError> {
        self.check_empty()?;
        let core = Core::import_storing(records, &mut |version| staging.store(version));
        let mut core = core.map_err(|e| self.failed(&e))?;
        staging.attach(&mut core)?;
        let identity = self.identity(random_id(rng), rng);
        let core = core.restored(cluster_info(&identity), START_ENTRY, self.revision_bump);
        let first = first(&core, identity.cluster_id);
        self.create(rng, (core, staging), &identity, first, None)
    }

    /// Like [`Restore::run_in`], for a state from [`state_machine::Builder`] that is attached to its staging
    /// directory. A `revision_bump` of 0 keeps its history.
    ///
    /// The other members may be empty, or be restored from the same data. At their first start, one restored member
    /// founds the cluster and the others join it.
    pub fn run_on_any_member(
        &self,
        rng: &dyn Rng,
        (core, staging): (Core, Staging),
        first: impl FnOnce(&Core, u64) -> Vec<Command>,
    ) -> Result<Restored, StartError> {
        self.check()?;
        let bump = u64::from(crc32c::crc32c(&self.revision_bump.to_le_bytes())) << 32;
        let identity = self.identity(candidacy::cluster_id(core.content_hash() ^ bump, rng.next_u64()), rng);
        let core = match self.revision_bump {
            0 => core.adopted(cluster_info(&identity), START_ENTRY),
            bump => core.restored(cluster_info(&identity), START_ENTRY, bump),
        };
        let first = first(&core, identity.cluster_id);
        let candidacy = (!self.others.is_empty()).then(|| Candidacy::new(&self.others));
        self.create(rng, (core, staging), &identity, first, candidacy.as_ref())
    }

    /// Fails if [`Restore::run_on_any_member`] would reject this target. Call it before a state is loaded.
    pub fn check(&self) -> Result<(), StartError> {
        // The founder is chosen by name, so all members must know the same names.
        if let Some(unnamed) = self.others.iter().find(|other| other.name == other.peer_addr) {
            let addr = &unnamed.peer_addr;
            return Err(StartError::Config(format!("cluster.initial: a restore needs the name of {addr}")));
        }
        self.check_empty()
    }

    fn check_empty(&self) -> Result<(), StartError> {
        let Some(file) = first_file(&self.data_dir).map_err(|error| self.failed(&error))? else {
            return Ok(());
        };
        Err(self.failed(&format!(
            "the directory is not empty: it contains {}; restore to another directory, or empty this one",
            file.strip_prefix(&self.data_dir).unwrap_or(&file).display()
        )))
    }

    fn identity(&self, cluster_id: u64, rng: &dyn Rng) -> Identity {
        Identity {
            cluster_id,
            member_id: random_id(rng),
            cluster_name: self.cluster_name.clone(),
            node_name: self.me.name.clone(),
        }
    }

    /// Applies the first commands, and writes the directory. A failure leaves nothing in it.
    fn create(
        &self,
        rng: &dyn Rng,
        (mut core, mut staging): (Core, Staging),
        identity: &Identity,
        first: Vec<Command>,
        candidacy: Option<&Candidacy>,
    ) -> Result<Restored, StartError> {
        let Identity { cluster_id, member_id, .. } = *identity;
        let origin = Origin { member: member_id, boot: random_id(rng) };
        let at = apply_first(&mut core, origin, first).map_err(|reason| self.failed(&reason))?;
        let membership = self.membership(member_id, rng, at);
        // Reading the source can take long.
        self.check_empty()?;
        self.write(&mut staging, &mut core, at, &membership, identity, candidacy)
            .map_err(|reason| self.failed(&reason))?;
        Ok(Restored { cluster_id, member_id, revision: core.revision() })
    }

    fn failed(&self, reason: &dyn Display) -> StartError {
        StartError::Disk { dir: self.data_dir.display().to_string(), why: reason.to_string() }
    }

    /// Builds a membership with this replica as the only voter and a vacant slot for each other replica.
    fn membership(&self, member_id: u64, rng: &dyn Rng, at: Position) -> StoredMembership {
        let me = Member {
            name: self.me.name.clone(),
            peer_addr: self.me.peer_addr.clone(),
            client_addr: self.client_addr.clone(),
            ..Member::default()
        };
        let slot = |other: &InitialMember| Member { peer_addr: other.peer_addr.clone(), ..Member::default() };
        let slots = self.others.iter().map(|other| (random_id(rng), slot(other)));
        single_voter(member_id, slots.chain([(member_id, me)]).collect(), at)
    }

    fn write(
        &self,
        staging: &mut Staging,
        core: &mut Core,
        at: Position,
        membership: &StoredMembership,
        identity: &Identity,
        candidacy: Option<&Candidacy>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let (storage, building) = (staging.storage()?, staging.dir());
        // Without a vote, the replica would take itself for an interrupted founder and form the cluster again.
        let options = ownership::marked(WalOptions::default(), &identity.node_name);
        let (wal, _) = Wal::open(disk.clone(), &building.join(LOG_DIR), options)?;
        wal.save_vote(Vote { term: at.term, node_id: identity.member_id, committed: false })?;
        wal.sync()?;
        wal.keep_watermark(Watermark::new(disk.clone(), building))?;
        drop(wal);
        write_at_once(&storage, core, membership, staging.sets())?;
        if let Some(candidacy) = candidacy {
            candidacy.store(&*disk, building)?;
        }
        identity.mark_level(&*disk, building, FEATURE_LEVEL)?;
        Ok(staging.publish(&self.data_dir)?)
    }
}

/// Returns the cluster metadata that the state stores for `identity`.
pub(crate) fn cluster_info(identity: &Identity) -> ClusterInfo {
    ClusterInfo {
        cluster_id: identity.cluster_id,
        name: identity.cluster_name.clone().into(),
        feature_level: FEATURE_LEVEL,
    }
}

/// Returns a random, nonzero 63-bit id. Other systems store ids as signed integers, and 0 means "none".
pub(crate) fn random_id(rng: &dyn Rng) -> u64 {
    (rng.next_u64() >> 1).max(1)
}

/// Builds a membership with a single voter.
pub(crate) fn single_voter(voter: u64, nodes: BTreeMap<u64, Member>, at: Position) -> StoredMembership {
    let voters = vec![BTreeSet::from([voter])];
    let membership = Membership::new(voters, nodes).expect("the voter is one of the members");
    StoredMembership::new(Some(log_id(at.term, at.index)), membership)
}

/// Applies the cluster's first commands as one entry after the restored state, and returns that entry's position.
fn apply_first(core: &mut Core, origin: Origin, first: Vec<Command>) -> Result<Position, String> {
    let commands = [Command::RegisterOrigin].into_iter().chain(first);
    let commands = (1..).zip(commands).map(|(seq, command)| Sequenced { seq, command }).collect();
    let at = EntryPosition { index: START.index + 1, term: START.term };
    let applied = core.apply(at, Batch { origin, low_water: 1, stamp: None, commands });
    match applied.outcomes.into_iter().find_map(|(_, outcome)| outcome.result.err()) {
        Some(rejection) => Err(rejection.to_string()),
        None => Ok(Position { term: at.term, index: at.index }),
    }
}
