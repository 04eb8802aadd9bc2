//! Backups that hold everything that a restore needs. They are made while the coordinator runs.
//!
//! | name | contents |
//! |---|---|
//! | `snapshot` | the replicated state |
//! | `records` | the retired jobs, offers, agreements and blocks, without their index |
//! | `history` | the account statements up to that snapshot |
//! | `artifacts` | the stored files, with their readers and holders |
//! | `segments`, `genesis` | the log archive, for audits |
//! | `node.key`, `certs`, `ports.json` | the identity of the member on which the backup was made |
//! | `backup` | the hashes of all these files |

use super::{
    BackupError, SnapshotSummary,
    copier::{Copier, create_private},
    inspect, is_empty,
    manifest::Manifest,
    restore_with,
};
use crate::{
    artifacts::{
        AUDIENCES_FILE, CATALOG_FILE, USAGE_FILE, copy_catalog, disk::DiskError,
        update_catalog_copy,
    },
    bucket,
    data_dir::{self, DataDirError, PRIVATE, io_error},
    history, records,
};
use matrixai_proto::envelope::Signer;
use std::{
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// The name of the snapshot in a backup.
pub const SNAPSHOT: &str = "snapshot";
const ARTIFACTS: &str = "artifacts";
const HISTORY: &str = "history";
const RECORDS: &str = "records";
/// The time that the coordinator has to write the tiles of the snapshot, which may be another member's.
const TILES_WAIT: Duration = Duration::from_secs(10);
const TILES_POLL_INTERVAL: Duration = Duration::from_millis(200);
const GENESIS: &str = "genesis";
const NODE_KEY: &str = "node.key";

/// A backup that is being written. The caller saves a snapshot between [`Self::begin`] and
/// [`Self::finish`].
#[derive(Debug)]
pub struct Backup {
    copier: Copier,
    /// The artifacts' access lists before the first artifact was copied, if the store has the text files
    /// of an earlier release instead of a catalog.
    audiences: Option<Vec<u8>>,
    /// The manifest of the backup to which unchanged files are linked.
    earlier: Manifest,
}

impl Backup {
    /// Begins to back up a data directory of this cluster, and copies the artifacts. They are copied
    /// both before and after the snapshot, because the coordinator adds and deletes some meanwhile.
    ///
    /// # Errors
    /// Fails if one of the directories is unsuitable, or if a file cannot be copied.
    pub fn begin(
        data: &Path,
        directory: &Path,
        earlier: Option<&Path>,
        cluster_id: &[u8],
    ) -> Result<Self, BackupError> {
        let genesis = data_dir::read(&data.join(GENESIS))?
            .ok_or_else(|| unsuitable(data, "is not the data directory of a cluster's member"))?;
        if matrixai_state::ids::cluster_id(&genesis) != cluster_id {
            return Err(unsuitable(data, "belongs to another cluster than the one that answers"));
        }
        // The snapshot may come from another member, so the files of a stopped one could be outdated.
        let lock = File::open(data.join("lock")).map(|lock| lock.try_lock_shared());
        if !matches!(lock, Ok(Err(TryLockError::WouldBlock))) {
            return Err(unsuitable(data, "is not the data directory of a running coordinator"));
        }
        let absolute = std::path::absolute(directory).map_err(io_error("resolve", directory))?;
        let parent = absolute.ancestors().find_map(|dir| dir.canonicalize().ok());
        if parent.zip(data.canonicalize().ok()).is_some_and(|(of, data)| of.starts_with(data)) {
            return Err(unsuitable(
                directory,
                "is inside the data directory, and would be lost with it",
            ));
        }
        let manifest = earlier.map(Manifest::read).transpose()?.unwrap_or_default();
        if !is_empty(directory)? {
            return Err(BackupError::NotEmpty(directory.to_owned()));
        }
        create_private(directory)?;
        let copier =
            Copier { earlier: earlier.map(Path::to_owned), ..Copier::new(data, directory) };
        let (source, target) = (data.join(ARTIFACTS), directory.join(ARTIFACTS));
        fs::create_dir_all(&target).map_err(io_error("create directory", &target))?;
        let has_catalog = copy_catalog(&source, &target).map_err(catalog_error(&source))?;
        let audiences = (!has_catalog).then(|| read_audiences(data)).transpose()?;
        copy_artifacts(&copier)?;
        // Files that were added during a long copy may be deleted soon after the snapshot.
        if has_catalog {
            update_catalog_copy(&source, &target).map_err(catalog_error(&source))?;
        }
        Ok(Self { copier, audiences, earlier: manifest })
    }

    /// Returns the path at which the caller must save the snapshot.
    pub fn snapshot(&self) -> PathBuf {
        self.copier.target.join(SNAPSHOT)
    }

    /// Completes the backup, and returns the summary of its snapshot.
    ///
    /// # Errors
    /// Fails if a file cannot be copied, or if the coordinator has stopped or restarted meanwhile.
    pub fn finish(self) -> Result<SnapshotSummary, BackupError> {
        let (summary, copier) = (inspect(&self.snapshot())?, &self.copier);
        let (data, directory) = (&copier.source, &copier.target);
        copy_artifacts(copier)?;
        let (source, target) = (data.join(ARTIFACTS), directory.join(ARTIFACTS));
        if let Some(before) = &self.audiences {
            let audiences = with_additions(before, &read_audiences(data)?)
                .ok_or_else(|| unsuitable(data, "was reopened by a restart during the backup"))?;
            data_dir::write(&target.join(AUDIENCES_FILE), &audiences, PRIVATE)?;
            copier.file(Path::new(ARTIFACTS).join(USAGE_FILE))?;
        } else {
            mark_catalog(directory)?;
            // A file that has moved to the bucket during the copy is now recorded as being there.
            update_catalog_copy(&source, &target).map_err(catalog_error(&source))?;
        }

        let deadline = Instant::now() + TILES_WAIT;
        while missing_tiles(data, &summary)? > 0 && Instant::now() < deadline {
            std::thread::sleep(TILES_POLL_INTERVAL);
        }
        // A file that moves to the bucket during the first pass has its stub in the second.
        [RECORDS; 2].into_iter().try_for_each(|dir| copier.directory(dir))?;
        let (path, end) = (data.join(HISTORY), (summary.index, summary.movements));
        history::copy_index(&path, &directory.join(HISTORY), summary.cluster_id, end)
            .map_err(|reason| BackupError::Statements { path, reason })?;
        // Archive files move into packs, so a file that the first pass misses is in a pack of the second.
        // The third pass finds the stubs of packs that have moved to the bucket.
        for is_pack in [false, true, false] {
            let mut files = copier.list(Path::new("segments"))?;
            files.retain(|file| file.extension().is_some_and(|of| of == "pack") == is_pack);
            files.iter().try_for_each(|file| copier.file(file))?;
        }
        copy_identity(copier)?;
        [GENESIS, NODE_KEY].into_iter().try_for_each(|name| copier.file(name))?;
        Manifest::write(directory, &self.earlier)?;
        Ok(summary)
    }
}

/// Returns the path of the node key in a backup.
///
/// # Errors
/// Fails if the directory is not a complete backup.
pub fn node_key(backup: &Path) -> Result<PathBuf, BackupError> {
    Manifest::read(backup).map(|_| backup.join(NODE_KEY))
}

/// Reads a whole backup, and returns its files that are missing or changed.
///
/// # Errors
/// Fails if the directory is not a complete backup.
pub fn damaged_files(backup: &Path) -> Result<Vec<PathBuf>, BackupError> {
    Ok(Manifest::read(backup)?.damaged(backup))
}

/// Returns the log entry before which a backup may lack account statements, or 0 if it has all.
///
/// # Errors
/// Fails if its statements cannot be read.
pub fn statements_from(backup: &Path) -> Result<u64, BackupError> {
    let genesis = data_dir::read(&backup.join(GENESIS))?.unwrap_or_default();
    let (path, cluster_id) = (backup.join(HISTORY), matrixai_state::ids::cluster_id(&genesis));
    history::complete_from(&path, cluster_id)
        .map_err(|reason| BackupError::Statements { path, reason })
}

/// Returns how many of a snapshot's tiles of records a backup or a data directory lacks.
///
/// # Errors
/// Fails if its records cannot be read.
pub fn missing_tiles(directory: &Path, snapshot: &SnapshotSummary) -> Result<u64, BackupError> {
    records::missing_tiles(&directory.join(RECORDS), snapshot.record_tiles)
        .map_err(|error| BackupError::Records(error.to_string()))
}

/// Creates the data directory of the member with this key, and returns its node id. The state, the
/// records and the statements come from `backup`.
///
/// `own` is a backup that was made on that member. It supplies the certificates and the artifacts,
/// because each artifact is only certain to be on a majority of the members. If `backup` lacks records,
/// the coordinator also gets those of `own` to verify and import.
///
/// # Errors
/// Fails like [`super::restore`], or if a backup is incomplete.
pub fn restore(
    backup: &Path,
    data: &Path,
    (node_key, own): (&Signer, Option<&Path>),
) -> Result<u64, BackupError> {
    Manifest::read(backup)?;
    restore_with(&backup.join(SNAPSHOT), data, node_key, |tiles| {
        let copier = Copier::new(backup, data);
        copier.directory(Path::new(HISTORY).join("rows"))?;
        copier.directory(HISTORY)?;
        copier.directory(RECORDS)?;
        let lacks_records = || records::missing_tiles(&backup.join(RECORDS), tiles) != Ok(0);
        if let Some(own) = own.filter(|own| *own != backup && lacks_records()) {
            Copier::new(&own.join(RECORDS), &data.join(RECORDS).join(records::IMPORT))
                .directory("")?;
        }
        let copier = Copier::new(own.unwrap_or(backup), data);
        if Manifest::read(&copier.source)?.lists(&Path::new(ARTIFACTS).join(CATALOG_FILE)) {
            mark_catalog(data)?;
        }
        copy_artifacts(&copier)?;
        copier.directory(ARTIFACTS)?;
        Ok(own.map_or(Ok(()), |_| copy_identity(&copier))?)
    })
}

/// Copies the artifacts, without unfinished uploads and short-lived ones.
fn copy_artifacts(copier: &Copier) -> Result<(), DataDirError> {
    let mut dirs = (0..=u8::MAX).map(|byte| Path::new(ARTIFACTS).join(hex::encode([byte])));
    dirs.try_for_each(|dir| copier.directory(dir))
}

fn copy_identity(copier: &Copier) -> Result<(), DataDirError> {
    copier.directory("certs")?;
    ["ports.json", bucket::MARKER].into_iter().try_for_each(|name| copier.file(name))
}

/// Records that a directory's artifacts have a catalog. If it got lost, they would otherwise pass for the
/// public files of an early release.
fn mark_catalog(directory: &Path) -> Result<(), DataDirError> {
    let marker = directory.join(ARTIFACTS).join(AUDIENCES_FILE);
    (fs::create_dir_all(&marker).and_then(|()| matrixai_files::sync_parent(&marker)))
        .map_err(io_error("create directory", &marker))
}

fn catalog_error(store: &Path) -> impl FnOnce(DiskError) -> DataDirError {
    move |error| io_error("copy the catalog of", store)(std::io::Error::other(error))
}

fn read_audiences(data: &Path) -> Result<Vec<u8>, DataDirError> {
    Ok(data_dir::read(&data.join(ARTIFACTS).join(AUDIENCES_FILE))?.unwrap_or_default())
}

/// Returns the access lists `after` the copy, without the deletions since `before`. The backup may have
/// such an artifact, which would be public without its list. Returns `None` if the file was rewritten.
fn with_additions(before: &[u8], after: &[u8]) -> Option<Vec<u8>> {
    let lines = after.strip_prefix(before)?.split_inclusive(|byte| *byte == b'\n');
    let added = lines.filter(|line| !line.trim_ascii_end().ends_with(b" gone"));
    Some(before.iter().chain(added.flatten()).copied().collect())
}

fn unsuitable(path: &Path, problem: &'static str) -> BackupError {
    BackupError::Unsuitable { path: path.to_owned(), problem }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_artifact_that_is_deleted_during_a_backup_keeps_its_readers() {
        let before = "aa owner vault given\nbb owner vault given\nbb gone\n";
        let after = format!("{before}cc everybody\naa gone\ndd owner vault given\n");
        let kept = format!("{before}cc everybody\ndd owner vault given\n");
        assert_eq!(with_additions(before.as_bytes(), after.as_bytes()), Some(kept.into_bytes()));
        assert_eq!(with_additions(before.as_bytes(), b"aa owner vault given\n"), None);
    }
}
