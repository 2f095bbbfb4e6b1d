//! Writes a watch stream's responses as HTTP body frames, bypassing tonic's codec.
//!
//! Thousands of watches may receive one change. They share one encoded response, whereas tonic would encode it again
//! for each stream.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Bytes;
use etcd_api::pb::etcdserverpb::WatchResponse;
use futures_util::stream::{Empty, empty};
use http::HeaderMap;
use hyper::body::{Body as HttpBody, Frame};
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::{Response, Status};

use super::responses::Responses;

/// The empty stream that tonic gets in place of the responses.
pub(crate) type EmptyStream = Empty<Result<WatchResponse, Status>>;

/// A response extension that carries the real body past tonic. The body can be taken only once.
#[derive(Clone)]
struct FramesSlot(Arc<Mutex<Option<Frames>>>);

/// Builds the response that opens a watch stream. [`with_frames`] installs its body afterwards.
pub(crate) fn stream_response(responses: Responses) -> Response<EmptyStream> {
    let mut response = Response::new(empty());
    let frames = Frames { responses, has_ended: false };
    response.extensions_mut().insert(FramesSlot(Arc::new(Mutex::new(Some(frames)))));
    response
}

/// Replaces tonic's empty body with the watch stream's frames, and adds its handle as an extension. Other responses are unchanged.
pub(crate) fn with_frames(mut response: http::Response<Body>) -> http::Response<Body> {
    let slot = response.extensions_mut().remove::<FramesSlot>();
    match slot.and_then(|slot| slot.0.lock().take()) {
        Some(frames) => {
            response.extensions_mut().insert(frames.responses.handle().clone());
            response.map(|_| Body::new(frames))
        }
        None => response,
    }
}

struct Frames {
    responses: Responses,
    has_ended: bool,
}

impl HttpBody for Frames {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let ending = match ready!(self.responses.poll_bytes(context)) {
            Some(Ok(bytes)) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.has_ended = true;
        let mut trailers = HeaderMap::new();
        ending.add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use futures_util::{FutureExt as _, StreamExt as _};
    use http_body_util::BodyExt as _;
    use kv_types::{Event, EventKind, KeyValue};
    use prost::Message as _;

    use super::super::outbox::{Delivery, Matched, Out, Outbox, WatchSpec};
    use super::super::stream::Headers;
    use super::*;

    fn stream() -> (Outbox, Responses) {
        Outbox::new(Headers { cluster_id: 1, member_id: 2, term: Arc::new(AtomicU64::new(3)) })
    }

    fn put(revision: i64) -> Event {
        let kv = |value: &'static str| {
            let kv = KeyValue {
                key: "k".into(),
                value: value.into(),
                mod_revision: revision,
                ..KeyValue::default()
            };
            Arc::new(kv)
        };
        Event { kind: EventKind::Put, kv: kv("now"), prev: Some(kv("before")) }
    }

    async fn sent(delivery: Delivery) -> Bytes {
        let (outbox, responses) = stream();
        assert!(outbox.try_put(Out::Events(delivery)));
        let frame = Frames { responses, has_ended: false }.frame().now_or_never().unwrap();
        frame.unwrap().unwrap().into_data().unwrap()
    }

    #[tokio::test]
    async fn watches_that_are_alike_are_sent_the_same_bytes_and_others_their_own() {
        let mut events = Matched::default();
        [7, 8].iter().for_each(|revision| events.push(&put(*revision)));
        let events = Arc::new(events);
        let deliver = |spec: WatchSpec, from, revision| {
            let events = events.clone();
            Delivery { spec: Arc::new(spec), from, revision, events, hold: None }
        };
        let plain = WatchSpec::default;
        let first = sent(deliver(plain(), 7, 8)).await;
        assert_eq!(sent(deliver(plain(), 1, 8)).await.as_ptr(), first.as_ptr(), "not made again");
        let others = [
            (plain(), 8, 8),
            (plain(), 7, 9),
            (WatchSpec { id: 1, ..plain() }, 7, 8),
            (WatchSpec { prev_kv: true, ..plain() }, 7, 8),
            (WatchSpec { no_delete: true, ..plain() }, 7, 8),
            (WatchSpec { fragment: true, ..plain() }, 7, 8),
        ];
        for (spec, from, revision) in others {
            let (outbox, mut messages) = stream();
            assert!(outbox.try_put(Out::Events(deliver(spec.clone(), from, revision))));
            let message = messages.next().await.unwrap().unwrap();
            let bytes = sent(deliver(spec, from, revision)).await;
            assert_ne!(bytes.as_ptr(), first.as_ptr(), "{message:?}");
            assert_eq!(bytes[5..], message.encode_to_vec());
        }
    }

    #[tokio::test]
    async fn a_stream_ends_with_how_it_ended() {
        for (ending, code) in [(None, "0"), (Some(Status::unavailable("gone")), "14")] {
            let (outbox, responses) = stream();
            if let Some(status) = ending {
                outbox.end_with(status);
            }
            drop(outbox);
            let ended = Frames { responses, has_ended: false }.collect().await.unwrap();
            assert_eq!(ended.trailers().unwrap()["grpc-status"], code);
        }
    }
}
