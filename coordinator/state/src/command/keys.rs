//! Commands that change an account's keys or its payout account.

use crate::ids::{AccountId, Key};

/// Replaces the key of the signer's account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotateKey {
    /// The account's new key.
    pub new_key: Key,
    /// The new key's signature over "MatrixAI/account-key/v1" || cluster id || account id. It is
    /// verified at ingress and by auditors.
    pub possession: Vec<u8>,
}

/// Replaces an account's key on the authority of its recovery key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverAccount {
    /// The account to recover.
    pub account: AccountId,
    /// The account's new key.
    pub new_key: Key,
    /// The new key's proof of possession, as in [`RotateKey`].
    pub possession: Vec<u8>,
    /// The new recovery key, or `None` to keep the current one.
    pub recovery_key: Option<Key>,
}

/// Redirects the earnings of the signer's machines to another account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetPayout {
    /// The account that receives the earnings, or `None` for the signer's own.
    pub to: Option<AccountId>,
}
