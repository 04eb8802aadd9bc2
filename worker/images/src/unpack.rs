//! From a layer's blob to a lower directory of overlayfs. The caller's thread reads and decompresses, a second hashes, a third writes.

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
/// Of PAX headers, long names and sparse maps of one entry, which are held in memory.
const HEADERS_BYTES_MAX: u64 = 1 << 20;
/// After an archive's end. Writers pad to some kilobytes.
const PADDING_BYTES_MAX: u64 = 16 << 20;
/// Of a blob, for one chunk of what it holds. zstd:chunked has a table of contents that yields nothing.
const IDLE_BYTES_MAX: u64 = 64 << 20;
/// Some writers leave out the last file's padding and the two empty blocks, and Docker accepts that.
const ENDING_BYTES: u64 = 1024;
const ID_MAX: u64 = 65535;
const NOBODY: u32 = 65534;

#[derive(Debug, Clone, Copy)]
pub struct Unpacking {
    /// Files get the archive's ids (65534 for those above 65535), setuid bits and, where it can be set, `security.capability`.
    /// Else everything stays the caller's.
    pub owners: bool,
    /// With `owners`, this is added to every user and group id.
    pub first_id: u32,
    /// Opaque folders are marked with `user.overlay.opaque` instead of `trusted.overlay.opaque`.
    pub rootless: bool,
    /// The most bytes on disk, each entry counting at least 4096.
    pub bytes_max: u64,
}

type Chunk = Arc<Vec<u8>>;

struct Chunks {
    receiver: Receiver<Chunk>,
    current: Chunk,
    position: usize,
}

/// Fails instead of reading more than is left, which is set anew for each part of a stream.
struct Rationed<'a, R> {
    inner: R,
    left_bytes: &'a Cell<u64>,
    excess: &'static str,
}

/// Unpacks one layer (tar, gzip or zstd) into an empty folder that nobody else writes to, and answers the bytes it takes.
///
/// Nothing outside the folder is touched, and the folder's own mode stays. Whiteouts get overlayfs's form. Device nodes, other
/// extended attributes, and `dev`, `proc`, `sys` and `.matrixai` at the top are left out.
///
/// # Errors
/// If the SHA-256 of the uncompressed stream is not `diff_id`, or the layer is malformed or exceeds a limit. What the folder holds
/// then must be removed, and never used.
pub fn unpack(blob: impl Read, folder: &Path, diff_id: &Digest, how: Unpacking) -> Result<u64, ImageError> {
    let (to_hash, hashing) = sync_channel::<Chunk>(CHUNKS_WAITING_MAX);
    let (to_write, receiver) = sync_channel(CHUNKS_WAITING_MAX);
    let (read, hash, written) = thread::scope(|scope| {
        let hash = scope.spawn(move || {
            let mut context = Context::new(&SHA256);
            hashing.iter().for_each(|chunk| context.update(&chunk));
            context.finish()
        });
        let written =
            scope.spawn(move || write(Chunks { receiver, current: Chunk::default(), position: 0 }, folder, how));
        // Headers take less than an entry counts, so twice the limit is more than an honest layer has.
        let read = feed(blob, how.bytes_max.saturating_mul(2).saturating_add(PADDING_BYTES_MAX), [to_hash, to_write]);
        (read, hash.join().expect("hashing does not panic"), written.join().expect("writing does not panic"))
    });
    // A stream that breaks also confuses the writer, so it is the cause.
    if let Err(error) = read {
        fail!("the layer {} cannot be read: {error}", digest::text(diff_id));
    }
    let bytes =
        written.map_err(|why| ImageError(format!("the layer {} cannot be unpacked: {why}", digest::text(diff_id))))?;
    if hash.as_ref() != diff_id {
        let (named, found) = (digest::text(diff_id), digest::text(hash.as_ref()));
        fail!("the layer {named} does not match its digest, it has {found}: push or save the image again");
    }
    Ok(bytes)
}

/// Ends early, and well, if the writer has given up.
fn feed(blob: impl Read, bytes_max: u64, senders: [SyncSender<Chunk>; 2]) -> io::Result<()> {
    let left_bytes = &Cell::new(IDLE_BYTES_MAX);
    let excess = "its compressed stream goes on without holding anything";
    let mut plain = stream::decompressed(Rationed { inner: blob, left_bytes, excess })?;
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
            return Err(io::Error::other(format!("it decompresses to more than the {bytes_max} bytes allowed")));
        }
        chunk.truncate(filled);
        let chunk = Arc::new(chunk);
        if senders.iter().any(|sender| sender.send(chunk.clone()).is_err()) {
            return Ok(());
        }
    }
}

fn write(mut chunks: Chunks, folder: &Path, how: Unpacking) -> Result<u64, String> {
    let mut tree = Tree::open(folder, how.rootless, how.bytes_max)
        .map_err(|error| format!("{} does not take it: {error}", folder.display()))?;
    let left_bytes = &Cell::new(HEADERS_BYTES_MAX);
    let inner = chunks.by_ref().chain(io::repeat(0).take(ENDING_BYTES));
    let mut archive =
        tar::Archive::new(Rationed { inner, left_bytes, excess: "an entry has more than 1 MiB of headers" });
    let malformed =
        |error: io::Error| format!("it is no sound tar archive ({}); build the image again", quoted(error.to_string()));
    let mut buffer = vec![0; BUFFER_BYTES];
    for entry in archive.entries().map_err(malformed)? {
        let mut entry = entry.map_err(malformed)?;
        left_bytes.set(u64::MAX);
        let path = entry.path_bytes().into_owned();
        add(&mut tree, &mut entry, &path, how, &mut buffer)
            .and_then(|()| io::copy(&mut entry, &mut io::sink()))
            .map_err(|error| format!("at {}, {error}", quoted(&path)))?;
        left_bytes.set(HEADERS_BYTES_MAX);
    }
    if io::copy(&mut chunks.take(PADDING_BYTES_MAX + 1), &mut io::sink()).map_err(malformed)? > PADDING_BYTES_MAX {
        return Err(format!("more than {PADDING_BYTES_MAX} bytes of padding follow its end"));
    }
    tree.finish(how.owners.then_some(how.first_id)).map_err(|error| format!("its folders cannot be completed: {error}"))
}

fn add(
    tree: &mut Tree,
    entry: &mut Entry<'_, impl Read>,
    path: &[u8],
    how: Unpacking,
    buffer: &mut [u8],
) -> io::Result<()> {
    use EntryType::{Continuous, Directory, Fifo, GNUSparse, Link, Regular, Symlink};
    // Of a sparse file, this is the size with its holes.
    tree.charge(entry.size())?;
    let (kind, names) = (entry.header().entry_type(), components(path));
    let Some((&name, above)) = names.split_last() else { return Ok(()) };
    if let Some(hidden) = name.strip_prefix(b".wh.") {
        let parent = tree.parent(above)?;
        return match hidden {
            b".wh..opq" => tree.make_opaque(&parent),
            // What AUFS kept for itself.
            _ if hidden.starts_with(b".wh.") => Ok(()),
            _ => tree.whiteout(&parent, hidden),
        };
    }
    if !matches!(kind, Regular | Continuous | GNUSparse | Directory | Symlink | Link | Fifo) {
        return Ok(());
    }
    let (attributes, capability) = attributes(entry, how)?;
    let parent = tree.parent(above)?;
    let target = entry.link_name_bytes().unwrap_or_default().into_owned();
    match kind {
        Symlink => tree.symlink(&parent, name, &target, attributes),
        Link => tree.hard_link(&parent, name, &target),
        Fifo => tree.fifo(&parent, name, attributes),
        // The oldest archives mark folders by the slash alone.
        _ if kind == Directory || path.ends_with(b"/") => tree.folder(&parent, name, Some(attributes)).map(drop),
        _ => {
            let mut file = tree.file(&parent, name)?;
            let mut left_bytes = entry.size();
            while left_bytes > 0 {
                let filled = fill(entry, buffer)?;
                if filled == 0 {
                    return Err(io::Error::other("the archive is cut short"));
                }
                file.write_all(&buffer[..filled])?;
                left_bytes = left_bytes.saturating_sub(filled as u64);
            }
            attributes.apply(&file)?;
            if let Some(capability) = capability {
                // Not every file system has it, and most programs run without.
                let _ = fsetxattr(&file, "security.capability", &capability, XattrFlags::empty());
            }
            Ok(())
        }
    }
}

/// With the value of `security.capability`.
fn attributes(entry: &mut Entry<'_, impl Read>, how: Unpacking) -> io::Result<(Attributes, Option<Vec<u8>>)> {
    let (header, owners) = (entry.header(), how.owners);
    // Some writers leave numbers blank.
    let id = |id: io::Result<u64>| how.first_id + id.map_or(0, |id| if id > ID_MAX { NOBODY } else { id as u32 });
    let mut attributes = Attributes {
        owner: owners.then(|| (Uid::from_raw(id(header.uid())), Gid::from_raw(id(header.gid())))),
        mode: Mode::from_raw_mode(header.mode().unwrap_or(0) & if owners { 0o7777 } else { 0o1777 }),
        modified: Timespec { tv_sec: header.mtime().unwrap_or(0).try_into().unwrap_or(0), tv_nsec: 0 },
    };
    let mut capability = None;
    // The `tar` crate cannot read a value that holds a line feed. Such a record is lost, but not those after it.
    for record in entry.pax_extensions()?.into_iter().flatten().flatten() {
        match record.key_bytes() {
            b"SCHILY.xattr.security.capability" if owners => capability = Some(record.value_bytes().to_vec()),
            b"mtime" => attributes.modified = record.value().ok().and_then(time).unwrap_or(attributes.modified),
            key if key.starts_with(b"GNU.sparse.") => {
                return Err(io::Error::other("it is a sparse file in PAX form; pack the layer without --sparse"));
            }
            _ => {}
        }
    }
    Ok((attributes, capability))
}

/// Seconds with a decimal fraction.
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

impl<R: Read> Read for Rationed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left_bytes = self.left_bytes.get();
        if left_bytes == 0 {
            return Err(io::Error::other(self.excess));
        }
        let read = self.inner.by_ref().take(left_bytes).read(buffer)?;
        self.left_bytes.set(left_bytes - read as u64);
        Ok(read)
    }
}
