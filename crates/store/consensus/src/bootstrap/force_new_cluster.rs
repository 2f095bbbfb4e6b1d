//! Turns one surviving member into a new cluster after a permanent loss of quorum.
//!
//! Every entry in its log is applied, including those not known to be committed, because some of them may have
//! been acknowledged. Writes that were acknowledged but never reached this log are lost and cannot be identified.
//! The new cluster gets a new id, so it rejects old members that return.
//!
//! The option takes effect once, however often the replica restarts with it: the new cluster may have gained
//! members by then. A start without the option re-arms it.

use std::collections::BTreeMap;
use std::fmt::Display;

use raft_storage::{Identity, Position, Vote, Wal};
use state_machine::{Core, EntryPosition, Loaded, Needs};

use super::recover::{OnDisk, from_disk};
use super::restore::{cluster_info, single_voter};
use crate::checkpoint::increment::write_at_once;
use crate::checkpoint::storage::{Storage, TableSets};
use crate::checkpoint::store::usable;
use crate::error::StartError;
use crate::types::EntryPayload;
use crate::types::member::Member;
use crate::types::payload::{decode_batch, decode_entry};

/// Entries read from the log at a time.
const STEP_ENTRIES: u64 = 1024;

/// The state of the surviving member, with its whole log applied.
pub(crate) struct SurvivingState {
    core: Core,
    at: Position,
    tables: TableSets,
}

impl SurvivingState {
    /// Loads the checkpoint and applies the whole log. Returns `None` if this is already the only member. Blocks.
    pub(crate) fn read(wal: &Wal, storage: &Storage) -> Result<Option<Self>, StartError> {
        let start = match from_disk(wal, storage).map_err(|e| failed(&e))? {
            OnDisk::Start(start) => start,
            OnDisk::NeedsCheckpoint(..) => {
                return Err(failed(
                    &"this replica has no usable checkpoint: use another member, run metastored salvage, or restore a backup",
                ));
            }
        };
        let (mut core, mut members) = (start.core, start.membership.membership().nodes().count());
        let load = |_, needs: Needs, loaded: &mut Loaded| {
            needs
                .load(loaded)
                .map_err(|error| format!("{error}: use another member, or run metastored salvage"))
        };
        members = apply_log(&mut core, wal, load).map_err(|reason| failed(&reason))?.unwrap_or(members);
        let Some(at) = core.applied() else {
            return Err(failed(
                &"this data directory contains no data: use another member, or restore a backup",
            ));
        };
        let at = Position { term: at.term, index: at.index };
        let tables = start.tables.as_deref().cloned().unwrap_or_default();
        Ok((members > 1).then_some(Self { core, at, tables }))
    }

    /// Writes this state as that of a single-member cluster. `identity` must already be durable. Blocks.
    pub(crate) fn force_new_cluster(
        self,
        identity: &Identity,
        me: Member,
        wal: &Wal,
        storage: &Storage,
    ) -> Result<(), StartError> {
        let Self { mut core, at, tables } = self;
        let committed = wal.committed().map_or(0, |committed| committed.index);
        tracing::warn!(
            last_entry = at.index,
            known_to_be_committed = committed,
            revision = core.revision(),
            "forcing a new single-member cluster; writes that other members acknowledged after last_entry are lost; \
             remove force-new-cluster from the configuration now"
        );
        // A peer's checkpoint can be of a later term than this member's vote.
        if wal.vote().is_none_or(|vote| vote.term < at.term) {
            let vote = Vote { term: at.term, node_id: identity.member_id, committed: false };
            wal.save_vote(vote).and_then(|()| wal.sync()).map_err(|e| failed(&e))?;
        }
        core.separate(cluster_info(identity));
        let membership = single_voter(identity.member_id, BTreeMap::from([(identity.member_id, me)]), at);
        write_at_once(storage, &mut core, &membership, tables).map_err(|e| failed(&e))?;
        // An interrupted transfer may have left revisions that the new cluster will write again.
        drop(core);
        let generations = usable(&*storage.generations).map_err(|e| failed(&e))?;
        storage.remove_unused_tables(&generations).map_err(|e| failed(&e))?;
        // The log up to here refers to the old members and the old cluster id, so it must never be replayed.
        wal.purge(at).and_then(|()| wal.sync()).map_err(|e| failed(&e))?;
        Ok(())
    }
}

fn failed(reason: &dyn Display) -> StartError {
    StartError::Recovery(format!("force-new-cluster: {reason}"))
}

/// Applies the rest of the log. Returns the size of the last membership in it, if there is one. `load` reads the values
/// that the entry with an index needs.
pub(super) fn apply_log(
    core: &mut Core,
    wal: &Wal,
    mut load: impl FnMut(u64, Needs, &mut Loaded) -> Result<(), String>,
) -> Result<Option<usize>, String> {
    let mut members = None;
    let Some(last) = wal.last() else { return Ok(members) };
    let first = core.applied().map_or(wal.first_index().unwrap_or(0), |at| at.index + 1);
    for from in (first..=last.index).step_by(STEP_ENTRIES as usize) {
        let until = (from + STEP_ENTRIES).min(last.index + 1);
        for entry in wal.read(from..until).map_err(|e| e.to_string())? {
            let Position { term, index } = entry.position;
            let at = EntryPosition { index, term };
            match decode_entry(term, index, entry.payload).map_err(|e| e.to_string())?.payload {
                EntryPayload::Normal(proposal) => {
                    let (batch, mut loaded) =
                        (decode_batch(&proposal.0).map_err(|e| e.to_string())?, Loaded::default());
                    if let Some(needs) = core.needs(&batch, &mut loaded) {
                        load(index, needs, &mut loaded)?;
                    }
                    core.apply_loaded(at, batch, &loaded);
                }
                EntryPayload::Blank => core.skip(at),
                EntryPayload::Membership(membership) => {
                    core.skip(at);
                    members = Some(membership.nodes().count());
                }
            }
        }
    }
    Ok(members)
}
