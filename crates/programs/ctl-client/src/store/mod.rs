//! Connects to a replica, with failover between the endpoints, and provides its gRPC clients.

mod backoff;
pub mod snapshot;

use std::time::Duration;

use connections::dns;
use etcd_api::pb::etcdserverpb::{
    self as pb, auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient, watch_client::WatchClient,
};
use etcd_api::socket_url::SocketUrl;
use futures_util::future::join_all;
use kv_client::etcd::{Line, SocketDialer, TcpDialer, TlsDialer, Token, requires_tls};
use kv_types::limits::MAX_GRPC_MESSAGE_BYTES;
use tokio::time::timeout;
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

use self::backoff::{BackingOff, is_overload, until_admitted};
use crate::{
    address::{is_tls, without_scheme},
    cli::Globals,
    exit::Failure,
};

/// Timeout for connecting to one endpoint, unless `--command-timeout` is shorter.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The connect timeout if there is a TLS handshake.
const TLS_CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Size limit of a response. A range response can be far larger than any request.
const MAX_RESPONSE_BYTES: usize = 1 << 31;

/// True if a replica has a leader, and reports no problem.
fn works(status: &pb::StatusResponse) -> bool {
    status.leader != 0 && etcd_api::status::member_problem(&status.errors, true).is_none()
}

/// A connection to one replica.
#[derive(Debug, Clone)]
pub struct Store {
    /// The replica's address, as messages name it.
    pub endpoint: String,
    line: BackingOff,
}

impl Store {
    /// Connects to the first endpoint that works, or else to the first that responds. A replica also accepts connections
    /// while it starts, is cut off from its peers, or waits for its disk.
    pub async fn connect(globals: &Globals) -> Result<Self, Failure> {
        dns::prefetch(&globals.endpoints).await;
        let (mut failures, mut unhealthy) = (Vec::new(), None);
        for endpoint in &globals.endpoints {
            let failure = match Self::connect_to(endpoint, globals).await {
                Ok(store) if globals.endpoints.len() == 1 => return Ok(store),
                Ok(store) => match store.maintenance().status(pb::StatusRequest {}).await {
                    Ok(status) if works(status.get_ref()) => return Ok(store),
                    Ok(_) => {
                        unhealthy = unhealthy.or(Some(store));
                        continue;
                    }
                    // Some versions of etcd report their status only to root, but serve this user's other requests.
                    Err(status) if status.code() == Code::PermissionDenied && !requires_tls(&status) => {
                        return Ok(store);
                    }
                    Err(status) => store.diagnosed(globals, &status).await,
                },
                Err(failure) => failure,
            };
            // The others would reject the request too.
            if !failure.is_server_specific() {
                return Err(failure);
            }
            failures.push(failure);
        }
        unhealthy.ok_or_else(|| Failure::of_all("", &failures))
    }

    /// Connects to one endpoint, over TLS if its scheme is `https` or `unixs`, and logs in if there is a user.
    pub async fn connect_to(endpoint: &str, globals: &Globals) -> Result<Self, Failure> {
        let address = endpoint.trim_start_matches("http://").trim_end_matches('/');
        let channel = open(address, globals).await?;
        let (token, timeout) = (Token::default(), globals.command_timeout);
        let is_rejected = |result: &Result<(), tonic::Status>| result.as_ref().is_err_and(is_overload);
        if let Some(login) = &globals.user
            && let Err(status) =
                until_admitted(timeout, is_rejected, || token.renew(login, channel.clone(), timeout)).await
        {
            return Err(diagnose(globals, &[address], Failure::of_status(address, &status, "")).await);
        }
        Ok(Self { endpoint: address.to_owned(), line: BackingOff { line: token.on(channel), timeout } })
    }

    /// Keeps this connection for the command's later reads of records.
    pub(crate) fn keep(&self, globals: &Globals) {
        globals.pool.replica.set(globals.store_settings(), (self.endpoint.clone(), self.line.line.clone()));
    }

    /// Returns the connection that was kept last.
    pub(crate) fn kept(globals: &Globals) -> Option<Self> {
        let (endpoint, line) = globals.pool.replica.get(&globals.store_settings())?;
        Some(Self { endpoint, line: BackingOff { line, timeout: globals.command_timeout } })
    }

    /// Returns a client of the KV service, with raised message size limits.
    pub fn kv(&self) -> KvClient<BackingOff> {
        KvClient::new(self.line.clone())
            .max_decoding_message_size(MAX_RESPONSE_BYTES)
            .max_encoding_message_size(MAX_GRPC_MESSAGE_BYTES)
    }

    /// Returns a client of the Lease service.
    pub fn lease(&self) -> LeaseClient<BackingOff> {
        LeaseClient::new(self.line.clone())
    }

    /// Returns a client of the Watch service, with a raised response size limit.
    pub fn watch(&self) -> WatchClient<Line> {
        WatchClient::new(self.line.line.clone()).max_decoding_message_size(MAX_RESPONSE_BYTES)
    }

    /// Returns a client of the Auth service.
    pub fn auth(&self) -> AuthClient<BackingOff> {
        AuthClient::new(self.line.clone())
    }

    /// Returns a client of the Cluster service, which manages the members.
    pub fn cluster(&self) -> ClusterClient<BackingOff> {
        ClusterClient::new(self.line.clone())
    }

    /// Returns a Maintenance client for snapshots. The stream has no deadline, so the caller must detect a stall.
    pub fn snapshots(&self) -> MaintenanceClient<BackingOff> {
        self.maintenance().max_decoding_message_size(MAX_RESPONSE_BYTES)
    }

    /// Returns a client of the Maintenance service: status, alarms, hashes and leadership transfer.
    pub fn maintenance(&self) -> MaintenanceClient<BackingOff> {
        MaintenanceClient::new(self.line.clone())
    }

    /// Awaits a call to this replica and returns its message. An error is converted by [`Self::failure`].
    pub async fn call<T>(
        &self,
        check_command: &str,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, Failure> {
        call.await.map(tonic::Response::into_inner).map_err(|status| self.failure(&status, check_command))
    }

    /// Converts an error of this replica. `check_command` shows whether a write with an unknown outcome was applied.
    pub fn failure(&self, status: &tonic::Status, check_command: &str) -> Failure {
        Failure::of_status(&self.endpoint, status, check_command)
    }

    /// Converts the error of a read, and checks with [`diagnose`] whether TLS caused it.
    pub async fn diagnosed(&self, globals: &Globals, status: &tonic::Status) -> Failure {
        diagnose(globals, &[&self.endpoint], self.failure(status, "")).await
    }
}

async fn open(address: &str, globals: &Globals) -> Result<Channel, Failure> {
    let invalid = |error| Failure::usage(format!("--endpoints {address}: {error}; expected HOST:PORT"));
    let socket = SocketUrl::of(address);
    let authority = if socket.is_some() { SocketDialer::AUTHORITY } else { without_scheme(address) };
    let built = Endpoint::from_shared(format!("http://{authority}"))
        .and_then(|endpoint| endpoint.user_agent(etcd_api::USER_AGENT))
        .map_err(invalid)?;
    let limit = if socket.is_some() || is_tls(address) { TLS_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
    let limit = limit.min(globals.command_timeout);
    // A channel that is kept reconnects by itself, which the timeout of a call does not cover.
    let built = built.timeout(globals.command_timeout).connect_timeout(2 * limit).tcp_nodelay(true);
    dns::prefetch([address]).await;
    let connected = if let Some(socket) = socket {
        let dialer = SocketDialer::new(socket, globals.tls.connector());
        timeout(limit, built.connect_with_connector(dialer)).await
    } else if is_tls(address) {
        let origin = Endpoint::from_shared(address.to_owned()).map_err(invalid)?.uri().clone();
        let (built, dialer) = (built.origin(origin), TlsDialer::new(globals.tls.connector()));
        timeout(limit, built.connect_with_connector(dialer)).await
    } else {
        timeout(limit, built.connect_with_connector(TcpDialer)).await
    };
    let unreachable = |reason: &str| Failure::unavailable(format!("cannot reach {address}: {reason}"));
    connected.map_err(|_| unreachable("timed out"))?.map_err(|error| {
        globals.tls.failure(address, &error).unwrap_or_else(|| unreachable(&innermost(&error)))
    })
}

/// Replaces the failure of a broken connection with its cause, if TLS fails with each of `endpoints`.
pub async fn diagnose(globals: &Globals, endpoints: &[impl AsRef<str>], failure: Failure) -> Failure {
    match failure.is_disconnect() {
        true => diagnose_all(globals, endpoints).await.unwrap_or(failure),
        false => failure,
    }
}

/// Returns the causes if TLS fails with each of `endpoints`.
pub async fn diagnose_all(globals: &Globals, endpoints: &[impl AsRef<str>]) -> Option<Failure> {
    let probes = join_all(endpoints.iter().map(|endpoint| globals.tls.probe(endpoint.as_ref())));
    let causes = timeout(TLS_CONNECT_TIMEOUT.min(globals.command_timeout), probes).await.ok()?;
    let causes: Vec<_> = causes.into_iter().collect::<Option<_>>()?;
    (!causes.is_empty()).then(|| Failure::of_all("", &causes))
}

/// Returns the root cause, which is the most specific: "Connection refused (os error 111)".
pub fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    anyhow::Chain::new(error).last().unwrap_or(error).to_string()
}
