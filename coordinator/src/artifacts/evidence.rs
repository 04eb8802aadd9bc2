//! The space that is reserved for the evidence of disputes.
//!
//! Evidence may exceed the store's limit by the reserve. It counts against no quota, so each party to a
//! game has an allowance of its own. A coordinator that refuses evidence within that allowance tells the
//! ledger, which stops all clocks while too few voters can store it. The same report says whether the
//! checkpoints of trainings are refused, which have no reserve.

use matrixai_protocol::{ARTIFACT_BYTES_MAX, Hash};
use matrixai_state::{
    State,
    disputes::{DisputeStage, Side},
    ids::DisputeId,
};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

/// The evidence that one party may store in one game, in bytes. Only the last round can reach the size
/// limit of an artifact, and a party may have to repeat that move.
const ALLOWANCE_BYTES: u64 = 3 * ARTIFACT_BYTES_MAX;
/// The least that an upload counts, in bytes, which bounds the number of a party's uploads.
const UPLOAD_BYTES_MIN: u64 = 1 << 20;
/// The time after a refusal for which the store counts as full. A party repeats its upload sooner.
const FULL_FOR: Duration = Duration::from_secs(15);

/// The part of the store that an upload may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Space {
    /// The upload must fit within the store's limit.
    Ordinary,
    /// The upload may also use the reserve.
    Evidence,
}

/// The sizes of the artifacts that each party has been allowed to upload.
type Admitted = BTreeMap<(DisputeId, usize), BTreeMap<Hash, u64>>;

/// The reserve for evidence, and its use since this process started.
#[derive(Debug, Default)]
pub(crate) struct EvidenceReserve {
    /// The amount by which evidence may exceed the store's limit, in bytes.
    bytes: u64,
    admitted: Mutex<Admitted>,
    /// The latest time at which evidence found no space.
    pub(super) refused_evidence: LatestRefusal,
    /// The latest time at which a training's checkpoint found no space.
    pub(crate) refused_checkpoint: LatestRefusal,
}

/// The latest time at which one kind of upload was refused for lack of space.
#[derive(Debug, Default)]
pub(crate) struct LatestRefusal(Mutex<Option<Instant>>);

impl LatestRefusal {
    /// Records that an upload has just found no space.
    pub(crate) fn note(&self) {
        *lock(&self.0) = Some(Instant::now());
    }

    /// Returns whether the store still counts as full.
    pub(super) fn is_recent(&self) -> bool {
        lock(&self.0).is_some_and(|at| at.elapsed() < FULL_FOR)
    }
}

impl EvidenceReserve {
    /// Creates a reserve of this many bytes.
    pub(super) fn new(bytes: u64) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Returns the amount by which an upload may exceed the store's limit, in bytes.
    pub(super) fn bytes_for(&self, space: Space) -> u64 {
        if space == Space::Evidence { self.bytes } else { 0 }
    }

    /// Counts an upload against its party's allowance, and returns whether it fits. A repeated upload
    /// counts once.
    pub(crate) fn admit(&self, (dispute, side): (DisputeId, Side), hash: Hash, size: u64) -> bool {
        let mut admitted = lock(&self.admitted);
        let own = admitted.entry((dispute, side as usize)).or_default();
        let others: u64 = own.iter().filter(|(of, _)| **of != hash).map(|(_, size)| size).sum();
        let fits =
            size <= ARTIFACT_BYTES_MAX && others + size.max(UPLOAD_BYTES_MIN) <= ALLOWANCE_BYTES;
        if fits {
            let counted = own.entry(hash).or_default();
            *counted = size.max(UPLOAD_BYTES_MIN).max(*counted);
        }
        fits
    }

    /// Forgets the uploads for games that have ended.
    pub(super) fn forget_closed(&self, state: &State) {
        lock(&self.admitted).retain(|(id, _), _| {
            state.dispute(*id).is_some_and(|row| row.stage != DisputeStage::Closed)
        });
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_party_has_its_own_allowance_and_a_repeated_upload_counts_once() {
        let (reserve, game) = (EvidenceReserve::default(), DisputeId([1; 20]));
        let admit = |side, name, size| reserve.admit((game, side), [name; 32], size);
        assert!(!admit(Side::Defender, 0, ARTIFACT_BYTES_MAX + 1));
        for name in [1, 2, 2, 3, 1] {
            assert!(admit(Side::Defender, name, ARTIFACT_BYTES_MAX), "{name}");
        }
        assert!(!admit(Side::Defender, 4, 1));
        assert!(admit(Side::Challenger, 4, 1));
    }
}
