//! The programs that this coordinator serves: its own executable, and those of a release bundle.
//! Machines that are being shared download one and verify it against its hash.

pub(crate) mod bundle;

use ring::digest::{Context, Digest, SHA256};
use std::io;
use tokio::{fs::File, io::AsyncReadExt as _, sync::OnceCell};

/// The number of bytes of a program that are read at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// Opens the running executable, even if an upgrade has since replaced the file.
pub(crate) async fn open() -> io::Result<File> {
    File::open("/proc/self/exe").await
}

/// Reads the next chunk of a program. Returns `None` at the end.
pub(crate) async fn chunk(file: &mut File) -> io::Result<Option<Vec<u8>>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    Ok((file.read_buf(&mut chunk).await? > 0).then_some(chunk))
}

/// Returns the executable's SHA-256, which is computed on first use. The computation continues if
/// the caller gives up, so that a page whose request has timed out works when it is reloaded.
pub(crate) async fn hash() -> io::Result<&'static [u8]> {
    static HASH: OnceCell<Digest> = OnceCell::const_new();
    tokio::spawn(HASH.get_or_try_init(compute_hash)).await?.map(Digest::as_ref)
}

async fn compute_hash() -> io::Result<Digest> {
    let (mut file, mut hash) = (open().await?, Context::new(&SHA256));
    while let Some(chunk) = chunk(&mut file).await? {
        hash.update(&chunk);
    }
    Ok(hash.finish())
}
