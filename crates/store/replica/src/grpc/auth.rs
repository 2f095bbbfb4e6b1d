//! Implements the Auth service: users and roles. The replicated state authorizes each change as it applies it.

use std::sync::Arc;

use etcd_api::pb::authpb;
use etcd_api::pb::authpb::permission::Type;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::auth_server::Auth;
use kv_types::auth::ROOT;
use kv_types::{Access, AuthChange, AuthRejection, Command, KeyRange, Permission};
use state_machine::Auth as Users;
use tonic::{Request, Response, Status};

use crate::auth::auth_error;
use crate::auth::caller::Caller;
use crate::auth::need::Need;
use crate::auth::passwords::CLEARED;
use crate::auth::policy::Principal;
use crate::context::Context;
use crate::rpc::Reply;

/// etcd's error for a permission with an empty key or a range that contains no key.
const INVALID_PERMISSION_RANGE: &str = "etcdserver: invalid auth management";

/// Handles `etcdserverpb.Auth`.
#[derive(Clone)]
pub(crate) struct AuthService(pub(crate) Arc<Context>);

type Header = Option<pb::ResponseHeader>;

impl AuthService {
    /// Proposes a change on behalf of the caller.
    async fn change<T>(&self, request: &Request<T>, change: AuthChange) -> Result<Header, Status> {
        let context = &self.0;
        let deadline = context.admit(request)?;
        let (revision, _) = context.propose_for(Caller::of(request), Command::Auth(change), deadline).await?;
        Ok(context.header(revision))
    }

    /// Requires an administrator before a request is validated or its password is hashed. As in etcd, other callers get
    /// the permission error first.
    async fn admit_admin<T: Sync>(&self, request: &Request<T>, action: &str) -> Result<(), Status> {
        self.0.read_index(&self.0.admit(request)?).await?;
        self.0.admit_admin(request, action).map(drop)
    }

    /// Reads users and roles. A store user without the root role needs `is_own` to hold for its name.
    async fn read<T, A>(
        &self,
        request: &Request<T>,
        action: &str,
        is_own: impl FnOnce(&Users, &str) -> bool,
        show: impl FnOnce(&Users) -> Result<A, AuthRejection>,
    ) -> Result<(Header, A), Status> {
        let context = &self.0;
        let deadline = context.admit(request)?;
        context.read_index(&deadline).await?;
        let caller = Caller::of(request);
        let need = {
            let core = context.core.read();
            let principal = context.policy.principal(&core, &caller);
            let is_own =
                if let Ok(Principal::User(who)) = principal { is_own(core.auth(), &who.user) } else { false };
            if is_own { Need::User } else { Need::Admin }
        };
        let core = context.authorize(&caller, action, need)?;
        Ok((context.header(core.revision()), show(core.auth()).map_err(auth_error)?))
    }
}

/// Validates a permission that is to be granted.
fn permission(sent: Option<authpb::Permission>) -> Result<Permission, Status> {
    let sent = sent.ok_or_else(|| auth_error(AuthRejection::PermissionNotGiven))?;
    let access = match Type::try_from(sent.perm_type) {
        Ok(Type::Read) => Access::Read,
        Ok(Type::Write) => Access::Write,
        Ok(Type::Readwrite) => Access::ReadWrite,
        Err(_) => {
            return Err(Status::invalid_argument(
                "metastore: invalid permission type: use READ, WRITE or READWRITE",
            ));
        }
    };
    let range = KeyRange { key: sent.key, end: sent.range_end };
    let has_keys = range.is_single() || range.is_from_key() || range.key < range.end;
    if range.key.is_empty() || !has_keys {
        return Err(Status::invalid_argument(INVALID_PERMISSION_RANGE));
    }
    Ok(Permission { access, range })
}

fn to_wire(permission: &Permission) -> authpb::Permission {
    let kind = match permission.access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    let KeyRange { key, end } = permission.range.clone();
    authpb::Permission { perm_type: kind.into(), key, range_end: end }
}

/// Returns a role's permissions. The root role is shown with read and write access to all keys.
fn permissions(users: &Users, role: &str) -> Result<Vec<authpb::Permission>, AuthRejection> {
    let granted = users.roles().get(role).ok_or(AuthRejection::RoleNotFound)?;
    if role == ROOT {
        let range = KeyRange::between("", "\0");
        return Ok(vec![to_wire(&Permission { access: Access::ReadWrite, range })]);
    }
    Ok(granted.iter().map(to_wire).collect())
}

#[tonic::async_trait]
impl Auth for AuthService {
    async fn auth_enable(&self, request: Request<pb::AuthEnableRequest>) -> Reply<pb::AuthEnableResponse> {
        let change = AuthChange::Enable { token_key: self.0.passwords.random() };
        let header = self.change(&request, change).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(&self, request: Request<pb::AuthDisableRequest>) -> Reply<pb::AuthDisableResponse> {
        let header = self.change(&request, AuthChange::Disable).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    /// Needs no token unless the cluster is secured, so that a client can find out whether it must log in. An invalid
    /// token is rejected.
    async fn auth_status(&self, request: Request<pb::AuthStatusRequest>) -> Reply<pb::AuthStatusResponse> {
        let context = &self.0;
        let deadline = context.admit(&request)?;
        context.read_index(&deadline).await?;
        if Caller::of(&request).token.is_some() {
            context.admit_user(&request, "AuthStatus")?;
        }
        let core = context.core.read();
        let (enabled, auth_revision) = (core.auth().is_enabled(), core.auth().revision());
        let header = context.header(core.revision());
        Ok(Response::new(pb::AuthStatusResponse { header, enabled, auth_revision }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Reply<pb::AuthenticateResponse> {
        let context = &self.0;
        let deadline = context.admit(&request)?;
        let caller = Caller::of(&request);
        let pb::AuthenticateRequest { name, password } = request.into_inner();
        let token = context.log_in(&caller, &name, password, &deadline).await?;
        Ok(Response::new(pb::AuthenticateResponse { header: context.header(context.revision()), token }))
    }

    async fn user_add(&self, request: Request<pb::AuthUserAddRequest>) -> Reply<pb::AuthUserAddResponse> {
        self.admit_admin(&request, "UserAdd").await?;
        let pb::AuthUserAddRequest { name, password, options, hashed_password } = request.get_ref().clone();
        let password = match options {
            Some(options) if options.no_password => None,
            _ => match self.0.passwords.select(password, &hashed_password).await? {
                Some(hash) => Some(hash),
                // As in etcd, a new user may have the empty password.
                None => Some(self.0.passwords.hash(String::new()).await?),
            },
        };
        let header = self.change(&request, AuthChange::AddUser { name, password }).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_get(&self, request: Request<pb::AuthUserGetRequest>) -> Reply<pb::AuthUserGetResponse> {
        let name = &request.get_ref().name;
        let roles = |users: &Users| {
            let user = users.users().get(name).ok_or(AuthRejection::UserNotFound)?;
            Ok(user.roles.iter().cloned().collect())
        };
        let (header, roles) = self.read(&request, "UserGet", |_, who| who == name, roles).await?;
        Ok(Response::new(pb::AuthUserGetResponse { header, roles }))
    }

    async fn user_list(&self, request: Request<pb::AuthUserListRequest>) -> Reply<pb::AuthUserListResponse> {
        let names = |users: &Users| Ok(users.users().keys().cloned().collect());
        let (header, users) = self.read(&request, "UserList", |_, _| false, names).await?;
        Ok(Response::new(pb::AuthUserListResponse { header, users }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Reply<pb::AuthUserDeleteResponse> {
        let name = request.get_ref().name.clone();
        let header = self.change(&request, AuthChange::DeleteUser { name }).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Reply<pb::AuthUserChangePasswordResponse> {
        self.admit_admin(&request, "UserChangePassword").await?;
        let pb::AuthUserChangePasswordRequest { name, password, hashed_password } = request.get_ref().clone();
        // As in etcd, a request without a password disables login instead of setting the empty password.
        let hash = self.0.passwords.select(password, &hashed_password).await?;
        let password = hash.unwrap_or_else(|| CLEARED.to_owned());
        let header = self.change(&request, AuthChange::ChangePassword { name, password }).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Reply<pb::AuthUserGrantRoleResponse> {
        let pb::AuthUserGrantRoleRequest { user, role } = request.get_ref().clone();
        let header = self.change(&request, AuthChange::GrantRole { user, role }).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Reply<pb::AuthUserRevokeRoleResponse> {
        let pb::AuthUserRevokeRoleRequest { name: user, role } = request.get_ref().clone();
        let header = self.change(&request, AuthChange::RevokeRole { user, role }).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(&self, request: Request<pb::AuthRoleAddRequest>) -> Reply<pb::AuthRoleAddResponse> {
        let name = request.get_ref().name.clone();
        let header = self.change(&request, AuthChange::AddRole { name }).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(&self, request: Request<pb::AuthRoleGetRequest>) -> Reply<pb::AuthRoleGetResponse> {
        let role = &request.get_ref().role;
        let has_role =
            |users: &Users, who: &str| users.users().get(who).is_some_and(|user| user.roles.contains(role));
        let (header, perm) =
            self.read(&request, "RoleGet", has_role, |users| permissions(users, role)).await?;
        Ok(Response::new(pb::AuthRoleGetResponse { header, perm }))
    }

    async fn role_list(&self, request: Request<pb::AuthRoleListRequest>) -> Reply<pb::AuthRoleListResponse> {
        let names = |users: &Users| Ok(users.roles().keys().cloned().collect());
        let (header, roles) = self.read(&request, "RoleList", |_, _| false, names).await?;
        Ok(Response::new(pb::AuthRoleListResponse { header, roles }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Reply<pb::AuthRoleDeleteResponse> {
        let name = request.get_ref().role.clone();
        let header = self.change(&request, AuthChange::DeleteRole { name }).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Reply<pb::AuthRoleGrantPermissionResponse> {
        self.admit_admin(&request, "RoleGrantPermission").await?;
        let pb::AuthRoleGrantPermissionRequest { name: role, perm } = request.get_ref().clone();
        let permission = permission(perm)?;
        let header = self.change(&request, AuthChange::GrantPermission { role, permission }).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Reply<pb::AuthRoleRevokePermissionResponse> {
        let pb::AuthRoleRevokePermissionRequest { role, key, range_end: end } = request.get_ref().clone();
        let change = AuthChange::RevokePermission { role, range: KeyRange { key, end } };
        let header = self.change(&request, change).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }
}
