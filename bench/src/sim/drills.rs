//! A model of drilling in which computing a work unit is replaced by hashing its seed. The module
//! defines the correct result, its reveal, and which machines an inquiry finds wrong.

use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{Hash, sha256};
use matrixai_state::drilling::InquiryCase;

/// Returns the correct result digest for a benchmark work unit's seed.
pub(crate) fn digest(seed: &Hash) -> Hash {
    sha256(&[b"digest", seed])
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
