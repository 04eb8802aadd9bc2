//! Tracks the directories, other than the Raft log's, whose disk is full. Their writers retry until
//! there is space, and operators need to know.

use crate::{files::FilesError, quorum::NoSpace};
use prometheus::{IntGaugeVec, Opts};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The directories whose writes are blocked by a full disk, by name.
#[derive(Debug, Clone)]
pub(crate) struct FullDisks {
    shortages: Arc<Mutex<BTreeMap<&'static str, NoSpace>>>,
    gauge: IntGaugeVec,
}

impl FullDisks {
    /// Creates the tracker, with `matrixai_folder_full` at 0 for every directory.
    ///
    /// # Errors
    /// Fails if the metric's name is invalid.
    pub(super) fn new() -> prometheus::Result<Self> {
        let opts = Opts::new(
            "matrixai_folder_full",
            "1 while writes to this directory are waiting for free disk space",
        );
        let gauge = IntGaugeVec::new(opts, &["folder"])?;
        for dir in ["artifacts", "history", "records", "segments", "snapshots"] {
            gauge.with_label_values(&[dir]).set(0);
        }
        Ok(Self { shortages: Arc::default(), gauge })
    }

    pub(super) fn metric(&self) -> IntGaugeVec {
        self.gauge.clone()
    }

    /// Records the result of a write to a directory. Errors other than a full disk leave its status
    /// unchanged.
    pub(crate) fn record<T>(&self, dir: &'static str, written: Result<T, &FilesError>) {
        match written {
            Ok(_) => {
                if self.shortages().remove(dir).is_some() {
                    self.gauge.with_label_values(&[dir]).set(0);
                }
            }
            Err(FilesError::NoSpace { path, needed }) => {
                self.shortages().insert(dir, NoSpace { path: path.clone(), needed: *needed });
                self.gauge.with_label_values(&[dir]).set(1);
            }
            Err(
                FilesError::Missing { .. } | FilesError::Unreadable { .. } | FilesError::Io { .. },
            ) => {}
        }
    }

    /// Returns the directories that are currently full.
    pub(crate) fn all(&self) -> Vec<NoSpace> {
        self.shortages().values().cloned().collect()
    }

    fn shortages(&self) -> MutexGuard<'_, BTreeMap<&'static str, NoSpace>> {
        self.shortages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
