//! Tests on clusters of real processes. They mostly wait, so they share one binary and run
//! concurrently. The tests that measure CPU shares (`limits.rs`) run separately.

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
mod library;
mod login;
mod monitoring;
mod neighbours;
mod newcomer;
mod open;
mod outages;
mod piping;
mod privacy;
mod programs;
mod proofs;
mod renting;
mod serving;
mod sharing;
mod snapshots;
mod ssh;
mod steps;
mod tables;
mod texts;
mod upgrade;
