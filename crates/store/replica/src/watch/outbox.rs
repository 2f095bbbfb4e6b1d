//! Queues a watch stream's responses, bounded by entries and by bytes.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use axum::body::Bytes;
use etcd_api::pb::etcdserverpb::WatchResponse;
use futures_util::stream::BoxStream;
use kv_types::{Event, EventKind, KeyRange, Revision};
use parking_lot::Mutex;
use state_machine::Unloaded;
use tokio::sync::{Notify, mpsc};
use tonic::Status;

use super::budget::{Account, FREE_BYTES, Hold};
use super::responses::Responses;
use super::stream::Headers;

/// Capacity of a stream's queue in entries. If a client falls further behind, its watches catch up from history.
pub(crate) const QUEUE_ENTRIES: usize = 1024;
/// Capacity of a stream's queue in bytes of events. It bounds one client's part of the budget.
pub(crate) const QUEUE_BYTES: usize = 4 * 1024 * 1024;
/// A revision in parts fills the queue until its last part is taken. A part may wait for a share, so no entry behind it may hold one.
pub(super) const PARTS_WEIGHT: usize = QUEUE_BYTES;
/// Approximate memory of an event without its keys and values.
const EVENT_OVERHEAD_BYTES: usize = 128;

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
    /// The watch was canceled: by a compaction if `compact_revision` is not 0, by a denial if there is a `reason`, and
    /// otherwise by the client.
    Canceled { id: i64, revision: Revision, compact_revision: Revision, reason: String },
    /// All events up to `revision` were delivered to watch `id`, or to all of the stream's watches if `id` is -1.
    Progress { id: i64, revision: Revision },
    /// The events of one or more complete revisions.
    Events(Delivery),
    /// The events of one revision, which are read as the client receives them.
    Parts(Parts),
}

/// The parts of one revision. An error ends the stream.
pub(crate) struct Parts(pub(super) BoxStream<'static, Result<Part, Status>>);

impl std::fmt::Debug for Parts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Parts")
    }
}

/// Some consecutive fields of a response.
pub(super) struct Part {
    pub(super) response: WatchResponse,
    /// The encoded size of the whole response, if this is its first part.
    pub(super) message_bytes: Option<usize>,
    pub(super) ends_message: bool,
    /// `None` if the events fit into the stream's [`FREE_BYTES`].
    pub(super) hold: Option<Hold>,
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
    /// `None` if the events fit into the stream's [`FREE_BYTES`].
    pub(crate) hold: Option<Hold>,
}

/// The inputs, other than the events, that determine a response's bytes: revision, watch id, `prev_kv` and `fragment`.
pub(super) type EncodingKey = (Revision, i64, bool, bool);

impl Delivery {
    /// True if the watch wants all of the events.
    pub(crate) fn is_whole(&self) -> bool {
        let spec = &self.spec;
        self.from <= self.events.first() && !spec.no_put && !spec.no_delete && spec.filter.is_none()
    }

    pub(super) fn encoding_key(&self) -> EncodingKey {
        (self.revision, self.spec.id, self.spec.prev_kv, self.spec.fragment)
    }

    /// Returns the response that was encoded for another watch, if this watch needs the same bytes.
    pub(super) fn sent(&self) -> Option<Bytes> {
        let (encoding_key, bytes) = self.events.sent.get()?;
        (self.is_whole() && *encoding_key == self.encoding_key()).then(|| bytes.clone())
    }

    /// Offers `bytes`, which encode this whole delivery, for reuse by the other watches of the range.
    pub(super) fn cache_encoding(&self, bytes: &Bytes) {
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
        self.bytes += size_in_memory(event);
        self.events.push(event.clone());
    }
}

/// Returns the bytes that an event counts as, without its values that are on disk.
pub(super) fn size_in_memory(event: &Event) -> usize {
    let prev = event.prev.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
    EVENT_OVERHEAD_BYTES + event.kv.key.len() + event.kv.value.len() + prev
}

/// The sending end of a stream's queue. Clones share the queue.
#[derive(Debug, Clone)]
pub(crate) struct Outbox {
    entries: mpsc::Sender<Out>,
    shared: Arc<Shared>,
}

/// What both ends of a queue use.
#[derive(Debug, Default)]
pub(super) struct Shared {
    bytes: AtomicUsize,
    drained: Notify,
    ending: Mutex<Option<Status>>,
    is_converted: AtomicBool,
    pub(super) account: Arc<Account>,
}

impl Shared {
    /// Releases the [`weight`] of an entry that has left the queue.
    pub(super) fn note_taken(&self, freed: usize) {
        self.account.note_progress();
        let before = self.bytes.fetch_sub(freed, Ordering::Relaxed);
        if [FREE_BYTES, QUEUE_BYTES].iter().any(|limit| before >= *limit && before - freed < *limit) {
            self.drained.notify_one();
        }
    }

    pub(super) fn end_with(&self, status: Status) {
        *self.ending.lock() = Some(status);
    }

    pub(super) fn take_ending(&self) -> Option<Status> {
        self.ending.lock().take()
    }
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

/// Returns the bytes that an entry takes in the queue.
pub(super) fn weight(out: &Out) -> usize {
    match out {
        Out::Parts(_) => PARTS_WEIGHT,
        Out::Events(delivery) => delivery.events.bytes,
        Out::Created { .. } | Out::Rejected { .. } | Out::Canceled { .. } | Out::Progress { .. } => 0,
    }
}

impl Outbox {
    /// Creates a queue, and the stream of responses that drains it.
    pub(crate) fn new(headers: Headers) -> (Self, Responses) {
        let (entries, rest) = mpsc::channel(QUEUE_ENTRIES);
        let shared = Arc::new(Shared::default());
        let responses = Responses::new(rest, shared.clone(), headers);
        (Self { entries, shared }, responses)
    }

    pub(super) fn account(&self) -> &Arc<Account> {
        &self.shared.account
    }

    /// True if `bytes` more can be queued without a share of the budget.
    pub(super) fn is_free(&self, bytes: usize) -> bool {
        self.shared.bytes.load(Ordering::Relaxed) + bytes <= FREE_BYTES
    }

    /// True if no more events can be queued.
    pub(super) fn is_full(&self) -> bool {
        self.shared.bytes.load(Ordering::Relaxed) >= QUEUE_BYTES
    }

    pub(super) fn mark_converted(&self) {
        self.shared.is_converted.store(true, Ordering::Relaxed);
    }

    /// True if the stream makes its own copy of each response.
    pub(super) fn is_converted(&self) -> bool {
        self.shared.is_converted.load(Ordering::Relaxed)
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
            // The reader may have drained the queue meanwhile without crossing a limit.
            self.shared.drained.notify_one();
        }
        sent
    }

    /// Waits until the queue is below both of its limits, and reserves an entry. Returns `None` if the client is gone.
    pub(crate) async fn reserve(&self) -> Option<Slot<'_>> {
        self.reserve_below(QUEUE_BYTES).await
    }

    /// Like [`Self::reserve`], but waits until the queue is nearly empty, so that history is loaded only for a client
    /// that reads.
    pub(super) async fn reserve_for_history(&self) -> Option<Slot<'_>> {
        self.reserve_below(FREE_BYTES).await
    }

    async fn reserve_below(&self, bytes: usize) -> Option<Slot<'_>> {
        while self.shared.bytes.load(Ordering::Relaxed) >= bytes {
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
        self.shared.end_with(status);
    }
}
