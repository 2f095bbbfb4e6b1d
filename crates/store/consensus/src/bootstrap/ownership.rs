//! Verifies that the identity, the log and the checkpoints of a data directory belong together.
//!
//! Files get mixed when a directory is restored by hand. The checks run before recovery changes the log, and use
//! what the files already hold:
//!
//! | file | evidence of its origin |
//! |---|---|
//! | checkpoint | the cluster id in its header; its membership; its position |
//! | log that was never purged | the cluster id in its first `SetCluster` command |
//! | any log | the member ids in its vote, batches and memberships |
//! | log segment | a hash of the writer's name in its salt; a segment with a fully random salt passes |
//!
//! A checkpoint of another member of the same cluster is accepted: it holds committed state.
//!
//! `force-new-cluster` changes the cluster id and keeps the member id. Files of the previous cluster are therefore
//! recognised by a membership that includes this member.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::ControlFlow;

use kv_types::Command;
use raft_storage::{Generation, Generations, Identity, Position, Wal, WalOptions};
use state_machine::Core;

use super::recover::Start;
use crate::checkpoint::extra::decode_extra;
use crate::checkpoint::store::usable;
use crate::config::RaftOptions;
use crate::error::StartError;
use crate::types::payload::{decode_batch, decode_entry};
use crate::types::{EntryPayload, Membership};

/// Bytes of log entries read at a time.
const READ_BYTES: usize = 256 * 1024;
/// The upper half of a salt identifies the writer. The lower half stays random: the log derives 32 bits from a salt.
const WRITER_SHIFT: u32 = 32;

/// Returns `options` with a salt that marks new log segments as written by the member `name`.
pub(crate) fn marked(options: WalOptions, name: &str) -> WalOptions {
    WalOptions { salt: (writer_mark(name) << WRITER_SHIFT) | (options.salt & u64::from(u32::MAX)), ..options }
}

fn writer_mark(name: &str) -> u64 {
    crc32c::crc32c(name.as_bytes()).into()
}

/// The files of a data directory. All methods block.
pub(crate) struct Files<'a> {
    pub(crate) options: &'a RaftOptions,
    pub(crate) identity: &'a Identity,
    pub(crate) wal: &'a Wal,
    pub(crate) generations: &'a dyn Generations,
}

impl Files<'_> {
    /// Rejects a directory that mixes files of different clusters or members.
    pub(crate) fn check(&self) -> Result<(), StartError> {
        let checkpoints = usable(self.generations).map_err(|error| self.unreadable(error))?;
        if self.identity.cluster_id == 0 {
            if checkpoints.is_empty() && self.wal.last().is_none() {
                return Ok(());
            }
            return Err(
                self.mismatch("it has a log or checkpoints, but no identity file that names their cluster")
            );
        }
        let own_checkpoint = self.check_checkpoints(&checkpoints)?;
        let memberships: Vec<_> = checkpoints.iter().filter_map(membership_of).collect();
        let founders = self.check_log_cluster(own_checkpoint)?;
        self.check_log_members(&memberships)?;
        self.check_log_writer(memberships.iter().chain(&founders))
    }

    /// Rejects a loaded or fetched checkpoint that cannot precede the log.
    pub(crate) fn check_start(&self, start: &Start) -> Result<(), StartError> {
        let Some((checkpoint, _)) = &start.newest else { return Ok(()) };
        if let Some(cluster) =
            start.core.cluster().filter(|found| found.cluster_id != self.identity.cluster_id)
        {
            return Err(self.foreign_checkpoint(checkpoint, cluster.cluster_id));
        }
        let Position { term, index } = checkpoint.position;
        let at = format!("checkpoint {} is at index {index} in term {term}", checkpoint.name);
        if let Some(entry) = committed_conflict(self.wal, checkpoint.position) {
            let Position { term, index } = entry;
            return Err(
                self.mismatch(format!("{at}, but the log has committed index {index} in term {term}"))
            );
        }
        // A sole voter writes its own checkpoints, after it has saved its vote.
        let voted = self.wal.vote().map_or(0, |vote| vote.term);
        if voted < term && start.membership.membership().voter_ids().eq([self.identity.member_id]) {
            return Err(
                self.mismatch(format!("{at}, but the log is an older copy that ends in term {voted}"))
            );
        }
        Ok(())
    }

    /// Checks the cluster id of every checkpoint. Returns the index of this cluster's newest one.
    fn check_checkpoints(&self, newest_first: &[Generation]) -> Result<Option<u64>, StartError> {
        let mut newest_own = None;
        for checkpoint in newest_first {
            let index = checkpoint.position.index;
            // Recovery reports a damaged checkpoint.
            let Some(cluster_id) = self.cluster_of(checkpoint) else { continue };
            if cluster_id == self.identity.cluster_id {
                newest_own = newest_own.or(Some(index));
                continue;
            }
            let includes_me = membership_of(checkpoint).is_some_and(|membership| self.is_in(&membership));
            let is_obsolete = self.wal.purged().is_some_and(|purged| purged.index > index);
            let predates_force = if includes_me {
                is_obsolete || newest_own.is_some() || self.options.force_new_cluster
            } else {
                (is_obsolete && newest_own.is_some())
                    || (self.options.force_new_cluster && self.log_includes_me(index + 1)?)
            };
            if !predates_force {
                return Err(self.foreign_checkpoint(checkpoint, cluster_id));
            }
        }
        Ok(newest_own)
    }

    /// Checks the cluster id at the start of a log that was never purged. Returns the memberships before it.
    fn check_log_cluster(&self, own_checkpoint: Option<u64>) -> Result<Vec<Membership>, StartError> {
        let mut memberships = Vec::new();
        if self.wal.purged().is_some() {
            return Ok(memberships);
        }
        let set_cluster = self.scan(0, |index, payload| {
            match payload {
                EntryPayload::Membership(membership) => memberships.push(membership),
                EntryPayload::Normal(proposal) => {
                    for sequenced in decode_batch(&proposal.0).into_iter().flat_map(|batch| batch.commands) {
                        if let Command::SetCluster { cluster_id, .. } = sequenced.command {
                            return ControlFlow::Break((index, cluster_id));
                        }
                    }
                }
                EntryPayload::Blank => {}
            }
            ControlFlow::Continue(())
        })?;
        let own = self.identity.cluster_id;
        let Some((index, found)) = set_cluster.filter(|(_, found)| *found != own) else {
            return Ok(memberships);
        };
        // force-new-cluster was interrupted before it purged the log.
        if (self.options.force_new_cluster || own_checkpoint >= Some(index)) && self.log_includes_me(0)? {
            return Ok(memberships);
        }
        Err(self.mismatch(format!(
            "the log belongs to cluster {found:x}, but the identity file belongs to cluster {own:x}"
        )))
    }

    /// Rejects a log that has no member in common with the identity and the checkpoints.
    fn check_log_members(&self, memberships: &[Membership]) -> Result<(), StartError> {
        let members = memberships.iter().flat_map(Membership::nodes).map(|(id, _)| *id);
        let known: BTreeSet<u64> = members.chain([self.identity.member_id]).collect();
        if memberships.is_empty() || self.wal.vote().is_some_and(|vote| known.contains(&vote.node_id)) {
            return Ok(());
        }
        let mut unknown = None;
        let shared = self.scan(0, |_, payload| {
            let ids: Vec<u64> = match payload {
                EntryPayload::Membership(membership) => membership.nodes().map(|(id, _)| *id).collect(),
                EntryPayload::Normal(proposal) => {
                    decode_batch(&proposal.0).iter().map(|batch| batch.origin.member).collect()
                }
                EntryPayload::Blank => Vec::new(),
            };
            unknown = unknown.or(ids.first().copied());
            if ids.iter().any(|id| known.contains(id)) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        match (shared, unknown) {
            (None, Some(member)) => Err(self.mismatch(format!(
                "the log belongs to another cluster: its members, such as {member:x}, are not members of cluster {:x}",
                self.identity.cluster_id
            ))),
            _ => Ok(()),
        }
    }

    /// Rejects log segments that another member wrote: they hold that member's votes and acknowledgements.
    fn check_log_writer<'m>(
        &self,
        memberships: impl Iterator<Item = &'m Membership>,
    ) -> Result<(), StartError> {
        let mut marks: BTreeSet<u64> = self.wal.salts().iter().map(|salt| salt >> WRITER_SHIFT).collect();
        marks.remove(&writer_mark(&self.identity.node_name));
        let listed = memberships.flat_map(Membership::nodes).map(|(_, member)| member.name.as_str());
        let mut names = self.options.initial.iter().map(|member| member.name.as_str());
        let wrote = |name: &&str| marks.contains(&writer_mark(name));
        match names.find(wrote).or(listed.into_iter().find(wrote)) {
            Some(name) => Err(self.mismatch(format!(
                "the log was written by cluster member {name:?}, but the identity file belongs to {:?}",
                self.identity.node_name
            ))),
            None => Ok(()),
        }
    }

    /// True if a membership entry at or after index `from` includes this member.
    fn log_includes_me(&self, from: u64) -> Result<bool, StartError> {
        let found = self.scan(from, |_, payload| match payload {
            EntryPayload::Membership(membership) if self.is_in(&membership) => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        })?;
        Ok(found.is_some())
    }

    /// Returns the last membership that the log sets at or after index `from`.
    pub(super) fn newest_membership(&self, from: u64) -> Result<Option<Membership>, StartError> {
        let mut newest = None;
        self.scan(from, |_, payload| {
            if let EntryPayload::Membership(membership) = payload {
                newest = Some(membership);
            }
            ControlFlow::<()>::Continue(())
        })?;
        Ok(newest)
    }

    /// Visits the entries from index `from` on until `visit` breaks. Skips those that cannot be decoded.
    fn scan<T>(
        &self,
        from: u64,
        mut visit: impl FnMut(u64, EntryPayload) -> ControlFlow<T>,
    ) -> Result<Option<T>, StartError> {
        let (Some(first), Some(last)) = (self.wal.first_index(), self.wal.last()) else { return Ok(None) };
        let mut next = first.max(from);
        while next <= last.index {
            let entries = self.wal.read_limited(next..last.index + 1, READ_BYTES);
            for entry in entries.map_err(|error| self.unreadable(error))? {
                let Position { term, index } = entry.position;
                next = index + 1;
                if let Ok(entry) = decode_entry(term, index, entry.payload)
                    && let ControlFlow::Break(found) = visit(index, entry.payload)
                {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }

    fn cluster_of(&self, checkpoint: &Generation) -> Option<u64> {
        let header = self.generations.open(checkpoint).ok()?.next()?.ok()?;
        Core::cluster_id_in(&header)
    }

    fn is_in(&self, membership: &Membership) -> bool {
        membership.get_node(&self.identity.member_id).is_some()
    }

    fn foreign_checkpoint(&self, checkpoint: &Generation, found: u64) -> StartError {
        let hint = if membership_of(checkpoint).is_some_and(|membership| self.is_in(&membership)) {
            " (if force-new-cluster was interrupted, start with it again)"
        } else {
            ""
        };
        self.mismatch(format!(
            "checkpoint {} belongs to cluster {found:x}, but the identity file belongs to cluster {:x}{hint}",
            checkpoint.name, self.identity.cluster_id
        ))
    }

    fn mismatch(&self, what: impl Display) -> StartError {
        StartError::Identity(format!(
            "data directory {}: {what}. Put back this member's own files, restore a snapshot into an empty directory, \
             or remove the member from the cluster and re-add it with an empty directory",
            self.options.data_dir.display()
        ))
    }

    fn unreadable(&self, reason: impl Display) -> StartError {
        StartError::Disk { dir: self.options.data_dir.display().to_string(), why: reason.to_string() }
    }
}

pub(super) fn membership_of(checkpoint: &Generation) -> Option<Membership> {
    decode_extra(&checkpoint.extra).ok().map(|stored| stored.membership().clone())
}

/// Returns a committed log entry that cannot be in the same history as `checkpoint`.
fn committed_conflict(wal: &Wal, checkpoint: Position) -> Option<Position> {
    // While a peer's checkpoint is installed, the committed position can be the checkpoint's and not the log's.
    let committed = wal.committed().filter(|committed| wal.position(committed.index) == Some(*committed));
    let committed = committed.or(wal.purged())?;
    if committed.index < checkpoint.index {
        return (committed.term > checkpoint.term).then_some(committed);
    }
    wal.position(checkpoint.index).filter(|entry| *entry != checkpoint)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use bytes::Bytes;
    use raft_storage::{LogEntry, MemDisk};

    use super::*;

    #[test]
    fn a_checkpoint_may_contradict_only_uncommitted_entries() {
        let at = |term, index| Position { term, index };
        let (wal, _) = Wal::open(Arc::new(MemDisk::new()), Path::new("/log"), WalOptions::default()).unwrap();
        let entries = [at(1, 0), at(2, 1), at(2, 2), at(2, 3)];
        wal.append(entries.map(|position| LogEntry { position, payload: Bytes::new() })).unwrap();
        wal.save_committed(Some(at(2, 2))).unwrap();
        for fits in [at(2, 1), at(3, 3), at(2, 9)] {
            assert_eq!(committed_conflict(&wal, fits), None, "{fits:?}");
        }
        assert_eq!(committed_conflict(&wal, at(3, 1)), Some(at(2, 1)));
        assert_eq!(committed_conflict(&wal, at(1, 9)), Some(at(2, 2)));
        wal.save_committed(Some(at(3, 3))).unwrap();
        assert_eq!(committed_conflict(&wal, at(3, 3)), None, "an interrupted installation");
    }
}
