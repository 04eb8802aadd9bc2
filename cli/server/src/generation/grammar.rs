//! Constrained decoding with llguidance: the grammars of JSON answers and tool calls, and the token
//! masks that enforce them.

use crate::{
    error::{ApiError, ApiResult, excerpt},
    generation::{marked_grammar::MarkedGrammar, reasoning_gate::ReasoningGate},
    request::{
        schema::{Schema, elements::TEXT_RULE},
        tools::ToolUse,
    },
};
use llguidance::{
    Matcher, ParserFactory, TokenParser,
    api::{GrammarInit, ParserLimits, TopLevelGrammar},
    toktrie::{ApproximateTokEnv, TokEnv, TokRxInfo, TokTrie},
};
use matrixai_inference::TokenConstraint;
use matrixai_proto::v1;
use matrixai_texts::{
    reasoning::ReasoningPhase,
    tokenizer::ModelTokenizer,
    tool_calls::{
        CALL_MARKERS, CallFormat, CallSyntax, MISTRAL_ARGUMENTS, MISTRAL_CALL_ID,
        elements::FUNCTION_CLOSE,
    },
};
use serde_json::Value;
use std::{fmt::Display, sync::Arc, thread};

/// The stack of the thread that compiles a grammar. The compiler recurses once for each reference
/// and each optional property of a schema. Only the pages that it touches take memory.
const COMPILER_STACK_BYTES: usize = 256 << 20;
/// Longer tokens are never generated under a grammar, because the depth of the trie is limited.
const TOKEN_BYTES_MAX: usize = 255;
/// The maximum number of calls in a constrained answer. Small models would repeat a call forever.
const CALLS_MAX: usize = 16;
/// The maximum length of the id that a model writes in a call. Mistral's ids have nine characters.
const CALL_ID_CHARS_MAX: usize = 32;
/// The maximum number of a grammar's symbols. llguidance numbers them with 16 bits, and panics if
/// there are more.
const SYMBOLS_MAX: usize = 65_000;

/// The start of the message with which a grammar fails its request during generation.
const FAILURE: &str = "A schema in this request cannot be enforced: ";

/// The cost limits of a grammar. They count operations rather than time, so a grammar fails or
/// succeeds alike on every machine. The limits of a step bound the delay of the whole batch.
const LIMITS: ParserLimits = ParserLimits {
    max_items_in_row: 2000,
    initial_lexer_fuel: 1_000_000,
    step_lexer_fuel: 200_000,
    step_max_items: 50_000,
    max_lexer_states: 50_000,
    max_grammar_size: SYMBOLS_MAX,
    precompute_large_lexemes: true,
    verbose_errors: false,
};

/// The grammar of an answer, before compilation.
pub(super) struct GrammarSource {
    lark: String,
    /// The parameter that a compilation error names.
    param: &'static str,
    /// The start of a required call, which is appended to the prompt. The model then need not
    /// generate it, and sees it in its usual tokenization.
    pub(super) prefill: String,
    /// The text from which the grammar applies, if the model may write free text before it.
    trigger: Option<Arc<str>>,
}

impl GrammarSource {
    /// Returns the grammar of a request's text rules, if they have one.
    pub(super) fn of_rules(rules: &v1::TextRules) -> Option<Self> {
        (!rules.grammar.is_empty()).then(|| Self {
            lark: rules.grammar.clone(),
            param: "response_format",
            prefill: rules.prefill.clone(),
            trigger: (!rules.trigger.is_empty()).then(|| rules.trigger.as_str().into()),
        })
    }

    pub(super) fn add_to(self, rules: v1::TextRules) -> v1::TextRules {
        let trigger = self.trigger.as_deref().unwrap_or_default().to_owned();
        v1::TextRules { grammar: self.lark, prefill: self.prefill, trigger, ..rules }
    }

    /// Returns the grammar that a chat request needs, if it needs one.
    pub(super) fn new(
        answer: Option<&Schema>,
        tools: &ToolUse,
        (format, phase): (CallFormat, ReasoningPhase),
        tokenizer: &ModelTokenizer,
    ) -> ApiResult<Option<Self>> {
        let answer = answer.filter(|_| !tools.is_required);
        let answer = answer.map(|schema| schema.to_lark(false)).transpose()?;
        let has_strict = tools.callable.iter().any(|function| function.is_strict);
        let (mut prefill, mut trigger, mut param) = (String::new(), None, "tools");
        if let Some(output) = tokenizer.output_format() {
            if answer.is_none() && !tools.is_required && !has_strict {
                return Ok(None);
            }
            let marked = MarkedGrammar { output, phase, tokenizer };
            return Self::marked(&marked, answer, tools, format).map(Some);
        }
        let lark = match (answer, tools.callable.as_slice()) {
            (Some(answer), []) => {
                param = "response_format";
                format!("start: {answer}\n")
            }
            (Some(answer), _) => {
                format!(
                    "start: answer | calls\nanswer: {answer}\n{}",
                    call_rules(tools, format, tokenizer)?
                )
            }
            (None, functions) if tools.is_required || has_strict => {
                match functions {
                    _ if !tools.is_required => trigger = Some(format.trigger.into()),
                    // The reasoning comes between the prompt and the call.
                    _ if phase != ReasoningPhase::Answer => {}
                    [only] => prefill = format!("{}{}", format.start, format.head(&only.name)),
                    _ => prefill = format!("{}{}", format.start, format.common_head()),
                }
                format!("start: calls\n{}", call_rules(tools, format, tokenizer)?)
            }
            (None, _) => return Ok(None),
        };
        Ok(Some(Self { lark, param, prefill, trigger }))
    }

    /// Returns the grammar of a model with an output format. `answer` is the answer's Lark expression.
    fn marked(
        marked: &MarkedGrammar<'_>,
        answer: Option<String>,
        tools: &ToolUse,
        format: CallFormat,
    ) -> ApiResult<Self> {
        let (mut param, mut trigger) = ("tools", None);
        let has_tokens = matches!(format.syntax, CallSyntax::Quoted | CallSyntax::Addressed);
        let lark = if tools.callable.is_empty() {
            param = "response_format";
            marked.with_text(&answer.unwrap_or_default())?
        } else if has_tokens {
            marked.with_calls(answer.as_deref(), tools, format, CALLS_MAX)?
        } else {
            let start = match answer {
                Some(answer) => marked.with_text(&format!("{answer} | calls"))?,
                None if tools.is_required => marked.with_text("calls")?,
                None => {
                    trigger = Some(format.trigger.into());
                    "start: calls\n".to_owned()
                }
            };
            start + &call_rules(tools, format, marked.tokenizer)?
        };
        Ok(Self { lark, param, prefill: String::new(), trigger })
    }
}

/// Returns the Lark rules that define `calls`.
fn call_rules(
    tools: &ToolUse,
    format: CallFormat,
    tokenizer: &ModelTokenizer,
) -> ApiResult<String> {
    let literal = |text: &str| Value::from(text).to_string();
    let (start, close, end) = (literal(format.start), literal(format.close), literal(format.end));
    let mut rules = match format.separator.filter(|_| tools.is_parallel).map(literal) {
        Some(separator) => {
            let further = CALLS_MAX - 1;
            format!("calls: {start} call {close} ({separator} call {close}){{0,{further}}} {end}\n")
        }
        // The parser does not need the closing text, so the model is spared its tokens.
        None => format!("calls: {start} call\n"),
    };
    if format.syntax == CallSyntax::Marked {
        // A grammar cannot match a special token by its text, unless it is one of `CALL_MARKERS`.
        let special = tokenizer.skipped_tokens().find(|(_, text)| *text == MISTRAL_CALL_ID);
        let marker =
            special.map_or_else(|| literal(MISTRAL_CALL_ID), |(id, _)| format!("<[{id}]>"));
        rules.push_str(&format!("call_id: {marker} /[0-9A-Za-z]{{1,{CALL_ID_CHARS_MAX}}}/\n"));
    }
    if format.syntax == CallSyntax::Elements {
        rules.push_str(TEXT_RULE);
    }
    let mut calls = Vec::new();
    for (index, function) in tools.callable.iter().enumerate() {
        let head = format.head(&function.name);
        calls.push(match format.syntax {
            CallSyntax::Object { .. } => {
                format!("{} arguments_{index} \"}}\"", literal(&format!("{head} ")))
            }
            CallSyntax::Marked => {
                let (name, marker) = (literal(&head), literal(MISTRAL_ARGUMENTS));
                format!("{name} call_id? {marker} arguments_{index}")
            }
            CallSyntax::Elements => {
                format!("{} arguments_{index} {}", literal(&head), literal(FUNCTION_CLOSE))
            }
            CallSyntax::Quoted | CallSyntax::Addressed => {
                return Err(ApiError::internal("these calls need the grammar of an output format"));
            }
        });
        let (parameters, is_lenient) = (&function.parameters, !function.is_strict);
        let mut schema = parameters.to_lark(is_lenient)?;
        if format.syntax == CallSyntax::Elements {
            let as_object = format!("{schema} {}", literal("\n"));
            schema = parameters.to_elements(is_lenient)?.unwrap_or(as_object);
        }
        rules.push_str(&format!("arguments_{index}: {schema}\n"));
    }
    Ok(format!("{rules}call: {}\n", calls.join(" | ")))
}

/// Compiles grammars for one vocabulary.
pub(super) struct GrammarCompiler(ParserFactory);

impl GrammarCompiler {
    /// Indexes the vocabulary, which takes a noticeable time for a large one.
    pub(super) fn new(tokenizer: &ModelTokenizer, vocabulary: u32, eos: &[u32]) -> ApiResult<Self> {
        let Some(first_eos) = eos.first() else {
            let message = "This model has no EOS token, so its output cannot be constrained.";
            return Err(ApiError::of_param("unsupported_model", "model", message));
        };
        let word = |id: u32| {
            let bytes = tokenizer.token_bytes(id);
            let is_hidden =
                tokenizer.skipped_text(id).is_some_and(|text| !CALL_MARKERS.contains(&text));
            match bytes.len() {
                TOKEN_BYTES_MAX.. => Vec::new(),
                _ if is_hidden || eos.contains(&id) => {
                    [&[TokTrie::SPECIAL_TOKEN_MARKER], bytes.as_slice()].concat()
                }
                _ => bytes,
            }
        };
        let words: Vec<Vec<u8>> = (0..vocabulary).map(word).collect();
        let trie = TokTrie::from(&TokRxInfo::new(vocabulary, *first_eos), &words);
        let tokens: TokEnv = Arc::new(ApproximateTokEnv::new(trie.with_eos_tokens(eos)));
        let mut factory = ParserFactory::new_simple(&tokens).map_err(ApiError::internal)?;
        *factory.quiet().limits_mut() = LIMITS;
        Ok(Self(factory))
    }

    pub(super) fn compile(&self, source: &GrammarSource) -> ApiResult<Grammar> {
        let compile = || {
            let mut grammar = Grammar {
                matcher: Matcher::new(Ok(self.parser(&source.lark)?)),
                tokens: self.0.tok_env().clone(),
                trigger: source.trigger.clone(),
                free_text: Vec::new(),
            };
            consume(&mut grammar.matcher, &grammar.tokens, source.prefill.as_bytes())?;
            // A grammar that is too costly often fails on its first mask, and can still be refused.
            grammar.matcher.compute_mask_or_eos().map_err(|error| error.to_string())?;
            Ok::<_, String>(grammar)
        };
        let compiled = thread::scope(|scope| {
            let builder = thread::Builder::new().stack_size(COMPILER_STACK_BYTES);
            let thread = builder.spawn_scoped(scope, compile).map_err(ApiError::internal)?;
            thread.join().map_err(|_| ApiError::internal("the grammar compiler panicked"))
        })?;
        compiled.map_err(|error| {
            let reason = reason(&error);
            let message = format!("A schema in `{}` cannot be enforced: {reason}", source.param);
            ApiError::of_param("invalid_json_schema", source.param, message)
        })
    }

    fn parser(&self, lark: &str) -> Result<TokenParser, String> {
        let (rules, lexer) = GrammarInit::Serialized(TopLevelGrammar::from_lark(lark.to_owned()))
            .to_internal(Some(self.0.tok_env().clone()), LIMITS)
            .map_err(|error| error.to_string())?;
        // llguidance checks its limit only between subschemas, so the last one can exceed it.
        if rules.num_symbols() > SYMBOLS_MAX {
            return Err(format!("its grammar has more than {SYMBOLS_MAX} symbols"));
        }
        let parser = self.0.create_parser_from_init_default(GrammarInit::Internal(rules, lexer));
        parser.map_err(|error| error.to_string())
    }
}

/// A compiled grammar, and the position of one choice in it.
pub(super) struct Grammar {
    matcher: Matcher,
    tokens: TokEnv,
    /// The text that activates the grammar. It is `None` once the grammar is active.
    trigger: Option<Arc<str>>,
    /// The end of the text that has been generated while the grammar is inactive.
    free_text: Vec<u8>,
}

impl Grammar {
    /// Returns a copy for another choice. The copy shares no cache, because the state of the caches
    /// counts towards the cost limits, and choices must not affect each other.
    pub(super) fn fork(&self, phase: ReasoningPhase) -> Box<dyn TokenConstraint> {
        let copy = Box::new(Self {
            matcher: self.matcher.deep_clone(),
            tokens: self.tokens.clone(),
            trigger: self.trigger.clone(),
            free_text: self.free_text.clone(),
        });
        match phase {
            ReasoningPhase::Answer => copy,
            _ => Box::new(ReasoningGate::new(
                (copy, self.trigger.is_none()),
                self.tokens.clone(),
                phase,
            )),
        }
    }

    /// Activates the grammar if the free text now contains the trigger.
    fn watch(&mut self, trigger: &[u8], id: u32) {
        self.free_text.extend(self.tokens.tok_trie().token(id));
        if let Some(start) = self.free_text.windows(trigger.len()).position(|text| text == trigger)
        {
            // The token may continue after the trigger in a way that the grammar does not allow.
            let mut matcher = self.matcher.deep_clone();
            if consume(&mut matcher, &self.tokens, &self.free_text[start..]).is_ok() {
                (self.matcher, self.trigger) = (matcher, None);
            }
        }
        self.free_text.drain(..self.free_text.len().saturating_sub(trigger.len() - 1));
    }
}

impl TokenConstraint for Grammar {
    fn mask(&mut self, logits: &mut [f32]) -> Result<(), String> {
        if self.trigger.is_none() {
            let allowed = self.matcher.compute_mask_or_eos().map_err(failure)?;
            for (id, logit) in (0..).zip(logits) {
                if !allowed.is_allowed(id) {
                    *logit = f32::NEG_INFINITY;
                }
            }
        }
        Ok(())
    }

    fn accept(&mut self, id: u32) -> Result<(), String> {
        match self.trigger.clone() {
            Some(trigger) => self.watch(trigger.as_bytes(), id),
            None => self.matcher.consume_token(id).map_err(failure)?,
        }
        Ok(())
    }
}

/// Returns the error for a request that the engine has failed. A grammar that exceeds its limits is
/// the request's fault, and status 500 would make clients send it again.
pub(super) fn generation_error(cause: String) -> ApiError {
    if cause.starts_with(FAILURE) {
        return ApiError::new(400, "invalid_json_schema", cause);
    }
    ApiError::internal(cause)
}

/// Replaces llguidance's advice on `oneOf`, which names an option that no client can set.
pub(super) fn with_remedy(error: ApiError) -> ApiError {
    let Some((start, _)) = error.message.split_once("oneOf constraints are not supported") else {
        return error;
    };
    let message = format!(
        "{start}the alternatives of a `oneOf` may overlap. Use `anyOf`, or give each alternative a \
         property with its own `const` value."
    );
    ApiError { message, ..error }
}

/// Returns the message with which a grammar that cannot be compiled fails its request.
pub(super) fn refusal_during_generation(error: ApiError) -> String {
    failure(error.message)
}

fn failure(error: impl Display) -> String {
    format!("{FAILURE}{}", reason(&error.to_string()))
}

/// Extracts the reason from an error of llguidance. The rest of its text quotes and locates the
/// generated grammar, which the client never saw.
fn reason(error: &str) -> String {
    let first = error.lines().next().unwrap_or_default();
    if first.contains("NoExtensionBias") {
        return "no value matches it".to_owned();
    }
    let first = first.split_once("failed to compile JSON schema: ").map_or(first, |(_, rest)| rest);
    // The error of a pattern has its explanation on a line of its own.
    let explanation = error.lines().find_map(|line| line.strip_prefix("error:"));
    excerpt(format!("{first}{}", explanation.unwrap_or_default()))
}

/// Advances a matcher over text. The tokenization does not matter, because grammars match bytes.
fn consume(matcher: &mut Matcher, tokens: &TokEnv, text: &[u8]) -> Result<(), String> {
    if text.is_empty() {
        return Ok(());
    }
    matcher.consume_tokens(&tokens.tokenize_bytes(text)).map_err(|error| error.to_string())
}
