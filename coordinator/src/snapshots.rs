//! Snapshot files, which hold the whole state at one log position. They allow the log to be
//! compacted and a lagging member to catch up.
//!
//! A snapshot is written under a temporary name, synced and renamed, so a file under its final name
//! is always complete. It is verified frame by frame when read ([`mod@file`]), and its state must
//! match its recorded root. The two newest snapshots are kept. If the newest is corrupt, it is
//! quarantined and the previous one is used with the log that follows it. Downloads from another
//! member are resumable ([`fetch`]).
//!
//! All functions here block, and must be called on threads that may block.

pub mod fetch;
pub mod file;
#[cfg(test)]
mod tests;

use crate::{
    files::{self, Files, FilesError},
    state_machine::{LoadError, StateLoader, StateMachine},
};
use file::{FrameReader, FrameWriter, FramingError};
use matrixai_consensus::{Members, SnapshotMeta, Start};
use matrixai_state::{State, ids::Hash, snapshot::Chunks};
use serde::{Deserialize, Serialize};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The number of snapshots kept: the newest, and the previous one in case the newest is corrupt.
pub const KEPT: usize = 2;
/// The file name extension of a snapshot.
const EXTENSION: &str = ".snapshot";
/// The suffix added to the name of a quarantined snapshot.
const QUARANTINE_SUFFIX: &str = ".damaged";
/// The format version of [`SnapshotHeader`].
const FORMAT: u32 = 1;

/// The first frame of a snapshot file, which records its log position and the membership at that
/// point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    format: u32,
    /// The id of the cluster.
    pub cluster_id: Hash,
    /// The index of the last log entry that the snapshot includes.
    pub index: u64,
    /// The Raft term of the last log entry that the snapshot includes.
    pub term: u64,
    /// The Raft membership after that entry, as encoded by the consensus crate.
    pub members: Vec<u8>,
}

impl SnapshotHeader {
    /// Creates the header for a view whose last entry has this term and membership.
    pub fn of(view: &State, term: u64, members: Vec<u8>) -> Self {
        Self { format: FORMAT, cluster_id: *view.cluster_id(), index: view.index(), term, members }
    }
}

/// Identifies a snapshot file compactly enough to be sent in Raft messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRef {
    /// The index of the last log entry that the snapshot includes.
    pub index: u64,
    /// The file's length in bytes.
    pub bytes: u64,
    /// The file's hash, as stored in its last frame.
    pub hash: Hash,
}

impl SnapshotRef {
    /// Encodes this reference to a snapshot file for use in Raft messages.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("plain data always encodes")
    }

    /// Decodes the bytes produced by [`SnapshotRef::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }

    /// Returns the snapshot's file name.
    pub(crate) fn name(&self) -> String {
        format!("{:020}-{}{EXTENSION}", self.index, hex::encode(&self.hash[..8]))
    }
}

/// The reason that a snapshot cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotStoreError {
    /// A disk operation failed.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The file is corrupt or is not a snapshot.
    #[error("{}: {error}", path.display())]
    File {
        /// The path of the snapshot file.
        path: PathBuf,
        /// The error in the snapshot file's framing.
        error: FramingError,
    },
    /// The state inside the file is corrupt, or an earlier release's module has failed to load it.
    #[error("{}: {error}", path.display())]
    State {
        /// The path of the snapshot file.
        path: PathBuf,
        /// The error from decoding the state in the snapshot.
        error: LoadError,
    },
    /// The file's header does not match its contents, or the file belongs to another cluster.
    #[error("{}: {what}", path.display())]
    Foreign {
        /// The path of the snapshot file.
        path: PathBuf,
        /// A description of how the snapshot differs from what was expected.
        what: String,
    },
}

impl SnapshotStoreError {
    /// Whether the file is corrupt. Otherwise it may be intact, and must be kept.
    fn is_damage(&self) -> bool {
        match self {
            Self::Files(error) => error.is_damage(),
            Self::State { error, .. } => error.is_damage(),
            Self::File { .. } | Self::Foreign { .. } => true,
        }
    }
}

/// A snapshot that has been read and verified.
#[derive(Debug)]
pub struct LoadedSnapshot {
    /// The snapshot's log position and membership.
    pub header: SnapshotHeader,
    /// The reference to the snapshot's file.
    pub reference: SnapshotRef,
    /// The state machine, holding the snapshot's state.
    pub state: StateMachine,
}

/// The directory of snapshots.
#[derive(Debug, Clone)]
pub struct SnapshotStore {
    files: Arc<dyn Files>,
    dir: PathBuf,
}

impl SnapshotStore {
    /// Opens the snapshot directory, creating it if necessary, and removes files that a crash left
    /// unfinished.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if a disk operation fails.
    pub fn open(files: Arc<dyn Files>, dir: &Path) -> Result<Self, FilesError> {
        files.create_dir(dir)?;
        files::remove_unfinished(&*files, dir)?;
        Ok(Self { files, dir: dir.to_owned() })
    }

    /// Durably writes a view as a snapshot file, and deletes older snapshots beyond the retention
    /// count.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if a disk operation fails. The unfinished file is removed.
    pub fn save(&self, header: &SnapshotHeader, view: &State) -> Result<SnapshotRef, FilesError> {
        let unfinished = self.dir.join(format!("{:020}{}", header.index, files::UNFINISHED));
        let saved = self.write(&unfinished, header, view);
        if saved.is_err() {
            // The partial file is removed because the disk may be full. If that fails too, the next
            // start-up removes it.
            let _ = self.files.remove(&unfinished);
        }
        saved
    }

    fn write(
        &self,
        unfinished: &Path,
        header: &SnapshotHeader,
        view: &State,
    ) -> Result<SnapshotRef, FilesError> {
        let mut writer = FrameWriter::create(&*self.files, unfinished)?;
        writer.frame(&encoded(header))?;
        for chunk in Chunks::new(view.clone(), Vec::new()) {
            writer.frame(&chunk)?;
        }
        let (bytes, hash) = writer.finish()?;
        let reference = SnapshotRef { index: header.index, bytes, hash };
        files::publish(&*self.files, unfinished, &self.path(&reference))?;
        self.prune()?;
        Ok(reference)
    }

    /// Loads the newest intact snapshot. A corrupt one is logged and quarantined, and the previous
    /// one is tried.
    ///
    /// # Errors
    /// Returns a [`SnapshotStoreError`] if the disk fails, a snapshot belongs to another cluster, or
    /// an earlier release's module runs out of memory. Corruption is not an error here.
    pub fn newest(&self, cluster_id: &Hash) -> Result<Option<LoadedSnapshot>, SnapshotStoreError> {
        for path in self.paths()?.into_iter().rev() {
            match load(&*self.files, &path) {
                Ok(loaded) if loaded.header.cluster_id == *cluster_id => return Ok(Some(loaded)),
                Ok(_) => {
                    let what =
                        "is a snapshot of another cluster than this data directory's".to_owned();
                    return Err(SnapshotStoreError::Foreign { path, what });
                }
                Err(error) if !error.is_damage() => return Err(error),
                Err(error) => {
                    tracing::error!(%error, "a snapshot is corrupt and has been quarantined");
                    let mut quarantined = path.clone().into_os_string();
                    quarantined.push(QUARANTINE_SUFFIX);
                    files::publish(&*self.files, &path, Path::new(&quarantined))?;
                }
            }
        }
        Ok(None)
    }

    /// Loads the snapshot at the log index `index`.
    ///
    /// # Errors
    /// Returns a [`SnapshotStoreError`], which wraps [`FilesError::Missing`] if there is no such
    /// snapshot.
    pub fn load(&self, index: u64) -> Result<LoadedSnapshot, SnapshotStoreError> {
        let start = format!("{index:020}-");
        let found = self.names()?.into_iter().find(|name| name.starts_with(&start));
        let path = self.dir.join(found.unwrap_or(start));
        load(&*self.files, &path)
    }

    /// Returns a coordinator's initial state (the newest intact snapshot, or the genesis), the
    /// position at which the log resumes, and the snapshot's metadata for the consensus node.
    ///
    /// # Errors
    /// Returns a message if the disk fails or the snapshot is invalid.
    pub fn initial_state(
        &self,
        genesis: State,
        voters: &[u64],
    ) -> Result<(StateMachine, Start, Option<SnapshotMeta>), String> {
        let newest = self.newest(genesis.cluster_id()).map_err(|error| error.to_string())?;
        let Some(LoadedSnapshot { header, reference, state }) = newest else {
            let start = Start::genesis(voters).map_err(|error| error.to_string())?;
            return Ok((genesis.into(), start, None));
        };
        let members = Members::decode(&header.members).map_err(|error| error.to_string())?;
        let (index, term) = (header.index, header.term);
        let newest =
            SnapshotMeta { index, term, members: members.clone(), data: reference.encode() };
        Ok((state, Start { index, term, members }, Some(newest)))
    }

    /// Returns a reference to the newest snapshot, reading only the end of its file.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if a disk operation fails.
    pub fn newest_reference(&self) -> Result<Option<SnapshotRef>, FilesError> {
        let Some(name) = self.names()?.pop() else { return Ok(None) };
        let path = self.dir.join(&name);
        let bytes = self.files.len(&path)?;
        let end = self.files.read(&path, bytes.saturating_sub(32), 32)?;
        let index = name.get(..20).and_then(|digits| digits.parse().ok());
        Ok(index.zip(end.try_into().ok()).map(|(index, hash)| SnapshotRef { index, bytes, hash }))
    }

    /// Reads up to `len` bytes of a snapshot's file from `offset`.
    ///
    /// # Errors
    /// Returns [`FilesError::Missing`] if the snapshot has been deleted.
    pub fn read(
        &self,
        reference: &SnapshotRef,
        offset: u64,
        len: usize,
    ) -> Result<Vec<u8>, FilesError> {
        self.files.read(&self.path(reference), offset, len)
    }

    /// Returns the log indexes of the stored snapshots in ascending order.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if the directory cannot be listed.
    pub fn indices(&self) -> Result<Vec<u64>, FilesError> {
        Ok(self.names()?.iter().filter_map(|name| name.get(..20)?.parse().ok()).collect())
    }

    fn names(&self) -> Result<Vec<String>, FilesError> {
        let mut names = self.files.list(&self.dir)?;
        names.retain(|name| name.ends_with(EXTENSION));
        Ok(names)
    }

    /// Returns the paths of the snapshots in ascending order of log index.
    fn paths(&self) -> Result<Vec<PathBuf>, FilesError> {
        Ok(self.names()?.into_iter().map(|name| self.dir.join(name)).collect())
    }

    fn path(&self, reference: &SnapshotRef) -> PathBuf {
        self.dir.join(reference.name())
    }

    /// Deletes all but the newest [`KEPT`] snapshots, and all but the newest quarantined one.
    fn prune(&self) -> Result<(), FilesError> {
        let mut damaged = self.files.list(&self.dir)?;
        damaged.retain(|name| name.ends_with(QUARANTINE_SUFFIX));
        damaged.pop();
        let mut gone: Vec<PathBuf> = damaged.into_iter().map(|name| self.dir.join(name)).collect();
        let mut paths = self.paths()?;
        paths.truncate(paths.len().saturating_sub(KEPT));
        gone.append(&mut paths);
        gone.iter().try_for_each(|path| self.files.remove(path))
    }
}

/// Loads and verifies the snapshot file at any path.
///
/// # Errors
/// Returns a [`SnapshotStoreError`] that describes the problem with the file.
pub fn load(files: &dyn Files, path: &Path) -> Result<LoadedSnapshot, SnapshotStoreError> {
    load_with(files, path, StateLoader::default())
}

/// Works like [`load`], with a particular loader for the state.
pub(crate) fn load_with(
    files: &dyn Files,
    path: &Path,
    mut loader: StateLoader,
) -> Result<LoadedSnapshot, SnapshotStoreError> {
    let damaged = |error| match error {
        FramingError::Files(error) => SnapshotStoreError::Files(error),
        error => SnapshotStoreError::File { path: path.to_owned(), error },
    };
    let foreign =
        |what: &str| SnapshotStoreError::Foreign { path: path.to_owned(), what: what.to_owned() };
    let mut reader = FrameReader::open(files, path).map_err(damaged)?;
    let first = reader.frame().map_err(damaged)?;
    let header: SnapshotHeader = first
        .and_then(|bytes| postcard::from_bytes(&bytes).ok())
        .filter(|header: &SnapshotHeader| header.format == FORMAT)
        .ok_or_else(|| foreign("has no header that this release can read"))?;
    let corrupt_state = |error| SnapshotStoreError::State { path: path.to_owned(), error };
    while let Some(frame) = reader.frame().map_err(damaged)? {
        loader.push(&frame).map_err(corrupt_state)?;
    }
    let (length, hash) = reader.end();
    let state = loader.finish().map_err(corrupt_state)?;
    if (state.state().index(), state.state().cluster_id()) != (header.index, &header.cluster_id) {
        return Err(foreign("holds a state that does not match its header"));
    }
    let reference = SnapshotRef { index: header.index, bytes: length, hash };
    Ok(LoadedSnapshot { header, reference, state })
}

fn encoded(header: &SnapshotHeader) -> Vec<u8> {
    postcard::to_vec(header).expect("plain data always encodes")
}
