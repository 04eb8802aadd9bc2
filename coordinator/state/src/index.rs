//! The state's only hash table. It finds rows by key and is never iterated, so its layout cannot
//! affect any result.
//!
//! Each entry holds the upper half of the key's hash and a row position, and the caller compares
//! the row at that position. The table uses linear probing from the slot given by the hash's top
//! bits. Removal uses backward shifting, so there are no tombstones, and the table can grow without
//! reading the rows. Entries are stored in copy-on-write pages, like the rows themselves.
//!
//! The signer of an envelope chooses the bytes that are hashed here: its key and the envelope's
//! 16-byte id. With a predictable hash, an attacker could find colliding ids in milliseconds each,
//! and each of the 65,536 ids that one key may have on record would cost every replica a scan of
//! all of them. The hash is therefore SipHash-1-3 with a secret key: the cluster id mixed with
//! random bits that each process generates ([`salt_tables`]). Replicas then have different table
//! layouts, which is not observable.

use crate::ids::Hash;
use std::{
    hint::black_box,
    sync::{Arc, OnceLock},
};

/// The number of entries in one copy-on-write page of the hash table, which makes a page 8 KiB.
const PAGE: usize = 1_024;
/// The bit that marks an entry as occupied. The bits below it are the row position, and those above
/// it are the hash tag.
const OCCUPIED: u64 = 1 << 32;
const TAG: u64 = !(2 * OCCUPIED - 1);

/// The secret key of the hash function.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct HashKey(u64, u64);

/// This process's secret salt. It stays unset where there is no attacker, as in tests and the
/// simulator.
static SALT: OnceLock<[u64; 2]> = OnceLock::new();

/// Sets the random salt for the hash tables of all states that are created from now on. Only the
/// first call has an effect, and only it returns true. Copies of a state keep its hash key.
pub fn salt_tables(random: [u8; 16]) -> bool {
    SALT.set(words(&random)).is_ok()
}

/// Returns the first two little-endian 64-bit words of the bytes.
fn words(bytes: &[u8]) -> [u64; 2] {
    let (words, _) = bytes.as_chunks::<8>();
    [0, 1].map(|at: usize| words.get(at).map_or(0, |word| u64::from_le_bytes(*word)))
}

impl HashKey {
    /// Returns this process's hash key for a cluster.
    pub(crate) fn of(cluster_id: &Hash) -> Self {
        Self::salted(cluster_id, SALT.get().copied().unwrap_or_default())
    }

    fn salted(cluster_id: &Hash, salt: [u64; 2]) -> Self {
        let [low, high] = words(cluster_id);
        Self(low ^ salt[0], high ^ salt[1])
    }

    /// Computes SipHash-1-3 of a key. Keys have at most 64 bytes, and all keys of one table have
    /// the same length, which inlining turns into a constant.
    #[inline(always)]
    pub(crate) fn hash(self, bytes: &[u8]) -> u64 {
        let mut v = [
            self.0 ^ 0x736f_6d65_7073_6575,
            self.1 ^ 0x646f_7261_6e64_6f6d,
            self.0 ^ 0x6c79_6765_6e65_7261,
            self.1 ^ 0x7465_6462_7974_6573,
        ];
        let (blocks, rest) = bytes.as_chunks::<8>();
        let mut last = [0; 8];
        last.iter_mut().zip(rest).for_each(|(to, from)| *to = *from);
        for word in blocks.iter().chain([&last]) {
            let word = u64::from_le_bytes(*word);
            v[3] ^= word;
            round(&mut v);
            v[0] ^= word;
        }
        v[2] ^= 0xff;
        (0..3).for_each(|_| round(&mut v));
        v[0] ^ v[1] ^ v[2] ^ v[3]
    }
}

fn round(v: &mut [u64; 4]) {
    v[0] = v[0].wrapping_add(v[1]);
    v[2] = v[2].wrapping_add(v[3]);
    v[1] = v[1].rotate_left(13) ^ v[0];
    v[3] = v[3].rotate_left(16) ^ v[2];
    v[0] = v[0].rotate_left(32);
    v[2] = v[2].wrapping_add(v[1]);
    v[0] = v[0].wrapping_add(v[3]);
    v[1] = v[1].rotate_left(17) ^ v[2];
    v[3] = v[3].rotate_left(21) ^ v[0];
    v[2] = v[2].rotate_left(32);
}

/// A hash index that maps the hashes of keys to row positions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Index {
    /// The copy-on-write pages that hold the hash table's entries. The number of pages is zero or a
    /// power of two.
    pages: Vec<Arc<[u64; PAGE]>>,
    len: usize,
}

impl Index {
    /// Returns the first row position stored under this hash for which the predicate confirms the
    /// key.
    pub(crate) fn find(&self, hash: u64, mut is_match: impl FnMut(u32) -> bool) -> Option<u32> {
        let mut at = self.home(hash)?;
        loop {
            let entry = self.entry(at);
            if entry == 0 {
                return None;
            }
            if (entry ^ hash) & TAG == 0 && is_match(entry as u32) {
                return Some(entry as u32);
            }
            at = self.next_slot(at);
        }
    }

    /// Prefetches the home slots of these hashes, so that the following searches do not miss the
    /// cache. The loop contains little besides one memory access, so that the CPU overlaps many of
    /// them. It is not inlined, because the surrounding code would take its registers.
    #[inline(never)]
    pub(crate) fn prefetch(&self, hashes: &[u64]) {
        let entry = |hash: &u64| self.home(*hash).map_or(0, |at| self.entry(at));
        black_box(hashes.iter().fold(0, |seen, hash| seen ^ entry(hash)));
    }

    /// Adds a row position. The caller must have checked that the key is not present.
    pub(crate) fn insert(&mut self, hash: u64, position: u32) {
        // Keep the load factor at most three quarters, or probe sequences become long.
        if self.len.saturating_add(1).saturating_mul(4) > self.capacity().saturating_mul(3) {
            let pages = self.pages.len().saturating_mul(2).max(1);
            let old = std::mem::replace(
                &mut self.pages,
                (0..pages).map(|_| Arc::new([0; PAGE])).collect(),
            );
            old.iter()
                .flat_map(|page| page.iter())
                .filter(|entry| **entry != 0)
                .for_each(|entry| self.put(*entry));
        }
        self.put(hash & TAG | OCCUPIED | u64::from(position));
        self.len = self.len.saturating_add(1);
    }

    /// Removes a row position, and shifts back the later entries that the gap would make
    /// unreachable.
    pub(crate) fn remove(&mut self, hash: u64, position: u32) {
        let wanted = hash & TAG | OCCUPIED | u64::from(position);
        let Some(mut gap) = self.home(hash) else { return };
        while self.entry(gap) != wanted {
            if self.entry(gap) == 0 {
                return;
            }
            gap = self.next_slot(gap);
        }
        self.len = self.len.saturating_sub(1);
        let mut at = gap;
        loop {
            at = self.next_slot(at);
            let entry = self.entry(at);
            if entry == 0 {
                self.set(gap, 0);
                return;
            }
            // An entry may fill the gap unless its home slot is after the gap.
            let home = self.home(entry).unwrap_or_default();
            if self.distance(home, at) >= self.distance(gap, at) {
                self.set(gap, entry);
                gap = at;
            }
        }
    }

    fn put(&mut self, entry: u64) {
        let mut at = self.home(entry).expect("the table has just been allocated");
        while self.entry(at) != 0 {
            at = self.next_slot(at);
        }
        self.set(at, entry);
    }

    const fn capacity(&self) -> usize {
        self.pages.len().saturating_mul(PAGE)
    }

    /// Returns the home slot of a hash, or `None` in an empty table. The slot depends only on the
    /// top bits, which each entry retains.
    fn home(&self, hash: u64) -> Option<usize> {
        // The capacity is a power of two up to 2^31, so that an entry has all the bits that are
        // used here.
        let bits = self.capacity().checked_ilog2()?;
        Some((hash >> 64u32.saturating_sub(bits)) as usize)
    }

    const fn next_slot(&self, at: usize) -> usize {
        at.wrapping_add(1) & self.capacity().wrapping_sub(1)
    }

    const fn distance(&self, from: usize, to: usize) -> usize {
        to.wrapping_sub(from) & self.capacity().wrapping_sub(1)
    }

    fn entry(&self, at: usize) -> u64 {
        self.pages.get(at / PAGE).map_or(0, |page| page[at % PAGE])
    }

    fn set(&mut self, at: usize, entry: u64) {
        if let Some(page) = self.pages.get_mut(at / PAGE) {
            Arc::make_mut(page)[at % PAGE] = entry;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        /// The test uses few distinct hashes, so that probe sequences are long and wrap around.
        #[test]
        fn finds_inserted_entries_until_removed(steps in prop::collection::vec((any::<bool>(), 0u64..8, 0u32..64), 0..400)) {
            let mut index = Index::default();
            let mut oracle = BTreeMap::new();
            for (put, hash, position) in steps {
                let hash = (hash << 61 | u64::MAX >> 3).wrapping_sub((u64::from(position) % 3) << 40);
                match (put, oracle.contains_key(&position)) {
                    (true, false) => {
                        index.insert(hash, position);
                        oracle.insert(position, hash);
                    }
                    (false, true) => index.remove(oracle.remove(&position).unwrap(), position),
                    _ => {}
                }
                prop_assert_eq!(index.len, oracle.len());
                for position in 0..64 {
                    let at = oracle.get(&position).and_then(|hash| index.find(*hash, |other| other == position));
                    prop_assert_eq!(at, oracle.contains_key(&position).then_some(position));
                }
            }
        }
    }

    /// An attacker who knows the cluster id but not the salt can search for ids whose home slots
    /// fall in 1/256 of the table. With a salt, those ids are spread like any others.
    #[test]
    fn ids_crafted_to_collide_are_spread_by_the_salt() {
        let cluster = [7; 32];
        let home = |key: HashKey, id: u64| key.hash(&id.to_le_bytes()) >> 56;
        let known = HashKey::salted(&cluster, [0, 0]);
        let crafted: Vec<u64> = (0..).filter(|id| home(known, *id) == 9).take(1_024).collect();
        let salted = HashKey::salted(&cluster, [0x1234_5678_9abc_def0, 0x0fed_cba9_8765_4321]);
        let mut homes = BTreeMap::new();
        crafted.iter().for_each(|id| *homes.entry(home(salted, *id)).or_insert(0) += 1);
        // On average, four ids fall into each bucket of the hash table.
        assert!(homes.len() > 200 && homes.values().all(|count| *count < 20), "{homes:?}");
    }

    #[test]
    fn grows_and_shares_its_pages() {
        let key = HashKey::of(&[7; 32]);
        let hash = |position: u32| key.hash(&position.to_le_bytes());
        let mut index = Index::default();
        (0..10_000).for_each(|position| index.insert(hash(position), position));
        let view = index.clone();
        (0..5_000).for_each(|position| index.remove(hash(position), position));
        for position in 0..10_000 {
            assert_eq!(view.find(hash(position), |other| other == position), Some(position));
            assert_eq!(
                index.find(hash(position), |other| other == position),
                (position >= 5_000).then_some(position)
            );
        }
        assert_eq!(index.find(hash(10_000), |_| true), None);
    }
}
