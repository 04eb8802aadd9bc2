//! The body of a request to `/v1/completions`.

use crate::{
    error::{ApiError, ApiResult},
    limits::{CHOICES_MAX, TOP_LOGPROBS_MAX},
    request::{
        fields::{Fields, Param},
        options::GenerationOptions,
    },
};
use serde_json::json;

#[derive(Debug)]
pub(crate) struct CompletionRequest {
    pub(crate) options: GenerationOptions,
    pub(crate) prompts: Vec<PromptInput>,
    /// Whether each choice begins with its prompt.
    pub(crate) echoes: bool,
}

#[derive(Debug)]
pub(crate) enum PromptInput {
    Text(String),
    Tokens(Vec<u32>),
}

impl CompletionRequest {
    pub(crate) fn read(mut fields: Fields, default_seed: u64) -> ApiResult<Self> {
        fields.drop_neutral_completion_options();
        let mut options = GenerationOptions::read(&mut fields, default_seed)?;
        options.logprobs = fields.integer("logprobs", 0..=TOP_LOGPROBS_MAX)?.map(|top| top as u8);
        let prompts = read_prompts(fields.require("prompt")?)?;
        if prompts.len() * options.n as usize > CHOICES_MAX {
            let problem = format!("times the number of prompts must not exceed {CHOICES_MAX}");
            return Err(ApiError::invalid("n", problem));
        }
        let echoes = fields.boolean("echo")?.unwrap_or(false);
        fields.accept_default("best_of", &[json!(1), json!(options.n)])?;
        fields.accept_default("suffix", &[json!("")])?;
        fields.finish()?;
        Ok(Self { options, prompts, echoes })
    }
}

/// Reads a string, a list of token ids, or a list of either.
fn read_prompts(param: Param) -> ApiResult<Vec<PromptInput>> {
    let items = match &param.value {
        value if value.is_string() || value[0].is_number() => vec![param],
        _ => param.non_empty()?.one_or_list(CHOICES_MAX)?,
    };
    let read = |item: Param| match &item.value {
        value if value.is_array() => item.non_empty()?.token_ids().map(PromptInput::Tokens),
        value if value.is_string() => item.string().map(PromptInput::Text),
        _ => Err(item.mistyped("a string or a list of token ids")),
    };
    items.into_iter().map(read).collect()
}
