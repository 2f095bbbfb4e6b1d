//! Converts the response of a gRPC call to one JSON document, or to one line for each message of a stream.

use std::iter::from_fn;
use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use bytes::{Buf as _, Bytes, BytesMut};
use etcd_api::status::DEADLINE_EXCEEDED;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, StatusCode, Version};
use http_body_util::BodyExt as _;
use prost_reflect::MessageDescriptor;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use super::errors::{json_response, last_line};
use super::json::JsonWriter;
use crate::metrics::traffic::{CountedResponse, WholeFrames};
use crate::rpc::framing::PREFIX_BYTES;
use crate::watch::{Hold, StreamHandle};

/// A document is sent in chunks of about this size, each converted when the client has read the one before.
const CHUNK_BYTES: usize = 64 << 10;

/// Fails `work` when the deadline passes.
pub(super) async fn before<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let Some(deadline) = deadline else { return work.await };
    timeout_at(deadline, work).await.unwrap_or_else(|_| Err(Status::deadline_exceeded(DEADLINE_EXCEEDED)))
}

/// The response messages of a call. Dropping it cancels the call and releases its share of the response budget.
pub(super) struct Responses {
    body: CountedResponse,
    kind: MessageDescriptor,
    /// Received bytes that are not converted yet.
    unread: BytesMut,
    /// The message that is partly converted.
    message: Option<JsonWriter>,
    /// Set if the call is a watch.
    watch: Option<StreamHandle>,
}

/// A watch stream that the gateway serves. hyper holds a whole line of it, and frees that only with the connection.
#[derive(Clone)]
pub(crate) struct GatewayWatch(pub(crate) StreamHandle);

/// A line that counts against the watches' budget until hyper has sent it.
struct HeldLine {
    line: Box<[u8]>,
    _hold: Arc<Hold>,
}

impl AsRef<[u8]> for HeldLine {
    fn as_ref(&self) -> &[u8] {
        &self.line
    }
}

/// Why [`Responses::write`] returned.
enum Stop {
    Limit,
    EndOfMessage,
    EndOfCall,
}

impl Responses {
    /// Fails if the call has already failed.
    pub(super) fn new(
        response: http::Response<CountedResponse>,
        kind: MessageDescriptor,
    ) -> Result<Self, Status> {
        check_status(response.headers())?;
        let watch = response.extensions().get::<StreamHandle>().cloned();
        Ok(Self { body: response.into_body(), kind, unread: BytesMut::new(), message: None, watch })
    }

    /// Responds with the only message.
    pub(super) async fn into_document(mut self) -> Result<Response, Status> {
        let (first, is_last) = self.chunk().await?;
        if is_last {
            return Ok(json_response(StatusCode::OK, first));
        }
        let rest = stream::try_unfold(Some(self), |responses| async move {
            let Some(mut responses) = responses else { return Ok::<_, Status>(None) };
            let (chunk, is_last) = responses.chunk().await?;
            Ok(Some((chunk, (!is_last).then_some(responses))))
        });
        Ok(json_response(StatusCode::OK, Body::from_stream(stream::iter([Ok(first)]).chain(rest))))
    }

    /// Responds with a line for each message. As in etcd, the response starts with its first line, so that an error
    /// until then sets the HTTP status. A later error is the last line.
    pub(super) async fn into_lines(
        mut self,
        deadline: Option<Instant>,
        version: Version,
    ) -> Result<Response, Status> {
        let Some(first) = self.line().await? else { return Ok(Response::default()) };
        let watch = self.watch.clone();
        let rest = stream::unfold(Some(self), move |responses| async move {
            let mut responses = responses?;
            match before(deadline, responses.line()).await {
                Ok(line) => Some((line?, Some(responses))),
                Err(status) => Some((last_line(&status).into(), None)),
            }
        });
        // Clients such as etcd3gw parse each chunk of HTTP/1 as one message, so there only the connection shows that a client
        // reads a long line. HTTP/2 has no such chunks.
        let frame_bytes = if version < Version::HTTP_2 { usize::MAX } else { CHUNK_BYTES };
        let split = move |mut line: Bytes| {
            stream::iter(from_fn(move || {
                (!line.is_empty()).then(|| line.split_to(line.len().min(frame_bytes)))
            }))
        };
        let reading = watch.clone();
        let frames = stream::iter([first]).chain(rest).flat_map(split).map(move |frame| {
            reading.iter().for_each(StreamHandle::note_progress);
            Ok::<_, Status>(frame)
        });
        let mut response = json_response(StatusCode::OK, Body::from_stream(frames));
        response.extensions_mut().insert(WholeFrames);
        if let Some(watch) = watch {
            response.extensions_mut().insert(GatewayWatch(watch));
        }
        Ok(response)
    }

    /// Returns the next part of a document, and whether it is the last.
    async fn chunk(&mut self) -> Result<(String, bool), Status> {
        let mut chunk = String::new();
        loop {
            match self.write(&mut chunk, CHUNK_BYTES).await? {
                Stop::Limit => return Ok((chunk, false)),
                // The call counts as successful only once its status has been read.
                Stop::EndOfMessage => {}
                Stop::EndOfCall => return Ok((chunk, true)),
            }
        }
    }

    async fn line(&mut self) -> Result<Option<Bytes>, Status> {
        let mut line = "{\"result\":".to_owned();
        if let Stop::EndOfCall = self.write(&mut line, usize::MAX).await? {
            return Ok(None);
        }
        line += "}\n";
        Ok(Some(match self.watch.as_ref().and_then(StreamHandle::hold) {
            Some(hold) => Bytes::from_owner(HeldLine { line: line.into_bytes().into(), _hold: hold }),
            None => line.into(),
        }))
    }

    /// Appends JSON to `out`, until it has at least `limit` bytes or the current message or the call ends.
    async fn write(&mut self, out: &mut String, limit: usize) -> Result<Stop, Status> {
        loop {
            if self.message.is_none() && self.unread.len() >= PREFIX_BYTES {
                // Responses are never compressed.
                let (_, length) = (self.unread.get_u8(), self.unread.get_u32());
                self.message = Some(JsonWriter::begin(self.kind.clone(), length as usize, out));
            }
            if let Some(message) = &mut self.message {
                let converted = message.write(&self.unread, out)?;
                self.unread.advance(converted);
                if message.is_complete() {
                    self.message = None;
                    return Ok(Stop::EndOfMessage);
                }
                if out.len() >= limit {
                    return Ok(Stop::Limit);
                }
            }
            if !self.receive().await? {
                let is_cut = self.message.is_some() || !self.unread.is_empty();
                return if is_cut {
                    Err(Status::internal("the response is truncated"))
                } else {
                    Ok(Stop::EndOfCall)
                };
            }
        }
    }

    /// Appends the next frame to the unread bytes. Returns false if the call has succeeded.
    async fn receive(&mut self) -> Result<bool, Status> {
        if self.unread.is_empty() {
            // An idle stream must not keep the buffer of its largest message.
            self.unread = BytesMut::new();
        }
        let Some(frame) = self.body.frame().await.transpose()? else { return Ok(false) };
        if let Some(data) = frame.data_ref() {
            self.unread.extend_from_slice(data);
        }
        frame.trailers_ref().map_or(Ok(true), |trailers| check_status(trailers).map(|()| false))
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok).map_or(Ok(()), Err)
}
