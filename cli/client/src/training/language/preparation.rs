//! Turns training options into everything that a local or cluster training job needs. This step
//! writes no output and spends no money.

use super::ShardStore;
use super::{
    corpus::Corpus,
    hyperparameters,
    int8_gain::{self, Hardware},
    metadata::ModelMetadata,
    objective,
    options::{LanguageOptions, Precision, SyncMode},
    pretrained::{InitialWeightFiles, Pretrained},
    reward_trial,
    steps::SEGMENT_STEPS,
    summary,
    tokenization::TokenizedCorpus,
};
use crate::{Error, Result, training::InputReader};
use matrixai_language::tokens::TokenDataset;
use matrixai_protocol::{
    language::{Int8Speedup, LanguageSpec, SEQUENCE_MAX, TrainingOptions},
    spec::{Model, TrainingSpec},
};
use matrixai_texts::{
    config,
    report::InputSummary,
    scratch::{self, ModelSizeOptions},
    tokenizer::{CONFIG, TOKENIZER},
};
use std::path::PathBuf;

/// The target number of tokens in a loss evaluation. `EVAL_EXAMPLES` bounds the resulting number of
/// examples.
const EVAL_TOKENS: u32 = 2048;
const EVAL_EXAMPLES: [u32; 2] = [8, 64];
/// The number of examples in an evaluation of DPO or GRPO, which yields one noisy number per example.
const OBJECTIVE_EVAL_EXAMPLES: u32 = 256;

/// A language model's training job whose data is tokenized and whose initial weights are known.
#[derive(Debug)]
pub struct LanguageJob {
    /// The job's name, which is visible to everyone. The default is the name of the data file.
    pub name: String,
    /// Whether everybody may read the job's data and models. Jobs are private by default.
    pub public: bool,
    pub(super) spec: TrainingSpec,
    /// The mode that the options asked for.
    pub(super) sync: Option<SyncMode>,
    /// The job as step-synchronous training, which has its own defaults, or the reason why the
    /// options do not suit that mode.
    pub(super) step_spec: Result<TrainingSpec, String>,
    /// Whether the user left both steps and batch size unspecified, so that they may be adapted to
    /// the machines.
    pub(super) uses_default_steps: bool,
    /// Whether the user left the choice of recomputation open.
    pub(super) may_recompute: bool,
    pub(super) is_raw: bool,
    /// The fuel that the plan expects the reward programs to use for one prompt, which the trial sets.
    pub(super) expected_fuel: u64,
    /// The time in seconds that the rewards have taken for one prompt in the trial.
    pub(super) scoring_s: f64,
    pub(super) tokens: TokenDataset,
    pub(super) shards: Option<ShardStore>,
    /// The local paths of the spec's `buyers_files`, in the same order.
    pub(super) uploads: Vec<PathBuf>,
    /// All initial weight files, including those available on the Hub.
    pub(super) initial_weights: InitialWeightFiles,
    pub(super) summary: Vec<String>,
    pub(super) input: InputSummary,
    pub(super) metadata: ModelMetadata,
}

impl LanguageJob {
    /// Reads the data, downloads the base model and tokenizes the examples. This call blocks until
    /// all of that is done.
    ///
    /// # Errors
    /// Fails if an option is invalid, or if the data or the base model cannot be read or used.
    pub fn prepare(options: &LanguageOptions, reader: &InputReader) -> Result<Self> {
        Self::prepare_if(options, reader, &|_| Ok(()))
    }

    /// Returns whether the answers are trained as plain continuations, without the chat template.
    pub const fn is_raw(&self) -> bool {
        self.is_raw
    }

    /// Works like [`prepare`](Self::prepare), but first lets `admit` reject the model before any
    /// weights are downloaded.
    ///
    /// # Errors
    /// Fails like [`prepare`](Self::prepare), and with the error of `admit`.
    pub fn prepare_if(
        options: &LanguageOptions,
        reader: &InputReader,
        admit: &dyn Fn(&LanguageSpec) -> Result<()>,
    ) -> Result<Self> {
        hyperparameters::check(options)?;
        // Options that contradict each other are reported before the data is read.
        let given = options;
        objective::requested(given)
            .map(|objective| objective::resolve(given, objective))
            .transpose()?;
        let mut corpus = Corpus::read(options, reader)?;
        let options = &objective::resolve(options, corpus.objective())?;
        let open = || {
            Pretrained::open(
                options.model.as_deref(),
                options.revision.as_deref(),
                options.adapter.as_deref(),
                reader,
            )
        };
        let mut model = options.has_base_model().then(open).transpose()?;
        model.iter().try_for_each(Pretrained::check_trainable)?;
        let base = model.as_ref().map(|model| &model.decoder);
        let (objective, mut sequence) =
            (objective::settings(options, base)?, hyperparameters::sequence(options, base)?);
        let mut precision = options.precision.unwrap_or_default();
        if let Some((model, settings)) = model.as_mut().zip(objective.groups()) {
            sequence =
                sequence.min(model.decoder.positions.min(SEQUENCE_MAX) + 1 - settings.max_tokens);
            model.leaves_public_weights &=
                !(reader.downloads_for_trial && reward_trial::can_sample(&model.decoder, settings));
            if model.is_gguf() {
                if options.precision == Some(Precision::F32) {
                    return Err(Error::usage(
                        "GRPO on a GGUF file needs --precision int8, in which sampling and training agree",
                    ));
                }
                precision = Precision::Int8;
            }
        }
        let model = model.as_ref();
        let TokenizedCorpus { examples, tokens, shards, longest, mut texts, vocabulary, notes } =
            TokenizedCorpus::of((&mut corpus, reader), model, options, (objective, sequence))?;
        let (seed, longest) = (options.seed.unwrap_or(0), longest as u32);

        let (decoder, lora) = match model {
            Some(Pretrained { decoder, adapter, .. }) => (
                decoder.clone(),
                hyperparameters::lora(options, decoder, adapter.as_ref().map(|(_, saved)| saved))?,
            ),
            None => {
                let size = ModelSizeOptions {
                    layers: options.layers,
                    width: options.width,
                    heads: options.heads,
                    inner: options.ffn_width,
                };
                let decoder =
                    scratch::decoder(size, tokens.tokens(), vocabulary, sequence.max(longest));
                let decoder = decoder.map_err(|fault| Error::usage(fault.to_string()))?;
                let eos_id = texts.contains_key(TOKENIZER).then_some(scratch::EOS_ID);
                texts.insert(CONFIG.to_owned(), config::config_json(&decoder, eos_id));
                (decoder, None)
            }
        };
        let decoder_positions = decoder.positions;
        let mut language = LanguageSpec {
            schedule: hyperparameters::schedule(options, &decoder, tokens.training_len())?,
            decoder,
            base: None,
            lora: None,
            optimiser: hyperparameters::optimiser(options),
            sequence: longest.min(decoder_positions),
            mean_tokens: tokens.mean_tokens().min(decoder_positions),
            watched: (EVAL_TOKENS / tokens.mean_tokens()).clamp(EVAL_EXAMPLES[0], EVAL_EXAMPLES[1]),
            patience: options.patience.unwrap_or(0),
            papers: None,
            options: Default::default(),
        };
        // A LoRA spec is valid only with its base model's files, so it is validated later, once
        // those are known. A spec of an extended decoder is never valid without LoRA.
        if !language.decoder.is_extended() {
            language.validate().map_err(|error| Error::usage(error.to_string()))?;
        }
        language.lora = lora;
        language.options = TrainingOptions {
            precision,
            recompute: options.recompute.unwrap_or(false),
            objective,
            sharded: tokens.is_sharded(),
            buyer_rewards: None,
        };
        if !objective.is_sft() {
            // The answers of one example have the same positions, so it can exceed the model's context.
            (language.sequence, language.mean_tokens) =
                (objective::sequence(objective, longest), tokens.mean_tokens());
            language.watched = if tokens.validation_len() > 0 {
                OBJECTIVE_EVAL_EXAMPLES
            } else {
                EVAL_EXAMPLES[1]
            };
        }
        admit(&language)?;
        let initial_weights =
            model.map(|model| model.fetch_into(&mut language)).transpose()?.unwrap_or_default();

        let private = language.base.as_ref().is_some_and(|base| base.hub.is_none());
        let batch = hyperparameters::batch(options);
        let mut summary = summary::model_lines(model, &language);
        summary.extend(summary::objective_lines(objective, given));
        summary.extend(summary::option_lines(&language, options));
        summary.extend(summary::data_lines(&corpus, &tokens, &examples, sequence));
        summary.push(summary::steps_line(&language.schedule, batch, tokens.training_len()));
        summary.extend(notes.iter().map(|note| summary::line("Note", note)));
        let metadata = ModelMetadata::new(
            texts,
            model.zip(language.lora.as_ref()).filter(|_| !options.merge),
        )?;
        let spec = TrainingSpec::of_language(language, &tokens.to_bytes(), batch, seed);
        let step_spec = step_spec(&spec, options, tokens.training_len());
        let (spec, step_spec) = match options.sync {
            Some(SyncMode::Step) => step_spec.map(|spec| (spec.clone(), Ok(spec)))?,
            Some(SyncMode::Rounds) | None => {
                (spec, step_spec.map_err(|error| error.message().to_owned()))
            }
        };
        let mut job = Self {
            name: options.job_name()?,
            public: false,
            uploads: initial_weights
                .base
                .iter()
                .filter(|_| private)
                .chain(&initial_weights.adapter)
                .cloned()
                .collect(),
            metadata,
            spec,
            sync: options.sync,
            step_spec,
            uses_default_steps: options.steps.or(options.batch).or(options.accumulate).is_none(),
            is_raw: options.raw,
            may_recompute: options.recompute.is_none(),
            expected_fuel: 0,
            scoring_s: 0.0,
            tokens,
            shards,
            initial_weights,
            summary,
            input: corpus.report.summary(),
        };
        let trial = job.try_rewards()?;
        job.summary.extend(trial);
        Ok(job)
    }

    /// Returns the specification for one machine. It is step-synchronous if the options asked for
    /// that, and otherwise has all steps in one round. [`plan`](Self::plan) distributes the steps
    /// and checks a cluster's limits.
    pub const fn spec(&self) -> &TrainingSpec {
        &self.spec
    }

    /// Returns a note if the training is in int8 but gains little from that on the local device.
    /// `measure` returns that device's speedup, and is called only for a training in int8.
    pub fn local_int8_note(&self, measure: impl FnOnce() -> Option<Int8Speedup>) -> Option<String> {
        let speedup = int8_gain::is_int8(&self.spec).then(measure)??;
        int8_gain::note(&self.spec, int8_gain::ratio(speedup), Hardware::Local)
    }

    /// Returns the tokenized examples.
    pub const fn tokens(&self) -> &TokenDataset {
        &self.tokens
    }

    /// Returns the supplier of the shards, if the examples are divided into shards.
    pub const fn shards(&self) -> Option<&ShardStore> {
        self.shards.as_ref()
    }

    /// Returns the config and tokenizer files that are saved with the trained weights.
    pub const fn metadata(&self) -> &ModelMetadata {
        &self.metadata
    }

    /// Returns the format of the data, the columns that are used and ignored, and the first prompt.
    pub const fn input(&self) -> &InputSummary {
        &self.input
    }

    /// Describes the model, the data and the steps in a few lines of text.
    pub fn summary(&self) -> String {
        self.summary.join("\n")
    }

    /// Makes the job recompute its activations if the user left that choice open, and returns whether
    /// that has changed the job.
    pub fn choose_recomputation(&mut self) -> bool {
        if !std::mem::take(&mut self.may_recompute) {
            return false;
        }
        for spec in std::iter::once(&mut self.spec).chain(&mut self.step_spec) {
            *spec = recomputing(spec);
        }
        self.summary.push(summary::recomputation_line(true));
        true
    }

    /// Whether the base model's weights have stayed on the Hub.
    pub fn lacks_weights(&self) -> bool {
        let is_public = self.language().base.as_ref().is_some_and(|base| base.hub.is_some());
        is_public && self.initial_weights.base.is_empty()
    }

    pub(super) fn language(&self) -> &LanguageSpec {
        self.spec.language().expect("a language job has a language model")
    }
}

/// Returns a language model's spec with recomputation.
pub(super) fn recomputing(spec: &TrainingSpec) -> TrainingSpec {
    let mut spec = spec.clone();
    if let Model::Language(language) = &mut spec.model {
        language.options.recompute = true;
    }
    spec
}

/// Returns the step-synchronous form of a single-machine spec with `examples` training examples. It
/// depends only on the options and the data, so a cluster and a local run get the same weights.
fn step_spec(
    spec: &TrainingSpec,
    options: &LanguageOptions,
    examples: usize,
) -> Result<TrainingSpec> {
    let options = LanguageOptions { sync: Some(SyncMode::Step), ..options.clone() };
    hyperparameters::check(&options)?;
    let mut language = spec.language().expect("a language model's training").clone();
    language.schedule = hyperparameters::schedule(&options, &language.decoder, examples)?;
    let (model, batch) = (Model::Language(Box::new(language)), hyperparameters::batch(&options));
    let spec = TrainingSpec { model, batch, ..spec.clone() };
    Ok(spec.step_synchronous(options.seed.is_some(), SEGMENT_STEPS))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_protocol::steps::Synchronisation;

    #[test]
    fn the_step_synchronous_job_is_the_same_whether_it_is_requested_or_chosen() {
        let directory = tempfile::tempdir().unwrap();
        let text: String = (0..800).map(|line| format!("This is line {line}.\n")).collect();
        std::fs::write(directory.path().join("lines.txt"), text).unwrap();
        let prepare = |sync, seed, batch| {
            let data = Some("lines.txt".into());
            let options = LanguageOptions { data, sync, seed, batch, ..LanguageOptions::default() };
            LanguageJob::prepare(&options, &InputReader::new(directory.path())).unwrap()
        };
        let (open, step) =
            (prepare(None, Some(7), None), prepare(Some(SyncMode::Step), Some(7), None));
        assert_eq!((open.spec.batch, open.spec.sync), (4, Synchronisation::Rounds));
        assert_eq!((step.spec.batch, step.spec.sync), (16, Synchronisation::Step { seeded: true }));
        assert_eq!(open.step_spec, Ok(step.spec));

        let unseeded = prepare(None, None, Some(6)).step_spec.unwrap();
        assert_eq!((unseeded.batch, unseeded.sync), (6, Synchronisation::Step { seeded: false }));
    }
}
