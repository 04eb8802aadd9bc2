//! The pages, one a file. Each asks the cluster for wire messages, which any client could have, and makes HTML of them.

pub(crate) mod account;
pub(crate) mod blocks;
pub(crate) mod check;
pub(crate) mod drilling;
pub(crate) mod economy;
mod hardware;
pub(crate) mod job;
pub(crate) mod jobs;
mod keys;
pub(crate) mod machine;
pub(crate) mod machines;
pub(crate) mod market;
pub(crate) mod network;
pub(crate) mod new_job;
mod orders;
pub(crate) mod owning;
pub(crate) mod power;
pub(crate) mod rent;
pub(crate) mod share;
mod share_command;
pub(crate) mod statement;
