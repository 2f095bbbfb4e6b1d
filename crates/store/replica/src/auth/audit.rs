//! Writes the client port's audit lines. They name users, roles and keys, but never a value, a hash or a token.

use std::net::SocketAddr;

use kv_types::{AuthChange, Command, KeyRange};
use server_runtime::audit::Audit;
use tls_kit::Role;
use tokio::net::unix::UCred;
use tonic::Status;

use super::caller::Caller;
use super::policy::{Principal, is_denial};

/// Bytes of a key that a line shows.
const MAX_KEY_BYTES: usize = 200;
const UNKNOWN: &str = "outcome unknown: the call was canceled";

/// A request, its sender and its target.
pub(crate) struct Entry {
    address: Option<SocketAddr>,
    process: Option<UCred>,
    user: String,
    role: &'static str,
    action: String,
    target: String,
}

impl Entry {
    /// The line names the store user or the Flink cluster that the caller was authenticated as, or else its certificate.
    pub(crate) fn new(caller: &Caller, principal: Option<Principal>, action: &str, target: String) -> Self {
        let (user, role) = match (principal, &caller.certificate) {
            (Some(Principal::User(identity)), _) => (identity.user, "store-user"),
            (Some(Principal::Flink(cluster)), _) => (cluster, Role::Flink.name()),
            (_, Some(holder)) => (holder.common_name.clone(), holder.role.map_or("", |role| role.name())),
            (_, None) => (String::new(), ""),
        };
        Self {
            address: caller.address,
            process: caller.process,
            user,
            role,
            action: action.to_owned(),
            target,
        }
    }

    pub(crate) fn denied(&self, status: &Status) {
        self.line().denied(status.message());
    }

    pub(crate) fn pending(self) -> Pending {
        Pending { entry: self, is_logged: false }
    }

    fn line(&self) -> Audit<'_> {
        let audit = Audit::new("client", self.address, &self.action, &self.target);
        audit.with_process(self.process).by(&self.user, self.role)
    }
}

/// The entry of a call in flight. It is also logged if it is dropped, because a change can take effect after its
/// client has disconnected.
#[must_use]
pub(crate) struct Pending {
    entry: Entry,
    is_logged: bool,
}

impl Pending {
    pub(crate) fn finish<T>(mut self, result: &Result<T, Status>) {
        self.is_logged = true;
        match result {
            Ok(_) => self.entry.line().allowed("ok"),
            Err(status) if is_denial(status) => self.entry.denied(status),
            Err(status) => self.entry.line().allowed(status.message()),
        }
    }

    /// Logs the call now, without its outcome.
    pub(crate) fn admitted(mut self) {
        self.is_logged = true;
        self.entry.line().allowed("admitted");
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if !self.is_logged {
            self.entry.line().allowed(UNKNOWN);
        }
    }
}

/// Returns the name of the gRPC method that proposes `command`.
pub(crate) fn action_of(command: &Command) -> &'static str {
    match command {
        Command::Put(_) => "Put",
        Command::DeleteRange(_) => "DeleteRange",
        Command::Txn(_) => "Txn",
        Command::Compact(_) => "Compact",
        Command::LeaseGrant { .. } => "LeaseGrant",
        Command::LeaseRevoke { .. } => "LeaseRevoke",
        Command::Auth(change) => match change {
            AuthChange::Enable { .. } => "AuthEnable",
            AuthChange::Disable => "AuthDisable",
            AuthChange::AddUser { .. } => "UserAdd",
            AuthChange::DeleteUser { .. } => "UserDelete",
            AuthChange::ChangePassword { .. } => "UserChangePassword",
            AuthChange::GrantRole { .. } => "UserGrantRole",
            AuthChange::RevokeRole { .. } => "UserRevokeRole",
            AuthChange::AddRole { .. } => "RoleAdd",
            AuthChange::DeleteRole { .. } => "RoleDelete",
            AuthChange::GrantPermission { .. } => "RoleGrantPermission",
            AuthChange::RevokePermission { .. } => "RoleRevokePermission",
        },
        _ => "internal command",
    }
}

/// Describes what an administrative command changes.
pub(crate) fn target_of(command: &Command) -> String {
    let change = match command {
        Command::Auth(change) => change,
        Command::Compact(revision) => return format!("revision {revision}"),
        _ => return String::new(),
    };
    match change {
        AuthChange::Enable { .. } | AuthChange::Disable => String::new(),
        AuthChange::AddUser { name, .. }
        | AuthChange::DeleteUser { name }
        | AuthChange::ChangePassword { name, .. } => format!("user {name}"),
        AuthChange::GrantRole { user, role } | AuthChange::RevokeRole { user, role } => {
            format!("user {user}, role {role}")
        }
        AuthChange::AddRole { name } | AuthChange::DeleteRole { name } => format!("role {name}"),
        AuthChange::GrantPermission { role, permission } => {
            format!("role {role}, {:?} {}", permission.access, describe_range(&permission.range))
        }
        AuthChange::RevokePermission { role, range } => format!("role {role}, {}", describe_range(range)),
    }
}

/// Formats a key, or a range as `[key, end)`.
pub(crate) fn describe_range(range: &KeyRange) -> String {
    let [key, end] = [&range.key, &range.end].map(|key| key[..key.len().min(MAX_KEY_BYTES)].escape_ascii());
    if range.is_single() { key.to_string() } else { format!("[{key}, {end})") }
}
