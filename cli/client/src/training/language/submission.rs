//! Submits a language model's planned training job.

use super::{preparation::LanguageJob, rental::RentalPlan};
use crate::{Client, Error, Result, format, transfer};
use futures::{StreamExt, TryStreamExt, stream};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::{MODEL_BYTES_MAX, language::ModelFile};
use std::path::{Path, PathBuf};

const UPLOADS_MAX: usize = 4;

impl LanguageJob {
    /// Uploads the dataset, the model metadata and any weights that are not on the Hugging Face
    /// Hub, then submits the job and returns its id. `plan` must be a plan of this job.
    ///
    /// # Errors
    /// Fails if an upload fails or the cluster refuses the job. After an error of the kind
    /// [`Unknown`](crate::ErrorKind::Unknown), the job may exist.
    pub async fn submit(
        &self,
        client: &Client,
        buyer: &Signer,
        plan: &RentalPlan,
    ) -> Result<Vec<u8>> {
        let client = &client
            .with_names(plan.encryption.as_ref().map(|of| of.cipher.clone()).unwrap_or_default());
        let readers = transfer::Readers::of_training(client, self.public).await?;
        let uploader = transfer::Uploader { client, signer: buyer, readers };
        let (tokens, metadata) = (self.tokens.to_bytes(), self.metadata.to_bytes());
        let (_, papers) = tokio::try_join!(uploader.put(&tokens), uploader.put(&metadata))?;
        if let Some(store) = &self.shards {
            // A short job reads only some of the shards, but which ones depends on the cluster's beacon.
            let entries = self.tokens.shards().entries();
            let progress = transfer::TransferProgress::start(
                client,
                crate::TransferDirection::Upload,
                entries.iter().map(|of| u64::from(of.bytes)).sum(),
            );
            let (uploader, progress) = (&uploader, &progress);
            let uploads: Vec<_> = entries
                .iter()
                .map(|entry| async move {
                    uploader.put_part(entry.hash, store.shard(&entry.hash)?, progress).await
                })
                .collect();
            stream::iter(uploads).buffer_unordered(UPLOADS_MAX).try_collect::<()>().await?;
        }
        for (path, file) in self.uploaded_files() {
            uploader.put_model_file(path, file).await?;
        }
        let mut spec = v1::TrainingSpec::from(&plan.spec);
        spec.language.get_or_insert_default().papers = papers.into();
        let command = v1::SubmitTraining {
            name: self.name.clone(),
            verifier_query: plan.verifiers.text().to_owned(),
            spec: Some(spec),
            order: Some(plan.order.clone()),
            vault: readers.vault(),
            trust: None,
            in_house: plan.is_in_house(),
        };
        match &plan.encryption {
            Some(encryption) => encryption.submit_training(client, buyer, command).await,
            None => client.submit_one(buyer, Kind::SubmitTraining(command)).await,
        }
    }

    /// Returns the paths of the weight files that [`submit`](Self::submit) uploads.
    pub fn uploads(&self) -> &[PathBuf] {
        &self.uploads
    }

    /// Refuses a job with a weight file that is too large to upload.
    pub(super) fn check_upload_sizes(&self) -> Result<()> {
        if self.spec.dataset_bytes > matrixai_protocol::spec::DATASET_BYTES_MAX {
            return Err(Error::usage(format!(
                "the tokens take {}, which is too much for one file",
                format::bytes(self.spec.dataset_bytes)
            ))
            .with_hint(": add --shard-size 8MiB"));
        }
        let too_large = self.uploaded_files().find(|(_, file)| file.bytes > MODEL_BYTES_MAX);
        let Some((path, file)) = too_large else { return Ok(()) };
        let remedy = match file.is_gguf() {
            true => "use a smaller quantisation",
            false => "save the model in smaller shards",
        };
        Err(Error::usage(format!(
            "{} has {}, but an uploaded model file can have at most {}: {remedy}, or name a public \
             model on the Hugging Face Hub",
            path.display(),
            format::bytes(file.bytes),
            format::bytes(MODEL_BYTES_MAX)
        )))
    }

    fn uploaded_files(&self) -> impl Iterator<Item = (&Path, &ModelFile)> {
        self.uploads.iter().map(PathBuf::as_path).zip(self.language().buyers_files())
    }
}
