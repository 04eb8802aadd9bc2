//! Reads the standard output and the standard error of finished and running tasks.

use super::records::task_index;
use crate::{Client, Error, Notice, Result};
use matrixai_encryption::DataRole;
use matrixai_proto::v1;
use matrixai_protocol::array::OUTPUT_BYTES_MAX;
use std::mem::take;

/// One of a task's two output streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskStream {
    /// The standard output.
    Stdout,
    /// The standard error.
    Stderr,
}

/// A part of a running task's output.
#[derive(Debug)]
pub struct OutputChunk {
    /// The task's record so far, which identifies its attempt.
    pub task: v1::TaskRecord,
    /// The requested bytes of the task's output.
    pub bytes: Vec<u8>,
    /// The offset of `bytes` in the task's output stream.
    pub from: u64,
    /// The total number of bytes that the task has written so far.
    pub total: u64,
}

impl OutputChunk {
    /// Returns the offset in `bytes` after the first newline, where the first complete line starts
    /// if the chunk starts in mid-line. It is 0 if there is no newline.
    pub fn line_start(&self) -> usize {
        self.bytes.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1)
    }
}

impl Client {
    /// Returns the complete output of a finished task. If its machine saved only the beginning,
    /// that is returned, and the observer gets [`Notice::OutputTruncated`].
    ///
    /// # Errors
    /// Fails if the output is private or unavailable.
    pub async fn task_output(&self, task: &v1::TaskRecord, stream: TaskStream) -> Result<Vec<u8>> {
        let (beginning, written, all) = match stream {
            TaskStream::Stdout => (&task.stdout, task.stdout_bytes, &task.all_stdout),
            TaskStream::Stderr => (&task.stderr, task.stderr_bytes, &task.all_stderr),
        };
        match all {
            // Only an encrypted output has parts, and its record names its job.
            Some(all) if all.problem.is_empty() && !all.parts.is_empty() => {
                let (cipher, mut bytes) = (self.job_cipher(&task.job).await?, Vec::new());
                for part in &all.parts {
                    bytes.extend(self.download_decrypted(&cipher, DataRole::Output, part).await?);
                    if bytes.len() as u64 > OUTPUT_BYTES_MAX {
                        return Err(Error::refused("a task's output exceeds the maximum size"));
                    }
                }
                return Ok(bytes);
            }
            Some(all) if all.problem.is_empty() => return self.download_part(&all.sha256).await,
            Some(all) => self.observer().notice(Notice::OutputTruncated {
                task: task_index(task),
                saved: beginning.len() as u64,
                written,
                reason: all.problem.clone(),
            }),
            None => {}
        }
        Ok(beginning.clone())
    }

    /// Fetches a part of the output of the running task at this position. Returns `None` if the
    /// task is not running or has written nothing.
    ///
    /// # Errors
    /// Fails if the output is private.
    pub async fn running_output(
        &self,
        job: &[u8],
        position: u64,
        part: v1::OutputPart,
    ) -> Result<Option<OutputChunk>> {
        let claim = self.read_claim(job).await?;
        let request =
            v1::LookAtTaskRequest { job: job.to_vec(), task: position, part: Some(part), claim };
        // Only the coordinator that the machine is connected to can answer, and none can while the
        // machine is offline, so each is tried only once.
        let request_output = |channel| {
            let request = self.read_request(request.clone());
            async move { v1::jobs_client::JobsClient::new(channel).look_at_task(request).await }
        };
        let Some(task) = self.read_once(request_output).await? else { return Ok(None) };
        let mut task = self.job_cipher(job).await?.decrypt_live_record(job, position, task)?;
        let (bytes, from, total) = match part.stderr {
            true => (take(&mut task.stderr), task.stderr_from, task.stderr_bytes),
            false => (take(&mut task.stdout), task.stdout_from, task.stdout_bytes),
        };
        Ok(Some(OutputChunk { task, bytes, from, total }))
    }

    async fn download_indices(&self, array: &v1::Array, hash: &[u8]) -> Result<Vec<u8>> {
        self.download_decrypted(&self.array_key(array).await?.0.0, DataRole::Indices, hash).await
    }

    /// Returns the position among an array job's tasks of the task whose program gets this index.
    /// The two differ if the job has explicit indices.
    ///
    /// # Errors
    /// Fails if the job has no such task.
    pub async fn task_position(&self, array: &v1::Array, index: u64) -> Result<u64> {
        must_exist(self, array, index).await?;
        let indices =
            array.program.as_ref().map(|program| program.indices.as_slice()).unwrap_or_default();
        if indices.is_empty() {
            return Ok(index);
        }
        let text = self.download_indices(array, indices).await?;
        let position = String::from_utf8_lossy(&text)
            .lines()
            .position(|line| line.trim().parse() == Ok(index));
        Ok(position.and_then(|position| u64::try_from(position).ok()).unwrap_or(u64::MAX))
    }
}

/// Refuses a task index that does not exist in the array job.
pub(super) async fn must_exist(client: &Client, array: &v1::Array, task: u64) -> Result<()> {
    let indices = array
        .program
        .as_ref()
        .map(|program| program.indices.as_slice())
        .filter(|hash| !hash.is_empty());
    let (exists, which) = match indices {
        None => (task < array.tasks, "numbered from 0"),
        Some(hash) => (
            contains_index(&client.download_indices(array, hash).await?, task),
            "with explicitly listed indices",
        ),
    };
    if exists {
        return Ok(());
    }
    let (tasks, yet) = (array.tasks, if array.open { " yet" } else { "" });
    Err(Error::usage(format!("there is no task {task}{yet}: the job has {tasks}, {which}")))
}

fn contains_index(indices: &[u8], task: u64) -> bool {
    let task = task.to_string();
    indices.split(|byte| *byte == b'\n').any(|index| index == task.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_must_match_a_whole_line() {
        assert_eq!(
            [1, 10, 0, 7].map(|task| contains_index(b"10\n7\n", task)),
            [false, true, false, true]
        );
    }
}
