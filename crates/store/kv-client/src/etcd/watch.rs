//! Implements a watch that survives the failure of its replica.
//!
//! It tracks the next revision to deliver. When the stream breaks, it resumes from that revision on another replica and
//! drops events that it has already delivered, so none is lost or repeated. It ends only if that revision was
//! compacted, the store rejects the watch, or the receiver is dropped.

use std::sync::Arc;

use etcd_api::convert::event_from_wire;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::watch_client::WatchClient;
use etcd_api::pb::etcdserverpb::watch_request::RequestUnion;
use futures_util::StreamExt;
use kv_types::Revision;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status, Streaming};

use super::connection::{Connections, Repeat, error_of};
use super::login::watch_rejection;
use crate::kv::{KvError, Progress, WatchBatch, WatchRequest, Watcher};

/// The number of batches buffered for a slow receiver. Beyond that, backpressure reaches the stream.
const BACKLOG: usize = 64;

/// An open watch stream to one replica.
struct OpenStream {
    at: usize,
    responses: Streaming<pb::WatchResponse>,
    created_at: Revision,
    /// Kept open, because the server ends the watch when the request stream closes.
    requests: mpsc::Sender<pb::WatchRequest>,
}

pub(super) async fn start(connections: Arc<Connections>, request: WatchRequest) -> Result<Watcher, KvError> {
    let first = open_with_failover(&connections, &request).await?;
    let created_at = first.created_at;
    let next = if request.start_revision > 0 { request.start_revision } else { created_at + 1 };
    let (sender, receiver) = mpsc::channel(BACKLOG);
    let progress = Progress::default();
    let follower = Follower { connections, request, next, sender, progress: progress.clone() };
    tokio::spawn(follower.run(first));
    Ok(Watcher { created_at, batches: ReceiverStream::new(receiver).boxed(), progress })
}

/// Opens a watch on the first replica that accepts it, within the call timeout.
async fn open_with_failover(
    connections: &Connections,
    request: &WatchRequest,
) -> Result<OpenStream, KvError> {
    let call = |_, _| open(connections, request);
    connections.call(Repeat::Always, call).await?
}

/// Opens a watch on the current replica. The inner error is final, and the outer one may be retried.
async fn open(
    connections: &Connections,
    request: &WatchRequest,
) -> Result<Result<OpenStream, KvError>, Status> {
    let (at, channel) = connections.current();
    let (requests, outgoing) = mpsc::channel(1);
    let create = pb::WatchCreateRequest {
        key: request.range.key.clone(),
        range_end: request.range.end.clone(),
        start_revision: request.start_revision,
        prev_kv: request.prev_kv,
        ..pb::WatchCreateRequest::default()
    };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    requests.send(create).await.map_err(|_| Status::internal("the watch's request queue is closed"))?;
    let mut outgoing = Request::new(ReceiverStream::new(outgoing));
    // Ask a replica without a leader to end the watch, which would otherwise stay silent indefinitely.
    outgoing.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(outgoing).await?.into_inner();
    let response = responses.message().await?.ok_or_else(|| Status::unavailable("the watch stream ended"))?;
    if let Some(rejected) = response.canceled.then(|| watch_rejection(&response.cancel_reason)).flatten() {
        return Err(rejected);
    }
    if response.canceled {
        return canceled(&response).map_or_else(
            || Err(Status::unavailable(format!("the watch was canceled: {}", response.cancel_reason))),
            |error| Ok(Err(error)),
        );
    }
    let created_at = response.header.as_ref().map_or(0, |header| header.revision);
    Ok(Ok(OpenStream { at, responses, created_at, requests }))
}

fn progress_request() -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})) }
}

/// Returns the final error if the watch was cancelled because of a compaction.
fn canceled(response: &pb::WatchResponse) -> Option<KvError> {
    (response.compact_revision > 0)
        .then_some(KvError::Compacted { compact_revision: response.compact_revision })
}

struct Follower {
    connections: Arc<Connections>,
    request: WatchRequest,
    next: Revision,
    sender: mpsc::Sender<Result<WatchBatch, KvError>>,
    progress: Progress,
}

/// Why one stream is no longer followed.
enum Stopped {
    /// The receiver was dropped.
    ReceiverDropped,
    /// No replica can continue the watch.
    Final(KvError),
    /// The stream failed, and another replica may continue the watch.
    Broken(String),
}

impl Follower {
    async fn run(mut self, first: OpenStream) {
        let mut open = Some(first);
        let mut backoff = self.connections.backoff();
        loop {
            if let Some(stream) = open.take() {
                let (at, before) = (stream.at, self.next);
                match self.follow(stream).await {
                    Stopped::ReceiverDropped => return,
                    Stopped::Final(error) => return drop(self.sender.send(Err(error)).await),
                    Stopped::Broken(reason) => {
                        tracing::debug!(
                            next = self.next,
                            reason,
                            "watch stream failed; resuming on the next endpoint"
                        );
                        self.connections.fail_over(at);
                        if self.next > before {
                            backoff.reset();
                        }
                    }
                }
            }
            tokio::select! {
                () = self.sender.closed() => return,
                () = tokio::time::sleep(backoff.next_delay()) => {}
            }
            let request = WatchRequest { start_revision: self.next, ..self.request.clone() };
            match open_with_failover(&self.connections, &request).await {
                Ok(stream) => open = Some(stream),
                Err(error @ (KvError::Compacted { .. } | KvError::Rejected { .. })) => {
                    return drop(self.sender.send(Err(error)).await);
                }
                Err(KvError::NotSent(_) | KvError::Unknown(_)) => {}
            }
        }
    }

    async fn follow(&mut self, mut open: OpenStream) -> Stopped {
        loop {
            let response = tokio::select! {
                () = self.sender.closed() => return Stopped::ReceiverDropped,
                () = self.progress.asked() => {
                    // If the queue is full, it already holds a progress request.
                    let _ = open.requests.try_send(progress_request());
                    continue;
                }
                response = open.responses.message() => response,
            };
            let response = match response {
                Ok(Some(response)) => response,
                Ok(None) => return Stopped::Broken("the stream ended".into()),
                Err(status) => match error_of(&status) {
                    error @ KvError::Compacted { .. } => return Stopped::Final(error),
                    error => return Stopped::Broken(error.to_string()),
                },
            };
            if response.canceled {
                return canceled(&response).map_or(Stopped::Broken(response.cancel_reason), Stopped::Final);
            }
            match self.batch(response) {
                Ok(Some(batch)) => {
                    if self.sender.send(Ok(batch)).await.is_err() {
                        return Stopped::ReceiverDropped;
                    }
                }
                Ok(None) => {}
                Err(reason) => return Stopped::Broken(reason),
            }
        }
    }

    /// Extracts the undelivered events of a response, and advances the next revision.
    fn batch(&mut self, response: pb::WatchResponse) -> Result<Option<WatchBatch>, String> {
        if response.events.is_empty() {
            if response.created {
                return Ok(None);
            }
            // A progress notification: everything up to the header's revision was delivered.
            let revision = response.header.map_or(0, |header| header.revision);
            if revision < self.next {
                return Ok(None);
            }
            self.next = revision + 1;
            return Ok(Some(WatchBatch { revision, events: Vec::new() }));
        }
        let mut events = Vec::with_capacity(response.events.len());
        for event in response.events {
            let event = event_from_wire(event).map_err(|e| e.to_string())?;
            if event.kv.mod_revision >= self.next {
                events.push(event);
            }
        }
        let Some(last) = events.last() else { return Ok(None) };
        let revision = last.kv.mod_revision;
        self.next = revision + 1;
        Ok(Some(WatchBatch { revision, events }))
    }
}
