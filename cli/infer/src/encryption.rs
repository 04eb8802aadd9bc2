//! Encrypts the jobs of a batch, a server or a training in stages for the machines of trusted owners.

use crate::market::{Buyer, MarketTerms, PinnedBundle};
use matrixai_client::{
    Client, Error, Result,
    encryption::{Cipher, HashMask, ModelEncryption},
};
use matrixai_proto::v1::{self, command::Kind};

impl MarketTerms {
    /// Verifies the trusted owners, and restricts all queries to their machines. This must precede a plan.
    ///
    /// # Errors
    /// Fails if these owners have no machine that can run encrypted jobs, or if only the buyer is trusted and a budget is given.
    pub async fn admit_trust(&mut self, buyer: &Buyer) -> Result<()> {
        if self.trust.is_only_self() && self.budget.is_some() {
            return Err(Error::usage("with `--trust self` only your own machines run the model, so nothing can be rented").with_hint(": leave out the budget, or name an owner to rent from"));
        }
        self.uses_own_machines |= self.trust.is_only_self();
        self.encryption = ModelEncryption::of(&buyer.client, &buyer.signer, &self.trust).await?;
        if let Some(encryption) = &self.encryption {
            self.query = Some(encryption.restricted(self.query.as_deref().unwrap_or_default()));
            self.verifiers = self.verifiers.among_trusted(encryption);
        }
        Ok(())
    }
}

impl PinnedBundle {
    /// Gives the jobs a key and the vault that follows from it, unless there is none.
    #[must_use]
    pub fn encrypted(self, encryption: Option<ModelEncryption>) -> Self {
        let vault = encryption.as_ref().and_then(|of| of.cipher.vault()).unwrap_or(self.vault);
        Self { vault, encryption, ..self }
    }

    /// Returns whether the jobs are encrypted.
    pub const fn is_encrypted(&self) -> bool {
        self.encryption.is_some()
    }

    fn cipher(&self) -> Cipher {
        self.encryption.as_ref().map(|of| of.cipher.clone()).unwrap_or_default()
    }

    pub(crate) fn mask(&self) -> HashMask {
        self.cipher().mask()
    }

    /// Returns the client that stores the artifacts of the jobs.
    pub(crate) fn client(&self, buyer: &Buyer) -> Client {
        buyer.client.with_names(self.cipher())
    }

    /// Submits one of the jobs, and returns its id.
    pub(crate) async fn submit(&self, buyer: &Buyer, job: v1::SubmitArray) -> Result<Vec<u8>> {
        match &self.encryption {
            Some(encryption) => encryption.submit_array(&buyer.client, &buyer.signer, job).await,
            None => buyer.client.submit_one(&buyer.signer, Kind::SubmitArray(Box::new(job))).await,
        }
    }
}
