//! Reads the training data of a language model.

use super::shards;
use super::{
    objective,
    options::{EXAMPLE_DATA, LanguageOptions, ObjectiveChoice},
    rewards,
};
use crate::training::{
    data_source::{SourceFile, SourceFiles},
    data_stream::{DataStream, is_large},
};
use crate::{
    Error, Result, text,
    training::{
        DecodedFile, InputReader,
        data_file::{unicode_text, without_gz_extension},
        is_hub_url,
    },
};
use matrixai_protocol::{Hash, sha256};
use matrixai_rewards::Rewards;
use matrixai_tables::TEXT_BYTES_MAX;
use matrixai_texts::{
    content::DataContent,
    datafile::DataFile,
    records::{Passage, TextRecord},
    report::DataReport,
    stories,
    tasks::{PromptTask, TaskFile},
};
use std::{
    fmt,
    path::{Path, PathBuf},
};

const STORIES: &str = "stories";
const STANDARD_INPUT: &str = "-";

#[derive(Debug)]
pub(super) enum CorpusContent {
    Records(Vec<TextRecord>),
    /// The chosen answers of DPO, and the rejected ones.
    Pairs(Vec<TextRecord>, Vec<Passage>),
    /// The prompts of GRPO, and its rewards.
    Tasks(Vec<PromptTask>, Rewards),
    /// The training data as token ids, read from the `--tokens` file.
    Ids(String),
}

#[derive(Debug)]
pub(super) struct Corpus {
    /// A description of the training data for display.
    pub(super) title: String,
    /// The SHA-256 of the training data file as stored on disk, or of the hashes of several files.
    pub(super) hash: Hash,
    pub(super) content: CorpusContent,
    pub(super) report: DataReport,
    /// The files of data that is tokenized as a stream. `content` then has only its first examples.
    pub(super) streamed: Option<Vec<SourceFile>>,
}

impl Corpus {
    pub(super) fn read(options: &LanguageOptions, reader: &InputReader) -> Result<Self> {
        let path = path(options)?;
        let more =
            options.more_data.iter().filter(|_| options.tokens.is_none()).map(PathBuf::as_path);
        let paths: Vec<&Path> = [path].into_iter().chain(more).collect();
        let title = match paths.len() {
            1 => path.display().to_string(),
            count => format!("{} and {} more", path.display(), count - 1),
        };
        let usage_error = |reason: String| Error::usage(format!("{title}: {reason}"));
        if options.tokens.is_some() {
            let (hash, bytes) =
                reader.single_file(path, TEXT_BYTES_MAX)?.decompressed(TEXT_BYTES_MAX)?;
            let content = CorpusContent::Ids(unicode_text(bytes).map_err(usage_error)?);
            let report = DataReport { format: "token ids", ..DataReport::default() };
            return Ok(Self { title, hash, content, report, streamed: None });
        }
        let (origin, (DecodedFile { hash, content, .. }, notes)) = match title
            .strip_prefix(EXAMPLE_DATA)
        {
            Some(STORIES) => {
                let text = stories::generate(stories::EXAMPLE_BYTES);
                let (hash, content) = (sha256(&[text.as_bytes()]), DataContent::Text(text));
                let file = DecodedFile { hash, content, encoding_error: None };
                (", generated from a list of words", (file, Vec::new()))
            }
            Some(_) => {
                return Err(Error::usage(format!(
                    "there is no example dataset {title}; the only one is {EXAMPLE_DATA}{STORIES}"
                )));
            }
            None => {
                let is_supervised =
                    objective::requested(options).is_none_or(|of| of == ObjectiveChoice::Sft);
                let found = reader.training_files(
                    &paths,
                    if is_supervised { shards::DATA_BYTES_MAX } else { TEXT_BYTES_MAX },
                )?;
                if options.shard_size.is_some() || is_large(&found.files) {
                    return Self::streamed(title, found, options, reader);
                }
                ("", (reader.training_data(&found.files)?, found.notes))
            }
        };
        let is_table = matches!(content, DataContent::Table(_) | DataContent::Rows(_));
        let hint =
            if is_table { "; to predict a column of a table, name it with --label" } else { "" };
        let detected = || DataFile::has_pairs(&content).then_some(ObjectiveChoice::Dpo);
        let (content, mut report) = match objective::requested(options).or_else(detected) {
            Some(ObjectiveChoice::Grpo) => {
                let rewards = rewards::load(&options.reward, reader)?;
                let file = TaskFile::of(&content, &rewards)
                    .map_err(|error| usage_error(error.to_string()))?;
                (CorpusContent::Tasks(file.tasks, rewards), file.report)
            }
            Some(ObjectiveChoice::Dpo) => {
                let file =
                    DataFile::of_pairs(&content).map_err(|error| usage_error(error.to_string()))?;
                (CorpusContent::Pairs(file.records, file.rejected), file.report)
            }
            Some(ObjectiveChoice::Sft) | None => {
                let mut file = DataFile::of(&content)
                    .map_err(|error| usage_error(format!("{error}{hint}")))?;
                if DataFile::has_pairs(&content) {
                    file.report.note("The rejected answers are not trained on, because the objective is not DPO.");
                }
                (CorpusContent::Records(file.records), file.report)
            }
        };
        report.notes.splice(..0, notes);
        Ok(Self { title: title + origin, hash, content, report, streamed: None })
    }

    /// Reads the beginning of large data, from which a new model's tokenizer learns.
    fn streamed(
        title: String,
        SourceFiles { files, notes }: SourceFiles,
        options: &LanguageOptions,
        reader: &InputReader,
    ) -> Result<Self> {
        const BYTES: usize = 8 << 20;
        let (mut records, mut bytes, mut first_prompt) = (Vec::new(), 0, None);
        for part in DataStream::new(&files) {
            let part = part?;
            let file = &files[part.file];
            let (content, _, offset) = reader.decode_part(&part, file)?;
            let detected =
                || (bytes == 0 && DataFile::has_pairs(&content)).then_some(ObjectiveChoice::Dpo);
            if objective::requested(options)
                .or_else(detected)
                .is_some_and(|of| of != ObjectiveChoice::Sft)
            {
                return Err(Error::usage(format!(
                    "{title}: DPO and GRPO read at most {} MiB of data, and use no shards",
                    TEXT_BYTES_MAX >> 20
                )));
            }
            bytes += content.bytes();
            let read = if records.is_empty() { DataFile::of } else { DataFile::of_part };
            let read = matrixai_texts::parts::read_part(content, offset, read)
                .map_err(|error| Error::usage(error.to_string()).context(file.name.display()))?;
            first_prompt = first_prompt.or(read.report.first_prompt);
            records.extend(read.records);
            if bytes >= BYTES || options.has_base_model() && !records.is_empty() {
                break;
            }
        }
        let report = DataReport { notes, first_prompt, ..DataReport::default() };
        Ok(Self {
            title,
            hash: [0; 32],
            content: CorpusContent::Records(records),
            report,
            streamed: Some(files),
        })
    }

    /// Returns the objective for which the data was read.
    pub(super) const fn objective(&self) -> ObjectiveChoice {
        match self.content {
            CorpusContent::Records(_) | CorpusContent::Ids(_) => ObjectiveChoice::Sft,
            CorpusContent::Pairs(..) => ObjectiveChoice::Dpo,
            CorpusContent::Tasks(..) => ObjectiveChoice::Grpo,
        }
    }

    pub(super) fn has_chats(&self) -> bool {
        match &self.content {
            CorpusContent::Records(records) | CorpusContent::Pairs(records, _) => {
                records.iter().any(TextRecord::is_chat)
            }
            CorpusContent::Tasks(..) => true,
            CorpusContent::Ids(_) => false,
        }
    }

    pub(super) fn usage_error(&self, what: impl fmt::Display) -> Error {
        Error::usage(format!("{}: {what}", self.title))
    }
}

fn path(options: &LanguageOptions) -> Result<&Path> {
    let missing = || {
        Error::usage(format!(
            "no training data was given: pass --data FILE, or try --data {EXAMPLE_DATA}{STORIES}"
        ))
    };
    options.tokens.as_deref().or(options.data.as_deref()).ok_or_else(missing)
}

/// Returns the part of a data argument that names it: a data set's name, or the directory of a pattern.
fn named_part(path: &Path) -> &Path {
    let text = path.to_str().unwrap_or_default();
    match text.split('/').nth(4).filter(|_| is_hub_url(path)) {
        Some(name) => Path::new(name.split('@').next().unwrap_or(name)),
        None if text.contains(['*', '?']) => path
            .ancestors()
            .find(|part| !part.to_string_lossy().contains(['*', '?']))
            .unwrap_or(path),
        None => path,
    }
}

impl LanguageOptions {
    /// Returns the job's default name, which is the data's name without extensions.
    ///
    /// # Errors
    /// Fails if the options name no data.
    pub fn job_name(&self) -> Result<String> {
        let stem = without_gz_extension(named_part(path(self)?))
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy();
        Ok(text::job_name(
            stem.trim_start_matches(EXAMPLE_DATA).trim_start_matches(STANDARD_INPUT),
            "text",
        ))
    }
}
