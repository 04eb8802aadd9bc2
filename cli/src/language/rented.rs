//! Prepares a model for other machines, on behalf of `serve` and of a gateway.

use super::market;
use crate::inputs;
use matrixai_client::{
    Error, Result,
    catalog::is_reference,
    inference::{InferenceSource, files_hash},
    transfer,
};
use matrixai_gateway::ModelOptions;
use matrixai_infer::{
    Buyer, MarketTerms, PinnedBundle, Placement, Plan, Router, ServedRouter, Workload, frontend_of,
};
use matrixai_protocol::Hash;
use matrixai_server::{ServedModel, offline::ModelFrontend};
use std::sync::Arc;

/// The default context length. Every machine needs memory for one whole context.
const CONTEXT_DEFAULT: usize = 8_192;

pub(crate) struct RentedModel {
    pub(crate) terms: MarketTerms,
    pub(crate) source: Arc<InferenceSource>,
    pub(crate) context: usize,
    /// The name that the model has in the catalog, if it is a listing itself.
    pub(crate) listed_name: Option<String>,
    frontend: ModelFrontend,
}

impl RentedModel {
    /// Opens the model, and restricts the terms to the machines that can run it.
    pub(crate) async fn open(
        buyer: &Buyer,
        mut terms: MarketTerms,
        options: &ModelOptions,
    ) -> Result<Self> {
        if !options.adapters.is_empty() {
            return Err(Error::usage("--adapter needs --here")
                .with_hint(": on other machines, give the adapter as --model"));
        }
        terms.admit_trust(buyer).await?;
        let reader = terms
            .admit_listing(&buyer.client, (Some(&options.model), None), inputs::reader())
            .await?;
        if terms.listing.is_some() && terms.budget.is_none() {
            return Err(Error::usage(
                "the model is sold by use, so its server needs a budget instead of --own-machines",
            ));
        }
        let source = InferenceSource::open(&options.model, options.revision.as_deref(), &reader)?;
        terms.admit_model(&source);
        terms.check_rules(&buyer.client).await?;
        let length = market::context_length(source.shape(), options.context)?;
        let context = if options.context.is_some() { length } else { length.min(CONTEXT_DEFAULT) };
        let listed_name = terms
            .listing
            .as_ref()
            .filter(|_| is_reference(&options.model))
            .map(|of| of.terms.name.clone());
        Ok(Self {
            frontend: frontend_of(&source, context)?,
            terms,
            source: Arc::new(source),
            context,
            listed_name,
        })
    }

    /// Plans one replica on the current market.
    pub(crate) async fn plan(&self, buyer: &Buyer) -> Result<(Plan, PinnedBundle)> {
        let mut pinned =
            PinnedBundle::new(self.source.describe(self.context), transfer::random()?)?
                .encrypted(self.terms.encryption.clone());
        if Placement::needs_stages(buyer, &self.terms, &pinned.model).await? {
            pinned.divide(&self.source)?;
        }
        Ok((Plan::of(buyer, &self.terms, &pinned.model, Workload::default()).await?, pinned))
    }

    /// Returns the hash of the model's files.
    pub(crate) fn hash(&self, pinned: &PinnedBundle) -> Hash {
        files_hash(&pinned.model, serde_json::from_slice(self.source.texts()).unwrap_or_default())
    }

    pub(crate) fn served_by(
        self,
        name: String,
        router: &Router,
        pinned: &PinnedBundle,
    ) -> ServedModel {
        let fingerprint = self.hash(pinned);
        let model = Arc::new(ServedRouter::new(router.clone(), &pinned.model, &self.terms));
        ServedModel::Remote { name, frontend: self.frontend, model, fingerprint }
    }
}
