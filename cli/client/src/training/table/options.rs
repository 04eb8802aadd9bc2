//! The options for training on a table without a job file.

use crate::{Error, Result, training::RentalOptions};
use matrixai_tables::{DateOrder, PredictionTask};
use serde_json::{Map, Value, json};
use std::path::PathBuf;

/// The default spending limit, in MAI.
pub(super) const DEFAULT_TOTAL_LIMIT: &str = "1";

/// The table to train on, how to read it, and the machines to rent. Only `data` and `label` are
/// required. A job file can also set the hyperparameters.
#[derive(Debug, Clone, Default)]
pub struct TableJobOptions {
    /// The path of the table: a CSV file, a Parquet file or a spreadsheet.
    pub data: PathBuf,
    /// The column to predict: its name, or its number counted from 1.
    pub label: String,
    /// The job's name, which is visible to everyone. The default is the name of the data file.
    pub name: Option<String>,
    /// Whether everybody may read the job's data and models.
    pub public: bool,
    /// Whether the label is a class or a number. By default this is inferred from its values.
    pub task: Option<PredictionTask>,
    /// Texts to treat as missing values, in addition to NA, null and similar.
    pub missing: Vec<String>,
    /// Columns not to use as features.
    pub leave_out: Vec<String>,
    /// Columns to use as features even if they look like counters or identifiers.
    pub keep: Vec<String>,
    /// Columns to read as categories exactly as written, so that case matters and NA is a value.
    pub verbatim: Vec<String>,
    /// The decimal separator, `.` or `,`, if it cannot be detected.
    pub decimal: Option<char>,
    /// The order of day and month in dates, if it cannot be detected.
    pub dates: Option<DateOrder>,
    /// The random seed. The default is 0.
    pub seed: Option<u64>,
    /// The machines to rent. The default is three machines and a total limit of 1 MAI.
    pub rental: RentalOptions,
}

impl TableJobOptions {
    /// Builds the job file that is equivalent to these options, without the table's path and label.
    pub(super) fn to_job_file(&self) -> Result<toml::Table> {
        let section = |entries: Value| {
            let given =
                entries.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
            given.map(|(key, value)| (key.clone(), value.clone())).collect::<Map<_, _>>()
        };
        let Self { task, missing, leave_out, keep, verbatim, decimal, seed, rental, .. } = self;
        let dates = self.dates.map(|order| match order {
            DateOrder::DayFirst => "day first",
            DateOrder::MonthFirst => "month first",
        });
        let file = json!({
            "data": section(json!({
                "task": task, "missing": missing, "leave_out": leave_out, "keep": keep,
                "verbatim": verbatim, "decimal": decimal, "dates": dates,
            })),
            "training": section(json!({
                "rounds": rental.rounds, "outer_rate": rental.outer_rate,
                "outer_momentum": rental.outer_momentum, "seed": seed,
            })),
            "order": section(json!({
                "machines": rental.machines, "price_limit": rental.price_limit,
                "duration_s": rental.duration_s, "where": rental.query,
                "verifiers": rental.verifiers,
                "own_machines": rental.own_machines,
                "total_limit": rental.total_limit.as_deref()
                    .or((!rental.own_machines).then_some(DEFAULT_TOTAL_LIMIT)),
            })),
        });
        serde_json::from_value(file).map_err(|error| {
            Error::usage(format!("the value of --seed or --for is invalid: {error}"))
        })
    }
}
