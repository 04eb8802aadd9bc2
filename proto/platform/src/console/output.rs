//! Prints arbitrary bytes. The standard library refuses to write anything but UTF-8 to a Windows
//! console, so one invalid byte from a remote program would otherwise end its output.

use std::{
    borrow::Cow,
    io::{self, IsTerminal},
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::AsyncWrite;

/// Replaces invalid UTF-8 with U+FFFD on its way to a Windows console. The bytes for files, pipes
/// and other terminals are unchanged.
#[derive(Debug)]
pub struct OutputFilter {
    is_active: bool,
    /// The beginning of a character that the next chunk may complete.
    incomplete: Vec<u8>,
}

impl OutputFilter {
    /// Returns the filter that a standard stream needs.
    pub fn of(stream: &impl IsTerminal) -> Self {
        Self { is_active: cfg!(windows) && stream.is_terminal(), incomplete: Vec::new() }
    }

    /// Returns the bytes to write for the next chunk of the output.
    pub fn apply<'a>(&mut self, chunk: &'a [u8]) -> Cow<'a, [u8]> {
        if !self.is_active {
            return chunk.into();
        }
        let mut bytes = std::mem::take(&mut self.incomplete);
        bytes.extend_from_slice(chunk);
        let tail = bytes.utf8_chunks().last().map_or(&[][..], |last| last.invalid());
        if str::from_utf8(tail).is_err_and(|error| error.error_len().is_none()) {
            self.incomplete = bytes.split_off(bytes.len() - tail.len());
        }
        String::from_utf8_lossy(&bytes).into_owned().into_bytes().into()
    }
}

/// An asynchronous writer behind an [`OutputFilter`].
#[derive(Debug)]
pub struct AsyncOutput<W> {
    writer: W,
    filter: OutputFilter,
    unwritten: Vec<u8>,
}

impl<W: AsyncWrite + Unpin> AsyncOutput<W> {
    pub const fn new(writer: W, filter: OutputFilter) -> Self {
        Self { writer, filter, unwritten: Vec::new() }
    }

    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut self.writer).poll_write(context, &self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => drop(self.unwritten.drain(..count)),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for AsyncOutput<W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        chunk: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !self.filter.is_active {
            return Pin::new(&mut self.writer).poll_write(context, chunk);
        }
        ready!(self.poll_drain(context))?;
        self.unwritten = self.filter.apply(chunk).into_owned();
        Poll::Ready(Ok(chunk.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(context))?;
        Pin::new(&mut self.writer).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(context))?;
        Pin::new(&mut self.writer).poll_shutdown(context)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt as _;

    #[tokio::test]
    async fn only_invalid_bytes_are_replaced_wherever_the_chunks_end() {
        let bytes = ["é😀".as_bytes(), b"\xff\xe2\x82", b"x"].concat();
        for is_active in [true, false] {
            let wanted = if is_active { "é😀\u{fffd}\u{fffd}x".as_bytes() } else { &bytes };
            for size in 1..=bytes.len() {
                let filter = OutputFilter { is_active, incomplete: Vec::new() };
                let mut output = AsyncOutput::new(Vec::new(), filter);
                for chunk in bytes.chunks(size) {
                    output.write_all(chunk).await.unwrap();
                }
                output.flush().await.unwrap();
                assert_eq!(output.writer, wanted, "chunks of {size} bytes");
            }
        }
    }
}
