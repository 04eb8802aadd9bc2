//! The variables that a request passes to a chat template, above all those that control reasoning.

use crate::{
    error::{Result, TextError},
    json::Json,
    output_format::OutputFormat,
    reasoning::{REASONING_CLOSE, ReasoningPhase},
};
use serde_json::{Map, Value};

/// The variables that the renderer sets itself.
const RESERVED: [&str; 3] = ["messages", "tools", "add_generation_prompt"];
/// The names under which the templates of different models have their switch for reasoning.
const SWITCHES: [&str; 2] = ["enable_thinking", "thinking"];

#[derive(Debug, Clone, Default)]
pub struct TemplateSettings {
    pub(crate) variables: Vec<(String, Json)>,
}

impl TemplateSettings {
    /// Combines a request's own variables with its level of reasoning, which is "none" for no reasoning.
    /// The own variables take precedence.
    ///
    /// # Errors
    /// Fails if a variable is reserved or nested too deeply.
    pub fn new(mut variables: Map<String, Value>, effort: Option<&str>) -> Result<Self> {
        if let Some(name) = RESERVED.iter().find(|name| variables.contains_key(**name)) {
            return Err(TextError::new(format!("the variable `{name}` cannot be replaced")));
        }
        if let Some(effort) = effort {
            if !SWITCHES.iter().any(|name| variables.contains_key(*name)) {
                variables.extend(SWITCHES.map(|name| (name.to_owned(), (effort != "none").into())));
            }
            variables.entry("reasoning_effort").or_insert(effort.into());
        }
        let parsed =
            variables.into_iter().map(|(name, value)| Ok((name, Json::parse(&value.to_string())?)));
        Ok(Self { variables: parsed.collect::<Result<_>>()? })
    }

    /// Returns the phase in which a model begins after its prompt. If reasoning is switched off but the
    /// template has opened a block regardless, that block is closed.
    pub(crate) fn begin_answer(
        &self,
        format: Option<OutputFormat>,
        model_reasons: bool,
        prompt: &mut String,
    ) -> ReasoningPhase {
        let is_off = |(name, value): &(String, Json)| {
            SWITCHES.contains(&name.as_str()) && *value == Json::Bool(false)
        };
        if let Some(format) = format {
            return format.begin_answer(self.variables.iter().any(is_off), prompt);
        }
        match ReasoningPhase::after(prompt) {
            _ if !model_reasons => ReasoningPhase::Answer,
            ReasoningPhase::Reasoning if self.variables.iter().any(is_off) => {
                prompt.extend(["\n", REASONING_CLOSE, "\n\n"]);
                ReasoningPhase::Answer
            }
            phase => phase,
        }
    }
}
