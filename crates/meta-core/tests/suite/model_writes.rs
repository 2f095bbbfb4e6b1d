//! The naive model's writes: a command works on a copy of the model, and a refused one throws the copy away.

use std::sync::Arc;

use bytes::Bytes;
use meta_core::{ClusterInfo, EntryPosition};
use meta_types::limits::{MAX_LEASE_TTL_S, MIN_LEASE_TTL_S};
use meta_types::{
    Batch, Command, DeleteRangeReply, DeleteRangeRequest, KeyValue, Leaf, LeaseId, Op, OpReply, Outcome,
    PutReply, PutRequest, Rejection, Response, Revision, RevisionEvents, Txn, TxnReply,
};

use crate::model::{Model, OriginModel, in_range};

/// What an entry is to do.
#[derive(Default)]
pub struct Expected {
    pub outcomes: Vec<(u64, Outcome)>,
    pub events: Vec<RevisionEvents>,
}

impl Model {
    pub fn apply(&mut self, at: EntryPosition, batch: &Batch) -> Expected {
        if let Some(stamp) = batch.stamp
            && stamp.term == at.term
        {
            self.time_ms = self.time_ms.max(stamp.lease_time_ms);
        }
        let origin = batch.origin;
        if let Some(known) = self.origins.get_mut(&origin.member).filter(|known| known.boot == origin.boot) {
            known.low_water = known.low_water.max(batch.low_water);
        }
        let mut applied = Expected::default();
        for sequenced in &batch.commands {
            let before = self.revision;
            let Some(result) = self.settle(at, batch, sequenced.seq, &sequenced.command) else { continue };
            let written = before + 1..=self.revision;
            applied.events.extend(written.filter_map(|revision| self.events_of(revision)));
            applied.outcomes.push((sequenced.seq, Outcome { revision: self.revision, result }));
        }
        applied
    }

    /// `None` for a duplicate.
    fn settle(
        &mut self,
        at: EntryPosition,
        batch: &Batch,
        seq: u64,
        command: &Command,
    ) -> Option<Result<Response, Rejection>> {
        if *command == Command::RegisterOrigin && !self.register(batch) {
            return Some(Err(Rejection::OriginRetired));
        }
        let Some(origin) = self.origins.get_mut(&batch.origin.member) else {
            return Some(Err(Rejection::OriginRetired));
        };
        if origin.boot != batch.origin.boot {
            return Some(Err(Rejection::OriginRetired));
        }
        if seq < origin.low_water {
            return Some(Err(Rejection::BelowLowWater));
        }
        if !origin.applied.insert(seq) {
            return None;
        }
        let mut copy = self.clone();
        let result = copy.execute(at, command);
        if result.is_ok() {
            *self = copy;
        }
        Some(result)
    }

    fn register(&mut self, batch: &Batch) -> bool {
        let known = self.origins.entry(batch.origin.member).or_default();
        if known.retired.contains(&batch.origin.boot) {
            return false;
        }
        if known.boot != batch.origin.boot {
            let mut retired = std::mem::take(&mut known.retired);
            retired.extend((known.boot != 0).then_some(known.boot));
            let (boot, low_water) = (batch.origin.boot, batch.low_water);
            *known = OriginModel { boot, low_water, retired, ..OriginModel::default() };
        }
        true
    }

    fn execute(&mut self, at: EntryPosition, command: &Command) -> Result<Response, Rejection> {
        let next = self.revision + 1;
        let response = match command {
            Command::RegisterOrigin | Command::LeaseTick => Response::Done,
            Command::Put(put) => {
                self.check_shape(put)?;
                self.check_lease(put)?;
                self.check_ignored(put)?;
                Response::Put(self.put(put, next))
            }
            Command::DeleteRange(delete) => {
                if delete.range.key.is_empty() {
                    return Err(Rejection::EmptyKey);
                }
                Response::DeleteRange(self.delete(delete, next))
            }
            Command::Txn(txn) => Response::Txn(self.txn(txn, next)?),
            Command::Compact(revision) => {
                if *revision <= self.compact {
                    return Err(Rejection::Compacted { compact_revision: self.compact.max(0) });
                }
                if *revision > self.revision {
                    return Err(Rejection::FutureRevision);
                }
                self.compact = *revision;
                Response::Done
            }
            Command::LeaseGrant { id, ttl } => self.grant(*id, *ttl)?,
            Command::LeaseRevoke { id } => {
                if !self.leases.contains_key(id) {
                    return Err(Rejection::LeaseNotFound);
                }
                self.revoke(*id);
                Response::Done
            }
            Command::LeaseKeepAlive { ids } => {
                Response::LeaseKeepAlive { ttls: ids.iter().map(|id| self.renew(*id)).collect() }
            }
            Command::LeaseExpire { term, ids } => {
                for id in ids {
                    let due = self.leases.get(id).is_some_and(|(_, expiry)| *expiry <= self.time_ms);
                    if due && *term == at.term {
                        self.revoke(*id);
                    }
                }
                Response::Done
            }
            Command::SetCluster { cluster_id, name, feature_level } => {
                let (cluster_id, name, feature_level) = (*cluster_id, name.clone(), *feature_level);
                match &mut self.cluster {
                    Some(is) if is.cluster_id != cluster_id || is.name != name => {
                        return Err(Rejection::OtherCluster);
                    }
                    Some(is) => is.feature_level = is.feature_level.max(feature_level),
                    None => self.cluster = Some(ClusterInfo { cluster_id, name, feature_level }),
                }
                Response::Done
            }
            Command::SetAlarm { alarm, raised } => {
                self.alarms.retain(|other| other != alarm);
                self.alarms.extend(raised.then_some(*alarm));
                Response::Done
            }
            // Authentication is never turned on here, so whoever asks may.
            Command::AsUser { command, .. } => return self.execute(at, command),
            Command::Auth(_) => Response::Done,
        };
        // Only a single write got `next`; leases count for themselves.
        self.revision = self.versions.last().map_or(1, |kv| kv.mod_revision);
        Ok(response)
    }

    fn check_shape(&self, put: &PutRequest) -> Result<(), Rejection> {
        match put {
            put if put.key.is_empty() => Err(Rejection::EmptyKey),
            put if put.ignore_value && !put.value.is_empty() => Err(Rejection::ValueProvided),
            put if put.ignore_lease && put.lease != 0 => Err(Rejection::LeaseProvided),
            _ => Ok(()),
        }
    }

    fn check_lease(&self, put: &PutRequest) -> Result<(), Rejection> {
        let known = put.lease == 0 || self.leases.contains_key(&put.lease);
        if known { Ok(()) } else { Err(Rejection::LeaseNotFound) }
    }

    fn check_ignored(&self, put: &PutRequest) -> Result<(), Rejection> {
        let needed = put.ignore_lease || put.ignore_value;
        if needed && !self.now().contains_key(&put.key) { Err(Rejection::KeyNotFound) } else { Ok(()) }
    }

    fn put(&mut self, put: &PutRequest, revision: Revision) -> PutReply {
        let prev = self.now().get(&put.key).map(|kv| (*kv).clone());
        let mut kv = KeyValue {
            key: put.key.clone(),
            value: put.value.clone(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: put.lease,
        };
        if let Some(prev) = &prev {
            kv.create_revision = prev.create_revision;
            kv.version = prev.version + 1;
            if put.ignore_value {
                kv.value = prev.value.clone();
            }
            if put.ignore_lease {
                kv.lease = prev.lease;
            }
        }
        self.versions.push(kv);
        PutReply { prev_kv: prev.filter(|_| put.prev_kv).map(Arc::new) }
    }

    fn delete(&mut self, delete: &DeleteRangeRequest, revision: Revision) -> DeleteRangeReply {
        let gone: Vec<KeyValue> =
            self.now().into_values().filter(|kv| in_range(&delete.range, &kv.key)).cloned().collect();
        for kv in &gone {
            self.bury(kv.key.clone(), revision);
        }
        let deleted = gone.len() as i64;
        let prev_kvs = if delete.prev_kv { gone.into_iter().map(Arc::new).collect() } else { Vec::new() };
        DeleteRangeReply { deleted, prev_kvs }
    }

    fn bury(&mut self, key: Bytes, revision: Revision) {
        self.versions.push(KeyValue { key, mod_revision: revision, ..KeyValue::default() });
    }

    fn txn(&mut self, txn: &Txn, revision: Revision) -> Result<TxnReply, Rejection> {
        self.check_txn_shape(txn)?;
        if writes_twice(&txn.leaves()) {
            return Err(Rejection::DuplicateKey);
        }
        self.check_chosen(txn)?;
        let before = self.clone();
        Ok(self.run(txn, &before, revision))
    }

    fn check_txn_shape(&self, txn: &Txn) -> Result<(), Rejection> {
        if txn.compare.iter().any(|compare| compare.range.key.is_empty()) {
            return Err(Rejection::EmptyKey);
        }
        txn.ops().try_for_each(|op| match op {
            Op::Put(put) => self.check_shape(put),
            Op::Range(range) if range.range.key.is_empty() => Err(Rejection::EmptyKey),
            Op::DeleteRange(delete) if delete.range.key.is_empty() => Err(Rejection::EmptyKey),
            Op::Range(_) | Op::DeleteRange(_) => Ok(()),
            Op::Txn(inner) => self.check_txn_shape(inner),
        })
    }

    fn check_chosen(&self, txn: &Txn) -> Result<(), Rejection> {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        txn.branch(succeeded).iter().try_for_each(|op| match op {
            Op::Put(put) => {
                self.check_lease(put)?;
                self.check_ignored(put)
            }
            Op::Range(range) if range.revision < self.compact.min(0) => {
                Err(Rejection::Compacted { compact_revision: self.compact.max(0) })
            }
            Op::Range(range) => self.check_revision(range.revision),
            Op::DeleteRange(_) => Ok(()),
            Op::Txn(inner) => self.check_chosen(inner),
        })
    }

    /// Every compare looks at the state before the transaction.
    fn run(&mut self, txn: &Txn, before: &Model, revision: Revision) -> TxnReply {
        let succeeded = txn.compare.iter().all(|compare| before.holds(compare));
        let run = |op: &Op| match op {
            Op::Range(range) => OpReply::Range(self.range(range)),
            Op::Put(put) => OpReply::Put(self.put(put, revision)),
            Op::DeleteRange(delete) => OpReply::DeleteRange(self.delete(delete, revision)),
            Op::Txn(inner) => OpReply::Txn(self.run(inner, before, revision)),
        };
        let replies = txn.branch(succeeded).iter().map(run).collect();
        TxnReply { succeeded, replies }
    }

    fn grant(&mut self, id: LeaseId, ttl: i64) -> Result<Response, Rejection> {
        if id == 0 {
            return Err(Rejection::LeaseNotFound);
        }
        if ttl > MAX_LEASE_TTL_S {
            return Err(Rejection::LeaseTtlTooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(Rejection::LeaseExists);
        }
        let ttl = ttl.max(MIN_LEASE_TTL_S);
        self.leases.insert(id, (ttl, self.time_ms + ttl as u64 * 1000));
        Ok(Response::LeaseGrant { id, ttl })
    }

    fn renew(&mut self, id: LeaseId) -> i64 {
        let time_ms = self.time_ms;
        self.leases.get_mut(&id).map_or(0, |(ttl, expiry)| {
            *expiry = time_ms + *ttl as u64 * 1000;
            *ttl
        })
    }

    fn revoke(&mut self, id: LeaseId) {
        self.leases.remove(&id);
        let next = self.versions.last().map_or(1, |kv| kv.mod_revision) + 1;
        for key in self.lease_keys(id) {
            self.bury(key, next);
        }
    }
}

/// Two puts of a key, or a put of a key that is also deleted, by operations that can both run.
fn writes_twice(leaves: &[Leaf<'_>]) -> bool {
    let clash = |one: &Leaf<'_>, other: &Leaf<'_>| match (one.op, other.op) {
        (Op::Put(one), Op::Put(other)) => one.key == other.key,
        (Op::Put(put), Op::DeleteRange(delete)) => in_range(&delete.range, &put.key),
        _ => false,
    };
    leaves.iter().any(|one| leaves.iter().any(|other| one.runs_with(other) && clash(one, other)))
}
