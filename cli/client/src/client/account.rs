//! Finds the account that a key signs for.

use crate::{Client, Result};
use matrixai_proto::{envelope::Signer, v1};
use matrixai_protocol::ids::account_id;

impl Client {
    /// Returns the account that a key signs for: the account that it opened, or the one whose key
    /// it replaced.
    ///
    /// # Errors
    /// No error is returned at present. If the account cannot be read, its id is derived from the
    /// key.
    pub async fn own_account(&self, signer: &Signer) -> Result<Vec<u8>> {
        Ok(self.own_membership(signer).await.0)
    }

    /// Returns what [`Self::own_account`] does, and the key's member if the key is a delegated one.
    pub async fn own_membership(&self, signer: &Signer) -> (Vec<u8>, Option<v1::Member>) {
        let key = signer.public_key();
        match self.account(&key).await {
            Ok(account) => (account.id, account.member),
            // The account has not been opened yet, but it may already have received payments.
            Err(_) => (account_id(&self.cluster_id(), &key).to_vec(), None),
        }
    }
}
