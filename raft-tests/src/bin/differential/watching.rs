//! Reads a watch stream up to a revision that is the same on both stores.
//!
//! How events are batched into responses depends on timing, so only each watch's sequence of events is compared. Each
//! response is also checked against two rules: a revision is not split without `fragment`, and no event follows a
//! progress notification that covers it.

use std::collections::BTreeMap;
use std::time::Duration;

use meta_api::pb::etcdserverpb as pb;
use meta_api::pb::mvccpb::Event;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::generate::ANCHOR;

/// Interval between progress requests. etcd drops the request while a watch is still catching up.
const PROGRESS_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The watch id of a progress notification for the whole stream.
const ALL_WATCHES: i64 = -1;

/// What each watch has delivered, in order, by watch id.
pub type Watched = BTreeMap<i64, Vec<Seen>>;

/// One item that a watch delivers to its client.
#[derive(Debug, Clone, PartialEq)]
pub enum Seen {
    /// The revision at which the watch was created, and the reason if it was rejected.
    Created(i64, String),
    /// The compact revision and the reason of a cancellation.
    Canceled(i64, String),
    Event(Event),
    /// A response violated one of the module's two rules.
    Violation(String),
}

/// The client of one watch stream.
pub struct Watching {
    client: WatchClient<Channel>,
    stream: Option<(mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>)>,
    seen: Watched,
    /// The position of each open watch.
    positions: BTreeMap<i64, Position>,
    /// Watches that the server ended because of a compaction, and that the client must still cancel.
    to_cancel: Vec<i64>,
    /// The store's revision, as far as this client knows.
    pub revision: i64,
}

#[derive(Default)]
struct Position {
    /// The revision of the last progress notification.
    progress: i64,
    /// The last revision whose events are complete. A fragment leaves its last revision incomplete.
    complete: i64,
}

impl Watching {
    pub fn new(channel: Channel) -> Self {
        let client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        Self {
            client,
            stream: None,
            seen: Watched::new(),
            positions: BTreeMap::new(),
            to_cancel: Vec::new(),
            revision: 1,
        }
    }

    /// Opens a new stream with one watch, so that progress requests get a response.
    pub async fn open(&mut self) -> Result<Watched, Status> {
        let (sender, receiver) = mpsc::channel(1);
        let anchor = pb::WatchCreateRequest { key: ANCHOR.into(), ..Default::default() };
        // The call returns only after the server's first response, so queue the request before it.
        let first = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(anchor)) };
        sender.try_send(first).map_err(|_| Status::internal("a new channel has capacity"))?;
        let responses = self.client.watch(ReceiverStream::new(receiver)).await?.into_inner();
        self.stream = Some((sender, responses));
        self.seen.clear();
        self.positions.clear();
        self.to_cancel.clear();
        self.read_until(|response| response.created).await?;
        Ok(std::mem::take(&mut self.seen))
    }

    /// Creates a watch, and waits for the response, so that the watch starts at the same revision on both stores.
    pub async fn create(&mut self, request: &pb::WatchCreateRequest) -> Result<Watched, Status> {
        self.send(RequestUnion::CreateRequest(request.clone())).await?;
        self.read_until(|response| response.created).await?;
        Ok(Watched::new())
    }

    /// Reads all pending events, and then cancels the watch.
    pub async fn cancel(&mut self, id: i64) -> Result<Watched, Status> {
        let before = self.settle().await?;
        let known = self.positions.contains_key(&id);
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: id })).await?;
        if known {
            self.read_until(|response| response.canceled && response.watch_id == id).await?;
        }
        Ok(before)
    }

    /// Reads until a progress notification shows that all watches have caught up, and returns what they delivered.
    pub async fn settle(&mut self) -> Result<Watched, Status> {
        loop {
            self.cancel_ended().await?;
            self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await?;
            // The response to an earlier progress request may still be in flight.
            let now = self.revision;
            let covers =
                |response: &pb::WatchResponse| response.header.as_ref().is_some_and(|h| h.revision >= now);
            let progress = self.read_until(|response| {
                response.watch_id == ALL_WATCHES && is_progress(response) && covers(response)
            });
            match tokio::time::timeout(PROGRESS_RETRY_INTERVAL, progress).await {
                Ok(read) => {
                    read?;
                    // Cancel ended watches before a new watch reuses an id.
                    self.cancel_ended().await?;
                    // A watch's second cancellation leaves an empty entry, at a time that varies. Ignore it.
                    self.seen.retain(|_, seen| !seen.is_empty());
                    return Ok(std::mem::take(&mut self.seen));
                }
                Err(_) => continue,
            }
        }
    }

    async fn cancel_ended(&mut self) -> Result<(), Status> {
        for watch_id in std::mem::take(&mut self.to_cancel) {
            self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })).await?;
        }
        Ok(())
    }

    async fn send(&mut self, request: RequestUnion) -> Result<(), Status> {
        let (sender, _) = self.stream.as_ref().ok_or_else(|| Status::internal("no stream is open"))?;
        let request = pb::WatchRequest { request_union: Some(request) };
        sender.send(request).await.map_err(|_| Status::unavailable("the watch stream ended"))
    }

    async fn read_until(&mut self, done: impl Fn(&pb::WatchResponse) -> bool) -> Result<(), Status> {
        loop {
            let (_, responses) = self.stream.as_mut().ok_or_else(|| Status::internal("no stream is open"))?;
            let response = responses.message().await?;
            let response = response.ok_or_else(|| Status::unavailable("the watch stream ended"))?;
            let last = done(&response);
            self.record(response);
            if last {
                return Ok(());
            }
        }
    }

    fn record(&mut self, response: pb::WatchResponse) {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if is_progress(&response) {
            let all = response.watch_id == ALL_WATCHES;
            let covered = self.positions.iter_mut().filter(|(id, _)| all || **id == response.watch_id);
            covered.for_each(|(_, position)| position.progress = position.progress.max(revision));
            return;
        }
        let seen = self.seen.entry(response.watch_id).or_default();
        if response.created {
            seen.push(Seen::Created(revision, response.cancel_reason.clone()));
            if !response.canceled {
                self.positions.insert(response.watch_id, Position::default());
            }
        } else if response.canceled && self.positions.remove(&response.watch_id).is_some() {
            seen.push(Seen::Canceled(response.compact_revision, response.cancel_reason));
            if response.compact_revision > 0 {
                // Cancel the watch, as etcd's clients do: etcd sends no progress until then. It responds with a second
                // cancellation.
                self.to_cancel.push(response.watch_id);
            }
        }
        if response.events.is_empty() {
            return;
        }
        let position = self.positions.entry(response.watch_id).or_default();
        for event in response.events {
            let mod_revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if mod_revision <= position.progress.max(position.complete) || mod_revision > revision {
                let rule = format!(
                    "revision {mod_revision} after {} and {} in a response at {revision}",
                    position.progress, position.complete
                );
                seen.push(Seen::Violation(rule));
            }
            seen.push(Seen::Event(event));
        }
        if let Some(Seen::Event(Event { kv: Some(kv), .. })) = seen.last() {
            position.complete = if response.fragment { kv.mod_revision - 1 } else { kv.mod_revision };
        }
    }
}

/// A progress notification has no events, and neither creates nor cancels a watch.
fn is_progress(response: &pb::WatchResponse) -> bool {
    response.events.is_empty() && !response.created && !response.canceled
}
