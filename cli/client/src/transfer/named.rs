//! Uploads and downloads the named artifacts of encrypted training and inference jobs.

use super::{
    FailoverDownload, Received, TransferProgress, content::Content, saving::rename_or_remove,
};
use crate::{Client, Error, Result, TransferDirection};
use matrixai_encryption::{Cipher, NamedArtifact};
use matrixai_model::WeightFile;
use matrixai_proto::artifacts::Download;
use matrixai_protocol::{Hash, sha256};
use std::{
    fs::{self, File},
    io::{self, Seek as _, SeekFrom, Write as _},
    path::Path,
    sync::Arc,
};
use tokio::task::spawn_blocking;

pub(super) fn parse(hash: &[u8]) -> Result<Hash> {
    hash.try_into().map_err(|_| Error::refused("the hash of an artifact is malformed"))
}

/// Returns the address and the stored form of an upload, which are unchanged without a key.
pub(super) async fn encrypt(
    cipher: &Cipher,
    hash: Hash,
    content: Content,
) -> Result<(Hash, Content)> {
    if !cipher.has_key() {
        return Ok((hash, content));
    }
    let (address, cipher) = (cipher.mask().address(&hash), cipher.clone());
    let encrypted = blocking(move || match content {
        Content::Memory(bytes) => {
            Ok(Content::Memory(cipher.encrypt_named(&hash, &bytes).map_or(bytes, Arc::new)))
        }
        Content::File { file, size } => Ok(Content::Named(Arc::new(NamedArtifact::of_file(
            &cipher,
            hash,
            file.try_clone()?,
            size,
        )?))),
        named @ Content::Named(_) => Ok(named),
    });
    Ok((
        address,
        encrypted.await.map_err(|error| Error::local("encrypt the file to upload", error))?,
    ))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await?
}

impl Client {
    /// Downloads a named artifact into a file, unless that file has it already. An interrupted download resumes.
    pub(super) async fn download_named_to(
        &self,
        hash: &[u8],
        bytes_max: u64,
        path: &Path,
    ) -> Result<u64> {
        let (hash, mask, existing) = (parse(hash)?, self.mask(), path.to_owned());
        let intact = blocking(move || {
            WeightFile::map(&existing)
                .map(|file| (sha256(&[file.bytes()]) == hash).then_some(file.bytes().len()))
        });
        if let Ok(Some(bytes)) = intact.await {
            return Ok(bytes as u64);
        }

        let (address, failed) = (mask.address(&hash), |error| {
            Error::local(&format!("write {}", path.display()), error)
        });
        let partial =
            path.with_file_name(format!(".matrixai-{}.part", hex::encode(&address[..12])));
        path.parent().map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
        // Windows cannot truncate a file that is open for appending.
        let opened = File::options().create(true).write(true).truncate(false).open(&partial);
        let mut file = opened.map_err(failed)?;
        file.seek(SeekFrom::End(0)).map_err(failed)?;
        let fresh = || Download::new(&address, mask.stored_bytes(bytes_max));
        let resumed = fresh().resuming_after(WeightFile::map(&partial).map_err(failed)?.bytes());
        let (mut download, mut progress) = (FailoverDownload::new(self, &address, resumed), None);
        loop {
            match download.next_chunk().await? {
                Received::Chunk(chunk) => {
                    file.write_all(&chunk).map_err(failed)?;
                    let left = download.inner.size() - download.inner.offset() + chunk.len() as u64;
                    progress
                        .get_or_insert_with(|| {
                            TransferProgress::start(self, TransferDirection::Download, left)
                        })
                        .transferred(chunk.len() as u64);
                }
                Received::End => break,
                Received::WrongHash => {
                    file.set_len(0).and_then(|()| file.rewind()).map_err(failed)?;
                    download.start_again(fresh()).await?;
                }
            }
        }
        let (cipher, target) = (self.names().clone(), path.to_owned());
        let decrypt = move || {
            let file = File::options().read(true).write(true).open(&partial)?;
            match cipher.decrypt_named_file(&hash, &file)? {
                Ok(()) => rename_or_remove(&partial, &target)
                    .and_then(|()| file.metadata())
                    .map(|found| Ok(found.len())),
                Err(tampered) => fs::remove_file(&partial).map(|()| Err(tampered)),
            }
        };
        Ok(blocking(decrypt).await.map_err(failed)??)
    }
}
