//! A cache of decompressed Ed25519 public keys. Decompressing a key to its curve point is a fifth
//! of the cost of verifying a signature, and the same keys sign repeatedly.
//!
//! The cache never affects results, because a key's point is a function of its bytes. Only keys
//! with a valid signature are added, so that nobody can fill the cache with keys that they do not
//! own.

use curve25519_dalek::EdwardsPoint;
use std::{
    collections::HashMap,
    sync::{Mutex, PoisonError},
};

/// The maximum number of keys in one generation. The cache has two generations of about 8 MB each.
const GENERATION_MAX: usize = 1 << 15;

/// A two-generation cache of decompressed public keys. A key that is unused for a whole generation
/// is evicted.
#[derive(Debug, Default)]
pub struct KnownKeys(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    young: HashMap<[u8; 32], EdwardsPoint>,
    old: HashMap<[u8; 32], EdwardsPoint>,
}

impl KnownKeys {
    /// Returns the cached curve point of each key, if there is one.
    pub(super) fn points<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Vec<Option<EdwardsPoint>> {
        let mut generations = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        keys.map(|key| generations.point(key)).collect()
    }

    /// Adds keys with their curve points to the cache.
    pub(super) fn remember(&self, points: impl Iterator<Item = ([u8; 32], EdwardsPoint)>) {
        let mut points = points.peekable();
        if points.peek().is_none() {
            return;
        }
        let mut generations = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        points.for_each(|(key, point)| generations.insert(key, point));
    }
}

impl Generations {
    fn point(&mut self, key: &[u8]) -> Option<EdwardsPoint> {
        if let Some(point) = self.young.get(key) {
            return Some(*point);
        }
        let (key, point) = self.old.remove_entry(key)?;
        self.insert(key, point);
        Some(point)
    }

    fn insert(&mut self, key: [u8; 32], point: EdwardsPoint) {
        if self.young.len() == GENERATION_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, point);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use curve25519_dalek::{Scalar, constants::ED25519_BASEPOINT_TABLE};

    fn key(number: usize) -> [u8; 32] {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&number.to_le_bytes());
        key
    }

    #[test]
    fn recently_used_keys_stay_and_others_are_evicted() {
        let (known, point) = (KnownKeys::default(), &Scalar::from(5_u64) * ED25519_BASEPOINT_TABLE);
        let first = key(usize::MAX);
        known.remember([(first, point)].into_iter());
        for number in 0..4 * GENERATION_MAX {
            known.remember([(key(number), point)].into_iter());
            if number % 1_000 == 0 {
                assert_eq!(known.points([&first[..]].into_iter()), [Some(point)]);
            }
        }
        assert_eq!(known.points([&key(0)[..], &[1, 2, 3]].into_iter()), [None, None]);
        let generations = known.0.lock().unwrap();
        assert!(generations.young.len() + generations.old.len() <= 2 * GENERATION_MAX);
    }
}
