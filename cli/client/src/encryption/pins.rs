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

fn directory(group: &[&[u8]]) -> Option<PathBuf> {
    Some(cache_dir()?.join("encrypted").join(hex::encode(sha256(group))))
}

impl Pin {
    /// Returns the pin that the hash of `name` identifies, in the directory that the hash of `group` identifies.
    fn named(group: &[&[u8]], name: &[u8]) -> Self {
        Self(directory(group).map(|directory| directory.join(hex::encode(sha256(&[name])))))
    }

    pub(crate) fn of_job(cluster: &[u8], id: &[u8]) -> Self {
        Self::named(&[cluster, b"jobs"], id)
    }

    pub(crate) fn of_volume(cluster: &[u8], owner_key: &[u8], name: &str) -> Self {
        Self::named(&[cluster, b"volumes", owner_key], name.as_bytes())
    }

    /// Gives an account's next key the pins of its volumes. The former key keeps them, in case the rotation fails.
    pub(crate) fn copy_volumes(cluster: &[u8], former_key: &[u8], next_key: &[u8]) {
        let [from, to] = [former_key, next_key].map(|key| directory(&[cluster, b"volumes", key]));
        let Some((from, to)) = from.zip(to) else { return };
        for pin in fs::read_dir(from).into_iter().flatten().flatten() {
            fs::create_dir_all(&to)
                .and_then(|()| fs::copy(pin.path(), to.join(pin.file_name())))
                .ok();
        }
    }

    /// Records the fingerprint of a key, unless there is a pin already. The pin is only a second defence, so failures are ignored.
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
        if described.is_some_and(|fingerprint| fingerprint == pinned) {
            return Ok(());
        }
        Err(Error::refused(format!(
            "this {what} was encrypted, but a coordinator now describes it without its key or with another"
        ))
        .with_hint(format!(": if you have replaced it yourself, delete {}", path.display()))
        .named("tampered"))
    }
}
