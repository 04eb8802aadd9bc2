//! The client library of MatrixAI, a decentralised compute market and job scheduler.
//!
//! The library submits jobs, follows them, reads their results and verifies proofs of training. The
//! `matrixai` command is built on it. `docs/use/client-library.md` is the guide.
//!
//! # Where to start
//!
//! | Task | Items |
//! |---|---|
//! | Connect and sign | [`Client::builder`], [`keys`], [`Signer`] |
//! | Run a program | [`array`](mod@array) |
//! | Hide a job from the coordinators | [`encryption`] |
//! | Train a model | [`training`] |
//! | Search for offers | [`market`] |
//! | Sell and buy models, data and programs | [`catalog`] |
//! | Pay in and withdraw tokens | [`reserve`] |
//! | Find and follow a job | [`Client::resolve_id`], [`jobs`], [`Client::follow`], [`JobState`] |
//! | Save and verify results | [`proof`], [`receipt`], [`model`] |
//! | Use any other command or read | [`Client::submit_one`], [`ask!`], [`v1`], [`rpc`], [`transfer`] |
//! | Parse and format values | [`convert`], [`duration`], [`format`](mod@format), [`moment`], [`money`], [`sizes`], [`text`] |
//!
//! # Conventions
//!
//! - The library never prints, prompts or exits. It reports to an [`Observer`] instead.
//! - Planning a job spends nothing, so a caller can ask for confirmation before it submits.
//! - Every failure is an [`Error`] with a stable kind and name.
//! - Retries are safe, because the cluster executes each signed envelope at most once.
//! - Asynchronous functions need a Tokio runtime. Functions that block for long say so.
//! - Ids are byte strings, and amounts of money are minor units (10^9 per MAI) unless they are
//!   documented as decimal MAI.
//!
//! # Example
//!
#![doc = concat!("```no_run\n", include_str!("../examples/run_array.rs"), "```")]

pub mod access;
pub mod array;
pub mod buckets;
mod cache;
pub mod catalog;
mod client;
pub mod convert;
pub mod disputes;
pub mod duration;
pub mod embedding;
pub mod encryption;
mod error;
mod follow;
pub mod format;
pub mod ids;
pub mod inference;
pub mod jobs;
pub mod keys;
mod label;
pub mod market;
pub mod model;
pub mod moment;
pub mod money;
mod names;
mod observer;
pub mod proof;
mod quantity;
pub mod query;
pub mod receipt;
pub mod reserve;
pub mod sizes;
mod speeds;
mod state;
pub mod storage;
pub mod text;
pub mod training;
pub mod transfer;
pub mod urls;
pub mod usage;
pub mod volumes;

pub use client::{Client, ClientBuilder, acknowledgements, rpc};
pub use error::{Error, ErrorKind, Result};
pub use follow::TrainingEvent;
pub use matrixai_proto::{envelope::Signer, v1};
pub use observer::{Notice, Observer, OmittedGroup, Silent, TransferDirection, TransferObserver};
pub use state::JobState;
