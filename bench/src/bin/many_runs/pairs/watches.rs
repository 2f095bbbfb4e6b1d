//! Compares watches that resume from an old revision with etcd's, as when a client moves to another replica.
//!
//! Each watch is of one key, and gets one event. Like etcd's Go client, the client opens all watches on one stream, and creates
//! each when the previous one is confirmed.

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::watch_client::WatchClient;
use etcd_api::pb::etcdserverpb::{
    PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, request_op, watch_request,
};
use futures_util::stream;
use rand::Rng as _;
use tempfile::TempDir;
use testkit::Rest;
use testkit::loopback::PortBlock;
use tokio::process::{Child, Command};
use tonic::transport::{Channel, Endpoint};

use super::Inputs;
use super::cost::{Cost, Metric, Pairs};
use crate::nomad::{poll_until, start};

const WATCHES: usize = 500;
const EVENTS: usize = 50_000;
const PUTS_PER_TXN: usize = 100;
const VALUE_BYTES: usize = 256;
/// An empty store is at revision 1.
const FIRST_REVISION: i64 = 2;

pub(super) async fn measure(inputs: &Inputs<'_>) -> Result<()> {
    let etcd = Store::start(&mut Command::new(inputs.etcd.context("pass --etcd")?.join("etcd"))).await?;
    let ours = Store::start(Command::new(inputs.bin.join("metastored")).arg("etcd")).await?;
    let mut pairs = Pairs::default();
    for _ in 0..inputs.rounds {
        pairs.push(ours.cost_of_watches().await?, etcd.cost_of_watches().await?);
    }
    pairs.report("500 watches that resume 50,000 events back, beside etcd", Metric::CpuMillis, Some(0.8));
    Ok(())
}

/// A store with one member, in which [`EVENTS`] keys were each written once.
struct Store {
    process: Child,
    channel: Channel,
    _dir: TempDir,
    _ports: PortBlock,
}

impl Store {
    /// `command` takes etcd's flags.
    async fn start(command: &mut Command) -> Result<Self> {
        let (dir, ports) = (tempfile::tempdir()?, PortBlock::reserve(2));
        let [client, peer] = [0, 1].map(|offset| format!("http://127.0.0.1:{}", ports.first + offset));
        command.args(["--name", "only", "--data-dir", "data", "--initial-cluster", &format!("only={peer}")]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        let process = start(command, dir.path())?;
        poll_until(&Rest::new(&client), "/health", |health| health["health"] == "true").await?;
        let channel = Endpoint::from_shared(client)?.connect().await?;
        let mut kv = KvClient::new(channel.clone());
        for first in (0..EVENTS).step_by(PUTS_PER_TXN) {
            let success = (first..first + PUTS_PER_TXN).map(put).collect();
            kv.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
        }
        Ok(Self { process, channel, _dir: dir, _ports: ports })
    }

    async fn cost_of_watches(&self) -> Result<Cost> {
        Cost::of(&[self.process.id().context("the store has exited")?], 1, self.resume_watches()).await
    }

    /// Watches each of the last keys from the first revision, until all have their event.
    async fn resume_watches(&self) -> Result<()> {
        let mut creates = (EVENTS - WATCHES..EVENTS).map(create_watch);
        let (requests, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        let mut create_next = || creates.next().map_or(Ok(()), |create| requests.send(create));
        create_next()?;
        let outgoing = stream::poll_fn(move |context| receiver.poll_recv(context));
        let mut responses = WatchClient::new(self.channel.clone()).watch(outgoing).await?.into_inner();
        let mut events = 0;
        while events < WATCHES {
            let response = responses.message().await?.context("the watch stream ended")?;
            ensure!(!response.canceled, "a watch was cancelled: {}", response.cancel_reason);
            if response.created {
                create_next()?;
            }
            events += response.events.len();
        }
        Ok(())
    }
}

fn key(number: usize) -> Bytes {
    format!("/watched/{number:07}").into()
}

fn put(number: usize) -> RequestOp {
    let mut value = vec![0; VALUE_BYTES];
    rand::rng().fill_bytes(&mut value);
    let put = PutRequest { key: key(number), value: value.into(), ..PutRequest::default() };
    RequestOp { request: Some(request_op::Request::RequestPut(put)) }
}

fn create_watch(number: usize) -> WatchRequest {
    let create =
        WatchCreateRequest { key: key(number), start_revision: FIRST_REVISION, ..Default::default() };
    WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) }
}
