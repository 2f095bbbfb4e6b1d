//! Encodes gRPC's length-prefixed messages, for responses that bypass tonic's codec.

use bytes::{BufMut, Bytes};
use http::HeaderName;
use prost::Message;
use tonic::Status;

/// The header or trailer that carries the status code of a call.
pub(crate) static GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// Size of a message's prefix: a compression flag and a 32-bit length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// Encodes a message with its gRPC prefix, uncompressed.
pub(crate) fn encode(message: &impl Message) -> Result<Bytes, Status> {
    let length = message.encoded_len();
    let mut bytes = begin_message(length, length)?;
    message.encode_raw(&mut bytes);
    Ok(bytes.into())
}

/// Returns a buffer that holds the prefix of a `length`-byte message, with `capacity` more bytes reserved.
pub(crate) fn begin_message(length: usize, capacity: usize) -> Result<Vec<u8>, Status> {
    let length = u32::try_from(length)
        .map_err(|_| Status::out_of_range("the response exceeds gRPC's limit of 4 GiB"))?;
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + capacity);
    bytes.put_u8(0);
    bytes.put_u32(length);
    Ok(bytes)
}
