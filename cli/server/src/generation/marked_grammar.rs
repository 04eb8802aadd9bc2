//! The grammars of the output formats in which dedicated tokens mark the reasoning and the calls.
//!
//! Such a grammar covers the whole output, and names the markers by their token ids. A machine
//! therefore needs no knowledge of the format, and workers of all releases apply it alike.

use crate::{
    error::{ApiError, ApiResult},
    request::{
        schema::quoted::{QuotedRules, literal},
        tools::ToolUse,
    },
};
use matrixai_texts::{
    output_format::{
        GEMMA_QUOTE, GEMMA_RESPONSE, HARMONY_CALL, HARMONY_CHANNEL, HARMONY_CONSTRAIN, HARMONY_END,
        HARMONY_MESSAGE, HARMONY_START, OutputFormat,
    },
    reasoning::ReasoningPhase,
    tokenizer::ModelTokenizer,
    tool_calls::{CALL_MARKERS, CallFormat},
};

pub(super) struct MarkedGrammar<'a> {
    pub(super) output: OutputFormat,
    pub(super) phase: ReasoningPhase,
    pub(super) tokenizer: &'a ModelTokenizer,
}

impl MarkedGrammar<'_> {
    /// Returns the rules for an output whose answer matches the Lark expression `text`.
    pub(super) fn with_text(&self, text: &str) -> ApiResult<String> {
        self.with_body(&format!("{} ({text})", self.answer_header()?))
    }

    /// Returns the rules for an output with calls in the output format's own syntax. Unless a call is
    /// required, the model may instead write an answer, which matches `answer` if that is given.
    pub(super) fn with_calls(
        &self,
        answer: Option<&str>,
        tools: &ToolUse,
        format: CallFormat,
        calls_max: usize,
    ) -> ApiResult<String> {
        let (header, is_harmony) = (self.answer_header()?, self.output == OutputFormat::Harmony);
        let body = match answer {
            _ if tools.is_required => "calls".to_owned(),
            Some(answer) => format!("{header} ({answer}) | calls"),
            None if is_harmony => {
                format!("({})? ({header} TEXT? | calls)", self.message("commentary")?)
            }
            None => "TEXT? calls?".to_owned(),
        };
        let calls = if is_harmony {
            self.addressed_calls(tools, format)?
        } else {
            self.quoted_calls(tools, format, if tools.is_parallel { calls_max } else { 1 })?
        };
        Ok(self.with_body(&body)? + &calls)
    }

    /// Returns the rule `start`, in which reasoning may precede `body`, and the terminal `TEXT`.
    fn with_body(&self, body: &str) -> ApiResult<String> {
        let markers = self.output.markers();
        let (open, close) = (self.token(markers.open)?, self.token(markers.close)?);
        let reasoning = match (self.output, self.phase) {
            (_, ReasoningPhase::Gap | ReasoningPhase::Answer) => String::new(),
            (OutputFormat::Harmony, _) => format!("({})?", self.message("analysis")?),
            (_, ReasoningPhase::Reasoning) => format!("TEXT? {close} /\\n{{1,2}}/?"),
            (_, ReasoningPhase::Undecided) => format!("({open} TEXT? {close} /\\n{{1,2}}/?)?"),
        };
        // A pattern never matches a special token, but it would match the text of any other marker.
        let is_visible = |text: &&str| {
            let id = self.tokenizer.added_id(text);
            CALL_MARKERS.contains(text)
                || id.is_some_and(|id| self.tokenizer.skipped_text(id).is_none())
        };
        let all =
            [&[markers.open, markers.close][..], markers.calls, markers.framing, markers.ends];
        let visible: Vec<String> =
            all.concat().into_iter().filter(is_visible).map(literal).collect();
        let text = match visible.as_slice() {
            [] => "/(?s:.+)/".to_owned(),
            _ => format!("/(?s:.+)/ & ~(/(?s:.*)/ ({}) /(?s:.*)/)", visible.join(" | ")),
        };
        Ok(format!("start: {reasoning} body\nbody: {body}\nTEXT: {text}\n"))
    }

    /// Returns the expression for the text between the reasoning and the answer.
    fn answer_header(&self) -> ApiResult<String> {
        if self.output != OutputFormat::Harmony {
            return Ok(String::new());
        }
        let (channel, message) = (self.token(HARMONY_CHANNEL)?, self.token(HARMONY_MESSAGE)?);
        Ok(format!("{channel} \"final\" {} {message}", self.content_type()))
    }

    /// Returns the expression for a whole message in Harmony, and the start of the next one.
    fn message(&self, name: &str) -> ApiResult<String> {
        let (channel, message) = (self.token(HARMONY_CHANNEL)?, self.token(HARMONY_MESSAGE)?);
        let (end, start) = (self.token(HARMONY_END)?, self.token(HARMONY_START)?);
        Ok(format!("{channel} {} {message} TEXT? {end} {start} \"assistant\"", literal(name)))
    }

    /// Returns the expression for the optional content type in Harmony's header.
    fn content_type(&self) -> String {
        format!("(\" \" {} \"json\")?", self.optional_token(HARMONY_CONSTRAIN))
    }

    /// Returns the rules that define `calls` in Harmony. The model writes the recipient after the
    /// channel, and the template writes it before. The model also calls on the channel `analysis`.
    fn addressed_calls(&self, tools: &ToolUse, format: CallFormat) -> ApiResult<String> {
        let (channel, message) = (self.token(HARMONY_CHANNEL)?, self.token(HARMONY_MESSAGE)?);
        let mut rules = format!(
            "channel: {channel} (\"commentary\" | \"analysis\")\nheader_end: {} {message}\n",
            self.content_type()
        );
        let mut calls = Vec::new();
        for (index, function) in tools.callable.iter().enumerate() {
            let recipient = literal(&format.head(&function.name));
            let arguments = function.parameters.to_lark(!function.is_strict)?;
            rules.push_str(&format!("arguments_{index}: {arguments}\n"));
            calls.push(format!(
                "(channel {recipient} | {recipient} channel) header_end arguments_{index}"
            ));
        }
        let (calls, end) = (calls.join(" | "), self.optional_token(HARMONY_CALL));
        Ok(format!("{rules}calls: ({calls}) {end}\n"))
    }

    /// Returns the rules that define `calls` for Gemma 4.
    fn quoted_calls(&self, tools: &ToolUse, format: CallFormat, most: usize) -> ApiResult<String> {
        let (mut rules, mut calls) = (QuotedRules::new(self.token(GEMMA_QUOTE)?), Vec::new());
        for function in &tools.callable {
            let arguments = rules.arguments(&function.parameters, !function.is_strict)?;
            calls.push(format!("{} {arguments}", literal(&format.head(&function.name))));
        }
        let (open, close) = (self.token(format.start)?, self.token(format.close)?);
        let (calls, end) = (calls.join(" | "), self.optional_token(GEMMA_RESPONSE));
        let rules = rules.into_text();
        Ok(format!("{rules}call: {open} ({calls}) {close}\ncalls: call{{1,{most}}} {end}\n"))
    }

    /// Returns the expression for a marker. llguidance panics if a grammar continues after an EOS token.
    fn token(&self, text: &str) -> ApiResult<String> {
        let is_usable = |id: &u32| !self.tokenizer.listed_eos_ids().contains(id);
        let id = self.tokenizer.added_id(text).filter(is_usable).ok_or_else(|| {
            let message = format!(
                "This model's files lack the token `{text}` of its chat template, or list it as an \
                 EOS token, so its output cannot be constrained."
            );
            ApiError::of_param("unsupported_model", "model", message)
        })?;
        Ok(format!("<[{id}]>"))
    }

    /// Returns the expression for a marker that may be absent. A grammar can always end with an EOS token.
    fn optional_token(&self, text: &str) -> String {
        self.token(text).map(|token| format!("{token}?")).unwrap_or_default()
    }
}
