//! Decides whether the requests after a database's index would change that database.
//!
//! etcd 3.4 records the index only together with a change of keys, users or roles. Even after a clean stop, its WAL can
//! therefore continue with lease calls, compactions and failed writes that the database already reflects. The database
//! is complete if applying them again leaves it as it is. A request whose effect is not known counts as a change.

mod request;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use kv_types::limits::{MAX_LEASE_TTL_S, MIN_LEASE_TTL_S};
use kv_types::{KeyRange, KeyValue, LeaseId};
use prost::Message as _;

use self::request::{Compare, Delete, Logged, Name, Op, Put, Relation, Request, Target, Txn, UserRole};
use crate::record::{Header, KeyVersion, Lease, Role, User};

/// The requests, and what they can observe of the database.
#[derive(Default)]
pub(super) struct Replay {
    /// Each with its index. `None` is one that is not known.
    requests: Vec<(u64, Option<Request>)>,
    /// The keys whose values the requests compare. The other values are not kept.
    compared: BTreeSet<Bytes>,
    keys: BTreeMap<Bytes, KeyValue>,
    /// The TTL of each lease.
    leases: BTreeMap<LeaseId, i64>,
    /// The roles of each user.
    users: BTreeMap<String, Vec<String>>,
    roles: BTreeSet<String>,
    /// The leases that the requests so far have granted or revoked: the last such index, and the TTL unless revoked.
    replayed: BTreeMap<LeaseId, (u64, Option<i64>)>,
}

impl Replay {
    /// Takes encoded requests with their indexes. The database's contents follow.
    pub(super) fn new(pending: Vec<(u64, Bytes)>) -> Self {
        let mut replay = Self::default();
        for (index, data) in pending {
            let request = Logged::decode(data).ok().and_then(|logged| logged.request);
            if let Some(Request::Txn(txn)) = &request {
                replay.note_compared(txn);
            }
            replay.requests.push((index, request));
        }
        replay
    }

    fn note_compared(&mut self, txn: &Txn) {
        let by_value = txn.compares.iter().filter(|compare| compare.target == i32::from(Target::Value));
        self.compared.extend(by_value.map(|compare| compare.key.clone()));
        let nested = txn.success.iter().chain(&txn.failure).filter_map(|op| op.txn.as_ref());
        nested.for_each(|txn| self.note_compared(txn));
    }

    pub(super) fn lease(&mut self, lease: Lease) {
        self.leases.insert(lease.id, lease.ttl_s.max(MIN_LEASE_TTL_S));
    }

    pub(super) fn user(&mut self, user: User) {
        self.users.insert(user.name, user.roles);
    }

    pub(super) fn role(&mut self, role: Role) {
        self.roles.insert(role.name);
    }

    pub(super) fn version(&mut self, version: KeyVersion) {
        if version.is_tombstone() {
            self.keys.remove(&version.kv.key);
            return;
        }
        // Copied, so that they do not keep their pages in memory.
        let kv = version.kv;
        let value = if self.compared.contains(&kv.key) { &kv.value[..] } else { &[] };
        let [key, value] = [&kv.key[..], value].map(Bytes::copy_from_slice);
        self.keys.insert(key.clone(), KeyValue { key, value, ..kv });
    }

    /// Returns the index of a request whose change the database may lack.
    pub(super) fn first_change(mut self, header: &Header) -> Option<u64> {
        let attached: BTreeSet<_> = self.keys.values().map(|kv| kv.lease).filter(|id| *id != 0).collect();
        for (index, request) in std::mem::take(&mut self.requests) {
            let changes = match request {
                None => true,
                Some(Request::Revoke(id)) if attached.contains(&id.value) => true,
                Some(request) => self.apply(index, &request, header),
            };
            if changes {
                return Some(index);
            }
        }
        // A lease may be granted and revoked in between, so only its last state counts.
        let differing = self.replayed.iter().filter(|(id, (_, ttl_s))| self.leases.get(id) != ttl_s.as_ref());
        differing.map(|(_, (index, _))| *index).min()
    }

    /// Records a lease call. Returns true if any other request may change something.
    fn apply(&mut self, index: u64, request: &Request, header: &Header) -> bool {
        let has_role = |user: &str, role: &str| Some(self.users.get(user)?.iter().any(|name| name == role));
        match request {
            Request::Put(put) => !self.fails(put),
            Request::Delete(delete) => self.deletes(delete),
            Request::Txn(txn) => self.writes(txn),
            Request::Compact(to) => header.compact_revision < to.value && to.value <= header.revision,
            Request::Grant(grant) => {
                if self.ttl(grant.id).is_none() && grant.ttl_s <= MAX_LEASE_TTL_S {
                    self.replayed.insert(grant.id, (index, Some(grant.ttl_s.max(MIN_LEASE_TTL_S))));
                }
                false
            }
            Request::Revoke(id) => {
                self.replayed.insert(id.value, (index, None));
                false
            }
            Request::EnableAuth(()) => !header.auth_enabled && has_role("root", "root") == Some(true),
            Request::DisableAuth(()) => header.auth_enabled,
            Request::AddUser(Name { name }) => !self.users.contains_key(name),
            Request::DeleteUser(Name { name }) => self.users.contains_key(name),
            Request::GrantRole(UserRole { user, role }) => {
                has_role(user, role) == Some(false) && (role == "root" || self.roles.contains(role))
            }
            Request::RevokeRole(UserRole { user, role }) => has_role(user, role) == Some(true),
            Request::AddRole(Name { name }) => !self.roles.contains(name),
            Request::DeleteRole(Name { name }) => self.roles.contains(name),
        }
    }

    /// The TTL of a lease that exists after the requests so far.
    fn ttl(&self, id: LeaseId) -> Option<i64> {
        self.replayed.get(&id).map_or_else(|| self.leases.get(&id).copied(), |(_, ttl_s)| *ttl_s)
    }

    fn fails(&self, put: &Put) -> bool {
        let needs_key = put.ignore_value || put.ignore_lease;
        (put.lease != 0 && self.ttl(put.lease).is_none()) || (needs_key && !self.keys.contains_key(&put.key))
    }

    fn deletes(&self, delete: &Delete) -> bool {
        self.range(&delete.key, &delete.range_end).next().is_some()
    }

    /// True if a transaction may write. A put that fails also cancels the other operations.
    fn writes(&self, txn: &Txn) -> bool {
        let mut ops = Vec::new();
        if self.select(txn, &mut ops).is_none() {
            return true;
        }
        let writes = |op: &&Op| op.put.is_some() || op.delete.as_ref().is_some_and(|it| self.deletes(it));
        ops.iter().any(writes) && !ops.iter().filter_map(|op| op.put.as_ref()).any(|put| self.fails(put))
    }

    /// Adds the operations that a transaction runs. Returns `None` if they are not known.
    fn select<'a>(&self, txn: &'a Txn, ops: &mut Vec<&'a Op>) -> Option<()> {
        let holds = txn.compares.iter().try_fold(true, |all, compare| Some(all && self.holds(compare)?))?;
        for op in if holds { &txn.success } else { &txn.failure } {
            ops.push(op);
            op.txn.iter().try_for_each(|nested| self.select(nested, ops))?;
        }
        Some(())
    }

    /// Evaluates a compare, or returns `None` if its result is not known. A missing key has zeros for numbers, and fails every
    /// compare of its value.
    fn holds(&self, compare: &Compare) -> Option<bool> {
        let target = Target::try_from(compare.target).ok()?;
        let missing = KeyValue::default();
        let mut kvs: Vec<_> = self.range(&compare.key, &compare.range_end).collect();
        if kvs.is_empty() {
            if target == Target::Value {
                return Some(false);
            }
            kvs.push(&missing);
        }
        let relation = Relation::try_from(compare.result).ok()?;
        let mut holds_for_all = true;
        for kv in kvs {
            let order = match target {
                Target::Version => kv.version.cmp(&compare.version),
                Target::CreateRevision => kv.create_revision.cmp(&compare.create_revision),
                Target::ModRevision => kv.mod_revision.cmp(&compare.mod_revision),
                Target::Value if self.compared.contains(&kv.key) => kv.value.cmp(&compare.value),
                Target::Value => return None,
                Target::Lease => kv.lease.cmp(&compare.lease),
            };
            holds_for_all &= match relation {
                Relation::Equal => order.is_eq(),
                Relation::Greater => order.is_gt(),
                Relation::Less => order.is_lt(),
                Relation::NotEqual => order.is_ne(),
            };
        }
        Some(holds_for_all)
    }

    fn range(&self, key: &Bytes, end: &Bytes) -> impl Iterator<Item = &KeyValue> + use<'_> {
        let range = KeyRange { key: key.clone(), end: end.clone() };
        let from = self.keys.range::<Bytes, _>((Bound::Included(key), Bound::Unbounded));
        from.map(|(_, kv)| kv).take_while(move |kv| range.contains(&kv.key))
    }
}
