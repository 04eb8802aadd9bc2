//! The work units that machines compute to earn weight (§6.1), and the parts of a block that
//! writers and coordinators sign (§6.3, §6.5).

use crate::{
    Hash, Sha256,
    drilling::{Kernel, Workload},
    lottery::SEATS,
    sha256,
};
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

/// The number of sizes of the work units that a machine computes alone. The smallest has 2^29
/// operations, and each further size doubles that.
pub const OWN_SIZES: u32 = 17;
/// The time after a block's end, in milliseconds, during which signing a second statement about the
/// block forfeits the writer's deposit. Writers remember their signatures for longer than this.
pub const EQUIVOCATION_WINDOW_MS: u64 = 7 * 86_400_000;
/// The maximum number of times that the matrix dimension of a machine's own work units doubles,
/// starting from 512.
const SIDE_DOUBLINGS_MAX: u32 = 4;

/// The former name of [`EQUIVOCATION_WINDOW_MS`].
#[deprecated(note = "renamed to `EQUIVOCATION_WINDOW_MS`")]
pub const DOUBLES_COUNT_MS: u64 = EQUIVOCATION_WINDOW_MS;

/// Returns the `igemm` workload for a machine's own work unit of the given size, or `None` if the
/// size is out of range.
#[must_use]
pub fn own_workload(size: u32) -> Option<Workload> {
    if size >= OWN_SIZES {
        return None;
    }
    let doublings = (size / 3).min(SIDE_DOUBLINGS_MAX);
    let (side, products) = (512 << doublings, 2 << (size - 3 * doublings));
    Workload::new(Kernel::Igemm, [side, side, side, products, 0, 0, 0, 0]).ok()
}

/// Returns the input seed of a work unit that a machine computes alone. The seed depends on the
/// machine's key, so machines cannot share results.
#[must_use]
pub fn own_seed(cluster_id: &Hash, key: &[u8; 32], number: u64) -> Hash {
    sha256(&[b"MatrixAI/PoH/own/v1", cluster_id, key, &number.to_le_bytes()])
}

/// The header of a block, which covers a range of the replicated log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockHeader {
    pub number: u64,
    /// The hash of the previous block that was written, or the cluster ID for the first block.
    pub parent: Hash,
    /// The block covers the log entries with indexes above `behind`, up to and including `through`.
    pub behind: u64,
    pub through: u64,
    /// The hash of the log entries that the block covers.
    pub log: Hash,
    /// The state root after the block's last entry was applied.
    pub root: Hash,
    /// The VRF input for the lottery tickets that elect this block's writers.
    pub alpha: Hash,
    /// The number of training jobs that closed in this block. `receipts_root` is the Merkle root
    /// (RFC 6962) over their [`TrainingReceipt::leaf`] values.
    pub receipts: u64,
    pub receipts_root: Hash,
    /// The keys of the machines elected to write the block. An empty seat is all zeros.
    pub writers: [[u8; 32]; SEATS],
}

impl BlockHeader {
    /// Returns the block hash, which coordinators sign.
    #[must_use]
    pub fn hash(&self, cluster_id: &Hash) -> Hash {
        let numbers = [self.number, self.behind, self.through, self.receipts].map(u64::to_le_bytes);
        let hashes = [self.parent, self.log, self.root, self.alpha, self.receipts_root];
        let (numbers, hashes) = (numbers.as_flattened(), hashes.as_flattened());
        sha256(&[
            b"MatrixAI/PoH/block/v1",
            cluster_id,
            numbers,
            hashes,
            self.writers.as_flattened(),
        ])
    }
}

/// Returns a hash which proves that the machine with this key knows a block's secret, without
/// revealing the secret to other machines.
#[must_use]
pub fn proof_of_checking(key: &[u8; 32], secret: &Hash) -> Hash {
    sha256(&[key, secret])
}

/// Returns the hash that a block writer signs. The hash covers the block hash, the writer's ticket
/// and its proof of checking.
#[must_use]
pub fn statement(block: &Hash, ticket: &[u8], checked: &Hash) -> Hash {
    sha256(&[b"MatrixAI/PoH/statement/v1", block, checked, ticket])
}

/// Returns the hash that coordinators sign to hand over to a new set of coordinators, whose keys
/// must be in ascending order. Handovers are numbered from 1.
#[must_use]
pub fn handover(cluster_id: &Hash, number: u64, keys: &[[u8; 32]], tolerates: u32) -> Hash {
    let hash = sha256(&[
        b"MatrixAI/PoH/handover/v1",
        cluster_id,
        &number.to_le_bytes(),
        keys.as_flattened(),
    ]);
    // Handovers without a tolerance keep the hash that earlier releases verify.
    if tolerates == 0 {
        hash
    } else {
        sha256(&[b"MatrixAI/PoH/handover/v2", &hash, &tolerates.to_le_bytes()])
    }
}

/// Verifies an Ed25519 signature over one of this module's hashes. All other signed messages are
/// longer than a hash, so the two cannot be confused.
#[must_use]
pub fn is_signed(key: &[u8; 32], hash: &Hash, signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ED25519, key).verify(hash, signature).is_ok()
}

/// The record of a closed training job in a block. Amounts are in minor units, and a missing hash
/// is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrainingReceipt {
    pub job: Vec<u8>,
    pub owner: Vec<u8>,
    pub state: String,
    pub closed_ms: u64,
    pub dataset: Vec<u8>,
    pub model: Vec<u8>,
    pub proof_root: Vec<u8>,
    /// The amounts of the training job's escrow that were held, paid, charged as fees and refunded.
    pub escrow: [u128; 4],
    /// The numbers of correct predictions by the initial and the final model, and the number of
    /// rows evaluated.
    pub accuracy: [u32; 3],
    /// The ID, task count and payment of each machine.
    pub shares: Vec<(Vec<u8>, u32, u128)>,
}

impl TrainingReceipt {
    /// Returns the receipt's leaf in the block's Merkle tree. Every field is hashed with a length
    /// prefix.
    #[must_use]
    pub fn leaf(&self) -> Hash {
        let mut hasher = Sha256::with_prefix(b"\0MatrixAI/PoH/receipt/v1");
        let mut field = |bytes: &[u8]| {
            hasher.update(&(bytes.len() as u64).to_le_bytes());
            hasher.update(bytes);
        };
        [&self.job, &self.owner, &self.dataset, &self.model, &self.proof_root]
            .into_iter()
            .for_each(|of| field(of));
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
            let figures =
                own_workload(size).map(|of| (of.ops(), of.rows() <= 1 << 18, of.measures_memory()));
            assert_eq!(figures, Some((1 << (29 + size), true, false)), "size {size}");
        }
        assert_eq!(own_workload(OWN_SIZES), None);
    }
}
