//! Backups: inspecting a snapshot, and restoring a coordinator from one. [`full`] adds the files that a
//! snapshot lacks.
//!
//! Restoring discards everything decided after the snapshot, so it is only for when a majority's
//! disks are lost. Each returning member gets a new data directory from the **same** file and its
//! own old node key. Together they form the cluster as it was at the snapshot, with the members of
//! that time. This code cannot know whether a majority is still running, so the caller must confirm
//! that none is. Everything that can be checked from the file and the directory is checked.
//!
//! A restore starts a new **era**, identified by the snapshot's hash. Coordinators refuse peers
//! from another era, because a member restored while a majority was running would vote after
//! forgetting its acknowledgements, and a member with a later log remembers entries that the others
//! discarded. A coordinator stops if a majority of the others belongs to a different era.

mod copier;
pub mod full;
mod manifest;

use crate::{
    data_dir::{self, DataDir, DataDirError, Restored},
    files::{self, Files as _, FilesError, OsFiles},
    join::{JoinPeer, JoinRecord},
    snapshots::{self, LoadedSnapshot, SnapshotRef},
};
use matrixai_consensus::Members;
use matrixai_proto::envelope::Signer;
use matrixai_state::{ids::Hash, nodes::NodeMembership};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The size of each read when a snapshot is copied, in bytes.
const COPY_BYTES: usize = 1 << 20;

/// A summary of a snapshot file whose checksums and state root have been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotSummary {
    /// The id of the cluster.
    pub cluster_id: Hash,
    /// The index of the last log entry that the snapshot includes.
    pub index: u64,
    /// The Raft term of the last log entry that the snapshot includes.
    pub term: u64,
    /// The node ids of the voting members.
    pub voters: Vec<u64>,
    /// The ledger time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The hash of the whole state in the snapshot (the state root).
    pub root: Hash,
    /// The number of accounts.
    pub accounts: usize,
    /// The number of jobs.
    pub jobs: usize,
    /// The number of sealed tiles of records, which the snapshot commits to but does not contain.
    pub record_tiles: u64,
    /// The number of machines.
    pub machines: usize,
    /// The number of movements of money so far.
    pub movements: u64,
    /// The total money minted, in minor units.
    pub minted: String,
    /// The total money burned, in minor units.
    pub burned: String,
    /// The size of the file, in bytes.
    pub bytes: u64,
}

/// The reason that a backup could not be made, inspected or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is unreadable, corrupt or not a snapshot.
    #[error(transparent)]
    Snapshot(#[from] snapshots::SnapshotStoreError),
    /// The snapshot's member list cannot be decoded.
    #[error("{}: the snapshot's member list is invalid: {reason}", path.display())]
    Members {
        /// The path of the snapshot file.
        path: PathBuf,
        /// The decoding error.
        reason: String,
    },
    /// The node key does not belong to a voting member of the snapshot.
    #[error(
        "the node key {key} is not that of a voting member in the snapshot (voters: {voters:?}): \
         only a member can be restored from it; other machines must join the restored cluster as \
         new nodes"
    )]
    NoMember {
        /// The node key, in hexadecimal.
        key: String,
        /// The node ids of the voters.
        voters: Vec<u64>,
    },
    /// The target directory is not empty.
    #[error("{} is not empty: choose a new or empty directory", .0.display())]
    NotEmpty(PathBuf),
    /// A directory does not hold what it should.
    #[error("{} {problem}", path.display())]
    Unsuitable {
        /// The path of the directory.
        path: PathBuf,
        /// The rest of a sentence about it.
        problem: &'static str,
    },
    /// The account statements could not be read or copied.
    #[error("cannot read the account statements in {}: {reason}", path.display())]
    Statements {
        /// The path of their index.
        path: PathBuf,
        /// The underlying error message.
        reason: String,
    },
    /// The records could not be read.
    #[error("cannot read the records: {0}")]
    Records(String),
    /// A file could not be written.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The data directory could not be prepared.
    #[error(transparent)]
    Folder(#[from] DataDirError),
    /// The target directory could not be read.
    #[error("cannot read the directory {}: {error}", path.display())]
    Io {
        /// The path of the directory.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
}

/// Verifies a snapshot file and returns a summary of its contents.
///
/// # Errors
/// Returns a [`BackupError`] that describes the problem with the file.
pub fn inspect(file: &Path) -> Result<SnapshotSummary, BackupError> {
    let loaded = snapshots::load(&OsFiles, file)?;
    let voters = voters(file, &loaded)?;
    let LoadedSnapshot { header, reference, state: mut machine } = loaded;
    let root = machine.root();
    let state = machine.state();
    Ok(SnapshotSummary {
        cluster_id: header.cluster_id,
        index: header.index,
        term: header.term,
        voters,
        now_ms: state.now_ms(),
        root,
        accounts: state.accounts().count(),
        jobs: state.jobs().count(),
        record_tiles: state.sealed_tiles(),
        machines: state.machines().count(),
        movements: state.movements(),
        minted: state.minted().to_string(),
        burned: state.burned().to_string(),
        bytes: reference.bytes,
    })
}

/// Creates a data directory from which the member with this node key restarts at a snapshot, and
/// returns its node id. The file without which a coordinator refuses the directory is written last,
/// so a crash cannot leave a usable but incomplete directory.
///
/// # Errors
/// Returns a [`BackupError`]. A partly written directory is left in place for diagnosis.
pub fn restore(file: &Path, data: &Path, node_key: &Signer) -> Result<u64, BackupError> {
    restore_with(file, data, node_key, |_| Ok(()))
}

/// Works like [`restore`], and calls `fill` with the snapshot's number of tiles of records, so that it can
/// add further files before the directory becomes valid.
fn restore_with(
    file: &Path,
    data: &Path,
    node_key: &Signer,
    fill: impl FnOnce(u64) -> Result<(), BackupError>,
) -> Result<u64, BackupError> {
    let loaded = snapshots::load(&OsFiles, file)?;
    let voters = voters(file, &loaded)?;
    let key = node_key.public_key();
    let state = loaded.state.state();
    let genesis = state.genesis_config();
    let row = state.nodes().find(|row| row.key == key && voters.contains(&row.id.0));
    let node = row
        .ok_or_else(|| BackupError::NoMember { key: hex::encode(key), voters: voters.clone() })?
        .id
        .0;
    let founder = genesis.nodes.iter().any(|founder| founder.key == key);
    let present = state.nodes().filter(|row| row.status != NodeMembership::Removed);
    let seat = (!founder).then(|| JoinRecord {
        node,
        peers: present.map(JoinPeer::of).collect(),
        tolerates: None,
    });
    if !is_empty(data)? {
        return Err(BackupError::NotEmpty(data.to_owned()));
    }
    copier::create_private(data)?;
    fill(state.sealed_tiles())?;
    let snapshots = data.join(DataDir::SNAPSHOTS);
    OsFiles.create_dir(&snapshots)?;
    copy(file, &snapshots, &loaded.reference)?;
    OsFiles.sync_dir(data)?;
    let epoch = state.epochs().next_back().map_or(0, |row| row.epoch);
    let restored = Restored { epoch, index: loaded.header.index };
    DataDir::prepare(
        data,
        node_key.seed(),
        &genesis.bytes,
        seat.as_ref(),
        &loaded.reference.hash,
        restored,
    )?;
    Ok(node)
}

fn voters(file: &Path, loaded: &LoadedSnapshot) -> Result<Vec<u64>, BackupError> {
    let unreadable = |reason: String| BackupError::Members { path: file.to_owned(), reason };
    let members =
        Members::decode(&loaded.header.members).map_err(|error| unreadable(error.to_string()))?;
    Ok(members.voters().collect())
}

/// Whether a directory is missing or empty, ignoring `lost+found`.
fn is_empty(dir: &Path) -> Result<bool, BackupError> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries
            .all(|entry| entry.is_ok_and(|entry| entry.file_name() == data_dir::LOST_AND_FOUND))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(BackupError::Io { path: dir.to_owned(), error }),
    }
}

pub(crate) fn copy(file: &Path, dir: &Path, reference: &SnapshotRef) -> Result<(), FilesError> {
    let target = dir.join(reference.name());
    let unfinished = dir.join(format!("restored{}", files::UNFINISHED));
    let mut copy = OsFiles.create(&unfinished)?;
    let mut at = 0;
    while at < reference.bytes {
        let bytes = OsFiles.read(file, at, COPY_BYTES)?;
        if bytes.is_empty() {
            return Err(FilesError::Missing { path: file.to_owned() });
        }
        at += bytes.len() as u64;
        copy.append(&bytes)?;
    }
    copy.sync()?;
    files::publish(&OsFiles, &unfinished, &target)
}
