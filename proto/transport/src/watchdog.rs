//! Ends an outgoing connection that has gone silent, as it does when either side's address changes
//! or the peer's packets are dropped.
//!
//! HTTP/2 pings make a healthy peer send something every few seconds. Their own timeout is
//! unsuitable for detecting a dead peer, because on a slow link a ping or its answer waits behind
//! megabytes of a transfer. The watchdog therefore accepts any sign of progress: bytes that arrive,
//! or a write that goes through after the send buffer was full, which shows that the peer
//! acknowledges data. A write into a buffer that has room proves nothing.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

/// The idle timeout is counted in this many steps rather than as one deadline. A suspended process
/// sends no pings, so its whole pause counts as only one step.
const STEPS: u32 = 16;

/// A connection that fails with [`io::ErrorKind::TimedOut`] when it makes no progress.
#[derive(Debug)]
pub(crate) struct IdleTimeoutStream<S> {
    stream: S,
    /// The step timer and its period; `None` if there is no idle timeout.
    timer: Option<(Pin<Box<Sleep>>, Duration)>,
    silent_steps: u32,
    write_blocked: bool,
}

impl<S> IdleTimeoutStream<S> {
    pub(crate) fn new(stream: S, idle_timeout: Option<Duration>) -> Self {
        let timer = idle_timeout.map(|limit| (Box::pin(sleep(limit / STEPS)), limit / STEPS));
        Self { stream, timer, silent_steps: 0, write_blocked: false }
    }

    /// Advances the idle timer while an operation is pending, and resolves to an error once the
    /// timeout has passed.
    fn poll_silence<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        let Some((timer, step)) = &mut self.timer else { return Poll::Pending };
        while self.silent_steps < STEPS {
            std::task::ready!(timer.as_mut().poll(context));
            timer.as_mut().reset(Instant::now() + *step);
            self.silent_steps += 1;
        }
        let message = format!("the connection was silent for {} s", (*step * STEPS).as_secs());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, message)))
    }

    fn after_write<T>(
        &mut self,
        context: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if std::mem::replace(&mut self.write_blocked, result.is_pending()) && result.is_ready() {
            self.silent_steps = 0;
        }
        if result.is_pending() { self.poll_silence(context) } else { result }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for IdleTimeoutStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.stream).poll_read(context, to);
        if result.is_pending() {
            return this.poll_silence(context);
        }
        this.silent_steps = 0;
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for IdleTimeoutStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.stream).poll_write(context, bytes);
        this.after_write(context, result)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.stream).poll_write_vectored(context, parts);
        this.after_write(context, result)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // TLS buffers its own records, so a flush can block on a full send buffer just as a write
        // can.
        let result = Pin::new(&mut this.stream).poll_flush(context);
        if result.is_pending() { this.after_write(context, result) } else { result }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.stream).poll_shutdown(context);
        if result.is_pending() { this.poll_silence(context) } else { result }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex},
        time::interval,
    };

    const LIMIT: Duration = Duration::from_millis(320);
    /// The time that a slow peer takes to transfer one byte.
    const BYTE_INTERVAL: Duration = Duration::from_millis(10);
    /// The number of bytes in a slow transfer, which lasts twice as long as the idle timeout.
    const BYTES: usize = 64;

    fn pair(buffer_bytes: usize) -> (IdleTimeoutStream<DuplexStream>, DuplexStream) {
        let (near, far) = duplex(buffer_bytes);
        (IdleTimeoutStream::new(near, Some(LIMIT)), far)
    }

    #[tokio::test]
    async fn writes_that_only_fill_a_buffer_do_not_keep_a_silent_connection_alive() {
        let (near, _far) = pair(1 << 20);
        let (mut reader, mut writer) = tokio::io::split(near);
        let writing = async {
            let mut ticks = interval(BYTE_INTERVAL);
            for _ in 0..100 * BYTES {
                ticks.tick().await;
                writer.write_all(&[0]).await.unwrap();
            }
        };
        tokio::select! {
            read = reader.read_u8() => assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut),
            () = writing => panic!("the silence was not noticed"),
        }
    }

    #[tokio::test]
    async fn a_slow_upload_survives_and_a_stalled_one_does_not() {
        let (mut near, mut far) = pair(1);
        let reading = async {
            let mut ticks = interval(BYTE_INTERVAL);
            for _ in 0..BYTES {
                ticks.tick().await;
                far.read_u8().await?;
            }
            Ok(())
        };
        tokio::try_join!(near.write_all(&[0; BYTES]), reading).unwrap();
        assert_eq!(near.write_all(&[0; 2]).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_slow_download_survives() {
        let (mut near, mut far) = pair(1);
        let writing = async {
            let mut ticks = interval(BYTE_INTERVAL);
            for _ in 0..BYTES {
                ticks.tick().await;
                far.write_u8(0).await?;
            }
            Ok(())
        };
        let mut received = [0; BYTES];
        tokio::try_join!(near.read_exact(&mut received), writing).unwrap();
    }
}
