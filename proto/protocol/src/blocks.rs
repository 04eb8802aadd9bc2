//! What machines compute to have a weight (§6.1), and what writers and coordinators sign of a block (§6.3, §6.5).

use crate::{
    Hash, Sha256,
    drilling::{Kernel, Workload},
    lottery::SEATS,
    sha256,
};
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

/// Sizes of a machine's own units. Each has twice the operations of the one before, from 2^29.
pub const OWN_SIZES: u32 = 17;
/// For so long after its end a second statement on a block costs the deposit, ms. Writers remember longer what they have signed.
pub const DOUBLES_COUNT_MS: u64 = 7 * 86_400_000;
/// Times that the matrices of own units double their side, from 512.
const SIDE_DOUBLINGS_MAX: u32 = 4;

/// The `igemm` that an own unit of a size is; none for a size that there is not.
#[must_use]
pub fn own_workload(size: u32) -> Option<Workload> {
    if size >= OWN_SIZES {
        return None;
    }
    let doublings = (size / 3).min(SIDE_DOUBLINGS_MAX);
    let (side, products) = (512 << doublings, 2 << (size - 3 * doublings));
    Workload::new(Kernel::Igemm, [side, side, side, products, 0, 0, 0, 0]).ok()
}

/// What the inputs of a machine's own unit are made from. No other machine has them, so no result can be shared.
#[must_use]
pub fn own_seed(cluster_id: &Hash, key: &[u8; 32], number: u64) -> Hash {
    sha256(&[b"MatrixAI/PoH/own/v1", cluster_id, key, &number.to_le_bytes()])
}

/// What a block says.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockHeader {
    pub number: u64,
    /// The hash of the last block that was written; the cluster's id before the first.
    pub parent: Hash,
    /// It covers the entries behind the first of these indexes, up to the second.
    pub behind: u64,
    pub through: u64,
    /// The hash of those entries.
    pub log: Hash,
    /// The state's root behind them.
    pub root: Hash,
    /// What its tickets prove.
    pub alpha: Hash,
    /// The trainings that closed in it, and the RFC 6962 root over their [`TrainingReceipt::leaf`].
    pub receipts: u64,
    pub receipts_root: Hash,
    /// The keys of the machines that were drawn; zeros for an empty seat.
    pub writers: [[u8; 32]; SEATS],
}

impl BlockHeader {
    /// What coordinators sign.
    #[must_use]
    pub fn hash(&self, cluster_id: &Hash) -> Hash {
        let numbers = [self.number, self.behind, self.through, self.receipts].map(u64::to_le_bytes);
        let hashes = [self.parent, self.log, self.root, self.alpha, self.receipts_root];
        let (numbers, hashes) = (numbers.as_flattened(), hashes.as_flattened());
        sha256(&[b"MatrixAI/PoH/block/v1", cluster_id, numbers, hashes, self.writers.as_flattened()])
    }
}

/// Shows that the machine of a key knows a block's secret, and tells no other machine what that is.
#[must_use]
pub fn proof_of_checking(key: &[u8; 32], secret: &Hash) -> Hash {
    sha256(&[key, secret])
}

/// What a writer signs: the block's hash, its ticket and its proof of checking.
#[must_use]
pub fn statement(block: &Hash, ticket: &[u8], checked: &Hash) -> Hash {
    sha256(&[b"MatrixAI/PoH/statement/v1", block, checked, ticket])
}

/// What coordinators sign to hand over to others, whose keys are ascending. Handovers are numbered from 1.
#[must_use]
pub fn handover(cluster_id: &Hash, number: u64, keys: &[[u8; 32]]) -> Hash {
    sha256(&[b"MatrixAI/PoH/handover/v1", cluster_id, &number.to_le_bytes(), keys.as_flattened()])
}

/// Whether this is a key's ed25519 signature of one of the hashes above. Whatever else keys sign is longer than a hash.
#[must_use]
pub fn is_signed(key: &[u8; 32], hash: &Hash, signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ED25519, key).verify(hash, signature).is_ok()
}

/// What a block keeps of a closed training. Amounts are minor units, and a hash that there is not is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrainingReceipt {
    pub job: Vec<u8>,
    pub owner: Vec<u8>,
    pub state: String,
    pub closed_ms: u64,
    pub dataset: Vec<u8>,
    pub model: Vec<u8>,
    pub proof_root: Vec<u8>,
    /// Held, paid, fees and refunded.
    pub escrow: [u128; 4],
    /// Right answers of the first model and of the last, and the rows asked.
    pub accuracy: [u32; 3],
    /// Each machine with its tasks and its pay.
    pub shares: Vec<(Vec<u8>, u32, u128)>,
}

impl TrainingReceipt {
    /// Its leaf in a block's tree. Every field goes in with its length.
    #[must_use]
    pub fn leaf(&self) -> Hash {
        let mut hasher = Sha256::after(b"\0MatrixAI/PoH/receipt/v1");
        let mut field = |bytes: &[u8]| {
            hasher.update(&(bytes.len() as u64).to_le_bytes());
            hasher.update(bytes);
        };
        [&self.job, &self.owner, &self.dataset, &self.model, &self.proof_root].into_iter().for_each(|of| field(of));
        field(self.state.as_bytes());
        field(&self.closed_ms.to_le_bytes());
        field(self.escrow.map(u128::to_le_bytes).as_flattened());
        field(self.accuracy.map(u32::to_le_bytes).as_flattened());
        for (machine, tasks, paid) in &self.shares {
            field(machine);
            field(&tasks.to_le_bytes());
            field(&paid.to_le_bytes());
        }
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_units_double_and_their_rows_stay_few() {
        for size in 0..OWN_SIZES {
            let figures = own_workload(size).map(|of| (of.ops(), of.rows() <= 1 << 18, of.measures_memory()));
            assert_eq!(figures, Some((1 << (29 + size), true, false)), "size {size}");
        }
        assert_eq!(own_workload(OWN_SIZES), None);
    }
}
