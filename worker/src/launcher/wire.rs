//! What the worker and its launchers say to each other: messages behind their lengths.

use matrixai_proto::v1;
use prost::Message;
use std::io::{self, BufRead};

/// Longest message: what is kept of a task's outputs, or the arguments of a program and a line.
pub(crate) const BYTES_MAX: usize = 64 << 20;

/// What is the same for all tasks of an array: told with its first one.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Setup {
    /// The program and its arguments, with places for index and line.
    #[prost(string, repeated, tag = "1")]
    pub(crate) argv: Vec<String>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) env: Vec<v1::Variable>,
    /// The job's id, in hex.
    #[prost(string, tag = "3")]
    pub(crate) job: String,
    /// Longest time that a task may run, seconds; 0: no limit.
    #[prost(uint32, tag = "4")]
    pub(crate) time_limit_s: u32,
    /// Path of the folder that the launcher is started in.
    #[prost(string, tag = "5")]
    pub(crate) folder: String,
    /// Files that are kept, with places for index and line.
    #[prost(string, repeated, tag = "6")]
    pub(crate) outputs: Vec<String>,
    /// How many tasks the array has.
    #[prost(uint64, tag = "7")]
    pub(crate) tasks: u64,
    /// Under which name or address each task of a gang is reached, with commas; empty for others.
    #[prost(string, tag = "8")]
    pub(crate) hosts: String,
    /// How long a task may still take that has run for as long as it may, seconds.
    #[prost(uint32, tag = "9")]
    pub(crate) grace_s: u32,
    /// The folder whose files outlive the machine, in each task's; empty for none.
    #[prost(string, tag = "15")]
    pub(crate) checkpoint: String,
    /// Variables that stand as they are, below all others: those of an image.
    #[prost(message, repeated, tag = "16")]
    pub(crate) base_env: Vec<v1::Variable>,
    /// Variables whose values no output shows.
    #[prost(message, optional, tag = "17")]
    pub(crate) secrets: Option<Secrets>,
    /// In a container: the folder with tasks' files, and the one in which they begin.
    #[prost(string, tag = "18")]
    pub(crate) working_dir: String,
    #[prost(string, tag = "19")]
    pub(crate) start_dir: String,
    /// In a container: whatever a task makes in its working folder is kept.
    #[prost(bool, tag = "20")]
    pub(crate) keeps_all: bool,
    /// The task's standard input is a pipe, for which the launcher requests chunks.
    #[prost(bool, tag = "30")]
    pub(crate) has_input: bool,
}

/// A part of the standard input of the running task.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct InputChunk {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) data: Vec<u8>,
    /// The input ends after it.
    #[prost(bool, tag = "2")]
    pub(crate) last: bool,
}

impl std::fmt::Debug for InputChunk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InputChunk").field("bytes", &self.data.len()).field("last", &self.last).finish()
    }
}

/// Variables that no log shows.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct Secrets {
    #[prost(message, repeated, tag = "1")]
    pub(crate) env: Vec<v1::Variable>,
}

impl std::fmt::Debug for Secrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}

/// What runs is to end, and nothing more begins.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Stop {
    /// How long it may still take, ms.
    #[prost(uint64, tag = "1")]
    pub(crate) grace_ms: u64,
    /// What came of it counts; otherwise it runs again.
    #[prost(bool, tag = "2")]
    pub(crate) keep: bool,
    /// It computes only where nobody else wants to from now on.
    #[prost(bool, tag = "3")]
    pub(crate) nicest: bool,
}

/// One task, or none but the end of what runs.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Order {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) attempt: u32,
    #[prost(string, optional, tag = "3")]
    pub(crate) line: Option<String>,
    /// A folder with its inputs, in the launcher's; the launcher has one of its own for tasks without.
    #[prost(string, optional, tag = "4")]
    pub(crate) folder: Option<String>,
    /// The index that it is told, if that is another.
    #[prost(uint64, optional, tag = "5")]
    pub(crate) stands_for: Option<u64>,
    /// The GPUs that it may use, as `CUDA_VISIBLE_DEVICES` has them, where there are any.
    #[prost(string, optional, tag = "6")]
    pub(crate) gpus: Option<String>,
    /// Another array begins with it.
    #[prost(message, optional, boxed, tag = "7")]
    pub(crate) setup: Option<Box<Setup>>,
    /// The cores that it was to have.
    #[prost(uint32, tag = "8")]
    pub(crate) cores: u32,
    /// Number of the lease under which it runs.
    #[prost(uint32, tag = "9")]
    pub(crate) lease: u32,
    /// Nothing of the others is there with it.
    #[prost(message, optional, tag = "10")]
    pub(crate) stop: Option<Stop>,
    /// Input for the running task. No other field is set with it.
    #[prost(message, optional, tag = "20")]
    pub(crate) input: Option<InputChunk>,
    /// The task starts with the files of a checkpoint.
    #[prost(bool, tag = "21")]
    pub(crate) resumes: bool,
}

impl Order {
    /// The index that its program is told.
    pub(crate) fn told(&self) -> u64 {
        self.stands_for.unwrap_or(self.index)
    }
}

/// Adds a message behind its length.
pub(crate) fn frame(message: &impl Message, to: &mut Vec<u8>) {
    let length = u32::try_from(message.encoded_len()).unwrap_or(u32::MAX);
    to.extend(length.to_le_bytes());
    message.encode(to).expect("a vector takes whatever there is");
}

/// Takes the first message off what was received, if all of it is there.
pub(crate) fn take<M: Message + Default>(received: &mut Vec<u8>) -> io::Result<Option<M>> {
    let Some((head, rest)) = received.split_first_chunk::<4>() else { return Ok(None) };
    let length = length(*head)?;
    let Some(bytes) = rest.get(..length) else { return Ok(None) };
    let message = M::decode(bytes).map_err(io::Error::other)?;
    received.drain(..size_of::<u32>() + length);
    Ok(Some(message))
}

/// The length of the next message, which its first four bytes say.
fn length(bytes: [u8; 4]) -> io::Result<usize> {
    let length = usize::try_from(u32::from_le_bytes(bytes)).unwrap_or(usize::MAX);
    if length <= BYTES_MAX { Ok(length) } else { Err(io::Error::other("a message is too long")) }
}

/// Reads a message; none when there will be no more.
pub(crate) fn read<M: Message + Default>(from: &mut impl BufRead) -> io::Result<Option<M>> {
    if from.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut head = [0; 4];
    from.read_exact(&mut head)?;
    let mut bytes = vec![0; length(head)?];
    from.read_exact(&mut bytes)?;
    M::decode(bytes.as_slice()).map(Some).map_err(io::Error::other)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_read_as_they_were_written() {
        let orders = [1, 2].map(|index| Order { index, line: Some("a b".to_owned()), ..Order::default() });
        let mut bytes = Vec::new();
        orders.iter().for_each(|order| frame(order, &mut bytes));
        let mut from = bytes.as_slice();
        assert_eq!(orders.each_ref().map(|_| read::<Order>(&mut from).unwrap().unwrap()), orders);
        assert!(read::<Order>(&mut from).unwrap().is_none());
        assert!(read::<Order>(&mut &bytes[..9]).is_err(), "half a message");
        let mut received = Vec::new();
        let taken = bytes.iter().filter_map(|byte| {
            received.push(*byte);
            take::<Order>(&mut received).unwrap()
        });
        assert_eq!(taken.collect::<Vec<_>>(), orders);
        assert!(read::<Order>(&mut &[0xff; 64][..]).is_err(), "longer than any");
    }
}
