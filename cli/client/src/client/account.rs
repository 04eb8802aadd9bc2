//! Finds the account that a key signs for.

use crate::{Client, Result};
use matrixai_proto::envelope::Signer;
use matrixai_protocol::ids::account_id;

impl Client {
    /// Returns the account that a key signs for: the account that it opened, or the one whose key
    /// it replaced.
    ///
    /// # Errors
    /// No error is returned at present. If the account cannot be read, its id is derived from the
    /// key.
    pub async fn own_account(&self, signer: &Signer) -> Result<Vec<u8>> {
        let key = signer.public_key();
        match self.account(&key).await {
            Ok(account) => Ok(account.id),
            // The account has not been opened yet, but it may already have received payments.
            Err(_) => Ok(account_id(&self.cluster_id(), &key).to_vec()),
        }
    }
}
