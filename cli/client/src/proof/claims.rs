//! Reads the claims of a model directory without verifying them.

use super::{
    attestation::{RecordKind, SignedRecord},
    directory::{ModelDirectory, PICTURE},
    plot::Plot,
    receipt, transcript,
};
use crate::Result;
use matrixai_proof::{
    Curves,
    audit::{self, Transcript},
};
use matrixai_proto::v1;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The unverified claims of a model directory. [`Verification::of`](super::Verification::of) checks
/// them.
#[derive(Debug)]
pub struct ProofClaims {
    /// The contents of `receipt.json`.
    pub receipt: Value,
    /// The ledger's record of the job.
    pub job: v1::Job,
    /// The checkpoint chain and the replays in that record.
    pub transcript: Transcript,
    /// The loss, step size and distance to the final weights after each round.
    pub curves: Curves,
    directory: ModelDirectory,
}

impl ProofClaims {
    /// Reads a model directory.
    ///
    /// # Errors
    /// Fails with the name `unproven` if a file is missing or malformed.
    pub fn read(path: &Path) -> Result<Self> {
        let directory = ModelDirectory(path.to_owned());
        let (receipt, signed) =
            (receipt::read(&directory)?, SignedRecord::read(&directory.0, RecordKind::Training)?);
        let job: v1::Job = signed.job()?;
        let transcript = transcript::of(&signed)?;
        let curves = audit::curves(&transcript, &directory.evidence())?;
        Ok(Self { receipt, job, transcript, curves, directory })
    }

    /// Returns a plot of the curves.
    pub fn plot(&self) -> Plot<'_> {
        Plot::new(&self.curves, &self.transcript.context.spec)
    }

    /// Writes the plot into the directory as `proof.svg`, and returns the file's path.
    ///
    /// # Errors
    /// Fails if the directory is not writable.
    pub fn save_plot(&self) -> Result<PathBuf> {
        self.directory.write(PICTURE, self.plot().svg().as_bytes())?;
        Ok(self.directory.0.join(PICTURE))
    }
}
