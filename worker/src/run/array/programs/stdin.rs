//! The sources of a task's standard input: its bundle, or the client that submitted the job
//! (`docs/decisions/0041-standard-input.md`).

use super::outcome;
use crate::{
    coordinators::{Backoff, Coordinators},
    launcher::{EXITED, INCOMPLETE, wire::InputChunk},
    sealer::Sealer,
};
use matrixai_encryption::Cipher;
use matrixai_proto::v1::{
    self, ReadStdinReply, ReadStdinRequest, TaskRecord, stdin_client::StdinClient,
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tonic::Code;

/// The size in bytes of the chunks in which a bundle's input is sent to the launcher.
const CHUNK_BYTES: usize = 512 << 10;
/// The timeout of one call, which long-polls the client for several seconds and may then transfer a
/// chunk over a slow link.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The input is cut off when the client has been absent for this long. A task that waits for it
/// occupies a machine, which may be paid for.
const CLIENT_ABSENT_MAX: Duration = Duration::from_secs(300);

/// The standard input of a job's task.
#[derive(Clone)]
pub(super) enum StdinSource {
    Bundled(Arc<[u8]>),
    Streamed(Stream),
}

#[derive(Clone)]
pub(super) struct Stream {
    job: [u8; 20],
    cipher: Cipher,
    coordinators: Arc<Coordinators>,
    sealer: Arc<Sealer>,
}

impl std::fmt::Debug for StdinSource {
    /// Formats the source without the standard input's contents, which are private.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StdinSource").finish_non_exhaustive()
    }
}

/// A message from the async task that fetches a program's standard input.
#[derive(Debug)]
enum Fetched {
    Chunk(InputChunk),
    CutOff(CutOff),
}

/// The reason why the rest of a task's standard input will never arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CutOff {
    /// The submitting client exited, and this run of the task has not received all of its standard
    /// input.
    Abandoned,
    /// The client cannot be reached. It may never have had any input, as with a silent pipe that it
    /// inherited.
    Unreachable,
    /// A coordinator has changed the encrypted input, or has claimed that it ends early.
    Tampered,
}

/// The input stream of one run of a task, from the beginning. One chunk is prefetched until this is
/// dropped.
#[derive(Debug)]
pub(super) struct StdinFeed {
    fetched: mpsc::Receiver<Fetched>,
    bytes: u64,
    cut_off: Option<CutOff>,
}

impl StdinSource {
    pub(super) fn new(
        (job, cipher): ([u8; 20], &Cipher),
        input: v1::StandardInput,
        coordinators: &Arc<Coordinators>,
        sealer: &Arc<Sealer>,
    ) -> Self {
        if !input.streamed {
            return Self::Bundled(input.data.into());
        }
        Self::Streamed(Stream {
            job,
            cipher: cipher.clone(),
            coordinators: Arc::clone(coordinators),
            sealer: Arc::clone(sealer),
        })
    }

    /// Starts fetching the standard input for a run of the task.
    pub(super) fn feed(&self) -> StdinFeed {
        let (source, (sender, fetched)) = (self.clone(), mpsc::channel(1));
        tokio::spawn(async move {
            tokio::select! {
                () = source.fetch(&sender) => {}
                () = sender.closed() => {}
            }
        });
        StdinFeed { fetched, bytes: 0, cut_off: None }
    }

    async fn fetch(&self, sender: &mpsc::Sender<Fetched>) {
        let (mut offset, mut coordinator) = (0, 0);
        while let Ok(slot) = sender.reserve().await {
            let chunk = match self {
                Self::Bundled(all) => {
                    let end = all.len().min(offset + CHUNK_BYTES);
                    Ok(InputChunk { data: all[offset..end].to_vec(), last: end == all.len() })
                }
                Self::Streamed(stream) => {
                    stream.chunk(offset as u64, &mut coordinator).await.map_err(|reason| {
                        // Only the client can prove that an encrypted input was empty.
                        if stream.cipher.has_key() && reason == CutOff::Unreachable {
                            CutOff::Abandoned
                        } else {
                            reason
                        }
                    })
                }
            };
            let chunk = match chunk {
                Ok(chunk) => chunk,
                Err(reason) => return slot.send(Fetched::CutOff(reason)),
            };
            let last = chunk.last;
            offset += chunk.data.len();
            slot.send(Fetched::Chunk(chunk));
            if last {
                return;
            }
        }
    }
}

impl Stream {
    /// Waits for the input at an offset. `failed_calls` counts failed calls, and selects the
    /// coordinator.
    async fn chunk(&self, offset: u64, failed_calls: &mut usize) -> Result<InputChunk, CutOff> {
        let (mut backoff, mut absent, mut too_old) =
            (Backoff::new(BACKOFF_MIN, BACKOFF_MAX), Duration::ZERO, 0);
        loop {
            let coordinators = self.coordinators.preferred_first();
            let coordinator =
                coordinators.iter().cycle().nth(*failed_calls % coordinators.len().max(1));
            let mut client =
                StdinClient::new(coordinator.ok_or(CutOff::Unreachable)?.channel.clone());
            let claim = self.sealer.read(&self.job, self.job).ok();
            let (request, called) =
                (ReadStdinRequest { job: self.job.to_vec(), claim, offset }, Instant::now());
            match timeout(CALL_TIMEOUT, client.read_stdin(request)).await {
                Ok(Ok(reply)) => {
                    let reply = self.cipher.decrypt_stdin(&self.job, offset, reply.into_inner());
                    let ReadStdinReply { data, ended, abandoned, client_absent, .. } =
                        reply.map_err(|_| CutOff::Tampered)?;
                    if ended || !data.is_empty() {
                        return Ok(InputChunk { data, last: ended });
                    }
                    // Only answered calls count: an outage of this machine says nothing about the
                    // client.
                    absent = if client_absent { absent + called.elapsed() } else { Duration::ZERO };
                    if abandoned {
                        return Err(CutOff::Abandoned);
                    }
                    if absent >= CLIENT_ABSENT_MAX {
                        return Err(CutOff::Unreachable);
                    }
                    too_old = 0;
                    backoff.reset();
                    continue;
                }
                Ok(Err(status)) if status.code() == Code::Unimplemented => too_old += 1,
                Ok(Err(status)) => {
                    tracing::debug!(%status, "the standard input of a task is not available yet")
                }
                Err(_) => {}
            }
            if too_old >= coordinators.len() {
                return Err(CutOff::Unreachable);
            }
            *failed_calls += 1;
            sleep(backoff.next()).await;
        }
    }
}

impl StdinFeed {
    /// Returns the next chunk of the task's standard input. This method is cancellation-safe.
    pub(super) async fn next(&mut self) -> InputChunk {
        match self.fetched.recv().await {
            Some(Fetched::Chunk(chunk)) => {
                self.bytes += chunk.data.len() as u64;
                chunk
            }
            end => {
                if let Some(Fetched::CutOff(reason)) = end {
                    self.cut_off = Some(reason);
                }
                InputChunk { data: Vec::new(), last: true }
            }
        }
    }

    /// Records how much input the task received, and marks it as incomplete if it ran on truncated
    /// input.
    pub(super) fn conclude(self, record: &mut TaskRecord) {
        record.stdin_bytes = self.bytes;
        let Some(reason) = self.cut_off else { return };
        let cause = if reason == CutOff::Tampered {
            "it was changed on the way to the machine"
        } else {
            "`run` no longer forwards it"
        };
        let remark = format!(
            "matrixai: the standard input was cut off after {} bytes, because {cause}",
            self.bytes
        );
        outcome::append_stderr(record, &remark);
        if (self.bytes > 0 || reason != CutOff::Unreachable) && record.end == EXITED {
            INCOMPLETE.clone_into(&mut record.end);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_run_gets_the_input_from_its_beginning() {
        let input: Vec<u8> = (0..=CHUNK_BYTES).map(|at| (at % 251) as u8).collect();
        let source = StdinSource::Bundled(input.clone().into());
        for _ in 0..2 {
            let mut feed = source.feed();
            let [first, second] = [feed.next().await, feed.next().await];
            assert_eq!((first.last, second.last), (false, true));
            assert!([first.data, second.data].concat() == input);
        }
    }

    #[tokio::test]
    async fn a_task_does_not_succeed_on_a_part_of_its_input() {
        for (received, reason, end) in [
            ("half", CutOff::Unreachable, INCOMPLETE),
            ("", CutOff::Abandoned, INCOMPLETE),
            ("", CutOff::Unreachable, EXITED),
        ] {
            let (sender, fetched) = mpsc::channel(2);
            sender
                .try_send(Fetched::Chunk(InputChunk { data: received.into(), last: false }))
                .unwrap();
            sender.try_send(Fetched::CutOff(reason)).unwrap();
            let mut feed = StdinFeed { fetched, bytes: 0, cut_off: None };
            assert_eq!((feed.next().await.last, feed.next().await.last), (false, true));
            let mut record = TaskRecord { end: EXITED.to_owned(), ..TaskRecord::default() };
            feed.conclude(&mut record);
            assert_eq!((record.end.as_str(), record.stdin_bytes), (end, received.len() as u64));
            assert!(
                String::from_utf8_lossy(&record.stderr).contains("the standard input was cut off")
            );
        }
    }
}
