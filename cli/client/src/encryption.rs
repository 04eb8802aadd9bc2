//! Encrypted jobs and volumes (`docs/use/privacy.md`).
//!
//! A job is encrypted if its [`ArraySpec::trust`](crate::array::ArraySpec::trust) names owners. The methods that read
//! results then decrypt them with the key of [`Client::with_reader`](crate::Client::with_reader).

mod known;
mod models;
mod opening;
mod owners;
pub(crate) mod pins;

pub(crate) use known::KnownCiphers;
pub use matrixai_encryption::{Cipher, HashMask};
pub use models::{ModelEncryption, TrustOptions};
pub use owners::{TrustedOwner, trust_or_default};
