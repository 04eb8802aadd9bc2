//! Delegated keys (`docs/decisions/0074-delegated-keys.md`). A *member* of an account has a public name,
//! a role, a daily budget and some keys, and an account with members is a *team*.
//!
//! A member's command passes `permissions.rs`, and is then handled as if the account had signed it. The
//! handlers know the member only as the *actor* in their context. The ledger charges every reservation
//! to that actor (`spending.rs`), and new jobs, orders and rentals are attributed to it
//! (`attribution.rs`). `sellers.rs` limits whom it pays, and `members.rs` adds and revokes members.

pub(crate) mod attribution;
pub(crate) mod invariants;
pub(crate) mod lookups;
pub(crate) mod members;
pub(crate) mod permissions;
pub(crate) mod sellers;
pub(crate) mod spending;
pub(crate) mod tables;

pub use crate::rows::access::{
    Attribution, DelegatedKey, MemberNumber, MemberRole, MemberRow, MemberTerms, OWN_KEY,
};
pub use lookups::KeyStatus;
pub use tables::CHAIN_MAX;
