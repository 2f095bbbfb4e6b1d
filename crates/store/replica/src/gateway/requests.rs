//! Splits a request body into JSON objects as it arrives, and converts each to a gRPC message.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::response::Response;
use bytes::{Buf as _, Bytes};
use consensus::{Workers, blocking};
use fair_queue::Permit;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use prost_reflect::MessageDescriptor;
use tokio::time::timeout;
use tonic::Status;

use super::parse;
use crate::rpc::framing::encode;

/// Time in which a unary call's body, or one message of a stream from its first byte on, must arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which the body of a rejected request is read.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
/// A JSON message may be this many times as large as a gRPC message, which leaves room for base64 and field names.
const JSON_FACTOR: usize = 2;
/// A message of this size is parsed on a blocking thread, so that it does not delay Raft.
const LARGE_BYTES: usize = 64 << 10;
/// Characters of a parser's error that are returned. It may quote a value of any length.
const ERROR_CHARS: usize = 300;

/// Waits for the caller's turn to parse a large message.
pub(super) type AdmitLarge = Box<dyn Fn() -> BoxFuture<'static, Result<Permit, Status>> + Send + Sync>;

/// Converts the JSON messages of one request.
pub(super) struct Decoder {
    max_bytes: usize,
    admit_large: AdmitLarge,
    workers: Arc<dyn Workers>,
}

impl Decoder {
    /// `message_bytes` is the size limit of a gRPC message.
    pub(super) fn new(message_bytes: usize, admit_large: AdmitLarge, workers: Arc<dyn Workers>) -> Self {
        Self { max_bytes: JSON_FACTOR * message_bytes, admit_large, workers }
    }

    async fn decode(&self, json: Vec<u8>, kind: MessageDescriptor) -> Result<Bytes, Status> {
        if json.len() < LARGE_BYTES {
            return to_grpc(&json, kind);
        }
        let permit = (self.admit_large)().await?;
        let parsed = blocking(&*self.workers, move || (to_grpc(&json, kind), permit)).await;
        parsed.map_err(|error| Status::internal(format!("failed to parse the request: {error}")))?.0
    }
}

/// Converts one JSON object to a gRPC message with its prefix.
fn to_grpc(json: &[u8], kind: MessageDescriptor) -> Result<Bytes, Status> {
    match parse::message(json, &kind) {
        Ok(message) => encode(&message),
        Err(error) => {
            let cause: String = error.to_string().chars().take(ERROR_CHARS).collect();
            Err(Status::invalid_argument(format!("metastore: invalid {}: {cause}", kind.name())))
        }
    }
}

/// The messages of one request body.
pub(super) struct Requests {
    body: stream::Fuse<BodyDataStream>,
    /// Received bytes that belong to no message yet.
    unread: Bytes,
    decoder: Decoder,
}

impl Requests {
    pub(super) fn new(body: Body, decoder: Decoder) -> Self {
        Self { body: body.into_data_stream().fuse(), unread: Bytes::new(), decoder }
    }

    /// Reads the body of a call with one request. As in etcd, an empty body is an empty message, and text after the
    /// first message is ignored.
    pub(super) async fn only(&mut self, kind: &MessageDescriptor) -> Result<Bytes, Status> {
        let read = async {
            let json = if self.skip_whitespace().await? { self.object().await? } else { b"{}".to_vec() };
            // The server notices a disconnect only after the end of the body.
            self.skip_to_end().await.map(|()| json)
        };
        let json = timeout(BODY_TIMEOUT, read).await.map_err(|_| timed_out())??;
        self.decoder.decode(json, kind.clone()).await
    }

    /// Reads the next message of a stream, which may be idle between messages for any time.
    pub(super) async fn next(&mut self, kind: &MessageDescriptor) -> Result<Option<Bytes>, Status> {
        if !self.skip_whitespace().await? {
            return Ok(None);
        }
        let json = timeout(BODY_TIMEOUT, self.object()).await.map_err(|_| timed_out())??;
        self.decoder.decode(json, kind.clone()).await.map(Some)
    }

    /// Returns the gRPC body of a stream whose `first` message has been read. An invalid message fails the call.
    pub(super) fn into_body(self, first: Bytes, kind: MessageDescriptor) -> Body {
        let rest = stream::try_unfold((self, kind), |(mut requests, kind)| async move {
            Ok::<_, Status>(requests.next(&kind).await?.map(|message| (message, (requests, kind))))
        });
        Body::from_stream(stream::iter([Ok(first)]).chain(rest))
    }

    /// Reads the rest of the body and returns `response`. Closing a connection with unread data resets it, and the
    /// client may then lose the response.
    pub(super) async fn discard(mut self, response: Response) -> Response {
        // The response is sent whether or not the body ends in time.
        let _ = timeout(DISCARD_TIMEOUT, self.skip_to_end()).await;
        response
    }

    /// Replaces the unread bytes with the next ones. Returns false at the end of the body.
    async fn receive(&mut self) -> Result<bool, Status> {
        self.unread = Bytes::new();
        match self.body.next().await {
            Some(Ok(bytes)) => self.unread = bytes,
            // Not `CANCELLED`: tonic takes that for the end of the requests, after which a watch would continue.
            Some(Err(error)) => {
                return Err(Status::aborted(format!("metastore: failed to read the request: {error}")));
            }
            None => return Ok(false),
        }
        Ok(true)
    }

    async fn skip_to_end(&mut self) -> Result<(), Status> {
        while self.receive().await? {}
        Ok(())
    }

    /// Returns false if the body has only whitespace left.
    async fn skip_whitespace(&mut self) -> Result<bool, Status> {
        loop {
            self.unread.advance(self.unread.len() - self.unread.trim_ascii_start().len());
            if !self.unread.is_empty() {
                return Ok(true);
            }
            if !self.receive().await? {
                return Ok(false);
            }
        }
    }

    /// Reads the JSON object that starts at the first unread byte.
    async fn object(&mut self) -> Result<Vec<u8>, Status> {
        if !self.unread.starts_with(b"{") {
            return Err(Status::invalid_argument("metastore: a request must be a JSON object"));
        }
        let (mut json, mut scanner, max) = (Vec::new(), Scanner::default(), self.decoder.max_bytes);
        loop {
            let end = self.unread.iter().position(|byte| scanner.is_last(*byte));
            let part = self.unread.split_to(end.map_or(self.unread.len(), |last| last + 1));
            if json.len() + part.len() > max {
                let message = format!("metastore: the JSON request is larger than {max} bytes");
                return Err(Status::resource_exhausted(message));
            }
            json.extend_from_slice(&part);
            if end.is_some() {
                return Ok(json);
            }
            if !self.receive().await? {
                return Err(Status::invalid_argument("metastore: the request ends inside a JSON object"));
            }
        }
    }
}

fn timed_out() -> Status {
    Status::deadline_exceeded(format!("metastore: the request did not arrive within {BODY_TIMEOUT:?}"))
}

/// Finds the end of a JSON object without validating it.
#[derive(Default)]
struct Scanner {
    depth: usize,
    in_string: bool,
    is_escaped: bool,
}

impl Scanner {
    /// Takes the object's next byte, and returns true if that is its closing brace.
    fn is_last(&mut self, byte: u8) -> bool {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' => self.is_escaped = self.in_string,
            b'"' => self.in_string = !self.in_string,
            b'{' if !self.in_string => self.depth += 1,
            b'}' if !self.in_string => self.depth -= 1,
            _ => {}
        }
        self.depth == 0
    }
}

#[cfg(test)]
mod tests {

    use consensus::Threads;
    use etcd_api::pb::etcdserverpb::AuthUserGetRequest;
    use tonic::Code;

    use super::*;
    use crate::gateway::routes;

    /// A body that sends `text` in chunks of `size` bytes, and then stays open.
    fn open_body(text: &'static str, size: usize) -> (Requests, MessageDescriptor) {
        let chunks = stream::iter(text.as_bytes().chunks(size).map(Ok::<_, !>));
        let body = Body::from_stream(chunks.chain(stream::pending()));
        let kind = routes::find("/v3/auth/user/get").unwrap().method.input();
        let admit_large: AdmitLarge = Box::new(|| unreachable!("no message is large"));
        (Requests::new(body, Decoder::new(100, admit_large, Arc::new(Threads))), kind)
    }

    #[tokio::test]
    async fn messages_are_found_wherever_the_chunks_end() {
        let text = r#" {"name":"}\"{\\"}{"x":[{"y":"]"}],"name":"b"}
            {}"#;
        for size in 1..=text.len() {
            let (mut requests, kind) = open_body(text, size);
            for name in ["}\"{\\", "b", ""] {
                let expected = encode(&AuthUserGetRequest { name: name.into() }).unwrap();
                assert_eq!(requests.next(&kind).await.unwrap(), Some(expected), "chunks of {size}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_message_times_out_but_an_idle_stream_does_not() {
        let (mut requests, kind) = open_body("{\"name\"", 4);
        assert_eq!(requests.next(&kind).await.unwrap_err().code(), Code::DeadlineExceeded);
        let (mut requests, kind) = open_body("{}", 4);
        assert_eq!(requests.only(&kind).await.unwrap_err().code(), Code::DeadlineExceeded);
        let (mut requests, kind) = open_body("\n", 4);
        assert!(timeout(100 * BODY_TIMEOUT, requests.next(&kind)).await.is_err());
    }
}
