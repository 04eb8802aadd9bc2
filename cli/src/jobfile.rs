//! The job file for training on a table: a TOML file that names the data and overrides default
//! settings.

mod schema;
mod summary;

use crate::tablefile;
use matrixai_client::{Error, Result, money, text};
use matrixai_proto::v1;
use matrixai_protocol::spec::{Model, PerceptronSpec, TrainingSpec};
use matrixai_tables::{
    PreparedTable, Setting, SettingStyle, TableError, default_spec, prepare_decoded_table,
};
use schema::{DataSection, TrainingSection};
use std::{
    io::{BufRead as _, IsTerminal as _},
    path::Path,
};

pub(crate) use schema::JobFile;
pub(crate) use summary::{Summary, TrainingEstimate};

/// The example that `up` runs and that the documentation explains line by line.
pub(crate) const DIGITS_TOML: &str = include_str!("../../deploy/examples/digits.toml");
/// The digits data set (UCI Optical Recognition of Handwritten Digits, CC BY 4.0).
pub(crate) const DIGITS_CSV_GZ: &[u8] = include_bytes!("../../deploy/examples/digits.csv.gz");

/// The default cost limit of training on a table, in MAI.
pub(crate) const DEFAULT_TOTAL_LIMIT: &str = "1";

/// The maximum size of a job file.
const JOB_FILE_BYTES_MAX: u64 = 16 << 20;
const MILLIONTHS: f64 = 1_000_000.0;

/// The default number of machines and, below, the minimum default rental time.
pub(crate) const DEFAULT_MACHINES: u32 = 3;
const MIN_DURATION_S: u64 = 600;
/// The factor by which the default rental time exceeds the estimated training time.
const DURATION_MARGIN: u64 = 5;
/// The assumed speed of a typical machine, in operations per second, and, below, the fixed overhead
/// per round.
const OPS_PER_S: u64 = 2_000_000_000;
const ROUND_S: u64 = 2;

/// A job file with its data, ready to be checked and submitted.
#[derive(Debug, Clone)]
pub(crate) struct TableJob {
    pub(crate) name: String,
    pub(crate) public: bool,
    pub(crate) data: Vec<u8>,
    pub(crate) spec: v1::TrainingSpec,
    pub(crate) order: v1::OrderTerms,
    /// The summary to show before the job starts; `None` for a plain file of integers.
    pub(crate) summary: Option<String>,
    /// The part of the summary that describes the table, for reuse in a plan with market data.
    pub(crate) table: Option<Summary>,
    /// The estimated training time on typical machines, in seconds.
    pub(crate) expected_s: u64,
}

/// Reads the text of a job file.
pub(crate) fn text(path: &Path) -> Result<String> {
    text::read(path, JOB_FILE_BYTES_MAX)
}

/// Parses a job file and reads the data file that it names. On a terminal, the user is prompted to
/// resolve ambiguities.
///
/// # Errors
/// Fails on unknown keys, values out of range, and a missing or invalid data file, naming the
/// location of each.
pub(crate) fn read(path: &Path, text: &str) -> Result<TableJob> {
    read_with_prompt(path, text, Origin::JobFile, prompt)
}

/// The source of a training job's settings, which is where an error tells the user to change them.
#[derive(Debug, Clone, Copy)]
enum Origin {
    JobFile,
    /// `train --label`, which has an option for every setting.
    Train,
    /// `up --csv`, which has an option only for the label.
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

/// Asks the user to choose a job file line that resolves a table error. `None` aborts.
type PromptFn = fn(&TableError, SettingStyle) -> Result<Option<String>>;

fn read_with_prompt(path: &Path, text: &str, origin: Origin, prompt: PromptFn) -> Result<TableJob> {
    let mut file =
        parse(text).map_err(|error| Error::usage(format!("{}: {error}", path.display())))?;
    let data = path.parent().unwrap_or(Path::new("")).join(&file.data.file);
    if file.data.is_plain() {
        return assemble(&file, text::table(&data)?);
    }
    let table = tablefile::read(&data)?;
    let mut chosen_lines = String::new();
    loop {
        let fault = match prepare_decoded_table(
            &table,
            &file.data.table_options(file.training.seed, origin.style()),
        ) {
            Ok(dataset) => return from_dataset(&file, dataset, origin.style()),
            Err(fault) => fault,
        };
        let Some(line) = prompt(&fault, origin.style())? else {
            return Err(Error::usage(format!(
                "{}: {}",
                data.display(),
                origin.message(&fault, text)
            )));
        };
        chosen_lines.push_str(&line);
        chosen_lines.push('\n');
        file = parse(&with_lines(text, &chosen_lines)?)?;
    }
}

/// Builds a training job from a table without a job file. A headerless table of integers with the
/// label last uses the settings of the digits example.
pub(crate) fn from_csv(path: &Path, label: Option<&str>) -> Result<TableJob> {
    from_csv_with_prompt(path, label, prompt)
}

fn from_csv_with_prompt(path: &Path, label: Option<&str>, prompt: PromptFn) -> Result<TableJob> {
    if label.is_none()
        && let Ok(data) = text::table(path)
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
    let order = toml::Table::from_iter([("total_limit".to_owned(), DEFAULT_TOTAL_LIMIT.into())]);
    with_table(
        path,
        label,
        toml::Table::from_iter([("order".to_owned(), order.into())]),
        Origin::Up,
        prompt,
    )
}

/// Builds a training job from a table, its label column and further job file settings.
pub(crate) fn from_label(path: &Path, label: &str, settings: toml::Table) -> Result<TableJob> {
    with_table(path, Some(label), settings, Origin::Train, prompt)
}

fn with_table(
    path: &Path,
    label: Option<&str>,
    mut settings: toml::Table,
    origin: Origin,
    prompt: PromptFn,
) -> Result<TableJob> {
    let mut data =
        settings.get("data").and_then(toml::Value::as_table).cloned().unwrap_or_default();
    data.insert("file".to_owned(), path.to_string_lossy().as_ref().into());
    let column =
        |label: &str| label.parse::<u32>().map_or_else(|_| label.into(), toml::Value::from);
    data.extend(label.map(|label| ("label".to_owned(), column(label))));
    settings.insert("data".to_owned(), data.into());
    read_with_prompt(Path::new(""), &settings.to_string(), origin, prompt)
}

pub(crate) fn parse(text: &str) -> Result<JobFile> {
    toml::from_str(text).map_err(|error| Error::usage(error.to_string()))
}

/// Returns a job file's text with `lines` added to its `[data]` section.
fn with_lines(text: &str, lines: &str) -> Result<String> {
    let invalid = |error: toml::de::Error| Error::usage(error.to_string());
    let (mut file, more): (toml::Table, toml::Table) =
        (text.parse().map_err(invalid)?, lines.parse().map_err(invalid)?);
    if let Some(data) = file.get_mut("data").and_then(toml::Value::as_table_mut) {
        data.extend(more);
    }
    Ok(file.to_string())
}

/// Prompts the user to choose a setting that resolves a table error. Returns `None` if there is no
/// terminal or nothing was chosen.
fn prompt(fault: &TableError, style: SettingStyle) -> Result<Option<String>> {
    let choices = &fault.remedies;
    // List entries are not offered, because they would have to be merged with the file's lists,
    // which is easier to do in the file.
    let can_prompt = !choices.is_empty() && !choices.iter().any(Setting::is_list_entry);
    if !can_prompt || !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(None);
    }
    crate::output::note(&fault.message(style));
    choices.iter().zip(1..).for_each(|(choice, number)| {
        crate::output::note(&format!("  {number}  {}", choice.render(style)))
    });
    crate::output::note("Which one? (type its number, or press Enter to cancel)");
    let mut answer = String::new();
    std::io::stdin()
        .lock()
        .read_line(&mut answer)
        .map_err(|error| Error::local("read the answer", error))?;
    let number = answer.trim().parse::<usize>().ok().and_then(|number| number.checked_sub(1));
    Ok(number
        .and_then(|number| choices.get(number))
        .map(|choice| choice.render(SettingStyle::JobFile)))
}

/// Combines a job file with a dataset of integers, and validates both before anything is uploaded.
pub(crate) fn assemble(file: &JobFile, data: Vec<u8>) -> Result<TableJob> {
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
    Ok(TableJob {
        name: name(file),
        public: file.public,
        data,
        spec,
        order,
        summary: None,
        table: None,
        expected_s,
    })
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
    let summary =
        table.text(&order, &TrainingEstimate { expected_s, ..TrainingEstimate::default() });
    Ok(TableJob {
        name: name(file),
        public: file.public,
        data: dataset.bytes,
        spec,
        order,
        summary: Some(summary),
        table: Some(table),
        expected_s,
    })
}

fn name(file: &JobFile) -> String {
    let table = || file.data.file.file_stem().unwrap_or_default().to_string_lossy();
    file.name.clone().unwrap_or_else(|| text::job_name(&table(), "training"))
}

fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).collect()
}

/// Estimates the training time on typical machines, in seconds.
fn expected_s(spec: &v1::TrainingSpec, machines: u32) -> Result<u64> {
    let spec = matrixai_client::convert::spec(spec)?;
    let ops = u128::from(spec.task_ops()) * u128::from(spec.segments());
    let computing = ops / (u128::from(OPS_PER_S) * u128::from(machines.max(1)));
    Ok(u64::try_from(computing).unwrap_or(u64::MAX / 2) + ROUND_S * u64::from(spec.rounds))
}

fn order(file: &JobFile, expected_s: u64) -> Result<v1::OrderTerms> {
    const DAY_S: u64 = 86_400;
    const HOUR_S: u128 = 3_600;
    let order = &file.order;
    let machines = order.machines.unwrap_or(DEFAULT_MACHINES);
    let duration_s = order
        .duration_s
        .unwrap_or_else(|| (DURATION_MARGIN * expected_s).clamp(MIN_DURATION_S, DAY_S));
    let total = money::parse_mai(&order.total_limit)?;
    let price = match &order.price_limit {
        Some(price) => money::parse_mai(price)?,
        // The default price limit spreads the total over the whole rental, leaving a tenth for the
        // fee.
        None => {
            total / 10 * 9 * HOUR_S / (u128::from(machines.max(1)) * u128::from(duration_s.max(1)))
        }
    };
    Ok(v1::OrderTerms {
        machines,
        price_limit: price.to_string(),
        total_limit: total.to_string(),
        duration_s,
        start_deadline_s: order.start_deadline_s,
        query: order.query.clone(),
    })
}

/// Returns the default specification for a dataset of integers. These defaults must not change,
/// because existing job files rely on them.
fn plain_spec() -> TrainingSpec {
    TrainingSpec {
        dataset: [0; 32],
        dataset_bytes: 0,
        model: Model::Perceptron(PerceptronSpec {
            features: 0,
            classes: 0,
            feature_scale: 1,
            validate_every: 5,
            hidden: vec![64],
            learning_rate_e6: 50_000,
            momentum_e6: 0,
            weight_decay_e6: 0,
            clip_norm_e6: 0,
            target_e6: 0,
        }),
        batch: 32,
        virtual_workers: 12,
        rounds: 12,
        steps_per_round: 100,
        outer_rate_e6: 1_000_000,
        outer_momentum_e6: 0,
        seed: 0,
        spot_checks: 1,
    }
}

/// Builds the specification from the job file, taking absent values from `base`.
fn spec(file: &JobFile, base: TrainingSpec) -> Result<v1::TrainingSpec> {
    let TrainingSection {
        batch, virtual_workers, rounds, steps_per_round, seed, spot_checks, ..
    } = file.training;
    let training = &file.training;
    let fraction = |name: &str, value: Option<f64>, default: u32| {
        value.map_or(Ok(default), |value| millionths(name, value))
    };
    let perceptron = base.perceptron();
    Ok(v1::TrainingSpec {
        dataset: base.dataset.to_vec(),
        dataset_bytes: base.dataset_bytes,
        features: perceptron.features,
        classes: perceptron.classes,
        feature_scale: perceptron.feature_scale,
        validate_every: perceptron.validate_every,
        hidden: file.model.hidden.clone().unwrap_or_else(|| base.hidden().to_vec()),
        learning_rate_e6: fraction(
            "training.learning_rate",
            training.learning_rate,
            perceptron.learning_rate_e6,
        )?,
        momentum_e6: fraction("training.momentum", training.momentum, perceptron.momentum_e6)?,
        weight_decay_e6: fraction(
            "training.weight_decay",
            training.weight_decay,
            perceptron.weight_decay_e6,
        )?,
        clip_norm_e6: fraction("training.clip_norm", training.clip_norm, perceptron.clip_norm_e6)?,
        batch: batch.unwrap_or(base.batch),
        virtual_workers: virtual_workers.unwrap_or(base.virtual_workers),
        rounds: rounds.unwrap_or(base.rounds),
        steps_per_round: steps_per_round.unwrap_or(base.steps_per_round),
        outer_rate_e6: fraction("training.outer_rate", training.outer_rate, base.outer_rate_e6)?,
        outer_momentum_e6: fraction(
            "training.outer_momentum",
            training.outer_momentum,
            base.outer_momentum_e6,
        )?,
        target_e6: fraction("training.target", training.target, perceptron.target_e6)?,
        seed,
        spot_checks: spot_checks.unwrap_or(base.spot_checks),
        language: None,
    })
}

/// Converts a decimal fraction to whole millionths. More than six decimals are refused instead of
/// being rounded.
pub(crate) fn millionths(name: &str, value: f64) -> Result<u32> {
    let scaled = value * MILLIONTHS;
    let whole = scaled.round();
    if !(0.0..=f64::from(u32::MAX)).contains(&whole)
        || (scaled - whole).abs() > 1e-6 * whole.max(1.0)
    {
        return Err(Error::usage(format!(
            "{name} = {value}: must be between 0 and 4294 with at most six decimals"
        )));
    }
    Ok(whole as u32)
}

/// Runs the workers' checks on the specification and the data locally, before anything is uploaded.
pub(crate) fn check(spec: &v1::TrainingSpec, data: &[u8]) -> Result<()> {
    if data.is_empty() {
        return Err(Error::usage("the data set cannot be used: it is empty"));
    }
    let spec = matrixai_client::convert::spec(spec)?;
    spec.validate()
        .map_err(|error| Error::usage(format!("the training job cannot be run: {error}")))?;
    matrixai_training::dataset::Dataset::parse(data, &spec)
        .map_err(|error| Error::usage(format!("the data set cannot be used: {error}")))?;
    Ok(())
}

/// Infers the number of features, the number of classes and the feature scale from a CSV of
/// integers.
pub(crate) fn guess_shape(data: &[u8]) -> Result<(u32, u32, u32)> {
    let text = decompressed(data)?;
    let invalid = |line: usize| {
        Error::usage(format!(
            "line {line} of the data is not a list of comma-separated integers with the label last"
        ))
    };
    let (mut features, mut classes, mut scale) = (0, 0, 1);
    for (number, row) in text.lines().enumerate() {
        let mut cells: Vec<u32> = Vec::new();
        for cell in row.split(',') {
            cells.push(cell.trim().parse().map_err(|_| invalid(number + 1))?);
        }
        let label = cells.pop().ok_or_else(|| invalid(number + 1))?;
        features = cells.len() as u32;
        classes = classes.max(label.saturating_add(1));
        scale = cells.into_iter().fold(scale, u32::max);
    }
    if features == 0 {
        Err(Error::usage("the data set is empty"))
    } else {
        Ok((features, classes, scale))
    }
}

fn decompressed(data: &[u8]) -> Result<String> {
    use std::io::Read as _;
    const BYTES_MAX: u64 = 256 << 20;
    let mut text = String::new();
    let read = if data.starts_with(&[0x1f, 0x8b]) {
        flate2::read::MultiGzDecoder::new(data).take(BYTES_MAX).read_to_string(&mut text)
    } else {
        data.take(BYTES_MAX).read_to_string(&mut text)
    };
    read.map_err(|error| Error::usage(format!("the data set is not valid text: {error}")))?;
    Ok(text)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_bundled_example_is_valid() {
        let job = assemble(&parse(DIGITS_TOML).unwrap(), DIGITS_CSV_GZ.to_vec()).unwrap();
        assert_eq!(job.spec.virtual_workers, 28);
        assert_eq!(guess_shape(DIGITS_CSV_GZ).unwrap(), (64, 10, 16));
    }

    /// A job file written before general tables were supported must still produce the same training
    /// job.
    #[test]
    fn integer_job_files_keep_their_meaning() {
        let short = "name = 'a'\n[data]\nfile = 'a.csv'\nfeatures = 1\nclasses = 2\nscale = \
                     4\nvalidate_every = 2\n[model]\nhidden = [3]\n[training]\nlearning_rate = \
                     0.5\nbatch = 2\nvirtual_workers = 1\nrounds = 4\nsteps_per_round = \
                     5\nouter_rate = 1.0\ntarget = 0.5\n[order]\nmachines = 3\nprice_limit = \
                     '2'\ntotal_limit = '1'\nduration_s = 60\n";
        let data = b"1,0\n2,1\n3,0\n4,1\n".to_vec();
        let job = assemble(&parse(short).unwrap(), data.clone()).unwrap();
        let spec = v1::TrainingSpec {
            dataset: matrixai_protocol::sha256(&[&data]).to_vec(),
            dataset_bytes: 16,
            features: 1,
            classes: 2,
            feature_scale: 4,
            validate_every: 2,
            hidden: vec![3],
            learning_rate_e6: 500_000,
            batch: 2,
            virtual_workers: 1,
            rounds: 4,
            steps_per_round: 5,
            outer_rate_e6: 1_000_000,
            target_e6: 500_000,
            spot_checks: 1,
            ..v1::TrainingSpec::default()
        };
        assert_eq!((job.data, job.spec), (data, spec));
        let order = (
            job.order.machines,
            job.order.price_limit.as_str(),
            job.order.total_limit.as_str(),
            job.order.duration_s,
        );
        assert_eq!(order, (3, "2000000000", "1000000000", 60));
    }

    /// A prompt that never answers, so that tests do not block when they run on a terminal.
    fn no_prompt(_: &TableError, _: SettingStyle) -> Result<Option<String>> {
        Ok(None)
    }

    /// Writes a table of 60 rows in which `size` determines `kind`.
    fn table(folder: &Path) -> std::path::PathBuf {
        let row = |at: usize| {
            let size = at * 7 % 10;
            format!("{at};{size},5;{}\n", if size > 4 { "large" } else { "small" })
        };
        let path = folder.join("shop.csv");
        std::fs::write(&path, format!("id;size;kind\n{}", (0..60).map(row).collect::<String>()))
            .unwrap();
        path
    }

    #[test]
    fn a_table_needs_no_more_than_its_label_and_a_limit() {
        let folder = tempfile::tempdir().unwrap();
        table(folder.path());
        let path = folder.path().join("job.toml");
        let job = read_with_prompt(
            &path,
            "[data]\nfile = 'shop.csv'\nlabel = 'kind'\n[order]\ntotal_limit = '1'\n",
            Origin::JobFile,
            no_prompt,
        )
        .unwrap();
        assert_eq!(
            (job.name.as_str(), job.spec.features, job.spec.classes, job.spec.feature_scale),
            ("shop", 1, 2, 1)
        );
        assert_eq!(
            (job.order.machines, job.order.duration_s, job.order.price_limit.as_str()),
            (3, 600, "1800000000")
        );
        let summary = job.summary.unwrap();
        for part in [
            "60 rows",
            "\"id\" (it counts the rows)",
            "large (30), small (30)",
            "1 MAI at most",
            "3, each with a different owner",
        ] {
            assert!(summary.contains(part), "{part} is not in\n{summary}");
        }
        assert!(summary.lines().count() < 20);
        let invalid = "[data]\nfile = 'shop.csv'\nlabel = 'knd'\n[order]\ntotal_limit = '1'\n";
        let error = read_with_prompt(&path, invalid, Origin::JobFile, no_prompt).unwrap_err();
        assert!(
            error.message_with_hint().ends_with("Add to [data]: label = \"kind\""),
            "{}",
            error.message_with_hint()
        );
    }

    #[test]
    fn a_table_alone_is_enough_for_a_trial() {
        let folder = tempfile::tempdir().unwrap();
        let path = table(folder.path());
        assert_eq!(from_csv_with_prompt(&path, Some("kind"), no_prompt).unwrap().spec.classes, 2);
        assert_eq!(from_csv_with_prompt(&path, Some("3"), no_prompt).unwrap().spec.classes, 2);
        let error = from_csv_with_prompt(&path, None, no_prompt).unwrap_err().message_with_hint();
        assert!(
            error.contains("which of its 3 columns should the model predict?")
                && error.contains("--label kind"),
            "{error}"
        );
        std::fs::write(&path, "1,2,0\n3,4,1\n".repeat(40)).unwrap();
        let job = from_csv_with_prompt(&path, None, no_prompt).unwrap();
        assert_eq!(
            (job.name.as_str(), job.spec.features, job.spec.virtual_workers),
            ("shop", 2, 28),
            "integers have the digits' settings"
        );
    }

    #[test]
    fn error_advice_matches_the_source_of_the_settings() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ratios.csv");
        std::fs::write(&path, format!("ratio,y\n{}inf,x\n", "1.5,x\n2.5,y\n".repeat(20))).unwrap();
        let settings = |more: &str| format!("[order]\ntotal_limit = '1'\n{more}").parse().unwrap();
        let train =
            |more: &str| with_table(&path, Some("y"), settings(more), Origin::Train, no_prompt);
        let error = train("").unwrap_err().message_with_hint();
        assert!(
            error.ends_with("Run it again with --missing inf  or  --leave-out ratio"),
            "{error}"
        );
        assert!(train("[data]\nmissing = ['inf']").is_ok());
        let error =
            from_csv_with_prompt(&path, Some("y"), no_prompt).unwrap_err().message_with_hint();
        let file = with_lines(error.split_once("\n\n").unwrap().1, "missing = ['inf']").unwrap();
        assert!(
            read_with_prompt(Path::new(""), &file, Origin::JobFile, no_prompt).is_ok(),
            "{error}"
        );
    }

    #[test]
    fn an_answer_becomes_a_line_of_the_file() {
        let text = "[data]\nfile = 'a'\nlabel = 'b'\n[order]\ntotal_limit = '1'\n";
        let file = parse(&with_lines(text, "decimal = \",\"\nlabel = 2\n").unwrap()).unwrap();
        assert_eq!(
            (file.data.decimal, file.data.label),
            (Some(','), Some(matrixai_tables::LabelColumn::Number(2)))
        );
    }

    #[test]
    fn unknown_keys_are_named() {
        let error = parse(&DIGITS_TOML.replace("batch", "batsch")).unwrap_err();
        assert!(error.message_with_hint().contains("batsch"), "{}", error.message_with_hint());
    }

    #[test]
    fn invalid_data_is_reported_before_upload() {
        let file = parse(DIGITS_TOML).unwrap();
        for (data, word) in
            [("", "empty"), ("1,2,3\n", "1"), (&format!("{}12\n", "0,".repeat(64)), "12")]
        {
            let error = assemble(&file, data.as_bytes().to_vec()).unwrap_err();
            assert!(error.message_with_hint().contains(word), "{}", error.message_with_hint());
        }
    }

    #[test]
    fn fractions_are_exact_or_refused() {
        assert_eq!(millionths("x", 0.05).unwrap(), 50_000);
        assert!(millionths("x", 0.000_000_1).is_err());
        assert!(millionths("x", -0.1).is_err());
        assert!(millionths("x", f64::NAN).is_err());
    }
}
