//! An accepted connection, which holds a connection slot and must receive its first bytes within a
//! deadline.

use crate::{ConnectionSlot, Stream};
use std::{
    io,
    net::Ipv6Addr,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

/// The length of the HTTP/2 preface that every client sends first. After it, the server's pings
/// detect dead clients.
const FIRST_BYTES: usize = 24;

/// A connection accepted from a client.
#[derive(Debug)]
pub struct Accepted {
    stream: Stream,
    /// The deadline for the client's first bytes and the number still missing; `None` once they
    /// have arrived.
    first: Option<(Pin<Box<Sleep>>, usize)>,
    /// The connection slot, which is released when the connection ends.
    slot: ConnectionSlot,
}

impl Accepted {
    pub(crate) fn new(stream: Stream, slot: ConnectionSlot, first_bytes_timeout: Duration) -> Self {
        Self { stream, first: Some((Box::pin(sleep(first_bytes_timeout)), FIRST_BYTES)), slot }
    }

    pub(crate) fn stream(&self) -> &Stream {
        &self.stream
    }

    pub(crate) fn network(&self) -> Ipv6Addr {
        self.slot.network()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = to.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(context, to);
        let Some((wait, missing)) = &mut this.first else { return read };
        if read.is_ready() {
            *missing = missing.saturating_sub(to.filled().len() - before);
            if *missing == 0 {
                this.first = None;
            }
            return read;
        }
        match wait.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the client sent no request in time",
            ))),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ConnectionSlots;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
    };

    /// Returns a client socket and its accepted connection, with this timeout for the first bytes.
    async fn pair(first_bytes_timeout: Duration) -> (TcpStream, Accepted) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let caller = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, from) = listener.accept().await.unwrap();
        let slot = ConnectionSlots::new(1, 0).try_acquire(from.ip()).unwrap();
        (caller, Accepted::new(Stream::Plaintext(stream), slot, first_bytes_timeout))
    }

    #[tokio::test]
    async fn a_client_that_sends_no_preface_is_disconnected() {
        let (mut caller, mut accepted) = pair(Duration::ZERO).await;
        caller.write_all(&[7; FIRST_BYTES - 1]).await.unwrap();
        let mut all = [0; FIRST_BYTES];
        let read =
            tokio::time::timeout(Duration::from_secs(10), accepted.read_exact(&mut all)).await;
        let error = read.expect("an incomplete preface times out").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_client_may_idle_after_the_preface() {
        let (mut caller, mut accepted) = pair(Duration::from_secs(60)).await;
        caller.write_all(&[7; FIRST_BYTES]).await.unwrap();
        accepted.read_exact(&mut [0; FIRST_BYTES]).await.unwrap();
        assert!(accepted.first.is_none(), "no deadline is left");
    }
}
