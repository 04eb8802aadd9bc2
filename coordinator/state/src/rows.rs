//! What the ledger stores: the rows of its tables, without what changes them. Whoever changes a row here changes every root: that takes new rules (`rules.rs`).
pub(crate) mod accounts;
pub(crate) mod admin;
pub(crate) mod agreements;
pub(crate) mod arrays;
pub(crate) mod blocks;
pub(crate) mod drilling;
pub(crate) mod head;
pub(crate) mod inquiries;
pub(crate) mod jobs;
pub(crate) mod ledger;
pub(crate) mod machines;
pub(crate) mod market;
pub(crate) mod nodes;
pub(crate) mod power;
pub(crate) mod reliability;
pub(crate) mod replays;
pub(crate) mod time;
