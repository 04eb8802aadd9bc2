//! Proofs of training. [`make`] downloads a settled job's model and proof into a directory, and
//! [`Verification::of`] verifies that directory offline.
//!
//! `matrixai-proof` checks everything that can be recomputed. Facts that only the ledger knows rest
//! on the coordinators' signatures.

mod attestation;
mod challenge;
mod claims;
mod directory;
pub mod doubts;
mod initial_weights;
mod make;
mod model;
mod paid_model;
mod plot;
mod readme;
mod receipt;
mod result_paths;
mod settlement;
mod transcript;
mod verify;

pub use attestation::{RecordKind, SignedRecord, TrustAnchor};
pub use challenge::find_difference;
pub use claims::ProofClaims;
pub use directory::{disputable, unproven};
pub use make::{SavedProof, job_of, make, make_with_local_weights};
pub use model::check_model_files;
pub use paid_model::PaidModel;
pub use plot::Plot;
pub use readme::write_staged_readme;
pub use receipt::read_receipt_file;
pub use result_paths::result_paths;
pub use verify::{CheckFinding, ReplayDepth, Verification};
