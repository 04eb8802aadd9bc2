//! The replicated state machine that every coordinator runs over the same log. It covers the
//! ledger, the market, machines, drilling (verified benchmarking) and jobs.
//!
//! [`State::apply`] is a total function of the entry's index and bytes. This crate does not read a
//! clock, generate random numbers, access a disk or a network, log, or use floats, hash maps or
//! threads. Two replicas that have applied the same entries are therefore byte-identical, which
//! [`State::root`] proves. Signatures are not checked here: they are checked before an entry is
//! proposed, and again by auditors.
//!
//! # Code map
//!
//! - `state.rs` lists the subsystems. Each subsystem declares its tables in its own `tables.rs`,
//!   and `rows/` defines the stored rows.
//! - `decode.rs` decodes bytes into commands, and `apply.rs` dispatches them with one exhaustive
//!   match.
//! - `ledger.rs` is the only place where a balance changes.
//! - `market/` has the order book and matching, and `drilling.rs` has verified benchmarking.
//! - `pools.rs` has computing pools, and defines which machines are independent of each other.
//! - `jobs/` has training jobs and their proofs, and `arrays/` has array jobs (one program run for
//!   many indices).
//! - `steps/` has the rules of step-synchronous training jobs, from their seeding onwards.
//! - `disputes/` decides between machines whose results differ, for every kind of job.
//! - `admin.rs` and `admin/` have the administrators' proposals, `nodes.rs` the coordinator
//!   membership, `limits.rs` the account quotas and `rules.rs` the rules versions.
//! - `scheduling.rs` assigns work to machines after each command, and `assignments.rs` derives each
//!   machine's assignment from the state.
//! - `records/` moves what has ended out of the state, and `budgets.rs` limits what enters it.
//! - `reserve.rs` ties a backed network's money to its reserve contract on an EVM chain.
//! - `expiry.rs` handles timers, and `invariants.rs` checks the state's invariants.
//!
//! # Imports
//!
//! Code in this crate imports each name from the file that defines it, so a file's imports show
//! which layers it depends on. Every `pub use` is a facade for other crates only. Those paths must
//! remain valid, because `matrixai-rules` is also compiled against earlier releases of this crate.

#![deny(
    clippy::float_arithmetic,
    clippy::arithmetic_side_effects,
    clippy::iter_over_hash_type,
    clippy::wildcard_enum_match_arm,
    clippy::disallowed_types,
    clippy::disallowed_methods
)]
#![deny(missing_docs)]

pub mod access;
pub mod accounting;
pub mod accounts;
pub mod admin;
pub mod agreements;
mod apply;
pub mod arrays;
pub mod assignments;
pub mod beacon;
pub mod blocks;
pub mod budgets;
mod canonical;
pub mod catalog;
pub mod closing;
pub mod command;
mod context;
pub mod custody;
pub mod decode;
pub mod disputes;
pub mod drilling;
mod earning;
pub mod economy;
pub mod effect;
mod envelopes;
mod expiry;
mod former;
pub mod genesis;
mod idle;
pub mod ids;
mod index;
mod invariants;
mod job_keys;
mod job_rows;
pub mod jobs;
mod keyed;
mod leases;
pub mod ledger;
pub mod limits;
pub mod machines;
pub mod market;
#[cfg(feature = "measure")]
pub mod measure;
pub mod money;
pub mod nodes;
pub mod outcome;
mod part;
pub mod plants;
pub mod pools;
pub mod power;
pub mod records;
mod registry;
pub mod reliability;
pub mod reserve;
pub mod rewards;
pub mod roots;
mod rows;
pub mod rules;
mod scheduling;
mod slots;
pub mod snapshot;
mod splitting;
pub mod stakes;
mod state;
pub mod steps;
pub mod storage;
pub mod table;
mod timers;
pub mod unknown_signers;
pub mod verdicts;
mod views;
pub mod windows;

pub use assignments::{Assignment, Task, TrainingContext};
pub use context::LINKED_PER_ENTRY_MAX;
pub use effect::{Applied, Effect, EnvelopeResult, Event, Movement};
pub use genesis::{Genesis, GenesisError};
pub use index::salt_tables;
pub use money::Money;
pub use outcome::{Outcome, Refusal};
pub use state::{Signer, State};
