//! What a launcher is told: tasks, one after the other, and that they are to end, which it also hears while one runs.

use super::wire::{self, InputChunk, Order, Stop};
use std::{
    collections::VecDeque,
    io::{self, Read as _},
    os::unix::net::UnixStream,
};

/// Bytes that are read at once.
const READ_BYTES: usize = 64 << 10;

/// The worker's orders that are not carried out yet; it sends only some ahead.
#[derive(Debug)]
pub(super) struct Orders<'a> {
    pub(super) channel: &'a UnixStream,
    chunk: Vec<u8>,
    received: Vec<u8>,
    waiting: VecDeque<Order>,
    /// Once it is there nothing more begins.
    stop: Option<Stop>,
    /// The chunk that the running task has requested, once it has arrived.
    input: Option<InputChunk>,
}

impl<'a> Orders<'a> {
    pub(super) fn new(channel: &'a UnixStream) -> Self {
        let (chunk, received, waiting) = (vec![0; READ_BYTES], Vec::new(), VecDeque::new());
        Self { channel, chunk, received, waiting, stop: None, input: None }
    }

    /// Takes the chunk of standard input that has arrived.
    pub(super) const fn take_input(&mut self) -> Option<InputChunk> {
        self.input.take()
    }

    /// The next task; none when there will be no more. `before_reading` is called before every read, which may block.
    pub(super) fn next(&mut self, mut before_reading: impl FnMut() -> io::Result<()>) -> io::Result<Option<Order>> {
        while self.waiting.is_empty() {
            before_reading()?;
            if !self.hear()? {
                return Ok(None);
            }
        }
        // A chunk that arrived too late for the previous task precedes this order, and must not reach the next one.
        self.input = None;
        Ok(self.waiting.pop_front())
    }

    /// Leaves what waits to other launchers; not from an order on that tells of another array, which those behind it need.
    pub(super) fn hand_back(&mut self) -> VecDeque<Order> {
        let stays = self.waiting.iter().rposition(|order| order.setup.is_some()).map_or(0, |at| at + 1);
        self.waiting.split_off(stays)
    }

    /// Reads what has come, or waits for something; false when the worker has closed its end.
    pub(super) fn hear(&mut self) -> io::Result<bool> {
        let mut channel = self.channel;
        let count = channel.read(&mut self.chunk)?;
        self.received.extend_from_slice(&self.chunk[..count]);
        while let Some(order) = wire::take::<Order>(&mut self.received)? {
            match order.stop {
                Some(stop) => self.stop = Some(stop),
                None if order.input.is_some() => self.input = order.input,
                None => self.waiting.push_back(order),
            }
        }
        Ok(count > 0)
    }

    /// How what runs is to end, if it is.
    pub(super) const fn stop(&self) -> Option<Stop> {
        self.stop
    }
}
