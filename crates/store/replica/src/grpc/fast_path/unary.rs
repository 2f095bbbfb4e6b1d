//! Serves unary calls whose request arrives as one complete message, which is nearly all of them.
//!
//! The message is decoded in place. tonic would copy it, check for a second message and wrap the response in a
//! stream, which takes longer than a put itself. Any other request (compressed, fragmented, too large, truncated or
//! with trailers) is passed to tonic together with the frames already read.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Bytes;
use bytes::Buf;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header};
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::StdError as BoxError;
use tonic::metadata::MetadataMap;

use crate::rpc::framing::{GRPC_STATUS, PREFIX_BYTES, encode};

static GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// An HTTP body that the fast path can read.
pub(crate) trait RequestBody:
    HttpBody<Data = Bytes, Error: Into<BoxError> + Unpin + Send> + Unpin + Send + 'static
{
}

impl<B: HttpBody<Data = Bytes, Error: Into<BoxError> + Unpin + Send> + Unpin + Send + 'static> RequestBody
    for B
{
}

/// A response that is encoded on demand, one chunk at a time.
pub(crate) trait Chunks: Sized + Unpin + Send + 'static {
    /// Returns the next bytes to send, and the remainder of the response if there is one.
    fn next_chunk(self) -> Result<(Bytes, Option<Self>), Status>;

    /// Waits until the next chunk can be encoded without I/O.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }
}

impl<M: Message + Unpin + 'static> Chunks for M {
    fn next_chunk(self) -> Result<(Bytes, Option<Self>), Status> {
        Ok((encode(&self)?, None))
    }
}

/// Passes a request to `call` if it is one uncompressed message of at most `max_bytes`. Returns any other request as
/// the error, for tonic to handle.
#[expect(
    clippy::result_large_err,
    reason = "a box would cost an allocation for each request that tonic handles"
)]
pub(crate) async fn serve<B: RequestBody, Q: Message + Default, A: Chunks, C>(
    request: Request<B>,
    max_bytes: usize,
    call: impl FnOnce(tonic::Request<Q>) -> C,
) -> Result<Response<Body>, Request<PeekedBody<B>>>
where
    C: Future<Output = Result<tonic::Response<A>, Status>>,
{
    let (parts, body) = request.into_parts();
    let mut body = PeekedBody { frames: VecDeque::new(), rest: body };
    // tonic accepts or rejects the encoding, even if this message happens to be uncompressed.
    if parts.headers.get(&GRPC_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err(Request::from_parts(parts, body));
    }
    let Some(message) = body.only_message(max_bytes).await else {
        return Err(Request::from_parts(parts, body));
    };
    drop(body);
    let metadata = MetadataMap::from_headers(parts.headers);
    Ok(match call(tonic::Request::from_parts(metadata, parts.extensions, message)).await {
        Ok(reply) => {
            let (metadata, message, extensions) = reply.into_parts();
            let mut response = Response::new(body_of(message));
            *response.headers_mut() = metadata.into_headers();
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            *response.extensions_mut() = extensions;
            response
        }
        Err(status) => status.into_http(),
    })
}

/// The body of a successful response.
pub(super) fn body_of(message: impl Chunks) -> Body {
    Body::new(UnaryBody::Message(message))
}

/// A request body whose first frames have already been read.
pub(crate) struct PeekedBody<B: HttpBody> {
    frames: VecDeque<Result<Frame<Bytes>, B::Error>>,
    rest: B,
}

impl<B: HttpBody<Data = Bytes> + Unpin> PeekedBody<B> {
    /// Decodes the body if it is exactly one message in one frame. Otherwise keeps every frame that was read.
    async fn only_message<Q: Message + Default>(&mut self, max_bytes: usize) -> Option<Q> {
        let first = self.rest.frame().await?;
        let message = first.as_ref().ok().and_then(Frame::data_ref).and_then(single_message);
        let message = message.filter(|message| message.len() <= max_bytes);
        let Some(message) = message.and_then(|message| Q::decode(message).ok()) else {
            self.frames.push_back(first);
            return None;
        };
        // Some clients end the stream with a separate, empty frame.
        while !self.rest.is_end_stream()
            && let Some(next) = self.rest.frame().await
        {
            if next.as_ref().ok().and_then(Frame::data_ref).is_none_or(|data| !data.is_empty()) {
                self.frames.extend([first, next]);
                return None;
            }
        }
        Some(message)
    }
}

/// Returns the bytes after the gRPC prefix, if `data` is exactly one uncompressed message.
fn single_message(data: &Bytes) -> Option<Bytes> {
    let mut head = data.get(..PREFIX_BYTES)?;
    let (is_compressed, length) = (head.get_u8(), head.get_u32());
    let message = data.slice(PREFIX_BYTES..);
    (is_compressed == 0 && message.len() == length as usize).then_some(message)
}

impl<B: HttpBody<Data = Bytes, Error: Unpin> + Unpin> HttpBody for PeekedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        match self.frames.pop_front() {
            Some(frame) => Poll::Ready(Some(frame)),
            None => Pin::new(&mut self.rest).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.frames.is_empty() && self.rest.is_end_stream()
    }
}

/// The body of a successful response: the message's chunks, then trailers with the OK status.
enum UnaryBody<A> {
    Message(A),
    Status,
    End,
}

impl<A: Chunks> HttpBody for UnaryBody<A> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Self::Message(message) = &mut *self
            && let Err(status) = ready!(message.poll_ready(context))
        {
            // As trailers, so that the client gets the status and not only a reset stream.
            *self = Self::End;
            let mut trailers = HeaderMap::new();
            return Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))));
        }
        let frame = match std::mem::replace(&mut *self, Self::End) {
            Self::Message(message) => {
                let (chunk, rest) = message.next_chunk()?;
                *self = rest.map_or(Self::Status, Self::Message);
                Frame::data(chunk)
            }
            Self::Status => {
                let ok = HeaderMap::from_iter([(GRPC_STATUS.clone(), HeaderValue::from_static("0"))]);
                Frame::trailers(ok)
            }
            Self::End => return Poll::Ready(None),
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::End)
    }
}

#[cfg(test)]
mod tests {

    use etcd_api::pb::etcdserverpb::{PutRequest, PutResponse};
    use futures_util::stream;
    use http_body_util::StreamBody;

    use super::*;

    fn put() -> Bytes {
        encode(&PutRequest { key: "k".into(), value: "v".into(), ..Default::default() }).unwrap()
    }

    /// What was answered, or the bytes that came back for somebody else.
    async fn ask(frames: &[&[u8]]) -> Result<Response<Body>, Bytes> {
        let data = |bytes: &&[u8]| Ok::<_, !>(Frame::data(Bytes::copy_from_slice(bytes)));
        let frames: Vec<_> = frames.iter().map(data).collect();
        let request = Request::new(StreamBody::new(stream::iter(frames)));
        let call = async |asked: tonic::Request<PutRequest>| {
            assert_eq!((&asked.get_ref().key[..], &asked.get_ref().value[..]), (&b"k"[..], &b"v"[..]));
            Ok(tonic::Response::new(PutResponse::default()))
        };
        match serve(request, 100, call).await {
            Ok(response) => Ok(response),
            Err(back) => Err(back.into_body().collect().await.unwrap().to_bytes()),
        }
    }

    #[tokio::test]
    async fn a_whole_message_is_answered_however_its_end_is_told() {
        for frames in [&[&put()[..]][..], &[&put(), b""]] {
            let response = ask(frames).await.unwrap();
            assert_eq!(response.headers()["content-type"], "application/grpc");
            let content = response.into_body().collect().await.unwrap();
            assert_eq!(content.trailers().unwrap()["grpc-status"], "0");
            assert_eq!(content.to_bytes(), [0; PREFIX_BYTES].as_slice());
        }
    }

    #[tokio::test]
    async fn what_is_not_plain_comes_back_as_it_was_sent() {
        let single_message = put();
        let (long, mut compressed) = ([&[0, 0, 0, 0, 200][..], &[0; 200]].concat(), single_message.to_vec());
        compressed[0] = 1;
        let not_a_put = [0, 0, 0, 0, 1, 0xff];
        let sent: [&[&[u8]]; 8] = [
            &[],
            &[&single_message[..3], &single_message[3..]],
            &[&single_message[..7]],
            &[&single_message, b"more"],
            &[&single_message, b"", &single_message],
            &[&compressed],
            &[&long],
            &[&not_a_put],
        ];
        for frames in sent {
            let back = ask(frames).await.unwrap_err();
            assert_eq!(back, frames.concat());
        }
    }
}
