//! Serves a stub of etcd's KV API. A benchmark against it measures only gRPC and the disk: the lower bound for any store.
//!
//! - `floor bare --listen HOST:PORT` acknowledges each put at once, and returns a constant value for each read.
//! - `floor group-commit --listen HOST:PORT --file FILE` first appends each put to FILE, with one fdatasync per batch.

use std::fs::File;
use std::io::Write;
use std::pin::Pin;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use etcd_api::pb::etcdserverpb::kv_server::{Kv, KvServer};
use etcd_api::pb::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use etcd_api::pb::mvccpb::KeyValue;
use futures_util::Stream;
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Response, Status};

/// Exceeds the number of requests that a load generator has in flight, so no put waits to be queued.
const QUEUE_CAPACITY: usize = 4096;
const READ_VALUE_BYTES: usize = 256;

/// The bytes to append, and the channel that acknowledges their sync.
type QueuedPut = (Vec<u8>, oneshot::Sender<()>);

struct Floor {
    disk: Option<mpsc::Sender<QueuedPut>>, // `None` in the mode `bare`.
}

#[tonic::async_trait]
impl Kv for Floor {
    type RangeStreamStream = Pin<Box<dyn Stream<Item = Result<RangeStreamResponse, Status>> + Send>>;

    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let value = Bytes::from_static(&[7; READ_VALUE_BYTES]);
        let kv = KeyValue { key: request.into_inner().key, value, ..KeyValue::default() };
        Ok(Response::new(RangeResponse { header: header(), kvs: vec![kv], count: 1, more: false }))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        if let Some(disk) = &self.disk {
            let put = request.into_inner();
            let (ack, acknowledged) = oneshot::channel();
            let record = [put.key.as_ref(), put.value.as_ref()].concat();
            disk.send((record, ack)).await.map_err(|_| Status::internal("the disk thread ended"))?;
            acknowledged.await.map_err(|_| Status::internal("the disk thread ended"))?;
        }
        Ok(Response::new(PutResponse { header: header(), ..PutResponse::default() }))
    }

    async fn delete_range(
        &self,
        _: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        Err(Status::unimplemented("the floor only puts and reads"))
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        // Always succeeds, because the `load` benchmark writes its keys with transactions before it reads them.
        Ok(Response::new(TxnResponse { header: header(), succeeded: true, ..TxnResponse::default() }))
    }

    async fn compact(&self, _: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        Err(Status::unimplemented("the floor only puts and reads"))
    }

    async fn range_stream(
        &self,
        _: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("the floor only puts and reads"))
    }
}

fn header() -> Option<ResponseHeader> {
    Some(ResponseHeader { cluster_id: 1, member_id: 1, revision: 1, raft_term: 1 })
}

/// Group commit: appends all queued records, syncs once, and acknowledges them all.
fn commit_groups(mut file: File, mut queue: mpsc::Receiver<QueuedPut>) -> Result<()> {
    let mut bytes = Vec::new();
    let mut acks = Vec::new();
    while let Some(first) = queue.blocking_recv() {
        let mut next = Some(first);
        while let Some((record, ack)) = next {
            bytes.extend_from_slice(&record);
            acks.push(ack);
            next = queue.try_recv().ok();
        }
        file.write_all(&bytes)?;
        file.sync_data()?;
        bytes.clear();
        for ack in acks.drain(..) {
            // Fails only if the client has disconnected.
            let _ = ack.send(());
        }
    }
    Ok(())
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let value = |flag: &str| {
        let position =
            args.iter().position(|arg| arg == flag).with_context(|| format!("{flag} is missing"))?;
        args.get(position + 1).cloned().with_context(|| format!("{flag} needs a value"))
    };
    let disk = match args.first().map(String::as_str) {
        Some("bare") => None,
        Some("group-commit") => {
            let file = File::options().create(true).append(true).open(value("--file")?)?;
            let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
            std::thread::spawn(move || commit_groups(file, receiver));
            Some(sender)
        }
        _ => bail!("usage: floor bare|group-commit --listen HOST:PORT [--file FILE]"),
    };
    let listen = value("--listen")?.parse().context("--listen needs HOST:PORT")?;
    let service = KvServer::from_arc(Arc::new(Floor { disk }));
    println!("floor serves on {listen}");
    tonic::transport::Server::builder().tcp_nodelay(true).add_service(service).serve(listen).await?;
    Ok(())
}
