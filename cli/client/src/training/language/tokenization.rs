//! Tokenizes the training data for a model, and builds the job's dataset.

use super::{ShardStore, shards::TokenizedStream};
use super::{
    corpus::{Corpus, CorpusContent},
    hyperparameters,
    options::LanguageOptions,
    post_training::PostTrainingData,
    pretrained::Pretrained,
};
use crate::Result;
use crate::training::InputReader;
use matrixai_language::tokens::TokenDataset;
use matrixai_protocol::language::{Objective, SEQUENCE_MAX};
use matrixai_texts::{
    PLAIN_TEMPLATE,
    examples::Tokenized,
    scratch, tasks,
    tokenizer::{ModelTextFiles, ModelTokenizer, TEMPLATE},
};

/// A corpus tokenized for one model.
pub(super) struct TokenizedCorpus {
    pub(super) examples: Tokenized,
    pub(super) tokens: TokenDataset,
    pub(super) shards: Option<ShardStore>,
    /// The number of input tokens in the longest example.
    pub(super) longest: usize,
    /// The tokenizer files, together with the other metadata files of a base model.
    pub(super) texts: ModelTextFiles,
    pub(super) vocabulary: u32,
    pub(super) notes: Vec<String>,
}

impl TokenizedCorpus {
    /// Tokenizes a corpus. The result has at least one example and no token id outside the
    /// vocabulary.
    pub(super) fn of(
        (corpus, reader): (&mut Corpus, &InputReader),
        model: Option<&Pretrained>,
        options: &LanguageOptions,
        (objective, sequence): (Objective, u32),
    ) -> Result<Self> {
        let (mut report, mut stream) =
            (std::mem::take(&mut corpus.report), None::<TokenizedStream>);
        let usage_error = |error| corpus.usage_error(error);
        let mut texts = model.map(|model| model.texts.clone()).unwrap_or_default();
        let mut vocabulary = model.map(|model| model.decoder.vocabulary).or(options.vocabulary);
        let (mut notes, mut prompts, mut source) = (Vec::new(), None, corpus.hash);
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
            content => {
                let mut tokenizer = match (model, content) {
                    (Some(model), _) => model.tokenizer()?,
                    (None, content) => {
                        let CorpusContent::Records(records) = content else {
                            unreachable!("DPO and GRPO have a base model")
                        };
                        let (files, size) =
                            scratch::tokenizer(records, options.vocabulary).map_err(usage_error)?;
                        (texts, vocabulary) = (files, Some(size));
                        ModelTokenizer::new(&texts).map_err(usage_error)?
                    }
                };
                if model.is_some() {
                    tokenizer.save_eos_ids(&mut texts);
                }
                let mut sampled = None;
                if !objective.is_sft() {
                    sampled = Some(PostTrainingData::of(
                        (&*corpus, &mut report),
                        (&mut tokenizer, vocabulary.unwrap_or(0)),
                        (options, sequence),
                        reader,
                    )?);
                } else if let Some(files) = corpus.streamed.as_deref() {
                    stream = Some(TokenizedStream::of(
                        (files, &corpus.layout, &mut report),
                        (&tokenizer, &texts),
                        (options, sequence),
                        reader,
                    )?);
                }
                let has_chats = match (&stream, &sampled) {
                    (Some(stream), _) => stream.has_chats,
                    (None, Some(sampled)) => sampled.has_chats,
                    (None, None) => corpus.has_chats(),
                };
                match (has_chats, tokenizer.has_template()) {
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
                if let Some(time) = tokenizer.template_time().filter(|_| has_chats) {
                    notes.push(format!(
                        "the chat template sees the date {} in every example",
                        time.date()
                    ));
                }

                match (sampled, content) {
                    (Some(sampled), _) => {
                        notes.extend(sampled.notes);
                        source = sampled.source;
                        if let CorpusContent::Tasks(_, rewards) = content {
                            prompts = Some((sampled.tasks, rewards, tokenizer));
                        }
                        sampled.examples
                    }
                    (None, CorpusContent::Records(records)) if stream.is_none() => {
                        Tokenized::of_records(records, &mut tokenizer, sequence as usize)
                            .map_err(usage_error)?
                    }
                    (None, _) => Tokenized::default(),
                }
            }
        };
        let (count, longest, highest) = match &stream {
            Some(of) => (of.count, of.longest, of.highest_id),
            None => (examples.count(), examples.longest(), examples.highest_id()),
        };
        let vocabulary = vocabulary.unwrap_or(highest.saturating_add(1).max(2));
        match count {
            0 if prompts.is_some() => Err(corpus.usage_error(format!(
                "every prompt has more than {sequence} tokens: raise --sequence, or lower --max-tokens"
            ))),
            _ if !objective.is_sft() && examples.longest() > SEQUENCE_MAX as usize => Err(corpus.usage_error(format!(
                "a prompt and its two answers have more than {SEQUENCE_MAX} tokens: lower --sequence"
            ))),
            0 if corpus.has_chats() || !objective.is_sft() || options.raw => Err(corpus.usage_error(format!(
                "no answer begins within {sequence} tokens: raise --sequence"
            ))),
            0 => Err(corpus.usage_error("the file has no text")),
            _ if highest >= vocabulary => Err(corpus.usage_error(format!(
                "the data has the token id {highest}, but the model's vocabulary size is \
                 {vocabulary}"
            ))),
            _ => Ok(()),
        }?;
        if let Some(stream) = stream {
            let (tokens, shards, examples) = stream.divide(options)?;
            corpus.report = report;
            return Ok(Self {
                examples,
                tokens,
                shards: Some(shards),
                longest,
                texts,
                vocabulary,
                notes,
            });
        }
        let (size, seed) = (
            hyperparameters::validation_size(options, examples.count())?,
            options.seed.unwrap_or(0),
        );
        let mut tokens = examples.to_dataset(size, seed, source).map_err(usage_error)?;
        if let Some((kept, rewards, tokenizer)) = prompts {
            let ordered = examples.order(size, seed).into_iter().map(|position| &kept[position]);
            let data = tasks::reward_data(rewards.clone(), ordered, (&tokenizer, vocabulary))
                .map_err(usage_error)?;
            tokens = tokens.with_reward_data(data).map_err(|error| corpus.usage_error(error))?;
        }
        corpus.report = report;
        Ok(Self { examples, tokens, shards: None, longest, texts, vocabulary, notes })
    }
}
