//! Resolves a caller's credentials to a principal, and checks the principal's permissions.

use etcd_api::status::NO_CREDENTIAL;
use kv_types::auth::ROOT;
use kv_types::{AuthRejection, Identity, KeyRange};
use reserved_keys::node_identity::is_foreign;
use reserved_keys::profile::{DISPATCHER, NODE, Profile};
use state_machine::{Auth, Core};
use tls_kit::Role;
use tonic::{Code, Status};

use super::caller::Caller;
use super::need::Need;
use super::roles::{APPLICATION_TOKEN, application_of, belongs_to_flink, is_frozen};
use super::tokens::Tokens;
use super::{auth_error, rejection_of};

const FROZEN: &str = "metastore: the cluster was restored and is frozen, and serves no store user: an admin with a \
                      client certificate runs metactl cluster unfreeze";

/// The identity under which a request runs.
pub(crate) enum Principal {
    /// Any caller of a store that is not secured and has authentication disabled.
    Anonymous,
    /// A certificate with the admin role.
    Admin,
    /// A certificate with the dispatcher or node role.
    Service(&'static Profile),
    /// A certificate with the flink role or an application's token, and the id of its Flink cluster.
    Flink(String),
    /// A store user, named by a token or by a certificate's common name.
    User(Identity),
}

/// Why a request is rejected.
pub(crate) struct Denial {
    pub(crate) status: Status,
    /// The first range that the caller may not access.
    pub(crate) range: Option<KeyRange>,
}

impl From<Status> for Denial {
    fn from(status: Status) -> Self {
        Self { status, range: None }
    }
}

/// True if `status` reports a missing or invalid credential, or a missing permission.
pub(crate) fn is_denial(status: &Status) -> bool {
    matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated)
        || rejection_of(status) == Some(AuthRejection::NoUser)
}

/// Decides which credentials a replica accepts.
pub(crate) struct Policy {
    /// The value of `security.enable`: every request needs a credential.
    pub(crate) secured: bool,
    /// The value of `auth.client-cert-auth`: a certificate's common name identifies a store user.
    pub(crate) certificate_users: bool,
    /// The value of `security.node-identity`.
    pub(crate) confines_nodes: bool,
    /// False under `metastored etcd`, because etcd checks a watch only when it is created.
    pub(crate) rechecks_watches: bool,
    pub(crate) tokens: Tokens,
}

impl Policy {
    /// Authenticates a caller. As in etcd, a token takes precedence over a certificate, even if it is invalid, and is
    /// ignored while store authentication is disabled.
    pub(crate) fn principal(&self, core: &Core, caller: &Caller) -> Result<Principal, Status> {
        let auth = core.auth();
        if let Some(token) =
            caller.token.as_ref().filter(|token| self.secured && token.starts_with(APPLICATION_TOKEN))
        {
            return application_of(core, token)
                .map(Principal::Flink)
                .ok_or_else(|| auth_error(AuthRejection::InvalidToken));
        }
        if auth.is_enabled()
            && let Some(token) = &caller.token
        {
            let user = self.tokens.verify(core, token, caller.ignores_expiry);
            return user.map(Principal::User).ok_or_else(|| auth_error(AuthRejection::InvalidToken));
        }
        let certificate = caller.certificate.as_deref().filter(|_| self.secured || self.certificate_users);
        match certificate.filter(|_| self.secured).and_then(|holder| Some((holder.role?, holder))) {
            Some((Role::Admin, _)) => return Ok(Principal::Admin),
            Some((Role::Dispatcher, _)) => return Ok(Principal::Service(&DISPATCHER)),
            Some((Role::Node, _)) => return Ok(Principal::Service(&NODE)),
            Some((Role::Flink, holder)) => return Ok(Principal::Flink(holder.common_name.clone())),
            _ => {}
        }
        if !auth.is_enabled() {
            return match (self.secured, certificate) {
                // Its stream was opened while authentication was enabled.
                (false, _) if caller.is_stranger => Err(auth_error(AuthRejection::Denied)),
                (false, _) => Ok(Principal::Anonymous),
                (true, Some(_)) => Err(auth_error(AuthRejection::Denied)),
                (true, None) => Err(Status::unauthenticated(NO_CREDENTIAL)),
            };
        }
        let holder = certificate.filter(|holder| !holder.common_name.is_empty());
        let holder = holder.ok_or_else(|| auth_error(AuthRejection::NoUser))?;
        certificate_user(auth, holder).map(Principal::User).ok_or_else(|| auth_error(AuthRejection::Denied))
    }

    /// Returns the name of the node that the caller is confined to. That holds even if it also sends a token.
    pub(crate) fn confined_node<'a>(&self, caller: &'a Caller) -> Option<&'a str> {
        let holder = caller.certificate.as_deref().filter(|_| self.secured && self.confines_nodes)?;
        (holder.role == Some(Role::Node)).then_some(&holder.common_name)
    }

    /// Authenticates a caller and checks its permissions against `core`.
    pub(crate) fn check(&self, core: &Core, caller: &Caller, need: Need<'_>) -> Result<Principal, Denial> {
        self.permit(core, caller, self.principal(core, caller)?, need)
    }

    /// Checks the permissions of a caller that is authenticated as `principal`.
    pub(crate) fn permit(
        &self,
        core: &Core,
        caller: &Caller,
        principal: Principal,
        need: Need<'_>,
    ) -> Result<Principal, Denial> {
        let forbidden = match (&principal, need) {
            (Principal::Anonymous | Principal::Admin, _) => return Ok(principal),
            // The state machine authorizes a user's command when it applies it. A secured cluster also checks it here,
            // because the state machine allows everything if authentication is disabled in between.
            (Principal::User(_), Need::Command(_)) if !self.secured => return Ok(principal),
            // The user may have been deleted after the snapshot. Without `secured`, only a store user can unfreeze.
            (Principal::User(_), _) if self.secured && is_frozen(core) => {
                return Err(Status::permission_denied(FROZEN).into());
            }
            (Principal::User(user), _) => {
                let rights = core.auth().rights(Some(user)).map_err(auth_error)?;
                if rights.are_all() {
                    return Ok(principal);
                }
                need.find(core, false, &|range, access| rights.range(range, access).is_err())
            }
            (Principal::Service(_) | Principal::Flink(_), Need::User | Need::AllLeases) => {
                return Err(auth_error(AuthRejection::Denied).into());
            }
            (Principal::Flink(cluster), _) => {
                need.find(core, true, &|range, _| !belongs_to_flink(cluster, range))
            }
            (Principal::Service(profile), Need::FilteredWatch(range)) => {
                (!profile.allows_filtered_watch(range)).then(|| range.clone())
            }
            (Principal::Service(profile), _) => {
                // Dispatchers attach thousands of records to one lease, so scanning it on each put would be quadratic.
                let attached = std::ptr::eq(*profile, &*NODE);
                let node = self.confined_node(caller);
                need.find(core, attached, &|range, access| {
                    !profile.allows(range, access) || node.is_some_and(|node| is_foreign(node, range, access))
                })
            }
        };
        if forbidden.is_some() || need.is_administrative() {
            return Err(Denial { status: auth_error(AuthRejection::Denied), range: forbidden });
        }
        Ok(principal)
    }
}

impl Principal {
    /// Returns the user to name in the log entry of an authorized command. While store authentication is enabled the
    /// state machine requires one, so a certificate's role acts as root.
    pub(crate) fn into_proposer(self, auth: &Auth) -> Option<Identity> {
        match self {
            Self::User(user) => Some(user),
            Self::Admin | Self::Service(_) | Self::Flink(_) if auth.is_enabled() => {
                current_identity(auth, ROOT)
            }
            Self::Anonymous | Self::Admin | Self::Service(_) | Self::Flink(_) => None,
        }
    }
}

/// Returns the store user that a certificate names. A certificate that was issued for a restricted role never gains the
/// root role through its name.
fn certificate_user(auth: &Auth, holder: &tls_kit::Identity) -> Option<Identity> {
    let is_restricted =
        matches!(holder.role, Some(Role::Viewer | Role::Submitter | Role::Replica | Role::Flink));
    let is_root = auth.users().get(&holder.common_name)?.roles.contains(ROOT);
    current_identity(auth, &holder.common_name).filter(|_| !(is_restricted && is_root))
}

fn current_identity(auth: &Auth, name: &str) -> Option<Identity> {
    auth.users().get(name).map(|user| Identity { user: name.to_owned(), since: user.since })
}
