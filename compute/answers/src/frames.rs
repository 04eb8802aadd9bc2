//! Protobuf messages on a byte stream, each after its length as four big-endian bytes.

use matrixai_proto::bounded::{self, Described};
use prost::Message;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The maximum size of a message in bytes.
pub const FRAME_BYTES_MAX: usize = 256 << 20;

/// Writes a message and flushes it.
///
/// # Errors
/// Fails if the stream fails or the message is too large.
pub async fn write(to: &mut (impl AsyncWrite + Unpin), message: &impl Message) -> io::Result<()> {
    let length = check_length(message.encoded_len())?;
    let mut frame = Vec::with_capacity(4 + length);
    frame.extend((length as u32).to_be_bytes());
    message.encode(&mut frame)?;
    to.write_all(&frame).await?;
    to.flush().await
}

/// Reads a message from an untrusted peer. Memory is taken only as the bytes arrive. This function
/// is not cancellation-safe.
///
/// # Errors
/// Fails if the stream fails or ends, or if the message is malformed or too large.
pub async fn read<M: Described>(from: &mut (impl AsyncRead + Unpin)) -> io::Result<M> {
    let (length, mut bytes) = (check_length(from.read_u32().await? as usize)?, Vec::new());
    if from.take(length as u64).read_to_end(&mut bytes).await? < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    bounded::decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn check_length(length: usize) -> io::Result<usize> {
    let too_large = || io::Error::new(io::ErrorKind::InvalidData, "a message is too large");
    Some(length).filter(|length| *length <= FRAME_BYTES_MAX).ok_or_else(too_large)
}
