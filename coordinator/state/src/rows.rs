//! The rows that the state stores, without the code that changes them. Changing a row's format
//! changes every state root, and therefore needs a new rules version (`rules.rs`).
pub(crate) mod accounts;
pub(crate) mod admin;
pub(crate) mod agreements;
pub(crate) mod arrays;
pub(crate) mod blocks;
pub(crate) mod catalog;
pub(crate) mod disputes;
pub(crate) mod drilling;
pub(crate) mod encryption;
pub(crate) mod head;
pub(crate) mod inquiries;
pub(crate) mod jobs;
pub(crate) mod ledger;
pub(crate) mod machines;
pub(crate) mod market;
pub(crate) mod nodes;
pub(crate) mod pools;
pub(crate) mod power;
pub(crate) mod reliability;
pub(crate) mod replays;
pub(crate) mod reruns;
pub(crate) mod steps;
pub(crate) mod storage;
pub(crate) mod time;
pub(crate) mod verification;
