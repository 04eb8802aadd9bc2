//! Chunked, resumable uploads and downloads of artifacts, addressed by SHA-256.

mod attempts;
pub mod packing;
mod progress;
pub mod saving;
mod upload_cache;

pub use progress::TransferProgress;

use crate::{Client, Error, Result, rpc::MESSAGE_BYTES_MAX};
use attempts::Attempts;
use matrixai_proto::{
    envelope::{self, Signer},
    v1::{self, artifacts_client::ArtifactsClient, put_request::Part},
};
use matrixai_protocol::{ARTIFACT_BYTES_MAX, Hash, array::Vault};
use progress::Progress;
use prost::Message as _;
use std::sync::Arc;
use tonic::{Status, Streaming, transport::Channel};

const CHUNK_BYTES: usize = 256 << 10;

/// The suffix of the error for an older cluster, which can still run public jobs.
pub const OR_PUBLIC: &str =
    ", or let everybody read this job with --public (`public = true` in a job file)";

/// The audience that may read an uploaded artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    Everybody,
    /// The artifact's current readers, if the signer is one of them; otherwise everybody.
    Unchanged,
    /// The readers of the jobs that use this vault.
    Vault(Vault),
    /// Only the machines that run the jobs of this vault.
    MachinesOf(Vault),
}

impl Readers {
    /// Returns the readers of a job's inputs.
    pub fn of_job(custody: Option<&v1::Custody>) -> Result<Self> {
        custody
            .filter(|custody| !custody.public)
            .map_or(Ok(Self::Everybody), |custody| vault(custody).map(Self::Vault))
    }

    /// Returns the readers for a training job that is about to be submitted, with a new vault if it
    /// is private.
    pub async fn of_training(client: &Client, public: bool) -> Result<Self> {
        if public {
            return Ok(Self::Everybody);
        }
        client.require_private_jobs(OR_PUBLIC).await?;
        random().map(Self::Vault)
    }

    /// Returns the vault in its wire form, which is empty for none.
    pub fn vault(self) -> Vec<u8> {
        match self {
            Self::Everybody | Self::Unchanged => Vec::new(),
            Self::Vault(vault) | Self::MachinesOf(vault) => vault.to_vec(),
        }
    }
}

pub fn vault(custody: &v1::Custody) -> Result<Vault> {
    custody
        .vault
        .as_slice()
        .try_into()
        .map_err(|_| Error::refused("the job's vault id is malformed"))
}

/// Returns 16 random bytes, for a vault id or a salt.
pub fn random() -> Result<[u8; 16]> {
    envelope::random().map_err(|error| Error::local("generate random bytes", error))
}

/// The client, signer and audience with which artifacts are uploaded.
#[derive(Debug, Clone, Copy)]
pub struct Uploader<'a> {
    pub client: &'a Client,
    pub signer: &'a Signer,
    pub readers: Readers,
}

enum PutError {
    Status(Status),
    Local(Error),
}

impl Uploader<'_> {
    /// Stores bytes on a quorum of coordinators and returns their SHA-256.
    pub async fn put(&self, bytes: &[u8]) -> Result<Hash> {
        if bytes.len() as u64 > ARTIFACT_BYTES_MAX {
            let (bytes, max_mib) = (bytes.len(), ARTIFACT_BYTES_MAX >> 20);
            return Err(Error::usage(format!(
                "a file has {bytes} bytes, but an artifact can have at most {max_mib} MiB"
            )));
        }
        let hash = matrixai_protocol::sha256(&[bytes]);
        self.put_hashed(hash, Arc::new(bytes.to_vec()), &TransferProgress::default()).await?;
        Ok(hash)
    }

    async fn put_hashed(
        &self,
        hash: Hash,
        bytes: Arc<Vec<u8>>,
        transfer: &TransferProgress,
    ) -> Result<()> {
        let (mut attempts, progress) =
            (Attempts::new(self.client, "upload"), Progress::new(transfer));
        let mut is_first = true;
        loop {
            let (channel, reached) = (attempts.coordinator()?.1, progress.reached());
            let status = match self
                .put_once(channel, is_first, hash, bytes.len() as u64, Some((&bytes, &progress)))
                .await
            {
                Ok(()) => return Ok(()),
                Err(PutError::Local(error)) => return Err(error),
                Err(PutError::Status(status)) => status,
            };
            match status.code() {
                tonic::Code::Unauthenticated if is_first => self.client.invalidate_time(),
                tonic::Code::InvalidArgument
                | tonic::Code::PermissionDenied
                | tonic::Code::Unauthenticated => {
                    return Err(crate::rpc::refused(&status));
                }
                _ => {
                    if progress.reached() > reached {
                        attempts.progressed();
                    }
                    attempts.failed(&status).await?;
                }
            }
            is_first = false;
        }
    }

    /// Adds these readers to an existing artifact without uploading it. Returns false unless the
    /// cluster has the artifact and the signer may read it.
    async fn claim(&self, hash: Hash, size: u64) -> bool {
        let Some((_, channel)) = self.client.coordinators().next() else { return false };
        self.put_once(channel.clone(), true, hash, size, None).await.is_ok()
    }

    async fn put_once(
        &self,
        channel: Channel,
        is_first: bool,
        hash: Hash,
        size: u64,
        upload: Option<(&Arc<Vec<u8>>, &Progress)>,
    ) -> std::result::Result<(), PutError> {
        let Self { client, signer, readers } = *self;
        let mut artifacts = ArtifactsClient::new(channel);
        let claim = client.read_claim(&hash).await.map_err(PutError::Local)?;
        let stat = artifacts.stat(v1::StatRequest { sha256: hash.to_vec(), claim }).await;
        let stat = stat.map_err(PutError::Status)?.into_inner();
        let offset = if stat.complete { 0 } else { stat.received.min(size) };
        let bytes = match upload {
            // A signer who can already read the artifact sends only the header, which adds the new
            // readers. After a failed attempt, this shortcut is not taken.
            _ if stat.complete && is_first => Arc::default(),
            Some((bytes, _)) => Arc::clone(bytes),
            None => return Err(PutError::Status(Status::not_found("the artifact is not stored"))),
        };
        let progress = upload.map_or_else(
            || Progress::new(&TransferProgress::default()),
            |(_, progress)| progress.clone(),
        );
        progress.skipped_to(if bytes.is_empty() { size } else { offset });
        let (vault, secret) = (readers.vault(), matches!(readers, Readers::MachinesOf(_)));
        let payload =
            v1::PutClaim { sha256: hash.to_vec(), size, vault, secret, ..Default::default() }
                .encode_to_vec();
        let claim = Some(
            client.seal(signer, envelope::ARTIFACT_PUT, payload).await.map_err(PutError::Local)?,
        );
        let renews = readers == Readers::Unchanged;
        let header = v1::PutHeader {
            sha256: hash.to_vec(),
            size,
            offset,
            claim,
            renews,
            ..Default::default()
        };
        let chunks = (offset as usize..bytes.len()).step_by(CHUNK_BYTES).map(move |at| {
            let chunk = bytes.get(at..bytes.len().min(at + CHUNK_BYTES)).unwrap_or_default();
            progress.sent_to((at + chunk.len()) as u64);
            v1::PutRequest { part: Some(Part::Data(chunk.to_vec())) }
        });
        let header = std::iter::once(v1::PutRequest { part: Some(Part::Header(header)) });
        artifacts
            .put(futures::stream::iter(header.chain(chunks)))
            .await
            .map(drop)
            .map_err(PutError::Status)
    }
}

impl Client {
    /// Downloads an artifact into memory and checks its SHA-256 hash.
    ///
    /// # Errors
    /// Fails if no coordinator holds the artifact, if the client's key may not read it, or if the
    /// cluster is unreachable.
    pub async fn download(&self, hash: &[u8]) -> Result<Vec<u8>> {
        let mut download = Download::new(self, hash, 0);
        loop {
            let mut bytes = Vec::new();
            while let Some(reply) = download.next_chunk().await? {
                if download.offset > ARTIFACT_BYTES_MAX {
                    let reason =
                        format!("artifact {} exceeds the maximum artifact size", hex::encode(hash));
                    return Err(Error::refused(reason));
                }
                bytes.extend_from_slice(&reply.data);
            }
            if matrixai_protocol::sha256(&[&bytes]).as_slice() == hash {
                return Ok(bytes);
            }
            let reason = format!(
                "{} sent data that does not match the hash",
                download.attempts.coordinator()?.0
            );
            (download.stream, download.offset) = (None, 0);
            download.attempts.failed(&Status::data_loss(reason)).await?;
        }
    }
}

/// A download of one artifact, with failover between coordinators. The caller verifies the hash.
struct Download<'a> {
    client: &'a Client,
    hash: &'a [u8],
    offset: u64,
    /// The highest offset so far. Fetching the same bytes a second time is not progress.
    reached: u64,
    attempts: Attempts<'a>,
    stream: Option<Streaming<v1::GetReply>>,
}

impl<'a> Download<'a> {
    fn new(client: &'a Client, hash: &'a [u8], offset: u64) -> Self {
        Self {
            client,
            hash,
            offset,
            reached: offset,
            attempts: Attempts::new(client, "download"),
            stream: None,
        }
    }

    /// Returns the next chunk, which also carries the total size; `None` after the last.
    async fn next_chunk(&mut self) -> Result<Option<v1::GetReply>> {
        loop {
            let status = match &mut self.stream {
                Some(stream) => match stream.message().await {
                    Ok(reply) => {
                        self.offset += reply.as_ref().map_or(0, |reply| reply.data.len() as u64);
                        if self.offset > self.reached {
                            self.reached = self.offset;
                            self.attempts.progressed();
                        }
                        return Ok(reply);
                    }
                    Err(status) => status,
                },
                None => {
                    let artifacts = ArtifactsClient::new(self.attempts.coordinator()?.1);
                    let claim = self.client.read_claim(self.hash).await?;
                    let request =
                        v1::GetRequest { sha256: self.hash.to_vec(), offset: self.offset, claim };
                    match artifacts.max_decoding_message_size(MESSAGE_BYTES_MAX).get(request).await
                    {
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
                tonic::Code::NotFound if self.attempts.is_last() => {
                    return Err(Error::refused(format!(
                        "no coordinator holds artifact {}",
                        hex::encode(self.hash)
                    )));
                }
                tonic::Code::Unauthenticated => self.client.invalidate_time(),
                _ => {}
            }
            self.stream = None;
            self.attempts.failed(&status).await?;
        }
    }
}
