//! The coordinator: one member of the Raft cluster that maintains the ledger, the market, the jobs
//! and the machines' benchmark results.
//!
//! This crate connects the pure components to gRPC, HTTP and the disk, and makes no decisions about
//! money or work itself. The pure components are `matrixai-state` (the replicated state machine),
//! `matrixai-consensus` (the order of commands) and `core.rs` (the actions of this process).
//!
//! The pure components are public because the simulator (`bench`) links the production code.
//!
//! [`run`] runs a whole coordinator process. [`start`] runs the same on a thread, for embedding and
//! tests.

mod actors;
pub mod admission;
mod aggregator;
pub mod archive;
mod artifacts;
pub mod auditor;
pub mod backup;
pub mod blocks;
pub mod bootstrap;
mod bucket;
mod bucket_files;
pub mod certification;
mod chain_link;
pub mod clock;
mod comparison;
mod config;
pub mod conversion;
pub mod core;
mod data_dir;
mod directory;
mod events;
pub mod files;
mod findings;
mod grpc;
pub mod hearings;
mod history;
mod ingress;
mod installer;
mod join;
mod links;
mod live;
mod log_budget;
pub mod memory;
mod new_keys;
pub mod pending;
pub mod plants;
mod quorum;
pub mod reads;
mod records;
pub mod recovery;
pub mod referee;
mod relay;
pub mod replica;
mod replies;
mod reserve;
mod shared;
pub mod snapshots;
mod startup;
pub mod state_machine;
mod stdin;
mod streams;
mod submission;
mod submitting;
mod telemetry;
pub mod tokens;
mod verifier;
mod web;
pub mod witness;

pub use config::{
    ArchiveConfig, ArtifactsConfig, ChainConfig, ChainUrl, Config, ConfigError, DEFAULTS,
    ListenConfig, LogConfig, PublicConfig, SnapshotsConfig, TelemetryConfig, TlsConfig,
    UnknownKeyLimits,
};
pub use data_dir::DataDirError;
pub use grpc::assignments::wire as wire_assignment;
pub use ingress::wire_outcome;
pub use startup::{Error, Handle, Ready, node_key, run, salt_tables, start};
