//! Opens a stream to a running task, and resumes it whenever its link fails
//! (`docs/decisions/0046-streams.md`).

use crate::output;
use matrixai_client::rpc;
use matrixai_client::{Client, Error, ErrorKind, Result, Signer, ask, format::short_id};
use matrixai_proto::{
    envelope::{self, STREAM_OPEN},
    v1::{self, StreamRefusal},
};
use matrixai_ssh::HostKey;
use matrixai_streams::{Carrier, Endpoint, EndpointKey, Link, ResumableStream, resumable};
use matrixai_transport::Dialer;
use prost::Message as _;
use std::{io, time::Duration};
use tokio::{
    io::AsyncWriteExt as _,
    task::JoinHandle,
    time::{sleep, timeout},
};

/// The time for which a stream tries to resume, which equals the time for which a worker waits.
const RESUME_TIMEOUT: Duration = Duration::from_secs(300);
/// The pause between two attempts to open a link.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The number of attempts after which the user is told that the task has not started.
const QUIET_ATTEMPTS: u32 = 10;
/// The time for which the end of a stream may take to reach the worker.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A task, and the means to connect to it.
#[derive(Debug)]
pub(crate) struct RemoteTask {
    pub(crate) client: Client,
    pub(crate) signer: Signer,
    pub(crate) dialer: Dialer,
    pub(crate) job: Vec<u8>,
    pub(crate) task: u64,
}

/// The background task that carries a stream.
#[derive(Debug)]
pub(crate) struct StreamDriver(JoinHandle<Result<()>>);

impl StreamDriver {
    /// Waits until the stream has ended. This method must not be called again once it has returned.
    ///
    /// # Errors
    /// Fails if the stream lost its link and could not resume.
    pub(crate) async fn ended(&mut self) -> Result<()> {
        (&mut self.0).await.map_err(|error| Error::local("carry the stream", error))?
    }

    /// Gives a stream that has been dropped a moment to end in an orderly way.
    ///
    /// # Errors
    /// Fails like [`Self::ended`].
    pub(crate) async fn close(mut self) -> Result<()> {
        timeout(CLOSE_TIMEOUT, self.ended()).await.unwrap_or(Ok(()))
    }
}

impl RemoteTask {
    /// Returns the host key of the job's SSH servers. The owner derives it, so it is known before
    /// the job starts and stays the same when a task moves to another machine.
    pub(crate) fn host_key(&self) -> HostKey {
        HostKey::from_seed(&self.host_key_seed())
    }

    fn host_key_seed(&self) -> [u8; 32] {
        matrixai_protocol::sha256(&[b"MatrixAI/ssh-host-key/v1", self.signer.seed(), &self.job])
    }

    /// Opens a stream to an SSH server. With `waits`, a task that has not started is waited for.
    ///
    /// # Errors
    /// Fails if the signer does not own the job, if the task is not running, or if its machine
    /// cannot be reached.
    pub(crate) async fn open(self, waits: bool) -> Result<(ResumableStream, StreamDriver)> {
        let (job, seed) = (short_id(&self.job), self.host_key_seed());
        let on_wait = || {
            output::note(&format!(
                "Waiting for the task to start; `matrixai show {job}` says what it waits for."
            ));
        };
        let (mut stream, driver) = self.open_plain(waits, on_wait).await?;
        let sent = stream.write_all(&seed).await;
        sent.map(|()| (stream, driver)).map_err(|error| Error::local("write to the stream", error))
    }

    /// Opens a stream to a task that takes its streams itself. `on_wait` is called once if the task
    /// is slow to start.
    ///
    /// # Errors
    /// Fails like [`Self::open`].
    pub(crate) async fn open_plain(
        self,
        waits: bool,
        on_wait: impl Fn(),
    ) -> Result<(ResumableStream, StreamDriver)> {
        let id = new_stream_id()?;
        let mut attempts = 0;
        let link = loop {
            let linked = match self.link(id, false).await {
                Ok(linked) => linked,
                Err(error) => return Err(self.blame_machine(error).await),
            };
            match linked {
                Ok(link) => break link,
                Err(StreamRefusal::NotRunning) if waits => attempts += 1,
                Err(refusal) => return Err(self.explain(refusal)),
            }
            if attempts == QUIET_ATTEMPTS {
                on_wait();
            }
            sleep(RETRY_PAUSE).await;
        };
        let (stream, carrier) = resumable();
        Ok((stream, StreamDriver(tokio::spawn(self.carry(id, carrier, link)))))
    }

    async fn carry(self, mut id: [u8; 16], carrier: Carrier, mut link: Link) -> Result<()> {
        loop {
            match link.carry(&carrier).await {
                Ok(()) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return Err(lost(error));
                }
                Err(_) => {}
            }
            let resumed = timeout(RESUME_TIMEOUT, self.resume(&mut id, &carrier)).await;
            link = resumed.unwrap_or_else(|_| Err(lost("it did not return within 5 minutes")))?;
        }
    }

    async fn resume(&self, id: &mut [u8; 16], carrier: &Carrier) -> Result<Link> {
        let mut resumes = true;
        loop {
            match self.link(*id, resumes).await {
                Ok(Ok(link)) => return Ok(link),
                // The client finishes a handshake before the worker does. If the first link fails
                // in between, the worker does not know the stream although the task is running.
                Ok(Err(StreamRefusal::Ended)) if resumes && !carrier.peer_has_answered() => {
                    (*id, resumes) = (new_stream_id()?, false);
                }
                Ok(Err(StreamRefusal::Ended | StreamRefusal::NotRunning)) => {
                    return Err(lost("the task or its worker has stopped"));
                }
                Err(error) if rpc::is_denied(&error) => return Err(error),
                // The cached ledger time is wrong after this computer has been suspended.
                Ok(Err(_)) | Err(_) => self.client.invalidate_time(),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Asks a coordinator for an introduction to the task's worker, and connects to it.
    async fn link(&self, id: [u8; 16], resumes: bool) -> Result<Result<Link, StreamRefusal>> {
        let key = EndpointKey::generate();
        let cipher = self.client.own_job_cipher(&self.job).await?;
        let unsigned = cipher.prove_claim(v1::StreamClaim {
            job: self.job.clone(),
            task: self.task,
            endpoint: key.public().into(),
            stream: id.into(),
            resumes,
            ..Default::default()
        });
        let claim = self.client.seal(&self.signer, STREAM_OPEN, unsigned.encode_to_vec()).await?;
        let request = v1::OpenStreamRequest { claim: Some(claim.clone()) };
        let reply = ask!(self.client, streams_client::StreamsClient.open_stream, request).map_err(
            |error| match error.name() {
                "unimplemented" => Error::refused(
                    "the coordinators run an earlier version that cannot connect you to a task",
                ),
                _ => error,
            },
        )?;
        let answer = reply.answer.unwrap_or_default();
        let Some(relay) = reply.relay else { return Ok(Err(answer.refusal())) };
        if !cipher.accepts_answer(&unsigned, &answer) {
            return Err(Error::refused(
                "a coordinator has named an endpoint that does not hold the job's key",
            )
            .named("tampered"));
        }
        self.client.check_stream_answer(claim, &key.public(), &answer).await?;
        let route =
            matrixai_streams::RelayRoute::new(relay.url, relay.discovery_port, relay.ticket);
        let endpoint = Endpoint::bind(key, &route, &self.dialer).await;
        let endpoint = endpoint.map_err(|error| Error::local("open a QUIC endpoint", error))?;
        let addresses: Vec<_> = answer.addresses.iter().flat_map(|text| text.parse()).collect();
        endpoint.connect(&answer.endpoint, &addresses).await.map(Ok).map_err(|error| {
            let text = format!("cannot reach the task's machine ({error})");
            Error::new(ErrorKind::Unreachable, text).with_hint(match route.url.as_str() {
                "" => ": its coordinator has no relay".to_owned(),
                url => format!(": a firewall may block the relay at {url}"),
            })
        })
    }

    /// Replaces the error of a request that was retried in vain, if the coordinators do answer and
    /// know that the job's machine is the cause.
    async fn blame_machine(&self, error: Error) -> Error {
        if error.kind() != ErrorKind::Unreachable {
            return error;
        }
        match timeout(CLOSE_TIMEOUT, self.client.job(&self.job)).await {
            Ok(Ok(job)) if !job.reason.is_empty() => {
                let text = format!("cannot connect to the task. {}", job.reason);
                Error::new(error.kind(), text).named(error.name().to_owned())
            }
            _ => error,
        }
    }

    fn explain(&self, refusal: StreamRefusal) -> Error {
        let (job, task) = (short_id(&self.job), self.task);
        let (name, text) = match refusal {
            StreamRefusal::NotRunning => (
                "task_not_running",
                format!("task {task} is not running; `matrixai job tasks {job}` lists the tasks"),
            ),
            StreamRefusal::Ended => ("job_closed", format!("job {job} has ended")),
            StreamRefusal::TooMany => (
                "too_many_streams",
                "the task has too many connections: close some of them".to_owned(),
            ),
            StreamRefusal::NoAnswer => (
                "no_stream",
                format!(
                    "the task's machine does not answer: `matrixai show {job}` says whether it is \
                     unreachable, and otherwise its worker may run an earlier version"
                ),
            ),
            StreamRefusal::Failed | StreamRefusal::None => {
                ("no_stream", "the task's machine cannot open a connection".to_owned())
            }
        };
        Error::refused(text).named(name)
    }
}

fn new_stream_id() -> Result<[u8; 16]> {
    envelope::random().map_err(|error| Error::local("generate an id", error))
}

/// Returns the error for a stream that ended before its work was done.
pub(crate) fn lost(reason: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Unreachable, format!("the connection to the task was lost: {reason}"))
}
