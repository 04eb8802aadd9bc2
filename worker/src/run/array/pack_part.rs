//! Validates the parts into which the files of a bundle or a listing are packed.

use crate::run::failure::Failure;
use matrixai_proto::v1::PackPart;
use matrixai_protocol::{Hash, array::PACK_PART_BYTES_MAX};

/// Returns the artifact hash of one part of a job's packed files, after validating the part.
pub(super) fn hash_of(part: &PackPart) -> Result<Hash, Failure> {
    let hash =
        Hash::try_from(part.sha256.as_slice()).ok().filter(|_| part.bytes <= PACK_PART_BYTES_MAX);
    hash.ok_or_else(|| Failure::bad_data("the job's bundle has an invalid part"))
}
