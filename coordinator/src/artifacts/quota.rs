//! Tracks the artifact bytes that this coordinator holds for each account. The limit comes from the
//! replicated state, but usage is counted locally. A copy from a peer counts on that peer, and
//! uploading an artifact that is already stored is free. Deleting an expired artifact releases its
//! quota.
//!
//! Usage is kept in a file with lines of the form `account artifact bytes`, which start-up rewrites
//! without the deleted artifacts. Lines are not synced, so after a power failure an account may be
//! able to exceed its quota slightly.

use matrixai_protocol::Hash;
use matrixai_state::ids::AccountId;
use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The storage usage of each account, shared through an `Arc`.
#[derive(Debug)]
pub(crate) struct Quota(Mutex<Inner>);

#[derive(Debug)]
struct Inner {
    file: File,
    /// The account that is charged for each artifact, and the artifact's size.
    charges: BTreeMap<Hash, (AccountId, u64)>,
    /// The bytes used by each account, including uploads in progress.
    usage: BTreeMap<AccountId, u64>,
}

/// Quota reserved for an upload. The reservation is released on drop unless it is committed.
#[derive(Debug)]
pub(crate) struct Reservation {
    quota: Arc<Quota>,
    account: AccountId,
    bytes: u64,
}

impl Quota {
    /// Loads the recorded usage for the artifacts that are still stored.
    ///
    /// # Errors
    /// Fails on file system errors. Invalid lines, including one truncated by a crash, are skipped.
    pub(crate) fn open(path: &Path, held: impl Fn(&Hash) -> bool) -> io::Result<Arc<Self>> {
        let mut charges = BTreeMap::new();
        match fs::read(path) {
            Ok(bytes) => {
                let text = String::from_utf8_lossy(&bytes);
                charges.extend(text.lines().filter_map(parse_line).filter(|(hash, _)| held(hash)));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let new = path.with_extension("new");
        let mut file = io::BufWriter::new(File::create(&new)?);
        let mut usage: BTreeMap<AccountId, u64> = BTreeMap::new();
        for (hash, (account, bytes)) in &charges {
            let sum = usage.entry(*account).or_default();
            *sum = sum.saturating_add(*bytes);
            writeln!(file, "{account} {} {bytes}", hex::encode(hash))?;
        }
        file.into_inner()?.sync_all()?;
        fs::rename(&new, path)?;
        let file = OpenOptions::new().append(true).open(path)?;
        Ok(Arc::new(Self(Mutex::new(Inner { file, charges, usage }))))
    }

    /// Releases the quota of a deleted artifact to the account that stored it.
    pub(crate) fn removed(&self, hash: &Hash) {
        let mut inner = self.lock();
        let Some((account, bytes)) = inner.charges.remove(hash) else { return };
        inner.release(account, bytes);
    }

    /// Reserves `bytes` for an upload by an account whose total limit is `limit` (0 means
    /// unlimited).
    ///
    /// # Errors
    /// Returns the account's current usage if the upload would exceed the limit.
    pub(crate) fn reserve(
        self: &Arc<Self>,
        account: AccountId,
        bytes: u64,
        limit: u64,
    ) -> Result<Reservation, u64> {
        let mut inner = self.lock();
        let used = inner.usage.get(&account).copied().unwrap_or(0);
        let sum = used.saturating_add(bytes);
        if limit != 0 && sum > limit {
            return Err(used);
        }
        inner.usage.insert(account, sum);
        Ok(Reservation { quota: Arc::clone(self), account, bytes })
    }

    /// Locks the counters, ignoring poisoning, because every sum is consistent at all times.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reservation {
    /// Commits the reservation to a stored artifact, which counts towards the quota until it is
    /// deleted.
    ///
    /// # Errors
    /// Fails if the usage file cannot be written. The bytes still count until the next restart.
    pub(crate) fn commit(mut self, hash: Hash) -> io::Result<()> {
        let mut inner = self.quota.lock();
        // If the same artifact was uploaded twice concurrently, only the first upload is charged.
        if inner.charges.contains_key(&hash) {
            return Ok(());
        }
        let (account, bytes) = (self.account, std::mem::take(&mut self.bytes));
        inner.charges.insert(hash, (account, bytes));
        writeln!(inner.file, "{account} {} {bytes}", hex::encode(hash))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.quota.lock().release(self.account, self.bytes);
        }
    }
}

impl Inner {
    fn release(&mut self, account: AccountId, bytes: u64) {
        let left = self.usage.get(&account).map_or(0, |sum| sum.saturating_sub(bytes));
        if left == 0 {
            self.usage.remove(&account);
        } else {
            self.usage.insert(account, left);
        }
    }
}

fn parse_line(text: &str) -> Option<(Hash, (AccountId, u64))> {
    let mut words = text.split(' ');
    let (account, hash, bytes) = (words.next()?, words.next()?, words.next()?);
    let (mut id, mut artifact) = ([0; 20], [0; 32]);
    hex::decode_to_slice(account, &mut id).ok()?;
    hex::decode_to_slice(hash, &mut artifact).ok()?;
    Some((artifact, (AccountId(id), bytes.parse().ok()?)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn committed_usage_survives_restarts_until_the_artifact_is_removed() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("taken");
        let (alice, bob) = (AccountId([1; 20]), AccountId([2; 20]));
        let quota = Quota::open(&path, |_| true).unwrap();
        quota.reserve(alice, 60, 100).unwrap().commit([1; 32]).unwrap();
        drop(quota.reserve(alice, 40, 100).unwrap());
        let in_progress = quota.reserve(alice, 30, 100).unwrap();
        assert_eq!(quota.reserve(alice, 11, 100).unwrap_err(), 90, "uploads in progress count");
        in_progress.commit([2; 32]).unwrap();
        quota.reserve(bob, 60, 0).unwrap().commit([1; 32]).unwrap();
        quota.reserve(bob, 1 << 40, 0).unwrap().commit([3; 32]).unwrap();
        assert_eq!(
            quota.reserve(bob, 1, 1 << 40).unwrap_err(),
            1 << 40,
            "an artifact that another account stored is free"
        );
        drop(quota);

        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(b"\xff\xfe no text\n0101 not a whole line").unwrap();
        let quota = Quota::open(&path, |_| true).unwrap();
        assert_eq!(quota.reserve(alice, 11, 100).unwrap_err(), 90);
        quota.removed(&[1; 32]);
        assert_eq!(quota.reserve(alice, 71, 100).unwrap_err(), 30);
        assert_eq!(quota.reserve(bob, 1, 1 << 40).unwrap_err(), 1 << 40);
        drop(quota);

        let quota = Quota::open(&path, |hash| *hash != [3; 32]).unwrap();
        assert_eq!(
            quota.reserve(bob, 1 << 40, 1 << 40).unwrap().bytes,
            1 << 40,
            "its artifact is gone"
        );
        assert_eq!(
            fs::read_to_string(&path).unwrap().lines().count(),
            2,
            "start-up leaves one line per artifact"
        );
    }
}
