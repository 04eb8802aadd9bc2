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
    TextError,
    content::DataContent,
    datafile::DataFile,
    layout::DataLayout,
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
    pub(super) layout: DataLayout,
    /// The files of data that is tokenized as a stream. `content` then has only its first examples, or
    /// none in DPO and GRPO.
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
        let layout = DataLayout::new(&options.columns, options.raw)
            .map_err(|error| Error::usage(error.to_string()))?;
        if options.tokens.is_some() {
            let (hash, bytes) =
                reader.single_file(path, TEXT_BYTES_MAX)?.decompressed(TEXT_BYTES_MAX)?;
            let content = CorpusContent::Ids(unicode_text(bytes).map_err(usage_error)?);
            let report = DataReport { format: "token ids", ..DataReport::default() };
            return Ok(Self { title, hash, content, report, layout, streamed: None });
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
                let found = reader.training_files(&paths, shards::DATA_BYTES_MAX)?;
                if options.shard_size.is_some() || is_large(&found.files) {
                    return Self::streamed(title, found, layout, options, reader);
                }
                ("", (reader.training_data(&found.files)?, found.notes))
            }
        };
        let content = layout.recognise(content).map_err(|error| usage_error(error.to_string()))?;
        layout.check(&content).map_err(|error| usage_error(error.to_string()))?;
        let (content, mut report) =
            read_examples((title.as_str(), &content), &layout, options, reader)?;
        report.notes.splice(..0, notes);
        Ok(Self { title: title + origin, hash, content, report, layout, streamed: None })
    }

    /// Reads the beginning of large data, which decides the objective, and from which a new model's
    /// tokenizer learns.
    fn streamed(
        title: String,
        SourceFiles { files, notes }: SourceFiles,
        layout: DataLayout,
        options: &LanguageOptions,
        reader: &InputReader,
    ) -> Result<Self> {
        const BYTES: usize = 8 << 20;
        let (mut records, mut bytes, mut first_prompt) = (Vec::new(), 0, None);
        let (mut post_training, mut first_answers) = (None, Vec::new());
        for part in DataStream::new(&files) {
            let part = part?;
            let file = &files[part.file];
            let (content, _, offset) = reader.decode_part(&part, file)?;
            if bytes == 0 {
                let name = file.name.display().to_string();
                layout.check(&content).map_err(|error| Error::usage(format!("{name}: {error}")))?;
                if choose_objective(&content, &layout, options) != ObjectiveChoice::Sft {
                    let (first, report) =
                        read_examples((name.as_str(), &content), &layout, options, reader)?;
                    let content = match first {
                        CorpusContent::Tasks(_, rewards) => {
                            CorpusContent::Tasks(Vec::new(), rewards)
                        }
                        _ => CorpusContent::Pairs(Vec::new(), Vec::new()),
                    };
                    (first_prompt, first_answers) = (report.first_prompt, report.first_answers);
                    post_training = Some(content);
                    break;
                }
            }
            bytes += content.bytes();
            let read = if records.is_empty() { DataFile::of } else { DataFile::of_part };
            let read = matrixai_texts::parts::read_part(content, offset, |of| read(of, &layout))
                .map_err(|error| Error::usage(error.to_string()).context(file.name.display()))?;
            first_prompt = first_prompt.or(read.report.first_prompt);
            records.extend(read.records);
            if bytes >= BYTES || options.has_base_model() && !records.is_empty() {
                break;
            }
        }
        let report = DataReport { notes, first_prompt, first_answers, ..DataReport::default() };
        Ok(Self {
            title,
            hash: [0; 32],
            content: post_training.unwrap_or(CorpusContent::Records(records)),
            report,
            layout,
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
            CorpusContent::Tasks(..) => !self.layout.is_raw,
            CorpusContent::Ids(_) => false,
        }
    }

    pub(super) fn usage_error(&self, what: impl fmt::Display) -> Error {
        Error::usage(format!("{}: {what}", self.title))
    }
}

/// Returns the objective for data that begins with this content.
fn choose_objective(
    content: &DataContent,
    layout: &DataLayout,
    options: &LanguageOptions,
) -> ObjectiveChoice {
    objective::requested(options).unwrap_or_else(|| match DataFile::has_pairs(content, layout) {
        true => ObjectiveChoice::Dpo,
        false => ObjectiveChoice::Sft,
    })
}

/// Reads the examples of the data called `title` in the form that the objective needs.
fn read_examples(
    (title, content): (&str, &DataContent),
    layout: &DataLayout,
    options: &LanguageOptions,
    reader: &InputReader,
) -> Result<(CorpusContent, DataReport)> {
    let usage_error = |error: TextError| Error::usage(format!("{title}: {error}"));
    Ok(match choose_objective(content, layout, options) {
        ObjectiveChoice::Grpo => {
            let rewards = rewards::load(&options.reward, reader)?;
            let file = TaskFile::of(content, &rewards, layout).map_err(usage_error)?;
            (CorpusContent::Tasks(file.tasks, rewards), file.report)
        }
        ObjectiveChoice::Dpo => {
            let file = DataFile::of_pairs(content, layout).map_err(usage_error)?;
            (CorpusContent::Pairs(file.records, file.rejected), file.report)
        }
        ObjectiveChoice::Sft => {
            let is_table = matches!(content, DataContent::Table(_) | DataContent::Rows(_));
            let hint = match is_table {
                true => "; to predict a column of a table, name it with --label",
                false => "",
            };
            let mut file = DataFile::of(content, layout)
                .map_err(|error| Error::usage(format!("{title}: {error}{hint}")))?;
            if DataFile::has_pairs(content, layout) {
                file.report.note(
                    "The rejected answers are not trained on, because the objective is not DPO.",
                );
            }
            (CorpusContent::Records(file.records), file.report)
        }
    })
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
