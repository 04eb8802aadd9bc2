//! The client's side of the `Stdin` service: it sends whichever part of the input a worker asks
//! for, through any coordinator.

use super::spool::{Progress, Spool, failed};
use crate::output;
use matrixai_client::{Client, Error};
use matrixai_encryption::Cipher;
use matrixai_proto::{
    envelope::{STDIN_WRITE, Signer},
    v1::{ReadClaim, WriteStdinRequest, stdin_client::StdinClient},
};
use prost::Message as _;
use std::{cell::Cell, time::Duration};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

/// The largest chunk of standard input that coordinators accept, in bytes.
const CHUNK_BYTES: u64 = 512 << 10;
/// How often a client without new input calls, to show that it is alive and to learn of a rerun.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The base timeout of a call and, below, the slowest upload speed (bytes per second) for which it
/// is extended.
const CALL_WAIT: Duration = Duration::from_secs(8);
const SPEED_MIN: u64 = 32 << 10;
const PAUSE: Duration = Duration::from_millis(200);
/// The longest time for which the final RPC that forwards standard input may delay the program's
/// exit.
const LEAVE_WAIT: Duration = Duration::from_secs(2);

/// Streams the buffered copy of standard input (the spool) to a job's task.
#[derive(Debug)]
pub(crate) struct Forwarder<'a> {
    client: &'a Client,
    signer: &'a Signer,
    job: &'a [u8],
    cipher: &'a Cipher,
    spool: &'a Spool,
    /// The coordinator that answered last.
    address: Cell<Option<&'a str>>,
    /// The offset in standard input at which the most recently sent chunk ends.
    sent: Cell<u64>,
}

impl<'a> Forwarder<'a> {
    pub(crate) const fn new(
        client: &'a Client,
        signer: &'a Signer,
        (job, cipher): (&'a [u8], &'a Cipher),
        spool: &'a Spool,
    ) -> Self {
        Self { client, signer, job, cipher, spool, address: Cell::new(None), sent: Cell::new(0) }
    }

    /// Serves the input until this future is dropped, or the input cannot be read. `on_chunk` is
    /// called after each chunk.
    pub(crate) async fn serve(&self, on_chunk: impl Fn()) -> Error {
        let (mut progress, mut wanted, mut too_old) = (self.spool.progress.clone(), None::<u64>, 0);
        loop {
            let Progress { bytes: available, ended, failure } =
                progress.borrow_and_update().clone();
            if let Some(reason) = failure {
                return failed(reason);
            }
            let mut request =
                WriteStdinRequest { available, ended, ..WriteStdinRequest::default() };
            if let Some(offset) = wanted.take().filter(|offset| *offset < available) {
                request.offset = offset;
                match self.spool.read(offset, CHUNK_BYTES.min(available - offset)) {
                    Ok(data) => request.data = data,
                    Err(error) => return error,
                }
                self.sent.set(offset + request.data.len() as u64);
            }
            // Once the task has everything that has arrived, the next event is more input, and not
            // a request of its worker.
            let (waits_for_worker, has_chunk) =
                (ended || self.sent.get() < available, !request.data.is_empty());
            match self
                .call(WriteStdinRequest { wait: waits_for_worker && !has_chunk, ..request })
                .await
            {
                Ok(next) => (wanted, too_old) = (next, 0),
                Err(status) => {
                    too_old += usize::from(status.code() == Code::Unimplemented);
                    if too_old >= self.client.addresses().len() {
                        output::note(
                            "the standard input is not read: the coordinators run an earlier \
                             version that cannot forward it",
                        );
                        return std::future::pending().await;
                    }
                    sleep(PAUSE).await;
                    continue;
                }
            }
            if has_chunk {
                on_chunk();
            }
            if wanted.is_none() && !waits_for_worker {
                drop(timeout(HEARTBEAT_INTERVAL, progress.changed()).await);
            }
        }
    }

    /// Tells the task that no more input comes, because this program exits while the job goes on.
    pub(crate) async fn leave(&self) {
        let Progress { bytes: available, ended, .. } = self.spool.progress.borrow().clone();
        // A pipe that never delivered anything was probably inherited, and not meant for the task.
        let ended = ended || available == 0;
        if !ended || self.sent.get() < available {
            let sent = self.sent.get();
            output::note(&format!(
                "The task's standard input is cut off after {sent} bytes, because it is forwarded \
                 only while `run` is running."
            ));
        }
        let request =
            WriteStdinRequest { available, ended, abandoned: true, ..WriteStdinRequest::default() };
        // If this message is lost, the worker detects the client's absence by itself.
        drop(timeout(LEAVE_WAIT, self.call(request)).await);
    }

    /// Calls the coordinator that answered last. After a failure, the next call goes to another
    /// one.
    async fn call(&self, request: WriteStdinRequest) -> Result<Option<u64>, Status> {
        let mut coordinators: Vec<_> = self.client.coordinators().collect();
        let last =
            coordinators.iter().position(|(address, _)| Some(*address) == self.address.get());
        coordinators.rotate_left(last.unwrap_or(0));
        let (address, channel) = coordinators
            .first()
            .ok_or_else(|| Status::unavailable("no coordinator address is known"))?;
        let payload = ReadClaim { subject: self.job.to_vec(), job: Vec::new() }.encode_to_vec();
        let claim = self.client.seal(self.signer, STDIN_WRITE, payload).await;
        let claim = Some(claim.map_err(|error| Status::unavailable(error.message_with_hint()))?);
        let wait = CALL_WAIT + Duration::from_secs(request.data.len() as u64 / SPEED_MIN);
        let request = self.cipher.encrypt_stdin(WriteStdinRequest {
            job: self.job.to_vec(),
            claim,
            ..request
        });
        let reply = timeout(wait, StdinClient::new((*channel).clone()).write_stdin(request)).await;
        let reply = reply
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("the coordinator did not answer")));
        self.address.set(if reply.is_ok() {
            Some(*address)
        } else {
            coordinators.get(1).map(|(next, _)| *next)
        });
        if reply.as_ref().is_err_and(|status| status.code() == Code::Unauthenticated) {
            self.client.invalidate_time();
        }
        Ok(reply?.into_inner().wanted)
    }
}
