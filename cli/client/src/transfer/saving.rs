//! Downloads an output file of any size to disk. The file gets its final name once it is complete
//! and verified; until then, a later attempt resumes the partial file.

use super::packing::run_blocking;
use super::{FailoverDownload, Received, TransferProgress};
use crate::{Client, Error, Result, format::short_id};
use futures::{StreamExt, TryStreamExt, stream};
use matrixai_encryption::{Cipher, DataRole};
use matrixai_platform::fs::{no_follow, permission_bits, rename, set_file_mode, set_mode};
use matrixai_proto::artifacts::Download;
use matrixai_proto::v1::OutputFile;
use matrixai_protocol::array::PACK_PART_BYTES_MAX;
use matrixai_protocol::{MODEL_BYTES_MAX, Sha256, array::SAVED_BYTES_MAX};
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    path::Path,
};

const READ_BYTES: usize = 1 << 20;
/// The number of encrypted parts that are downloaded concurrently, so that decryption overlaps with the transfer.
const CONCURRENT_PARTS: usize = 3;

/// Downloads a file to `path`, replacing an existing one.
pub(crate) async fn save(
    source: (&Client, &Cipher),
    file: &OutputFile,
    path: &Path,
    transfer: &TransferProgress,
) -> Result<()> {
    save_at_most(source, (file, file.bytes), path, transfer).await.map(drop)
}

/// Works like [`save`] for a file that may really have any size up to `bytes_max`, and returns that size.
pub(super) async fn save_at_most(
    (client, cipher): (&Client, &Cipher),
    (file, bytes_max): (&OutputFile, u64),
    path: &Path,
    transfer: &TransferProgress,
) -> Result<u64> {
    let local = |error| Error::local(&format!("write {}", path.display()), error);
    if file.bytes > SAVED_BYTES_MAX {
        return Err(Error::refused(format!(
            "a machine reports a size for {} that exceeds the limit for output files",
            file.path
        )));
    }
    let inline = file.data.len() as u64 == bytes_max;
    let before = fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file);
    let is_same = || {
        hash_file(&mut File::open(path).ok()?)
            .ok()
            .map(|(hasher, _)| hasher.finish()[..] == file.sha256)
    };
    if !inline
        && before.as_ref().is_some_and(|found| found.len() == file.bytes)
        && is_same() == Some(true)
    {
        transfer.skipped(file.bytes);
    } else {
        let folder = path.parent().unwrap_or(Path::new(""));
        fs::create_dir_all(folder).map_err(local)?;
        let partial = folder.join(format!(".matrixai-{}.part", short_id(&file.sha256)));
        let mut options = OpenOptions::new();
        no_follow(options.read(true).write(true).create(true).truncate(inline));
        let mut written = options.open(&partial).map_err(local)?;
        if let Some(mode) = before.as_ref().and_then(permission_bits) {
            // Preserve the permissions of the replaced file, so that a private file stays private.
            set_file_mode(&written, mode & 0o777 | 0o600).map_err(local)?;
        }
        if inline {
            written.write_all(&file.data).map_err(local)?;
            transfer.transferred(file.bytes);
        } else if !resume_download((client, cipher), file, (&mut written, path), transfer).await?
            // The parts of an encrypted file have been verified already.
            && (cipher.has_key() || !download_verified(client, (file, bytes_max), (&mut written, path)).await?)
        {
            fs::remove_file(&partial).map_err(local)?;
            let reason = format!(
                "the download of {} does not match its hash and was discarded: try again",
                file.path
            );
            return Err(Error::refused(reason));
        }
        drop(written);
        rename_or_remove(&partial, path).map_err(local)?;
    }
    // An executable file becomes executable for those who can read it, and no read permission is
    // added.
    let saved = fs::metadata(path).map_err(local)?;
    let Some(mode) = permission_bits(&saved).map(|mode| mode & 0o777) else {
        return Ok(saved.len());
    };
    let wanted = if file.executable { mode | (mode & 0o444) >> 2 } else { mode & !0o111 };
    // Some file systems have a fixed mode for all files, so a failure matters only for an
    // executable.
    if wanted != mode
        && let Err(error) = set_mode(path, wanted)
        && file.executable
    {
        return Err(local(error));
    }
    Ok(saved.len())
}

/// Gives a complete download its final name, and removes it if that fails.
pub(super) fn rename_or_remove(partial: &Path, path: &Path) -> io::Result<()> {
    rename(partial, path).inspect_err(|_| drop(fs::remove_file(partial)))
}

/// Returns the hashes of the artifacts that make up an unencrypted file.
fn parts_of(file: &OutputFile) -> &[Vec<u8>] {
    if file.parts.is_empty() { std::slice::from_ref(&file.sha256) } else { &file.parts }
}

/// Downloads a file again from its beginning, and returns whether it matches its hash. Unlike [`resume_download`], this
/// function hashes every byte twice, so that it can take each part from a coordinator that has the right bytes.
async fn download_verified(
    client: &Client,
    (file, bytes_max): (&OutputFile, u64),
    (written, path): (&mut File, &Path),
) -> Result<bool> {
    let local = |error| Error::local(&format!("write {}", path.display()), error);
    let truncate = |written: &mut File, bytes| {
        written.set_len(bytes).and_then(|()| written.seek(SeekFrom::Start(bytes))).map_err(local)
    };
    let mut verified = truncate(written, 0)?;
    for part in parts_of(file) {
        let fresh = || Download::new(part, MODEL_BYTES_MAX);
        let mut download = FailoverDownload::new(client, part, fresh());
        loop {
            match download.next_chunk().await? {
                Received::Chunk(chunk) if verified + download.inner.offset() <= bytes_max => {
                    written.write_all(&chunk).map_err(local)?;
                }
                Received::End => break,
                Received::Chunk(_) if download.attempts.is_last() => return Ok(false),
                Received::Chunk(_) | Received::WrongHash => {
                    truncate(written, verified)?;
                    download.start_again(fresh()).await?;
                }
            }
        }
        verified += download.inner.offset();
    }
    written.rewind().map_err(local)?;
    Ok(hash_file(written).map_err(local)?.0.finish()[..] == file.sha256)
}

/// Downloads the missing remainder of a file, and returns whether the whole file matches its hash.
async fn resume_download(
    (client, cipher): (&Client, &Cipher),
    file: &OutputFile,
    (written, path): (&mut File, &Path),
    transfer: &TransferProgress,
) -> Result<bool> {
    let local = |error| Error::local(&format!("write {}", path.display()), error);
    let (mut hasher, mut bytes) = hash_file(written).map_err(local)?;
    transfer.skipped(bytes);
    if cipher.has_key() {
        // All parts but the last are full, and each can be decrypted only as a whole.
        let part_bytes = u64::from(PACK_PART_BYTES_MAX);
        let (missing, mut skipped) =
            (file.parts.iter().skip((bytes / part_bytes) as usize), (bytes % part_bytes) as usize);
        let mut parts = stream::iter(missing)
            .map(|hash| decrypted_part(client, cipher, hash))
            .buffered(CONCURRENT_PARTS);
        while let Some(part) = parts.try_next().await? {
            let new = part.get(std::mem::take(&mut skipped)..).unwrap_or_default();
            bytes += new.len() as u64;
            if bytes > file.bytes {
                return Ok(false);
            }
            hasher.update(new);
            written.write_all(new).map_err(local)?;
            transfer.transferred(new.len() as u64);
        }
        return Ok(bytes == file.bytes && hasher.finish()[..] == file.sha256);
    }
    let mut skipped = bytes;
    for part in parts_of(file) {
        if skipped > 0 {
            // The first message of a download carries the size of the requested part of the file.
            let mut probe = FailoverDownload::unverified(client, part, 0);
            probe.next_chunk().await?;
            let size = probe.inner.size();
            if skipped >= size {
                skipped -= size;
                continue;
            }
        }
        let mut download = FailoverDownload::unverified(client, part, std::mem::take(&mut skipped));
        while let Received::Chunk(chunk) = download.next_chunk().await? {
            bytes += chunk.len() as u64;
            if bytes > file.bytes {
                return Ok(false);
            }
            hasher.update(&chunk);
            written.write_all(&chunk).map_err(local)?;
            transfer.transferred(chunk.len() as u64);
        }
    }
    Ok(bytes == file.bytes && hasher.finish()[..] == file.sha256)
}

/// Downloads and decrypts a part. Its tag and the file's hash cover it, so its own hash is checked only after a
/// failure, when that download moves on to a coordinator that has the right bytes.
async fn decrypted_part(client: &Client, cipher: &Cipher, hash: &[u8]) -> Result<Vec<u8>> {
    let bytes_max = cipher.stored_bytes(PACK_PART_BYTES_MAX.into());
    let (mut download, mut bytes) = (
        FailoverDownload::new(client, hash, Download::new(hash, bytes_max).unverified_from(0)),
        Vec::new(),
    );
    while let Received::Chunk(chunk) = download.next_chunk().await? {
        bytes.reserve_exact((download.inner.size() as usize).saturating_sub(bytes.len()));
        bytes.extend(chunk);
    }
    let key = cipher.clone();
    match run_blocking(move || Ok(key.decrypt(DataRole::Output, bytes))).await? {
        Ok(part) => Ok(part),
        Err(_) => client.download_decrypted(cipher, DataRole::Output, hash).await,
    }
}

/// Hashes a file to its end, and returns the hasher and the length.
pub(crate) fn hash_file(file: &mut File) -> io::Result<(Sha256, u64)> {
    let (mut hasher, mut bytes, mut buffer) = (Sha256::new(), 0, vec![0; READ_BYTES]);
    loop {
        let read = file.read(&mut buffer)?;
        if read == 0 {
            return Ok((hasher, bytes));
        }
        hasher.update(buffer.get(..read).unwrap_or_default());
        bytes += read as u64;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_download_that_cannot_be_renamed_is_removed() {
        let home = tempfile::tempdir().unwrap();
        let (partial, path) = (home.path().join("result.part"), home.path().join("result"));
        fs::write(&partial, "1").unwrap();
        fs::create_dir(&path).unwrap();
        assert!(rename_or_remove(&partial, &path).is_err());
        assert!(!partial.exists());
    }
}
