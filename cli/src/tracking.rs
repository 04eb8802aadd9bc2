//! Experiment tracking: writes the metrics of a language model's training to TensorBoard event
//! files and to a file of JSON lines, while the training runs.

mod event_file;
pub(crate) mod job;

use crate::{args::TrackingArgs, output};
use matrixai_client::{Error, Result, urls};
use matrixai_protocol::language::ObjectiveTally;
use matrixai_views::{ObjectiveFigures, ObjectiveKind};
use serde_json::json;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// The figures of a training step or of an evaluation. Unknown figures are not written.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Figures {
    pub(crate) loss: Option<f64>,
    /// The tally of DPO or GRPO.
    pub(crate) tally: Option<ObjectiveTally>,
    pub(crate) learning_rate: Option<f64>,
    pub(crate) tokens_per_s: Option<f64>,
}

/// The figures that belong to one step.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct StepRecord {
    /// The number of the step, counted from 1. Step 0 is the evaluation of the initial weights.
    pub(crate) step: u32,
    /// The objective, or `None` in supervised fine-tuning.
    pub(crate) objective: Option<ObjectiveKind>,
    pub(crate) train: Figures,
    pub(crate) eval: Figures,
}

/// The destinations of a training's metrics. The default has none, and discards all records.
#[derive(Debug, Default)]
pub(crate) struct Tracker {
    events: Option<Destination>,
    lines: Option<Destination>,
}

#[derive(Debug)]
struct Destination {
    path: PathBuf,
    file: File,
}

impl Tracker {
    /// Creates the files that the options ask for. `model_directory` is the training's output
    /// directory.
    ///
    /// # Errors
    /// Fails if a file cannot be created, or would be inside the output directory.
    pub(crate) fn open(args: &TrackingArgs, model_directory: Option<&Path>) -> Result<Self> {
        for (option, path) in [("--tensorboard", &args.tensorboard), ("--metrics", &args.metrics)] {
            let Some(path) = path else { continue };
            urls::refuse(path)?;
            // A training refuses an output directory with foreign files, and may move it aside.
            if model_directory.is_some_and(|model| resolve(path).starts_with(resolve(model))) {
                return Err(Error::usage(format!(
                    "{option} names a path inside the output directory, which may hold only the \
                     model: choose a path outside it"
                )));
            }
        }
        let lines = args.metrics.clone().map(|path| Destination::open(path, &[])).transpose()?;
        let events = args.tensorboard.as_ref().map(|directory| {
            let now = unix_time();
            Destination::open(directory.join(event_file::name(now)), &event_file::header(now))
        });
        Ok(Self { events: events.transpose()?, lines })
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.events.is_some() || self.lines.is_some()
    }

    /// Announces that the records continue with `step`. TensorBoard then discards what an
    /// interrupted or rolled back training has written for that step and later ones.
    pub(crate) fn start_at(&mut self, step: u32) {
        append(&mut self.events, || event_file::session_start(unix_time(), step));
    }

    /// Writes a record without buffering, so that it is visible at once and survives a kill.
    pub(crate) fn record(&mut self, record: &StepRecord) {
        if !self.is_enabled() {
            return;
        }
        let (metrics, step, now) = (record.metrics(), record.step, unix_time());
        if metrics.is_empty() {
            return;
        }
        append(&mut self.events, || event_file::scalars(now, step, &metrics));
        append(&mut self.lines, || {
            let line = json!({ "metrics": metrics, "step": step, "time": now.as_secs_f64() });
            format!("{line}\n").into_bytes()
        });
    }
}

impl StepRecord {
    /// Returns the finite metrics by their names, such as `train/loss`.
    fn metrics(&self) -> BTreeMap<String, f64> {
        let mut metrics = BTreeMap::new();
        for (group, figures) in [("train", self.train), ("eval", self.eval)] {
            // The loss of GRPO only restates the reward.
            let loss = figures.loss.filter(|_| self.objective != Some(ObjectiveKind::Grpo));
            let mut named = vec![
                ("loss", loss),
                ("learning_rate", figures.learning_rate),
                ("tokens_per_s", figures.tokens_per_s),
            ];
            if let Some((kind, tally)) = self.objective.zip(figures.tally) {
                let means = ObjectiveFigures::of(tally);
                let separated = means.map(|of| of.separated);
                named.push((kind.score_name(), means.map(|of| of.score)));
                named.push(("length", means.map(|of| of.length)));
                match kind {
                    ObjectiveKind::Dpo => named.push(("ranked_correctly", separated)),
                    ObjectiveKind::Grpo => {
                        // An evaluation samples one completion for each prompt, and has no groups.
                        let differing = separated.filter(|_| group == "train");
                        named.push(("groups_with_differing_rewards", differing));
                        named.push(("failed_rewards", Some(tally.failures as f64)));
                    }
                }
            }
            metrics.extend(named.into_iter().filter_map(|(name, value)| {
                Some((format!("{group}/{name}"), value.filter(|value| value.is_finite())?))
            }));
        }
        metrics
    }
}

impl Destination {
    /// Opens a file for appending, creates its directory if necessary, and writes `header`.
    fn open(path: PathBuf, header: &[u8]) -> Result<Self> {
        let open = || -> io::Result<File> {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let mut file = File::options().create(true).append(true).open(&path)?;
            file.write_all(header).map(|()| file)
        };
        let file =
            open().map_err(|error| Error::local(&format!("write {}", path.display()), error))?;
        Ok(Self { path, file })
    }
}

/// Appends to a destination. A failure only closes it, because the training is worth more than its
/// metrics.
fn append(destination: &mut Option<Destination>, bytes: impl FnOnce() -> Vec<u8>) {
    let Some(Destination { path, file }) = destination else { return };
    if let Err(error) = file.write_all(&bytes()) {
        output::note(&format!(
            "Warning: no further metrics are written to {}: {error}. The training continues.",
            path.display()
        ));
        *destination = None;
    }
}

/// Makes a path absolute, and resolves the symbolic links in the part of it that exists.
fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved = path.ancestors().find_map(|existing| {
        Some(
            matrixai_platform::fs::canonicalize(existing)
                .ok()?
                .join(path.strip_prefix(existing).ok()?),
        )
    });
    resolved.unwrap_or(path)
}

fn unix_time() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}
