//! Chunked, resumable uploads and downloads of artifacts, addressed by SHA-256.

mod attempts;
mod content;
mod named;
pub(crate) mod packing;
mod progress;
pub(crate) mod saving;
mod upload_cache;

pub(crate) use progress::TransferProgress;

use crate::{Client, Error, Result, TransferDirection, format};
use attempts::Attempts;
use content::Content;
use matrixai_encryption::{Cipher, DataRole};
use matrixai_proto::membership::MemberChannel;
use matrixai_proto::{
    artifacts::{self, Download, DownloadError},
    envelope::{self, Signer},
    v1,
};
use matrixai_protocol::{
    ARTIFACT_BYTES_MAX, Hash, MODEL_BYTES_MAX, array::Vault, language::ModelFile,
};
use progress::Progress;
use prost::Message as _;
use std::{fs::File, path::Path, sync::Arc};
use tonic::Status;

/// The suffix of the error for an older cluster, which can still run public jobs.
pub(crate) const OR_PUBLIC: &str =
    ", or let everybody read this job with --public (`public = true` in a job file)";

/// The audience that may read an uploaded artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    /// The artifact is public.
    Everybody,
    /// The artifact's current readers, if the signer is one of them; otherwise everybody.
    Unchanged,
    /// The artifact may be read by the readers of the jobs that use this vault (an access control
    /// group).
    Vault(Vault),
    /// The artifact may be read only by the machines that run the jobs of this vault (an access
    /// control group).
    MachinesOf(Vault),
    /// The artifact may be read like the inputs of the signer's job with this id. Only a cluster that
    /// has disputes supports this.
    Job([u8; 20]),
}

impl Readers {
    /// Returns the audience that may read a job's input files.
    pub(crate) fn of_job(custody: Option<&v1::Custody>) -> Result<Self> {
        custody
            .filter(|custody| !custody.public)
            .map_or(Ok(Self::Everybody), |custody| vault(custody).map(Self::Vault))
    }

    /// Returns the readers for a training job that is about to be submitted, with a new vault if it
    /// is private. The vault of an encrypted job follows from the client's key for named artifacts.
    pub(crate) async fn of_training(client: &Client, public: bool) -> Result<Self> {
        if let Some(vault) = client.names().vault() {
            return Ok(Self::Vault(vault));
        }
        if public {
            return Ok(Self::Everybody);
        }
        client.require_private_jobs(OR_PUBLIC).await?;
        random().map(Self::Vault)
    }

    /// Returns the vault in its wire form, which is empty for none.
    pub(crate) fn vault(self) -> Vec<u8> {
        match self {
            Self::Everybody | Self::Unchanged | Self::Job(_) => Vec::new(),
            Self::Vault(vault) | Self::MachinesOf(vault) => vault.to_vec(),
        }
    }
}

pub(crate) fn vault(custody: &v1::Custody) -> Result<Vault> {
    custody
        .vault
        .as_slice()
        .try_into()
        .map_err(|_| Error::refused("the job's vault id is malformed"))
}

/// Returns 16 random bytes, for a vault id or a salt.
///
/// # Errors
/// Fails if the system's random number generator fails.
pub fn random() -> Result<[u8; 16]> {
    envelope::random().map_err(|error| Error::local("generate random bytes", error))
}

/// The client, signer and audience with which artifacts are uploaded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Uploader<'a> {
    pub(crate) client: &'a Client,
    pub(crate) signer: &'a Signer,
    pub(crate) readers: Readers,
}

enum PutError {
    Status(Status),
    Local(Error),
}

impl Uploader<'_> {
    /// Stores bytes on a quorum of coordinators and returns their SHA-256.
    pub(crate) async fn put(&self, bytes: &[u8]) -> Result<Hash> {
        if bytes.len() as u64 > ARTIFACT_BYTES_MAX {
            let (bytes, max_mib) = (bytes.len(), ARTIFACT_BYTES_MAX >> 20);
            return Err(Error::usage(format!(
                "a file has {bytes} bytes, but an artifact can have at most {max_mib} MiB"
            )));
        }
        let hash = matrixai_protocol::sha256(&[bytes]);
        let content = Content::Memory(Arc::new(bytes.to_vec()));
        self.put_hashed(hash, content, &TransferProgress::default()).await?;
        Ok(hash)
    }

    /// Stores a file of model weights, whose hash and size are those of `model`, on a quorum of
    /// coordinators. The file is never held in memory. The coordinators verify the hash, so they
    /// refuse a file that has changed since it was hashed.
    pub(crate) async fn put_model_file(&self, path: &Path, model: &ModelFile) -> Result<()> {
        let failed = |error| Error::local(&format!("read {}", path.display()), error);
        let (file, size) = (Arc::new(File::open(path).map_err(failed)?), model.bytes);
        let transfer = TransferProgress::start(self.client, TransferDirection::Upload, size);
        self.put_hashed(model.sha256, Content::File { file, size }, &transfer).await
    }

    /// Stores an artifact whose hash the caller has computed, and reports its bytes to `transfer`.
    pub(crate) async fn put_part(
        &self,
        hash: Hash,
        bytes: Vec<u8>,
        transfer: &TransferProgress,
    ) -> Result<()> {
        self.put_hashed(hash, Content::Memory(Arc::new(bytes)), transfer).await
    }

    async fn put_hashed(
        &self,
        hash: Hash,
        content: Content,
        transfer: &TransferProgress,
    ) -> Result<()> {
        let (hash, content) = named::encrypt(self.client.names(), hash, content).await?;
        let (mut attempts, progress) =
            (Attempts::new(self.client, "upload"), Progress::new(transfer));
        let mut is_first = true;
        loop {
            let (channel, reached) = (attempts.coordinator()?.1, progress.reached());
            let status = match self
                .put_once(channel, is_first, hash, content.size(), Some((&content, &progress)))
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
        self.put_once(self.client.member_channel(channel), true, hash, size, None).await.is_ok()
    }

    async fn put_once(
        &self,
        channel: MemberChannel,
        is_first: bool,
        hash: Hash,
        size: u64,
        upload: Option<(&Content, &Progress)>,
    ) -> std::result::Result<(), PutError> {
        let Self { client, signer, readers } = *self;

        let claim = client.read_claim(&hash).await.map_err(PutError::Local)?;
        let stat =
            artifacts::stat(channel.clone(), v1::StatRequest { sha256: hash.to_vec(), claim })
                .await;
        let stat = stat.map_err(PutError::Status)?;
        let offset = if stat.complete { 0 } else { stat.received.min(size) };
        let content = match upload {
            // A signer who can already read the artifact sends only the header, which adds the new
            // readers. After a failed attempt, this shortcut is not taken.
            _ if stat.complete && is_first => Content::Memory(Arc::default()),
            Some((content, _)) => content.clone(),
            None => return Err(PutError::Status(Status::not_found("the artifact is not stored"))),
        };
        let progress = upload.map_or_else(
            || Progress::new(&TransferProgress::default()),
            |(_, progress)| progress.clone(),
        );
        progress.skipped_to(if content.size() == 0 { size } else { offset });
        let (vault, secret) = (readers.vault(), matches!(readers, Readers::MachinesOf(_)));
        let payload =
            v1::PutClaim { sha256: hash.to_vec(), size, vault, secret, ..Default::default() }
                .encode_to_vec();
        let claim = Some(
            client.seal(signer, envelope::ARTIFACT_PUT, payload).await.map_err(PutError::Local)?,
        );
        let renews = readers == Readers::Unchanged;
        let made_for = if let Readers::Job(job) = readers { job.into() } else { Vec::new() };
        let header = v1::PutHeader {
            sha256: hash.to_vec(),
            size,
            offset,
            claim,
            renews,
            made_for,
            ..Default::default()
        };
        let unreadable = |error| PutError::Local(Error::local("read the file to upload", error));
        let reply = content.send(channel, header, progress).await.map_err(unreadable)?;
        reply.map(drop).map_err(PutError::Status)
    }
}

impl Client {
    /// Stores bytes as an artifact on a quorum of coordinators, and returns their SHA-256 hash.
    ///
    /// # Errors
    /// Fails if the bytes exceed the maximum artifact size, or if the cluster refuses the upload or
    /// is unreachable.
    pub async fn upload(&self, signer: &Signer, bytes: &[u8], readers: Readers) -> Result<Hash> {
        Uploader { client: self, signer, readers }.put(bytes).await
    }

    /// Downloads an artifact into memory and checks its SHA-256 hash.
    ///
    /// # Errors
    /// Fails if no coordinator holds the artifact, if the client's key may not read it, or if the
    /// cluster is unreachable.
    pub async fn download(&self, hash: &[u8]) -> Result<Vec<u8>> {
        self.download_at_most(hash, MODEL_BYTES_MAX).await
    }

    /// Downloads an artifact of at most `bytes_max` bytes into a file, and returns its size. The file
    /// appears once its hash is verified, and an interrupted download resumes.
    ///
    /// # Errors
    /// Fails like [`Self::download`], or if the file cannot be written.
    pub async fn download_to(&self, hash: &[u8], bytes_max: u64, path: &Path) -> Result<u64> {
        if self.names().has_key() {
            return self.download_named_to(hash, bytes_max, path).await;
        }
        let mut probe = FailoverDownload::new(self, hash, Download::new(hash, bytes_max));
        probe.next_chunk().await?;
        let bytes = probe.inner.size();
        drop(probe);
        let file = v1::OutputFile {
            path: path.display().to_string(),
            bytes,
            sha256: hash.to_vec(),
            ..Default::default()
        };
        // The size is only one coordinator's claim.
        let progress = TransferProgress::start(self, TransferDirection::Download, bytes);
        saving::save_at_most((self, &Cipher::default()), (&file, bytes_max), path, &progress).await
    }

    /// Downloads an artifact of an array job. A machine chooses its content, so the limit is lower
    /// than that of a model.
    ///
    /// # Errors
    /// Fails like [`Self::download`].
    pub async fn download_part(&self, hash: &[u8]) -> Result<Vec<u8>> {
        self.download_at_most(hash, ARTIFACT_BYTES_MAX).await
    }

    /// Downloads an artifact of an array job, and decrypts it if the job is encrypted.
    pub(crate) async fn download_decrypted(
        &self,
        cipher: &Cipher,
        role: DataRole,
        hash: &[u8],
    ) -> Result<Vec<u8>> {
        Ok(cipher.decrypt(role, self.download_part(hash).await?)?)
    }

    /// Downloads an artifact, and refuses one of more than `bytes_max` bytes.
    pub(crate) async fn download_at_most(&self, hash: &[u8], bytes_max: u64) -> Result<Vec<u8>> {
        if !self.names().has_key() {
            return self.download_stored(hash, bytes_max).await;
        }
        let (hash, mask) = (named::parse(hash)?, self.mask());
        let stored =
            self.download_stored(&mask.address(&hash), mask.stored_bytes(bytes_max)).await?;
        Ok(self.names().decrypt_named(&hash, stored)?)
    }

    async fn download_stored(&self, hash: &[u8], bytes_max: u64) -> Result<Vec<u8>> {
        let mut download = FailoverDownload::new(self, hash, Download::new(hash, bytes_max));
        let mut bytes = Vec::new();
        loop {
            match download.next_chunk().await? {
                Received::Chunk(chunk) => {
                    // Growing by doubling could reserve twice the size of a large model.
                    let size = download.inner.size();
                    let missing = usize::try_from(size).unwrap_or(usize::MAX);
                    bytes.try_reserve_exact(missing.saturating_sub(bytes.len())).map_err(
                        |error| Error::local(&format!("allocate {}", format::bytes(size)), error),
                    )?;
                    bytes.extend(chunk);
                }
                Received::End => return Ok(bytes),
                Received::WrongHash => {
                    bytes = Vec::new();
                    download.start_again(Download::new(hash, bytes_max)).await?;
                }
            }
        }
    }
}

/// A download of one artifact that moves to another coordinator when one fails.
struct FailoverDownload<'a> {
    client: &'a Client,
    hash: &'a [u8],
    inner: Download,
    /// The highest offset so far. Fetching the same bytes a second time is not progress.
    reached: u64,
    attempts: Attempts<'a>,
}

/// The next event of a download.
enum Received {
    Chunk(Vec<u8>),
    End,
    /// The download has ended, but its bytes are not the requested artifact.
    WrongHash,
}

impl<'a> FailoverDownload<'a> {
    fn new(client: &'a Client, hash: &'a [u8], inner: Download) -> Self {
        Self {
            client,
            hash,
            reached: inner.offset(),
            inner,
            attempts: Attempts::new(client, "download"),
        }
    }

    /// Creates a download that starts at `offset`, for a caller that verifies the hash itself.
    fn unverified(client: &'a Client, hash: &'a [u8], offset: u64) -> Self {
        Self::new(client, hash, Download::new(hash, MODEL_BYTES_MAX).unverified_from(offset))
    }

    async fn next_chunk(&mut self) -> Result<Received> {
        loop {
            let mut connected = Ok(());
            if !self.inner.is_connected() {
                let channel = self.attempts.coordinator()?.1;
                connected =
                    self.inner.connect(channel, self.client.read_claim(self.hash).await?).await;
            }
            let received = match connected {
                Ok(()) => self.inner.next_chunk().await,
                Err(status) => Err(status.into()),
            };
            match received {
                Ok(Some(chunk)) => {
                    if self.inner.offset() > self.reached {
                        self.reached = self.inner.offset();
                        self.attempts.progressed();
                    }
                    return Ok(Received::Chunk(chunk));
                }
                Ok(None) => return Ok(Received::End),
                Err(DownloadError::WrongHash) => return Ok(Received::WrongHash),
                Err(DownloadError::TooLarge { .. }) => {
                    let hash = hex::encode(self.hash);
                    return Err(Error::refused(format!(
                        "artifact {hash} exceeds the maximum artifact size"
                    )));
                }
                Err(DownloadError::Interrupted(status)) => self.fail_over(&status).await?,
            }
        }
    }

    /// Moves on to the next coordinator after false data. The caller discards what it has received.
    async fn start_again(&mut self, fresh: Download) -> Result<()> {
        let reason =
            format!("{} sent data that does not match the hash", self.attempts.coordinator()?.0);
        self.inner = fresh;
        self.attempts.failed(&Status::data_loss(reason)).await
    }

    /// Continues the download from the next coordinator, unless the failure is final.
    async fn fail_over(&mut self, status: &Status) -> Result<()> {
        match status.code() {
            tonic::Code::PermissionDenied => return Err(self.client.denial(status)),
            tonic::Code::NotFound if self.attempts.is_last() => {
                let hash = hex::encode(self.hash);
                return Err(Error::refused(format!("no coordinator holds artifact {hash}")));
            }
            tonic::Code::Unauthenticated => self.client.invalidate_time(),
            _ => {}
        }
        self.attempts.failed(status).await
    }
}
