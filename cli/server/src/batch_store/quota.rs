//! Limits the total size of the stored files. Bytes count from their arrival until their memory is
//! freed, so unfinished uploads and deleted files that are still in use count too.

use crate::error::{ApiError, ApiResult};
use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

#[derive(Clone)]
pub(super) struct Quota {
    capacity: usize,
    used: Arc<AtomicUsize>,
}

/// A buffer with a share of the quota, which is returned when the buffer is dropped.
pub(crate) struct ChargedBytes {
    bytes: Vec<u8>,
    /// The size of the share, which is at least the length of `bytes`.
    charged: usize,
    quota: Quota,
}

impl Quota {
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity, used: Arc::default() }
    }

    pub(super) fn buffer(&self) -> ChargedBytes {
        ChargedBytes { bytes: Vec::new(), charged: 0, quota: self.clone() }
    }
}

impl ChargedBytes {
    /// Appends bytes if the quota has room for them.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> ApiResult<()> {
        self.reserve(bytes.len()).map(|()| self.push_reserved(bytes))
    }

    /// Takes the place of an empty buffer's contents if the quota has room for the bytes.
    pub(super) fn holding(mut self, bytes: Vec<u8>) -> ApiResult<Self> {
        self.reserve(bytes.len())?;
        self.bytes = bytes;
        Ok(self)
    }

    /// Enlarges the share for bytes that will be appended later.
    pub(super) fn reserve(&mut self, count: usize) -> ApiResult<()> {
        let capacity = self.quota.capacity;
        let add = |used: usize| used.checked_add(count).filter(|used| *used <= capacity);
        self.quota.used.try_update(Relaxed, Relaxed, add).map_err(|_| {
            let message = format!(
                "The server's files may have {capacity} bytes in all, and there is no room left. \
                 Delete the files that you no longer need."
            );
            ApiError::new(413, "storage_full", message)
        })?;
        self.charged += count;
        Ok(())
    }

    pub(super) fn push_reserved(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        assert!(self.bytes.len() <= self.charged, "the bytes were not reserved");
    }

    /// Replaces the contents with a part of them that `extract` returns, and shrinks the share.
    pub(crate) fn reduce<T>(
        mut self,
        extract: impl FnOnce(Vec<u8>) -> ApiResult<(T, Vec<u8>)>,
    ) -> ApiResult<(T, Self)> {
        let (value, part) = extract(mem::take(&mut self.bytes))?;
        self.quota.used.fetch_sub(self.charged - part.len(), Relaxed);
        (self.charged, self.bytes) = (part.len(), part);
        Ok((value, self))
    }

    /// Moves the contents and the share to a new buffer.
    pub(super) fn take(&mut self) -> Self {
        let empty = self.quota.buffer();
        mem::replace(self, empty)
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
    }
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for ChargedBytes {
    fn drop(&mut self) {
        self.quota.used.fetch_sub(self.charged, Relaxed);
    }
}
