//! The length-prefixed protobuf messages between the worker and its launchers.

use matrixai_proto::v1;
use prost::Message;
use std::io::{self, BufRead};

/// The hidden subcommand that makes a process a launcher, which starts array tasks for the worker.
pub(crate) const LAUNCHER_SUBCOMMAND: &str = "launch-programs";

/// The maximum message size, which must fit a task's inlined outputs, or a program's arguments and
/// an input line.
pub(crate) const BYTES_MAX: usize = 64 << 20;

/// The settings common to all tasks of an array job, which are sent with its first task.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct JobSetup {
    /// The program and its arguments, with `{index}` and `{line}` placeholders.
    #[prost(string, repeated, tag = "1")]
    pub(crate) argv: Vec<String>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) env: Vec<v1::Variable>,
    /// The job's ID in hex.
    #[prost(string, tag = "3")]
    pub(crate) job: String,
    /// A task's time limit in seconds, or 0 for no limit.
    #[prost(uint32, tag = "4")]
    pub(crate) time_limit_s: u32,
    /// The path of the directory in which the launcher is started.
    #[prost(string, tag = "5")]
    pub(crate) launcher_dir: String,
    /// The output patterns, with `{index}` and `{line}` placeholders.
    #[prost(string, repeated, tag = "6")]
    pub(crate) outputs: Vec<String>,
    /// The number of tasks in the array job.
    #[prost(uint64, tag = "7")]
    pub(crate) tasks: u64,
    /// The comma-separated host names or addresses of a gang's tasks, or empty for other jobs.
    #[prost(string, tag = "8")]
    pub(crate) hosts: String,
    /// The grace period in seconds after a task reaches its time limit.
    #[prost(uint32, tag = "9")]
    pub(crate) grace_s: u32,
    /// The checkpoint directory, relative to each task's directory, or empty if there is none.
    #[prost(string, tag = "15")]
    pub(crate) checkpoint: String,
    /// The image's environment variables. They have the lowest precedence, and placeholders in them
    /// are not substituted.
    #[prost(message, repeated, tag = "16")]
    pub(crate) base_env: Vec<v1::Variable>,
    /// The secret environment variables, whose values are masked in output.
    #[prost(message, optional, tag = "17")]
    pub(crate) secrets: Option<Secrets>,
    /// In a container, the directory with the tasks' files, and the directory in which tasks start.
    #[prost(string, tag = "18")]
    pub(crate) working_dir: String,
    #[prost(string, tag = "19")]
    pub(crate) start_dir: String,
    /// Whether everything that a task creates in a container's working directory is saved as
    /// output.
    #[prost(bool, tag = "20")]
    pub(crate) collects_all: bool,
    /// Whether the task's standard input is a pipe, for which the launcher requests chunks.
    #[prost(bool, tag = "30")]
    pub(crate) has_input: bool,
    /// The settings of a task that waits for its owner instead of running `argv`.
    #[prost(message, optional, tag = "31")]
    pub(crate) interaction: Option<v1::Interaction>,
    /// Whether the task has the machine to itself, so that its thread pools need no limit.
    #[prost(bool, tag = "32")]
    pub(crate) has_whole_machine: bool,
    /// Whether the job is a verified program, whose environment must equal that on older workers.
    #[prost(bool, tag = "33")]
    pub(crate) is_verified: bool,
}

/// A part of the standard input of the running task.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct InputChunk {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) data: Vec<u8>,
    /// Whether this is the last chunk of the task's standard input.
    #[prost(bool, tag = "2")]
    pub(crate) last: bool,
}

impl std::fmt::Debug for InputChunk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InputChunk")
            .field("bytes", &self.data.len())
            .field("last", &self.last)
            .finish()
    }
}

/// Secret environment variables, which `Debug` omits so that they are never logged.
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

/// A request to stop the running task and to start no further tasks.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct StopRequest {
    /// The task's grace period between SIGTERM and SIGKILL, in ms.
    #[prost(uint64, tag = "1")]
    pub(crate) grace_ms: u64,
    /// Whether the stopped task's result counts. Otherwise the task runs again.
    #[prost(bool, tag = "2")]
    pub(crate) keep: bool,
    /// Whether the task is set to the lowest CPU priority for its grace period.
    #[prost(bool, tag = "3")]
    pub(crate) lowest_priority: bool,
}

/// A request to start an SSH server beside the running task.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct SshRequest {
    /// The index of the task. The request is ignored if another task is running.
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    /// The name of the socket, in the launcher's directory, on which the worker waits.
    #[prost(string, tag = "2")]
    pub(crate) socket: String,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) host_key_seed: Vec<u8>,
}

impl std::fmt::Debug for SshRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SshRequest").field("index", &self.index).finish_non_exhaustive()
    }
}

/// Something that only the worker knows about the running task.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TaskNotice {
    /// A line to add to the task's standard error, or empty.
    #[prost(string, tag = "1")]
    pub(crate) line: String,
    /// Whether the task is using its GPUs, so that it is not idle.
    #[prost(bool, tag = "2")]
    pub(crate) is_busy: bool,
}

/// A message to a launcher: a task to run, a stop request, a chunk of input, a request for an SSH
/// server, or a notice.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LaunchRequest {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) attempt: u32,
    #[prost(string, optional, tag = "3")]
    pub(crate) line: Option<String>,
    /// The directory, within the launcher's, that holds the task's inputs. Tasks without inputs use
    /// a directory that the launcher creates.
    #[prost(string, optional, tag = "4")]
    pub(crate) input_dir: Option<String>,
    /// The task index that the program sees, if it differs from `index`.
    #[prost(uint64, optional, tag = "5")]
    pub(crate) stands_for: Option<u64>,
    /// The task's GPUs as a value for `CUDA_VISIBLE_DEVICES`, if the machine has any.
    #[prost(string, optional, tag = "6")]
    pub(crate) gpus: Option<String>,
    /// The job's settings, if this task is the launcher's first of another array job.
    #[prost(message, optional, boxed, tag = "7")]
    pub(crate) setup: Option<Box<JobSetup>>,
    /// The number of cores allocated to the task.
    #[prost(uint32, tag = "8")]
    pub(crate) cores: u32,
    /// The number of the lease under which the task runs.
    #[prost(uint32, tag = "9")]
    pub(crate) lease: u32,
    /// A request to stop the running task. No other field is set with it.
    #[prost(message, optional, tag = "10")]
    pub(crate) stop: Option<StopRequest>,
    /// Input for the running task. No other field is set with it.
    #[prost(message, optional, tag = "20")]
    pub(crate) input: Option<InputChunk>,
    /// The task starts with the files of a checkpoint.
    #[prost(bool, tag = "21")]
    pub(crate) resumes: bool,
    /// A request for an SSH server. No other field is set with it.
    #[prost(message, optional, boxed, tag = "22")]
    pub(crate) ssh: Option<Box<SshRequest>>,
    /// A notice about the running task. No other field is set with it.
    #[prost(message, optional, boxed, tag = "23")]
    pub(crate) notice: Option<Box<TaskNotice>>,
}

impl LaunchRequest {
    /// Returns the index that the task's program sees.
    pub(crate) fn visible_index(&self) -> u64 {
        self.stands_for.unwrap_or(self.index)
    }
}

/// Appends a message with its length prefix.
pub(crate) fn frame(message: &impl Message, to: &mut Vec<u8>) {
    let length = u32::try_from(message.encoded_len()).unwrap_or(u32::MAX);
    to.extend(length.to_le_bytes());
    message.encode(to).expect("encoding into a `Vec` cannot fail");
}

/// Removes and returns the first message in the buffer, if it has been received completely.
pub(crate) fn take<M: Message + Default>(received: &mut Vec<u8>) -> io::Result<Option<M>> {
    let Some((head, rest)) = received.split_first_chunk::<4>() else { return Ok(None) };
    let length = length(*head)?;
    let Some(bytes) = rest.get(..length) else { return Ok(None) };
    let message = M::decode(bytes).map_err(io::Error::other)?;
    received.drain(..size_of::<u32>() + length);
    Ok(Some(message))
}

/// Decodes and validates the four-byte length prefix of a message between the worker and a
/// launcher.
fn length(bytes: [u8; 4]) -> io::Result<usize> {
    let length = usize::try_from(u32::from_le_bytes(bytes)).unwrap_or(usize::MAX);
    if length <= BYTES_MAX {
        Ok(length)
    } else {
        Err(io::Error::other("a launcher message exceeds the size limit"))
    }
}

/// Reads a message, or returns `None` at the end of the stream.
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
        let requests = [1, 2].map(|index| LaunchRequest {
            index,
            line: Some("a b".to_owned()),
            ..LaunchRequest::default()
        });
        let mut bytes = Vec::new();
        requests.iter().for_each(|request| frame(request, &mut bytes));
        let mut from = bytes.as_slice();
        assert_eq!(
            requests.each_ref().map(|_| read::<LaunchRequest>(&mut from).unwrap().unwrap()),
            requests
        );
        assert!(read::<LaunchRequest>(&mut from).unwrap().is_none());
        assert!(read::<LaunchRequest>(&mut &bytes[..9]).is_err(), "half a message");
        let mut received = Vec::new();
        let taken = bytes.iter().filter_map(|byte| {
            received.push(*byte);
            take::<LaunchRequest>(&mut received).unwrap()
        });
        assert_eq!(taken.collect::<Vec<_>>(), requests);
        assert!(read::<LaunchRequest>(&mut &[0xff; 64][..]).is_err(), "longer than any");
    }
}
