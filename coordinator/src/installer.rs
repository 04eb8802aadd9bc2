//! This very program as a file, for machines that are to be shared: they fetch it from a coordinator, and check it against its hash.

use ring::digest::{Context, Digest, SHA256};
use std::io;
use tokio::{fs::File, io::AsyncReadExt as _, sync::OnceCell};

/// Bytes that are read at once.
const CHUNK_BYTES: usize = 256 << 10;

/// The file that runs, also after an upgrade has put another in its place.
pub(crate) async fn open() -> io::Result<File> {
    File::open("/proc/self/exe").await
}

/// Its next bytes; none at its end.
pub(crate) async fn chunk(file: &mut File) -> io::Result<Option<Vec<u8>>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    Ok((file.read_buf(&mut chunk).await? > 0).then_some(chunk))
}

/// Its SHA-256, computed when it is first asked for.
pub(crate) async fn hash() -> io::Result<&'static [u8]> {
    static HASH: OnceCell<Digest> = OnceCell::const_new();
    let computed = async || {
        let (mut file, mut hash) = (open().await?, Context::new(&SHA256));
        while let Some(chunk) = chunk(&mut file).await? {
            hash.update(&chunk);
        }
        Ok(hash.finish())
    };
    HASH.get_or_try_init(computed).await.map(Digest::as_ref)
}
