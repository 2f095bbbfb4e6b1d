//! Reads a watch stream of etcd or Metastore up to the store's current revision, so that their events can be compared.
//!
//! How events are batched into responses depends on timing, so only each watch's sequence of events is compared. Each
//! response is also checked against two rules. Only a response with the `fragment` flag may split a revision's events.
//! An event's revision must be above the last progress notification's, and at most that of the response's header.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::mvccpb::Event;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::generate::ANCHOR_KEY;

/// Interval between progress requests. etcd drops the request while a watch is still catching up.
const PROGRESS_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The watch id of a progress notification for the whole stream.
const ALL_WATCHES: i64 = -1;

/// What each watch has delivered, in order, by watch id.
pub(crate) type EventsByWatch = BTreeMap<i64, Vec<Delivery>>;

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Delivery {
    /// The revision at which the watch was created, and the reason if it was rejected.
    Created(i64, String),
    /// The compact revision and the reason of a cancellation.
    Canceled(i64, String),
    Event(Event),
    /// A response violated one of the module's two rules.
    Violation(String),
}

pub(crate) struct WatchStream {
    client: WatchClient<Channel>,
    stream: Option<(mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>)>,
    delivered: EventsByWatch,
    positions: BTreeMap<i64, Position>, // One for each open watch, by watch id.
    /// Watches that the server ended because of a compaction, and that the client must still cancel.
    to_cancel: Vec<i64>,
    /// The store's revision, as far as this client knows.
    pub revision: i64,
}

#[derive(Default)]
struct Position {
    /// The revision of the last progress notification.
    progress_rev: i64,
    /// The last revision whose events are complete. A fragment leaves its last revision incomplete.
    complete_rev: i64,
}

impl WatchStream {
    pub(crate) fn new(channel: Channel) -> Self {
        let client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        Self {
            client,
            stream: None,
            delivered: EventsByWatch::new(),
            positions: BTreeMap::new(),
            to_cancel: Vec::new(),
            revision: 1,
        }
    }

    /// Opens a new stream with a watch on `ANCHOR_KEY`, because a stream without watches gets no progress notifications.
    pub(crate) async fn open(&mut self) -> Result<EventsByWatch, Status> {
        let (sender, receiver) = mpsc::channel(1);
        let anchor = pb::WatchCreateRequest { key: ANCHOR_KEY.into(), ..Default::default() };
        // The call returns only after the server's first response, so queue the request before it.
        let first = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(anchor)) };
        sender.try_send(first).map_err(|_| Status::internal("a new channel has capacity"))?;
        let responses = self.client.watch(ReceiverStream::new(receiver)).await?.into_inner();
        self.stream = Some((sender, responses));
        self.delivered.clear();
        self.positions.clear();
        self.to_cancel.clear();
        self.read_until(|response| response.created).await?;
        Ok(std::mem::take(&mut self.delivered))
    }

    /// Creates a watch, and waits for the response, so that the watch starts at the same revision on both stores.
    pub(crate) async fn create(&mut self, request: &pb::WatchCreateRequest) -> Result<EventsByWatch, Status> {
        self.send(RequestUnion::CreateRequest(request.clone())).await?;
        self.read_until(|response| response.created).await?;
        Ok(EventsByWatch::new()) // A later `collect_events` returns the deliveries.
    }

    /// Reads all pending events, and then cancels the watch.
    pub(crate) async fn cancel(&mut self, id: i64) -> Result<EventsByWatch, Status> {
        let pending = self.collect_events().await?;
        let is_open = self.positions.contains_key(&id);
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: id })).await?;
        if is_open {
            self.read_until(|response| response.canceled && response.watch_id == id).await?;
        }
        Ok(pending)
    }

    /// Reads until a progress notification shows that all watches have caught up, and returns what they delivered.
    pub(crate) async fn collect_events(&mut self) -> Result<EventsByWatch, Status> {
        loop {
            self.cancel_compacted().await?;
            self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await?;
            // Skip notifications below the store's revision: they respond to earlier progress requests.
            let store_revision = self.revision;
            let covers = |response: &pb::WatchResponse| {
                response.header.as_ref().is_some_and(|header| header.revision >= store_revision)
            };
            let progress = self.read_until(|response| {
                response.watch_id == ALL_WATCHES && is_progress(response) && covers(response)
            });
            match tokio::time::timeout(PROGRESS_RETRY_INTERVAL, progress).await {
                Ok(read) => {
                    read?;
                    // Cancel compacted watches before a new watch reuses an id.
                    self.cancel_compacted().await?;
                    // etcd confirms our cancel of a compacted watch at a varying time, which leaves an empty entry.
                    self.delivered.retain(|_, delivered| !delivered.is_empty());
                    return Ok(std::mem::take(&mut self.delivered));
                }
                Err(_timeout) => continue,
            }
        }
    }

    async fn cancel_compacted(&mut self) -> Result<(), Status> {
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

    async fn read_until(&mut self, is_last: impl Fn(&pb::WatchResponse) -> bool) -> Result<(), Status> {
        loop {
            let (_, responses) = self.stream.as_mut().ok_or_else(|| Status::internal("no stream is open"))?;
            let response = responses.message().await?;
            let response = response.ok_or_else(|| Status::unavailable("the watch stream ended"))?;
            let last = is_last(&response);
            self.record(response);
            if last {
                return Ok(());
            }
        }
    }

    fn record(&mut self, response: pb::WatchResponse) {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if is_progress(&response) {
            let is_broadcast = response.watch_id == ALL_WATCHES;
            let covered =
                self.positions.iter_mut().filter(|(id, _)| is_broadcast || **id == response.watch_id);
            covered.for_each(|(_, position)| position.progress_rev = position.progress_rev.max(revision));
            return;
        }
        let delivered = self.delivered.entry(response.watch_id).or_default();
        if response.created {
            delivered.push(Delivery::Created(revision, response.cancel_reason.clone()));
            if !response.canceled {
                self.positions.insert(response.watch_id, Position::default());
            }
        } else if response.canceled && self.positions.remove(&response.watch_id).is_some() {
            delivered.push(Delivery::Canceled(response.compact_revision, response.cancel_reason));
            if response.compact_revision > 0 {
                // The client must cancel a compacted watch too, or etcd sends no more progress notifications. etcd
                // confirms with a second `canceled` response.
                self.to_cancel.push(response.watch_id);
            }
        }
        if response.events.is_empty() {
            return;
        }
        let position = self.positions.entry(response.watch_id).or_default();
        for event in response.events {
            let mod_revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if mod_revision <= position.progress_rev.max(position.complete_rev) || mod_revision > revision {
                let violation = format!(
                    "revision {mod_revision} after {} and {} in a response at {revision}",
                    position.progress_rev, position.complete_rev
                );
                delivered.push(Delivery::Violation(violation));
            }
            delivered.push(Delivery::Event(event));
        }
        if let Some(Delivery::Event(Event { kv: Some(kv), .. })) = delivered.last() {
            position.complete_rev = if response.fragment { kv.mod_revision - 1 } else { kv.mod_revision };
        }
    }
}

/// A progress notification has no events, and neither creates nor cancels a watch.
fn is_progress(response: &pb::WatchResponse) -> bool {
    response.events.is_empty() && !response.created && !response.canceled
}
