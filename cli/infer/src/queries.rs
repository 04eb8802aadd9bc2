//! Keeps the options that choose a batch's machines in its directory, so that a command which
//! continues the batch without them does not send its prompts to other machines. The queries also
//! exclude the workers that are too old for a request or a model.

use crate::{batch::Batch, journal::replace, market::MarketTerms, plan::Plan};
use matrixai_answers::{GpuSupport, ModelShape, convert::needs_current_worker};
use matrixai_client::{
    Client, Error, Result,
    inference::{InferenceSource, check_extended_models},
    market::VerifierQuery,
    text,
};
use matrixai_protocol::spec::{EXTENDED_MODELS_QUERY, EXTENDED_MODELS_RULES_VERSION};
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

    /// Admits only the workers that know the batch's architecture, and only current workers if older ones
    /// would answer one of its requests differently.
    pub fn admit_requests(&mut self, batch: &Batch) {
        self.admit_shape(&batch.pinned.model.shape);
        if batch.sequences().any(needs_current_worker) {
            self.require(CURRENT_WORKER);
        }
    }

    /// Admits only current workers if older ones cannot load the model.
    pub fn admit_model(&mut self, source: &InferenceSource) {
        self.admit_shape(source.shape());
        if source.needs_current_workers() {
            self.require_current_workers();
        }
    }

    /// Admits only the workers that know an architecture, and rents no GPU that would not compute it.
    pub fn admit_shape(&mut self, shape: &ModelShape) {
        self.gpu_support = shape.gpu_support();
        if shape.is_extended() {
            self.require(EXTENDED_MODELS_QUERY);
        }
    }

    /// Works like [`Self::admit_shape`] for a training.
    pub fn admit_training(&mut self, shape: &ModelShape) {
        self.admit_shape(shape);
        if matches!(shape, ModelShape::Decoder(decoder) if !decoder.trains_on_gpu()) {
            self.gpu_support = GpuSupport::None;
        }
    }

    /// Checks that the cluster can evaluate the conditions that these terms place on workers. Until this
    /// has succeeded, the terms admit no GPU machine for a model that older workers compute on their CPUs.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable, or if its rules are too old for the model.
    pub async fn check_rules(&mut self, client: &Client) -> Result<()> {
        if !self.needs_extended_models() && self.gpu_support != GpuSupport::WithExtendedModels {
            return Ok(());
        }
        let rules_version = client.policy().await?.rules_version;
        self.knows_extended_models = rules_version >= EXTENDED_MODELS_RULES_VERSION;
        if self.needs_extended_models() { check_extended_models(rules_version) } else { Ok(()) }
    }

    pub(crate) fn needs_extended_models(&self) -> bool {
        self.worker_conditions.contains(&EXTENDED_MODELS_QUERY)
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
        self.worker_conditions.contains(&CURRENT_WORKER) || self.needs_extended_models()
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
    use crate::market::Candidate;
    use matrixai_model::samples::{dense_decoders, mixtures};
    use matrixai_protocol::language::Experts;

    #[test]
    fn a_further_condition_on_workers_does_not_replace_an_earlier_one() {
        let mut terms = MarketTerms::default();
        terms.require(EXTENDED_MODELS_QUERY);
        terms.require_current_workers();
        terms.require(EXTENDED_MODELS_QUERY);
        let both = r#"(extended_models == "yes") && (disputes == "yes")"#;
        assert_eq!((terms.query.as_deref(), terms.among_hosts("").as_str()), (Some(both), both));
    }

    #[test]
    fn gpus_that_cannot_compute_a_model_are_excluded_only_while_machines_are_rented() {
        let mut terms = MarketTerms { gpu_support: GpuSupport::None, ..MarketTerms::default() };
        assert_eq!(terms.machine_condition(), r#"device == "cpu""#);
        terms.fall_back(matrixai_client::market::RentalObstacle::Offers);
        assert_eq!(terms.machine_condition(), "");
    }

    #[test]
    fn gpus_are_rented_for_a_mixture_only_with_workers_that_use_them() {
        let (_, mut decoder) = dense_decoders().swap_remove(0);
        decoder.features.extensions = Default::default();
        decoder.features.experts = Some(Experts { count: 4, active: 2, normalises: true });
        let mut terms = MarketTerms::default();
        terms.admit_shape(&ModelShape::Decoder(decoder));
        assert_eq!(terms.machine_condition(), r#"device == "cpu""#);
        terms.knows_extended_models = true;
        assert_eq!(terms.machine_condition(), r#"device == "cpu" || extended_models == "yes""#);
        let is_unused = |(is_gpu, has_extended_models)| {
            let machine = Candidate { is_gpu, has_extended_models, ..Candidate::default() };
            machine.has_unused_gpu(terms.gpu_support)
        };
        assert_eq!(
            [(true, false), (true, true), (false, false)].map(is_unused),
            [true, false, false]
        );
    }

    #[test]
    fn gpus_are_rented_to_run_extended_layers_but_not_to_train_them() {
        let mut terms = MarketTerms::default();
        for (name, decoder) in [dense_decoders(), mixtures()].concat() {
            terms.admit_shape(&ModelShape::Decoder(decoder));
            assert_eq!(terms.machine_condition(), EXTENDED_MODELS_QUERY, "{name}");
        }
        terms.admit_training(&ModelShape::Decoder(dense_decoders().swap_remove(1).1));
        assert_eq!(terms.machine_condition(), r#"(extended_models == "yes") && (device == "cpu")"#);
    }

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
