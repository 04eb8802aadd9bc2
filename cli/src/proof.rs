//! A trained model's folder with its proof: made from a cluster, then shown and verified without one. What can be computed again is
//! checked by `matrixai-proof`; what only the ledger knows rests on the coordinators' signatures.

mod attestation;
mod folder;
mod making;
mod model;
mod picture;
mod readme;
mod receipt;
mod settlement;
mod showing;
mod transcript;
mod verifying;

pub(crate) use attestation::TrustAnchor;
pub(crate) use making::{job_of, make};
pub(crate) use receipt::receipt_in;
pub(crate) use showing::show;
pub(crate) use verifying::{Depth, Verification};
