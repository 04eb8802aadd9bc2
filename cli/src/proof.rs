//! Creates a model directory with its proof of training from a cluster, and shows and verifies it
//! offline. `matrixai-proof` checks everything that can be recomputed; facts that only the ledger
//! knows rest on the coordinators' signatures.

mod attestation;
mod directory;
mod make;
mod model;
mod plot;
mod readme;
mod receipt;
mod settlement;
mod show;
mod transcript;
mod verify;

pub(crate) use attestation::TrustAnchor;
pub(crate) use make::{job_of, make};
pub(crate) use receipt::read_receipt_file;
pub(crate) use show::show;
pub(crate) use verify::{ReplayDepth, Verification};
