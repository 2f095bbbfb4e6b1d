//! Counts gRPC bytes and status codes on the client port. It wraps all services, so none needs its own accounting.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use axum::body::Bytes;
use http::{HeaderMap, Request, Response};
use hyper::body::{Frame, SizeHint};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::rpc::framing::GRPC_STATUS;
use crate::rpc::methods::METHODS;
use crate::rpc::response_budget::BudgetPermit;

/// The number of gRPC status codes.
const CODES: usize = 17;
/// The status codes that etcd's alerts and dashboard count as failures.
const FAILURES: [Code; 7] = [
    Code::Unknown,
    Code::DeadlineExceeded,
    Code::ResourceExhausted,
    Code::FailedPrecondition,
    Code::Internal,
    Code::Unavailable,
    Code::DataLoss,
];

/// A replica's gRPC byte and call counters since startup.
#[derive(Debug)]
pub(crate) struct Traffic {
    received: AtomicU64,
    sent: AtomicU64,
    methods: [Method; METHODS.len()],
}

impl Default for Traffic {
    fn default() -> Self {
        let methods = std::array::from_fn(|_| Method::default());
        Self { received: AtomicU64::default(), sent: AtomicU64::default(), methods }
    }
}

#[derive(Debug, Default)]
struct Method {
    started: AtomicU64,
    ended: [AtomicU64; CODES],
}

/// The call counts of one method, for a scrape.
pub(crate) struct Calls {
    /// Type, service and method, under the label names of etcd's metrics.
    pub(crate) labels: [(&'static str, &'static str); 3],
    pub(crate) started: u64,
    /// Completed calls by status code. A count of 0 is omitted, except for OK, and for the [`FAILURES`] of a method
    /// that has been called: Prometheus does not see the increase that creates a series.
    pub(crate) ended: Vec<(&'static str, u64)>,
}

impl Traffic {
    /// Returns the bytes received and sent, including each message's 5-byte prefix.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        (self.received.load(Ordering::Relaxed), self.sent.load(Ordering::Relaxed))
    }

    /// Returns the number of successful calls of a KV method.
    pub(crate) fn succeeded(&self, method: &str) -> u64 {
        let index = METHODS.iter().position(|names| names.1 == method);
        index.map_or(0, |index| self.methods[index].ended[Code::Ok as usize].load(Ordering::Relaxed))
    }

    /// Returns the current counts of every method.
    pub(crate) fn calls(&self) -> impl Iterator<Item = Calls> {
        METHODS.iter().zip(&self.methods).map(|(&(service, name, kind, _), method)| {
            let started = method.started.load(Ordering::Relaxed);
            let ended = method.ended.iter().map(|count| count.load(Ordering::Relaxed)).enumerate();
            let ended = ended.map(|(code, count)| (Code::from(code as i32), count));
            let ended = ended.filter(|(code, count)| {
                *count > 0 || *code == Code::Ok || (started > 0 && FAILURES.contains(code))
            });
            Calls {
                labels: [("grpc_type", kind), ("grpc_service", service), ("grpc_method", name)],
                started,
                ended: ended.map(|(code, count)| (name_of(code), count)).collect(),
            }
        })
    }

    /// Counts the start of a call. Returns `None` if the path is not a known gRPC method.
    pub(crate) fn begin<B>(self: &Arc<Self>, request: &Request<B>) -> Option<Call> {
        let (service, method) = request.uri().path().strip_prefix('/')?.split_once('/')?;
        let method = METHODS.iter().position(|known| known.1 == method && known.0 == service)?;
        self.methods[method].started.fetch_add(1, Ordering::Relaxed);
        Some(Call { traffic: self.clone(), method, ended: false })
    }
}

/// Returns Go's name for a status code, which etcd uses as the label value.
fn name_of(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}

/// A call in flight. If it is dropped before it has a status, it counts as canceled.
#[derive(Debug)]
pub(crate) struct Call {
    traffic: Arc<Traffic>,
    method: usize,
    ended: bool,
}

impl Call {
    fn end(&mut self, code: Code) {
        if !std::mem::replace(&mut self.ended, true) {
            self.traffic.methods[self.method].ended[code as usize].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Ends the call if `headers` has a status. That is in the trailers, or in the headers of a response without a
    /// body.
    fn end_by(&mut self, headers: &HeaderMap) {
        if let Some(code) = headers.get(&GRPC_STATUS) {
            self.end(Code::from_bytes(code.as_bytes()));
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.end(Code::Cancelled);
    }
}

/// A request body that counts the bytes received.
pub(crate) struct CountedRequest<B> {
    body: B,
    traffic: Option<Arc<Traffic>>,
}

/// Wraps a request's body to count the bytes received.
pub(crate) fn count_request<B>(request: Request<B>, call: Option<&Call>) -> Request<CountedRequest<B>> {
    let traffic = call.map(|call| call.traffic.clone());
    request.map(|body| CountedRequest { body, traffic })
}

/// Maximum size of a frame that is passed to hyper. The rest of a large message waits until the client has read it.
const CHUNK_BYTES: usize = 256 << 10;

/// A response extension that keeps the body's frames from being split, because its client depends on their boundaries.
#[derive(Clone)]
pub(crate) struct WholeFrames;

/// A response body that counts the bytes sent and holds the response's budget permit.
pub(crate) struct CountedResponse {
    /// The first frame, if it was encoded in advance.
    first: Option<Frame<Bytes>>,
    body: Body,
    rest: Bytes,
    max_chunk: usize,
    call: Option<Call>,
    _permit: Option<BudgetPermit>,
}

/// Wraps a response's body to count the bytes sent and the status. `first` is its first frame, if already read.
pub(crate) fn count_response(
    mut response: Response<Body>,
    first: Option<Frame<Bytes>>,
    mut call: Option<Call>,
) -> Response<CountedResponse> {
    if let Some(call) = &mut call {
        call.end_by(response.headers());
    }
    let permit = response.extensions_mut().remove();
    let is_whole = call.is_none() && response.extensions().get::<WholeFrames>().is_some();
    let max_chunk = if is_whole { usize::MAX } else { CHUNK_BYTES };
    response.map(|body| CountedResponse { first, body, rest: Bytes::new(), max_chunk, call, _permit: permit })
}

impl<B: hyper::body::Body<Data = Bytes> + Unpin> hyper::body::Body for CountedRequest<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let (Some(traffic), Some(Ok(frame))) = (&self.traffic, &frame) {
            let bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
            traffic.received.fetch_add(bytes, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl CountedResponse {
    /// Takes and counts the next chunk of the current message.
    fn next_chunk(&mut self) -> Frame<Bytes> {
        let chunk = self.rest.split_to(self.rest.len().min(self.max_chunk));
        if let Some(call) = &self.call {
            call.traffic.sent.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        }
        Frame::data(chunk)
    }
}

impl hyper::body::Body for CountedResponse {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if !self.rest.is_empty() {
            return Poll::Ready(Some(Ok(self.next_chunk())));
        }
        let frame = match self.first.take() {
            Some(first) => Some(first),
            None => ready!(Pin::new(&mut self.body).poll_frame(context)?),
        };
        let Some(frame) = frame else { return Poll::Ready(None) };
        let frame = match frame.into_data() {
            Ok(data) => {
                self.rest = data;
                self.next_chunk()
            }
            Err(frame) => {
                if let (Some(call), Some(trailers)) = (&mut self.call, frame.trailers_ref()) {
                    call.end_by(trailers);
                }
                frame
            }
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let first = self.first.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len);
        let (mut hint, rest) = (self.body.size_hint(), (first + self.rest.len()) as u64);
        hint.set_lower(hint.lower() + rest);
        if let Some(upper) = hint.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::rpc::methods::{BIDI_STREAM, SERVER_STREAM, UNARY};

    /// Every method of the protocol's text, with its type.
    #[test]
    fn every_method_is_counted() {
        let text = [
            ("etcdserverpb", include_str!("../../../etcd-api/proto/rpc.proto")),
            ("v3lockpb", include_str!("../../../etcd-api/proto/v3lock.proto")),
            ("v3electionpb", include_str!("../../../etcd-api/proto/v3election.proto")),
            ("grpc.health.v1", include_str!("../../../etcd-api/proto/health.proto")),
        ];
        let mut known = Vec::new();
        for (package, text) in text {
            let mut service = String::new();
            for line in text.lines().map(str::trim) {
                if let Some(name) = line.strip_prefix("service ") {
                    service = format!("{package}.{}", name.trim_end_matches(" {"));
                } else if let Some((name, rest)) =
                    line.strip_prefix("rpc ").and_then(|line| line.split_once('('))
                {
                    let kind = match (rest.starts_with("stream "), rest.contains("(stream ")) {
                        (false, false) => UNARY,
                        (false, true) => SERVER_STREAM,
                        (true, _) => BIDI_STREAM,
                    };
                    known.push((service.clone(), name, kind));
                }
            }
        }
        let counted: Vec<_> = METHODS.iter().map(|names| (names.0.to_owned(), names.1, names.2)).collect();
        assert_eq!(counted, known);
    }

    fn ends(traffic: &Traffic, method: &str) -> (u64, Vec<(&'static str, u64)>) {
        let calls = traffic.calls().find(|calls| calls.labels[2].1 == method).unwrap();
        (calls.started, calls.ended)
    }

    #[tokio::test]
    async fn calls_are_counted_by_how_they_ended() {
        let traffic = Arc::new(Traffic::default());
        let begin = |path: &str| traffic.begin(&Request::builder().uri(path).body(()).unwrap());
        assert!(begin("/etcdserverpb.KV/Nothing").is_none() && begin("/health").is_none());

        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", "0".parse().unwrap());
        let frames = [
            Ok::<_, axum::Error>(Frame::data(Bytes::from_static(b"12345678"))),
            Ok(Frame::trailers(trailers)),
        ];
        let body = Body::new(http_body_util::StreamBody::new(futures_util::stream::iter(frames)));
        let answer = count_response(Response::new(body), None, begin("/etcdserverpb.KV/Put"));
        answer.into_body().collect().await.unwrap();
        let rejected = tonic::Status::not_found("x").into_http();
        drop(count_response(rejected, None, begin("/etcdserverpb.KV/Put")));
        drop(begin("/etcdserverpb.KV/Put"));
        let (started, ended) = ends(&traffic, "Put");
        let (unseen, seen): (Vec<_>, Vec<_>) = ended.into_iter().partition(|(_, count)| *count == 0);
        assert_eq!((started, seen), (3, vec![("OK", 1), ("Canceled", 1), ("NotFound", 1)]));
        assert_eq!(unseen, FAILURES.map(|code| (name_of(code), 0)));
        assert_eq!(ends(&traffic, "Range"), (0, vec![("OK", 0)]));

        let call = begin("/etcdserverpb.KV/Range");
        let request =
            count_request(Request::new(http_body_util::Full::new(Bytes::from_static(b"123"))), call.as_ref());
        request.into_body().collect().await.unwrap();
        assert_eq!(traffic.bytes(), (3, 8));
    }
}
