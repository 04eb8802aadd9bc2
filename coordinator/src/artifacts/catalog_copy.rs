//! Copies the catalog of a running coordinator into a backup.

use super::{
    catalog::{self, CATALOG_FILE, to_disk_error},
    error::DiskError,
};
use rusqlite::{Connection, OpenFlags};
use std::{fs::File, path::Path};

/// Adds the source's rows to the copy. The copy keeps the artifacts that the source has deleted, with
/// their readers, because the backup's snapshot may still name them.
const MERGE: &str = "
    PRAGMA secure_delete = ON;
    BEGIN;
    INSERT INTO main.objects SELECT * FROM source.objects WHERE area = 0 ON CONFLICT DO UPDATE SET
        stored_ms = excluded.stored_ms, has_file = excluded.has_file, in_bucket = excluded.in_bucket,
        data = coalesce(data, excluded.data);
    DELETE FROM main.objects WHERE area = 1;
    DELETE FROM main.audiences WHERE hash IN (SELECT hash FROM source.objects);
    INSERT INTO main.audiences SELECT * FROM source.audiences WHERE hash IN (SELECT hash FROM main.objects);
    INSERT OR IGNORE INTO main.holders SELECT * FROM source.holders;
    DELETE FROM main.garbage;
    COMMIT;";

/// Copies the catalog of the store `source` into the directory `target`. Returns `false` if the store
/// still has the text files of an earlier release instead.
///
/// # Errors
/// Fails if the catalog cannot be read, or the copy cannot be written.
pub(crate) fn copy_catalog(source: &Path, target: &Path) -> Result<bool, DiskError> {
    let (source, target) = (source.join(CATALOG_FILE), target.join(CATALOG_FILE));
    if !source.exists() {
        return Ok(false);
    }
    let copy = || {
        let catalog = Connection::open_with_flags(&source, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        if catalog::version(&catalog)? == 0 {
            return Ok(false);
        }
        catalog.execute("VACUUM INTO ?1", [target.to_string_lossy()]).map(|_| true)
    };
    copy().map_err(|error| to_disk_error(&target, &error))
}

/// Durably adds the changes since [`copy_catalog`] to the copy.
///
/// # Errors
/// Fails like [`copy_catalog`].
pub(crate) fn update_catalog_copy(source: &Path, target: &Path) -> Result<(), DiskError> {
    let (source, target) = (source.join(CATALOG_FILE), target.join(CATALOG_FILE));
    let merge = || {
        let copy = Connection::open(&target)?;
        copy.execute("ATTACH ?1 AS source", [source.to_string_lossy()])?;
        copy.execute_batch(MERGE)
    };
    merge().map_err(|error| to_disk_error(&target, &error))?;
    (File::open(&target).and_then(|file| file.sync_all()))
        .and_then(|()| matrixai_files::sync_parent(&target))
        .map_err(DiskError::io("sync", &target))
}
