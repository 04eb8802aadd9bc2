//! The commands about an account's members.

use crate::rows::access::{DelegatedKey, MemberTerms};

/// Adds a member to the signer's account, or changes one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantAccess {
    /// The member's public label.
    pub name: String,
    /// The member's role and limits.
    pub terms: MemberTerms,
    /// The distinct keys that are added or renewed.
    pub keys: Vec<DelegatedKey>,
    /// Whether a member of this name may exist already.
    pub updates: bool,
}

/// Removes a member of the signer's account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokeAccess {
    /// The member's label.
    pub name: String,
    /// Whether the members that it has added stay.
    pub keeps_members: bool,
}
