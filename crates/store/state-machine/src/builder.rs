//! Builds a state with its history from the key versions, leases, users and roles of another store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kv_types::limits::{MAX_LEASE_TTL_S, MIN_LEASE_TTL_S};
use kv_types::{KeyValue, LeaseId, Permission, Revision};

use crate::auth::{Auth, Settings, User};
use crate::checkpoint::ImportError;
use crate::core::Core;
use crate::history::Changes;
use crate::keyspace::Keyspace;
use crate::lease::{Attached, Lease, Leases};
use crate::values::Store;
use crate::version::{Content, Version};

const GAP: ImportError = ImportError::Broken("an event is missing in the history");

/// A state under construction. It frees obsolete versions as it goes, so it needs no more memory than its result.
pub struct Builder<'a> {
    store: Box<Store<'a>>,
    keys: Keyspace,
    history_max_bytes: u64,
    /// The changes of the revision that is being added.
    changes: Vec<KeyValue>,
    /// The last complete revision.
    last: Revision,
    leases: BTreeMap<LeaseId, Lease>,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Vec<Permission>>,
    auth: Option<Settings>,
}

impl<'a> Builder<'a> {
    /// Starts a state that is compacted at `compact_revision`, or 0 for never. If its history exceeds
    /// `history_max_bytes`, it is compacted further; 0 means no limit.
    pub fn new(compact_revision: Revision, history_max_bytes: u64) -> Self {
        let mut keys = Keyspace::new();
        if compact_revision > 0 {
            keys.now.revision = compact_revision;
            keys.now.compact_revision = compact_revision;
        }
        let (changes, leases, users, roles) = Default::default();
        Self {
            store: Box::new(|version| version),
            keys,
            history_max_bytes,
            changes,
            last: 1,
            leases,
            users,
            roles,
            auth: None,
        }
    }

    /// Passes each version through `store`: see [`Store`].
    #[must_use]
    pub fn storing(self, store: impl FnMut(Version) -> Version + 'a) -> Self {
        Self { store: Box::new(store), ..self }
    }

    /// Adds a version, or a tombstone if its `version` is 0. Versions must arrive in the order in which they were
    /// written, and no revision above the compact revision may be missing.
    pub fn version(&mut self, kv: KeyValue) -> Result<(), ImportError> {
        if self.changes.last().is_some_and(|last| last.mod_revision != kv.mod_revision) {
            self.end_revision()?;
        }
        self.changes.push(kv);
        Ok(())
    }

    fn end_revision(&mut self) -> Result<(), ImportError> {
        let Some(revision) = self.changes.first().map(|kv| kv.mod_revision) else { return Ok(()) };
        if revision <= self.last {
            return Err(ImportError::Broken("records out of order"));
        }
        if revision - 1 > self.keys.now.revision {
            return Err(GAP);
        }
        self.last = revision;
        if self.changes.len() > 1 {
            // etcd lets a transaction put a key and then delete an open range that contains it. The last change wins.
            let mut seen = BTreeSet::new();
            self.changes.reverse();
            self.changes.retain(|kv| seen.insert(kv.key.clone()));
            self.changes.reverse();
        }
        let mut changes = Changes::new();
        for (sub, kv) in (0..).zip(self.changes.drain(..)) {
            let KeyValue { ref key, ref value, create_revision, mod_revision, version, lease } = kv;
            let content =
                Content { key, value, create_revision, mod_revision, version, lease, sub, stored: None };
            changes.push(self.keys.insert(&content, &mut *self.store));
        }
        let compact_revision = self.keys.now.compact_revision;
        if revision <= compact_revision {
            self.keys.sweep_keys(&changes);
            changes.iter_mut().for_each(|change| change.before = None);
        }
        if revision >= compact_revision {
            self.keys.commit(revision, changes);
        }
        if self.history_max_bytes > 0
            && let Some(due) = self.keys.compaction_for(self.history_max_bytes)
            && self.keys.compact(due).is_ok()
        {
            self.keys.sweep(usize::MAX);
        }
        Ok(())
    }

    /// Adds a lease that expires after `remaining_s` seconds, or after its TTL if that is not positive.
    pub fn lease(&mut self, id: LeaseId, ttl_s: i64, remaining_s: i64) {
        let ttl_s = ttl_s.clamp(MIN_LEASE_TTL_S, MAX_LEASE_TTL_S);
        let remaining_s = if remaining_s > 0 { remaining_s.min(ttl_s) } else { ttl_s };
        self.leases.insert(id, Lease { ttl_s, expiry_ms: remaining_s as u64 * 1000 });
    }

    /// Adds a user with its password hash.
    pub fn user(&mut self, name: String, password: Option<String>, roles: Vec<String>) {
        self.users.insert(name, User { password, since: 0, roles: roles.into_iter().collect() });
    }

    /// Adds a role. Its permissions must be sorted by key.
    pub fn role(&mut self, name: String, permissions: Vec<Permission>) {
        self.roles.insert(name, permissions);
    }

    /// Sets the authentication settings, without which users and roles are dropped. `token_key` must be random.
    pub fn auth(&mut self, enabled: bool, revision: u64, token_key: [u8; 32]) {
        self.auth = Some(Settings { enabled, revision, token_key });
    }

    /// Returns the state at `revision`. A lease that a key names but that was not added gets the largest TTL, because
    /// etcd never expires such a key.
    pub fn finish(mut self, revision: Revision) -> Result<Core, ImportError> {
        self.end_revision()?;
        if revision != self.keys.now.revision {
            return Err(GAP);
        }
        let live = self.keys.now.tree.ascend(None).filter_map(|(_, versions)| versions.current());
        let leased: Vec<_> = live.filter_map(Attached::of).collect();
        for key in &leased {
            if !self.leases.contains_key(&key.lease) {
                self.lease(key.lease, MAX_LEASE_TTL_S, 0);
            }
        }
        let leases = Leases::restore(0, self.leases.into_iter().collect(), leased);
        let has_names = !self.users.is_empty() || !self.roles.is_empty();
        let auth = match self.auth.filter(|settings| settings.enabled || settings.revision > 1 || has_names) {
            None => Auth::default(),
            Some(settings) => {
                // Checkpoints omit the users and roles of revision 1.
                let revision = settings.revision.max(2);
                // Invalidates tokens from before the last change, which may have been that of a password.
                self.users.values_mut().for_each(|user| user.since = revision);
                Auth::restore(Settings { revision, ..settings }, self.users, self.roles)
            }
        };
        Ok(Core { keys: self.keys, leases, auth: Arc::new(auth), ..Core::new() })
    }
}
