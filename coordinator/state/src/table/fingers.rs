//! A cache of the positions (fingers) at which a table's rows were last found. A command handler
//! looks up the same few rows repeatedly, and a search is expensive because each step misses the
//! CPU cache. A cached position may be stale, so the caller compares the key.

use super::PagePosition;
use std::{
    hash::{Hash, Hasher},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

/// The number of rows above which a table has more than one finger, and the maximum number of
/// fingers.
const SINGLE_FINGER_ROWS_MAX: u64 = 4;
const FINGERS_MAX: usize = 1 << 16;

/// Cached row positions: a single one for the whole table, or one per hash bucket, with somewhat
/// more buckets than rows. They are not part of the replicated state.
pub(super) struct Fingers {
    one: AtomicU64,
    /// The position for each hash bucket. The length is zero or a power of two.
    many: Vec<AtomicU64>,
}

impl Fingers {
    pub(super) const fn new() -> Self {
        Self { one: AtomicU64::new(0), many: Vec::new() }
    }

    /// Returns the row position that is cached in a key's hash bucket: a table page and an index
    /// within it.
    pub(super) fn get<K: Hash>(&self, key: &K) -> (PagePosition, usize) {
        let packed = self.of(key).load(Relaxed);
        let part =
            |shift: u32, mask: u64| usize::try_from(packed >> shift & mask).unwrap_or(usize::MAX);
        ((part(32, u64::MAX), part(16, 0xffff)), part(0, 0xffff))
    }

    pub(super) fn set<K: Hash>(&self, key: &K, (group, page): PagePosition, position: usize) {
        self.of(key).store(
            (group as u64) << 32 | (page as u64 & 0xffff) << 16 | position as u64 & 0xffff,
            Relaxed,
        );
    }

    /// Grows the cache to suit the number of rows. Views keep a single finger, even when the rows
    /// of a record are restored into them, which keeps them cheap.
    pub(super) fn fit(&mut self, rows: u64) {
        let (rows, fingers) = (usize::try_from(rows).unwrap_or(usize::MAX), self.many.len());
        if rows as u64 > SINGLE_FINGER_ROWS_MAX
            && rows.saturating_mul(2) > fingers
            && fingers < FINGERS_MAX
        {
            let fingers = rows.saturating_mul(4).min(FINGERS_MAX).next_power_of_two();
            self.many = std::iter::repeat_with(AtomicU64::default).take(fingers).collect();
        }
    }

    /// Returns the number of hash buckets.
    #[cfg(test)]
    pub(super) const fn buckets(&self) -> usize {
        self.many.len()
    }

    fn of<K: Hash>(&self, key: &K) -> &AtomicU64 {
        let Some(last) = self.many.len().checked_sub(1) else { return &self.one };
        let mut hasher = FingerHasher(0);
        key.hash(&mut hasher);
        // The high bits of the hash are the better mixed ones.
        let bucket = usize::try_from(hasher.0 >> 32).unwrap_or(0) & last;
        self.many.get(bucket).unwrap_or(&self.one)
    }
}

/// A fast, weak hasher; a collision only costs a search. Ids are hashes, so their first eight bytes
/// distinguish them, and all keys of a table have the same length.
struct FingerHasher(u64);

impl Hasher for FingerHasher {
    fn write(&mut self, bytes: &[u8]) {
        match bytes.first_chunk() {
            Some(word) => self.write_u64(u64::from_le_bytes(*word)),
            None => bytes.iter().for_each(|byte| self.write_u64((*byte).into())),
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(word.into());
    }

    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}
