//! Tokenizes the pairs of DPO and the prompts of GRPO. Large data is read as a stream on all cores.
//! Every machine fetches the whole dataset, so a random sample is kept if the tokens exceed its limit.

use super::{
    corpus::{Corpus, CorpusContent},
    options::LanguageOptions,
    shards::map_in_order,
};
use crate::{
    Error, Result,
    training::{InputReader, data_source::SourceFile, data_stream::DataStream},
};
use matrixai_protocol::{Hash, sha256, spec::DATASET_BYTES_MAX};
use matrixai_rewards::RewardRule;
use matrixai_texts::{
    TextError,
    datafile::DataFile,
    examples::Tokenized,
    parts::read_part,
    records::{Passage, TextRecord},
    report::DataReport,
    sample::ExampleSample,
    tasks::{PromptTask, TaskFile},
    tokenizer::ModelTokenizer,
};
use std::sync::{Mutex, PoisonError};

/// The room in a dataset for its header and its small tensors.
const HEADER_BYTES: u64 = 1 << 20;
/// The room for the text of each token, which GRPO's dataset contains. The mean is below ten bytes.
const TOKEN_TEXT_BYTES: u64 = 32;

/// The tokenized examples of DPO or GRPO, which fit into one dataset.
pub(super) struct PostTrainingData {
    pub(super) examples: Tokenized,
    /// In GRPO, the prompt of each example.
    pub(super) tasks: Vec<PromptTask>,
    /// A hash that determines the data.
    pub(super) source: Hash,
    pub(super) has_chats: bool,
    pub(super) notes: Vec<String>,
}

/// Tokenizes the parts of the data into one sample. Each method returns the statistics of its part.
struct SampleTokenizer {
    sample: Mutex<ExampleSample>,
    sequence: usize,
}

impl SampleTokenizer {
    fn pairs(
        &self,
        part: usize,
        pairs: (&[TextRecord], &[Passage]),
        tokenizer: &mut ModelTokenizer,
    ) -> Result<Tokenized, TextError> {
        let mut tokenized = Tokenized::of_pairs(pairs, tokenizer, self.sequence)?;
        self.sample.lock().unwrap_or_else(PoisonError::into_inner).add(part, &mut tokenized, &[]);
        Ok(tokenized)
    }

    fn tasks(
        &self,
        part: usize,
        tasks: &[PromptTask],
        tokenizer: &mut ModelTokenizer,
    ) -> Result<Tokenized, TextError> {
        let (mut tokenized, kept) = Tokenized::of_tasks(tasks, tokenizer, self.sequence)?;
        self.sample.lock().unwrap_or_else(PoisonError::into_inner).add(part, &mut tokenized, &kept);
        Ok(tokenized)
    }
}

impl PostTrainingData {
    /// Tokenizes a corpus of pairs or prompts, and adds what a stream of it contains to `report`.
    pub(super) fn of(
        (corpus, report): (&Corpus, &mut DataReport),
        (tokenizer, vocabulary): (&mut ModelTokenizer, u32),
        (options, sequence): (&LanguageOptions, u32),
        reader: &InputReader,
    ) -> Result<Self> {
        let rewards = match &corpus.content {
            CorpusContent::Tasks(_, rewards) => Some(rewards),
            _ => None,
        };
        let reward_bytes = rewards
            .map_or(0, |of| of.to_bytes().len() as u64 + TOKEN_TEXT_BYTES * u64::from(vocabulary));
        let bytes_max = DATASET_BYTES_MAX.saturating_sub(HEADER_BYTES + reward_bytes);
        if bytes_max == 0 {
            return Err(Error::usage(format!(
                "the rewards leave no room for prompts in a dataset of {} MiB: use smaller programs",
                DATASET_BYTES_MAX >> 20
            )));
        }
        let sampler = SampleTokenizer {
            sample: Mutex::new(ExampleSample::new(options.seed.unwrap_or(0), bytes_max)),
            sequence: sequence as usize,
        };
        // A stream has no examples here, but its tokenizer must still learn the template's EOS token.
        let statistics = match &corpus.content {
            CorpusContent::Tasks(tasks, _) => sampler.tasks(0, tasks, tokenizer),
            CorpusContent::Pairs(records, rejected) => {
                sampler.pairs(0, (records.as_slice(), rejected.as_slice()), tokenizer)
            }
            CorpusContent::Records(_) | CorpusContent::Ids(_) => {
                unreachable!("supervised data has neither pairs nor prompts")
            }
        };
        let mut statistics = statistics.map_err(|error| corpus.usage_error(error))?;
        let (mut source, mut has_chats) = (corpus.hash, corpus.has_chats());
        if let Some(files) = corpus.streamed.as_deref() {
            let (layout, original) = (&corpus.layout, &*tokenizer);
            let progress =
                reader.observer.tokenization(files.iter().map(SourceFile::stored_bytes).sum());
            let parts = map_in_order(
                DataStream::new(files).enumerate(),
                || original.clone(),
                |tokenizer, (number, part)| {
                    let part = part?;
                    let file = &files[part.file];
                    let (content, hash, offset) = reader.decode_part(&part, file)?;
                    let read = read_part(content, offset, |content| match rewards {
                        Some(rewards) => {
                            let of = TaskFile::of_part(content, rewards, layout)?;
                            Ok((sampler.tasks(number, &of.tasks, tokenizer)?, of.report, false))
                        }
                        None => {
                            let of = DataFile::of_pairs_part(content, layout)?;
                            let has_chats = of.records.iter().any(TextRecord::is_chat);
                            let pairs = (of.records.as_slice(), of.rejected.as_slice());
                            Ok((sampler.pairs(number, pairs, tokenizer)?, of.report, has_chats))
                        }
                    });
                    let read = read.map_err(|error| {
                        Error::usage(error.to_string()).context(file.name.display())
                    })?;
                    // Each part would decide for itself whether `1.250` has a decimal point.
                    let is_divided = file.stored_bytes() > part.stored_bytes;
                    let mut rules = rewards.iter().flat_map(|all| all.list()).map(|of| &of.rule);
                    if is_divided
                        && read.1.format == matrixai_texts::SEMICOLONS
                        && rules.any(|of| matches!(of, RewardRule::Number | RewardRule::LastNumber))
                    {
                        let text = "the decimal sign of a table with semicolons cannot be \
                                    determined in a stream: save the data as JSON Lines or Parquet";
                        return Err(Error::usage(text).context(file.name.display()));
                    }
                    progress.transferred(part.stored_bytes);
                    Ok((read, hash, (offset, (files.len() > 1).then_some(part.file + 1))))
                },
            )?;
            let mut hashes: Vec<Hash> = Vec::new();
            for ((part_statistics, part_report, has_part_chats), hash, place) in parts {
                statistics.merge_statistics(&part_statistics, place);
                report.merge(&part_report, place);
                has_chats |= has_part_chats;
                hashes.push(hash);
            }
            source = sha256(&[hashes.as_flattened()]);
        }
        let sample = sampler.sample.into_inner().unwrap_or_else(PoisonError::into_inner);
        let offered = sample.offered();
        let (examples, tasks) = sample.finish(statistics);
        let mut notes = Vec::new();
        if examples.count() < offered {
            notes.push(format!(
                "DPO and GRPO take at most {} MiB of tokens, so a random sample of {} of the \
                 {offered} examples is used; another --seed selects other examples",
                DATASET_BYTES_MAX >> 20,
                examples.count()
            ));
        }
        if options.shard_size.is_some() {
            notes
                .push("DPO and GRPO use no shards, so every machine fetches all tokens".to_owned());
        }
        Ok(Self { examples, tasks, source, has_chats, notes })
    }
}
