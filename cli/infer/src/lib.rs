//! The buyer's side of verified inference (`docs/decisions/0050-verified-inference.md`).
//!
//! A [`Batch`] is a directory with requests, answers and their proof. Its answers come from one of
//! three places:
//!
//! | module | place |
//! |---|---|
//! | `local` | this computer |
//! | `array_job` | an array job, which runs without the buyer and is sampled by the beacon |
//! | `staged` | a [`Router`], for a model that is split over machines |
//!
//! The router also serves a model online. `routing` and `budget` make its decisions without I/O, and a
//! gateway keeps its state in a [`FleetStore`]. It rents machines through `fleet`, keeps a stream to each
//! (`link`), and carries every sequence through a `pipeline` of stages. `training` uses the same
//! fleet to fine-tune a model in stages, one `pass` at a time. With a model that is sold by use, each
//! stream also keeps up an `allowance` of tokens. A training in stages is saved with a
//! `training_proof`, which rests on the same signed `records` as a batch's proof. A [`ProgramFleet`] runs a
//! program of the buyer's instead of a model, with the same `rentals` and `budget`.
//!
//! The crate never prints or prompts.
#![forbid(unsafe_code)]

mod allowance;
mod array_job;
mod batch;
mod budget;
mod challenge;
mod checking;
mod encryption;
mod fleet;
mod fleet_plan;
mod fleet_store;
mod in_house;
mod input;
mod journal;
mod link;
mod local;
mod market;
mod pass;
mod pipeline;
mod plan;
mod program_fleet;
mod queries;
mod records;
mod rentals;
mod router;
mod routing;
mod run;
mod served;
mod shortage;
#[cfg(test)]
mod simulation;
mod stage_evidence;
mod staged;
mod training;
mod training_proof;
mod verify;
mod verify_training;

pub use batch::{Batch, BatchSettings, BatchTotals, is_batch_directory};
pub use challenge::{BatchChallenge, find_wrong_answer};
pub use fleet_plan::FleetPlan;
pub use fleet_store::{CheckCounts, FleetStatus, FleetStore};
pub use input::{BatchInput, PromptOptions, read_input};
pub use local::{answer_here, load_here};
pub use market::{Buyer, Connector, MarketTerms, Notifier, PinnedBundle};
pub use plan::{Placement, Plan, SHARE_E6, Workload};
pub use program_fleet::{FleetJob, ProgramFleet};
pub use router::{PendingRouter, Router, RouterStatus};
pub use routing::{ReplicaCounts, RouterSettings};
pub use run::{BatchRun, LatestJob, MarketTotals};
pub use served::{ServedRouter, frontend_of};
pub use training::{CONTRADICTED, TrainingStages};
pub use training_proof::{TrainingEvidence, is_staged_training_directory, save_training_records};
pub use verify::{Recomputation, verify};
pub use verify_training::verify_training;
