//! The operator's S3 bucket, in which this coordinator keeps artifacts and sealed history
//! (`docs/decisions/0073-operator-bucket.md`). All calls block.
//!
//! Each coordinator has its own prefix, because each deletes independently. Below it, an object's key is the
//! path of its file in the data directory.

use matrixai_buckets::{AwsSettings, Bucket, BucketError, ListedObject, S3Location, UploadBody};
use matrixai_files::{ORDINARY, Survives};
use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

/// The name of the object that shows that a prefix is the right one, and of the file in the data directory
/// that says that this object has been written. Without it, a mistyped URL would look like lost objects.
pub(crate) const MARKER: &str = "bucket";
/// The number of repetitions of a request. It is small, because a peer may have the same file.
const RETRIES_MAX: u32 = 2;
/// The time after a failure for which requests fail at once, so that an outage does not tie up threads.
const PAUSE: Duration = Duration::from_secs(2);

/// This coordinator's part of a bucket. It is opened at its first use, so start-up does not depend on it.
#[derive(Debug)]
pub(crate) struct OperatorBucket {
    location: S3Location,
    marker: PathBuf,
    opened: Mutex<Option<Arc<Bucket>>>,
    /// The time and the reason of the last request's failure, if it has failed.
    failure: Mutex<Option<(Instant, String)>>,
}

impl OperatorBucket {
    /// Describes the part of the bucket at `url` that belongs to the coordinator with this public key.
    pub(crate) fn new(url: &S3Location, node_key: &[u8; 32], data: &Path) -> Self {
        let key = format!("{}{}/", url.prefix(), hex::encode(&node_key[..8]));
        let location = S3Location { bucket: url.bucket.clone(), key };
        Self {
            location,
            marker: data.join(MARKER),
            opened: Mutex::default(),
            failure: Mutex::default(),
        }
    }

    /// Checks that the bucket can be reached, and is the one that this coordinator has used before.
    pub(crate) fn check(&self) -> Result<(), BucketError> {
        self.request(|bucket| self.check_marker(bucket))
    }

    pub(crate) fn upload(&self, name: &str, file: File) -> Result<(), BucketError> {
        let bytes = file.metadata().map_err(BucketError::Local)?.len();
        self.request(|bucket| bucket.write(&self.key(name), &UploadBody::File(file, bytes)))
    }

    /// Passes the first `bytes` bytes of an object to `sink`. Returns `false` if the bucket has lost the
    /// object or its end.
    pub(crate) fn download(
        &self,
        name: &str,
        bytes: u64,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<bool, BucketError> {
        self.request(|bucket| match self.find(bucket, name, bytes)? {
            Some(object) => bucket.read(&object, 0..bytes, sink).map(|()| true),
            None => Ok(false),
        })
    }

    /// Whether the bucket has an object of at least this size.
    pub(crate) fn has(&self, name: &str, bytes: u64) -> Result<bool, BucketError> {
        self.request(|bucket| Ok(self.find(bucket, name, bytes)?.is_some()))
    }

    fn find(
        &self,
        bucket: &Bucket,
        name: &str,
        bytes: u64,
    ) -> Result<Option<ListedObject>, BucketError> {
        match bucket.find(&self.key(name))?.filter(|object| object.bytes >= bytes) {
            None => self.check_marker(bucket).map(|()| None),
            found => Ok(found),
        }
    }

    pub(crate) fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.request(|bucket| bucket.delete(&self.key(name)))
    }

    fn request<T>(
        &self,
        work: impl FnOnce(&Bucket) -> Result<T, BucketError>,
    ) -> Result<T, BucketError> {
        let failure = || self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, reason)) = failure().as_ref().filter(|(at, _)| at.elapsed() < PAUSE) {
            return Err(BucketError::Unreachable(reason.clone()));
        }
        let result = self.open().and_then(|bucket| work(&bucket));
        // A bucket that refuses one kind of request may still serve the others.
        if let Err(BucketError::Unreachable(reason)) = &result {
            *failure() = Some((Instant::now(), reason.clone()));
        }
        result
    }

    fn open(&self) -> Result<Arc<Bucket>, BucketError> {
        let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(bucket) = &*opened {
            return Ok(Arc::clone(bucket));
        }
        let bucket = Bucket::open(&AwsSettings::from_environment()?, &self.location.bucket)?;
        let bucket = bucket.with_retries(RETRIES_MAX);
        if self.marker.exists() {
            self.check_marker(&bucket)?;
        } else {
            let text = b"A MatrixAI coordinator keeps its files in a bucket.\n";
            bucket.write(&self.key(MARKER), &UploadBody::Bytes(text.to_vec()))?;
            matrixai_files::replace(&self.marker, text, ORDINARY, Survives::PowerLoss)
                .map_err(BucketError::Local)?;
        }
        Ok(Arc::clone(opened.insert(Arc::new(bucket))))
    }

    fn check_marker(&self, bucket: &Bucket) -> Result<(), BucketError> {
        bucket.find(&self.key(MARKER))?.map(drop).ok_or_else(|| {
            BucketError::Invalid(format!(
                "{} does not have this coordinator's objects: check `bucket.url` and the endpoint, \
                 and that the bucket exists. Only if the objects are lost for good, \
                 remove the file `{MARKER}` from the data directory and restart the coordinator",
                self.location
            ))
        })
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.location.key)
    }
}
