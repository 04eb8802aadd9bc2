//! Pairs a client that has standard input with the workers that wait for it
//! (`proto/matrixai/v1/stdin.proto`).
//!
//! This is soft state of the leader. It holds no input: a chunk passes to a waiting worker or is
//! dropped, and the client sends it again on demand. A new leader therefore starts empty and loses
//! nothing.

use matrixai_proto::v1::{ReadStdinReply, WriteStdinRequest};
use matrixai_state::ids::JobId;
use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};
use tonic::Status;

/// The maximum size of one chunk of a job's standard input, in bytes.
const CHUNK_BYTES_MAX: usize = 512 << 10;
/// The maximum size of an authentication tag, in bytes.
const TAG_BYTES_MAX: usize = 32;
/// The limits on jobs that stream concurrently, and on calls waiting for one job's input.
const STREAMS_MAX: usize = 65_536;
const READERS_MAX: usize = 16;
/// The long-poll timeout, for which a call waits for the other side.
pub(crate) const POLL_WAIT: Duration = Duration::from_secs(3);
/// The silence after which a client counts as absent. A client calls at least once per
/// [`POLL_WAIT`], unless a chunk is on a slow link.
const CLIENT_ABSENT_AFTER: Duration = Duration::from_secs(15);
/// The idle time after which a stream is forgotten. Until then, a task that starts late learns
/// immediately that its client has left.
const FORGET_AFTER: Duration = Duration::from_secs(600);
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// All streams of standard input that pass through this coordinator.
#[derive(Debug, Default)]
pub(crate) struct StdinRelay {
    streams: Mutex<Streams>,
}

#[derive(Debug, Default)]
struct Streams {
    by_job: BTreeMap<JobId, Stream>,
    swept: Option<Instant>,
}

#[derive(Debug)]
struct Stream {
    used: Instant,
    written: Option<Instant>,
    /// The size of the whole input, once the client has read its end.
    size: Option<u64>,
    /// The authentication tag of that size, if the job is encrypted.
    end_tag: Vec<u8>,
    abandoned: bool,
    /// The workers that are waiting for standard input, with the offsets that they want to read,
    /// oldest first.
    readers: Vec<(u64, oneshot::Sender<ReadStdinReply>)>,
    reader_arrived: Arc<Notify>,
}

impl Stream {
    /// Returns the reply for a worker if no data will ever arrive at this offset.
    fn final_reply(&self, offset: u64) -> Option<ReadStdinReply> {
        let ended = self.size.is_some_and(|size| offset >= size);
        (ended || self.abandoned).then(|| ReadStdinReply {
            ended,
            abandoned: !ended,
            end_tag: self.end_tag.clone(),
            ..ReadStdinReply::default()
        })
    }

    fn deliver(&mut self, request: &WriteStdinRequest) {
        self.written = Some(Instant::now());
        self.size = self.size.or(request.ended.then_some(request.available));
        self.abandoned |= request.abandoned;
        if self.end_tag.is_empty() {
            self.end_tag.clone_from(&request.end_tag);
        }
        for (offset, reader) in std::mem::take(&mut self.readers) {
            let reply = if offset == request.offset && !request.data.is_empty() {
                let ended = self.size == offset.checked_add(request.data.len() as u64);
                Some(ReadStdinReply {
                    data: request.data.clone(),
                    ended,
                    tag: request.tag.clone(),
                    end_tag: self.end_tag.clone(),
                    ..ReadStdinReply::default()
                })
            } else {
                self.final_reply(offset)
            };
            match reply {
                // If the worker's call has timed out, the reply is dropped, and the worker will ask
                // for the input again.
                Some(reply) => drop(reader.send(reply)),
                None => self.readers.push((offset, reader)),
            }
        }
    }
}

impl StdinRelay {
    /// Handles a call of the job's client, and returns the offset of available input that a worker
    /// waits for.
    ///
    /// # Errors
    /// INVALID_ARGUMENT for a chunk that is too large, and RESOURCE_EXHAUSTED when too many jobs
    /// stream.
    pub(crate) async fn write(
        &self,
        job: JobId,
        request: WriteStdinRequest,
    ) -> Result<Option<u64>, Status> {
        if request.data.len() > CHUNK_BYTES_MAX
            || request.tag.len().max(request.end_tag.len()) > TAG_BYTES_MAX
        {
            return Err(Status::invalid_argument(format!(
                "a chunk may be at most {CHUNK_BYTES_MAX} bytes, and a tag {TAG_BYTES_MAX}"
            )));
        }
        let reader_arrived = self.with(job, |stream| {
            stream.deliver(&request);
            Arc::clone(&stream.reader_arrived)
        })?;
        let (available, wait) = (request.available, request.wait);
        drop(request);
        let wanted = async {
            loop {
                let mut arrival = pin!(reader_arrived.notified());
                arrival.as_mut().enable();
                let first = |stream: &mut Stream| {
                    stream.readers.iter().map(|(at, _)| *at).find(|at| *at < available)
                };
                match self.with(job, first)? {
                    None if wait => arrival.await,
                    wanted => return Ok(wanted),
                }
            }
        };
        timeout(POLL_WAIT, wanted).await.unwrap_or(Ok(None))
    }

    /// Handles a call of a worker: waits for the input at an offset.
    ///
    /// # Errors
    /// RESOURCE_EXHAUSTED when too many jobs stream, or too many calls wait for this one.
    pub(crate) async fn read(&self, job: JobId, offset: u64) -> Result<ReadStdinReply, Status> {
        let (sender, reply) = oneshot::channel();
        self.with(job, |stream| {
            match stream.final_reply(offset) {
                Some(reply) => drop(sender.send(reply)),
                None if stream.readers.len() >= READERS_MAX => {
                    return Err(Status::resource_exhausted(
                        "too many calls are waiting for this job's input",
                    ));
                }
                None => {
                    stream.readers.push((offset, sender));
                    stream.reader_arrived.notify_waiters();
                }
            }
            Ok(())
        })??;
        if let Ok(Ok(reply)) = timeout(POLL_WAIT, reply).await {
            return Ok(reply);
        }
        let written = self.with(job, |stream| stream.written)?;
        let client_absent = written.is_none_or(|written| written.elapsed() >= CLIENT_ABSENT_AFTER);
        Ok(ReadStdinReply { client_absent, ..ReadStdinReply::default() })
    }

    fn with<T>(&self, job: JobId, action: impl FnOnce(&mut Stream) -> T) -> Result<T, Status> {
        let (mut streams, now) =
            (self.streams.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        if streams.swept.is_none_or(|swept| now - swept >= SWEEP_INTERVAL) {
            streams.by_job.retain(|_, stream| now - stream.used < FORGET_AFTER);
            streams.swept = Some(now);
        }
        if streams.by_job.len() >= STREAMS_MAX && !streams.by_job.contains_key(&job) {
            return Err(Status::resource_exhausted(
                "too many jobs are streaming their standard input",
            ));
        }
        let stream = streams.by_job.entry(job).or_insert_with(|| Stream {
            used: now,
            written: None,
            size: None,
            end_tag: Vec::new(),
            abandoned: false,
            readers: Vec::new(),
            reader_arrived: Arc::default(),
        });
        stream.used = now;
        stream.readers.retain(|(_, reader)| !reader.is_closed());
        Ok(action(stream))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const JOB: JobId = JobId([1; 20]);

    /// Serves one request of a worker from this input, as a client does. Returns what the worker
    /// gets.
    async fn exchange(
        relay: &StdinRelay,
        input: &[u8],
        ended: bool,
        offset: u64,
    ) -> ReadStdinReply {
        let status = WriteStdinRequest {
            available: input.len() as u64,
            ended,
            ..WriteStdinRequest::default()
        };
        let client = async {
            let offset = relay
                .write(JOB, WriteStdinRequest { wait: true, ..status.clone() })
                .await
                .unwrap()
                .unwrap();
            let data = input[offset as usize..].to_vec();
            assert_eq!(
                relay
                    .write(JOB, WriteStdinRequest { offset, data, ..status.clone() })
                    .await
                    .unwrap(),
                None
            );
        };
        tokio::join!(client, relay.read(JOB, offset)).1.unwrap()
    }

    #[tokio::test]
    async fn workers_pull_the_input_and_a_rerun_starts_over() {
        let relay = StdinRelay::default();
        let first = exchange(&relay, b"ab", false, 0).await;
        assert_eq!((first.data.as_slice(), first.ended), (&b"ab"[..], false));
        let rest = exchange(&relay, b"abcd", true, 2).await;
        assert_eq!((rest.data.as_slice(), rest.ended), (&b"cd"[..], true));
        assert_eq!(exchange(&relay, b"abcd", true, 0).await.data, b"abcd");
        assert!(relay.read(JOB, 4).await.unwrap().ended);
    }

    #[tokio::test]
    async fn a_client_that_leaves_is_not_mistaken_for_the_end_of_the_input() {
        let relay = StdinRelay::default();
        let leaves = WriteStdinRequest {
            available: 4,
            ended: true,
            abandoned: true,
            ..WriteStdinRequest::default()
        };
        let (waiting, _) = tokio::join!(biased; relay.read(JOB, 2), relay.write(JOB, leaves));
        for reply in [waiting.unwrap(), relay.read(JOB, 0).await.unwrap()] {
            assert!(reply.abandoned && !reply.ended, "{reply:?}");
        }
        assert!(relay.read(JOB, 4).await.unwrap().ended, "this worker has received everything");
    }

    #[tokio::test]
    async fn a_chunk_has_a_limit() {
        let request = WriteStdinRequest {
            data: vec![0; CHUNK_BYTES_MAX + 1],
            ..WriteStdinRequest::default()
        };
        let refused = StdinRelay::default().write(JOB, request).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
    }
}
