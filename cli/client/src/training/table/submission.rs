//! Submits a training job on a table.

use super::{job::TableJob, market};
use crate::{
    Client, Result,
    market::{PLAYS_DISPUTES, all_of},
    transfer::{Readers, Uploader},
};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};

impl TableJob {
    /// Uploads the data, submits the job and returns its id. The order's total limit is reserved
    /// until the job ends. The order leaves out older workers if the others suffice.
    ///
    /// # Errors
    /// Fails if the upload fails or the cluster refuses the job. After an error of the kind
    /// [`Unknown`](crate::ErrorKind::Unknown), the job may exist.
    pub async fn submit(&self, client: &Client, signer: &Signer) -> Result<Vec<u8>> {
        let readers = Readers::of_training(client, self.public).await?;
        Uploader { client, signer, readers }.put(&self.data).await?;
        let mut order = self.order.clone();
        if market::avoids_older_workers(client, signer, self).await {
            order.query = all_of(&[order.query.as_str(), PLAYS_DISPUTES]);
        }
        let command = v1::SubmitTraining {
            name: self.name.clone(),
            verifier_query: self.verifier_query().text().to_owned(),
            spec: Some(self.spec.clone()),
            order: Some(order),
            vault: readers.vault(),
        };
        client.submit_one(signer, Kind::SubmitTraining(command)).await
    }
}
