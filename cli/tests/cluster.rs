//! Tests on clusters of real processes: they mostly wait, and so they wait together. Those that measure shares of the processor
//! (`limits.rs`) stand by themselves.

mod arrays;
mod auditing;
mod blocks;
mod by_hand;
mod cheating;
mod checkpoints;
mod containers;
mod everyday;
mod harness;
mod isolation;
mod kills;
mod language_models;
mod monitoring;
mod neighbours;
mod newcomer;
mod outages;
mod piping;
mod privacy;
mod programs;
mod proofs;
mod renting;
mod sharing;
mod snapshots;
mod tables;
mod texts;
mod upgrade;
