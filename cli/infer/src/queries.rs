//! Keeps a batch's `--where` and `--verifiers` in its directory, so that a command which continues
//! the batch without them does not send its prompts to other machines. The queries also exclude the
//! workers that are too old for a request.

use crate::{batch::Batch, journal::replace, market::MarketTerms, plan::Plan};
use matrixai_answers::convert::needs_current_worker;
use matrixai_client::{Error, Result, inference::InferenceSource, market::VerifierQuery, text};
use std::path::Path;

const CURRENT_WORKER: &str = "disputes == \"yes\"";
const QUERIES: &str = "queries.json";
const QUERIES_BYTES_MAX: u64 = 64 << 10;

impl MarketTerms {
    /// Takes the queries that these terms lack from the batch in `directory`, if it has any. This
    /// must precede [`Self::admit_listing`].
    ///
    /// # Errors
    /// Fails if the saved queries cannot be read.
    pub fn continuing(self, directory: &Path) -> Result<Self> {
        let path = directory.join(QUERIES);
        if !path.exists() {
            return Ok(self);
        }
        let saved: VerifierQuery =
            serde_json::from_slice(&text::bytes_of(&path, QUERIES_BYTES_MAX)?).map_err(
                |error| Error::usage(format!("{} is malformed: {error}", path.display())),
            )?;
        let verifiers = VerifierQuery::new(
            self.verifiers.placement().or(saved.placement()),
            self.verifiers.explicit().or(saved.explicit()),
        );
        Ok(Self { query: verifiers.placement().map(str::to_owned), verifiers, ..self })
    }

    /// Admits only current workers if older ones would answer one of the batch's requests differently.
    pub fn admit_requests(&mut self, batch: &Batch) {
        if batch.sequences().any(needs_current_worker) {
            self.require(CURRENT_WORKER);
        }
    }

    /// Admits only current workers if older ones cannot load the model.
    pub fn admit_model(&mut self, source: &InferenceSource) {
        if source.needs_current_workers() {
            self.require_current_workers();
        }
    }

    /// Admits only workers of rules version 6 or later.
    pub fn require_current_workers(&mut self) {
        self.require(CURRENT_WORKER);
    }

    /// Admits only current workers if a server's plan can do without older ones.
    pub fn keep_current_workers(&mut self, plan: &Plan) {
        if plan.checking.has_only_current_workers()
            && plan.placement.machines.iter().all(|of| of.plays_disputes)
        {
            self.require(CURRENT_WORKER);
        }
    }

    /// Whether all machines that these terms admit can answer every request.
    pub(crate) fn has_only_current_workers(&self) -> bool {
        self.worker_condition == CURRENT_WORKER
    }

    /// Saves the user's queries with a batch, unless there are none.
    pub(crate) fn save_queries(&self, batch: &Batch) -> Result<()> {
        if self.verifiers == VerifierQuery::default() {
            return Ok(());
        }
        let saved = serde_json::to_vec_pretty(&self.verifiers).map_err(std::io::Error::from);
        let written = saved.and_then(|bytes| replace(&batch.path(QUERIES), &bytes));
        written.map(drop).map_err(|error| batch.failed(error))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_continued_batch_keeps_the_queries_that_are_not_given_again() {
        let directory = tempfile::tempdir().unwrap();
        let continued = |placement, verifiers| {
            let verifiers = VerifierQuery::new(placement, verifiers);
            let terms = MarketTerms { verifiers, ..MarketTerms::default() };
            terms.continuing(directory.path()).map(|of| (of.query, of.verifiers.text().to_owned()))
        };
        assert_eq!(continued(None, None).unwrap(), (None, String::new()));
        let saved = serde_json::to_vec(&VerifierQuery::new(Some("a"), Some("b"))).unwrap();
        std::fs::write(directory.path().join(QUERIES), saved).unwrap();
        assert_eq!(continued(None, None).unwrap(), (Some("a".into()), "b".into()));
        assert_eq!(continued(Some("c"), None).unwrap(), (Some("c".into()), "b".into()));
        std::fs::write(directory.path().join(QUERIES), "[").unwrap();
        assert!(continued(None, None).is_err());
    }
}
