//! Connects to the servers with the generated gRPC clients, which never retry.

use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use etcd_api::pb::etcdserverpb::PutRequest;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use etcd_api::pb::etcdserverpb::watch_client::WatchClient;
use kv_client::etcd::TlsDialer;
use tls_kit::{Setting, Tls, TlsOptions};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::options::Options;

const TIMEOUT: Duration = Duration::from_secs(60); // For connecting, and for each request.

#[derive(Clone)]
pub(crate) struct Client {
    pub kv: KvClient<Channel>,
    pub lease: LeaseClient<Channel>,
    pub maintenance: MaintenanceClient<Channel>,
}

impl Client {
    /// Opens the connection with this number. Connections are assigned to the endpoints round-robin.
    pub(crate) async fn connect(options: &Options, number: u32) -> Result<Self> {
        let channel = open(options, endpoint(options, number)?.timeout(TIMEOUT)).await;
        let channel = channel.with_context(|| format!("connecting to {:?}", options.endpoints))?;
        Ok(Self {
            kv: KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX),
            lease: LeaseClient::new(channel.clone()),
            maintenance: MaintenanceClient::new(channel),
        })
    }
}

/// Opens `--connections` connections, or one per client if there are fewer clients.
pub(crate) async fn connect(options: &Options) -> Result<Vec<Client>> {
    let mut clients = Vec::new();
    for number in 0..options.connections.min(options.clients) {
        clients.push(Client::connect(options, number).await?);
    }
    Ok(clients)
}

/// Like [`connect`], but without a request timeout, because watch streams stay open.
pub(crate) async fn connect_watches(options: &Options) -> Result<Vec<WatchClient<Channel>>> {
    let mut clients = Vec::new();
    for number in 0..options.connections.min(options.clients) {
        clients.push(WatchClient::new(open(options, endpoint(options, number)?).await?));
    }
    Ok(clients)
}

pub(crate) async fn open(options: &Options, endpoint: Endpoint) -> Result<Channel> {
    let Some(dir) = &options.tls else { return Ok(endpoint.connect().await?) };
    let mut files = TlsOptions::default();
    [files.ca, files.cert, files.key] =
        ["ca.crt", "client.crt", "client.key"].map(|name| Setting::new("--tls", dir.join(name)));
    Ok(endpoint.connect_with_connector(TlsDialer::new(Tls::load(files)?.connector())).await?)
}

pub(crate) fn endpoint(options: &Options, number: u32) -> Result<Endpoint> {
    let endpoint = &options.endpoints[number as usize % options.endpoints.len()];
    let endpoint = Endpoint::from_shared(format!("http://{endpoint}"))
        .with_context(|| format!("{endpoint} is not HOST:PORT"))?;
    Ok(endpoint.connect_timeout(TIMEOUT).tcp_nodelay(true))
}

pub(crate) fn describe(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

pub(crate) fn put(key: Bytes, value: Bytes) -> PutRequest {
    PutRequest { key, value, ..PutRequest::default() }
}
