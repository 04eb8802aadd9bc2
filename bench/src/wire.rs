//! gRPC calls with pre-encoded messages. Requests are built before timing starts, and both systems
//! in a comparison use this same client code.

use crate::Result;
use prost::bytes::{Buf as _, BufMut as _, Bytes};
use tonic::{
    Request, Status, Streaming,
    client::Grpc,
    codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::http::uri::PathAndQuery,
    transport::Channel,
};

/// The maximum size of a response in bytes, which is enough for 8,192 outcomes with IDs.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// Most messages are short, so tonic's initial buffers of 8 KiB would only fill the CPU's caches.
fn small_buffers() -> BufferSettings {
    BufferSettings::new(512, 32 << 10)
}

/// A gRPC codec that passes encoded bytes through unchanged.
#[derive(Debug, Clone, Copy, Default)]
pub struct RawCodec;

impl Codec for RawCodec {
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

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(
        &mut self,
        item: Bytes,
        buffer: &mut EncodeBuf<'_>,
    ) -> std::result::Result<(), Status> {
        buffer.put(item);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> std::result::Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

/// Makes one unary call.
///
/// # Errors
/// Returns the server's status, or UNAVAILABLE if the server cannot be reached.
pub async fn unary(
    channel: Channel,
    path: &'static str,
    request: Bytes,
) -> std::result::Result<Bytes, Status> {
    let mut grpc = Grpc::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let reply =
        grpc.unary(Request::new(request), PathAndQuery::from_static(path), RawCodec).await?;
    Ok(reply.into_inner())
}

/// Opens a bidirectional stream.
///
/// # Errors
/// Fails as [`unary`] does.
pub async fn streaming(
    channel: Channel,
    path: &'static str,
    requests: impl tokio_stream::Stream<Item = Bytes> + Send + 'static,
) -> std::result::Result<Streaming<Bytes>, Status> {
    let mut grpc = Grpc::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let reply =
        grpc.streaming(Request::new(requests), PathAndQuery::from_static(path), RawCodec).await?;
    Ok(reply.into_inner())
}

/// A function that parses a response into the log index at which its commands were decided, or the
/// name of a refusal.
pub type ResponseParser = fn(&Bytes) -> Result<u64>;
