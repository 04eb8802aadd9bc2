//! Reads and tokenizes the prompts of reinforcement learning, each with the answers that its rewards
//! compare completions with.

use crate::{
    answers,
    content::DataContent,
    error::{ExamplePosition, Result, TextError},
    examples::Tokenized,
    fields::{Field, Fields},
    formats::{self, COMPLETION_KEYS, NO_QUESTION},
    json::{Json, Style},
    messages::{self, decoded, is_message},
    prompts::{PromptSelection, RowPrompt, read_row},
    records::{ASSISTANT, Chat, USER},
    report::{DataReport, Names, excerpt, transcript},
    template::on_large_stack,
    tokenizer::ModelTokenizer,
};
use matrixai_language::tokens::{PromptRecord, RewardData, TOKEN_BYTES_MAX};
use matrixai_rewards::{RewardRule, Rewards};

/// The fields that hold a prompt's correct answers, which take precedence over [`COMPLETION_KEYS`].
const ANSWER_KEYS: &[&str] =
    &["answer", "answers", "groundtruth", "finalanswer", "expected", "label"];
const UNSUITABLE: &str = "without an answer that the rewards can use";

/// The prompts of a file, with a report on how they were read.
#[derive(Debug, Default)]
pub struct TaskFile {
    pub tasks: Vec<PromptTask>,
    pub report: DataReport,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PromptTask {
    pub position: ExamplePosition,
    pub prompt: Chat,
    pub answers: Vec<String>,
    /// The row as JSON text if a reward program reads it, and otherwise empty.
    json: String,
    title: String,
}

impl TaskFile {
    /// Reads the prompts of a file, apart from those that can never get one of the rewards.
    ///
    /// # Errors
    /// Names the line or row that is malformed, and fails if no prompt is left.
    pub fn of(content: &DataContent, rewards: &Rewards) -> Result<Self> {
        let rules = || rewards.list().iter().map(|reward| &reward.rule);
        let has_programs =
            rules().any(|rule| matches!(rule, RewardRule::Module(_) | RewardRule::Command(_)));
        let compares = rules().any(|rule| !rule.suits(&[]));
        let (mut file, mut has_column, mut names) = (Self::default(), false, None);
        let Self { tasks, report } = &mut file;
        content.for_each_example(None, report, &mut |example, position, report| {
            let row = read_row(example, PromptSelection::default(), &mut has_column, report);
            let (_, prompt) = row.map_err(|error| error.at(position))?;
            let fields = Fields::of(example);
            names.get_or_insert_with(|| fields.as_ref().map(Fields::names).unwrap_or_default());
            let RowPrompt::Chat(prompt) = prompt else {
                report.leave_out(NO_QUESTION, position);
                return Ok(());
            };
            let answers =
                fields.iter().filter(|_| compares).flat_map(answers_of).collect::<Vec<_>>();
            if !rules().all(|rule| rule.suits(&Vec::from_iter(answers.iter().map(String::as_str))))
            {
                report.leave_out(UNSUITABLE, position);
                return Ok(());
            }
            let used = fields
                .iter()
                .flat_map(Fields::iter)
                .filter(|field| has_programs || field.is_used());
            used.for_each(|field| report.used.add(field.name));
            let json = match example {
                _ if !has_programs => String::new(),
                Json::Object(_) => example.to_text(&Style::default()),
                other => Json::object([("prompt", other.clone())]).to_text(&Style::default()),
            };
            let question = prompt.messages.iter().rfind(|message| message.role == USER);
            let title = question.map(|message| excerpt(&message.content)).unwrap_or_default();
            tasks.push(PromptTask { position, prompt, answers, json, title });
            Ok(())
        })?;
        report.unread.remove(&report.used);
        report.as_json = Names::default();
        report.first_prompt = tasks.first().map(|task| transcript(&task.prompt.messages));
        let names = names
            .filter(|names| !names.is_empty())
            .map(|names| format!(", and the first row has: {names}"));
        let needed = match report.left_out.iter().any(|(reason, _)| *reason == UNSUITABLE) {
            _ if !tasks.is_empty() => return Ok(file),
            true => {
                "the rewards `exact` and `number` need a column `answer`, which for `number` has a number"
            }
            false => {
                "it has no prompts, which belong in a column `prompt`, `question` or `messages`"
            }
        };
        Err(TextError::new(format!("{needed}{}", names.unwrap_or_default())))
    }
}

/// Returns the correct answers of a row, and marks their field as used.
fn answers_of(fields: &Fields<'_>) -> Vec<String> {
    let report = &mut DataReport::default();
    let last_answer = |field: &Field<'_>, report: &mut DataReport| {
        let mut listed = messages::list(field.name, field.value, report).ok()?;
        listed.pop().filter(|last| last.role == ASSISTANT).map(|last| last.content)
    };
    // verl's data sets keep the answer in an object.
    let nested = fields
        .first_non_blank(&["rewardmodel"])
        .and_then(|of| Some((of, of.value.get("ground_truth")?)));
    let direct =
        [ANSWER_KEYS, COMPLETION_KEYS].iter().find_map(|keys| fields.first_non_blank(keys));
    let Some((field, value)) = direct.map(|field| (field, field.value)).or(nested) else {
        return formats::message_list(fields)
            .and_then(|field| last_answer(field, report))
            .into_iter()
            .collect();
    };
    field.take();
    let values = match value {
        Json::List(items) if items.first().is_some_and(is_message) => {
            return last_answer(field, report).into_iter().collect();
        }
        Json::List(items) => items.as_slice(),
        // Tables hold a list as JSON text, which may also be the one correct answer.
        Json::String(_) if field.key == "answers" => match decoded(value).into_owned() {
            Json::List(items) => return texts(field.name, &items, report),
            _ => std::slice::from_ref(value),
        },
        one => std::slice::from_ref(one),
    };
    texts(field.name, values, report)
}

fn texts(name: &str, values: &[Json], report: &mut DataReport) -> Vec<String> {
    let filled = values.iter().filter(|value| !value.is_blank());
    filled.filter_map(|value| messages::text(name, value, report).ok()).collect()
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
                let tokens = template.render(messages, tools, true).and_then(|text| {
                    answers::check_complete(messages, tools, &template, true)?;
                    tokenizer.encode_with_offsets(&text)
                });
                let tokens = tokens.map_err(|error| error.at(task.position))?;
                if (1..=tokens_max).contains(&tokens.len()) {
                    let unmasked = tokens.into_iter().map(|(id, _)| (id, false));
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
