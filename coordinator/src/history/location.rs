//! The statement index's directory, which is opened if it is intact and belongs to this cluster,
//! and quarantined otherwise.

use super::{
    runs::Runs,
    statement::HistoryError,
    store::{Store, StoreError},
};
use crate::files::{Files, UNFINISHED};
use matrixai_protocol::Hash;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The format version of the metadata and the rows. An index with another version is rebuilt.
const FORMAT: u32 = 8;

/// The metadata of the account statement index: its format, its cluster and its progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Meta {
    pub(super) format: u32,
    pub(super) cluster_id: Hash,
    /// The sequence number of the newest movement that is indexed or lost in a gap; 0 if there is
    /// none.
    pub(super) sequence: u64,
    /// The log index from which all movements up to `sequence` are indexed; 0 if there is no
    /// gap.
    pub(super) complete_from: u64,
    pub(super) runs: Runs,
}

/// The location of the index and the cluster that it must belong to.
#[derive(Debug, Clone)]
pub(super) struct IndexLocation {
    pub(super) dir: PathBuf,
    pub(super) files: Arc<dyn Files>,
    pub(super) cluster_id: Hash,
}

impl IndexLocation {
    /// Opens or creates the index, or returns the reason that the existing one is unusable.
    pub(super) fn open(&self) -> Result<(Store, Meta), String> {
        let (store, meta) = self.read()?;
        store.retain(&meta.runs.ids()).map_err(|error| error.to_string())?;
        Ok((store, meta))
    }

    /// Works like [`Self::open`], but removes no file, so another process may be writing the index.
    pub(super) fn read(&self) -> Result<(Store, Meta), String> {
        let store =
            Store::open(&self.dir, self.files.clone()).map_err(|error| error.to_string())?;
        let meta: Meta = match store.metadata().map_err(|error| error.to_string())? {
            Some(bytes) => postcard::from_bytes(&bytes)
                .map_err(|error| format!("its metadata is invalid: {error}"))?,
            None => Meta {
                format: FORMAT,
                cluster_id: self.cluster_id,
                sequence: 0,
                complete_from: 0,
                runs: Runs::default(),
            },
        };
        if meta.format != FORMAT || meta.cluster_id != self.cluster_id {
            return Err(format!(
                "it has format {} and belongs to cluster {}",
                meta.format,
                hex::encode(meta.cluster_id)
            ));
        }
        Ok((store, meta))
    }

    /// Tests whether the disk accepts writes, by writing and removing a small file next to the
    /// index.
    pub(super) fn probe(&self) -> Result<(), StoreError> {
        let path = self.dir.with_extension(&UNFINISHED[1..]);
        let written = self
            .files
            .create(&path)
            .and_then(|mut file| file.append(&[0]).and_then(|()| file.sync()));
        let removed = self.files.remove(&path);
        Ok(written.and(removed)?)
    }

    /// Quarantines the directory by renaming it. The previous quarantined directory is deleted, so
    /// that repeated failures cannot fill the disk.
    pub(super) fn quarantine(&self) -> Result<(), HistoryError> {
        let quarantined = self.dir.with_extension("quarantine");
        let failed = |what, path: &Path| {
            let path = path.to_owned();
            move |error: io::Error| HistoryError::Open { what, path, reason: error.to_string() }
        };
        if quarantined.exists() {
            fs::remove_dir_all(&quarantined).map_err(failed("remove", &quarantined))?;
        }
        if self.dir.exists() {
            fs::rename(&self.dir, &quarantined).map_err(failed("quarantine", &self.dir))?;
        }
        Ok(())
    }
}
