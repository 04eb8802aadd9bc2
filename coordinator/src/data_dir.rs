//! The data directory, which holds this coordinator's identity and records its cluster. The
//! coordinator opens no data outside it.
//!
//! | name | contents |
//! |---|---|
//! | `format` | the directory's format version and cluster |
//! | `lock` | a lock that allows one process at a time |
//! | `node.key` | the seed of the node key |
//! | `founding.key` | the seed of the bootstrap key, until a cluster exists |
//! | `ports.json` | the ports chosen on the first start |
//! | `genesis` | the cluster's genesis |
//! | `seat.json` | the node id and initial peers of a coordinator that joined later |
//! | `era` | the hash of the snapshot from which the cluster was restored |
//! | `restored.json` | the point at which a restored log starts |
//! | `stopped` | a marker that this node has reported for a recovery, and must not run in its era again |
//! | `log-begun` | a marker that this node has acknowledged entries and must not restart without its log |
//!
//! The subdirectories are `raft`, `segments`, `snapshots`, `records`, `artifacts` and `history`, and for join
//! tokens `certs` and `tokens`. Files are written under a temporary name and renamed, so a crash
//! leaves either the old or the new version.

use crate::{archive::ArchiveHead, bootstrap::BootstrapKey, join::JoinRecord};
use matrixai_files::{Replacement, Survives};
use matrixai_proto::envelope::Signer;
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io,
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

/// The first line of the `format` file. The number increases when older releases can no longer read
/// the directory.
const FORMAT: &str = "matrixai-coordinator 1";
/// The name of the file that holds the node key's seed.
const NODE_KEY: &str = "node.key";
/// The name of the file that holds the bootstrap key's seed.
const BOOTSTRAP_KEY: &str = "founding.key";
/// The name of the marker file that records that a Raft log exists.
const LOG_BEGUN: &str = "log-begun";
/// The name of the marker file that records that this node has reported for a recovery.
const STOPPED: &str = "stopped";
/// The name of the file that holds the era, which identifies the cluster's history since it was
/// last restored from a snapshot.
const ERA: &str = "era";
/// The name of the directory that a freshly formatted file system contains.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";
/// The name of the file that records where a restored log starts.
const RESTORED: &str = "restored.json";
/// The name of the file that records the wall-clock time of the last restore.
const RESTORED_AT: &str = "restored-at";
pub(crate) const PRIVATE: u32 = 0o600;
pub(crate) const PUBLIC: u32 = 0o644;

/// The reason that a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file system operation failed.
    #[error("{what} {path}: {error}")]
    Io {
        /// The operation that failed, as a verb phrase.
        what: &'static str,
        /// The file involved.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// Another process has locked the directory.
    #[error("{0} is in use by another coordinator process")]
    InUse(PathBuf),
    /// The directory's contents are invalid or belong to another program or cluster.
    #[error("{path}: {what}")]
    Foreign {
        /// The file in the data directory that has the problem.
        path: PathBuf,
        /// A description of the problem.
        what: String,
    },
}

/// The ports chosen for port 0 on the first start. They are reused so that the addresses known to
/// the cluster stay valid.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Ports {
    /// The gRPC server's port.
    pub(crate) grpc: u16,
    /// The web server's port.
    pub(crate) web: u16,
}

/// The log position at which a restored data directory starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Restored {
    /// The newest epoch that had closed at the snapshot.
    pub(crate) epoch: u64,
    /// The last entry that the snapshot includes.
    pub(crate) index: u64,
}

fn signer(seed: [u8; 32]) -> Signer {
    Signer::from_seed(seed).expect("any 32 bytes are a valid Ed25519 seed")
}

/// An open data directory, which stays locked until this value is dropped.
#[derive(Debug)]
pub(crate) struct DataDir {
    root: PathBuf,
    seed: [u8; 32],
    _lock: File,
    /// A channel that closes once the lock has been released.
    closed: Option<std::sync::mpsc::Sender<()>>,
}

impl DataDir {
    /// The name of the snapshot subdirectory.
    pub(crate) const SNAPSHOTS: &'static str = "snapshots";

    /// Creates the data directory of an existing node for a restore, from its key, the genesis, its
    /// join record (if it is not in the genesis), the new era and the log's start. The `format`
    /// file, which makes the directory valid, is written last.
    pub(crate) fn prepare(
        root: &Path,
        seed: &[u8; 32],
        genesis: &[u8],
        seat: Option<&JoinRecord>,
        era: &[u8; 32],
        restored: Restored,
    ) -> Result<(), DataDirError> {
        write(&root.join(NODE_KEY), format!("{}\n", hex::encode(seed)).as_bytes(), PRIVATE)?;
        seat.map_or(Ok(()), |seat| write_join_record(root, seat))?;
        write_era(root, era)?;
        write_restored(root, restored)?;
        write(&root.join("genesis"), genesis, PUBLIC)?;
        write(
            &root.join("format"),
            format!("{FORMAT}\ncluster {}\n", cluster_hex(genesis)).as_bytes(),
            PUBLIC,
        )
    }

    /// Opens the data directory, or creates it with a new node key.
    pub(crate) fn open(root: &Path) -> Result<Self, DataDirError> {
        fs::create_dir_all(root).map_err(io_error("create directory", root))?;
        // The directory is made private because it holds accounts' artifacts, and a worker on this
        // machine may run other users' programs.
        if let Err(error) = fs::set_permissions(root, fs::Permissions::from_mode(0o700)) {
            tracing::warn!(%error, folder = %root.display(), "could not restrict the data \
                directory's permissions; other users of this machine may be able to read it");
        }
        let lock = lock(root)?;
        let format = root.join("format");
        match read(&format)? {
            Some(bytes) => check_format(&format, &bytes)?,
            None => {
                refuse_foreign(root)?;
                write(&format, format!("{FORMAT}\n").as_bytes(), PUBLIC)?;
            }
        }
        let seed = load_or_create_seed(&root.join(NODE_KEY))?;
        Ok(Self { root: root.to_owned(), seed, _lock: lock, closed: None })
    }

    /// Keeps `closed` open for as long as this directory is locked.
    pub(crate) fn notifying(mut self, closed: std::sync::mpsc::Sender<()>) -> Self {
        self.closed = Some(closed);
        self
    }

    /// Returns the public node key of a data directory, whether or not its coordinator is running.
    pub(crate) fn public_key(root: &Path) -> Result<[u8; 32], DataDirError> {
        let key = root.join(NODE_KEY);
        let seed = match Self::open(root) {
            Ok(dir) => dir.seed,
            // A running coordinator never changes its key file, so the file can be read without the
            // lock.
            Err(DataDirError::InUse(_)) if key.exists() => load_or_create_seed(&key)?,
            Err(error) => return Err(error),
        };
        Ok(signer(seed).public_key())
    }

    /// Returns a signer for the node key.
    pub(crate) fn signer(&self) -> Signer {
        signer(self.seed)
    }

    /// Returns the directory of the Raft log.
    pub(crate) fn raft(&self) -> PathBuf {
        self.root.join("raft")
    }

    /// Returns the directory of the log archive.
    pub(crate) fn segments(&self) -> PathBuf {
        self.root.join("segments")
    }

    /// Returns the directory of snapshots.
    pub(crate) fn snapshots(&self) -> PathBuf {
        self.root.join(Self::SNAPSHOTS)
    }

    /// Whether this directory has ever had a Raft log. Other nodes rely on its acknowledgements, so
    /// it must not restart under the same id without that log.
    pub(crate) fn log_begun(&self) -> Result<bool, DataDirError> {
        Ok(read(&self.root.join(LOG_BEGUN))?.is_some())
    }

    /// Records that this directory now has a Raft log. This must be called before the log
    /// acknowledges anything.
    pub(crate) fn begin_log(&self) -> Result<(), DataDirError> {
        write(
            &self.root.join(LOG_BEGUN),
            b"a node that lost the log beside this file comes back under a new id\n",
            PUBLIC,
        )
    }

    /// Returns the directory of the artifact store.
    pub(crate) fn artifacts(&self) -> PathBuf {
        self.root.join("artifacts")
    }

    /// Returns the name under which the aggregator creates each temporary file, before it unlinks
    /// the file.
    pub(crate) fn gradients(&self) -> PathBuf {
        self.root.join("gradients.tmp")
    }

    /// Returns the directory of the account statement index, which can be rebuilt.
    pub(crate) fn history(&self) -> PathBuf {
        self.root.join("history")
    }

    /// Returns the directory of the records.
    pub(crate) fn records(&self) -> PathBuf {
        self.root.join("records")
    }

    /// Returns the genesis bytes, if this coordinator belongs to a cluster.
    pub(crate) fn genesis(&self) -> Result<Option<Vec<u8>>, DataDirError> {
        let path = self.root.join("genesis");
        let genesis = read(&path)?;
        let format_path = self.root.join("format");
        let marked = read(&format_path)?
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .unwrap_or_default();
        let marked =
            marked.lines().find_map(|line| line.strip_prefix("cluster ")).map(str::to_owned);
        match (&genesis, marked) {
            (Some(bytes), Some(marked)) if cluster_hex(bytes) != marked => {
                let what = format!(
                    "is the genesis of another cluster: this directory's data belongs to cluster \
                     {marked}"
                );
                Err(DataDirError::Foreign { path, what })
            }
            (None, Some(marked)) => {
                let what = format!("is missing, but the directory holds data of cluster {marked}");
                Err(DataDirError::Foreign { path, what })
            }
            (None, None) if self.raft().exists() => {
                let what =
                    "holds a log, although the data directory belongs to no cluster".to_owned();
                Err(DataDirError::Foreign { path: self.raft(), what })
            }
            _ => Ok(genesis),
        }
    }

    /// Returns the bootstrap key, creating it if necessary.
    pub(crate) fn bootstrap_key(&self, servers: [String; 2]) -> Result<BootstrapKey, DataDirError> {
        let path = self.root.join(BOOTSTRAP_KEY);
        let founder = signer(load_or_create_seed(&path)?);
        // The path is made absolute because local clients use it to find the key from any working
        // directory.
        let path = path.canonicalize().map_err(io_error("resolve", &path))?;
        Ok(BootstrapKey { key: founder.public_key(), path, servers })
    }

    /// Deletes the key that authorises bootstrapping a cluster on this coordinator.
    pub(crate) fn remove_bootstrap_key(&self) -> Result<(), DataDirError> {
        remove(&self.root.join(BOOTSTRAP_KEY))
    }

    /// Whether this node has reported for a recovery.
    pub(crate) fn is_stopped(&self) -> Result<bool, DataDirError> {
        Ok(read(&self.root.join(STOPPED))?.is_some())
    }

    /// Records that this node must never sign in its era again.
    pub(crate) fn mark_stopped(&self) -> Result<(), DataDirError> {
        write(
            &self.root.join(STOPPED),
            b"removing this file can lose certified commands: finish `cluster recover`\n",
            PUBLIC,
        )
    }

    /// Starts a new era, after the old one's log has been moved away. The marker that keeps the node from
    /// running is removed last.
    pub(crate) fn begin_era(&self, era: &[u8; 32], restored: Restored) -> Result<(), DataDirError> {
        remove(&self.root.join(LOG_BEGUN))?;
        write_restored(&self.root, restored)?;
        write_era(&self.root, era)?;
        remove(&self.root.join(STOPPED))
    }

    /// Binds this directory to a cluster. The genesis is written before the cluster id in `format`,
    /// so a crash between the two leaves a valid directory.
    pub(crate) fn bind_to_cluster(&self, genesis: &[u8]) -> Result<(), DataDirError> {
        write(&self.root.join("genesis"), genesis, PUBLIC)?;
        let format = format!("{FORMAT}\ncluster {}\n", cluster_hex(genesis));
        write(&self.root.join("format"), format.as_bytes(), PUBLIC)?;
        self.remove_bootstrap_key()
    }

    /// Returns the join record, or `None` for a coordinator that is listed in the genesis.
    pub(crate) fn join_record(&self) -> Result<Option<JoinRecord>, DataDirError> {
        let path = self.root.join("seat.json");
        let Some(bytes) = read(&path)? else { return Ok(None) };
        let seat = serde_json::from_slice(&bytes);
        seat.map(Some).map_err(|error| DataDirError::Foreign {
            path,
            what: format!("is not a valid join record: {error}"),
        })
    }

    /// Saves the join record. This must be called before the directory is bound to the cluster.
    pub(crate) fn save_join_record(&self, seat: &JoinRecord) -> Result<(), DataDirError> {
        write_join_record(&self.root, seat)
    }

    /// Returns this directory's era: the hash of the snapshot from which it, or the cluster that it
    /// joined, was restored. It is empty if there was never a restore. Entries with the same index
    /// and term can differ between eras, so only this value distinguishes their members.
    pub(crate) fn era(&self) -> Result<Vec<u8>, DataDirError> {
        era(&self.root)
    }

    /// Saves the era of the cluster being joined. This must be called before the directory is bound
    /// to the cluster.
    pub(crate) fn save_era(&self, era: &[u8; 32]) -> Result<(), DataDirError> {
        write_era(&self.root, era)
    }

    /// Returns the boundary at which this directory's log starts, if it was restored.
    pub(crate) fn restored(&self) -> Result<Option<ArchiveHead>, DataDirError> {
        restored(&self.root)
    }

    /// Returns the wall-clock time of this directory's last restore or recovery, in ms.
    pub(crate) fn restored_ms(&self) -> Result<Option<u64>, DataDirError> {
        let path = self.root.join(RESTORED_AT);
        let Some(bytes) = read(&path)? else { return Ok(None) };
        let what = "is not a number of milliseconds since the Unix epoch".to_owned();
        let time_ms = String::from_utf8_lossy(&bytes).trim().parse();
        time_ms.map(Some).map_err(|_| DataDirError::Foreign { path, what })
    }

    /// Returns the saved ports, which are zero before the first start.
    pub(crate) fn ports(&self) -> Result<Ports, DataDirError> {
        let path = self.root.join("ports.json");
        let Some(bytes) = read(&path)? else { return Ok(Ports::default()) };
        serde_json::from_slice(&bytes).map_err(|error| DataDirError::Foreign {
            path,
            what: format!(
                "is not a valid list of ports ({error}): remove it, and new ports will be chosen"
            ),
        })
    }

    /// Saves the ports for later starts.
    pub(crate) fn save_ports(&self, ports: Ports) -> Result<(), DataDirError> {
        let json = serde_json::to_vec(&ports).expect("two integers always serialise to JSON");
        write(&self.root.join("ports.json"), &json, PUBLIC)
    }
}

/// Returns the boundary at which a data directory's log starts, if it was restored.
pub(crate) fn restored(root: &Path) -> Result<Option<ArchiveHead>, DataDirError> {
    let path = root.join(RESTORED);
    let Some(bytes) = read(&path)? else { return Ok(None) };
    let foreign = |error: serde_json::Error| DataDirError::Foreign {
        path,
        what: format!("is not a valid log position: {error}"),
    };
    let Restored { epoch, index } = serde_json::from_slice(&bytes).map_err(foreign)?;
    Ok(Some(ArchiveHead::restored(epoch, index, &era(root)?)))
}

fn era(root: &Path) -> Result<Vec<u8>, DataDirError> {
    let path = root.join(ERA);
    let Some(bytes) = read(&path)? else { return Ok(Vec::new()) };
    let era =
        hex::decode(String::from_utf8_lossy(&bytes).trim()).ok().filter(|era| era.len() == 32);
    era.ok_or_else(|| DataDirError::Foreign {
        path,
        what: "is not a hash of 64 hex digits".to_owned(),
    })
}

fn write_join_record(root: &Path, seat: &JoinRecord) -> Result<(), DataDirError> {
    let json = serde_json::to_vec(seat).expect("integers and strings always serialise to JSON");
    write(&root.join("seat.json"), &json, PUBLIC)
}

fn write_restored(root: &Path, restored: Restored) -> Result<(), DataDirError> {
    let json = serde_json::to_vec(&restored).expect("two integers always serialise to JSON");
    write(&root.join(RESTORED_AT), format!("{}\n", crate::clock::wall_ms()).as_bytes(), PUBLIC)?;
    write(&root.join(RESTORED), &json, PUBLIC)
}

fn remove(path: &Path) -> Result<(), DataDirError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io_error("remove", path)(error))
        }
        _ => Ok(()),
    }
}

fn write_era(root: &Path, era: &[u8; 32]) -> Result<(), DataDirError> {
    write(&root.join(ERA), format!("{}\n", hex::encode(era)).as_bytes(), PUBLIC)
}

fn cluster_hex(genesis: &[u8]) -> String {
    hex::encode(matrixai_state::ids::cluster_id(genesis))
}

fn lock(root: &Path) -> Result<File, DataDirError> {
    let path = root.join("lock");
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(PRIVATE)
        .open(&path)
        .map_err(io_error("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(DataDirError::InUse(root.to_owned())),
        Err(TryLockError::Error(error)) => Err(DataDirError::Io { what: "lock", path, error }),
    }
}

fn check_format(path: &Path, bytes: &[u8]) -> Result<(), DataDirError> {
    let text = String::from_utf8_lossy(bytes);
    let first = text.lines().next().unwrap_or_default();
    if first == FORMAT {
        return Ok(());
    }
    let what = format!(
        "says {first:?}, but this release supports only data directories of format {FORMAT:?}"
    );
    Err(DataDirError::Foreign { path: path.to_owned(), what })
}

/// Checks that a directory without a `format` file is empty. Anything in it would belong to another
/// program.
fn refuse_foreign(root: &Path) -> Result<(), DataDirError> {
    for entry in fs::read_dir(root).map_err(io_error("list", root))? {
        let entry = entry.map_err(io_error("list", root))?;
        // A crash during the first start can leave the lock file and an unfinished `format` file.
        if !["lock", "format.new", LOST_AND_FOUND].iter().any(|name| entry.file_name() == *name) {
            let what = "is in the directory, but the `format` file of a coordinator's data \
                        directory is missing: use an empty or new directory or, if this is a \
                        coordinator's data, restore `format` from a copy"
                .to_owned();
            return Err(DataDirError::Foreign { path: entry.path(), what });
        }
    }
    Ok(())
}

/// Reads a key seed from a file, creating the file with a random seed if it does not exist.
fn load_or_create_seed(path: &Path) -> Result<[u8; 32], DataDirError> {
    if let Some(bytes) = read(path)? {
        let mode = fs::metadata(path).map_err(io_error("stat", path))?.permissions().mode();
        if mode & 0o077 != 0 {
            let what = "is readable by other users, and anyone who has it can impersonate this \
                        coordinator: run chmod 600 on it"
                .to_owned();
            return Err(DataDirError::Foreign { path: path.to_owned(), what });
        }
        let text = String::from_utf8_lossy(&bytes);
        let mut seed = [0; 32];
        return match hex::decode_to_slice(text.trim(), &mut seed) {
            Ok(()) => Ok(seed),
            Err(_) => Err(DataDirError::Foreign {
                path: path.to_owned(),
                what: "is not a key of 64 hex digits".to_owned(),
            }),
        };
    }
    let seed: [u8; 32] = matrixai_proto::envelope::random().map_err(|error| DataDirError::Io {
        what: "generate a random seed for",
        path: path.to_owned(),
        error: io::Error::other(error),
    })?;
    write(path, format!("{}\n", hex::encode(seed)).as_bytes(), PRIVATE)?;
    Ok(seed)
}

pub(crate) fn read(path: &Path) -> Result<Option<Vec<u8>>, DataDirError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(DataDirError::Io { what: "read", path: path.to_owned(), error }),
    }
}

/// Atomically and durably writes a file: it writes a temporary file, syncs it, renames it and syncs
/// the directory.
pub(crate) fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<(), DataDirError> {
    let new = path
        .with_file_name(format!("{}.new", path.file_name().unwrap_or_default().to_string_lossy()));
    Replacement::through(path, new, mode)
        .and_then(|replacement| replacement.commit_bytes(bytes, Survives::PowerLoss))
        .map(drop)
        .map_err(io_error("write", path))
}

pub(crate) fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |error| DataDirError::Io { what, path, error }
}

#[cfg(test)]
mod tests;
