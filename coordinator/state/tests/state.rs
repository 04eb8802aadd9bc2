//! Tests of the state machine, of one binary: what they share is large, and compiled once.

mod administration;
mod blocks;
mod chaos;
mod common;
mod drilling;
mod format;
mod genesis;
mod language_models;
mod lending;
mod measuring;
mod outages;
mod properties;
mod refusals;
mod sellers;
mod sim;
mod table;
mod training;
mod verdicts;
