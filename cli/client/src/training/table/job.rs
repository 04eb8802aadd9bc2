//! A training job on a table: reading it from options or a job file.

use super::{
    job_file::{DataSection, JobFile},
    options::{DEFAULT_TOTAL_LIMIT, TableJobOptions},
    spec::{DEFAULT_MACHINES, check, expected_s, guess_shape, order, plain_spec, spec},
    summary::{self, Summary, TrainingEstimate},
};
use crate::encryption::{ModelEncryption, TrustOptions};
use crate::{Error, Result, market::VerifierQuery, text, training::InputReader};
use matrixai_proto::v1;
use matrixai_protocol::spec::{Model, PerceptronSpec, TrainingSpec};
use matrixai_tables::{
    PreparedTable, Setting, SettingStyle, TableError, default_spec, prepare_decoded_table,
};
use std::path::Path;

/// The example that `up` runs and that the documentation explains line by line.
pub(super) const DIGITS_TOML: &str = include_str!("../../../../../deploy/examples/digits.toml");
/// The digits data set (UCI Optical Recognition of Handwritten Digits, CC BY 4.0).
pub(super) const DIGITS_CSV_GZ: &[u8] =
    include_bytes!("../../../../../deploy/examples/digits.csv.gz");

/// A training job on a table, whose data has been read and validated.
#[derive(Debug, Clone)]
pub struct TableJob {
    /// The job's name, which is visible to everyone. The default is the name of the data file.
    pub name: String,
    /// Whether everybody may read the job's data and models. Jobs are private by default.
    pub public: bool,
    /// The model and its hyperparameters. Call [`validate`](Self::validate) after changing them.
    pub spec: v1::TrainingSpec,
    /// The terms of the order that rents the machines.
    pub order: v1::OrderTerms,
    /// A query that each verifier must match. The default is the order's query.
    pub verifiers: Option<String>,
    /// The encoded dataset.
    pub(super) data: Vec<u8>,
    /// The description of the table; `None` for a plain file of integers.
    pub(super) table: Option<Summary>,
    /// The estimated training time on typical machines, in seconds.
    pub(super) expected_s: u64,
    /// The owners for whose machines the job is encrypted, and the key once [`Self::resolve_trust`] has drawn it.
    pub(super) trust: TrustOptions,
    pub(super) encryption: Option<ModelEncryption>,
    /// Whether the user has chosen the name.
    pub(super) has_own_name: bool,
    /// Whether the job runs on the account's own and borrowed machines, for which its order has no price.
    pub(super) in_house: bool,
    /// Whether the user has chosen the time limit.
    pub(super) has_own_duration: bool,
}

impl TableJob {
    /// Reads a table and builds the job that learns to predict its label column. This call blocks.
    ///
    /// # Errors
    /// Fails if an option is out of range, or if the table is missing, invalid or ambiguous.
    pub fn from_options(options: &TableJobOptions, reader: &InputReader) -> Result<Self> {
        let job = with_table(
            &options.data,
            Some(&options.label),
            options.to_job_file()?,
            Origin::Train,
            reader,
        )?;
        let job = Self {
            name: options.name.clone().unwrap_or(job.name),
            has_own_name: options.name.is_some(),
            public: options.public,
            ..job
        };
        job.with_trust(options.rental.trust_options())
    }

    /// Parses the text of the job file at `path`, and reads the data file that it names. This call
    /// blocks.
    ///
    /// # Errors
    /// Fails on unknown keys, values out of range, and a missing or invalid data file, naming the
    /// location of each.
    pub fn from_job_file(path: &Path, text: &str, reader: &InputReader) -> Result<Self> {
        read(path, text, Origin::JobFile, reader)
    }

    /// Builds a job with default settings. Without a label, the table must consist of integers with
    /// the label last and no header, and the job uses the settings of the digits example. This call
    /// blocks.
    ///
    /// # Errors
    /// Fails if the table is missing, invalid or ambiguous.
    pub fn from_table(path: &Path, label: Option<&str>, reader: &InputReader) -> Result<Self> {
        if label.is_none()
            && let Ok(data) = text::table(&reader.resolve(path))
            && let Ok((features, classes, scale)) = guess_shape(&data)
        {
            let mut file = parse(DIGITS_TOML)?;
            (file.data.features, file.data.classes, file.data.scale) =
                (Some(features), Some(classes), Some(scale));
            // The digits example is public, but the user's own data must stay private.
            (file.name, file.public) = (None, false);
            file.data.file = path.to_owned();
            return assemble(&file, data);
        }
        let order =
            toml::Table::from_iter([("total_limit".to_owned(), DEFAULT_TOTAL_LIMIT.into())]);
        with_table(
            path,
            label,
            toml::Table::from_iter([("order".to_owned(), order.into())]),
            Origin::Up,
            reader,
        )
    }

    /// Returns the built-in example, a public job that classifies handwritten digits.
    ///
    /// # Errors
    /// Fails only if the built-in job file is invalid.
    pub fn digits_example() -> Result<Self> {
        assemble(&parse(DIGITS_TOML)?, DIGITS_CSV_GZ.to_vec())
    }

    /// Describes the table, the model, a rough time and the spending limit. Returns `None` for a
    /// plain file of integers.
    pub fn summary(&self) -> Option<String> {
        let estimate =
            TrainingEstimate { expected_s: self.expected_s, ..TrainingEstimate::default() };
        self.table.as_ref().map(|table| match self.is_in_house() {
            true => table.in_house_text(&self.in_house_order(), &estimate, None),
            false => table.text(&self.order, &self.verifier_query(), &estimate),
        })
    }

    /// Returns the conditions for the job's verifiers.
    pub fn verifier_query(&self) -> VerifierQuery {
        let query = VerifierQuery::new(Some(&self.order.query), self.verifiers.as_deref());
        self.encryption.as_ref().map_or(query.clone(), |of| query.among_trusted(of))
    }

    /// Runs the workers' checks on the specification and the data.
    ///
    /// # Errors
    /// Fails if the workers would reject the job.
    pub fn validate(&self) -> Result<()> {
        check(&self.spec, &self.data)
    }
}

/// The source of a training job's settings, which is where an error tells the user to change them.
#[derive(Debug, Clone, Copy)]
pub(super) enum Origin {
    JobFile,
    /// The job comes from `train --label`, which has an option for every setting.
    Train,
    /// The job comes from `up --csv`, which has an option only for the label.
    Up,
}

impl Origin {
    const fn style(self) -> SettingStyle {
        match self {
            Self::JobFile | Self::Up => SettingStyle::JobFile,
            Self::Train => SettingStyle::Options,
        }
    }

    /// Returns the message for a table error. `text` is the job file, or the one equivalent to the
    /// options.
    fn message(self, fault: &TableError, text: &str) -> String {
        match (self, fault.remedies.first()) {
            (Self::Up, Some(Setting::Label(_))) => fault.message(SettingStyle::Options),
            (Self::Up, Some(_)) => {
                format!(
                    "{fault}\nSave this job file with that line, and run `up --job \
                     FILE`:\n\n{text}"
                )
            }
            _ => fault.message(self.style()),
        }
    }
}

fn read(path: &Path, text: &str, origin: Origin, reader: &InputReader) -> Result<TableJob> {
    let mut file =
        parse(text).map_err(|error| Error::usage(format!("{}: {error}", path.display())))?;
    let data = path.parent().unwrap_or(Path::new("")).join(&file.data.file);
    if file.data.is_plain() {
        return assemble(&file, text::table(&reader.resolve(&data))?);
    }
    let table = reader.table(&data)?;
    let mut chosen_lines = String::new();
    loop {
        let fault = match prepare_decoded_table(
            &table,
            &file.data.table_options(file.training.seed, origin.style()),
        ) {
            Ok(dataset) => return from_dataset(&file, dataset, origin.style()),
            Err(fault) => fault,
        };
        let Some(setting) = (reader.resolver)(&fault, origin.style())? else {
            return Err(Error::usage(format!(
                "{}: {}",
                data.display(),
                origin.message(&fault, text)
            )));
        };
        chosen_lines.push_str(&setting.render(SettingStyle::JobFile));
        chosen_lines.push('\n');
        file = parse(&with_lines(text, &chosen_lines)?)?;
    }
}

pub(super) fn with_table(
    path: &Path,
    label: Option<&str>,
    mut settings: toml::Table,
    origin: Origin,
    reader: &InputReader,
) -> Result<TableJob> {
    let mut data =
        settings.get("data").and_then(toml::Value::as_table).cloned().unwrap_or_default();
    data.insert("file".to_owned(), path.to_string_lossy().as_ref().into());
    let column =
        |label: &str| label.parse::<u32>().map_or_else(|_| label.into(), toml::Value::from);
    data.extend(label.map(|label| ("label".to_owned(), column(label))));
    settings.insert("data".to_owned(), data.into());
    read(Path::new(""), &settings.to_string(), origin, reader)
}

pub(super) fn parse(text: &str) -> Result<JobFile> {
    toml::from_str(text).map_err(|error| Error::usage(error.to_string()))
}

/// Returns a job file's text with `lines` added to its `[data]` section.
pub(super) fn with_lines(text: &str, lines: &str) -> Result<String> {
    let invalid = |error: toml::de::Error| Error::usage(error.to_string());
    let (mut file, more): (toml::Table, toml::Table) =
        (text.parse().map_err(invalid)?, lines.parse().map_err(invalid)?);
    if let Some(data) = file.get_mut("data").and_then(toml::Value::as_table_mut) {
        data.extend(more);
    }
    Ok(file.to_string())
}

/// Combines a job file with a dataset of integers, and validates both before anything is uploaded.
pub(super) fn assemble(file: &JobFile, data: Vec<u8>) -> Result<TableJob> {
    let missing = |key: &str| {
        Error::usage(format!(
            "[data] has no `{key}`, and a file of integers needs `features`, `classes` and `scale`"
        ))
    };
    let DataSection { features, classes, scale, validate_every, .. } = file.data;
    let base = TrainingSpec {
        dataset: matrixai_protocol::sha256(&[&data]),
        dataset_bytes: data.len() as u64,
        model: Model::Perceptron(PerceptronSpec {
            features: features.ok_or_else(|| missing("features"))?,
            classes: classes.ok_or_else(|| missing("classes"))?,
            feature_scale: scale.ok_or_else(|| missing("scale"))?,
            validate_every: validate_every.unwrap_or(5),
            ..plain_spec().perceptron().clone()
        }),
        ..plain_spec()
    };
    let spec = spec(file, base)?;
    check(&spec, &data)?;
    let expected_s = expected_s(&spec, file.order.machines.unwrap_or(DEFAULT_MACHINES))?;
    let order = order(file, expected_s)?;
    TableJob {
        name: name(file),
        has_own_name: file.name.is_some(),
        in_house: file.order.own_machines,
        has_own_duration: file.order.duration_s.is_some(),
        public: file.public,
        data,
        spec,
        order,
        verifiers: file.order.verifiers.clone(),
        trust: TrustOptions::default(),
        encryption: None,
        table: None,
        expected_s,
    }
    .with_trust(trust(file))
}

/// Combines a job file with a dataset that was encoded from a table, and validates both.
fn from_dataset(file: &JobFile, dataset: PreparedTable, style: SettingStyle) -> Result<TableJob> {
    let validate_every = file.data.table_options(0, style).validate_every;
    let spec = spec(file, default_spec(&dataset, validate_every))?;
    check(&spec, &dataset.bytes)?;
    let expected_s = expected_s(&spec, file.order.machines.unwrap_or(DEFAULT_MACHINES))?;
    let order = order(file, expected_s)?;
    let table = file.data.file.file_name().unwrap_or_default().to_string_lossy();
    let table = summary::of(&printable(&table), &dataset, &spec, style);
    TableJob {
        name: name(file),
        has_own_name: file.name.is_some(),
        in_house: file.order.own_machines,
        has_own_duration: file.order.duration_s.is_some(),
        public: file.public,
        data: dataset.bytes,
        spec,
        order,
        verifiers: file.order.verifiers.clone(),
        trust: TrustOptions::default(),
        encryption: None,
        table: Some(table),
        expected_s,
    }
    .with_trust(trust(file))
}

fn trust(file: &JobFile) -> TrustOptions {
    TrustOptions { trust: file.order.trust.clone(), disclose: file.order.disclose }
}

fn name(file: &JobFile) -> String {
    let table = || file.data.file.file_stem().unwrap_or_default().to_string_lossy();
    file.name.clone().unwrap_or_else(|| text::job_name(&table(), "training"))
}

fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).collect()
}
