//! Submits a training job on a table.

use super::{job::TableJob, market};
use crate::encryption::{ModelEncryption, TrustOptions};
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
    /// Returns the options that encrypt the job.
    pub const fn trust(&self) -> &TrustOptions {
        &self.trust
    }

    /// Replaces the options that encrypt the job.
    ///
    /// # Errors
    /// Fails if they are invalid, or if the job is public.
    pub fn with_trust(self, trust: TrustOptions) -> Result<Self> {
        // `none` stays, because it must still override the default of a context.
        let is_plain = trust.trust == ["none"];
        if !is_plain {
            trust.check_training(self.public)?;
        }
        let name = if self.has_own_name || is_plain {
            self.name.clone()
        } else {
            trust.default_name(self.name.clone())
        };
        Ok(Self { name, trust, encryption: None, ..self })
    }

    /// Restricts an encrypted job to the machines of its trusted owners, so that its plan considers only those.
    ///
    /// # Errors
    /// Fails if these owners have no machine that can run it.
    pub async fn resolve_trust(&mut self, client: &Client, signer: &Signer) -> Result<()> {
        self.trust.check_training(self.public)?;
        self.encryption = ModelEncryption::of(client, signer, &self.trust).await?;
        if let Some(encryption) = &self.encryption {
            self.order.query = encryption.restricted(&self.order.query);
        }
        Ok(())
    }

    /// Uploads the data, submits the job and returns its id. The order's total limit is reserved
    /// until the job ends. The order leaves out older workers if the others suffice.
    ///
    /// # Errors
    /// Fails if the upload fails or the cluster refuses the job. After an error of the kind
    /// [`Unknown`](crate::ErrorKind::Unknown), the job may exist.
    pub async fn submit(&self, client: &Client, signer: &Signer) -> Result<Vec<u8>> {
        if !self.trust.encrypts() {
            return self.submit_resolved(client, signer).await;
        }
        // Each submission gets a key of its own.
        let mut job = self.clone();
        job.resolve_trust(client, signer).await?;
        job.submit_resolved(client, signer).await
    }

    async fn submit_resolved(&self, client: &Client, signer: &Signer) -> Result<Vec<u8>> {
        let client = &client
            .with_names(self.encryption.as_ref().map(|of| of.cipher.clone()).unwrap_or_default());
        let readers = Readers::of_training(client, self.public).await?;
        Uploader { client, signer, readers }.put(&self.data).await?;
        let in_house = self.is_in_house();
        let mut order = if in_house { self.in_house_order() } else { self.order.clone() };
        if !in_house && market::avoids_older_workers(client, signer, self).await {
            order.query = all_of(&[order.query.as_str(), PLAYS_DISPUTES]);
        }
        let command = v1::SubmitTraining {
            name: self.name.clone(),
            verifier_query: self.verifier_query().text().to_owned(),
            spec: Some(self.spec.clone()),
            order: Some(order),
            vault: readers.vault(),
            trust: None,
            in_house,
        };
        match &self.encryption {
            Some(encryption) => encryption.submit_training(client, signer, command).await,
            None => client.submit_one(signer, Kind::SubmitTraining(command)).await,
        }
    }
}
