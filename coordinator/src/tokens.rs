//! Join tokens, with which a coordinator obtains its TLS certificate without any copied file.
//!
//! The coordinator that holds the CA's key is the *issuer*. A token names the issuer's address, the
//! fingerprint of the CA certificate and a secret. The new coordinator verifies the issuer against
//! the fingerprint, and then exchanges the secret for a certificate for its own key.
//!
//! Tokens are files in the issuer's data directory, and the replicated state does not know them. A
//! token therefore grants a certificate, but never membership, which only `cluster init` and the
//! administrators grant (`docs/decisions/0047-join-tokens.md`).

pub(crate) mod files;
pub(crate) mod redemption;
pub(crate) mod store;
#[cfg(test)]
mod tests;
pub(crate) mod token;

pub use files::TokenError;
pub use store::{Issuer, LIFETIME_DEFAULT, LIFETIME_MAX, NodeAddresses, TokenStore};
pub use token::{JoinToken, TokenText};
