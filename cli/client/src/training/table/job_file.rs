//! The keys of a job file for training on a table. The defaults of optional keys are applied in
//! `spec.rs`.

use crate::duration::time;
use matrixai_tables::{DateOrder, LabelColumn, PredictionTask, SettingStyle, TableOptions};
use serde::{Deserialize, Deserializer, de::Error as _};
use std::path::PathBuf;

/// The job file for training an MLP (multilayer perceptron) on a table.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct JobFile {
    /// The job's name, which is visible to everyone. The default is the name of the data file.
    pub(super) name: Option<String>,
    /// Whether everyone may read the job's data and models. Jobs are private by default.
    #[serde(default)]
    pub(super) public: bool,
    /// The `[data]` section: the table and how to read it.
    pub(super) data: DataSection,
    /// The optional `[model]` section: the shape of the MLP.
    #[serde(default)]
    pub(super) model: ModelSection,
    /// The optional `[training]` section: hyperparameters, whose fractions may have up to six
    /// decimals.
    #[serde(default)]
    pub(super) training: TrainingSection,
    /// The `[order]` section: the machines to rent and the cost limits.
    pub(super) order: OrderSection,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DataSection {
    /// The path of the table, relative to the job file.
    pub(super) file: PathBuf,
    /// Every n-th row belongs to the validation set and is never trained on. The default is 5.
    pub(super) validate_every: Option<u32>,
    /// The number of feature columns of a plain file, which is a headerless CSV of integers with
    /// the label last. A plain file needs `features`, `classes` and `scale`; without all three, the
    /// file is read as a general table, using `label` and the keys after it.
    pub(super) features: Option<u32>,
    /// The number of classes in the labels of a plain data file.
    pub(super) classes: Option<u32>,
    /// The number by which the features of a plain file are divided.
    pub(super) scale: Option<u32>,
    /// The column to predict: its name, or its number counted from 1.
    #[serde(default, deserialize_with = "label")]
    pub(super) label: Option<LabelColumn>,
    /// `"classification"` or `"regression"`. By default the task is inferred from the label's
    /// values.
    pub(super) task: Option<PredictionTask>,
    /// The decimal separator, `"."` or `","`, if it cannot be detected.
    #[serde(default, deserialize_with = "decimal")]
    pub(super) decimal: Option<char>,
    /// The order of day and month in dates, `"day first"` or `"month first"`, if it cannot be
    /// detected.
    #[serde(default, deserialize_with = "dates")]
    pub(super) dates: Option<DateOrder>,
    /// Columns to use as features even if they look like counters or identifiers.
    #[serde(default)]
    pub(super) keep: Vec<String>,
    /// Columns not to use as features.
    #[serde(default)]
    pub(super) leave_out: Vec<String>,
    /// Texts to treat as missing values, in addition to NA, null and similar.
    #[serde(default)]
    pub(super) missing: Vec<String>,
    /// Columns to read as categories exactly as written, so that case matters and NA is a value.
    #[serde(default)]
    pub(super) verbatim: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ModelSection {
    /// The widths of the hidden (ReLU) layers, for example `[192, 64]`. The default is one layer of
    /// 64 to 256 units depending on the table, or of 64 for a plain file.
    pub(super) hidden: Option<Vec<u32>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TrainingSection {
    /// The learning rate of each virtual worker's SGD. The default is 0.02, or 0.05 for a plain
    /// file.
    pub(super) learning_rate: Option<f64>,
    /// The momentum of SGD. The default is 0.9, or 0 for a plain file.
    pub(super) momentum: Option<f64>,
    /// The weight decay. The default is 0.001, or 0 for a plain file.
    pub(super) weight_decay: Option<f64>,
    /// The norm to which gradients are clipped, where 0 disables clipping. The default is 1, or 0
    /// for a plain file.
    pub(super) clip_norm: Option<f64>,
    /// The batch size, in rows. The default is 32.
    pub(super) batch: Option<u32>,
    /// The number of virtual workers: fixed partitions of the job, each with its own data and seed,
    /// that are distributed over the machines. The default depends on the table's size, and is 12
    /// for a plain file.
    pub(super) virtual_workers: Option<u32>,
    /// The number of rounds, after each of which the virtual workers' weight changes are averaged.
    /// The default is 10, or 12 for a plain file.
    pub(super) rounds: Option<u32>,
    /// The number of SGD steps that each virtual worker takes per round. The default depends on the
    /// table's size, and is 100 for a plain file.
    pub(super) steps_per_round: Option<u32>,
    /// The learning rate of the outer Nesterov step, which applies the mean weight change of a
    /// round (DiLoCo). The default is 1.
    pub(super) outer_rate: Option<f64>,
    /// The momentum of the outer optimiser step, which combines the machines' updates after each
    /// round. The default is 0.
    pub(super) outer_momentum: Option<f64>,
    /// The target accuracy on the validation set, from 0 (the default) to 1.
    pub(super) target: Option<f64>,
    /// The random seed. The default is 0.
    #[serde(default)]
    pub(super) seed: u64,
    /// The number of randomly sampled segments that are replayed for the proof of training, in
    /// addition to the first and the last. The default is 1.
    pub(super) spot_checks: Option<u32>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OrderSection {
    /// The number of machines to rent, all or none. The default is 3.
    pub(super) machines: Option<u32>,
    /// The maximum price per machine, in MAI per hour, as a string so that no digit is lost. The
    /// default spreads `total_limit` over the whole rental.
    pub(super) price_limit: Option<String>,
    /// The maximum total cost, in MAI, including fees, as a string such as `"1.5"`. It is required
    /// without `own_machines`.
    pub(super) total_limit: Option<String>,
    /// Whether to train in-house: free of charge, on the machines that the account owns or borrows.
    #[serde(default)]
    pub(super) own_machines: bool,
    /// The maximum rental time, in seconds or as text such as `"2h"`. The default is five times the
    /// estimated training time, between 10 minutes and one day.
    #[serde(default, deserialize_with = "some_time")]
    pub(super) duration_s: Option<u64>,
    /// The time after which the job is closed and refunded if no machines were found, in seconds or
    /// as text. The default is 120 s.
    #[serde(default, deserialize_with = "time")]
    pub(super) start_deadline_s: u64,
    /// A query that each machine must match, for example `where = "cores >= 2"`. By default any
    /// machine matches.
    #[serde(default, rename = "where")]
    pub(super) query: String,
    /// A query that each verifier must match. The default is `where`, and `true` admits any machine.
    pub(super) verifiers: Option<String>,
    /// The owners for whose machines the job is encrypted.
    #[serde(default)]
    pub(super) trust: Vec<String>,
    /// Whether a dispute may show the inputs of the disputed step to the coordinators.
    #[serde(default)]
    pub(super) disclose: bool,
}

impl DataSection {
    /// Whether the data is a plain file: a headerless CSV of integers.
    pub(super) fn is_plain(&self) -> bool {
        self.features.is_some() || self.classes.is_some() || self.scale.is_some()
    }

    /// Returns the options for reading the table. If no label is set, reading fails with an error
    /// that lists the columns.
    pub(super) fn table_options(&self, seed: u64, style: SettingStyle) -> TableOptions {
        let label = self.label.clone().unwrap_or_else(|| LabelColumn::Named(String::new()));
        let default = TableOptions::of(label);
        TableOptions {
            decimal: self.decimal,
            dates: self.dates,
            target: self.task,
            keep: self.keep.clone(),
            leave_out: self.leave_out.clone(),
            missing: self.missing.clone(),
            verbatim: self.verbatim.clone(),
            style,
            validate_every: self.validate_every.unwrap_or(default.validate_every),
            seed,
            ..default
        }
    }
}

fn some_time<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    time(from).map(Some)
}

/// Deserialises the label: a column's name, or its number counted from 1.
fn label<'de, D: Deserializer<'de>>(from: D) -> Result<Option<LabelColumn>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum RawLabel {
        Number(usize),
        Name(String),
    }
    let written = RawLabel::deserialize(from)
        .map_err(|_| D::Error::custom("expected a column's name, or its number counted from 1"))?;
    Ok(Some(match written {
        RawLabel::Number(number) => LabelColumn::Number(number),
        RawLabel::Name(name) => LabelColumn::Named(name),
    }))
}

fn decimal<'de, D: Deserializer<'de>>(from: D) -> Result<Option<char>, D::Error> {
    match String::deserialize(from)?.as_str() {
        "." => Ok(Some('.')),
        "," => Ok(Some(',')),
        _ => Err(D::Error::custom("expected \".\" or \",\" as the decimal separator")),
    }
}

fn dates<'de, D: Deserializer<'de>>(from: D) -> Result<Option<DateOrder>, D::Error> {
    match String::deserialize(from)?.as_str() {
        "day first" => Ok(Some(DateOrder::DayFirst)),
        "month first" => Ok(Some(DateOrder::MonthFirst)),
        _ => Err(D::Error::custom("expected \"day first\" or \"month first\"")),
    }
}
