//! Discovers the cluster of a `matrixai up` that this user is running. If no cluster is specified
//! and nothing listens at the default address, subcommands connect to that cluster and sign as its
//! buyer account.
//!
//! `up` holds a lock on a file in the user's state directory, so a file left by a killed process is
//! ignored.

use crate::output;
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    net::TcpStream,
    path::{Path, PathBuf},
    time::Duration,
};

/// How often a subcommand checks whether `up` has finished its own job.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalCluster {
    pub(crate) cluster: Vec<String>,
    pub(crate) key: PathBuf,
}

/// The discovery file, which stays locked for the lifetime of this value.
#[derive(Debug)]
pub(crate) struct DiscoveryFile(File);

impl DiscoveryFile {
    /// Locks the discovery file; `None` if another `up` holds it or the user has no home directory.
    pub(crate) fn acquire() -> Option<Self> {
        Self::at(&path()?)
    }

    fn at(path: &Path) -> Option<Self> {
        fs::create_dir_all(path.parent()?).ok()?;
        let file = File::options().create(true).append(true).open(path).ok()?;
        file.try_lock().ok()?;
        file.set_len(0).ok()?;
        Some(Self(file))
    }

    /// Writes the cluster's addresses and key path to the file; `None` on failure.
    pub(crate) fn publish(self, cluster: &LocalCluster) -> Option<Self> {
        serde_json::to_writer(&self.0, cluster).ok().map(|()| self)
    }
}

/// Returns the cluster of a running `up`, waiting until it is ready; `None` if there
/// is none or a coordinator listens at the default address.
pub(crate) fn find(default_address: &str) -> Option<LocalCluster> {
    let path = path().filter(|path| is_locked(path))?;
    if TcpStream::connect(default_address).is_ok() { None } else { wait_until_published(&path) }
}

fn wait_until_published(path: &Path) -> Option<LocalCluster> {
    let mut notified = false;
    while is_locked(path) {
        if let Ok(cluster) = serde_json::from_slice(&fs::read(path).ok()?) {
            return Some(cluster);
        }
        if !std::mem::replace(&mut notified, true) {
            output::note("Waiting until the cluster of `matrixai up` is ready.");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    None
}

fn is_locked(path: &Path) -> bool {
    File::open(path)
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(fs::TryLockError::WouldBlock)))
}

fn path() -> Option<PathBuf> {
    Some(matrixai_platform::dirs::state()?.join("matrixai").join("up.json"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_up_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("matrixai/up.json");
        let cluster =
            LocalCluster { cluster: vec!["127.0.0.1:1".to_owned()], key: "buyer.key".into() };
        let first = DiscoveryFile::at(&path).unwrap().publish(&cluster).unwrap();
        assert!(DiscoveryFile::at(&path).is_none());
        assert_eq!(wait_until_published(&path), Some(cluster));
        first.0.unlock().unwrap();
        assert_eq!(wait_until_published(&path), None);
    }
}
