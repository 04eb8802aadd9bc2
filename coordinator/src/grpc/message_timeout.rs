//! Enforces a deadline on partly received messages. Each incomplete message can hold over a
//! megabyte of memory on each of a connection's thousand streams, so a client could otherwise pin
//! that memory indefinitely (a slowloris attack). Streams may stay idle between messages, as
//! sessions do.

use http_body::{Frame, SizeHint};
use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::{Sleep, sleep};
use tonic::{Status, body::Body, codegen::Bytes};

/// The maximum time from a message's first byte to its last, which requires about 40 kB/s for the
/// largest message.
pub(super) const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A request body that fails if a message stays incomplete for too long.
#[derive(Debug)]
pub(super) struct DeadlineBody {
    body: Body,
    position: FramePosition,
    wait: Duration,
    /// The timer that runs while the rest of a message is awaited.
    timer: Option<Pin<Box<Sleep>>>,
}

/// The position within the gRPC message framing. Each message has a five-byte prefix, of which four
/// bytes give its length.
#[derive(Debug, Default)]
struct FramePosition {
    head: [u8; 5],
    head_bytes: usize,
    remaining: usize,
}

impl DeadlineBody {
    pub(super) fn new(body: Body, wait: Duration) -> Self {
        Self { body, position: FramePosition::default(), wait, timer: None }
    }
}

impl FramePosition {
    /// Advances the position in the gRPC stream over `bytes`, and returns whether a message ended
    /// within them.
    fn advance(&mut self, mut bytes: &[u8]) -> bool {
        let mut ended = false;
        while !bytes.is_empty() {
            if self.remaining > 0 {
                let step = self.remaining.min(bytes.len());
                self.remaining -= step;
                bytes = &bytes[step..];
            } else {
                let step = (self.head.len() - self.head_bytes).min(bytes.len());
                self.head[self.head_bytes..self.head_bytes + step].copy_from_slice(&bytes[..step]);
                self.head_bytes += step;
                bytes = &bytes[step..];
                if self.head_bytes < self.head.len() {
                    return ended;
                }
                let [_, length @ ..] = self.head;
                (self.head_bytes, self.remaining) = (0, u32::from_be_bytes(length) as usize);
            }
            ended |= self.remaining == 0;
        }
        ended
    }

    fn is_between_messages(&self) -> bool {
        self.remaining == 0 && self.head_bytes == 0
    }
}

impl http_body::Body for DeadlineBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) {
            let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
            if data.is_some_and(|data| this.position.advance(data)) {
                this.timer = None;
            }
            return Poll::Ready(frame);
        }
        if this.position.is_between_messages() {
            return Poll::Pending;
        }
        let late = this.timer.get_or_insert_with(|| Box::pin(sleep(this.wait)));
        late.as_mut().poll(context).map(|()| {
            let reason = format!(
                "a message must be received completely within {} s of its first byte",
                this.wait.as_secs()
            );
            Some(Err(Status::deadline_exceeded(reason)))
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use http_body::Body as _;
    use std::{collections::VecDeque, future::poll_fn};

    /// A body that yields these chunks and then stays pending forever.
    struct Pieces(VecDeque<&'static [u8]>);

    impl http_body::Body for Pieces {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            match self.0.pop_front() {
                Some(piece) => Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(piece))))),
                None => Poll::Pending,
            }
        }
    }

    /// Returns what the body yields after these chunks: `None` if it keeps waiting, or the timeout
    /// error.
    async fn after(pieces: &[&'static [u8]]) -> Option<Status> {
        let body = Body::new(Pieces(pieces.iter().copied().collect()));
        let mut whole = DeadlineBody::new(body, Duration::ZERO);
        for piece in pieces {
            let frame =
                poll_fn(|context| Pin::new(&mut whole).poll_frame(context)).await.unwrap().unwrap();
            assert_eq!(frame.data_ref().unwrap(), piece);
        }
        if whole.position.is_between_messages() {
            return poll_fn(|context| Pin::new(&mut whole).poll_frame(context))
                .now_or_never()?
                .unwrap()
                .err();
        }
        let late = poll_fn(|context| Pin::new(&mut whole).poll_frame(context));
        tokio::time::timeout(Duration::from_secs(10), late)
            .await
            .expect("an incomplete message times out")
            .unwrap()
            .err()
    }

    #[tokio::test]
    async fn a_stream_may_idle_between_messages_but_not_within_one() {
        let two: &[u8] = &[0, 0, 0, 0, 2, 7, 7];
        let cases: [(&[&'static [u8]], bool); 8] = [
            (&[], false),
            (&[two], false),
            (&[&[0, 0, 0, 0, 0]], false),
            (&[&[0, 0, 0], &[0, 2, 7], &[7, 0, 0, 0, 0, 1, 9]], false),
            (&[&[0]], true),
            (&[&[0, 0, 0, 0, 1]], true),
            (&[two, &[0, 0, 0, 0, 2, 7]], true),
            (&[two, two, &[0, 0]], true),
        ];
        for (pieces, late) in cases {
            let status = after(pieces).await;
            assert_eq!(
                status.map(|status| status.code()),
                late.then_some(tonic::Code::DeadlineExceeded),
                "{pieces:?}"
            );
        }
    }
}
