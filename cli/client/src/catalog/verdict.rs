//! Ties a listed model to the verdict on its training job.
//!
//! The job's signed record has only hashes of its data and checkpoints. Anybody can compare its
//! architecture and base model with the manifest. The trained weights are compared with its last
//! checkpoint by those who can read them: the buyer of a download, or else the hosts.

use super::{lookup::defective, model::ListedModel};
use crate::{
    Client, Error, Result,
    proof::{RecordKind, SignedRecord, TrustAnchor},
    training::language::source::{ADAPTER_WEIGHTS, WEIGHTS, map_weights},
};
use matrixai_answers::TEXTS_BYTES_MAX;
use matrixai_proto::{catalog::checkpoint_hash, v1};
use matrixai_views::CatalogListing;
use std::path::Path;

impl Client {
    /// Returns the signed record of a listing's training job and a description of its signers, or
    /// `None` if the listing names no job.
    ///
    /// # Errors
    /// Fails if too few coordinators sign, or if the job trained another architecture or base model.
    pub async fn training_verdict(
        &self,
        listing: &CatalogListing,
    ) -> Result<Option<(v1::Job, String)>> {
        if listing.terms.training.is_empty() {
            return Ok(None);
        }
        let signed =
            SignedRecord::collect(self, &listing.terms.training, RecordKind::Training).await?;
        let (signers, job) = (signed.check(&TrustAnchor::default())?, signed.job()?);
        if let Some(model) = self.manifest_of(listing).await?.model {
            check_model(&job, &model)?;
        }
        Ok(Some((job, signers)))
    }

    /// Opens a model that is sold by use. Only its description and its tokenizer are downloaded.
    /// [`InputReader::with_listed_model`](crate::training::InputReader::with_listed_model) takes the
    /// result.
    ///
    /// # Errors
    /// Fails if the listing is not such a model, or contradicts the training job that it names.
    pub async fn open_listed_model(&self, listing: &CatalogListing) -> Result<ListedModel> {
        let model = self.manifest_of(listing).await?.model.ok_or_else(|| {
            Error::usage(format!("{} is not a model that is sold by use", listing.reference()))
        })?;
        if !listing.terms.training.is_empty() {
            check_model(&self.job(&listing.terms.training).await?, &model)?;
        }
        let texts =
            model.texts.as_ref().ok_or_else(|| defective(listing, "it has no tokenizer"))?;
        let texts = self.download_at_most(&texts.sha256, TEXTS_BYTES_MAX).await?;
        ListedModel::new(listing.clone(), model, texts)
    }
}

/// Checks that a model has the architecture of a training job and, if it is an adapter, its base.
pub(super) fn check_model(job: &v1::Job, model: &v1::InferenceModel) -> Result<()> {
    let trained =
        job.spec.as_ref().and_then(|spec| spec.language.as_deref()).ok_or_else(mismatch)?;
    let shape = |lora: &v1::Lora| v1::Lora { start: None, ..lora.clone() };
    let hashes =
        |base: &v1::BaseModel| base.files.iter().map(|of| of.sha256.clone()).collect::<Vec<_>>();
    let has_base = model.adapter.is_none()
        || model.weights.as_ref().map(hashes) == trained.base.as_ref().map(hashes);
    let has_shape = model.decoder == trained.decoder
        && model.adapter.as_ref().map(shape) == trained.lora.as_ref().map(shape);
    if has_base && has_shape { Ok(()) } else { Err(mismatch()) }
}

/// Refuses the verdict of an encrypted training.
pub(super) fn check_unencrypted(job: &v1::Job) -> Result<()> {
    if job.encryption().is_none() {
        return Ok(());
    }
    Err(Error::usage(
        "the training was encrypted, so its record has only masked hashes, which no buyer could compare with the model",
    )
    .with_hint(": publish the model without --with-verdict"))
}

/// Checks that the weights in a model's directory are a training job's last checkpoint.
pub(super) fn check_weights(job: &v1::Job, directory: &Path) -> Result<()> {
    let mut files = [ADAPTER_WEIGHTS, WEIGHTS]
        .map(|name| directory.join(name))
        .into_iter()
        .filter(|of| of.exists());
    let (Some(path), None) = (files.next(), files.next()) else { return Err(mismatch()) };
    let hash = checkpoint_hash(map_weights(&path)?.bytes());
    if hash.is_some_and(|hash| hash[..] == job.model) { Ok(()) } else { Err(mismatch()) }
}

fn mismatch() -> Error {
    Error::refused("the model is not the language model that its training job produced")
        .named("unproven")
}
