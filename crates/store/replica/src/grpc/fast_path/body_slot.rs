//! Sends a large response in chunks even if tonic decoded the request.
//!
//! tonic decodes requests that are compressed or span several frames, and it would encode their responses at once.
//! The handler puts the chunked body into the request's slot instead, and gives tonic an empty message.

use std::sync::Arc;

use parking_lot::Mutex;
use tonic::body::Body;

use super::chunked::{Chunking, Encoded};
use super::unary::{Chunks, body_of};

/// A request extension that carries the response body back past tonic. Requests from within the replica have none.
#[derive(Clone, Default)]
pub(in crate::grpc) struct BodySlot(Arc<Mutex<Option<Body>>>);

impl BodySlot {
    /// The request's slot, and whether its response may therefore be chunked.
    pub(in crate::grpc) fn of<Q>(request: &tonic::Request<Q>) -> (Self, Chunking) {
        match request.extensions().get::<Self>() {
            Some(slot) => (slot.clone(), Chunking::IfLarge),
            None => (Self::default(), Chunking::Never),
        }
    }

    /// Stores the body, and returns the empty message that it will replace.
    pub(in crate::grpc) fn put<M: Default>(&self, chunks: impl Chunks) -> M {
        *self.0.lock() = Some(body_of(chunks));
        M::default()
    }

    /// The message to give to tonic.
    pub(in crate::grpc) fn message<M: Default>(&self, response: Encoded<M>) -> M {
        match response {
            Encoded::Whole(message) => message,
            Encoded::Chunked(chunks) => self.put(chunks),
        }
    }

    /// Replaces tonic's body, if the handler stored one.
    pub(in crate::grpc) fn apply(self, response: http::Response<Body>) -> http::Response<Body> {
        response.map(|tonic_body| self.0.lock().take().unwrap_or(tonic_body))
    }
}
