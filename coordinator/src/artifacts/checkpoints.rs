//! Parts of checkpoints (`matrixai_protocol::checkpoint`) stay as long as the ledger has a set that needs them, and go soon after: a program that
//! writes a gigabyte every few minutes would otherwise fill the disk, and its owner's limit, within a day.
//!
//! Each coordinator does this by itself. The head of a part says whose it is, so it is enough to look at the sets of that task, and nothing is removed that
//! was stored for something else, whatever a set names. Where a set that is kept cannot be read here nothing of its task goes.

use super::{
    ArtifactError, Artifacts, blocking,
    disk::{Disk, DiskError},
    quota::Quota,
};
use matrixai_proto::v1::Checkpoint;
use matrixai_protocol::{
    Hash,
    checkpoint::{self, HEAD_BYTES, MANIFEST_BYTES_MAX, Origin},
};
use matrixai_state::{State, arrays::ArrayRow};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read as _,
    sync::Arc,
};

/// Parts that belong to no set were stored for one that was given up, or will still be: workers take half as long for one at most.
const UNNAMED_MS: u64 = 86_400_000;
/// How much a coordinator's clock may be behind the ledger's.
const CLOCKS_MS: u64 = 10_000;

/// The sets that were kept when this coordinator last looked, and whose parts they have.
#[derive(Debug, Clone, Default)]
pub(super) struct Seen(BTreeMap<Hash, Origin>);

/// The sets that are to be kept now, and what each of their tasks stored last, ledger ms.
#[derive(Debug, Default)]
pub(super) struct Kept {
    manifests: BTreeMap<Hash, Origin>,
    saved_ms: BTreeMap<Origin, u64>,
}

impl Kept {
    /// What the ledger has, but for jobs that closed before this ledger time, ms.
    pub(super) fn of(state: &State, closed_before_ms: u64) -> Self {
        let mut kept = Self::default();
        for ((job, task), set) in state.checkpoints() {
            let stays = |row: &ArrayRow| !row.state.closed() || row.closed_ms >= closed_before_ms;
            if state.array(job).is_some_and(stays) {
                kept.manifests.insert(set.manifest, (job.0, task));
                kept.saved_ms.insert((job.0, task), set.saved_ms);
            }
        }
        kept
    }
}

impl Artifacts {
    /// Removes what only sets needed that are no longer kept; answers its bytes. `all`: also parts that no set ever named.
    ///
    /// # Errors
    /// Those of the disk.
    pub(super) async fn sweep(
        &self,
        seen: Seen,
        kept: Kept,
        now_ms: u64,
        all: bool,
    ) -> Result<(Seen, u64), ArtifactError> {
        let (disk, quota) = (Arc::clone(&self.disk), Arc::clone(&self.quota));
        let swept = blocking(move || {
            let mut sweep = Sweep { disk: &disk, quota: &quota, kept, needed: BTreeMap::new() };
            let (seen, old) = sweep.gone(seen, now_ms)?;
            let bytes = sweep.removed(&old)? + if all { sweep.unnamed(now_ms)? } else { 0 };
            Ok((seen, bytes))
        });
        let swept = swept.await?;
        self.gauge();
        Ok(swept)
    }
}

/// One look at everything.
struct Sweep<'a> {
    disk: &'a Disk,
    quota: &'a Quota,
    kept: Kept,
    /// What the sets of a task need that are kept; none where one cannot be read here.
    needed: BTreeMap<Origin, Option<BTreeSet<Hash>>>,
}

/// Artifacts that may go, whose they are, and the ledger time before which they were stored, ms.
type Old = Vec<(Hash, Origin, u64)>;

impl Sweep<'_> {
    /// What sets held that are no longer kept, and those to compare with the next time.
    fn gone(&mut self, seen: Seen, now_ms: u64) -> Result<(Seen, Old), DiskError> {
        let mut old = Old::new();
        let mut next = Seen::default();
        for (manifest, by) in std::mem::take(&mut self.kept.manifests) {
            // A job that was tried again goes on from sets of the one before.
            let origin = match seen.0.get(&manifest) {
                Some(origin) => *origin,
                None => origin(self.disk, &manifest)?.unwrap_or(by),
            };
            next.0.insert(manifest, origin);
        }
        self.kept.manifests.clone_from(&next.0);
        for (manifest, origin) in seen.0 {
            if next.0.contains_key(&manifest) {
                continue;
            }
            if self.needed(origin)?.is_none() {
                // Looked at again when it can be read.
                next.0.insert(manifest, origin);
                continue;
            }
            // What was stored again since may be of a set that is under way.
            let before_ms = self.kept.saved_ms.get(&origin).map_or(now_ms, |ms| ms.saturating_sub(CLOCKS_MS));
            let parts = parts(self.disk, &manifest, origin)?.unwrap_or_default();
            old.extend(parts.into_iter().chain([manifest]).map(|hash| (hash, origin, before_ms)));
        }
        Ok((next, old))
    }

    /// Removes what no set of its task needs; answers its bytes.
    fn removed(&mut self, old: &Old) -> Result<u64, DiskError> {
        let mut bytes = 0;
        for (hash, of, before_ms) in old {
            let needed = self.needed(*of)?.as_ref().is_none_or(|needed| needed.contains(hash));
            if needed || origin(self.disk, hash)? != Some(*of) {
                continue;
            }
            if let Some(size) = self.disk.remove_if_before(hash, *before_ms)? {
                self.quota.removed(hash);
                bytes += size;
            }
        }
        Ok(bytes)
    }

    /// Parts that were stored long ago and that no set names.
    fn unnamed(&mut self, now_ms: u64) -> Result<u64, DiskError> {
        let before_ms = now_ms.saturating_sub(UNNAMED_MS);
        let mut old = Old::new();
        for hash in self.disk.stored_before(before_ms)? {
            old.extend(origin(self.disk, &hash)?.map(|origin| (hash, origin, before_ms)));
        }
        self.removed(&old)
    }

    /// What the sets of a task that are kept consist of.
    fn needed(&mut self, of: Origin) -> Result<&Option<BTreeSet<Hash>>, DiskError> {
        let needed = match self.needed.remove(&of) {
            Some(known) => known,
            None => self.read_needed(of)?,
        };
        Ok(self.needed.entry(of).or_insert(needed))
    }

    fn read_needed(&self, of: Origin) -> Result<Option<BTreeSet<Hash>>, DiskError> {
        let mut needed = BTreeSet::new();
        for (manifest, _) in self.kept.manifests.iter().filter(|(_, origin)| **origin == of) {
            let Some(parts) = parts(self.disk, manifest, of)? else { return Ok(None) };
            needed.extend(parts.into_iter().chain([*manifest]));
        }
        Ok(Some(needed))
    }
}

/// Whose part this is, if it is one and here.
pub(super) fn origin(disk: &Disk, hash: &Hash) -> Result<Option<Origin>, DiskError> {
    let Some((file, _)) = disk.read(hash)? else { return Ok(None) };
    let mut head = Vec::with_capacity(HEAD_BYTES);
    file.take(HEAD_BYTES as u64).read_to_end(&mut head).map_err(DiskError::io("read", &disk.path(hash)))?;
    Ok(checkpoint::read(&head).map(|(origin, _)| origin))
}

/// The parts that a set names; none if it is not here, or none of this task.
fn parts(disk: &Disk, manifest: &Hash, of: Origin) -> Result<Option<Vec<Hash>>, DiskError> {
    let Some((file, _)) = disk.read(manifest)? else { return Ok(None) };
    let mut bytes = Vec::new();
    let read = file.take(MANIFEST_BYTES_MAX).read_to_end(&mut bytes);
    read.map_err(DiskError::io("read", &disk.path(manifest)))?;
    let named = checkpoint::read(&bytes).filter(|(origin, _)| *origin == of);
    let named = named.and_then(|(_, rest)| matrixai_proto::bounded::decode::<Checkpoint>(rest).ok());
    Ok(named.map(|named| named.parts.iter().filter_map(|part| part.sha256.as_slice().try_into().ok()).collect()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{artifacts::disk::Held, links::Links};
    use matrixai_proto::{envelope::Signer, v1::CheckpointPart};
    use matrixai_protocol::sha256;
    use matrixai_state::ids::AccountId;
    use matrixai_transport::Dialer;
    use prost::Message as _;
    use std::{
        fs::File,
        time::{Duration, SystemTime},
    };

    const OF: Origin = ([1; 20], 0);

    struct Store {
        artifacts: Artifacts,
        _folder: tempfile::TempDir,
    }

    impl Store {
        /// Stores an artifact at a ledger time, for an account that may have 1,000 bytes.
        fn put(&self, bytes: &[u8], at_ms: u64) -> Hash {
            let hash = sha256(&[bytes]);
            let size = bytes.len() as u64;
            let place = self.artifacts.quota().reserve(AccountId([9; 20]), size, 1_000).unwrap();
            let mut upload = self.artifacts.disk.upload(hash, size, 0).unwrap();
            upload.write(bytes).unwrap();
            upload.commit().unwrap();
            place.keep(hash).unwrap();
            let file = File::options().write(true).open(self.artifacts.disk.path(&hash)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_millis(at_ms)).unwrap();
            hash
        }

        fn part(&self, of: Origin, text: &str, at_ms: u64) -> Hash {
            self.put(&[&checkpoint::head(of)[..], text.as_bytes()].concat(), at_ms)
        }

        fn set(&self, of: Origin, parts: &[Hash], at_ms: u64) -> Hash {
            let parts = parts.iter().map(|hash| CheckpointPart { sha256: hash.to_vec(), bytes: 1 }).collect();
            let named = Checkpoint { parts, files: Vec::new() }.encode_to_vec();
            self.put(&[&checkpoint::head(of)[..], &named].concat(), at_ms)
        }

        fn has(&self, hash: &Hash) -> bool {
            matches!(self.artifacts.disk.held(hash), Ok(Held::Whole(_)))
        }
    }

    fn store() -> Store {
        let folder = tempfile::tempdir().unwrap();
        let links = Links::new(Signer::from_seed([1; 32]).unwrap(), Dialer::default());
        let artifacts = Artifacts::open(folder.path(), 1 << 20, links, Arc::default()).unwrap();
        Store { artifacts, _folder: folder }
    }

    fn kept(manifests: &[Hash], saved_ms: u64) -> Kept {
        let manifests = manifests.iter().map(|hash| (*hash, OF)).collect();
        Kept { manifests, saved_ms: BTreeMap::from([(OF, saved_ms)]) }
    }

    #[tokio::test]
    async fn what_only_a_dropped_set_needed_goes() {
        let store = store();
        let [a, b, c] = ["a", "b", "c"].map(|text| store.part(OF, text, 1_000));
        let (data, others) = (store.put(b"data", 1_000), store.part(([2; 20], 0), "a", 1_000));
        let first = store.set(OF, &[a, b, data, others], 1_000);
        let second = store.set(OF, &[b, c], 50_000);
        let (seen, bytes) = store.artifacts.sweep(Seen::default(), kept(&[first], 1_500), 60_000, false).await.unwrap();
        assert_eq!(bytes, 0);
        // A part that was stored again since may be of the next set.
        let again = store.part(OF, "again", 55_000);
        let (seen, bytes) = store.artifacts.sweep(seen, kept(&[second], 50_000), 60_000, false).await.unwrap();
        assert!(bytes > 0 && !store.has(&a) && !store.has(&first));
        assert!([b, c, second, data, others, again].iter().all(|hash| store.has(hash)));
        // The task is done.
        let none = || Kept::default();
        let (_, bytes) = store.artifacts.sweep(seen, none(), 60_000, false).await.unwrap();
        assert!(bytes > 0 && ![b, c, second].iter().any(|hash| store.has(hash)));
        // What no set names goes after a day; what is no part never does.
        store.artifacts.sweep(Seen::default(), none(), 60_000, true).await.unwrap();
        assert!(store.has(&again));
        store.artifacts.sweep(Seen::default(), none(), 60_000 + UNNAMED_MS, true).await.unwrap();
        assert!(!store.has(&again) && !store.has(&others) && store.has(&data));
        assert!(store.artifacts.quota().reserve(AccountId([9; 20]), 996, 1_000).is_ok(), "bytes were not given back");
    }

    #[tokio::test]
    async fn nothing_goes_while_a_set_cannot_be_read() {
        let store = store();
        let part = store.part(OF, "a", 1_000);
        let first = store.set(OF, &[part], 1_000);
        let (seen, _) = store.artifacts.sweep(Seen::default(), kept(&[first], 1_000), 5_000, false).await.unwrap();
        // Its copy is still on its way.
        let (seen, bytes) = store.artifacts.sweep(seen, kept(&[[7; 32]], 50_000), 60_000, true).await.unwrap();
        assert_eq!(bytes, 0);
        let second = store.set(OF, &[], 50_000);
        store.artifacts.sweep(seen, kept(&[second], 50_000), 60_000, false).await.unwrap();
        assert!(!store.has(&part) && store.has(&second));
    }
}
