//! The one way from messages to what they mean, and back, for whatever several parts of the system read: what jobs run, and what is trained.
//!
//! A field of a message that is not in its place here is lost. So both ways go through every field of the type: a new one does not compile
//! until both know it.

mod array;
mod blocks;
mod language;
mod training;

pub use array::resources;
pub use blocks::writers;

use matrixai_protocol::{array::ArrayError, drilling::WorkloadError};

/// Why a message does not say what it should.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadMessage {
    /// An id or a hash of another length.
    #[error("{name} has {has} bytes, must have {wanted}")]
    Length {
        /// The field.
        name: &'static str,
        /// Its length, bytes.
        has: usize,
        /// The right one.
        wanted: usize,
    },
    /// A resource stands twice in one list.
    #[error("a resource is named twice")]
    Twice,
    /// A field has none of the words that it may have.
    #[error("{0} is missing, or none of the names that language.proto lists")]
    Unknown(&'static str),
    /// A training is of a perceptron and of a language model.
    #[error("a language model has no `hidden`")]
    TwoModels,
    /// The fields of a program do not come to the one kind of work that it names.
    #[error("its tasks do several kinds of work, or one that this version does not know")]
    Work,
    /// No such kernel, or not with these parameters.
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    /// It contradicts itself.
    #[error(transparent)]
    Array(#[from] ArrayError),
}

/// An id or a hash.
///
/// # Errors
/// [`BadMessage::Length`] names the field.
pub fn bytes<const N: usize>(name: &'static str, bytes: &[u8]) -> Result<[u8; N], BadMessage> {
    bytes.try_into().map_err(|_| BadMessage::Length { name, has: bytes.len(), wanted: N })
}

/// An id or a hash that may be absent.
///
/// # Errors
/// See [`bytes`].
pub fn optional<const N: usize>(name: &'static str, found: &[u8]) -> Result<Option<[u8; N]>, BadMessage> {
    if found.is_empty() { Ok(None) } else { bytes(name, found).map(Some) }
}
