//! Defines users, roles and permissions, following etcd's access control model.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::kv::KeyRange;

/// The name of both the superuser and the role that grants full access.
pub const ROOT: &str = "root";

/// The type of access to keys. Add variants only at the end: the encoding is positional.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// Allows ranges, watches, compares and requests for previous values.
    Read,
    /// Allows puts and deletes.
    Write,
    /// Allows reads and writes.
    ReadWrite,
}

/// Grants access to a range of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permission {
    /// The type of access.
    pub access: Access,
    /// The keys that it covers. An empty key with the end `"\0"` covers every key.
    pub range: KeyRange,
}

/// The authenticated caller, as named by its token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The user's name.
    pub user: String,
    /// The auth revision at which the presented password was set. A password change invalidates the identity.
    pub since: u64,
}

/// A change to users, roles or the authentication setting. Add variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthChange {
    /// Enables authentication, so that every request requires a user.
    Enable {
        /// The token signing key, generated at random before the change is proposed.
        token_key: [u8; 32],
    },
    /// Disables authentication.
    Disable,
    /// Creates a user.
    AddUser {
        /// The user's name.
        name: String,
        /// The password hash, or `None` for a user that cannot log in with a password.
        password: Option<String>,
    },
    /// Deletes a user and invalidates its tokens.
    DeleteUser {
        /// The user's name.
        name: String,
    },
    /// Sets a new password and invalidates the tokens issued for the old one.
    ChangePassword {
        /// The user's name.
        name: String,
        /// The hash of the password.
        password: String,
    },
    /// Grants a role to a user.
    GrantRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Revokes a role from a user.
    RevokeRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Creates a role without permissions.
    AddRole {
        /// The role's name.
        name: String,
    },
    /// Deletes a role and revokes it from all users.
    DeleteRole {
        /// The role's name.
        name: String,
    },
    /// Adds a permission to a role. If the role already has that range, this replaces the type of access.
    GrantPermission {
        /// The role's name.
        role: String,
        /// The permission to grant.
        permission: Permission,
    },
    /// Removes a permission from a role.
    RevokePermission {
        /// The role's name.
        role: String,
        /// The range, exactly as it was granted.
        range: KeyRange,
    },
}

/// The reason for rejecting a caller, or a change to users and roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum AuthRejection {
    /// Authentication is enabled and the request has no user, or the name of a new user is empty.
    #[error("etcdserver: user name is empty")]
    NoUser,
    /// The token was not signed by this cluster, or the user's password has changed since it was issued.
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    /// The user lacks the required permission.
    #[error("etcdserver: permission denied")]
    Denied,
    /// A token was requested while authentication is disabled.
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled,
    /// The user does not exist, or the password is wrong.
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    Failed,
    /// The user was created without a password. etcd assigns no gRPC code to this error.
    #[error("auth: authentication failed, password was given for no password user")]
    NoPassword,
    /// Enabling authentication requires a root user. Without one, it could never be disabled again.
    #[error("etcdserver: root user does not exist")]
    NoRootUser,
    /// Enabling authentication requires the root user to have the root role.
    #[error("etcdserver: root user does not have root role")]
    NoRootRole,
    /// The change would remove the root user or its root role while authentication is enabled.
    #[error("etcdserver: invalid auth management")]
    RootIsNeeded,
    /// A user with that name already exists.
    #[error("etcdserver: user name already exists")]
    UserExists,
    /// The user does not exist.
    #[error("etcdserver: user name not found")]
    UserNotFound,
    /// The role name is empty.
    #[error("etcdserver: role name is empty")]
    EmptyRole,
    /// A role with that name already exists.
    #[error("etcdserver: role name already exists")]
    RoleExists,
    /// The role does not exist.
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    /// The user does not have the role.
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    /// The request contains no permission.
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    /// The role has no permission for exactly this range.
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
}
