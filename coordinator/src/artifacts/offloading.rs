//! Copies the artifacts' files to the operator's bucket, after which the local ones are only a cache. An
//! upload is acknowledged from local disks, so it never waits for the bucket. All calls block.

use super::{
    catalog::{signed, unsigned},
    error::DiskError,
    layout,
    objects::Objects,
};
use crate::{bucket::OperatorBucket, clock};
use matrixai_buckets::{BucketError, in_parallel};
use matrixai_protocol::Hash;
use rusqlite::{Connection, OptionalExtension as _, Row};
use std::{
    fs::File,
    io::{self, ErrorKind},
    path::Path,
};

/// The objects in the bucket that no artifact needs.
const GARBAGE: &str = "SELECT hash FROM garbage LIMIT 64";
/// The files that are not in the bucket yet.
const UNCOPIED: &str = "SELECT hash FROM objects WHERE has_file = 1 AND area = 0 AND in_bucket = 0 \
                        ORDER BY used_ms LIMIT 64";
/// The files that are also in the bucket, and that no hearing needs at a given time.
const CACHED: &str =
    "FROM objects WHERE has_file = 1 AND area = 0 AND in_bucket = 1 AND used_ms <= ?1";

/// The durable artifacts together with their bucket.
#[derive(Debug, Clone, Copy)]
pub(super) struct Offloader<'a> {
    pub(super) objects: &'a Objects,
    pub(super) bucket: &'a OperatorBucket,
}

impl Offloader<'_> {
    /// Deletes a batch of unneeded objects and copies a batch of files, and returns whether there were any.
    /// Only one thread may call this, so that the deletion of an object never overtakes its next upload.
    pub(super) fn step(self) -> Result<bool, DiskError> {
        let (catalog, garbage) = (&self.objects.catalog, self.select(GARBAGE)?);
        let uncopied =
            if self.objects.is_migrating() { Vec::new() } else { self.select(UNCOPIED)? };
        if garbage.is_empty() && uncopied.is_empty() {
            return Ok(false);
        }
        // A crash must not bring back an artifact whose object is deleted here.
        catalog.sync()?;
        // A bucket that refuses deletions must not stop the copying.
        let deleted = in_parallel(garbage.len(), |at| {
            self.bucket.delete(&key(&garbage[at])).map_err(unavailable)?;
            catalog.write(|catalog| {
                Ok(catalog
                    .execute("DELETE FROM garbage WHERE hash = ?1", [garbage[at]])
                    .map(drop)?)
            })
        });
        // An object counts as garbage until its row names it, because the artifact may be deleted or the
        // process may end during the upload.
        catalog.write(|catalog| {
            let mut insert = catalog.prepare_cached("INSERT OR IGNORE INTO garbage VALUES (?1)")?;
            Ok(uncopied.iter().try_for_each(|hash| insert.execute([hash]).map(drop))?)
        })?;
        in_parallel(uncopied.len(), |at| self.copy(&uncopied[at]))?;
        deleted.map(|()| true)
    }

    fn copy(self, hash: &Hash) -> Result<(), DiskError> {
        let path = self.objects.path(hash);
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return self.objects.locate(hash).map(drop);
            }
            file => file.map_err(DiskError::io("open", &path))?,
        };
        match self.bucket.upload(&key(hash), file) {
            Err(BucketError::Local(error)) if crate::files::is_damage(&error) => {
                return self.objects.discard(hash);
            }
            uploaded => uploaded.map_err(unavailable)?,
        }
        self.objects.catalog.write(|catalog| {
            if self.objects.row(catalog, hash)?.is_some() {
                catalog.execute("DELETE FROM garbage WHERE hash = ?1", [hash])?;
            }
            self.objects.set(catalog, hash, "in_bucket", 1)
        })
    }

    /// Returns the size of the files that [`Self::evict_to`] can delete, in bytes.
    pub(super) fn cached_bytes(self) -> Result<u64, DiskError> {
        self.objects.catalog.read(|catalog| {
            let mut query =
                catalog.prepare_cached(&format!("SELECT coalesce(sum(size), 0) {CACHED}"))?;
            query.query_row([signed(clock::wall_ms())], |row| row.get(0).map(unsigned))
        })
    }

    /// Deletes the least recently used files that are also in the bucket, until this disk holds at most
    /// `bytes` or has no such file.
    pub(super) fn evict_to(self, bytes: u64) -> Result<(), DiskError> {
        let catalog = &self.objects.catalog;
        let oldest = |catalog: &Connection| {
            let query = format!("SELECT hash, size {CACHED} ORDER BY used_ms LIMIT 1");
            let read = |row: &Row<'_>| Ok((row.get(0)?, unsigned(row.get(1)?)));
            catalog.prepare_cached(&query)?.query_row([signed(clock::wall_ms())], read).optional()
        };
        while catalog.local_bytes(self.objects.area) > bytes
            && let Some((hash, size)) = catalog.read(oldest)?
        {
            // The catalog may come from a backup, or the operator may have changed the bucket.
            if !self.confirm((&hash, size))? {
                continue;
            }
            // A crash must not lose the note that the bucket has the artifact.
            catalog.sync()?;
            catalog.write(|catalog| {
                if self.objects.row(catalog, &hash)?.is_some_and(|row| row.in_bucket) {
                    layout::remove_file(&self.objects.path(&hash))?;
                    self.objects.set(catalog, &hash, "has_file", 0)?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Checks that the bucket has an artifact's object, and corrects the catalog otherwise.
    pub(super) fn confirm(self, (hash, size): (&Hash, u64)) -> Result<bool, DiskError> {
        match self.bucket.has(&key(hash), size).map_err(unavailable)? {
            true => Ok(true),
            false => self.forget(hash).map(|()| false),
        }
    }

    /// Passes an artifact's object to `sink`. Returns `false` if the bucket has lost it.
    pub(super) fn download(
        self,
        (hash, size): (&Hash, u64),
        sink: &mut dyn FnMut(&[u8]) -> Result<(), DiskError>,
    ) -> Result<bool, DiskError> {
        let mut refusal = None;
        let downloaded = self.bucket.download(&key(hash), size, &mut |bytes| {
            refusal = sink(bytes).err();
            refusal.as_ref().map_or(Ok(()), |_| Err(io::Error::other("the disk refused the data")))
        });
        refusal.map_or(downloaded.map_err(unavailable), Err)
    }

    /// Records that the bucket has no intact copy of an artifact, so that a peer's is fetched. The object
    /// is left alone, because the operator may repair it.
    pub(super) fn forget(self, hash: &Hash) -> Result<(), DiskError> {
        tracing::error!(key = key(hash), "an artifact in the bucket is missing or corrupt");
        self.objects.catalog.write(|catalog| self.objects.set(catalog, hash, "in_bucket", 0))
    }

    fn select(self, query: &str) -> Result<Vec<Hash>, DiskError> {
        (self.objects.catalog).read(|catalog| {
            catalog.prepare_cached(query)?.query_map([], |row| row.get(0))?.collect()
        })
    }
}

/// Returns an artifact's key, which is the path of its file in the data directory.
fn key(hash: &Hash) -> String {
    layout::path(Path::new("artifacts"), hash).display().to_string()
}

fn unavailable(error: BucketError) -> DiskError {
    DiskError::Bucket(error.to_string())
}
