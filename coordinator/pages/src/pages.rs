//! The pages, one per file. Each calls public RPCs, which any client could call, and renders the
//! responses as HTML.

pub(crate) mod account;
pub(crate) mod blocks;
pub(crate) mod catalog;
pub(crate) mod check;
mod disputes;
pub(crate) mod drilling;
pub(crate) mod economy;
mod hardware;
pub(crate) mod job;
mod job_filters;
pub(crate) mod jobs;
mod keys;
pub(crate) mod machine;
pub(crate) mod machines;
pub(crate) mod market;
pub(crate) mod members;
pub(crate) mod network;
pub(crate) mod new_job;
pub(crate) mod newcomer;
mod orders;
pub(crate) mod owner_controls;
pub(crate) mod pools;
pub(crate) mod power;
pub(crate) mod rent;
mod reserve;
pub(crate) mod share;
mod share_command;
mod share_download;
pub(crate) mod sign_in;
pub(crate) mod statement;
pub(crate) mod storage;
pub(crate) mod usage;
