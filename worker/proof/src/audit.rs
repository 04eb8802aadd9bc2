//! Audits a finished training job. A [`ProofAuditor`] for the kind of model checks the job's
//! [`Transcript`], which is the ledger's record, against its evidence files. Any inconsistency is a
//! [`ProofError`].

mod auditor;
mod error;
mod language;
mod perceptron;
mod transcript;

pub use auditor::{ProofAuditor, replay};
pub use error::ProofError;
pub use language::LanguageAuditor;
pub use perceptron::PerceptronAuditor;
pub use transcript::{EvidenceFile, EvidenceReader, Transcript};

use crate::Curves;
use std::collections::BTreeSet;

/// Lists the weight files and excerpts that an audit reads. The list depends on the dataset, which
/// `evidence` must therefore provide.
///
/// # Errors
/// Fails if the dataset is missing or invalid.
pub fn evidence_files(
    transcript: &Transcript,
    evidence: &EvidenceReader<'_>,
) -> Result<Vec<EvidenceFile>, ProofError> {
    let spec = &transcript.context.spec;
    let starts =
        transcript.replays.iter().map(|&(segment, _)| transcript.round_and_worker(segment).0);
    // Replays of the first round start from the initial weights that the spec determines, so they
    // need no file.
    let mut rounds: BTreeSet<u32> =
        starts.filter(|&round| round > 0).chain([spec.rounds]).collect();
    if spec.language().is_none() {
        rounds.extend(PerceptronAuditor::new(transcript, evidence)?.rounds_read());
    }
    Ok(rounds
        .into_iter()
        .map(|round| transcript.weights(round))
        .chain(transcript.excerpts())
        .collect())
}

/// Computes the curves for a plot of the training job. No base model is needed.
///
/// # Errors
/// Fails if an evidence file is missing or invalid.
pub fn curves(
    transcript: &Transcript,
    evidence: &EvidenceReader<'_>,
) -> Result<Curves, ProofError> {
    match transcript.context.spec.language() {
        Some(_) => language::curves(transcript, evidence),
        None => Ok(PerceptronAuditor::new(transcript, evidence)?.conditions()?.1),
    }
}
