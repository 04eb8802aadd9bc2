//! Uploads files and image layers of any size as parts, keeping only a few parts in memory.

use super::{Content, TransferProgress, Uploader, upload_cache};
use crate::{Error, Notice, Observer, Result};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use matrixai_encryption::{Cipher, DataRole, TAG_BYTES};
use matrixai_images::FoundImage;
use matrixai_proto::v1;
use matrixai_protocol::{Hash, array::PACK_PART_BYTES_MAX, sha256};
use std::{
    fs::File,
    io::{self, Read},
    path::PathBuf,
    sync::Arc,
};
use tokio::task::spawn_blocking;

const PART_BYTES: u64 = PACK_PART_BYTES_MAX as u64;
/// A file of at least this size gets its own parts, which do not change when other files do.
const LARGE_BYTES: u64 = 4 << 20;
/// The number of parts that are hashed or uploaded concurrently and, below, the number claimed
/// concurrently without an upload.
const UPLOAD_CONCURRENCY: usize = 4;
const CLAIM_CONCURRENCY: usize = 16;

/// A file, directory or symlink to place in the tasks' working directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UploadEntry {
    /// The path relative to the tasks' working directory.
    pub(crate) path: String,
    pub(crate) source: Source,
    /// The size when the file was scanned. If the file grows later, only this much is sent.
    pub(crate) bytes: u64,
    pub(crate) executable: bool,
}

/// The source of the contents of a file, directory or link that is uploaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// A file that the user named, which must still be readable at upload time.
    Explicit(PathBuf),
    /// A file found in the project directory, which is skipped if it has disappeared.
    Discovered(PathBuf),
    /// Contents held in memory, because they can be read only once or must match a hash that was
    /// already computed.
    Buffered(Arc<Vec<u8>>),
    /// An empty directory.
    Folder,
    /// A symbolic link with this target, in its portable form.
    Link(String),
}

type Reader = Box<dyn Read + Send>;

/// The uploader of a job's parts, and the key with which they are encrypted.
pub(crate) type PartTarget<'a> = (&'a Uploader<'a>, &'a Cipher);

impl UploadEntry {
    pub(crate) const fn is_file(&self) -> bool {
        !matches!(self.source, Source::Folder | Source::Link(_))
    }

    /// Opens the contents; `None` for a directory, a symlink, or a discovered file that has
    /// disappeared.
    fn open(&self, observer: &dyn Observer) -> Result<Option<Reader>> {
        let path = match &self.source {
            Source::Buffered(bytes) => return Ok(Some(Box::new(io::Cursor::new(bytes.to_vec())))),
            Source::Explicit(path) | Source::Discovered(path) => path,
            Source::Folder | Source::Link(_) => return Ok(None),
        };
        match File::open(path) {
            Ok(file) => Ok(Some(Box::new(file.take(self.bytes)))),
            Err(error) if matches!(self.source, Source::Discovered(_)) => {
                observer.notice(Notice::FileSkipped {
                    path: self.path.clone(),
                    reason: error.to_string(),
                });
                Ok(None)
            }
            Err(error) => Err(Error::local(&format!("read {}", path.display()), error)),
        }
    }

    fn as_sent(&self, bytes: u64) -> v1::PackedFile {
        v1::PackedFile { path: self.path.clone(), bytes, executable: self.executable }
    }
}

/// Uploads files: small ones packed together, then each large one separately.
pub(crate) async fn files(
    store: PartTarget<'_>,
    files: &[UploadEntry],
    transfer: &TransferProgress,
) -> Result<v1::Pack> {
    let (large, small): (Vec<&UploadEntry>, Vec<&UploadEntry>) =
        files.iter().partition(|file| file.bytes >= LARGE_BYTES);
    let together = stream::iter(group_small_files(&small)).map(|group| async move {
        let observer = Arc::clone(store.0.client.observer());
        let (files, bytes) = run_blocking(move || concatenate(&group, &*observer)).await?;
        let part = if bytes.is_empty() { None } else { Some(part(store, bytes, transfer).await?) };
        Ok::<_, Error>((files, part))
    });
    let mut pack = v1::Pack::default();
    for UploadEntry { path, source, .. } in files {
        match source {
            Source::Folder => pack.folders.push(path.clone()),
            Source::Link(target) => {
                pack.links.push(v1::PackedLink { path: path.clone(), target: target.clone() })
            }
            Source::Explicit(_) | Source::Discovered(_) | Source::Buffered(_) => {}
        }
    }
    for (files, part) in together.buffered(UPLOAD_CONCURRENCY).try_collect::<Vec<_>>().await? {
        pack.files.extend(files);
        pack.parts.extend(part);
    }
    for file in large {
        let name = match &file.source {
            Source::Explicit(path) | Source::Discovered(path) => upload_cache::cache_key(path, &[]),
            Source::Buffered(_) | Source::Folder | Source::Link(_) => None,
        };
        let parts = match claim_existing(store, name, file.bytes, transfer).await {
            Some(parts) => parts,
            None => match file.open(&**store.0.client.observer())? {
                Some(reader) => parts(store, (reader, &file.path), name, transfer).await?,
                None => continue,
            },
        };
        pack.files.push(file.as_sent(bytes_in(&parts)));
        pack.parts.extend(parts);
    }
    Ok(pack)
}

/// Uploads the blob of one of a container image's layers.
pub(crate) async fn layer(
    store: PartTarget<'_>,
    image: &Arc<FoundImage>,
    index: usize,
    transfer: &TransferProgress,
) -> Result<Vec<v1::PackPart>> {
    let Some(layer) = image.layers.get(index) else { return Ok(Vec::new()) };
    // The cache key for an archive includes the file's metadata, because a damaged archive may have
    // been rewritten with the same layer ids.
    let archived = || upload_cache::cache_key(image.file.as_ref()?, &layer.diff_id);
    let name = layer.digest.or_else(archived);
    if let Some(parts) = claim_existing(store, name, layer.bytes, transfer).await {
        return Ok(parts);
    }
    let (image, what) = (Arc::clone(image), format!("layer {} of the image", index + 1));
    let reader = run_blocking(move || {
        image.open(index).map_err(|error| Error::local("read the image", error))
    })
    .await?;
    let parts = parts(store, (Box::new(reader.take(layer.bytes)), &what), name, transfer).await?;
    if bytes_in(&parts) < layer.bytes {
        return Err(Error::local(&format!("read {what}"), "it is shorter than its declared size"));
    }
    Ok(parts)
}

/// Returns the parts of an earlier upload of the same content if the cluster still has them all,
/// and grants this job's readers access to them.
async fn claim_existing(
    store: PartTarget<'_>,
    name: Option<Hash>,
    bytes: u64,
    transfer: &TransferProgress,
) -> Option<Vec<v1::PackPart>> {
    let parts = upload_cache::parts_of(&cacheable(store, name)?)
        .filter(|parts| bytes_in(parts) == bytes)?;
    let claims = stream::iter(parts.clone()).map(|part| async move {
        let Ok(hash) = part.sha256.try_into() else { return false };
        store.0.claim(hash, part.bytes.into()).await
    });
    claims.buffer_unordered(CLAIM_CONCURRENCY).all(std::future::ready).await.then(|| {
        transfer.skipped(bytes);
        parts
    })
}

/// Returns the name under which parts are cached. Encrypted parts have none, because no other job has their key.
fn cacheable(store: PartTarget<'_>, name: Option<Hash>) -> Option<Hash> {
    name.filter(|_| !store.1.has_key())
}

/// Uploads everything from a reader as parts, and caches the list of parts under `name`.
async fn parts(
    store: PartTarget<'_>,
    (reader, what): (Reader, &str),
    name: Option<Hash>,
    transfer: &TransferProgress,
) -> Result<Vec<v1::PackPart>> {
    let read = stream::try_unfold(reader, |mut reader| {
        let action = format!("read {what}");
        run_blocking(move || {
            let mut bytes = Vec::with_capacity(PART_BYTES as usize + TAG_BYTES);
            let read = reader.by_ref().take(PART_BYTES).read_to_end(&mut bytes);
            Ok((read.map_err(|error| Error::local(&action, error))? > 0).then_some((bytes, reader)))
        })
    });
    let parts: Vec<_> = read
        .map_ok(|bytes| part(store, bytes, transfer))
        .try_buffered(UPLOAD_CONCURRENCY)
        .try_collect()
        .await?;
    if let Some(name) = cacheable(store, name) {
        upload_cache::record(&name, &parts);
    }
    Ok(parts)
}

async fn part(
    store: PartTarget<'_>,
    bytes: Vec<u8>,
    transfer: &TransferProgress,
) -> Result<v1::PackPart> {
    let (size, cipher) = (bytes.len() as u32, store.1.clone());
    let (hash, bytes) = run_blocking(move || {
        let bytes = cipher.encrypt(DataRole::Input, bytes);
        Ok((sha256(&[&bytes]), bytes))
    })
    .await?;
    store.0.put_hashed(hash, Content::Memory(Arc::new(bytes)), transfer).await?;
    Ok(v1::PackPart { sha256: hash.to_vec(), bytes: size })
}

/// Splits small files into consecutive groups that each fit into one part.
fn group_small_files(small: &[&UploadEntry]) -> Vec<Vec<UploadEntry>> {
    let (mut batches, mut bytes): (Vec<Vec<UploadEntry>>, u64) = (Vec::new(), 0);
    for &file in small {
        bytes += file.bytes;
        match batches.last_mut().filter(|_| bytes <= PART_BYTES) {
            Some(group) => group.push(file.clone()),
            None => {
                batches.push(vec![file.clone()]);
                bytes = file.bytes;
            }
        }
    }
    batches
}

/// Reads a group of files, and returns their current sizes and their concatenated contents.
fn concatenate(
    group: &[UploadEntry],
    observer: &dyn Observer,
) -> Result<(Vec<v1::PackedFile>, Vec<u8>)> {
    let (mut files, mut bytes) = (Vec::new(), Vec::new());
    for file in group {
        let Some(mut reader) = file.open(observer)? else { continue };
        let read = reader.read_to_end(&mut bytes);
        files.push(file.as_sent(
            read.map_err(|error| Error::local(&format!("read {}", file.path), error))? as u64,
        ));
    }
    Ok((files, bytes))
}

fn bytes_in(parts: &[v1::PackPart]) -> u64 {
    parts.iter().map(|part| u64::from(part.bytes)).sum()
}

/// Runs reading or hashing on a blocking thread, concurrently with the uploads.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    spawn_blocking(work).await.map_err(|error| Error::local("read the files to upload", error))?
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Silent;
    use std::fs;

    fn file(source: Source, bytes: u64) -> UploadEntry {
        UploadEntry { path: "a".to_owned(), source, bytes, executable: false }
    }

    #[test]
    fn no_part_of_small_files_is_too_large() {
        let files = vec![file(Source::Discovered("a".into()), 3 << 20); 11];
        let batches = group_small_files(&files.iter().collect::<Vec<_>>());
        assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [5, 5, 1]);
    }

    #[test]
    fn files_may_change_between_being_found_and_being_sent() {
        let folder = tempfile::tempdir().unwrap();
        let (there, gone) = (folder.path().join("there"), folder.path().join("gone"));
        fs::write(&there, "1234").unwrap();
        let found = [(&there, 2), (&gone, 5), (&there, 9)]
            .map(|(path, bytes)| file(Source::Discovered(path.clone()), bytes));
        let (files, bytes) = concatenate(&found, &Silent).unwrap();
        assert_eq!(
            (files.iter().map(|file| file.bytes).collect::<Vec<_>>(), bytes),
            (vec![2, 4], b"121234".to_vec())
        );
        assert!(concatenate(&[file(Source::Explicit(gone), 5)], &Silent).is_err());
    }
}
