//! Remembers on this computer which jobs and volumes are encrypted. A coordinator could otherwise describe one as
//! plain, and the next command would send it new lines, files or keystrokes in the clear.

use crate::{
    cache::cache_dir,
    error::{Error, Result},
};
use matrixai_protocol::sha256;
use std::{fs, path::PathBuf};

/// The file that pins one job or volume.
#[derive(Debug)]
pub(crate) struct Pin(Option<PathBuf>);

impl Pin {
    fn named(parts: &[&[u8]]) -> Self {
        Self(
            cache_dir()
                .map(|directory| directory.join("encrypted").join(hex::encode(sha256(parts)))),
        )
    }

    pub(crate) fn of_job(cluster: &[u8], id: &[u8]) -> Self {
        Self::named(&[cluster, b"job", id])
    }

    pub(crate) fn of_volume(cluster: &[u8], owner_key: &[u8], name: &str) -> Self {
        Self::named(&[cluster, b"volume", owner_key, name.as_bytes()])
    }

    /// Records the fingerprint of a key, which may be empty. The pin is only a second defence, so failures are ignored.
    pub(crate) fn set(&self, fingerprint: &[u8]) {
        if let Some((path, directory)) = self
            .0
            .as_ref()
            .and_then(|path| Some((path, path.parent()?)))
            .filter(|(path, _)| !path.exists())
        {
            fs::create_dir_all(directory).and_then(|()| fs::write(path, fingerprint)).ok();
        }
    }

    pub(crate) fn clear(&self) {
        self.0.iter().for_each(|path| drop(fs::remove_file(path)));
    }

    /// Checks a coordinator's description, whose fingerprint is `None` if it claims that there is no encryption.
    pub(crate) fn check(&self, what: &str, described: Option<&[u8]>) -> Result<()> {
        let Some((path, pinned)) =
            self.0.as_ref().and_then(|path| Some((path, fs::read(path).ok()?)))
        else {
            return Ok(());
        };
        if described.is_some_and(|fingerprint| fingerprint.starts_with(&pinned)) {
            return Ok(());
        }
        Err(Error::refused(format!(
            "this {what} was encrypted, but a coordinator now describes it without its key"
        ))
        .with_hint(format!(": if you have replaced it yourself, delete {}", path.display()))
        .named("tampered"))
    }
}
