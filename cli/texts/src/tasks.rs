//! Reads and tokenizes the prompts of reinforcement learning, each with the answers that its rewards
//! compare completions with.

use crate::{
    adaptation, answers,
    content::DataContent,
    correct_answers, decimal_comma,
    error::{ExamplePosition, Result, TextError},
    examples::Tokenized,
    fields::Fields,
    formats::{COMPLETION_KEYS, NO_QUESTION},
    json::{Json, Style},
    layout::{DataLayout, needs_template},
    prompts::{PromptSelection, RowPrompt, read_row},
    reasoning::{REASONING_CLOSE, REASONING_OPEN},
    records::{Chat, USER},
    report::{DataReport, Names, excerpt, transcript},
    rows::SEMICOLONS,
    template::on_large_stack,
    tokenizer::ModelTokenizer,
};
use matrixai_language::tokens::{PromptRecord, RewardData, TOKEN_BYTES_MAX};
use matrixai_rewards::{RewardRule, Rewards};

/// The maximum number of a prompt's correct answers that the plan shows.
const SHOWN_ANSWERS_MAX: usize = 4;
const UNSUITABLE: &str = "without an answer that the rewards can use";
/// The name of the column that `_reward_host.py` reads.
const SAMPLED_PROMPT: &str = "matrixai_prompt";

/// The prompts of a file, with a report on how they were read.
#[derive(Debug, Default)]
pub struct TaskFile {
    pub tasks: Vec<PromptTask>,
    pub report: DataReport,
    /// The field names of the first row, for the error message if no prompt is usable.
    first_names: Option<Names>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PromptTask {
    pub position: ExamplePosition,
    pub prompt: Chat,
    pub answers: Vec<String>,
    /// The row as JSON text if a reward program reads it, and otherwise empty.
    json: String,
    title: String,
    /// Whether the prompt is one text that the model continues without a chat template.
    is_raw: bool,
}

impl TaskFile {
    /// Reads the prompts of a file, apart from those that can never get one of the rewards.
    ///
    /// # Errors
    /// Names the line or row that is malformed, and fails if no prompt is left.
    pub fn of(content: &DataContent, rewards: &Rewards, layout: &DataLayout) -> Result<Self> {
        let file = Self::of_part(content, rewards, layout)?;
        if !file.tasks.is_empty() {
            return Ok(file);
        }
        let names = file.first_names.filter(|names| !names.is_empty());
        let names = names.map(|names| format!(", and the first row has: {names}"));
        let has_prompts = file.report.left_out.iter().any(|(reason, _)| *reason == UNSUITABLE);
        let (needed, field) = match has_prompts {
            true => (
                "the rewards `exact` and `number` need a column `answer`, which for `number` holds one number",
                "answer",
            ),
            false => (
                "it has no prompts, which belong in a column `prompt`, `question` or `messages`",
                "prompt",
            ),
        };
        Err(TextError::new(format!(
            "{needed}{}. Another column can be named with --column {field}=NAME",
            names.unwrap_or_default()
        )))
    }

    /// Works like [`TaskFile::of`] for a part of a file, in which every prompt may be left out.
    ///
    /// # Errors
    /// Names the line or row that is malformed.
    pub fn of_part(content: &DataContent, rewards: &Rewards, layout: &DataLayout) -> Result<Self> {
        let rules = || rewards.list().iter().map(|reward| &reward.rule);
        let has_programs = rules().any(|rule| {
            matches!(rule, RewardRule::Module(_) | RewardRule::Command(_) | RewardRule::Function(_))
        });
        let has_functions = rules().any(|rule| matches!(rule, RewardRule::Function(_)));
        let compares = rules().any(|rule| !rule.suits(&[]));
        let compares_numbers =
            rules().any(|rule| !rule.suits(&[]) && !matches!(rule, RewardRule::Exact));
        let (mut file, mut has_column) = (Self::default(), false);
        let Self { tasks, report, first_names } = &mut file;
        let (mut read, mut completions) = (Vec::<(PromptTask, bool)>::new(), Names::default());
        let column = layout.header_column();
        content.for_each_example(column, report, &mut |example, position, report| {
            let selection = PromptSelection::default();
            let row = read_row(example, layout.fields(example), selection, &mut has_column, report);
            let (_, prompt) = row.map_err(|error| error.at(position))?;
            let fields = layout.fields(example);
            first_names
                .get_or_insert_with(|| fields.as_ref().map(Fields::names).unwrap_or_default());
            let RowPrompt::Chat(prompt) = prompt else {
                report.leave_out(NO_QUESTION, position);
                return Ok(());
            };
            if layout.is_raw && prompt.plain_prompt().is_none() {
                return Err(needs_template().at(position));
            }
            let mut answers = Vec::new();
            if let Some(fields) = &fields {
                if compares {
                    answers = correct_answers::of_row(fields).map_err(|of| of.at(position))?;
                }
                let used = fields.iter().filter(|field| has_programs || field.is_used());
                used.for_each(|field| report.used.add(field.name));
                fields.all(COMPLETION_KEYS).for_each(|field| completions.add(field.name));
            }
            let json = match example {
                _ if !has_programs => String::new(),
                Json::Object(columns) if has_functions => with_sampled_prompt(columns, &prompt),
                Json::Object(_) => example.to_text(&Style::default()),
                other => Json::object([("prompt", other.clone())]).to_text(&Style::default()),
            };
            let question = prompt.messages.iter().rfind(|message| message.role == USER);
            let title = question.map(|message| excerpt(&message.content)).unwrap_or_default();
            let task = PromptTask { position, prompt, answers, json, title, is_raw: layout.is_raw };
            read.push((task, report.format == SEMICOLONS));
            Ok(())
        })?;
        let mut numbers: Vec<&mut String> = Vec::new();
        for (task, has_semicolons) in &mut read {
            if compares_numbers && *has_semicolons {
                numbers.extend(task.answers.iter_mut());
            }
        }
        if decimal_comma::normalise(numbers) {
            report.note("The answers are read with a decimal comma, as the table has semicolons.");
        }
        for (task, _) in read {
            let answers: Vec<&str> = task.answers.iter().map(String::as_str).collect();
            if rules().all(|rule| rule.suits(&answers)) {
                tasks.push(task);
            } else {
                report.leave_out(UNSUITABLE, task.position);
            }
        }
        report.unread.remove(&report.used);
        // Reading a prompt also turns the completion into text, but that text is discarded.
        report.as_json.remove(&completions);
        if let Some(first) = tasks.first() {
            report.first_prompt = Some(transcript(&first.prompt.messages));
            report.first_answers =
                first.answers.iter().take(SHOWN_ANSWERS_MAX).map(|of| excerpt(of)).collect();
        }
        Ok(file)
    }
}

/// Returns a row as JSON text, with the messages from which the model samples in a further column. A Python
/// function's `prompts` come from it, because only this crate knows which columns make up the prompt.
fn with_sampled_prompt(columns: &[(String, Json)], prompt: &Chat) -> String {
    let messages = prompt.messages.iter().map(|message| {
        let (role, content) = (message.role.to_owned(), message.content.clone());
        Json::object([("role", Json::String(role)), ("content", Json::String(content))])
    });
    let sampled = (SAMPLED_PROMPT.to_owned(), Json::List(messages.collect()));
    Json::Object(columns.iter().cloned().chain([sampled]).collect()).to_text(&Style::default())
}

impl PromptTask {
    /// Returns a copy for [`reward_data`], which does not need the messages.
    pub(crate) fn without_prompt(&self) -> Self {
        Self {
            position: self.position,
            prompt: Chat::default(),
            answers: self.answers.clone(),
            json: self.json.clone(),
            title: self.title.clone(),
            is_raw: self.is_raw,
        }
    }

    /// Returns the size of the prompt's record in a dataset, including the separators of its fields.
    pub(crate) fn record_bytes(&self) -> usize {
        let answers: usize = self.answers.iter().map(|answer| answer.len() + 1).sum();
        self.json.len() + 1 + self.title.len() + answers
    }
}

impl Tokenized {
    /// Tokenizes the prompts that have at most `tokens_max` tokens, and also returns those prompts. This
    /// adds the token with which the template ends answers to the tokenizer's EOS tokens.
    ///
    /// # Errors
    /// Names the line on which the template or the tokenizer fails.
    pub fn of_tasks<'a>(
        tasks: &'a [PromptTask],
        tokenizer: &mut ModelTokenizer,
        tokens_max: usize,
    ) -> Result<(Self, Vec<&'a PromptTask>)> {
        on_large_stack(|| {
            let (mut all, mut kept, template) =
                (Self::default(), Vec::new(), tokenizer.template()?);
            tokenizer.add_answer_eos(&template);
            for task in tasks {
                let Chat { messages, tools } = &task.prompt;
                let messages = &adaptation::for_format(template.traits.format, messages.clone());
                let tokens: Result<Vec<u32>> = match task.prompt.plain_prompt() {
                    Some(text) if task.is_raw => tokenizer.encode_text(text),
                    _ => template.render(messages, tools, true).and_then(|text| {
                        answers::check_complete(messages, tools, &template, true)?;
                        let tokens = tokenizer.encode_with_offsets(&text)?;
                        Ok(tokens.into_iter().map(|(id, _)| id).collect())
                    }),
                };
                let tokens = tokens.map_err(|error| error.at(task.position))?;
                if (1..=tokens_max).contains(&tokens.len()) {
                    let unmasked = tokens.into_iter().map(|id| (id, false));
                    all.examples.push(unmasked.chain([(0, true)]).unzip());
                    kept.push(task);
                } else {
                    all.left_out.add(task.position);
                }
            }
            Ok((all, kept))
        })
    }
}

/// Returns the part of a dataset that its rewards need. `tasks` must be in the dataset's order.
///
/// # Errors
/// Fails if the rows are too large.
pub fn reward_data<'a>(
    rewards: Rewards,
    tasks: impl Iterator<Item = &'a PromptTask>,
    (tokenizer, vocabulary): (&ModelTokenizer, u32),
) -> Result<RewardData> {
    let records = tasks.map(|PromptTask { json, title, answers, .. }| PromptRecord {
        json,
        title,
        answers: answers.iter().map(String::as_str).collect(),
    });
    let text = |id: u32| {
        // Rewards know only `<think>`. In Harmony, the reply is then the text after the last header.
        match (tokenizer.output_format().map(|format| format.markers()), tokenizer.added_text(id)) {
            (Some(markers), Some(text)) if text == markers.open => return REASONING_OPEN.into(),
            (Some(markers), Some(text)) if text == markers.close => return REASONING_CLOSE.into(),
            _ => {}
        }
        // Some models mark their reasoning with special tokens, which rewards must still see.
        let is_skipped = tokenizer.skipped_text(id).is_some_and(|text| !text.ends_with("think>"));
        let mut bytes = if is_skipped { Vec::new() } else { tokenizer.token_bytes(id) };
        bytes.truncate(TOKEN_BYTES_MAX);
        bytes
    };
    let mut stop_ids = tokenizer.eos_ids().to_vec();
    stop_ids.sort_unstable();
    stop_ids.dedup();
    RewardData::new(rewards, records, (0..vocabulary).map(text), stop_ids).map_err(TextError::new)
}
