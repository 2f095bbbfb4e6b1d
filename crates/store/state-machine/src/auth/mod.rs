//! Stores users and roles in the replicated state, so that every replica makes the same access decisions.
//!
//! Until the first change, this state contributes nothing to the hash or to checkpoints. Both then match those of
//! binaries without authentication.

mod change;
mod rights;
mod spans;

use std::collections::{BTreeMap, BTreeSet};

use kv_types::auth::ROOT;
use kv_types::{Access, AuthRejection, Identity, Permission};
use serde::{Deserialize, Serialize};

pub use self::rights::{Grants, Rights};
use self::spans::Spans;
use crate::hash::{Digest, Kind};

/// A user's credentials and roles.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The password hash, or `None` if the user cannot log in with a password.
    pub password: Option<String>,
    /// The auth revision at which the password was set.
    pub since: u64,
    /// The names of the user's roles.
    pub roles: BTreeSet<String>,
}

/// The cluster-wide authentication settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) enabled: bool,
    /// Starts at 1 and increases with every change.
    pub(crate) revision: u64,
    pub(crate) token_key: [u8; 32],
}

/// The replicated authentication settings, users and roles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Auth {
    pub(crate) settings: Settings,
    pub(crate) users: BTreeMap<String, User>,
    pub(crate) roles: BTreeMap<String, Vec<Permission>>,
    /// Each user's effective permissions, derived from its roles.
    grants: BTreeMap<String, Grants>,
    /// The cached hash of the settings, users and roles; `None` before the first change.
    digest: Option<u64>,
}

impl Default for Auth {
    fn default() -> Self {
        let settings = Settings { enabled: false, revision: 1, token_key: [0; 32] };
        Self::restore(settings, BTreeMap::new(), BTreeMap::new())
    }
}

impl Auth {
    /// Builds the state from the contents of a checkpoint.
    pub(crate) fn restore(
        settings: Settings,
        users: BTreeMap<String, User>,
        roles: BTreeMap<String, Vec<Permission>>,
    ) -> Self {
        let mut auth = Self { settings, users, roles, grants: BTreeMap::new(), digest: None };
        auth.rebuild_derived();
        auth
    }

    /// True if requests require an authenticated user.
    pub fn is_enabled(&self) -> bool {
        self.settings.enabled
    }

    /// Returns the auth revision, which increases with every change.
    pub fn revision(&self) -> u64 {
        self.settings.revision
    }

    /// Returns the key that signs tokens.
    pub fn token_key(&self) -> &[u8; 32] {
        &self.settings.token_key
    }

    /// Returns the users by name.
    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// Returns each role's permissions by role name.
    pub fn roles(&self) -> &BTreeMap<String, Vec<Permission>> {
        &self.roles
    }

    /// Returns the caller's rights. If authentication is enabled, this rejects a missing or outdated identity.
    pub fn rights(&self, who: Option<&Identity>) -> Result<Rights<'_>, AuthRejection> {
        if !self.settings.enabled {
            return Ok(Rights::All);
        }
        let who = who.ok_or(AuthRejection::NoUser)?;
        let known = self.users.get(&who.user).filter(|user| user.since == who.since);
        let user = known.ok_or(AuthRejection::InvalidToken)?;
        match self.grants.get(&who.user) {
            Some(grants) if !user.roles.contains(ROOT) => Ok(Rights::Granted(grants)),
            _ => Ok(Rights::All),
        }
    }

    /// Returns the hash, or `None` before the first change.
    pub(crate) fn digest(&self) -> Option<u64> {
        self.digest
    }

    /// Returns a copy whose grants and hash are computed from scratch.
    pub(crate) fn recomputed(&self) -> Self {
        Self::restore(self.settings.clone(), self.users.clone(), self.roles.clone())
    }

    /// Recomputes the grants and the hash. They are cached because changes are rare and every request needs them.
    fn rebuild_derived(&mut self) {
        let grants = |user: &User| {
            let allows = |access: Access| {
                let granted = user.roles.iter().filter_map(|role| self.roles.get(role)).flatten();
                let fits = move |it: &&Permission| it.access == access || it.access == Access::ReadWrite;
                Spans::of(granted.filter(fits).map(|permission| &permission.range))
            };
            Grants { read: allows(Access::Read), write: allows(Access::Write) }
        };
        self.grants = self.users.iter().map(|(name, user)| (name.clone(), grants(user))).collect();
        self.digest = (self.settings.revision > 1).then(|| self.hash());
    }

    fn hash(&self) -> u64 {
        let Settings { enabled, revision, token_key } = &self.settings;
        let mut digest = Digest::new(Kind::Auth).word(u64::from(*enabled)).word(*revision).bytes(token_key);
        digest = digest.word(self.users.len() as u64);
        for (name, User { password, since, roles }) in &self.users {
            digest = digest.bytes(name.as_bytes()).word(*since).word(u64::from(password.is_some()));
            digest = digest.bytes(password.as_deref().unwrap_or_default().as_bytes());
            digest = digest.word(roles.len() as u64);
            digest = roles.iter().fold(digest, |digest, role| digest.bytes(role.as_bytes()));
        }
        for (name, permissions) in &self.roles {
            digest = digest.bytes(name.as_bytes()).word(permissions.len() as u64);
            for Permission { access, range } in permissions {
                digest = digest.word(*access as u64).bytes(&range.key).bytes(&range.end);
            }
        }
        digest.end()
    }
}
