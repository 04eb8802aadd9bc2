//! The public part of a model that is sold by use.

use crate::{Error, Result};
use matrixai_answers::{PinnedModel, TEXT_RULES_VERSION};
use matrixai_inference::ARITHMETIC_VERSION;
use matrixai_proto::v1;
use matrixai_texts::tokenizer::ModelTextFiles;
use matrixai_views::CatalogListing;

/// A listed model's description and tokenizer. Only its hosts can read its weights.
#[derive(Debug)]
pub struct ListedModel {
    /// The listing that sells the model.
    pub listing: CatalogListing,
    /// The description for this build's engine, as sent and as validated.
    pub(crate) described: v1::InferenceModel,
    pub(crate) pinned: PinnedModel,
    /// The artifact with the tokenizer, the chat template and the configuration, and its files.
    pub(crate) artifact: Vec<u8>,
    pub(crate) texts: ModelTextFiles,
}

impl ListedModel {
    pub(super) fn new(
        listing: CatalogListing,
        model: v1::InferenceModel,
        artifact: Vec<u8>,
    ) -> Result<Self> {
        let defective = |reason: String| super::lookup::defective(&listing, &reason);
        // A listing outlives the engine version with which it was published.
        let (arithmetic_version, text_version) = (ARITHMETIC_VERSION, TEXT_RULES_VERSION);
        let described = v1::InferenceModel { arithmetic_version, text_version, ..model };
        let bundle = v1::InferenceBundle { model: Some(described.clone()), ..Default::default() };
        let pinned = PinnedModel::of(&bundle).map_err(|error| defective(error.to_string()))?;
        if pinned.training.is_some() || pinned.merged_adapter.is_some() || !pinned.pieces.is_empty()
        {
            return Err(defective("its manifest has the settings of a job".to_owned()));
        }
        let texts =
            serde_json::from_slice(&artifact).map_err(|error| defective(error.to_string()))?;
        Ok(Self { listing, described, pinned, artifact, texts })
    }

    /// Fails unless the seller lets buyers train and run their own adapters.
    pub(crate) fn check_allows_training(&self) -> Result<()> {
        if self.listing.terms.allows_training {
            return Ok(());
        }
        let name = self.listing.reference();
        Err(Error::refused(format!(
            "{name} is sold by use, and its seller does not allow training"
        ))
        .named("listing_terms")
        .with_hint(": ask the seller to publish it with --allow-training"))
    }

    /// Returns the error for anything that needs the weights on this computer.
    pub(crate) fn no_weights(&self) -> Error {
        let name = self.listing.reference();
        Error::usage(format!("{name} is sold by use, so only its hosts have its weights"))
    }
}
