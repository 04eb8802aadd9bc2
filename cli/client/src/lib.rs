//! The client library of MatrixAI: connecting to a cluster, signing commands, transferring
//! artifacts and following jobs.

pub mod array;
mod cache;
mod client;
pub mod convert;
pub mod duration;
mod error;
mod follow;
pub mod format;
pub mod ids;
pub mod keys;
pub mod lists;
pub mod model;
pub mod money;
mod observer;
pub mod proof;
pub mod receipt;
pub mod sizes;
mod state;
pub mod text;
pub mod training;
pub mod transfer;

pub use client::{Client, ClientBuilder, acknowledgements, rpc};
pub use error::{Error, ErrorKind, Result};
pub use matrixai_proto::{envelope::Signer, v1};
pub use observer::{Notice, Observer, OmittedGroup, Silent, TransferDirection, TransferObserver};
pub use state::JobState;
