//! Files and layers of any size on their way to the cluster, in parts of which only a few are in memory.

use super::{Store, sent};
use crate::error::{CliError, Result};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::ProgressBar;
use matrixai_images::FoundImage;
use matrixai_proto::v1;
use matrixai_protocol::{Hash, array::PACK_PART_BYTES_MAX, sha256};
use std::{
    fs::{self, File},
    io::{self, Read},
    path::PathBuf,
    sync::Arc,
};
use tokio::task::spawn_blocking;

const PART_BYTES: u64 = PACK_PART_BYTES_MAX as u64;
/// A file of so many bytes has parts of its own, which stay the same when other files change.
const LARGE_BYTES: u64 = 4 << 20;
/// Parts that are hashed or sent at once, and those that are only named.
const SENT_AT_ONCE: usize = 4;
const CLAIMED_AT_ONCE: usize = 16;

/// A file that tasks find in their folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Packed {
    /// In that folder.
    pub(crate) path: String,
    pub(crate) source: Source,
    /// When it was found; of one that grows no more is sent.
    pub(crate) bytes: u64,
    pub(crate) executable: bool,
}

/// Where its bytes are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// A file that was asked for.
    Named(PathBuf),
    /// One that lay in the folder, and is not missed when it has gone.
    Found(PathBuf),
    /// What can be read only once, or was hashed and has to stay as it was.
    Read(Arc<Vec<u8>>),
    /// An empty folder.
    Folder,
    /// A symbolic link with this target, in its portable form.
    Link(String),
}

type Reader = Box<dyn Read + Send>;

impl Packed {
    pub(crate) const fn is_file(&self) -> bool {
        !matches!(self.source, Source::Folder | Source::Link(_))
    }

    /// None where it has gone and is not missed.
    fn open(&self) -> Result<Option<Reader>> {
        let path = match &self.source {
            Source::Read(bytes) => return Ok(Some(Box::new(io::Cursor::new(bytes.to_vec())))),
            Source::Named(path) | Source::Found(path) => path,
            Source::Folder | Source::Link(_) => return Ok(None),
        };
        match File::open(path) {
            Ok(file) => Ok(Some(Box::new(file.take(self.bytes)))),
            Err(error) if matches!(self.source, Source::Found(_)) => {
                crate::output::note(&format!("not sent: {} ({error})", self.path));
                Ok(None)
            }
            Err(error) => Err(CliError::local(&format!("read {}", path.display()), error)),
        }
    }

    fn as_sent(&self, bytes: u64) -> v1::PackedFile {
        v1::PackedFile { path: self.path.clone(), bytes, executable: self.executable }
    }
}

/// Stores files: the small ones together, then each large one by itself.
pub(crate) async fn files(store: &Store<'_>, files: &[Packed], bar: &ProgressBar) -> Result<v1::Pack> {
    let (large, small): (Vec<&Packed>, Vec<&Packed>) = files.iter().partition(|file| file.bytes >= LARGE_BYTES);
    let together = stream::iter(groups(&small)).map(|group| async move {
        let (files, bytes) = apart(move || joined(&group)).await?;
        let part = if bytes.is_empty() { None } else { Some(part(store, bytes, bar).await?) };
        Ok::<_, CliError>((files, part))
    });
    let mut pack = v1::Pack::default();
    for Packed { path, source, .. } in files {
        match source {
            Source::Folder => pack.folders.push(path.clone()),
            Source::Link(target) => pack.links.push(v1::PackedLink { path: path.clone(), target: target.clone() }),
            Source::Named(_) | Source::Found(_) | Source::Read(_) => {}
        }
    }
    for (files, part) in together.buffered(SENT_AT_ONCE).try_collect::<Vec<_>>().await? {
        pack.files.extend(files);
        pack.parts.extend(part);
    }
    for file in large {
        let name = match &file.source {
            Source::Named(path) | Source::Found(path) => fs::metadata(path).ok().and_then(|at| sent::name_of(&at, &[])),
            Source::Read(_) | Source::Folder | Source::Link(_) => None,
        };
        let parts = match claimed(store, name, file.bytes, bar).await {
            Some(parts) => parts,
            None => match file.open()? {
                Some(reader) => parts(store, (reader, &file.path), name, bar).await?,
                None => continue,
            },
        };
        pack.files.push(file.as_sent(bytes_in(&parts)));
        pack.parts.extend(parts);
    }
    Ok(pack)
}

/// Stores the blob of one of an image's layers.
pub(crate) async fn layer(
    store: &Store<'_>,
    image: &Arc<FoundImage>,
    index: usize,
    bar: &ProgressBar,
) -> Result<Vec<v1::PackPart>> {
    let Some(layer) = image.layers.get(index) else { return Ok(Vec::new()) };
    // An archive is not taken at its word: one that was damaged may have been written anew.
    let archived = || sent::name_of(&fs::metadata(image.file.as_ref()?).ok()?, &layer.diff_id);
    let name = layer.digest.or_else(archived);
    if let Some(parts) = claimed(store, name, layer.bytes, bar).await {
        return Ok(parts);
    }
    let (image, what) = (Arc::clone(image), format!("layer {} of the image", index + 1));
    let reader = apart(move || image.open(index).map_err(|error| CliError::local("read the image", error))).await?;
    let parts = parts(store, (Box::new(reader.take(layer.bytes)), &what), name, bar).await?;
    if bytes_in(&parts) < layer.bytes {
        return Err(CliError::local(&format!("read {what}"), "it ends too early"));
    }
    Ok(parts)
}

/// The parts in which something was sent before, if the cluster has them all: they are this job's then, too.
async fn claimed(store: &Store<'_>, name: Option<Hash>, bytes: u64, bar: &ProgressBar) -> Option<Vec<v1::PackPart>> {
    let parts = sent::parts_of(&name?).filter(|parts| bytes_in(parts) == bytes)?;
    let claims = stream::iter(parts.clone()).map(|part| async move {
        let Ok(hash) = part.sha256.try_into() else { return false };
        store.claim(hash, part.bytes.into()).await
    });
    claims.buffer_unordered(CLAIMED_AT_ONCE).all(std::future::ready).await.then(|| {
        bar.dec_length(bytes);
        parts
    })
}

/// Stores all that a reader has, and notes the parts under a name.
async fn parts(
    store: &Store<'_>,
    (reader, what): (Reader, &str),
    name: Option<Hash>,
    bar: &ProgressBar,
) -> Result<Vec<v1::PackPart>> {
    let read = stream::try_unfold(reader, |mut reader| {
        let doing = format!("read {what}");
        apart(move || {
            let mut bytes = Vec::with_capacity(PART_BYTES as usize);
            let read = reader.by_ref().take(PART_BYTES).read_to_end(&mut bytes);
            Ok((read.map_err(|error| CliError::local(&doing, error))? > 0).then_some((bytes, reader)))
        })
    });
    let parts: Vec<_> = read.map_ok(|bytes| part(store, bytes, bar)).try_buffered(SENT_AT_ONCE).try_collect().await?;
    if let Some(name) = name {
        sent::note(&name, &parts);
    }
    Ok(parts)
}

async fn part(store: &Store<'_>, bytes: Vec<u8>, bar: &ProgressBar) -> Result<v1::PackPart> {
    let (hash, bytes) = apart(move || Ok((sha256(&[&bytes]), bytes))).await?;
    let size = bytes.len() as u32;
    store.put_hashed(hash, Arc::new(bytes), bar).await?;
    Ok(v1::PackPart { sha256: hash.to_vec(), bytes: size })
}

/// As many files as fit into a part, again and again.
fn groups(small: &[&Packed]) -> Vec<Vec<Packed>> {
    let (mut groups, mut bytes): (Vec<Vec<Packed>>, u64) = (Vec::new(), 0);
    for &file in small {
        bytes += file.bytes;
        match groups.last_mut().filter(|_| bytes <= PART_BYTES) {
            Some(group) => group.push(file.clone()),
            None => {
                groups.push(vec![file.clone()]);
                bytes = file.bytes;
            }
        }
    }
    groups
}

/// Files as they are now, and their bytes one behind the other.
fn joined(group: &[Packed]) -> Result<(Vec<v1::PackedFile>, Vec<u8>)> {
    let (mut files, mut bytes) = (Vec::new(), Vec::new());
    for file in group {
        let Some(mut reader) = file.open()? else { continue };
        let read = reader.read_to_end(&mut bytes);
        files.push(file.as_sent(read.map_err(|error| CliError::local(&format!("read {}", file.path), error))? as u64));
    }
    Ok((files, bytes))
}

fn bytes_in(parts: &[v1::PackPart]) -> u64 {
    parts.iter().map(|part| u64::from(part.bytes)).sum()
}

/// Reading and hashing go on beside the sending.
async fn apart<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    spawn_blocking(work).await.map_err(|error| CliError::local("read what is sent", error))?
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn file(source: Source, bytes: u64) -> Packed {
        Packed { path: "a".to_owned(), source, bytes, executable: false }
    }

    #[test]
    fn no_part_of_small_files_is_too_large() {
        let files = vec![file(Source::Found("a".into()), 3 << 20); 11];
        let groups = groups(&files.iter().collect::<Vec<_>>());
        assert_eq!(groups.iter().map(Vec::len).collect::<Vec<_>>(), [5, 5, 1]);
    }

    #[test]
    fn files_may_change_between_being_found_and_being_sent() {
        let folder = tempfile::tempdir().unwrap();
        let (there, gone) = (folder.path().join("there"), folder.path().join("gone"));
        fs::write(&there, "1234").unwrap();
        let found =
            [(&there, 2), (&gone, 5), (&there, 9)].map(|(path, bytes)| file(Source::Found(path.clone()), bytes));
        let (files, bytes) = joined(&found).unwrap();
        assert_eq!((files.iter().map(|file| file.bytes).collect::<Vec<_>>(), bytes), (vec![2, 4], b"121234".to_vec()));
        assert!(joined(&[file(Source::Named(gone), 5)]).is_err());
    }
}
