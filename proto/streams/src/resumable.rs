//! A byte stream that continues when the link under it is replaced.
//!
//! Each party keeps what it has written until the other party's application has read it. On every
//! new link, both first send the number of bytes that they have received so far, and then resend
//! the rest. After that number come frames, each of which starts with a kind (one byte) and a value
//! (eight bytes, little-endian):
//!
//! | kind | value | meaning |
//! |---|---|---|
//! | 0 | a length | This many bytes of the stream follow. |
//! | 1 | an offset | The application has read the stream up to this offset. |
//! | 2 | 0 | The sender has no more data. |
//! | 3 | 0 | The sender has received the other party's end. |
//!
//! A party never has more than a window of unread bytes in flight, so the receiver can always take
//! the next frame, and a stalled direction cannot hold up the acknowledgements of the other.

#[cfg(test)]
mod tests;

use bytes::BufMut as _;
use std::{
    collections::VecDeque,
    io,
    ops::Range,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf},
    sync::Notify,
};

/// The maximum number of bytes that one party has written and the other has not yet read.
const WINDOW_BYTES: usize = 4 << 20;
/// The number of bytes that the application reads between two acknowledgements.
const ACKNOWLEDGE_EVERY_BYTES: u64 = 256 << 10;
/// The maximum length of the data in one frame.
const FRAME_BYTES_MAX: usize = 64 << 10;

const DATA: u8 = 0;
const ACKNOWLEDGEMENT: u8 = 1;
const END: u8 = 2;
const END_RECEIVED: u8 = 3;

/// Creates one party's end of a stream, and the carrier that connects it to successive links.
pub fn resumable() -> (ResumableStream, Carrier) {
    let shared = Arc::new(SharedBuffers::default());
    (ResumableStream(Arc::clone(&shared)), Carrier(shared))
}

#[derive(Debug, Default)]
struct SharedBuffers {
    buffers: Mutex<Buffers>,
    /// Notified when there may be a new frame to send.
    changed: Notify,
}

impl SharedBuffers {
    fn lock(&self) -> MutexGuard<'_, Buffers> {
        self.buffers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
struct Buffers {
    /// The bytes that the peer has not acknowledged, and the offset of the first of them.
    outgoing: VecDeque<u8>,
    acknowledged: u64,
    has_ended: bool,
    /// The bytes that the application has not read, and the offset of the first of them.
    incoming: VecDeque<u8>,
    consumed: u64,
    peer_has_ended: bool,
    /// Whether the peer has sent its offset on any link.
    peer_has_answered: bool,
    /// Whether the application has dropped the stream, so that incoming data is discarded.
    is_abandoned: bool,
    /// Whether the carrier has been dropped, so that no more links will come.
    is_cut_off: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl std::fmt::Debug for Buffers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The bytes are users' data, which must stay out of logs.
        f.debug_struct("Buffers").finish_non_exhaustive()
    }
}

/// The data and control frames that this party has sent on the current link.
#[derive(Debug, Default)]
struct SendPosition {
    offset: u64,
    acknowledged: u64,
    end: bool,
    end_received: bool,
}

impl Buffers {
    fn written(&self) -> u64 {
        self.acknowledged + self.outgoing.len() as u64
    }

    /// Appends the frames that are due to `frames`, with at most one frame of data.
    fn next_frames(&self, sent: &mut SendPosition, frames: &mut Vec<u8>) -> io::Result<()> {
        let header = |frames: &mut Vec<u8>, kind, value| {
            frames.put_u8(kind);
            frames.put_u64_le(value);
        };
        if self.consumed - sent.acknowledged >= ACKNOWLEDGE_EVERY_BYTES {
            sent.acknowledged = self.consumed;
            header(frames, ACKNOWLEDGEMENT, self.consumed);
        }
        let start = (sent.offset.checked_sub(self.acknowledged))
            .and_then(|start| usize::try_from(start).ok())
            .filter(|start| *start <= self.outgoing.len())
            .ok_or_else(|| violation("claims to have received data that was not sent"))?;
        let count = (self.outgoing.len() - start).min(FRAME_BYTES_MAX);
        if count > 0 {
            header(frames, DATA, count as u64);
            for part in slices(&self.outgoing, start..start + count) {
                frames.extend_from_slice(part);
            }
            sent.offset += count as u64;
        }
        if self.has_ended && !sent.end && sent.offset == self.written() {
            sent.end = true;
            header(frames, END, 0);
        }
        if self.peer_has_ended && !sent.end_received {
            sent.end_received = true;
            header(frames, END_RECEIVED, 0);
        }
        Ok(())
    }

    fn receive(&mut self, data: &[u8]) -> io::Result<()> {
        if self.peer_has_ended || self.incoming.len() + data.len() > WINDOW_BYTES {
            return Err(violation("sent more data than it may"));
        }
        if self.is_abandoned {
            self.consumed += data.len() as u64;
        } else {
            self.incoming.extend(data);
        }
        wake(&mut self.reader);
        Ok(())
    }

    fn acknowledge(&mut self, offset: u64) -> io::Result<()> {
        if !(self.acknowledged..=self.written()).contains(&offset) {
            return Err(violation("acknowledged an impossible offset"));
        }
        self.outgoing.drain(..(offset - self.acknowledged) as usize);
        self.acknowledged = offset;
        wake(&mut self.writer);
        Ok(())
    }
}

/// Returns a range of a ring buffer as the parts before and after the point where it wraps around.
fn slices(ring: &VecDeque<u8>, Range { start, end }: Range<usize>) -> [&[u8]; 2] {
    let (front, back) = ring.as_slices();
    let wrap = front.len();
    [
        &front[start.min(wrap)..end.min(wrap)],
        &back[start.saturating_sub(wrap)..end.saturating_sub(wrap)],
    ]
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

fn violation(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the stream's peer {what}"))
}

fn cut_off() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the stream has lost its connection")
}

/// The application's end of a stream. Reads and writes wait while the stream has no link, and fail
/// once its [`Carrier`] has been dropped. Dropping the stream ends it in an orderly way.
#[derive(Debug)]
pub struct ResumableStream(Arc<SharedBuffers>);

impl AsyncRead for ResumableStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut buffers = self.0.lock();
        if buffers.incoming.is_empty() && !buffers.peer_has_ended {
            if buffers.is_cut_off {
                return Poll::Ready(Err(cut_off()));
            }
            buffers.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let count = buffers.incoming.len().min(into.remaining());
        for part in slices(&buffers.incoming, 0..count) {
            into.put_slice(part);
        }
        buffers.incoming.drain(..count);
        buffers.consumed += count as u64;
        self.0.changed.notify_one();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ResumableStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut buffers = self.0.lock();
        if buffers.has_ended {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if buffers.is_cut_off {
            return Poll::Ready(Err(cut_off()));
        }
        let room = WINDOW_BYTES - buffers.outgoing.len();
        if room == 0 {
            buffers.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        let count = data.len().min(room);
        buffers.outgoing.extend(&data[..count]);
        self.0.changed.notify_one();
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().has_ended = true;
        self.0.changed.notify_one();
        Poll::Ready(Ok(()))
    }
}

impl Drop for ResumableStream {
    fn drop(&mut self) {
        let mut buffers = self.0.lock();
        (buffers.has_ended, buffers.is_abandoned) = (true, true);
        let unread = std::mem::take(&mut buffers.incoming);
        buffers.consumed += unread.len() as u64;
        self.0.changed.notify_one();
    }
}

/// Moves a stream's bytes over one link at a time. Dropping the carrier gives the stream up.
#[derive(Debug)]
pub struct Carrier(Arc<SharedBuffers>);

impl Carrier {
    /// Carries the stream over a link until both parties have ended it. Dropping the future loses
    /// nothing.
    ///
    /// # Errors
    /// Returns the link's error, after which the stream can resume on another link, or
    /// `InvalidData` if the peer has violated the protocol.
    pub async fn run(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let received = {
            let buffers = self.0.lock();
            buffers.consumed + buffers.incoming.len() as u64
        };
        to.write_u64_le(received).await?;
        let offset = from.read_u64_le().await?;
        self.0.lock().peer_has_answered = true;
        tokio::try_join!(self.send(to, offset), self.receive(from)).map(drop)
    }

    /// Returns whether the peer has answered on any link. Until it has, none of the application's
    /// bytes has been sent, so the stream can start again with another peer.
    pub fn peer_has_answered(&self) -> bool {
        self.0.lock().peer_has_answered
    }

    async fn send(&self, mut to: impl AsyncWrite + Unpin, offset: u64) -> io::Result<()> {
        let (mut sent, mut frames) = (SendPosition { offset, ..SendPosition::default() }, vec![]);
        while !(sent.end && sent.end_received) {
            frames.clear();
            self.0.lock().next_frames(&mut sent, &mut frames)?;
            if frames.is_empty() {
                self.0.changed.notified().await;
            } else {
                to.write_all(&frames).await?;
            }
        }
        to.shutdown().await
    }

    async fn receive(&self, mut from: impl AsyncRead + Unpin) -> io::Result<()> {
        let (mut end, mut end_received, mut data) = (false, false, vec![0; FRAME_BYTES_MAX]);
        while !(end && end_received) {
            let (kind, value) = (from.read_u8().await?, from.read_u64_le().await?);
            match kind {
                DATA => {
                    let data = usize::try_from(value).ok().and_then(|end| data.get_mut(..end));
                    let data = data.ok_or_else(|| violation("sent a frame that is too long"))?;
                    from.read_exact(data).await?;
                    self.0.lock().receive(data)?;
                }
                ACKNOWLEDGEMENT => self.0.lock().acknowledge(value)?,
                END => {
                    let mut buffers = self.0.lock();
                    (end, buffers.peer_has_ended) = (true, true);
                    wake(&mut buffers.reader);
                }
                END_RECEIVED => end_received = true,
                _ => return Err(violation("sent a frame of an unknown kind")),
            }
            self.0.changed.notify_one();
        }
        Ok(())
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        let mut buffers = self.0.lock();
        buffers.is_cut_off = true;
        wake(&mut buffers.reader);
        wake(&mut buffers.writer);
    }
}
