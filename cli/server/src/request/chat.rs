//! The body of a request to `/v1/chat/completions`.

use crate::{
    error::{ApiError, ApiResult},
    limits::{TEMPLATE_VARIABLES_BYTES_MAX, TOP_LOGPROBS_MAX},
    request::{
        fields::{Fields, Param},
        messages::read_messages,
        options::GenerationOptions,
        schema::Schema,
        tools::ToolUse,
    },
};
use matrixai_texts::{FrontendVersion, TemplateSettings, conversation::ConversationTurn};
use serde_json::{Map, Value, json};

#[derive(Debug)]
pub(crate) struct ChatRequest {
    pub(crate) options: GenerationOptions,
    pub(crate) turns: Vec<ConversationTurn>,
    pub(crate) tools: ToolUse,
    /// The schema that the answer's content must match.
    pub(crate) answer_schema: Option<Schema>,
    pub(crate) template: TemplateSettings,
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
        let mut template = TemplateSettings::default();
        if fields.version >= FrontendVersion::V2 {
            let effort = fields.take("reasoning_effort").map(read_effort).transpose()?;
            template = read_template_settings(&mut fields, effort)?;
        }
        fields.accept(&["metadata", "safety_identifier", "prompt_cache_key"]);
        fields.accept_default("store", &[json!(false)])?;
        fields.accept_default("modalities", &[json!(["text"])])?;
        fields.accept_default("service_tier", &[json!("auto"), json!("default")])?;
        fields.accept_default("verbosity", &[json!("medium")])?;
        fields.accept_default("prompt_cache_retention", &[json!("in_memory")])?;
        fields.redirect(
            &["enable_thinking", "think", "thinking", "reasoning"]
                .map(|name| (name, "`reasoning_effort`")),
        )?;
        fields.finish()?;
        Ok(Self { options, turns, tools, answer_schema, template })
    }
}

pub(super) fn read_effort(param: Param) -> ApiResult<&'static str> {
    param.one_of(&["none", "minimal", "low", "medium", "high", "xhigh", "max"])
}

/// Reads `chat_template_kwargs`, and combines it with the request's level of reasoning.
pub(super) fn read_template_settings(
    fields: &mut Fields,
    effort: Option<&str>,
) -> ApiResult<TemplateSettings> {
    const NAME: &str = "chat_template_kwargs";
    let variables = match fields.take(NAME) {
        Some(param) if param.value.to_string().len() > TEMPLATE_VARIABLES_BYTES_MAX => {
            return Err(
                param.invalid(format!("may have at most {TEMPLATE_VARIABLES_BYTES_MAX} bytes"))
            );
        }
        Some(Param { value: Value::Object(variables), .. }) => variables,
        Some(param) => return Err(param.mistyped("an object")),
        None => Map::new(),
    };
    TemplateSettings::new(variables, effort)
        .map_err(|error| ApiError::invalid(NAME, format!("cannot be used: {error}")))
}

/// Reads the fields that describe a JSON schema for the answer.
pub(super) fn read_named_schema(format: &mut Fields) -> ApiResult<Schema> {
    let schema = format.take("schema").map_or(Ok(Schema::any_object()), Schema::read)?;
    // The schema is enforced whether or not it is strict.
    format.boolean("strict")?;
    format.accept(&["name", "description"]);
    Ok(schema)
}

fn read_response_format(param: Param) -> ApiResult<Option<Schema>> {
    let mut fields = param.object()?;
    let schema = match fields.require("type")?.one_of(&["text", "json_object", "json_schema"])? {
        "text" => None,
        "json_object" => Some(Schema::any_object()),
        _ => {
            let mut format = fields.require("json_schema")?.object()?;
            let schema = read_named_schema(&mut format)?;
            format.finish()?;
            Some(schema)
        }
    };
    fields.finish().map(|()| schema)
}
