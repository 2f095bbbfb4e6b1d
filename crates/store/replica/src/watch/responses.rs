//! Builds and encodes a watch stream's responses as its client reads them.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::{Context, Poll, ready};

use axum::body::Bytes;
use etcd_api::convert::event_to_wire;
use etcd_api::pb::etcdserverpb::WatchResponse;
use futures_util::{Stream, StreamExt as _};
use kv_types::Event;
use kv_types::limits::MAX_GRPC_MESSAGE_BYTES;
use parking_lot::Mutex;
use prost::Message as _;
use prost::encoding::message;
use tokio::sync::mpsc;
use tonic::Status;

use super::budget::Hold;
use super::outbox::{Delivery, Out, PARTS_WEIGHT, Part, Parts, Shared, weight};
use super::stream::Headers;
use crate::rpc::framing::{begin_message, encode};

/// Size limit of the events in a response of several revisions. gRPC clients accept 4 MiB by default.
const RESPONSE_BYTES: usize = 3 * 1024 * 1024;
/// Field number of `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;
/// A larger response is sent in separately allocated chunks, because an eviction cannot free what hyper has taken.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// The responses of a watch stream, built from its queue as the client reads them.
#[derive(Debug)]
pub struct Responses(StreamHandle);

/// Gives access to a stream whose [`Responses`] belong to hyper, which does not poll them while the client is stalled.
#[derive(Debug, Clone)]
pub(crate) struct StreamHandle(Arc<Mutex<Reader>>);

/// The receiving end of a stream's queue.
struct Reader {
    rest: mpsc::Receiver<Out>,
    shared: Arc<Shared>,
    headers: Headers,
    /// The revision that is being sent in parts.
    parts: Option<Parts>,
    /// The parts so far, for a consumer that takes whole responses.
    joined: Option<WatchResponse>,
    /// Responses that are built but not yet sent. One entry can yield several.
    ready: VecDeque<WatchResponse>,
    /// Encoded responses that are not yet sent.
    chunks: VecDeque<Bytes>,
    /// Covers the last entry that was taken, until the client asks for the next.
    hold: Option<Arc<Hold>>,
    on_eviction: Vec<Box<dyn FnOnce() + Send>>,
    done: bool,
}

/// What a stream sends next.
enum Next {
    Entry(Out),
    Part(Box<Part>),
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reader").field("shared", &self.shared).finish_non_exhaustive()
    }
}

impl Responses {
    pub(super) fn new(rest: mpsc::Receiver<Out>, shared: Arc<Shared>, headers: Headers) -> Self {
        Self(StreamHandle(Arc::new(Mutex::new(Reader {
            rest,
            shared,
            headers,
            parts: None,
            joined: None,
            ready: VecDeque::new(),
            chunks: VecDeque::new(),
            hold: None,
            on_eviction: Vec::new(),
            done: false,
        }))))
    }

    pub(crate) fn handle(&self) -> &StreamHandle {
        &self.0
    }

    /// Polls for the next bytes of the encoded gRPC messages, and reuses another watch's encoding where possible.
    pub(crate) fn poll_bytes(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        self.0.0.lock().poll_bytes(cx)
    }
}

impl Drop for Responses {
    fn drop(&mut self) {
        self.0.0.lock().discard();
    }
}

impl Stream for Responses {
    type Item = Result<WatchResponse, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut reader = self.0.0.lock();
        loop {
            if let Some(response) = reader.ready.pop_front() {
                reader.shared.account.note_progress();
                return Poll::Ready(Some(Ok(response)));
            }
            match ready!(reader.poll_out(cx)) {
                Some(Ok(Next::Entry(out))) => reader.take(out),
                Some(Ok(Next::Part(part))) => reader.join(*part),
                end => return Poll::Ready(end.map(|end| end.map(|_| WatchResponse::default()))),
            }
        }
    }
}

impl StreamHandle {
    /// Runs `action` if the stream is evicted.
    pub(crate) fn on_eviction(&self, action: impl FnOnce() + Send + 'static) {
        self.0.lock().on_eviction.push(Box::new(action));
    }

    /// Records that the client has read a part of a response that the consumer holds.
    pub(crate) fn note_progress(&self) {
        self.0.lock().shared.account.note_progress();
    }

    /// Takes the growth of `sent_bytes` as a sign that the client reads. Only this stream may add to it.
    pub(crate) fn follow_connection(&self, sent_bytes: Arc<AtomicU64>) {
        self.0.lock().shared.account.connection.get_or_init(|| sent_bytes);
    }

    /// Returns the hold that covers the last response. Keep it as long as a copy of that response.
    pub(crate) fn hold(&self) -> Option<Arc<Hold>> {
        self.0.lock().hold.clone()
    }

    /// Drops all that is not sent, even the rest of a message, and ends the stream with `status`.
    pub(super) fn evict(&self, status: Status) {
        let actions = {
            let mut reader = self.0.lock();
            reader.shared.end_with(status);
            reader.discard();
            std::mem::take(&mut reader.on_eviction)
        };
        actions.into_iter().for_each(|action| action());
    }
}

impl Reader {
    fn discard(&mut self) {
        self.rest.close();
        while self.rest.try_recv().is_ok() {}
        self.parts = None;
        self.joined = None;
        self.ready.clear();
        self.chunks.clear();
        self.hold = None;
    }

    fn poll_bytes(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            if let Some(chunk) = self.chunks.pop_front() {
                self.shared.account.note_progress();
                return Poll::Ready(Some(Ok(chunk)));
            }
            match ready!(self.poll_out(cx)?) {
                Some(Next::Part(part)) => self.encode_part(&part)?,
                Some(Next::Entry(Out::Events(delivery))) => match delivery.sent() {
                    Some(sent) => return Poll::Ready(Some(Ok(sent))),
                    None => self.encode_events(&delivery)?,
                },
                Some(Next::Entry(out)) => {
                    self.take(out);
                    self.encode_ready()?;
                }
                None => return Poll::Ready(None),
            }
        }
    }

    fn encode_events(&mut self, delivery: &Delivery) -> Result<(), Status> {
        let hold = self.hold.clone();
        let is_common = hold.as_ref().is_some_and(|hold| Arc::strong_count(&hold.share) > 1);
        // The share covers one encoding, so the other streams wait for it.
        let mut cached = hold.as_ref().map(|hold| hold.share.chunks.lock());
        if let Some(Some(chunks)) = cached.as_deref() {
            self.chunks.extend(chunks.iter().cloned());
            return Ok(());
        }
        self.take_events(delivery);
        self.encode_ready()?;
        if self.chunks.len() == 1 {
            delivery.cache_encoding(&self.chunks[0]);
        }
        if is_common && let Some(cached) = &mut cached {
            **cached = Some(self.chunks.iter().cloned().collect());
        }
        Ok(())
    }

    fn encode_ready(&mut self) -> Result<(), Status> {
        while let Some(response) = self.ready.pop_front() {
            self.push_chunks(encode(&response)?);
        }
        Ok(())
    }

    fn encode_part(&mut self, part: &Part) -> Result<(), Status> {
        let len = part.response.encoded_len();
        let mut bytes = match part.message_bytes {
            Some(message_bytes) => begin_message(message_bytes, len)?,
            None => Vec::with_capacity(len),
        };
        part.response.encode_raw(&mut bytes);
        self.push_chunks(bytes.into());
        Ok(())
    }

    fn push_chunks(&mut self, bytes: Bytes) {
        if bytes.len() <= CHUNK_BYTES {
            self.chunks.push_back(bytes);
        } else {
            self.chunks.extend(bytes.chunks(CHUNK_BYTES).map(Bytes::copy_from_slice));
        }
    }

    fn join(&mut self, part: Part) {
        match &mut self.joined {
            Some(joined) => joined.events.extend(part.response.events),
            None => self.joined = Some(part.response),
        }
        if part.ends_message {
            self.ready.extend(self.joined.take());
        }
    }

    /// Takes the next part of a revision or the next entry from the queue, and releases the previous one's share.
    fn poll_out(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Next, Status>>> {
        self.hold = None;
        if self.done {
            return Poll::Ready(None);
        }
        if let Some(parts) = &mut self.parts {
            match ready!(parts.0.poll_next_unpin(cx)) {
                Some(Ok(mut part)) => {
                    self.shared.account.note_progress();
                    self.hold = part.hold.take().map(Arc::new);
                    return Poll::Ready(Some(Ok(Next::Part(Box::new(part)))));
                }
                Some(Err(status)) => {
                    self.discard();
                    self.done = true;
                    return Poll::Ready(Some(Err(status)));
                }
                None => {
                    self.parts = None;
                    self.shared.note_taken(PARTS_WEIGHT);
                }
            }
        }
        let Some(mut out) = ready!(self.rest.poll_recv(cx)) else {
            self.done = true;
            return Poll::Ready(self.shared.take_ending().map(Err));
        };
        if !matches!(out, Out::Parts(_)) {
            self.shared.note_taken(weight(&out));
        }
        if let Out::Events(delivery) = &mut out {
            self.hold = delivery.hold.take().map(Arc::new);
        }
        Poll::Ready(Some(Ok(Next::Entry(out))))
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
            Out::Canceled { id, revision, compact_revision, reason } => {
                let canceled = WatchResponse {
                    watch_id: id,
                    canceled: true,
                    compact_revision,
                    cancel_reason: reason,
                    ..Default::default()
                };
                (revision, canceled)
            }
            Out::Progress { id, revision } => {
                (revision, WatchResponse { watch_id: id, ..Default::default() })
            }
            Out::Events(delivery) => return self.take_events(&delivery),
            Out::Parts(parts) => {
                self.parts = Some(parts);
                return;
            }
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
        let is_same_package = |a: &Event, b: &Event| !spec.fragment && a.kv.mod_revision == b.kv.mod_revision;
        for unit in delivery.events.events.chunk_by(is_same_package) {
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
