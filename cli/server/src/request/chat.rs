//! The body of a request to `/v1/chat/completions`.

use crate::{
    error::{ApiError, ApiResult},
    limits::TOP_LOGPROBS_MAX,
    request::{
        fields::{Fields, Param},
        messages::read_messages,
        options::GenerationOptions,
        schema::Schema,
        tools::ToolUse,
    },
};
use matrixai_texts::conversation::ConversationTurn;
use serde_json::json;

#[derive(Debug)]
pub(crate) struct ChatRequest {
    pub(crate) options: GenerationOptions,
    pub(crate) turns: Vec<ConversationTurn>,
    pub(crate) tools: ToolUse,
    /// The schema that the answer's content must match.
    pub(crate) answer_schema: Option<Schema>,
}

impl ChatRequest {
    pub(crate) fn read(mut fields: Fields, default_seed: u64) -> ApiResult<Self> {
        fields.drop_neutral_chat_options();
        let mut options = GenerationOptions::read(&mut fields, default_seed)?;
        let turns = read_messages(fields.require("messages")?)?;
        match (options.tokens_max, fields.integer("max_completion_tokens", 1..=u32::MAX)?) {
            (Some(old), Some(new)) if old != new => {
                return Err(ApiError::invalid("max_tokens", "contradicts `max_completion_tokens`"));
            }
            (Some(0), _) => return Err(ApiError::invalid("max_tokens", "must be at least 1")),
            (old, new) => options.tokens_max = new.or(old),
        }
        let top = fields.integer("top_logprobs", 0..=TOP_LOGPROBS_MAX)?.unwrap_or(0);
        options.logprobs = fields.boolean("logprobs")?.unwrap_or(false).then_some(top as u8);
        if top > 0 && options.logprobs.is_none() {
            return Err(ApiError::invalid("top_logprobs", "requires `logprobs` to be true"));
        }
        let tools = ToolUse::read(&mut fields)?;
        let answer_schema =
            fields.take("response_format").map_or(Ok(None), read_response_format)?;
        fields.accept(&["metadata", "safety_identifier", "prompt_cache_key"]);
        fields.accept_default("store", &[json!(false)])?;
        fields.accept_default("modalities", &[json!(["text"])])?;
        fields.accept_default("service_tier", &[json!("auto"), json!("default")])?;
        fields.accept_default("verbosity", &[json!("medium")])?;
        fields.accept_default("prompt_cache_retention", &[json!("in_memory")])?;
        fields.finish()?;
        Ok(Self { options, turns, tools, answer_schema })
    }
}

fn read_response_format(param: Param) -> ApiResult<Option<Schema>> {
    let mut fields = param.object()?;
    let schema = match fields.require("type")?.one_of(&["text", "json_object", "json_schema"])? {
        "text" => None,
        "json_object" => Some(Schema::any_object()),
        _ => {
            let mut format = fields.require("json_schema")?.object()?;
            let schema = format.take("schema").map_or(Ok(Schema::any_object()), Schema::read)?;
            // The schema is enforced whether or not it is strict.
            format.boolean("strict")?;
            format.accept(&["name", "description"]);
            format.finish()?;
            Some(schema)
        }
    };
    fields.finish().map(|()| schema)
}
