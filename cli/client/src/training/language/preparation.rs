//! Turns training options into everything that a local or cluster training job needs. This step
//! writes no output and spends no money.

use super::{
    corpus::{Corpus, CorpusContent},
    hyperparameters,
    metadata::ModelMetadata,
    options::LanguageOptions,
    pretrained::{InitialWeightFiles, Pretrained},
    summary,
};
use crate::{Error, Result, training::InputReader};
use matrixai_language::tokens::TokenDataset;
use matrixai_protocol::{language::LanguageSpec, spec::TrainingSpec};
use matrixai_texts::{
    PLAIN_TEMPLATE, config,
    examples::Tokenized,
    scratch::{self, ModelSizeOptions},
    tokenizer::{CONFIG, ModelTextFiles, ModelTokenizer, TEMPLATE, TOKENIZER},
};
use std::path::PathBuf;

/// The target number of tokens in a loss evaluation. `EVAL_EXAMPLES` bounds the resulting number of
/// examples.
const EVAL_TOKENS: u32 = 2048;
const EVAL_EXAMPLES: [u32; 2] = [8, 64];

/// A language model's training job whose data is tokenized and whose initial weights are on disk.
#[derive(Debug)]
pub struct LanguageJob {
    /// The job's name, which is visible to everyone. The default is the name of the data file.
    pub name: String,
    /// Whether everybody may read the job's data and models. Jobs are private by default.
    pub public: bool,
    pub(super) spec: TrainingSpec,
    /// Whether the user left both steps and batch size unspecified, so that they may be adapted to
    /// the machines.
    pub(super) uses_default_steps: bool,
    pub(super) tokens: TokenDataset,
    /// The local paths of the spec's `buyers_files`, in the same order.
    pub(super) uploads: Vec<PathBuf>,
    /// All initial weight files, including those available on the Hub.
    pub(super) initial_weights: InitialWeightFiles,
    pub(super) summary: Vec<String>,
    pub(super) metadata: ModelMetadata,
}

/// A corpus tokenized for one model.
struct TokenizedCorpus {
    examples: Tokenized,
    /// The tokenizer files, together with the other metadata files of a base model.
    texts: ModelTextFiles,
    vocabulary: u32,
    notes: Vec<String>,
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
        let corpus = Corpus::read(options, reader)?;
        let open = || {
            Pretrained::open(
                options.model.as_deref(),
                options.revision.as_deref(),
                options.adapter.as_deref(),
                reader,
            )
        };
        let model = options.has_base_model().then(open).transpose()?;
        let model = model.as_ref();
        let sequence = hyperparameters::sequence(options, model.map(|model| &model.decoder))?;
        let TokenizedCorpus { examples, mut texts, vocabulary, notes } =
            TokenizedCorpus::of(&corpus, model, options, sequence)?;
        let (seed, longest) = (options.seed.unwrap_or(0), examples.longest() as u32);
        let validation_size = hyperparameters::validation_size(options, examples.count())?;
        let tokens = examples
            .to_dataset(validation_size, seed, corpus.hash)
            .map_err(|fault| corpus.usage_error(fault))?;

        let (decoder, lora) = match model {
            Some(Pretrained { decoder, adapter, .. }) => (
                decoder.clone(),
                hyperparameters::lora(
                    options,
                    decoder.family,
                    adapter.as_ref().map(|(_, saved)| saved),
                )?,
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
        let mut language = LanguageSpec {
            schedule: hyperparameters::schedule(options, &decoder, tokens.training_len())?,
            decoder,
            base: None,
            lora: None,
            optimiser: hyperparameters::optimiser(options),
            sequence: longest,
            mean_tokens: tokens.mean_tokens(),
            watched: (EVAL_TOKENS / tokens.mean_tokens()).clamp(EVAL_EXAMPLES[0], EVAL_EXAMPLES[1]),
            patience: options.patience.unwrap_or(0),
            papers: None,
        };
        // A LoRA spec is valid only with its base model's files, so it is validated later, once
        // those are known.
        language.validate().map_err(|error| Error::usage(error.to_string()))?;
        language.lora = lora;
        admit(&language)?;
        let initial_weights =
            model.map(|model| model.fetch_into(&mut language)).transpose()?.unwrap_or_default();

        let private = language.base.as_ref().is_some_and(|base| base.hub.is_none());
        let batch = hyperparameters::batch(options);
        let mut summary = summary::model_lines(model, &language);
        summary.extend(summary::data_lines(&corpus, &tokens, &examples, sequence));
        summary.push(summary::steps_line(&language.schedule, batch, tokens.training_len()));
        summary.extend(notes.iter().map(|note| summary::line("Note", note)));
        Ok(Self {
            name: options.job_name()?,
            public: false,
            uploads: initial_weights
                .base
                .iter()
                .filter(|_| private)
                .chain(&initial_weights.adapter)
                .cloned()
                .collect(),
            metadata: ModelMetadata::new(
                texts,
                model.zip(language.lora.as_ref()).filter(|_| !options.merge),
            )?,
            spec: TrainingSpec::of_language(language, &tokens.to_bytes(), batch, seed),
            uses_default_steps: options.steps.or(options.batch).or(options.accumulate).is_none(),
            tokens,
            initial_weights,
            summary,
        })
    }

    /// Returns the specification, with all steps in one round on one machine. [`plan`](Self::plan)
    /// distributes the steps and checks a cluster's limits.
    pub const fn spec(&self) -> &TrainingSpec {
        &self.spec
    }

    /// Returns the tokenized examples.
    pub const fn tokens(&self) -> &TokenDataset {
        &self.tokens
    }

    /// Returns the config and tokenizer files that are saved with the trained weights.
    pub const fn metadata(&self) -> &ModelMetadata {
        &self.metadata
    }

    /// Describes the model, the data and the steps in a few lines of text.
    pub fn summary(&self) -> String {
        self.summary.join("\n")
    }

    pub(super) fn language(&self) -> &LanguageSpec {
        self.spec.language().expect("a language job has a language model")
    }
}

impl TokenizedCorpus {
    /// Tokenizes a corpus. The result has at least one example and no token id outside the
    /// vocabulary.
    fn of(
        corpus: &Corpus,
        model: Option<&Pretrained>,
        options: &LanguageOptions,
        sequence: u32,
    ) -> Result<Self> {
        let usage_error = |error| corpus.usage_error(error);
        let mut texts = model.map(|model| model.texts.clone()).unwrap_or_default();
        let mut vocabulary = model.map(|model| model.decoder.vocabulary).or(options.vocabulary);
        let mut notes = Vec::new();
        let examples = match &corpus.content {
            CorpusContent::Ids(text) => {
                let (batch, sequence) = (
                    hyperparameters::batch(options) as usize,
                    options.sequence.map(|tokens| tokens as usize),
                );
                let (examples, spare) =
                    Tokenized::of_ids(text, batch, sequence).map_err(usage_error)?;
                notes.extend(
                    (spare > 0)
                        .then(|| format!("token ids beyond the first batch are ignored: {spare}")),
                );
                notes.extend(
                    options
                        .data
                        .is_some()
                        .then(|| "--data is ignored because --tokens is given".to_owned()),
                );
                examples
            }
            CorpusContent::Records(records) => {
                let mut tokenizer = match model {
                    Some(model) => model.tokenizer()?,
                    None => {
                        let (files, size) =
                            scratch::tokenizer(records, options.vocabulary).map_err(usage_error)?;
                        (texts, vocabulary) = (files, Some(size));
                        ModelTokenizer::new(&texts).map_err(usage_error)?
                    }
                };
                match (corpus.has_chats(), tokenizer.has_template()) {
                    (true, false) => {
                        texts.insert(TEMPLATE.to_owned(), PLAIN_TEMPLATE.to_owned());
                        notes.push(
                            "the model has no chat template, so a plain one is added".to_owned(),
                        );
                    }
                    (false, true) => notes.push(
                        "the data is plain text rather than chats: use `generate --raw` with the \
                         trained model"
                            .to_owned(),
                    ),
                    _ => {}
                }
                if let Some(time) = tokenizer.template_time().filter(|_| corpus.has_chats()) {
                    notes.push(format!(
                        "the chat template sees the date {} in every example",
                        time.date()
                    ));
                }
                if model.is_some() {
                    tokenizer.save_eos_ids(&mut texts);
                }
                Tokenized::of_records(records, &mut tokenizer, sequence as usize)
                    .map_err(usage_error)?
            }
        };
        let highest = examples.highest_id();
        let vocabulary = vocabulary.unwrap_or(highest.saturating_add(1).max(2));
        match examples.count() {
            0 if corpus.has_chats() => Err(corpus.usage_error(format!(
                "no answer begins within {sequence} tokens: raise --sequence"
            ))),
            0 => Err(corpus.usage_error("the file has no text")),
            _ if highest >= vocabulary => Err(corpus.usage_error(format!(
                "the data has the token id {highest}, but the model's vocabulary size is \
                 {vocabulary}"
            ))),
            _ => Ok(Self { examples, texts, vocabulary, notes }),
        }
    }
}
