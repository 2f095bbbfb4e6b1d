//! Tests access control on the client port: certificate roles, store users, tokens and login limits. This file holds
//! the shared helpers.

mod gateway;
mod identity;
mod keys;
mod nodes;
mod open_connections;
mod sockets;
mod table;
mod tokens;

use etcd_api::pb::authpb::{Permission, permission::Type};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::auth_client::AuthClient;
use kv_client::EtcdOptions;
use replica::{Replica, ReplicaOptions};
use server_runtime::Shutdown;
use tempfile::TempDir;
use testkit::pki::{TestCert, TestPki};
use tls_kit::Role;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::protocol::call;
use crate::rig::{MIN_BCRYPT_COST, NO_LEASE, SINGLE_KEY, TIMEOUT, options, range, within};

/// A replica with TLS, and its CA.
struct Store {
    replica: Replica,
    pki: TestPki,
    _dir: TempDir,
}

impl Store {
    /// Starts a replica with `security.enable`, which enforces the roles in client certificates.
    async fn secured() -> Self {
        Self::start(|options| options.security.enable = true).await
    }

    async fn start(change: impl FnOnce(&mut ReplicaOptions)) -> Self {
        let (dir, pki) = (TempDir::new().unwrap(), TestPki::new());
        let TestCert { cert, key } = pki.issue("r1", Some(Role::Replica));
        let mut options = ReplicaOptions { bcrypt_cost: MIN_BCRYPT_COST, ..options(&dir) };
        let security = &mut options.security;
        security.cert_file = cert;
        security.key_file = key;
        security.ca_file = pki.ca_file();
        change(&mut options);
        let replica =
            within("the replica to start", Replica::start(options, None, &Shutdown::new())).await.unwrap();
        within("a leader", replica.ready()).await;
        Self { replica, pki, _dir: dir }
    }

    fn url(&self) -> String {
        format!("https://{}", self.replica.client_addr())
    }

    /// Connects without a client certificate.
    fn anonymous(&self) -> Channel {
        self.channel(None)
    }

    /// Connects with a certificate that has no role, so its common name identifies a store user.
    fn as_user(&self, name: &str) -> Channel {
        self.channel(Some(&self.pki.issue(name, None)))
    }

    fn channel(&self, cert: Option<&TestCert>) -> Channel {
        kv_client::etcd::channel(&self.url(), &client_options(), &self.pki.connector(cert)).unwrap()
    }

    /// Connects with a certificate that has `role`, and the role's name as its common name.
    fn as_role(&self, role: Role) -> Channel {
        self.channel(Some(&self.pki.issue(role.name(), Some(role))))
    }

    /// Returns the status of `GET path`.
    async fn http_status(
        &self,
        cert: Option<&TestCert>,
        path: &str,
        headers: &[(&'static str, &str)],
    ) -> u16 {
        let mut request = self.pki.http_client(cert).get(self.url() + path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.send().await.unwrap().status().as_u16()
    }
}

fn client_options() -> EtcdOptions {
    EtcdOptions {
        call_timeout: TIMEOUT,
        connect_timeout: TIMEOUT,
        probe_interval: TIMEOUT,
        ..EtcdOptions::default()
    }
}

/// Adds a user, whose password is its name, with a role of the same name.
/// Each permission is a type, a key and a range end.
async fn add_user(channel: Channel, name: &str, permissions: &[(Type, &'static str, &'static str)]) {
    let mut auth = AuthClient::new(channel);
    let user = pb::AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() };
    within("a user", auth.user_add(user)).await.unwrap();
    auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await.unwrap();
    for &(kind, key, end) in permissions {
        let perm = Some(Permission { perm_type: kind.into(), key: key.into(), range_end: end.into() });
        auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: name.into(), perm })
            .await
            .unwrap();
    }
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() })
        .await
        .unwrap();
}

/// Adds `root`, and `alice` with access to `/job/`, and enables store authentication.
async fn enable_auth(channel: Channel) {
    add_user(channel.clone(), "root", &[]).await;
    add_user(channel.clone(), "alice", &[(Type::Readwrite, "/job/", "/job0")]).await;
    AuthClient::new(channel).auth_enable(pb::AuthEnableRequest {}).await.unwrap();
}

async fn log_in(channel: Channel, name: &str, password: &str) -> Result<String, Status> {
    let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
    Ok(within("a login", AuthClient::new(channel).authenticate(request)).await?.into_inner().token)
}

/// Reads a key and returns the status code.
async fn read(channel: &Channel, key: &str, headers: &[(&'static str, &str)]) -> Code {
    code(call(Grpc::new(channel.clone()), "/etcdserverpb.KV/Range", range(key, SINGLE_KEY), headers).await)
}

/// Writes a key and returns the status code.
async fn write(channel: &Channel, key: &str, headers: &[(&'static str, &str)]) -> Code {
    code(call(Grpc::new(channel.clone()), "/etcdserverpb.KV/Put", put(key, NO_LEASE), headers).await)
}

fn put(key: &str, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), lease, ..Default::default() }
}

fn code<T>(result: Result<T, Status>) -> Code {
    match result {
        Ok(_) => Code::Ok,
        Err(status) => status.code(),
    }
}
