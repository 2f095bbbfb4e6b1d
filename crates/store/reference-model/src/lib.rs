//! Implements the store's state machine naively, as the reference for tests. It is not a public API.
//!
//! The model keeps every version of every key, and serves a request by scanning them. It shares no code with the real
//! state machine, `state-machine`, so a bug in either shows as a difference. Property tests and the simulator compare them.
//!
//! A log entry holds a *batch* of numbered commands from one *origin* (one start of one member). A duplicate is skipped,
//! and a number below the origin's *low-water mark* is rejected. A batch's *stamp* is the leader's clock for lease expiry.

mod keyspace;
mod leases;
mod origins;
mod writing;

use std::collections::BTreeSet;

use kv_types::{
    Alarm, Batch, Command, LeaseId, Outcome, Rejection, Response, Revision, RevisionEvents, Sequenced,
};

pub use self::keyspace::{Keyspace, holds};
pub use self::leases::{Lease, Leases};
use self::origins::Origins;
use self::writing::{check_command, run_txn};

/// The state of the reference state machine.
#[derive(Debug, Clone, Default)]
pub struct Model {
    /// Every version of every key.
    pub keys: Keyspace,
    /// The leases, and the replicated clock by which they expire.
    pub leases: Leases,
    /// The cluster's id and name, once they are set.
    pub cluster: Option<(u64, bytes::Bytes)>,
    /// The highest feature level (cluster version) that was set.
    pub feature_level: u32,
    /// The alarms that are raised.
    pub alarms: BTreeSet<Alarm>,
    origins: Origins,
}

/// The result of one command of a batch. A duplicate command has none.
#[derive(Debug, Clone)]
pub struct CommandResult {
    /// The command's sequence number.
    pub seq: u64,
    /// The response or rejection, and the store's revision after the command.
    pub outcome: Outcome,
    /// The events of each revision that the command wrote.
    pub events: Vec<RevisionEvents>,
}

type Effect = Result<(Response, Vec<RevisionEvents>), Rejection>;

impl Model {
    /// Applies a batch that was committed in an entry of `term`, and returns the results of its new commands.
    pub fn apply(&mut self, term: u64, batch: &Batch) -> Vec<CommandResult> {
        if let Some(stamp) = batch.stamp
            && stamp.term == term
        {
            self.leases.advance_to(stamp.lease_time_ms);
        }
        self.origins.raise_low_water(batch.origin, batch.low_water);
        batch.commands.iter().filter_map(|sequenced| self.apply_one(term, batch, sequenced)).collect()
    }

    fn apply_one(&mut self, term: u64, batch: &Batch, sequenced: &Sequenced) -> Option<CommandResult> {
        let Sequenced { seq, command } = sequenced;
        let registered = match command {
            Command::RegisterOrigin => self.origins.register(batch.origin, batch.low_water),
            _ => Ok(()),
        };
        let is_new = registered.and_then(|()| self.origins.admit(batch.origin, *seq));
        let effect = match is_new {
            Ok(false) => return None,
            Ok(true) => self.execute(term, command),
            Err(rejection) => Err(rejection),
        };
        let (result, events) = match effect {
            Ok((response, events)) => (Ok(response), events),
            Err(rejection) => (Err(rejection), Vec::new()),
        };
        Some(CommandResult { seq: *seq, outcome: Outcome { revision: self.keys.revision(), result }, events })
    }

    fn execute(&mut self, term: u64, command: &Command) -> Effect {
        check_command(command)?;
        match command {
            Command::RegisterOrigin | Command::LeaseTick => Ok((Response::Done, Vec::new())),
            Command::Put(request) => {
                self.keys.check_put(request, &self.leases)?;
                let mut write = self.keys.begin();
                let reply = write.put(request);
                Ok((Response::Put(reply), write.finish()))
            }
            Command::DeleteRange(request) => {
                let mut write = self.keys.begin();
                let reply = write.delete_range(request);
                Ok((Response::DeleteRange(reply), write.finish()))
            }
            Command::Txn(txn) => run_txn(&mut self.keys, &self.leases, txn),
            Command::Compact(revision) => self.compact(*revision),
            Command::LeaseGrant { id, ttl } => {
                let ttl = self.leases.grant(*id, *ttl)?;
                Ok((Response::LeaseGrant { id: *id, ttl }, Vec::new()))
            }
            Command::LeaseRevoke { id } => {
                self.leases.get(*id).ok_or(Rejection::LeaseNotFound)?;
                Ok((Response::Done, self.revoke_lease(*id)))
            }
            Command::LeaseKeepAlive { ids } => {
                let ttls = ids.iter().map(|id| self.leases.renew(*id)).collect();
                Ok((Response::LeaseKeepAlive { ttls }, Vec::new()))
            }
            Command::LeaseExpire { term: proposed_term, ids } => {
                // An expiry that a deposed leader proposed has no effect.
                let may_revoke = |model: &Self, id| *proposed_term == term && model.leases.is_expired(id);
                let mut events = Vec::new();
                for id in ids {
                    if may_revoke(self, *id) {
                        events.extend(self.revoke_lease(*id));
                    }
                }
                Ok((Response::Done, events))
            }
            Command::SetCluster { cluster_id, name, feature_level } => {
                let cluster = (*cluster_id, name.clone());
                if *self.cluster.get_or_insert_with(|| cluster.clone()) != cluster {
                    return Err(Rejection::OtherCluster);
                }
                self.feature_level = self.feature_level.max(*feature_level);
                Ok((Response::Done, Vec::new()))
            }
            Command::SetAlarm { alarm, raised } => {
                if *raised {
                    self.alarms.insert(*alarm);
                } else {
                    self.alarms.remove(alarm);
                }
                Ok((Response::Done, Vec::new()))
            }
            // The tests never enable authentication, so every user is permitted.
            Command::Auth(_) => Ok((Response::Done, Vec::new())),
            Command::AsUser { command, .. } => self.execute(term, command),
        }
    }

    fn compact(&mut self, revision: Revision) -> Effect {
        self.keys.compact(revision)?;
        Ok((Response::Done, Vec::new()))
    }

    fn revoke_lease(&mut self, id: LeaseId) -> Vec<RevisionEvents> {
        self.leases.remove(id);
        let keys = self.keys.attached_to(id);
        let mut write = self.keys.begin();
        keys.iter().for_each(|key| write.delete(key));
        write.finish()
    }
}
