//! The fields of a training's job file. Of those that may be absent, `jobfile.rs` says what they are then.

use crate::duration::time;
use matrixai_tables::{DateOrder, LabelColumn, SettingStyle, TableOptions, PredictionTask};
use serde::{Deserialize, Deserializer, de::Error as _};
use std::path::PathBuf;

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JobFile {
    pub(crate) name: Option<String>,
    /// Everybody reads its data and its models.
    #[serde(default)]
    pub(crate) public: bool,
    pub(crate) data: DataPart,
    #[serde(default)]
    pub(crate) model: ModelPart,
    #[serde(default)]
    pub(crate) training: TrainingPart,
    pub(crate) order: OrderPart,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DataPart {
    /// A table, relative to the job file.
    pub(crate) file: PathBuf,
    pub(crate) validate_every: Option<u32>,
    /// Of integers without names, the label last: how many columns come before it, how many classes there are, and what the
    /// features are divided by. Without these three the table is read as people have it, by what follows.
    pub(crate) features: Option<u32>,
    pub(crate) classes: Option<u32>,
    pub(crate) scale: Option<u32>,
    #[serde(default, deserialize_with = "label")]
    pub(crate) label: Option<LabelColumn>,
    pub(crate) task: Option<PredictionTask>,
    #[serde(default, deserialize_with = "decimal")]
    pub(crate) decimal: Option<char>,
    #[serde(default, deserialize_with = "dates")]
    pub(crate) dates: Option<DateOrder>,
    #[serde(default)]
    pub(crate) keep: Vec<String>,
    #[serde(default)]
    pub(crate) leave_out: Vec<String>,
    #[serde(default)]
    pub(crate) missing: Vec<String>,
    #[serde(default)]
    pub(crate) verbatim: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ModelPart {
    pub(crate) hidden: Option<Vec<u32>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TrainingPart {
    pub(crate) learning_rate: Option<f64>,
    pub(crate) momentum: Option<f64>,
    pub(crate) weight_decay: Option<f64>,
    pub(crate) clip_norm: Option<f64>,
    pub(crate) batch: Option<u32>,
    pub(crate) virtual_workers: Option<u32>,
    pub(crate) rounds: Option<u32>,
    pub(crate) steps_per_round: Option<u32>,
    pub(crate) outer_rate: Option<f64>,
    pub(crate) outer_momentum: Option<f64>,
    pub(crate) target: Option<f64>,
    #[serde(default)]
    pub(crate) seed: u64,
    pub(crate) spot_checks: Option<u32>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct OrderPart {
    pub(crate) machines: Option<u32>,
    /// Decimal MAI an hour, as text so that no digit is lost.
    pub(crate) price_limit: Option<String>,
    /// Decimal MAI.
    pub(crate) total_limit: String,
    #[serde(default, deserialize_with = "some_time")]
    pub(crate) duration_s: Option<u64>,
    #[serde(default, deserialize_with = "time")]
    pub(crate) start_deadline_s: u64,
    /// What each machine must be; any if empty.
    #[serde(default, rename = "where")]
    pub(crate) query: String,
}

impl DataPart {
    /// Whether the file is one of integers without names.
    pub(crate) fn is_plain(&self) -> bool {
        self.features.is_some() || self.classes.is_some() || self.scale.is_some()
    }

    /// How the table is to be read; without a label the refusal lists the columns.
    pub(crate) fn wishes(&self, seed: u64, style: SettingStyle) -> TableOptions {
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

/// A column's name, or its number from 1.
fn label<'de, D: Deserializer<'de>>(from: D) -> Result<Option<LabelColumn>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Written {
        Number(usize),
        Name(String),
    }
    let written =
        Written::deserialize(from).map_err(|_| D::Error::custom("write a column's name, or its number from 1"))?;
    Ok(Some(match written {
        Written::Number(number) => LabelColumn::Number(number),
        Written::Name(name) => LabelColumn::Named(name),
    }))
}

fn decimal<'de, D: Deserializer<'de>>(from: D) -> Result<Option<char>, D::Error> {
    match String::deserialize(from)?.as_str() {
        "." => Ok(Some('.')),
        "," => Ok(Some(',')),
        _ => Err(D::Error::custom("write \".\" or \",\", whichever stands before fractions")),
    }
}

fn dates<'de, D: Deserializer<'de>>(from: D) -> Result<Option<DateOrder>, D::Error> {
    match String::deserialize(from)?.as_str() {
        "day first" => Ok(Some(DateOrder::DayFirst)),
        "month first" => Ok(Some(DateOrder::MonthFirst)),
        _ => Err(D::Error::custom("write \"day first\" or \"month first\"")),
    }
}
