//! The state machine's integration tests. They form one binary so that the large shared harness is
//! compiled once.

mod administration;
mod beacon;
mod blocks;
mod catalog;
mod chaos;
mod common;
mod disputes;
mod drilling;
mod format;
mod genesis;
mod in_house;
mod language_models;
mod lending;
mod measuring;
mod outages;
mod pools;
mod properties;
mod records;
mod released_decoders;
mod reruns;
mod reserve;
mod sellers;
mod sim;
mod steps;
mod table;
mod teams;
mod training;
mod verdicts;
mod verification;
