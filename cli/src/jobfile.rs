//! A training as a person writes it: a TOML file that names a table, and what of the rest should not be as it is by default.

mod form;
mod summary;

use crate::{
    error::{CliError, Result},
    money, tablefile, text,
};
use form::{DataPart, TrainingPart};
use matrixai_proto::v1;
use matrixai_protocol::spec::{Model, TrainingSpec};
use matrixai_tables::{Setting, SettingStyle, TableError, PreparedTable, default_spec, prepare_decoded_table};
use std::{
    io::{BufRead as _, IsTerminal as _},
    path::Path,
};

pub(crate) use form::JobFile;
pub(crate) use summary::{Outlook, Summary};

/// The example that `up` runs and that the documentation explains line by line.
pub(crate) const DIGITS_TOML: &str = include_str!("../../deploy/examples/digits.toml");
/// The digits data set (UCI Optical Recognition of Handwritten Digits, CC BY 4.0).
pub(crate) const DIGITS_CSV_GZ: &[u8] = include_bytes!("../../deploy/examples/digits.csv.gz");

/// Most that a table's training costs unless somebody names another limit, MAI.
pub(crate) const USUAL_TOTAL: &str = "1";

/// Longest job file.
const JOB_FILE_BYTES_MAX: u64 = 16 << 20;
const MILLIONTHS: f64 = 1_000_000.0;

/// What an order is by default: machines, and the least time for which they are rented.
pub(crate) const MACHINES: u32 = 3;
const DURATION_S: u64 = 600;
/// So much longer than expected they may be needed.
const PATIENCE: u64 = 5;
/// What a usual machine computes, operations per second, and what each round costs besides.
const OPS_PER_S: u64 = 2_000_000_000;
const ROUND_S: u64 = 2;

/// A job file with its data, ready to be checked and submitted.
#[derive(Debug, Clone)]
pub(crate) struct Job {
    pub(crate) name: String,
    pub(crate) public: bool,
    pub(crate) data: Vec<u8>,
    pub(crate) spec: v1::TrainingSpec,
    pub(crate) order: v1::OrderTerms,
    /// What a person should know before it starts; of files of integers nothing.
    pub(crate) summary: Option<String>,
    /// The summary's part on the table, for a plan that knows the market.
    pub(crate) table: Option<Summary>,
    /// How long it should take on usual machines, seconds.
    pub(crate) expected_s: u64,
}

/// What a job file says.
pub(crate) fn text(path: &Path) -> Result<String> {
    text::read(path, JOB_FILE_BYTES_MAX)
}

/// Reads a job file's text and the data file it names. What is undecided is asked for on a terminal.
///
/// # Errors
/// Unknown keys, figures out of range, a missing or bad data file: each with its place.
pub(crate) fn read(path: &Path, text: &str) -> Result<Job> {
    read_asking(path, text, Origin::JobFile, ask)
}

/// Where a training's settings came from, which is where an error tells the user to change them.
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

    /// The message for a fault. `text` is the job file, or the one that the options stand for.
    fn message(self, fault: &TableError, text: &str) -> String {
        match (self, fault.remedies.first()) {
            (Self::Up, Some(Setting::Label(_))) => fault.message(SettingStyle::Options),
            (Self::Up, Some(_)) => {
                format!("{fault}\nSave this job file with that line, and run `up --job FILE`:\n\n{text}")
            }
            _ => fault.message(self.style()),
        }
    }
}

/// What a person chooses of the lines that settle a fault; none ends it.
type Ask = fn(&TableError, SettingStyle) -> Result<Option<String>>;

fn read_asking(path: &Path, text: &str, origin: Origin, ask: Ask) -> Result<Job> {
    let mut file = parse(text).map_err(|error| CliError::usage(format!("{}: {error}", path.display())))?;
    let data = path.parent().unwrap_or(Path::new("")).join(&file.data.file);
    if file.data.is_plain() {
        return assemble(&file, text::table(&data)?);
    }
    let table = tablefile::read(&data)?;
    let mut decided = String::new();
    loop {
        let fault = match prepare_decoded_table(&table, &file.data.wishes(file.training.seed, origin.style())) {
            Ok(lesson) => return of_table(&file, lesson, origin.style()),
            Err(fault) => fault,
        };
        let Some(line) = ask(&fault, origin.style())? else {
            return Err(CliError::usage(format!("{}: {}", data.display(), origin.message(&fault, text))));
        };
        decided.push_str(&line);
        decided.push('\n');
        file = parse(&with_lines(text, &decided)?)?;
    }
}

/// A training on a table without a job file. One of integers without names, the label last, has the digits' settings.
pub(crate) fn of_csv(path: &Path, label: Option<&str>) -> Result<Job> {
    of_csv_asking(path, label, ask)
}

fn of_csv_asking(path: &Path, label: Option<&str>, ask: Ask) -> Result<Job> {
    if label.is_none()
        && let Ok(data) = text::table(path)
        && let Ok((features, classes, scale)) = guess_shape(&data)
    {
        let mut file = parse(DIGITS_TOML)?;
        (file.data.features, file.data.classes, file.data.scale) = (Some(features), Some(classes), Some(scale));
        // The example is public, and this is somebody's own data.
        (file.name, file.public) = (None, false);
        file.data.file = path.to_owned();
        return assemble(&file, data);
    }
    let order = toml::Table::from_iter([("total_limit".to_owned(), USUAL_TOTAL.into())]);
    with_table(path, label, toml::Table::from_iter([("order".to_owned(), order.into())]), Origin::Up, ask)
}

/// The same with a label, and with the other settings of a job file.
pub(crate) fn of_label(path: &Path, label: &str, settings: toml::Table) -> Result<Job> {
    with_table(path, Some(label), settings, Origin::Train, ask)
}

fn with_table(path: &Path, label: Option<&str>, mut settings: toml::Table, origin: Origin, ask: Ask) -> Result<Job> {
    let mut data = settings.get("data").and_then(toml::Value::as_table).cloned().unwrap_or_default();
    data.insert("file".to_owned(), path.to_string_lossy().as_ref().into());
    let column = |label: &str| label.parse::<u32>().map_or_else(|_| label.into(), toml::Value::from);
    data.extend(label.map(|label| ("label".to_owned(), column(label))));
    settings.insert("data".to_owned(), data.into());
    read_asking(Path::new(""), &settings.to_string(), origin, ask)
}

pub(crate) fn parse(text: &str) -> Result<JobFile> {
    toml::from_str(text).map_err(|error| CliError::usage(error.to_string()))
}

/// A job file's text with more lines in its part on the data.
fn with_lines(text: &str, lines: &str) -> Result<String> {
    let wrong = |error: toml::de::Error| CliError::usage(error.to_string());
    let (mut file, more): (toml::Table, toml::Table) = (text.parse().map_err(wrong)?, lines.parse().map_err(wrong)?);
    if let Some(data) = file.get_mut("data").and_then(toml::Value::as_table_mut) {
        data.extend(more);
    }
    Ok(file.to_string())
}

/// Lets a person choose among the lines that settle what is wrong; none where nobody sits before a terminal, or nothing was chosen.
fn ask(fault: &TableError, style: SettingStyle) -> Result<Option<String>> {
    let choices = &fault.remedies;
    // Lists would have to be joined with those of the file, and that is quicker done there.
    let asked = !choices.is_empty() && !choices.iter().any(Setting::is_list_entry);
    if !asked || !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(None);
    }
    crate::output::note(&fault.message(style));
    choices
        .iter()
        .zip(1..)
        .for_each(|(choice, number)| crate::output::note(&format!("  {number}  {}", choice.render(style))));
    crate::output::note("Which one? (its number, or Enter to end)");
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer).map_err(|error| CliError::local("read the answer", error))?;
    let number = answer.trim().parse::<usize>().ok().and_then(|number| number.checked_sub(1));
    Ok(number.and_then(|number| choices.get(number)).map(|choice| choice.render(SettingStyle::JobFile)))
}

/// Puts a job file and a data set of integers together and checks both, so that nothing bad is uploaded.
pub(crate) fn assemble(file: &JobFile, data: Vec<u8>) -> Result<Job> {
    let missing = |key: &str| {
        CliError::usage(format!(
            "[data] has no `{key}`, and a file of integers needs `features`, `classes` and `scale`"
        ))
    };
    let DataPart { features, classes, scale, validate_every, .. } = file.data;
    let base = TrainingSpec {
        dataset: matrixai_protocol::sha256(&[&data]),
        dataset_bytes: data.len() as u64,
        features: features.ok_or_else(|| missing("features"))?,
        classes: classes.ok_or_else(|| missing("classes"))?,
        feature_scale: scale.ok_or_else(|| missing("scale"))?,
        validate_every: validate_every.unwrap_or(5),
        ..plain_spec()
    };
    let spec = spec(file, base)?;
    check(&spec, &data)?;
    let expected_s = expected_s(&spec, file.order.machines.unwrap_or(MACHINES))?;
    let order = order(file, expected_s)?;
    Ok(Job { name: name(file), public: file.public, data, spec, order, summary: None, table: None, expected_s })
}

/// The same for a data set that was made of a table.
fn of_table(file: &JobFile, lesson: PreparedTable, style: SettingStyle) -> Result<Job> {
    let validate_every = file.data.wishes(0, style).validate_every;
    let spec = spec(file, default_spec(&lesson, validate_every))?;
    check(&spec, &lesson.bytes)?;
    let expected_s = expected_s(&spec, file.order.machines.unwrap_or(MACHINES))?;
    let order = order(file, expected_s)?;
    let table = file.data.file.file_name().unwrap_or_default().to_string_lossy();
    let table = summary::of(&printable(&table), &lesson, &spec, style);
    let summary = table.text(&order, &Outlook { expected_s, ..Outlook::default() });
    Ok(Job {
        name: name(file),
        public: file.public,
        data: lesson.bytes,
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

/// Seconds that a training should take on usual machines.
fn expected_s(spec: &v1::TrainingSpec, machines: u32) -> Result<u64> {
    let spec = crate::convert::spec(spec)?;
    let ops = u128::from(spec.task_ops()) * u128::from(spec.segments());
    let computing = ops / (u128::from(OPS_PER_S) * u128::from(machines.max(1)));
    Ok(u64::try_from(computing).unwrap_or(u64::MAX / 2) + ROUND_S * u64::from(spec.rounds))
}

fn order(file: &JobFile, expected_s: u64) -> Result<v1::OrderTerms> {
    const DAY_S: u64 = 86_400;
    const HOUR_S: u128 = 3_600;
    let order = &file.order;
    let machines = order.machines.unwrap_or(MACHINES);
    let duration_s = order.duration_s.unwrap_or_else(|| (PATIENCE * expected_s).clamp(DURATION_S, DAY_S));
    let total = money::parse_mai(&order.total_limit)?;
    let price = match &order.price_limit {
        Some(price) => money::parse_mai(price)?,
        // What the total pays for all of that time, with a tenth left for the fee.
        None => total / 10 * 9 * HOUR_S / (u128::from(machines.max(1)) * u128::from(duration_s.max(1))),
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

/// What a training on integers is by default. Fields that always had a default keep it.
fn plain_spec() -> TrainingSpec {
    TrainingSpec {
        dataset: [0; 32],
        dataset_bytes: 0,
        features: 0,
        classes: 0,
        feature_scale: 1,
        validate_every: 5,
        model: Model::Perceptron { hidden: vec![64] },
        learning_rate_e6: 50_000,
        momentum_e6: 0,
        weight_decay_e6: 0,
        clip_norm_e6: 0,
        batch: 32,
        virtual_workers: 12,
        rounds: 12,
        steps_per_round: 100,
        outer_rate_e6: 1_000_000,
        outer_momentum_e6: 0,
        target_e6: 0,
        seed: 0,
        spot_checks: 1,
    }
}

/// What the file says, and where it says nothing what it would be otherwise.
fn spec(file: &JobFile, base: TrainingSpec) -> Result<v1::TrainingSpec> {
    let TrainingPart { batch, virtual_workers, rounds, steps_per_round, seed, spot_checks, .. } = file.training;
    let training = &file.training;
    let fraction =
        |name: &str, value: Option<f64>, otherwise: u32| value.map_or(Ok(otherwise), |value| millionths(name, value));
    Ok(v1::TrainingSpec {
        dataset: base.dataset.to_vec(),
        dataset_bytes: base.dataset_bytes,
        features: base.features,
        classes: base.classes,
        feature_scale: base.feature_scale,
        validate_every: base.validate_every,
        hidden: file.model.hidden.clone().unwrap_or_else(|| base.hidden().to_vec()),
        learning_rate_e6: fraction("training.learning_rate", training.learning_rate, base.learning_rate_e6)?,
        momentum_e6: fraction("training.momentum", training.momentum, base.momentum_e6)?,
        weight_decay_e6: fraction("training.weight_decay", training.weight_decay, base.weight_decay_e6)?,
        clip_norm_e6: fraction("training.clip_norm", training.clip_norm, base.clip_norm_e6)?,
        batch: batch.unwrap_or(base.batch),
        virtual_workers: virtual_workers.unwrap_or(base.virtual_workers),
        rounds: rounds.unwrap_or(base.rounds),
        steps_per_round: steps_per_round.unwrap_or(base.steps_per_round),
        outer_rate_e6: fraction("training.outer_rate", training.outer_rate, base.outer_rate_e6)?,
        outer_momentum_e6: fraction("training.outer_momentum", training.outer_momentum, base.outer_momentum_e6)?,
        target_e6: fraction("training.target", training.target, base.target_e6)?,
        seed,
        spot_checks: spot_checks.unwrap_or(base.spot_checks),
        language: None,
    })
}

/// A decimal fraction as whole millionths; more decimals than six are refused rather than rounded away.
pub(crate) fn millionths(name: &str, value: f64) -> Result<u32> {
    let scaled = value * MILLIONTHS;
    let whole = scaled.round();
    if !(0.0..=f64::from(u32::MAX)).contains(&whole) || (scaled - whole).abs() > 1e-6 * whole.max(1.0) {
        return Err(CliError::usage(format!("{name} = {value}: must be between 0 and 4294 with at most six decimals")));
    }
    Ok(whole as u32)
}

/// The checks that workers make on the specification and the data, made before anything leaves this machine.
pub(crate) fn check(spec: &v1::TrainingSpec, data: &[u8]) -> Result<()> {
    if data.is_empty() {
        return Err(CliError::usage("the data set cannot be used: it is empty"));
    }
    let spec = crate::convert::spec(spec)?;
    spec.validate().map_err(|error| CliError::usage(format!("the training cannot be run: {error}")))?;
    matrixai_training::dataset::Dataset::parse(data, &spec)
        .map_err(|error| CliError::usage(format!("the data set cannot be used: {error}")))?;
    Ok(())
}

/// Features, classes and scale of a CSV as its own rows say.
pub(crate) fn guess_shape(data: &[u8]) -> Result<(u32, u32, u32)> {
    let text = decompressed(data)?;
    let wrong = |line: usize| {
        CliError::usage(format!("line {line} of the data is not integers separated by commas, label last"))
    };
    let (mut features, mut classes, mut scale) = (0, 0, 1);
    for (number, row) in text.lines().enumerate() {
        let mut cells: Vec<u32> = Vec::new();
        for cell in row.split(',') {
            cells.push(cell.trim().parse().map_err(|_| wrong(number + 1))?);
        }
        let label = cells.pop().ok_or_else(|| wrong(number + 1))?;
        features = cells.len() as u32;
        classes = classes.max(label.saturating_add(1));
        scale = cells.into_iter().fold(scale, u32::max);
    }
    if features == 0 { Err(CliError::usage("the data set is empty")) } else { Ok((features, classes, scale)) }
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
    read.map_err(|error| CliError::usage(format!("the data set is no text: {error}")))?;
    Ok(text)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_shipped_example_is_sound() {
        let job = assemble(&parse(DIGITS_TOML).unwrap(), DIGITS_CSV_GZ.to_vec()).unwrap();
        assert_eq!(job.spec.virtual_workers, 28);
        assert_eq!(guess_shape(DIGITS_CSV_GZ).unwrap(), (64, 10, 16));
    }

    /// Whoever wrote a file before tables were read gets the same training as then.
    #[test]
    fn files_of_integers_mean_what_they_always_did() {
        let short = "name = 'a'\n[data]\nfile = 'a.csv'\nfeatures = 1\nclasses = 2\nscale = 4\nvalidate_every = 2\n[model]\nhidden = [3]\n\
            [training]\nlearning_rate = 0.5\nbatch = 2\nvirtual_workers = 1\nrounds = 4\nsteps_per_round = 5\nouter_rate = 1.0\ntarget = 0.5\n\
            [order]\nmachines = 3\nprice_limit = '2'\ntotal_limit = '1'\nduration_s = 60\n";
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
        let order =
            (job.order.machines, job.order.price_limit.as_str(), job.order.total_limit.as_str(), job.order.duration_s);
        assert_eq!(order, (3, "2000000000", "1000000000", 60));
    }

    /// Tests have nobody to ask, also where somebody runs them on a terminal.
    fn nobody(_: &TableError, _: SettingStyle) -> Result<Option<String>> {
        Ok(None)
    }

    /// A table of 60 rows in which `size` decides the `kind`.
    fn table(folder: &Path) -> std::path::PathBuf {
        let row = |at: usize| {
            let size = at * 7 % 10;
            format!("{at};{size},5;{}\n", if size > 4 { "large" } else { "small" })
        };
        let path = folder.join("shop.csv");
        std::fs::write(&path, format!("id;size;kind\n{}", (0..60).map(row).collect::<String>())).unwrap();
        path
    }

    #[test]
    fn a_table_needs_no_more_than_its_label_and_a_limit() {
        let folder = tempfile::tempdir().unwrap();
        table(folder.path());
        let path = folder.path().join("job.toml");
        let job = read_asking(
            &path,
            "[data]\nfile = 'shop.csv'\nlabel = 'kind'\n[order]\ntotal_limit = '1'\n",
            Origin::JobFile,
            nobody,
        )
        .unwrap();
        assert_eq!((job.name.as_str(), job.spec.features, job.spec.classes, job.spec.feature_scale), ("shop", 1, 2, 1));
        assert_eq!((job.order.machines, job.order.duration_s, job.order.price_limit.as_str()), (3, 600, "1800000000"));
        let summary = job.summary.unwrap();
        for part in [
            "60 rows",
            "\"id\" (it counts the rows)",
            "large (30), small (30)",
            "1 MAI at most",
            "3, each of another owner",
        ] {
            assert!(summary.contains(part), "{part} is not in\n{summary}");
        }
        assert!(summary.lines().count() < 20);
        let wrong = "[data]\nfile = 'shop.csv'\nlabel = 'knd'\n[order]\ntotal_limit = '1'\n";
        let error = read_asking(&path, wrong, Origin::JobFile, nobody).unwrap_err();
        assert!(error.message.ends_with("Add to [data]: label = \"kind\""), "{}", error.message);
    }

    #[test]
    fn a_table_alone_is_enough_for_a_trial() {
        let folder = tempfile::tempdir().unwrap();
        let path = table(folder.path());
        assert_eq!(of_csv_asking(&path, Some("kind"), nobody).unwrap().spec.classes, 2);
        assert_eq!(of_csv_asking(&path, Some("3"), nobody).unwrap().spec.classes, 2);
        let error = of_csv_asking(&path, None, nobody).unwrap_err().message;
        assert!(error.contains("which of its 3 columns should the model predict?") && error.contains("--label kind"), "{error}");
        std::fs::write(&path, "1,2,0\n3,4,1\n".repeat(40)).unwrap();
        let job = of_csv_asking(&path, None, nobody).unwrap();
        assert_eq!(
            (job.name.as_str(), job.spec.features, job.spec.virtual_workers),
            ("shop", 2, 28),
            "integers have the digits' settings"
        );
    }

    #[test]
    fn advice_names_a_place_that_the_user_has() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ratios.csv");
        std::fs::write(&path, format!("ratio,y\n{}inf,x\n", "1.5,x\n2.5,y\n".repeat(20))).unwrap();
        let settings = |more: &str| format!("[order]\ntotal_limit = '1'\n{more}").parse().unwrap();
        let train = |more: &str| with_table(&path, Some("y"), settings(more), Origin::Train, nobody);
        let error = train("").unwrap_err().message;
        assert!(error.ends_with("Run it again with --missing inf  or  --leave-out ratio"), "{error}");
        assert!(train("[data]\nmissing = ['inf']").is_ok());
        let error = of_csv_asking(&path, Some("y"), nobody).unwrap_err().message;
        let file = with_lines(error.split_once("\n\n").unwrap().1, "missing = ['inf']").unwrap();
        assert!(read_asking(Path::new(""), &file, Origin::JobFile, nobody).is_ok(), "{error}");
    }

    #[test]
    fn an_answer_becomes_a_line_of_the_file() {
        let text = "[data]\nfile = 'a'\nlabel = 'b'\n[order]\ntotal_limit = '1'\n";
        let file = parse(&with_lines(text, "decimal = \",\"\nlabel = 2\n").unwrap()).unwrap();
        assert_eq!((file.data.decimal, file.data.label), (Some(','), Some(matrixai_tables::LabelColumn::Number(2))));
    }

    #[test]
    fn unknown_keys_are_named() {
        let error = parse(&DIGITS_TOML.replace("batch", "batsch")).unwrap_err();
        assert!(error.message.contains("batsch"), "{}", error.message);
    }

    #[test]
    fn bad_data_is_named_before_anything_is_sent() {
        let file = parse(DIGITS_TOML).unwrap();
        for (data, word) in [("", "empty"), ("1,2,3\n", "1"), (&format!("{}12\n", "0,".repeat(64)), "12")] {
            let error = assemble(&file, data.as_bytes().to_vec()).unwrap_err();
            assert!(error.message.contains(word), "{}", error.message);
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
