//! Unpacks a layer blob into an overlayfs lower directory. The caller's thread reads and
//! decompresses, a second thread hashes, and a third writes.

use crate::{
    digest::{self, Digest},
    error::{ImageError, fail, quoted},
    stream::{self, BUFFER_BYTES, components},
    tree::{Attributes, Tree},
};
use ring::digest::{Context, SHA256};
use rustix::fs::{Gid, Mode, Timespec, Uid, XattrFlags, fsetxattr};
use std::{
    cell::Cell,
    io::{self, Read, Write},
    path::Path,
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
};
use tar::{Entry, EntryType};

const CHUNKS_WAITING_MAX: usize = 16;
/// The maximum size of one entry's PAX headers, long names and sparse maps, which are held in
/// memory.
const HEADERS_BYTES_MAX: u64 = 1 << 20;
/// The maximum padding after the end of an archive. Tar writers normally add a few kilobytes.
const PADDING_BYTES_MAX: u64 = 16 << 20;
/// The maximum compressed input consumed per chunk of output. It is generous because zstd:chunked
/// has a table of contents that produces no output.
const IDLE_BYTES_MAX: u64 = 64 << 20;
/// The number of zero bytes appended to the stream. Some writers omit the last file's padding and
/// the two end blocks, and Docker accepts that.
const ENDING_BYTES: u64 = 1024;
const ID_MAX: u64 = 65535;
const NOBODY: u32 = 65534;

#[derive(Debug, Clone, Copy)]
pub struct UnpackOptions {
    /// Whether files get the archive's owner IDs (65534 for those above 65535), setuid bits and,
    /// where possible, `security.capability`. Otherwise the caller owns everything.
    pub owners: bool,
    /// The offset added to every user and group ID if `owners` is set.
    pub first_id: u32,
    /// Whether opaque directories are marked with `user.overlay.opaque` instead of
    /// `trusted.overlay.opaque`.
    pub rootless: bool,
    /// The maximum disk usage in bytes. Each entry counts as at least 4096.
    pub bytes_max: u64,
}

type Chunk = Arc<Vec<u8>>;

struct Chunks {
    receiver: Receiver<Chunk>,
    current: Chunk,
    position: usize,
}

/// A reader that fails when its byte budget is exhausted. The caller resets the budget for each
/// part of a stream.
struct LimitedReader<'a, R> {
    inner: R,
    left_bytes: &'a Cell<u64>,
    limit_message: &'static str,
}

/// Unpacks one layer (tar, gzip or zstd) into an empty directory that no other process writes to,
/// and returns its disk usage in bytes.
///
/// Nothing outside the directory is touched, and the directory's own mode is unchanged. Whiteouts
/// are converted to the overlayfs format. Device nodes, other extended attributes, and the
/// top-level `dev`, `proc`, `sys` and `.matrixai` are omitted.
///
/// # Errors
/// Fails if the SHA-256 of the uncompressed stream is not `diff_id`, or if the layer is malformed
/// or exceeds a limit. The directory's contents must then be removed and never used.
pub fn unpack(
    blob: impl Read,
    dir: &Path,
    diff_id: &Digest,
    options: UnpackOptions,
) -> Result<u64, ImageError> {
    let (to_hash, hashing) = sync_channel::<Chunk>(CHUNKS_WAITING_MAX);
    let (to_write, receiver) = sync_channel(CHUNKS_WAITING_MAX);
    let (read, hash, written) = thread::scope(|scope| {
        let hash = scope.spawn(move || {
            let mut context = Context::new(&SHA256);
            hashing.iter().for_each(|chunk| context.update(&chunk));
            context.finish()
        });
        let written = scope.spawn(move || {
            write(Chunks { receiver, current: Chunk::default(), position: 0 }, dir, options)
        });
        // An entry's headers are smaller than its charged size, so a legitimate layer's stream is
        // less than twice the disk limit.
        let read = feed(
            blob,
            options.bytes_max.saturating_mul(2).saturating_add(PADDING_BYTES_MAX),
            [to_hash, to_write],
        );
        (
            read,
            hash.join().expect("hashing does not panic"),
            written.join().expect("writing does not panic"),
        )
    });
    // Report a read error first, because a broken stream also makes the writer fail.
    if let Err(error) = read {
        fail!("the layer {} cannot be read: {error}", digest::text(diff_id));
    }
    let bytes = written.map_err(|reason| {
        ImageError(format!("the layer {} cannot be unpacked: {reason}", digest::text(diff_id)))
    })?;
    if hash.as_ref() != diff_id {
        let (named, found) = (digest::text(diff_id), digest::text(hash.as_ref()));
        fail!(
            "the layer {named} does not match its digest (computed {found}): push or save the \
             image again"
        );
    }
    Ok(bytes)
}

/// Decompresses the blob and sends its chunks to the hasher and the writer. Returns `Ok` early if
/// the writer has stopped.
fn feed(blob: impl Read, bytes_max: u64, senders: [SyncSender<Chunk>; 2]) -> io::Result<()> {
    let left_bytes = &Cell::new(IDLE_BYTES_MAX);
    let limit_message = "the compressed stream continues without producing any data";
    let mut plain = stream::decompressed(LimitedReader { inner: blob, left_bytes, limit_message })?;
    let mut bytes = 0u64;
    loop {
        let mut chunk = vec![0; BUFFER_BYTES];
        let filled = fill(&mut plain, &mut chunk)?;
        if filled == 0 {
            return Ok(());
        }
        left_bytes.set(IDLE_BYTES_MAX);
        bytes += filled as u64;
        if bytes > bytes_max {
            return Err(io::Error::other(format!(
                "it decompresses to more than the {bytes_max} bytes allowed"
            )));
        }
        chunk.truncate(filled);
        let chunk = Arc::new(chunk);
        if senders.iter().any(|sender| sender.send(chunk.clone()).is_err()) {
            return Ok(());
        }
    }
}

fn write(mut chunks: Chunks, dir: &Path, options: UnpackOptions) -> Result<u64, String> {
    let mut tree = Tree::open(dir, options.rootless, options.bytes_max)
        .map_err(|error| format!("cannot write to {}: {error}", dir.display()))?;
    let left_bytes = &Cell::new(HEADERS_BYTES_MAX);
    let inner = chunks.by_ref().chain(io::repeat(0).take(ENDING_BYTES));
    let mut archive = tar::Archive::new(LimitedReader {
        inner,
        left_bytes,
        limit_message: "an entry has more than 1 MiB of headers",
    });
    let malformed = |error: io::Error| {
        format!(
            "it is not a valid tar archive ({}); build the image again",
            quoted(error.to_string())
        )
    };
    let mut buffer = vec![0; BUFFER_BYTES];
    for entry in archive.entries().map_err(malformed)? {
        let mut entry = entry.map_err(malformed)?;
        left_bytes.set(u64::MAX);
        let path = entry.path_bytes().into_owned();
        add(&mut tree, &mut entry, &path, options, &mut buffer)
            .and_then(|()| io::copy(&mut entry, &mut io::sink()))
            .map_err(|error| format!("at {}, {error}", quoted(&path)))?;
        left_bytes.set(HEADERS_BYTES_MAX);
    }
    if io::copy(&mut chunks.take(PADDING_BYTES_MAX + 1), &mut io::sink()).map_err(malformed)?
        > PADDING_BYTES_MAX
    {
        return Err(format!(
            "more than {PADDING_BYTES_MAX} bytes of padding follow the end of the archive"
        ));
    }
    tree.finish(options.owners.then_some(options.first_id))
        .map_err(|error| format!("its directories cannot be finalised: {error}"))
}

fn add(
    tree: &mut Tree,
    entry: &mut Entry<'_, impl Read>,
    path: &[u8],
    options: UnpackOptions,
    buffer: &mut [u8],
) -> io::Result<()> {
    use EntryType::{Continuous, Directory, Fifo, GNUSparse, Link, Regular, Symlink};
    // For a sparse file, the size that counts against the layer's size limit includes the holes.
    tree.charge(entry.size())?;
    let (kind, names) = (entry.header().entry_type(), components(path));
    let Some((&name, above)) = names.split_last() else { return Ok(()) };
    if let Some(hidden) = name.strip_prefix(b".wh.") {
        let parent = tree.parent(above)?;
        return match hidden {
            b".wh..opq" => tree.make_opaque(&parent),
            // Skip AUFS's internal metadata.
            _ if hidden.starts_with(b".wh.") => Ok(()),
            _ => tree.whiteout(&parent, hidden),
        };
    }
    if !matches!(kind, Regular | Continuous | GNUSparse | Directory | Symlink | Link | Fifo) {
        return Ok(());
    }
    let (attributes, capability) = attributes(entry, options)?;
    let parent = tree.parent(above)?;
    let target = entry.link_name_bytes().unwrap_or_default().into_owned();
    match kind {
        Symlink => tree.symlink(&parent, name, &target, attributes),
        Link => tree.hard_link(&parent, name, &target),
        Fifo => tree.fifo(&parent, name, attributes),
        // The oldest tar formats mark directories only by a trailing slash.
        _ if kind == Directory || path.ends_with(b"/") => {
            tree.create_dir(&parent, name, Some(attributes)).map(drop)
        }
        _ => {
            let mut file = tree.file(&parent, name)?;
            let mut left_bytes = entry.size();
            while left_bytes > 0 {
                let filled = fill(entry, buffer)?;
                if filled == 0 {
                    return Err(io::Error::other("the archive is truncated"));
                }
                file.write_all(&buffer[..filled])?;
                left_bytes = left_bytes.saturating_sub(filled as u64);
            }
            attributes.apply(&file)?;
            if let Some(capability) = capability {
                // Ignore errors: not every file system supports file capabilities, and most
                // programs run without them.
                let _ = fsetxattr(&file, "security.capability", &capability, XattrFlags::empty());
            }
            Ok(())
        }
    }
}

/// Returns a tar entry's file attributes and the value of its extended attribute
/// `security.capability`.
fn attributes(
    entry: &mut Entry<'_, impl Read>,
    options: UnpackOptions,
) -> io::Result<(Attributes, Option<Vec<u8>>)> {
    let (header, owners) = (entry.header(), options.owners);
    // Some tar writers leave numeric fields blank.
    let id = |id: io::Result<u64>| {
        options.first_id + id.map_or(0, |id| if id > ID_MAX { NOBODY } else { id as u32 })
    };
    let mut attributes = Attributes {
        owner: owners.then(|| (Uid::from_raw(id(header.uid())), Gid::from_raw(id(header.gid())))),
        mode: Mode::from_raw_mode(
            header.mode().unwrap_or(0) & if owners { 0o7777 } else { 0o1777 },
        ),
        modified: Timespec {
            tv_sec: header.mtime().unwrap_or(0).try_into().unwrap_or(0),
            tv_nsec: 0,
        },
    };
    let mut capability = None;
    // The `tar` crate cannot read a PAX value that contains a line feed. Such a record is skipped,
    // but later records are still read.
    for record in entry.pax_extensions()?.into_iter().flatten().flatten() {
        match record.key_bytes() {
            b"SCHILY.xattr.security.capability" if owners => {
                capability = Some(record.value_bytes().to_vec())
            }
            b"mtime" => {
                attributes.modified =
                    record.value().ok().and_then(time).unwrap_or(attributes.modified)
            }
            key if key.starts_with(b"GNU.sparse.") => {
                return Err(io::Error::other(
                    "it is a sparse file in PAX form; pack the layer without --sparse",
                ));
            }
            _ => {}
        }
    }
    Ok((attributes, capability))
}

/// Parses a timestamp in seconds with an optional decimal fraction.
fn time(text: &str) -> Option<Timespec> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let nanoseconds: u32 = format!("{fraction:0<9.9}").parse().ok()?;
    Some(Timespec { tv_sec: seconds.parse().ok()?, tv_nsec: nanoseconds.into() })
}

/// Reads until the buffer is full or the stream ends.
fn fill(reader: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match reader.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position == self.current.len() {
            let Ok(next) = self.receiver.recv() else { return Ok(0) };
            (self.current, self.position) = (next, 0);
        }
        let read = (&self.current[self.position..]).read(buffer)?;
        self.position += read;
        Ok(read)
    }
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left_bytes = self.left_bytes.get();
        if left_bytes == 0 {
            return Err(io::Error::other(self.limit_message));
        }
        let read = self.inner.by_ref().take(left_bytes).read(buffer)?;
        self.left_bytes.set(left_bytes - read as u64);
        Ok(read)
    }
}
