//! Submits a language model's planned training job.

use super::{preparation::LanguageJob, rental::RentalPlan};
use crate::{Client, Result, transfer};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};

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
        let readers = transfer::Readers::of_training(client, self.public).await?;
        let uploader = transfer::Uploader { client, signer: buyer, readers };
        uploader.put(&self.tokens.to_bytes()).await?;
        for path in &self.uploads {
            uploader.put_model_file(path).await?;
        }
        let mut spec = v1::TrainingSpec::from(&plan.spec);
        spec.language.get_or_insert_default().papers =
            uploader.put(&self.metadata.to_bytes()).await?.into();
        let command = v1::SubmitTraining {
            name: self.name.clone(),
            spec: Some(spec),
            order: Some(plan.order.clone()),
            vault: readers.vault(),
        };
        client.submit_one(buyer, Kind::SubmitTraining(command)).await
    }
}
