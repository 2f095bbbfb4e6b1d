//! Encodes and decodes gRPC messages with prost, using buffers sized for typical messages.
//!
//! By default, tonic gives each call two 8 KiB buffers. With a few dozen calls in flight they exceed the CPU cache, and
//! an idle watch stream keeps them allocated.

use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, EncodeBuf, Encoder};
use tonic_prost::{ProstCodec, ProstDecoder};

/// Initial size of the encode buffer. It holds several events, because sent bytes take their part of the buffer with
/// them and later events need the rest.
const ENCODE_BUFFER_BYTES: usize = 4096;
/// Initial size of the decode buffer: twice a small key and value, as tonic requires. It grows for longer messages.
const DECODE_BUFFER_BYTES: usize = 1024;
/// A stream's ready messages are coalesced up to this size, which is tonic's default.
const COALESCE_BYTES: usize = 32 * 1024;

/// A prost codec with smaller buffers than tonic's default. All generated clients and servers use it.
#[derive(Debug, Clone)]
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> tonic::codec::Codec for Codec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = Exact<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Exact<T> {
        Exact(PhantomData)
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstCodec::<T, U>::raw_decoder(BufferSettings::new(DECODE_BUFFER_BYTES, COALESCE_BYTES))
    }
}

/// An encoder that reserves a message's full length first, so that a long response is not copied as it grows.
#[derive(Debug)]
pub struct Exact<T>(PhantomData<T>);

impl<T: Message> Encoder for Exact<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.reserve(message.encoded_len());
        message.encode(to).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(ENCODE_BUFFER_BYTES, COALESCE_BYTES)
    }
}
