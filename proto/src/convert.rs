//! Conversions between protobuf messages and the domain types that several crates share: job
//! programs and training specifications.
//!
//! A field that is missing from a conversion would be lost silently. Both directions therefore name
//! every field of the type, so that a new field does not compile until both handle it.

mod array;
mod blocks;
mod decoder;
mod encryption;
mod language;
mod steps;
mod training;
mod verification;

pub use array::resources;
pub use blocks::writers;

use matrixai_protocol::{array::ArrayError, drilling::WorkloadError};

/// The reason why a message cannot be converted to its domain type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadMessage {
    /// An id or hash has the wrong length.
    #[error("{name} has {has} bytes, must have {wanted}")]
    Length {
        /// The name of the field that has the wrong length.
        name: &'static str,
        /// The field's actual length, in bytes.
        has: usize,
        /// The field's required length, in bytes.
        wanted: usize,
    },
    /// A resource appears twice in one list.
    #[error("the job lists the same resource twice")]
    Twice,
    /// A field does not contain one of its allowed values.
    #[error("{0} is missing or is not one of the values listed in language.proto")]
    Unknown(&'static str),
    /// A training job specifies both an MLP and a language model.
    #[error("`hidden` applies only to MLPs and must be empty for a language model")]
    TwoModels,
    /// A program's fields do not match the kind of work that it declares.
    #[error(
        "the program describes several kinds of work, or one that this version does not support"
    )]
    Work,
    /// The benchmark kernel is unknown, or its parameters are invalid.
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    /// The array job's specification is inconsistent.
    #[error(transparent)]
    Array(#[from] ArrayError),
}

/// Converts an id or hash field to a fixed-size array.
///
/// # Errors
/// Returns [`BadMessage::Length`] with the field's name if the length is wrong.
pub fn bytes<const N: usize>(name: &'static str, bytes: &[u8]) -> Result<[u8; N], BadMessage> {
    bytes.try_into().map_err(|_| BadMessage::Length { name, has: bytes.len(), wanted: N })
}

/// Converts an optional id or hash field, where empty means absent.
///
/// # Errors
/// See [`bytes`].
pub fn optional<const N: usize>(
    name: &'static str,
    found: &[u8],
) -> Result<Option<[u8; N]>, BadMessage> {
    if found.is_empty() { Ok(None) } else { bytes(name, found).map(Some) }
}
