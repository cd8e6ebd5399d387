//! Unary requests and responses as bytes, so that one copy of the call path serves all methods.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::call::Rpc;
use crate::error::Error;
use crate::leader_search::needs_leader;

/// The request of any [`Rpc`].
pub(crate) struct EncodedRequest {
    pub(crate) path: &'static str,
    pub(crate) is_repeatable: bool,
    pub(crate) needs_leader: bool,
    pub(crate) message: Bytes,
}

impl EncodedRequest {
    pub(crate) fn new<R: Rpc>(request: &R) -> Self {
        Self {
            path: R::PATH,
            is_repeatable: R::REPEATABLE,
            needs_leader: needs_leader(request),
            message: request.encode_to_vec().into(),
        }
    }
}

pub(crate) fn decode<M: Message + Default>(response: Bytes) -> Result<M, Error> {
    M::decode(response).map_err(|error| Status::internal(error.to_string()).into())
}

/// Passes messages to and from tonic unchanged.
pub(crate) struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
