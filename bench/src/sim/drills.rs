//! A model of drilling in which computing a work unit is replaced by hashing its seed. The module
//! defines the correct result, its reveal, and which machines an inquiry finds wrong. It also computes
//! true results for the machines of real clusters, whose coordinators recompute sampled rows.

use matrixai_kernels::{Compute as _, Reference, SimdKernels, Unthrottled};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    Hash,
    drilling::{self, Workload},
    sha256,
};
use matrixai_state::drilling::InquiryCase;

/// Returns the correct result digest for a benchmark work unit's seed.
pub(crate) fn digest(seed: &Hash) -> Hash {
    sha256(&[b"digest", seed])
}

/// Computes the true row digests of a work unit that runs a built-in kernel.
fn true_rows(workload: &Workload, seed: &Hash) -> Vec<u64> {
    let rows = match SimdKernels::available(1).first() {
        Some(kernels) => kernels.rows(workload, seed, &mut Unthrottled),
        None => Reference.rows(workload, seed, &mut Unthrottled),
    };
    // Only a throttle can stop a kernel.
    rows.unwrap_or_default()
}

/// Computes the digest that a real worker reports for a work unit.
pub(crate) fn true_digest(workload: &Workload, seed: &Hash) -> Hash {
    drilling::digest(&workload.header(seed), &true_rows(workload, seed))
}

/// Computes the artifact with which a real worker answers a challenge to show a work unit's rows.
pub(crate) fn rows_artifact(workload: &Workload, seed: &Hash) -> Vec<u8> {
    true_rows(workload, seed).into_iter().flat_map(u64::to_le_bytes).collect()
}

/// Builds the command that reveals the benchmark result to which a machine has committed.
pub(crate) fn reveal(unit: &[u8; 20], digest: &Hash, salt: &Hash) -> Kind {
    Kind::RevealUnit(v1::RevealUnit {
        unit: unit.to_vec(),
        digest: digest.to_vec(),
        salt: salt.to_vec(),
    })
}

/// Returns the parties of an inquiry whose digest is wrong. If the inquiry is decided by rows, only
/// parties that have shown their rows can be found wrong.
pub(crate) fn wrong_parties(case: &InquiryCase) -> Vec<u32> {
    let truth = digest(&case.seed);
    let evident = |rows: &Option<Hash>| !case.method.by_rows() || rows.is_some();
    let parties = (0u32..).zip(&case.parties);
    parties
        .filter(|(_, (digest, rows))| evident(rows) && *digest != truth)
        .map(|(at, _)| at)
        .collect()
}
