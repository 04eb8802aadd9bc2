//! Training of a multilayer perceptron (MLP) on a table, and prediction with the trained model.
//!
//! A [`TableJob`] is built from [`TableJobOptions`] or from a job file. [`TableJob::plan`] predicts
//! its machines and cost from a [`MarketSnapshot`], and [`TableJob::submit`] starts it. A
//! [`TableModel`] applies the result to new rows.

mod estimate;
mod in_house;
mod job;
mod job_file;
mod market;
mod options;
mod plan;
mod prediction;
mod spec;
mod submission;
mod summary;
#[cfg(test)]
mod tests;

pub use job::TableJob;
pub use market::MarketSnapshot;
pub use matrixai_tables::{DateOrder, PredictOptions, PredictionTask, Warning};
pub use options::TableJobOptions;
pub use plan::{PlannedMachine, TablePlan};
pub use prediction::{Predictions, TableModel};
