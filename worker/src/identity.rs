//! The worker's identity: the machine key, its cluster, and the data directory that holds both.
//!
//! The directory is locked while a worker runs in it and has a format version. It is bound to one
//! cluster at first contact, so that a mistyped address cannot make the worker sign for another
//! cluster.

use crate::{coordinators::saved_addresses, run::programs::remove_tree};
use matrixai_files::{Replacement, Survives, sync_parent};
use matrixai_platform::fs::{permission_bits, set_mode};
use matrixai_proto::envelope::{SignatureError, Signer};
use matrixai_protocol::{Hash, ids::machine_id};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, ErrorKind, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

/// The version of the data directory layout that this release reads and writes.
const FORMAT: u32 = 1;
const FORMAT_FILE: &str = "format.json";
const KEY_FILE: &str = "machine.key";
/// This file stays empty, because nobody else can read a locked file on Windows.
const LOCK_FILE: &str = "lock";
/// Locking is retried, because a check for a running worker holds the lock briefly and must not
/// prevent a start.
const LOCK_TRIES: u32 = 5;
const LOCK_PAUSE: Duration = Duration::from_millis(10);
/// The permission bits that give the group or other users access to a key file.
const GROUP_AND_OTHER_BITS: u32 = 0o077;

/// An error in using the data directory or a key file.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file system operation failed.
    #[error("{operation} {}: {source}", path.display())]
    Io {
        /// The operation that failed, as a verb phrase.
        operation: &'static str,
        /// The path on which the operation failed.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Another worker process has locked the data directory.
    #[error("the directory {} is in use by another worker", .0.display())]
    InUse(PathBuf),
    /// The directory does not belong to a worker.
    #[error("{} is not a worker's data directory, because it has no {KEY_FILE}: specify the \
        directory that `matrixai worker --data` was started with", .0.display())]
    NoWorker(PathBuf),
    /// A key file is readable by other users.
    #[error("the key file {} can be read by others: run chmod 600 on it", .0.display())]
    Exposed(PathBuf),
    /// A key file does not contain 64 hex digits.
    #[error("{} is not a valid key file: it must hold 64 hex digits", .0.display())]
    NotAKey(PathBuf),
    /// The data directory has a format that this release does not support.
    #[error("the data directory {} has format {found}, but this worker reads format {FORMAT}", path.display())]
    Format {
        /// The path of the worker's data directory.
        path: PathBuf,
        /// The format version that was found in the worker's data directory.
        found: u32,
    },
    /// The file that records the data directory's format version is damaged.
    #[error("{} is not a worker's format file ({what}). A power loss may have damaged it: delete \
        only this file, and start the worker again. The machine keeps its key and its id", path.display())]
    InvalidFormatFile {
        /// The path of the file that records the data directory's format version.
        path: PathBuf,
        /// A description of the problem with the data directory's format file.
        what: String,
    },
    /// The data directory belongs to another cluster.
    #[error("this worker's data directory {} belongs to cluster {ours}, but {address} is part of \
        cluster {theirs}", path.display())]
    OtherCluster {
        /// The path of the worker's data directory.
        path: PathBuf,
        /// The ID of the data directory's cluster.
        ours: String,
        /// The address of the coordinator that responded.
        address: String,
        /// The ID of the cluster of the coordinator that responded.
        theirs: String,
    },
    /// The machine key could not be generated or is invalid.
    #[error("cannot create a machine key: {0}")]
    Key(#[from] SignatureError),
}

impl IdentityError {
    pub(crate) fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { operation, path, source }
    }
}

/// The contents of the file that records the data directory's format version and cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Format {
    format: u32,
    /// The cluster ID in hex, or empty until the first contact with a coordinator.
    cluster_id: String,
    /// Whether a coordinator has accepted this machine, after which the owner's signature is no
    /// longer needed.
    enrolled: bool,
}

/// Creates a directory, or restricts an existing one, so that only this user can access it. Other
/// accounts' programs run on this machine.
pub(crate) fn create_private_dir(path: &Path) -> Result<(), IdentityError> {
    let created = fs::create_dir_all(path).and_then(|()| set_mode(path, 0o700));
    created.map_err(IdentityError::io("create directory", path))
}

/// Whether a worker is currently running in this data directory.
///
/// # Errors
/// Fails if no worker has ever run in the directory, or if it cannot be read.
pub fn is_running(data: &Path) -> Result<bool, IdentityError> {
    let key = data.join(KEY_FILE);
    if !key.try_exists().map_err(IdentityError::io("check for", &key))? {
        return Err(IdentityError::NoWorker(data.to_owned()));
    }
    let path = data.join(LOCK_FILE);
    match File::open(&path) {
        Ok(lock) => is_locked(lock.try_lock_shared()).map_err(IdentityError::io("lock", &path)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(IdentityError::io("open", &path)(error)),
    }
}

/// The identity stored in a data directory, which can be read whether or not its worker is running.
#[derive(Debug)]
pub struct StoredIdentity {
    /// The machine's ID, or `None` before the worker has first contacted its cluster.
    pub machine: Option<[u8; 20]>,
    /// The machine's key, with which a closed network can be read.
    pub signer: Option<Signer>,
    /// The cluster's ID, or `None` before the first contact with a coordinator.
    pub cluster: Option<Hash>,
    /// Whether the machine is enrolled under an account.
    pub enrolled: bool,
    /// The last known coordinator addresses, as `host:port`.
    pub coordinators: Vec<String>,
}

impl StoredIdentity {
    /// Reads the identity from a data directory, which need not exist.
    ///
    /// # Errors
    /// Fails if a file in the directory cannot be read.
    pub fn read(data: &Path) -> Result<Self, IdentityError> {
        let format = read_format(data)?;
        let (cluster, key) = (parse_hash(&format.cluster_id), data.join(KEY_FILE));
        let signer = (cluster.is_some() && key.exists()).then(|| read_key(&key)).transpose()?;
        Ok(Self {
            machine: cluster
                .zip(signer.as_ref())
                .map(|(cluster, key)| machine_id(&cluster, &key.public_key())),
            signer,
            cluster,
            enrolled: format.enrolled,
            coordinators: saved_addresses(data),
        })
    }
}

/// Removes everything from a data directory except the machine's identity.
///
/// # Errors
/// Fails if a worker is running in the directory, or if an entry cannot be removed.
pub fn clear(data: &Path) -> Result<(), IdentityError> {
    if !data.exists() {
        return Ok(());
    }
    let _locked = DataDir::open(data)?;
    for entry in fs::read_dir(data).map_err(IdentityError::io("read", data))? {
        let entry = entry.map_err(IdentityError::io("read", data))?;
        if [KEY_FILE, FORMAT_FILE, LOCK_FILE].iter().any(|retained| entry.file_name() == *retained)
        {
            continue;
        }
        let (path, is_dir) = (entry.path(), entry.file_type().is_ok_and(|kind| kind.is_dir()));
        let removed = if is_dir { remove_tree(&path) } else { fs::remove_file(&path) };
        removed.map_err(IdentityError::io("remove", &path))?;
    }
    Ok(())
}

/// Returns whether an attempt to take a lock has failed because another process holds it. A lock that
/// was taken lasts until its file is closed.
fn is_locked(attempt: Result<(), TryLockError>) -> io::Result<bool> {
    match attempt {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// The data directory, locked for the lifetime of this value.
#[derive(Debug)]
pub(crate) struct DataDir {
    root: PathBuf,
    format: Format,
    /// The lock is tied to this file descriptor, so a killed worker leaves no stale lock.
    _lock: File,
}

impl DataDir {
    /// Creates or opens the data directory and locks it.
    pub(crate) fn open(root: &Path) -> Result<Self, IdentityError> {
        fs::create_dir_all(root).map_err(IdentityError::io("create directory", root))?;
        let path = root.join(LOCK_FILE);
        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
        let lock = lock.map_err(IdentityError::io("open", &path))?;
        let mut tries = 1;
        while is_locked(lock.try_lock()).map_err(IdentityError::io("lock", &path))? {
            if tries == LOCK_TRIES {
                return Err(IdentityError::InUse(root.to_owned()));
            }
            tries += 1;
            std::thread::sleep(LOCK_PAUSE);
        }
        let format = read_format(root)?;
        Ok(Self { root: root.to_owned(), format, _lock: lock })
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the ID of the cluster to which the directory is bound, if any.
    pub(crate) fn cluster_id(&self) -> Option<Hash> {
        parse_hash(&self.format.cluster_id)
    }

    /// Whether a coordinator has ever accepted this machine.
    pub(crate) fn enrolled(&self) -> bool {
        self.format.enrolled
    }

    /// Permanently binds the worker's data directory to the cluster that responded at `address`.
    pub(crate) fn bind_to_cluster(
        &mut self,
        cluster: Hash,
        address: &str,
    ) -> Result<(), IdentityError> {
        match self.cluster_id() {
            Some(ours) if ours == cluster => Ok(()),
            Some(ours) => Err(IdentityError::OtherCluster {
                path: self.root.clone(),
                ours: hex::encode(ours),
                address: address.to_owned(),
                theirs: hex::encode(cluster),
            }),
            None => {
                self.format.cluster_id = hex::encode(cluster);
                self.save()
            }
        }
    }

    /// Records that enrolment is complete.
    pub(crate) fn set_enrolled(&mut self) -> Result<(), IdentityError> {
        if self.format.enrolled {
            return Ok(());
        }
        self.format.enrolled = true;
        self.save()
    }

    /// Returns the machine key, generating it at the first start.
    pub(crate) fn machine_key(&self) -> Result<Signer, IdentityError> {
        let path = self.root.join(KEY_FILE);
        if path.exists() {
            return read_key(&path);
        }
        let signer = Signer::generate()?;
        let mut text = hex::encode(signer.seed());
        text.push('\n');
        write_atomically(&path, text.as_bytes(), 0o600)?;
        Ok(signer)
    }

    fn save(&self) -> Result<(), IdentityError> {
        let path = self.root.join(FORMAT_FILE);
        let text = serde_json::to_vec(&self.format).map_err(|error| {
            IdentityError::InvalidFormatFile { path: path.clone(), what: error.to_string() }
        })?;
        write_atomically(&path, &text, 0o644)
    }
}

fn read_format(root: &Path) -> Result<Format, IdentityError> {
    let path = root.join(FORMAT_FILE);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Ok(Format { format: FORMAT, cluster_id: String::new(), enrolled: false });
        }
        Err(error) => return Err(IdentityError::io("read", &path)(error)),
    };
    // Parse the version first, because another version's file may have different fields.
    #[derive(Deserialize)]
    struct Version {
        format: u32,
    }
    let invalid = |error: serde_json::Error| IdentityError::InvalidFormatFile {
        path: path.clone(),
        what: error.to_string(),
    };
    let version: Version = serde_json::from_slice(&bytes).map_err(invalid)?;
    if version.format != FORMAT {
        return Err(IdentityError::Format { path: root.to_owned(), found: version.format });
    }
    serde_json::from_slice(&bytes).map_err(invalid)
}

/// Reads a key file, which must contain 64 hex digits and be accessible only to its owner.
pub(crate) fn read_key(path: &Path) -> Result<Signer, IdentityError> {
    let text = fs::read_to_string(path).map_err(IdentityError::io("read the key file", path))?;
    let metadata = fs::metadata(path).map_err(IdentityError::io("read the metadata of", path))?;
    if permission_bits(&metadata).is_some_and(|mode| mode & GROUP_AND_OTHER_BITS != 0) {
        return Err(IdentityError::Exposed(path.to_owned()));
    }
    let seed = parse_hash(text.trim()).ok_or_else(|| IdentityError::NotAKey(path.to_owned()))?;
    Ok(Signer::from_seed(seed)?)
}

/// Writes a small file so that after a crash it holds either the old bytes or the new ones.
pub(crate) fn write_atomically(path: &Path, bytes: &[u8], mode: u32) -> Result<(), IdentityError> {
    let mut temp = path.as_os_str().to_owned();
    temp.push(format!(".{}.new", std::process::id()));
    let temp = PathBuf::from(temp);
    // The syncs are separate from the commit, so that an error names the step that has failed.
    let mut replacement =
        Replacement::through(path, temp.clone(), mode).map_err(IdentityError::io("make", &temp))?;
    replacement
        .write_all(bytes)
        .and_then(|()| replacement.file().sync_all())
        .map_err(IdentityError::io("write", &temp))?;
    replacement.commit(Survives::Kill).map_err(IdentityError::io("rename into place", path))?;
    sync_parent(path).map_err(IdentityError::io("sync directory", path.parent().unwrap_or(path)))
}

/// Parses 64 hex digits into 32 bytes.
pub(crate) fn parse_hash(text: &str) -> Option<Hash> {
    let mut hash = [0; 32];
    hex::decode_to_slice(text, &mut hash).ok().map(|()| hash)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn the_key_is_made_once_and_only_for_its_owner() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temp.path()).unwrap();
        let key = dir.machine_key().unwrap().public_key();
        assert_eq!(dir.machine_key().unwrap().public_key(), key);
        let path = temp.path().join(KEY_FILE);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(matches!(dir.machine_key(), Err(IdentityError::Exposed(_))));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        fs::write(&path, "not hex").unwrap();
        assert!(matches!(dir.machine_key(), Err(IdentityError::NotAKey(_))));
    }

    #[test]
    fn a_data_directory_has_one_worker_and_one_cluster() {
        let temp = tempfile::tempdir().unwrap();
        let mut dir = DataDir::open(temp.path()).unwrap();
        assert!(matches!(DataDir::open(temp.path()), Err(IdentityError::InUse(_))));
        dir.bind_to_cluster([1; 32], "a:1").unwrap();
        dir.set_enrolled().unwrap();
        drop(dir);
        let mut dir = DataDir::open(temp.path()).unwrap();
        assert!(dir.enrolled());
        dir.bind_to_cluster([1; 32], "a:1").unwrap();
        let error = dir.bind_to_cluster([2; 32], "b:2").unwrap_err();
        assert!(matches!(error, IdentityError::OtherCluster { .. }), "{error}");
    }

    #[test]
    fn a_data_directory_of_another_format_is_refused() {
        let temp = tempfile::tempdir().unwrap();
        fs::write(temp.path().join(FORMAT_FILE), r#"{"format":2,"colour":"blue"}"#).unwrap();
        assert!(matches!(DataDir::open(temp.path()), Err(IdentityError::Format { found: 2, .. })));
        fs::write(temp.path().join(FORMAT_FILE), "{").unwrap();
        assert!(matches!(DataDir::open(temp.path()), Err(IdentityError::InvalidFormatFile { .. })));
    }

    #[test]
    fn is_running_requires_a_workers_data_directory() {
        let temp = tempfile::tempdir().unwrap();
        for dir in [temp.path().to_owned(), temp.path().join("nowhere")] {
            assert!(matches!(is_running(&dir), Err(IdentityError::NoWorker(_))));
        }
        let dir = DataDir::open(temp.path()).unwrap();
        dir.machine_key().unwrap();
        assert!(is_running(temp.path()).unwrap());
        drop(dir);
        assert!(!is_running(temp.path()).unwrap());
        DataDir::open(temp.path()).unwrap();
    }

    #[test]
    fn the_identity_is_readable_while_the_worker_runs() {
        let temp = tempfile::tempdir().unwrap();
        let missing = StoredIdentity::read(&temp.path().join("nowhere")).unwrap();
        assert!(missing.machine.is_none() && !missing.enrolled && missing.coordinators.is_empty());
        let mut dir = DataDir::open(temp.path()).unwrap();
        let key = dir.machine_key().unwrap().public_key();
        assert!(
            StoredIdentity::read(temp.path()).unwrap().machine.is_none(),
            "the worker has not contacted a cluster yet"
        );
        dir.bind_to_cluster([1; 32], "a:1").unwrap();
        dir.set_enrolled().unwrap();
        let known = StoredIdentity::read(temp.path()).unwrap();
        assert_eq!((known.machine, known.enrolled), (Some(machine_id(&[1; 32], &key)), true));
    }
}
