//! Reports an HTTP connection's handshake and requests to its connection limiter.

use connections::{Activity, InFlight};
use futures_util::FutureExt as _;
use http::{Request, Response, Version, header};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Incoming};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::InspectReader;
use tower::Service;

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The preface, and the header of the SETTINGS frame that must follow it.
const HTTP2_HANDSHAKE_BYTES: usize = HTTP2_PREFACE.len() + 9;

/// Ends the handshake at an HTTP/2 preface, because a gRPC client may connect long before its first call.
pub(crate) fn track_preface<C: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: C,
    activity: Activity,
) -> impl AsyncRead + AsyncWrite + Unpin + Send + 'static {
    let mut first = Vec::with_capacity(HTTP2_HANDSHAKE_BYTES);
    InspectReader::new(stream, move |bytes: &[u8]| {
        let missing = HTTP2_HANDSHAKE_BYTES - first.len();
        if missing > 0 {
            first.extend_from_slice(&bytes[..missing.min(bytes.len())]);
            if first.len() == HTTP2_HANDSHAKE_BYTES && first.starts_with(HTTP2_PREFACE) {
                activity.handshake_done();
            }
        }
    })
}

/// Protects a connection from eviction: permanently after a gRPC call, otherwise until the response body is written.
pub(crate) fn track_requests<S, B>(
    service: S,
    activity: Activity,
) -> impl Service<
    Request<Incoming>,
    Response = Response<impl Body<Data = B::Data, Error = B::Error> + Send + 'static>,
    Error = !,
    Future: Send,
> + Clone
+ Send
+ 'static
where
    S: Service<Request<Incoming>, Response = Response<B>, Error = !> + Clone + Send + 'static,
    S::Future: Send,
    B: Body + Send + 'static,
{
    tower::service_fn(move |request: Request<Incoming>| {
        let in_flight = begin(&request, &activity);
        let response = tower::ServiceExt::oneshot(service.clone(), request);
        response.map(|response| response.map(|response| response.map(|body| holding(body, in_flight))))
    })
}

fn begin(request: &Request<Incoming>, activity: &Activity) -> Option<InFlight> {
    if activity.is_established() {
        return None;
    }
    let content_type = request.headers().get(header::CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    if is_grpc && request.version() == Version::HTTP_2 {
        activity.establish();
        return None;
    }
    Some(activity.begin_request())
}

/// Wraps `body` so that `in_flight` is dropped with it.
fn holding<B: Body + Send + 'static>(
    body: B,
    in_flight: Option<InFlight>,
) -> impl Body<Data = B::Data, Error = B::Error> + Send + 'static {
    body.map_err(move |error| {
        let _owned = &in_flight;
        error
    })
}
