//! The image with which a worker tests that it can run containers. It needs no program, because a
//! container's first process is the worker's own.

use std::io;
use tar::{Builder, EntryType, Header};

/// Returns the only layer of the probe image as a tar archive. It contains a directory and a file
/// owned by a non-root user.
///
/// # Errors
/// Does not fail in practice, because the archive is written to memory.
pub fn sample_layer() -> io::Result<Vec<u8>> {
    let mut archive = Builder::new(Vec::new());
    for (path, kind, owner, bytes) in [
        ("srv", EntryType::Directory, 0, &b""[..]),
        ("srv/sample", EntryType::Regular, 1_000, b"sample\n"),
    ] {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(0o755);
        header.set_uid(owner);
        header.set_gid(owner);
        header.set_mtime(0);
        header.set_size(bytes.len() as u64);
        archive.append_data(&mut header, path, bytes)?;
    }
    archive.into_inner()
}
