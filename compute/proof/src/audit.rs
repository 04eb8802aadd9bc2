//! Audits a finished training job. A [`ProofAuditor`] for the kind of model checks the job's
//! [`Transcript`], which is the ledger's record, against its evidence files. Any inconsistency is a
//! [`ProofError`].

mod auditor;
mod checks;
mod error;
mod language;
mod perceptron;
mod steps;
mod transcript;

pub use auditor::{ProofAuditor, replay};
pub use checks::{PassedCheck, RecordedChecks};
pub use error::ProofError;
pub use language::LanguageAuditor;
pub use perceptron::PerceptronAuditor;
pub use transcript::{EvidenceFile, EvidenceReader, Transcript};

use crate::Curves;
use std::collections::BTreeSet;

/// Lists the weight files, optimiser states and excerpts that an audit reads. The list depends on
/// the dataset, which `evidence` must therefore provide.
///
/// # Errors
/// Fails if the dataset is missing or invalid.
pub fn evidence_files(
    transcript: &Transcript,
    evidence: &EvidenceReader<'_>,
) -> Result<Vec<EvidenceFile>, ProofError> {
    let spec = &transcript.context.spec;
    let starts = transcript.stored_starts();
    let optimisers = starts.iter().filter(|_| spec.sync.is_step());
    let mut rounds: BTreeSet<u32> = starts.iter().copied().chain([spec.rounds]).collect();
    if spec.language().is_none() {
        rounds.extend(PerceptronAuditor::new(transcript, evidence)?.rounds_read());
    }
    let is_sharded = spec.language().is_some_and(|of| of.options.sharded);
    let shards = if is_sharded { language::shards(transcript, evidence)? } else { Vec::new() };
    Ok(rounds
        .into_iter()
        .map(|round| transcript.weights(round))
        .chain(optimisers.map(|&round| transcript.optimiser(round)))
        .chain(transcript.excerpts())
        .chain(shards)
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
