//! Queues a watch stream's responses, bounded by entries and by bytes, and encodes them as the client reads.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use axum::body::Bytes;
use futures_util::Stream;
use meta_api::convert::event_to_wire;
use meta_api::pb::etcdserverpb::WatchResponse;
use meta_core::Unloaded;
use meta_types::limits::MAX_GRPC_MESSAGE_BYTES;
use meta_types::{Event, EventKind, KeyRange, Revision};
use parking_lot::Mutex;
use prost::encoding::message;
use tokio::sync::{Notify, mpsc};
use tonic::Status;

use super::stream::Headers;
use crate::rpc::framing::encode;

/// Capacity of a stream's queue in entries. If a client falls further behind, its watches catch up from history.
pub(crate) const QUEUE_ENTRIES: usize = 1024;
/// Capacity of a stream's queue in bytes of keys and values. It bounds the memory that a stalled client pins.
pub(crate) const QUEUE_BYTES: usize = 4 * 1024 * 1024;
/// Size limit of the events in a response of several revisions. gRPC clients accept 4 MiB by default.
const RESPONSE_BYTES: usize = 3 * 1024 * 1024;
/// Field number of `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;

/// Selects the keys whose events a stream may see.
#[derive(Clone)]
pub(crate) struct KeyFilter(pub(crate) Arc<IsVisible>);

type IsVisible = dyn Fn(&[u8]) -> bool + Send + Sync;

impl std::fmt::Debug for KeyFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeyFilter")
    }
}

/// The parameters of a watch, from its create request.
#[derive(Debug, Clone, Default)]
pub(crate) struct WatchSpec {
    pub(crate) id: i64,
    pub(crate) range: KeyRange,
    pub(crate) prev_kv: bool,
    pub(crate) fragment: bool,
    pub(crate) progress_notify: bool,
    pub(crate) no_put: bool,
    pub(crate) no_delete: bool,
    pub(crate) filter: Option<KeyFilter>,
}

impl WatchSpec {
    /// True if an event of the watched range is to be delivered.
    pub(crate) fn wants(&self, event: &Event) -> bool {
        let wants_kind = match event.kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        };
        wants_kind && self.filter.as_ref().is_none_or(|filter| filter.0(&event.kv.key))
    }
}

/// A response in a stream's queue, before it is encoded.
#[derive(Debug)]
pub(crate) enum Out {
    /// The watch was created.
    Created { id: i64, revision: Revision },
    /// The create request was rejected.
    Rejected { revision: Revision, reason: Cow<'static, str> },
    /// The watch was canceled: by the client, or by a compaction if `compact_revision` is not 0.
    Canceled { id: i64, revision: Revision, compact_revision: Revision },
    /// All events up to `revision` were delivered to watch `id`, or to all of the stream's watches if `id` is -1.
    Progress { id: i64, revision: Revision },
    /// The events of one or more complete revisions.
    Events(Delivery),
}

/// Events for one watch, shared with other watches of the same range.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) spec: Arc<WatchSpec>,
    /// The watch skips the events below this revision.
    pub(crate) from: Revision,
    /// This entry completes the delivery up to this revision.
    pub(crate) revision: Revision,
    pub(crate) events: Arc<Matched>,
}

/// The inputs, other than the events, that determine a response's bytes: revision, watch id, `prev_kv` and `fragment`.
type EncodingKey = (Revision, i64, bool, bool);

impl Delivery {
    /// True if the watch wants all of the events.
    pub(crate) fn is_whole(&self) -> bool {
        let spec = &self.spec;
        self.from <= self.events.first() && !spec.no_put && !spec.no_delete && spec.filter.is_none()
    }

    fn encoding_key(&self) -> EncodingKey {
        (self.revision, self.spec.id, self.spec.prev_kv, self.spec.fragment)
    }

    /// Returns the response that was encoded for another watch, if this watch needs the same bytes.
    fn sent(&self) -> Option<Bytes> {
        let (encoding_key, bytes) = self.events.sent.get()?;
        (self.is_whole() && *encoding_key == self.encoding_key()).then(|| bytes.clone())
    }

    /// Offers `bytes`, which encode this whole delivery, for reuse by the other watches of the range.
    fn cache_encoding(&self, bytes: &Bytes) {
        if self.is_whole() {
            // Only the first encoding is kept.
            let _ = self.events.sent.set((self.encoding_key(), bytes.clone()));
        }
    }
}

/// Events of one range, in order.
#[derive(Debug, Default)]
pub(crate) struct Matched {
    pub(crate) events: Vec<Event>,
    pub(crate) bytes: usize,
    /// True if an event's value, or an event's previous value, is on disk and therefore empty.
    pub(crate) lacks_value: bool,
    pub(crate) lacks_prev: bool,
    pub(crate) unloaded: Unloaded,
    /// The encoded response of the first watch that received all of these events.
    sent: OnceLock<(EncodingKey, Bytes)>,
}

impl Matched {
    /// Revision of the first event; 0 if there is none.
    pub(crate) fn first(&self) -> Revision {
        self.events.first().map_or(0, |event| event.kv.mod_revision)
    }

    pub(crate) fn push(&mut self, event: &Event) {
        let prev = event.prev.as_ref().map_or(0, |kv| kv.value.len());
        self.bytes += event.kv.key.len() + event.kv.value.len() + prev;
        self.events.push(event.clone());
    }
}

/// The sending end of a stream's queue. Clones share the queue.
#[derive(Debug, Clone)]
pub struct Outbox {
    entries: mpsc::Sender<Out>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    bytes: AtomicUsize,
    drained: Notify,
    ending: Mutex<Option<Status>>,
}

/// A reserved entry in a stream's queue.
pub(crate) struct Slot<'a> {
    permit: mpsc::Permit<'a, Out>,
    shared: &'a Shared,
}

impl Slot<'_> {
    pub(crate) fn put(self, out: Out) {
        self.shared.bytes.fetch_add(weight(&out), Ordering::Relaxed);
        self.permit.send(out);
    }
}

fn weight(out: &Out) -> usize {
    match out {
        Out::Events(delivery) => delivery.events.bytes,
        Out::Created { .. } | Out::Rejected { .. } | Out::Canceled { .. } | Out::Progress { .. } => 0,
    }
}

impl Outbox {
    /// Creates a queue, and the stream of responses that drains it.
    pub fn new(headers: Headers) -> (Self, Responses) {
        let (entries, rest) = mpsc::channel(QUEUE_ENTRIES);
        let shared = Arc::new(Shared::default());
        let responses =
            Responses { rest, shared: shared.clone(), headers, ready: VecDeque::new(), done: false };
        (Self { entries, shared }, responses)
    }

    /// Queues an entry without waiting. Returns false if the queue is full or closed.
    pub(crate) fn try_put(&self, out: Out) -> bool {
        let (held, more) = (self.shared.bytes.load(Ordering::Relaxed), weight(&out));
        if held > 0 && held + more > QUEUE_BYTES {
            return false;
        }
        // Count the bytes first, because the reader may take the entry before this returns.
        self.shared.bytes.fetch_add(more, Ordering::Relaxed);
        let sent = self.entries.try_send(out).is_ok();
        if !sent {
            self.shared.bytes.fetch_sub(more, Ordering::Relaxed);
        }
        sent
    }

    /// Waits until the queue is below both of its limits, and reserves an entry. Returns `None` if the client is gone.
    pub(crate) async fn reserve(&self) -> Option<Slot<'_>> {
        while self.shared.bytes.load(Ordering::Relaxed) >= QUEUE_BYTES {
            tokio::select! {
                () = self.shared.drained.notified() => {}
                () = self.entries.closed() => return None,
            }
        }
        let permit = self.entries.reserve().await.ok()?;
        Some(Slot { permit, shared: &self.shared })
    }

    /// Waits until the client has disconnected.
    pub(crate) async fn closed(&self) {
        self.entries.closed().await;
    }

    /// Sets the error that ends the stream once all senders are dropped and the queue is empty.
    pub(crate) fn end_with(&self, status: Status) {
        *self.shared.ending.lock() = Some(status);
    }
}

/// The responses of a watch stream, built from its queue as the client reads them.
#[derive(Debug)]
pub struct Responses {
    rest: mpsc::Receiver<Out>,
    shared: Arc<Shared>,
    headers: Headers,
    /// Responses that are built but not yet sent. One entry can yield several.
    ready: VecDeque<WatchResponse>,
    done: bool,
}

impl Stream for Responses {
    type Item = Result<WatchResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(response) = self.ready.pop_front() {
                return Poll::Ready(Some(Ok(response)));
            }
            match ready!(self.poll_out(cx)) {
                Some(Ok(out)) => self.take(out),
                end => return Poll::Ready(end.map(|end| end.map(|_| WatchResponse::default()))),
            }
        }
    }
}

impl Responses {
    /// Polls for the next response as an encoded gRPC message, and reuses another watch's encoding where possible.
    pub(crate) fn poll_bytes(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let mut first = None;
        loop {
            if let Some(response) = self.ready.pop_front() {
                let bytes = encode(&response)?;
                if let Some(delivery) = first.filter(|_| self.ready.is_empty()) {
                    Delivery::cache_encoding(&delivery, &bytes);
                }
                return Poll::Ready(Some(Ok(bytes)));
            }
            match ready!(self.poll_out(cx)) {
                Some(Ok(Out::Events(delivery))) => {
                    if let Some(sent) = delivery.sent() {
                        return Poll::Ready(Some(Ok(sent)));
                    }
                    self.take_events(&delivery);
                    first = Some(delivery);
                }
                Some(Ok(out)) => self.take(out),
                Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                None => return Poll::Ready(None),
            }
        }
    }

    /// Takes the next entry from the queue and releases its bytes.
    fn poll_out(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Out, Status>>> {
        if self.done {
            return Poll::Ready(None);
        }
        let Some(out) = ready!(self.rest.poll_recv(cx)) else {
            self.done = true;
            return Poll::Ready(self.shared.ending.lock().take().map(Err));
        };
        let freed = weight(&out);
        let before = self.shared.bytes.fetch_sub(freed, Ordering::Relaxed);
        if before >= QUEUE_BYTES && before - freed < QUEUE_BYTES {
            self.shared.drained.notify_one();
        }
        Poll::Ready(Some(Ok(out)))
    }

    fn take(&mut self, out: Out) {
        let (revision, response) = match out {
            Out::Created { id, revision } => {
                (revision, WatchResponse { watch_id: id, created: true, ..WatchResponse::default() })
            }
            Out::Rejected { revision, reason } => {
                let rejected = WatchResponse {
                    watch_id: -1,
                    created: true,
                    canceled: true,
                    cancel_reason: reason.into_owned(),
                    ..WatchResponse::default()
                };
                (revision, rejected)
            }
            Out::Canceled { id, revision, compact_revision } => {
                let canceled =
                    WatchResponse { watch_id: id, canceled: true, compact_revision, ..Default::default() };
                (revision, canceled)
            }
            Out::Progress { id, revision } => {
                (revision, WatchResponse { watch_id: id, ..Default::default() })
            }
            Out::Events(delivery) => return self.take_events(&delivery),
        };
        self.ready.push_back(WatchResponse { header: Some(self.headers.header(revision)), ..response });
    }

    /// Splits the events into responses: between revisions, or between any two events if the client asked for
    /// fragments. A revision is measured before it is added, so only a response of one revision can exceed the limit.
    fn take_events(&mut self, delivery: &Delivery) {
        let spec = &delivery.spec;
        let limit = if spec.fragment { MAX_GRPC_MESSAGE_BYTES } else { RESPONSE_BYTES };
        let header = Some(self.headers.header(delivery.revision));
        let mut part = WatchResponse { header, watch_id: spec.id, ..Default::default() };
        let (mut bytes, mut last_revision) = (0, 0);
        let is_same_unit = |a: &Event, b: &Event| !spec.fragment && a.kv.mod_revision == b.kv.mod_revision;
        for unit in delivery.events.events.chunk_by(is_same_unit) {
            let (revision, start) = (unit[0].kv.mod_revision, part.events.len());
            let wanted = unit.iter().filter(|event| revision >= delivery.from && spec.wants(event));
            part.events.extend(wanted.map(|event| event_to_wire(event, spec.prev_kv)));
            let size = message::encoded_len_repeated(EVENTS_FIELD, &part.events[start..]);
            if size == 0 {
                continue;
            }
            if start > 0 && bytes + size > limit {
                let events = part.events.split_off(start);
                let next = WatchResponse { header, watch_id: spec.id, events, ..Default::default() };
                part.fragment = spec.fragment;
                if !spec.fragment {
                    part.header = Some(self.headers.header(last_revision));
                }
                self.ready.push_back(std::mem::replace(&mut part, next));
                bytes = 0;
            }
            bytes += size;
            last_revision = revision;
        }
        if !part.events.is_empty() {
            self.ready.push_back(part);
        }
    }
}
