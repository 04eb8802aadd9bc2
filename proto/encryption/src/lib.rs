//! End-to-end encryption of jobs and volumes (`docs/design/protocol.md`, §2.14).
//!
//! A job or a volume has one random key. Its owner [seals](Cipher::seal_key) that key with HPKE to itself, to
//! its readers and to the machines whose [ownership] it has verified. A [`Cipher`] encrypts everything that passes
//! through the coordinators. The default cipher has no key and changes nothing, so that encrypted jobs and
//! other jobs take the same path through the code.

mod cipher;
mod mask;
mod masking;
mod named;
pub mod ownership;
mod records;
mod saves;
mod sealing;
mod streams;
mod tampered;
mod terms;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

pub use cipher::{Cipher, DataRole};
pub use mask::HashMask;
pub use masking::PrivateHashes;
pub use matrixai_protocol::encryption::TAG_BYTES;
pub use named::NamedArtifact;
pub use sealing::{KeyPurpose, open_secret, seal_secret};
pub use tampered::Tampered;
pub use terms::training_subject;
