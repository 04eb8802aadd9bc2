//! Files to and from the cluster by SHA-256, in chunks, going on where a broken transfer stopped.

pub(crate) mod packing;
pub(crate) mod saving;
mod sent;

use crate::{
    client::{Client, ask, message_bytes_max},
    error::{CliError, Code, Result},
};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use matrixai_proto::{
    envelope::{self, Signer},
    v1::{self, artifacts_client::ArtifactsClient, put_request::Part},
};
use matrixai_protocol::{ARTIFACT_BYTES_MAX, Hash, array::Vault};
use prost::Message as _;
use std::sync::Arc;
use tonic::{Status, Streaming, transport::Channel};

const CHUNK_BYTES: usize = 256 << 10;
const ATTEMPTS: usize = 10;
const PAUSE: std::time::Duration = std::time::Duration::from_millis(200);
/// Fewer bytes are moved before anybody could read a bar.
const BAR_BYTES_MIN: u64 = 32 << 20;

/// What a cluster of an earlier version still does for whoever has nothing to hide.
pub(crate) const OR_PUBLIC: &str = ", or let everybody read this job with --public (`public = true` in a job file)";

/// For whom something is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readers {
    Everybody,
    /// Those who read it now, if the signer is one of them; otherwise everybody.
    AsBefore,
    /// Those of the jobs of a vault.
    Of(Vault),
    /// Only the machines that work for those.
    MachinesOf(Vault),
}

impl Readers {
    /// Of what a job is given.
    pub(crate) fn of_job(custody: Option<&v1::Custody>) -> Result<Self> {
        custody.filter(|custody| !custody.public).map_or(Ok(Self::Everybody), |custody| vault(custody).map(Self::Of))
    }

    /// Of a training that is about to be submitted.
    pub(crate) async fn of_training(client: &Client, public: bool) -> Result<Self> {
        if public {
            return Ok(Self::Everybody);
        }
        client.check_keeps_private(OR_PUBLIC).await?;
        random().map(Self::Of)
    }

    /// As the wire has it.
    pub(crate) fn vault(self) -> Vec<u8> {
        match self {
            Self::Everybody | Self::AsBefore => Vec::new(),
            Self::Of(vault) | Self::MachinesOf(vault) => vault.to_vec(),
        }
    }
}

pub(crate) fn vault(custody: &v1::Custody) -> Result<Vault> {
    custody.vault.as_slice().try_into().map_err(|_| CliError::refused("the job's vault cannot be read"))
}

/// A vault, or salt.
pub(crate) fn random() -> Result<[u8; 16]> {
    envelope::random().map_err(|error| CliError::local("draw random bytes", error))
}

/// Who stores, where, and for whom.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Store<'a> {
    pub(crate) client: &'a Client,
    pub(crate) signer: &'a Signer,
    pub(crate) readers: Readers,
}

enum PutError {
    Status(Status),
    Local(CliError),
}

impl Store<'_> {
    /// Stores bytes on a quorum of coordinators; answers their SHA-256.
    pub(crate) async fn put(&self, bytes: &[u8]) -> Result<Hash> {
        if bytes.len() as u64 > ARTIFACT_BYTES_MAX {
            let (bytes, most) = (bytes.len(), ARTIFACT_BYTES_MAX >> 20);
            return Err(CliError::usage(format!("a file has {bytes} bytes, and at most {most} MiB are stored")));
        }
        let hash = matrixai_protocol::sha256(&[bytes]);
        self.put_hashed(hash, Arc::new(bytes.to_vec())).await?;
        Ok(hash)
    }

    async fn put_hashed(&self, hash: Hash, bytes: Arc<Vec<u8>>) -> Result<()> {
        let mut last = String::new();
        for attempt in 0..ATTEMPTS {
            let status = match self.put_once(attempt, hash, bytes.len() as u64, Some(&bytes)).await {
                Ok(()) => return Ok(()),
                Err(PutError::Local(error)) => return Err(error),
                Err(PutError::Status(status)) => status,
            };
            match status.code() {
                tonic::Code::Unauthenticated if attempt == 0 => self.client.forget_time(),
                tonic::Code::InvalidArgument | tonic::Code::PermissionDenied | tonic::Code::Unauthenticated => {
                    return Err(crate::client::refused(&status));
                }
                _ => tokio::time::sleep(PAUSE).await,
            }
            status.message().clone_into(&mut last);
        }
        Err(CliError::new(Code::Unreachable, format!("the upload broke off {ATTEMPTS} times (last: {last})")))
    }

    /// Gives an artifact these readers without its bytes; false unless the cluster has it, and the signer reads it.
    async fn claim(&self, hash: Hash, size: u64) -> bool {
        self.put_once(0, hash, size, None).await.is_ok()
    }

    async fn put_once(
        &self,
        attempt: usize,
        hash: Hash,
        size: u64,
        bytes: Option<&Arc<Vec<u8>>>,
    ) -> std::result::Result<(), PutError> {
        let Self { client, signer, readers } = *self;
        let mut artifacts = ArtifactsClient::new(coordinator(client, attempt).map_err(PutError::Local)?.1.clone());
        let claim = client.read_claim(&hash).await.map_err(PutError::Local)?;
        let stat = artifacts.stat(v1::StatRequest { sha256: hash.to_vec(), claim }).await;
        let stat = stat.map_err(PutError::Status)?.into_inner();
        let offset = if stat.complete { 0 } else { stat.received.min(size) };
        let bytes = match bytes {
            // Who reads it has nothing to prove: the header adds its new readers. After a failure nothing is taken for granted.
            _ if stat.complete && attempt == 0 => Arc::default(),
            Some(bytes) => Arc::clone(bytes),
            None => return Err(PutError::Status(Status::not_found("it is not stored"))),
        };
        let (vault, secret) = (readers.vault(), matches!(readers, Readers::MachinesOf(_)));
        let payload = v1::PutClaim { sha256: hash.to_vec(), size, vault, secret, ..Default::default() }.encode_to_vec();
        let claim = Some(client.seal(signer, envelope::ARTIFACT_PUT, payload).await.map_err(PutError::Local)?);
        let renews = readers == Readers::AsBefore;
        let header = v1::PutHeader { sha256: hash.to_vec(), size, offset, claim, renews, ..Default::default() };
        let chunks = (offset as usize..bytes.len()).step_by(CHUNK_BYTES).map(move |at| {
            let chunk = bytes.get(at..bytes.len().min(at + CHUNK_BYTES)).unwrap_or_default();
            v1::PutRequest { part: Some(Part::Data(chunk.to_vec())) }
        });
        let header = std::iter::once(v1::PutRequest { part: Some(Part::Header(header)) });
        artifacts.put(futures::stream::iter(header.chain(chunks))).await.map(drop).map_err(PutError::Status)
    }
}

/// Fetches an artifact and checks its hash.
pub(crate) async fn get(client: &Client, hash: &[u8]) -> Result<Vec<u8>> {
    let mut first = 0;
    loop {
        let (mut download, mut bytes) = (Download { attempt: first, ..Download::new(client, hash, 0) }, Vec::new());
        while let Some(reply) = download.next().await? {
            bytes.extend_from_slice(&reply.data);
        }
        if matrixai_protocol::sha256(&[&bytes]).as_slice() == hash {
            return Ok(bytes);
        }
        let address = coordinator(client, download.attempt)?.0;
        download.pause(&format!("{address} sent other bytes than the hash names")).await?;
        first = download.attempt;
    }
}

/// An artifact on its way here, from whichever coordinator answers. Its reader checks the hash.
struct Download<'a> {
    client: &'a Client,
    hash: &'a [u8],
    offset: u64,
    attempt: usize,
    stream: Option<Streaming<v1::GetReply>>,
}

impl<'a> Download<'a> {
    const fn new(client: &'a Client, hash: &'a [u8], offset: u64) -> Self {
        Self { client, hash, offset, attempt: 0, stream: None }
    }

    /// The next bytes, with the size of all; none behind the last.
    async fn next(&mut self) -> Result<Option<v1::GetReply>> {
        loop {
            let status = match &mut self.stream {
                Some(stream) => match stream.message().await {
                    Ok(reply) => {
                        self.offset += reply.as_ref().map_or(0, |reply| reply.data.len() as u64);
                        return Ok(reply);
                    }
                    Err(status) => status,
                },
                None => {
                    let artifacts = ArtifactsClient::new(coordinator(self.client, self.attempt)?.1.clone());
                    let claim = self.client.read_claim(self.hash).await?;
                    let request = v1::GetRequest { sha256: self.hash.to_vec(), offset: self.offset, claim };
                    match artifacts.max_decoding_message_size(message_bytes_max()).get(request).await {
                        Ok(stream) => {
                            self.stream = Some(stream.into_inner());
                            continue;
                        }
                        Err(status) => status,
                    }
                }
            };
            match status.code() {
                tonic::Code::PermissionDenied => return Err(self.client.denial(&status)),
                tonic::Code::NotFound if self.attempt + 1 >= self.client.addresses().len() => {
                    return Err(CliError::refused(format!("no coordinator holds artifact {}", hex::encode(self.hash))));
                }
                tonic::Code::Unauthenticated => self.client.forget_time(),
                _ => {}
            }
            self.pause(status.message()).await?;
        }
    }

    /// Waits before the next coordinator is asked; an error when enough were.
    async fn pause(&mut self, why: &str) -> Result<()> {
        (self.stream, self.attempt) = (None, self.attempt + 1);
        if self.attempt >= ATTEMPTS {
            let why = format!("the download broke off {ATTEMPTS} times (last: {why})");
            return Err(CliError::new(Code::Unreachable, why));
        }
        tokio::time::sleep(PAUSE).await;
        Ok(())
    }
}

/// Whose turn it is at an attempt.
fn coordinator(client: &Client, attempt: usize) -> Result<(&str, &Channel)> {
    let found = client.coordinators().nth(attempt % client.addresses().len().max(1));
    found.ok_or_else(|| CliError::usage("no coordinator address was given"))
}

/// Shows on a terminal how far a long transfer is, until it is dropped.
pub(crate) fn bar(doing: &str, bytes: u64) -> ProgressBar {
    if bytes < BAR_BYTES_MIN {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{msg} {wide_bar} {bytes}/{total_bytes}, {bytes_per_sec}, {eta}");
    let bar = ProgressBar::new(bytes).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar.with_message(doing.to_owned()).with_finish(ProgressFinish::AndClear)
}

/// Fetches a job.
pub(crate) async fn job(client: &Client, id: &[u8]) -> Result<v1::Job> {
    ask!(client, jobs_client::JobsClient.get_job, v1::GetJobRequest { job: id.to_vec() })
}
