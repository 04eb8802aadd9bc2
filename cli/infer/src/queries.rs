//! Keeps the options that choose a batch's machines in its directory, so that a command which
//! continues the batch without them does not send its prompts to other machines. The queries also
//! exclude the workers that are too old for a request.

use crate::{batch::Batch, journal::replace, market::MarketTerms, plan::Plan};
use matrixai_answers::convert::needs_current_worker;
use matrixai_client::{Error, Result, inference::InferenceSource, market::VerifierQuery, text};
use serde::{Deserialize, Serialize};
use std::path::Path;

const CURRENT_WORKER: &str = "disputes == \"yes\"";
const QUERIES: &str = "queries.json";
const QUERIES_BYTES_MAX: u64 = 64 << 10;

/// The saved options. Batches of earlier releases have only the queries.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SavedOptions {
    #[serde(flatten)]
    queries: VerifierQuery,
    machines: Option<u32>,
    stages: Option<u32>,
    #[serde(default)]
    own_machines: bool,
}

impl MarketTerms {
    /// Takes the options that these terms lack from the batch in `directory`, if it has any. This
    /// must precede [`Self::admit_listing`].
    ///
    /// # Errors
    /// Fails if the saved options cannot be read.
    pub fn continuing(self, directory: &Path) -> Result<Self> {
        let path = directory.join(QUERIES);
        if !path.exists() {
            return Ok(self);
        }
        let saved: SavedOptions =
            serde_json::from_slice(&text::bytes_of(&path, QUERIES_BYTES_MAX)?).map_err(
                |error| Error::usage(format!("{} is malformed: {error}", path.display())),
            )?;
        let verifiers = VerifierQuery::new(
            self.verifiers.placement().or(saved.queries.placement()),
            self.verifiers.explicit().or(saved.queries.explicit()),
        );
        let asks_to_rent = self.budget.is_some() || self.verifiers.explicit().is_some();
        Ok(Self {
            query: verifiers.placement().map(str::to_owned),
            verifiers,
            machines: self.machines.or(saved.machines),
            stages: self.stages.or(saved.stages),
            uses_own_machines: self.uses_own_machines || (saved.own_machines && !asks_to_rent),
            ..self
        })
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

    fn saved_options(&self) -> SavedOptions {
        SavedOptions {
            queries: self.verifiers.clone(),
            machines: self.machines,
            stages: self.stages,
            own_machines: self.uses_own_machines,
        }
    }

    /// Saves the user's options with a batch, unless it has never had any.
    pub(crate) fn save_queries(&self, batch: &Batch) -> Result<()> {
        let options = self.saved_options();
        if options == SavedOptions::default() && !batch.path(QUERIES).exists() {
            return Ok(());
        }
        let saved = serde_json::to_vec_pretty(&options).map_err(std::io::Error::from);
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

    #[test]
    fn a_continued_batch_keeps_its_machines_and_stages_and_rents_only_when_asked() {
        let directory = tempfile::tempdir().unwrap();
        let begun = MarketTerms {
            machines: Some(4),
            stages: Some(2),
            uses_own_machines: true,
            ..MarketTerms::default()
        };
        let saved = serde_json::to_vec(&begun.saved_options()).unwrap();
        std::fs::write(directory.path().join(QUERIES), saved).unwrap();
        let continued = |terms: MarketTerms| {
            let terms = terms.continuing(directory.path()).unwrap();
            (terms.machines, terms.stages, terms.uses_own_machines)
        };
        assert_eq!(continued(MarketTerms::default()), (Some(4), Some(2), true));
        let renting = MarketTerms { budget: Some(1), machines: Some(6), ..MarketTerms::default() };
        assert_eq!(continued(renting), (Some(6), Some(2), false));
    }
}
