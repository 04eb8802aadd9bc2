//! Turns the tokens of one choice into reasoning, text, log probabilities and tool calls.
//!
//! A stream and a whole response are built from the same deltas, so they always agree.

use crate::{
    error::{ApiError, ApiResult, excerpt},
    generation::{grammar::generation_error, stop::StopScanner},
};
use matrixai_answers::convert::scored_token;
use matrixai_inference::{FinishReason, ScoredToken, TokenConstraint};
use matrixai_proto::v1::{self, AnswerEnd};
use matrixai_texts::{
    FrontendVersion,
    output_format::OutputFormat,
    reasoning::{ReasoningPhase, SplitText},
    splitter::OutputSplitter,
    stream::TextStream,
    tokenizer::ModelTokenizer,
    tool_calls::{CALL_MARKERS, MISTRAL_CALL_ID, ToolCall, ToolCallParser},
};
use std::{collections::VecDeque, mem, sync::Arc};

/// The number of prompt tokens that are decoded together with the first generated token. They cover
/// the prompt's last character, even if each of its bytes is a token.
const CONTEXT_TOKENS: usize = 8;

/// The part of a choice that has become final since the previous delta.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChoiceDelta {
    /// The index of the choice in the response.
    pub(crate) index: usize,
    pub(crate) reasoning: String,
    pub(crate) text: String,
    /// The scored tokens, each with its offset in the choice's text, in characters.
    pub(crate) logprobs: Vec<(ScoredToken, usize)>,
    pub(crate) calls: Vec<ToolCall>,
    /// The number of tokens that the choice has generated so far.
    pub(crate) tokens: usize,
    pub(crate) end: Option<ChoiceEnd>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ChoiceEnd {
    /// The `finish_reason` of the OpenAI API.
    pub(crate) reason: &'static str,
    /// The number of generated tokens, including an EOS token.
    pub(crate) completion_tokens: usize,
    /// The number of those tokens that belong to the reasoning and its tags.
    pub(crate) reasoning_tokens: usize,
    /// The index of the stop sequence that has ended the text.
    pub(crate) stop: Option<usize>,
    /// The number of prompt tokens that came from the prefix cache.
    pub(crate) cached_tokens: usize,
}

/// The rules by which all choices of a request are decoded.
#[derive(Debug, Default)]
pub(super) struct ChoiceRules {
    pub(super) is_chat: bool,
    pub(super) has_logprobs: bool,
    /// The phase in which the output begins. All other rules apply only to the answer.
    pub(super) phase: ReasoningPhase,
    pub(super) format: Option<OutputFormat>,
    /// Whether the calls at the end of reasoning that the model has not closed are returned.
    pub(super) recovers_calls: bool,
    pub(super) stops: Arc<[String]>,
    /// The parser for tool calls, which has already received the prefilled start of the answer.
    pub(super) parser: Option<ToolCallParser>,
    pub(super) is_parallel: bool,
}

/// A prompt that its choices repeat.
#[derive(Clone, Debug, Default)]
pub(super) struct Echo {
    pub(super) text: String,
    /// The offset of each prompt token in `text`, in characters, if the prompt is scored.
    pub(super) offsets: Vec<usize>,
}

#[derive(Debug)]
pub(crate) struct ChoiceDecoder {
    rules: Arc<ChoiceRules>,
    stream: TextStream,
    splitter: OutputSplitter,
    scanner: StopScanner,
    parser: Option<ToolCallParser>,
    /// A second parser, which receives the reasoning if the rules recover calls from it.
    reasoning_parser: Option<ToolCallParser>,
    /// The offsets in characters at which the special token `[CALL_ID]` precedes text that the parser
    /// has not received yet.
    call_id_offsets: VecDeque<usize>,
    prompt_offsets: Vec<usize>,
    /// The scored tokens whose text may still turn out to belong to a stop sequence.
    withheld: Vec<(ScoredToken, usize)>,
    /// The number of characters that have entered and left the stop scanner, counting the echo.
    decoded_chars: usize,
    released_chars: usize,
    tokens: usize,
    reasoning_tokens: usize,
    delta: ChoiceDelta,
}

impl ChoiceRules {
    /// Returns the phase in which the grammar begins. That of an output format includes the reasoning.
    pub(super) const fn grammar_phase(&self) -> ReasoningPhase {
        if self.format.is_some() { ReasoningPhase::Answer } else { self.phase }
    }
}

impl ChoiceDelta {
    pub(crate) fn is_empty(&self) -> bool {
        self.reasoning.is_empty()
            && self.text.is_empty()
            && self.logprobs.is_empty()
            && self.end.is_none()
    }

    /// Appends the next delta of the same choice.
    pub(crate) fn append(&mut self, next: Self) {
        self.reasoning.push_str(&next.reasoning);
        self.text.push_str(&next.text);
        self.logprobs.extend(next.logprobs);
        self.calls.extend(next.calls);
        (self.index, self.end) = (next.index, next.end);
    }
}

impl ChoiceDecoder {
    pub(super) fn new(index: usize, rules: Arc<ChoiceRules>, prompt: &[u32], echo: Echo) -> Self {
        let echoed_chars = echo.text.chars().count();
        Self {
            stream: TextStream::new(&prompt[prompt.len().saturating_sub(CONTEXT_TOKENS)..]),
            splitter: OutputSplitter::new(rules.format, rules.phase),
            reasoning_tokens: 0,
            scanner: StopScanner::new(rules.stops.clone()),
            parser: rules.parser.clone(),
            reasoning_parser: rules.parser.clone().filter(|_| rules.recovers_calls),
            call_id_offsets: VecDeque::new(),
            prompt_offsets: echo.offsets,
            withheld: Vec::new(),
            decoded_chars: echoed_chars,
            released_chars: echoed_chars,
            tokens: 0,
            delta: ChoiceDelta { index, text: echo.text, ..ChoiceDelta::default() },
            rules,
        }
    }

    /// Returns the constraint of the choice's request, which also ends it at a stop sequence.
    pub(super) fn constraint(
        &self,
        grammar: Option<Box<dyn TokenConstraint>>,
    ) -> Option<Box<dyn TokenConstraint>> {
        self.scanner.constrain(grammar)
    }

    /// Returns a copy of a decoder that has not received any token.
    pub(crate) fn fork(&self) -> Self {
        Self {
            rules: self.rules.clone(),
            stream: self.stream.clone(),
            splitter: self.splitter.clone(),
            scanner: self.scanner.restarted(),
            parser: self.parser.clone(),
            reasoning_parser: self.reasoning_parser.clone(),
            call_id_offsets: VecDeque::new(),
            prompt_offsets: self.prompt_offsets.clone(),
            withheld: Vec::new(),
            delta: self.delta.clone(),
            ..*self
        }
    }

    /// Decodes the next part of an answer from another machine.
    pub(crate) fn push_part(
        &mut self,
        tokenizer: &ModelTokenizer,
        part: &v1::Answer,
    ) -> ApiResult<()> {
        if !part.prompt_scores.is_empty() {
            self.push_prompt(part.prompt_scores.iter().map(scored_token).collect());
        }
        part.tokens.iter().try_for_each(|token| self.push(tokenizer, scored_token(token)))
    }

    /// Ends the choice as the last part of an answer from another machine says.
    pub(crate) fn end_with(
        self,
        tokenizer: &ModelTokenizer,
        last: &v1::Answer,
        cached_tokens: usize,
    ) -> ApiResult<ChoiceDelta> {
        let reason = match last.end() {
            AnswerEnd::Stop => FinishReason::Stop,
            AnswerEnd::Length => FinishReason::Length,
            AnswerEnd::Failed => FinishReason::Failed(excerpt(&last.error)),
            AnswerEnd::Diverged | AnswerEnd::None => FinishReason::Diverged,
        };
        self.end_for(tokenizer, reason, cached_tokens)
    }

    /// Ends the choice for the engine's reason, and returns its last delta.
    pub(super) fn end_for(
        self,
        tokenizer: &ModelTokenizer,
        reason: FinishReason,
        cached_tokens: usize,
    ) -> ApiResult<ChoiceDelta> {
        match reason {
            FinishReason::Stop => self.finish(tokenizer, false, cached_tokens),
            FinishReason::Length => self.finish(tokenizer, true, cached_tokens),
            FinishReason::Failed(_) if self.is_stopped() => {
                self.finish(tokenizer, false, cached_tokens)
            }
            FinishReason::Failed(cause) => Err(generation_error(cause)),
            FinishReason::Diverged => {
                Err(ApiError::internal("two machines gave different answers"))
            }
        }
    }

    pub(super) fn push_prompt(&mut self, tokens: Vec<ScoredToken>) {
        self.delta.logprobs.extend(tokens.into_iter().zip(mem::take(&mut self.prompt_offsets)));
    }

    pub(super) fn push(&mut self, tokenizer: &ModelTokenizer, token: ScoredToken) -> ApiResult<()> {
        // A rented machine does not see a stop sequence that joins a special token with other text,
        // so its answer may continue after one.
        if self.is_stopped() {
            return Ok(());
        }
        let (id, format) = (token.id, self.rules.format);
        // A machine's own list of EOS tokens may include Harmony's `<|end|>`.
        let is_framing =
            format.zip(tokenizer.added_text(id)).is_some_and(|(of, text)| of.is_framing(text));
        let is_eos = tokenizer.eos_ids().contains(&id) && !is_framing;
        self.tokens += 1;
        // A text completion lists its EOS token, because lm-evaluation-harness always drops the
        // last entry as the generated one.
        if self.rules.has_logprobs && !(is_eos && self.rules.is_chat) {
            self.withheld.push((token, self.decoded_chars));
        }
        if is_eos {
            return Ok(());
        }
        let mut text = self.stream.push(tokenizer, id).map_err(ApiError::internal)?;
        let is_chat = self.rules.is_chat;
        let own_markers = format.map_or(&[][..], |format| format.markers().calls);
        let is_marker =
            |text: &&str| is_chat && (CALL_MARKERS.contains(text) || own_markers.contains(text));
        let special = tokenizer.skipped_text(id).filter(|_| !is_framing);
        text.extend(special.filter(is_marker));
        let was_reasoning = self.splitter.is_reasoning();
        let split = self.splitter.push(tokenizer, id, &text);
        self.scan(&split);
        if was_reasoning || self.splitter.is_reasoning() {
            self.reasoning_tokens = self.tokens;
        } else if let Some(special) = special.filter(|special| !is_marker(special))
            && tokenizer.version() >= FrontendVersion::V2
        {
            if special == MISTRAL_CALL_ID && self.parser.is_some() {
                self.call_id_offsets.push_back(self.decoded_chars);
            }
            let released = self.scanner.push_special(special);
            self.release(&released);
        }
        Ok(())
    }

    /// Whether the text has reached a stop sequence, so that generation must end.
    pub(super) fn is_stopped(&self) -> bool {
        self.scanner.has_matched()
    }

    pub(crate) fn take_delta(&mut self) -> ChoiceDelta {
        let empty = ChoiceDelta { index: self.delta.index, ..ChoiceDelta::default() };
        ChoiceDelta { tokens: self.tokens, ..mem::replace(&mut self.delta, empty) }
    }

    /// Ends the choice and returns its last delta. `is_cut` tells whether the token limit ended it.
    fn finish(
        mut self,
        tokenizer: &ModelTokenizer,
        is_cut: bool,
        cached_tokens: usize,
    ) -> ApiResult<ChoiceDelta> {
        let text = self.stream.finish(tokenizer).map_err(ApiError::internal)?;
        let (split, addressed) = self.splitter.finish(&text);
        self.scan(&split);
        if !self.is_stopped() {
            let text = self.scanner.flush();
            self.release(&text);
            self.delta.logprobs.append(&mut self.withheld);
        }
        self.finish_calls(addressed, is_cut);
        let reason = match self.delta.calls.is_empty() {
            _ if is_cut && !self.is_stopped() => "length",
            true => "stop",
            false => "tool_calls",
        };
        self.delta.end = Some(ChoiceEnd {
            reason,
            completion_tokens: self.tokens,
            reasoning_tokens: self.reasoning_tokens,
            stop: self.scanner.matched,
            cached_tokens,
        });
        Ok(ChoiceDelta { tokens: self.tokens, ..self.delta })
    }

    /// Adds the calls to the delta. One of Harmony's `addressed` messages that is not a valid call
    /// becomes content.
    fn finish_calls(&mut self, addressed: Vec<ToolCall>, is_cut: bool) {
        let (mut calls, mut invalid) = (Vec::new(), Vec::new());
        for message in addressed {
            let is_complete = !is_cut || !message.arguments.trim().is_empty();
            let parser = self.parser.as_ref().filter(|_| is_complete);
            match parser.and_then(|parser| parser.read_addressed(&message)) {
                Some(call) => calls.push(call),
                None => invalid.push(format!("to={} {}", message.name, message.arguments)),
            }
        }
        if let Some((content, written)) = self.parser.take().map(ToolCallParser::finish) {
            self.delta.text.push_str(&content);
            calls.extend(written);
        }
        if !invalid.is_empty() {
            let gap = if self.decoded_chars == 0 { "" } else { "\n\n" };
            self.delta.text.extend([gap, &invalid.join("\n\n")]);
        }
        // Qwen3.5 sometimes ends its output with a call before it has written `</think>`. If text
        // follows the call, the model has only considered it.
        let is_unclosed = !is_cut && self.splitter.is_reasoning();
        if let Some(parser) = self.reasoning_parser.take().filter(|_| is_unclosed)
            && let (rest, recovered) = parser.finish()
            && rest.is_empty()
        {
            calls.extend(recovered);
        }
        calls.truncate(if self.rules.is_parallel { usize::MAX } else { 1 });
        self.delta.calls = calls;
    }

    fn scan(&mut self, SplitText { reasoning, answer: text }: &SplitText) {
        if let Some(parser) = &mut self.reasoning_parser {
            parser.push(reasoning);
        }
        self.delta.reasoning.push_str(reasoning);
        // The space between a template's role and the answer belongs to the answer's first token.
        let is_first = self.rules.is_chat && self.decoded_chars == 0;
        let text = if is_first { text.trim_start_matches(' ') } else { text };
        self.decoded_chars += text.chars().count();
        let released = self.scanner.push(text);
        self.release(&released);
    }

    /// Adds text that precedes any stop sequence to the delta, with the tokens that begin in it.
    fn release(&mut self, text: &str) {
        let start = self.released_chars;
        self.released_chars += text.chars().count();
        let count = self.withheld.partition_point(|(_, offset)| *offset < self.released_chars);
        self.delta.logprobs.extend(self.withheld.drain(..count));
        let Some(parser) = &mut self.parser else { return self.delta.text.push_str(text) };
        let mut marked = String::new();
        for (offset, character) in (start..).zip(text.chars()) {
            while self.call_id_offsets.front() == Some(&offset) {
                self.call_id_offsets.pop_front();
                marked.push_str(MISTRAL_CALL_ID);
            }
            marked.push(character);
        }
        self.delta.text.push_str(&parser.push(&marked));
    }
}
