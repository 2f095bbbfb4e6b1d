//! Connects to etcd or Metastore, and logs in as root if authentication is enabled.

use anyhow::{Context as _, Result};
use etcd_api::pb::etcdserverpb::{
    self as pb, auth_client::AuthClient, kv_client::KvClient, lease_client::LeaseClient,
    watch_client::WatchClient,
};
use kv_client::etcd::{Line, Login, Token};
use tonic::transport::Endpoint;

pub(crate) const PASSWORD: &str = "round trip"; // Shared by all users that have a password.
/// As a key and as a range end, it selects all keys.
pub(crate) const ALL_KEYS: &str = "\0";

const LOGIN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

pub(crate) struct Client {
    pub kv: KvClient<Line>, // A `Line` is a gRPC channel that attaches the auth token to every call.
    pub lease: LeaseClient<Line>,
    pub watch: WatchClient<Line>,
    pub auth: AuthClient<Line>,
}

impl Client {
    pub(crate) async fn connect(address: &str) -> Result<Self> {
        let channel = Endpoint::from_shared(format!("http://{address}"))?.connect().await?;
        let token = Token::default();
        let root = Login { user: "root".into(), password: PASSWORD.into() };
        token.renew(&root, channel.clone(), LOGIN_TIMEOUT).await.context("logging in as root")?;
        let authenticated = token.on(channel);
        Ok(Self {
            kv: KvClient::new(authenticated.clone()).max_decoding_message_size(usize::MAX),
            lease: LeaseClient::new(authenticated.clone()),
            watch: WatchClient::new(authenticated.clone()).max_decoding_message_size(usize::MAX),
            auth: AuthClient::new(authenticated),
        })
    }

    /// Counts the keys at `revision`, or at the newest revision if `revision` is 0.
    pub(crate) async fn count(&mut self, revision: i64) -> Result<pb::RangeResponse, tonic::Status> {
        let (key, range_end) = (ALL_KEYS.into(), ALL_KEYS.into());
        let request = pb::RangeRequest { key, range_end, revision, count_only: true, ..Default::default() };
        Ok(self.kv.range(request).await?.into_inner())
    }

    pub(crate) async fn revision(&mut self) -> Result<i64> {
        Ok(self.count(0).await?.header.context("no header")?.revision)
    }

    pub(crate) async fn leases(&mut self) -> Result<Vec<i64>> {
        let leases = self.lease.lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner().leases;
        let mut ids: Vec<i64> = leases.iter().map(|lease| lease.id).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    pub(crate) async fn users(&mut self) -> Result<Vec<String>> {
        Ok(self.auth.user_list(pb::AuthUserListRequest {}).await?.into_inner().users)
    }
}
