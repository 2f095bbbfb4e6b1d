//! Applies changes to users and roles, with the same checks as etcd and in the same order.

use std::collections::BTreeSet;

use kv_types::auth::ROOT;
use kv_types::{AuthChange, AuthRejection, KeyRange, Permission};

use super::{Auth, User};

type ChangeResult = Result<ChangeEffect, AuthRejection>;

/// The effect of an accepted change.
#[derive(PartialEq, Eq)]
enum ChangeEffect {
    /// The change was applied and increments the auth revision.
    NewRevision,
    /// The change was applied without incrementing the auth revision, as in etcd when authentication is enabled.
    SameRevision,
    /// The state already matched the request.
    Unchanged,
}

impl Auth {
    /// Applies a change. A rejected change leaves the state as it was.
    pub(crate) fn change(&mut self, change: &AuthChange) -> Result<(), AuthRejection> {
        let effect = match change {
            AuthChange::Enable { token_key } => self.enable(token_key),
            AuthChange::Disable => self.disable(),
            AuthChange::AddUser { name, password } => self.add_user(name, password.as_ref()),
            AuthChange::DeleteUser { name } => self.delete_user(name),
            AuthChange::ChangePassword { name, password } => self.change_password(name, password),
            AuthChange::GrantRole { user, role } => self.grant_role(user, role),
            AuthChange::RevokeRole { user, role } => self.revoke_role(user, role),
            AuthChange::AddRole { name } => self.add_role(name),
            AuthChange::DeleteRole { name } => self.delete_role(name),
            AuthChange::GrantPermission { role, permission } => self.grant_permission(role, permission),
            AuthChange::RevokePermission { role, range } => self.revoke_permission(role, range),
        }?;
        if effect == ChangeEffect::NewRevision {
            self.settings.revision += 1;
        }
        if effect != ChangeEffect::Unchanged {
            self.rebuild_derived();
        }
        Ok(())
    }

    /// Returns the auth revision that the current change will get.
    fn next_revision(&self) -> u64 {
        self.settings.revision + 1
    }

    fn user(&mut self, name: &str) -> Result<&mut User, AuthRejection> {
        self.users.get_mut(name).ok_or(AuthRejection::UserNotFound)
    }

    fn role(&mut self, name: &str) -> Result<&mut Vec<Permission>, AuthRejection> {
        self.roles.get_mut(name).ok_or(AuthRejection::RoleNotFound)
    }

    /// Rejects a change that removes the root user or role while authentication is enabled.
    fn protect_root(&self, removes_root: bool) -> Result<(), AuthRejection> {
        if self.settings.enabled && removes_root { Err(AuthRejection::RootIsNeeded) } else { Ok(()) }
    }

    fn enable(&mut self, token_key: &[u8; 32]) -> ChangeResult {
        if self.settings.enabled {
            return Ok(ChangeEffect::Unchanged);
        }
        let root = self.users.get(ROOT).ok_or(AuthRejection::NoRootUser)?;
        if !root.roles.contains(ROOT) {
            return Err(AuthRejection::NoRootRole);
        }
        self.settings.enabled = true;
        self.settings.token_key = *token_key;
        Ok(ChangeEffect::SameRevision)
    }

    fn disable(&mut self) -> ChangeResult {
        let was = std::mem::take(&mut self.settings.enabled);
        Ok(if was { ChangeEffect::NewRevision } else { ChangeEffect::Unchanged })
    }

    fn add_user(&mut self, name: &str, password: Option<&String>) -> ChangeResult {
        if name.is_empty() {
            return Err(AuthRejection::NoUser);
        }
        if self.users.contains_key(name) {
            return Err(AuthRejection::UserExists);
        }
        let user = User { password: password.cloned(), since: self.next_revision(), roles: BTreeSet::new() };
        self.users.insert(name.to_owned(), user);
        Ok(ChangeEffect::NewRevision)
    }

    fn delete_user(&mut self, name: &str) -> ChangeResult {
        self.protect_root(name == ROOT)?;
        self.users.remove(name).ok_or(AuthRejection::UserNotFound)?;
        Ok(ChangeEffect::NewRevision)
    }

    /// A user without a password stays without one.
    fn change_password(&mut self, name: &str, password: &str) -> ChangeResult {
        let since = self.next_revision();
        let user = self.user(name)?;
        user.since = since;
        user.password = user.password.take().map(|_| password.to_owned());
        Ok(ChangeEffect::NewRevision)
    }

    /// The root role can be granted without being created first.
    fn grant_role(&mut self, user: &str, role: &str) -> ChangeResult {
        self.user(user)?;
        if role != ROOT {
            self.role(role)?;
        }
        let is_new = self.user(user)?.roles.insert(role.to_owned());
        Ok(if is_new { ChangeEffect::NewRevision } else { ChangeEffect::Unchanged })
    }

    fn revoke_role(&mut self, user: &str, role: &str) -> ChangeResult {
        self.protect_root(user == ROOT && role == ROOT)?;
        let had = self.user(user)?.roles.remove(role);
        if had { Ok(ChangeEffect::NewRevision) } else { Err(AuthRejection::RoleNotGranted) }
    }

    fn add_role(&mut self, name: &str) -> ChangeResult {
        if name.is_empty() {
            return Err(AuthRejection::EmptyRole);
        }
        if self.roles.contains_key(name) {
            return Err(AuthRejection::RoleExists);
        }
        self.roles.insert(name.to_owned(), Vec::new());
        Ok(ChangeEffect::NewRevision)
    }

    fn delete_role(&mut self, name: &str) -> ChangeResult {
        self.protect_root(name == ROOT)?;
        self.roles.remove(name).ok_or(AuthRejection::RoleNotFound)?;
        for user in self.users.values_mut() {
            user.roles.remove(name);
        }
        Ok(ChangeEffect::NewRevision)
    }

    /// Keeps the permissions sorted by key, which is the order in which they are listed.
    fn grant_permission(&mut self, role: &str, permission: &Permission) -> ChangeResult {
        let granted = self.role(role)?;
        match granted.iter_mut().find(|known| known.range == permission.range) {
            Some(known) => known.access = permission.access,
            None => {
                let index = granted.partition_point(|known| known.range.key <= permission.range.key);
                granted.insert(index, permission.clone());
            }
        }
        Ok(ChangeEffect::NewRevision)
    }

    fn revoke_permission(&mut self, role: &str, range: &KeyRange) -> ChangeResult {
        let granted = self.role(role)?;
        let index = granted.iter().position(|known| known.range == *range);
        granted.remove(index.ok_or(AuthRejection::PermissionNotGranted)?);
        Ok(ChangeEffect::NewRevision)
    }
}
