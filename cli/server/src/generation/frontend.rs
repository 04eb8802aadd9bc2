//! Prepares a validated request for the engine: renders the chat template, tokenizes, checks the
//! context length and compiles the grammar. This work can be slow, and needs no access to the
//! engine, so any thread may do it.

use crate::{
    error::{ApiError, ApiResult, excerpt},
    generation::{
        choice::{ChoiceDecoder, ChoiceRules, Echo},
        grammar::{Grammar, GrammarCompiler, GrammarSource, with_remedy},
        reasoning_gate::wire_phase,
    },
    limits::{ECHOED_LOGPROBS_MAX, PROMPT_BYTES_PER_TOKEN_MAX, PROMPT_TOKENS_MAX, STOP_TOKENS_MAX},
    request::{
        chat::ChatRequest,
        completion::{CompletionRequest, PromptInput},
        options::GenerationOptions,
    },
};
use matrixai_answers::convert::wire_request;
use matrixai_inference::{AdapterId, GenerationRequest, Sampling};
use matrixai_proto::v1;
use matrixai_texts::{
    FrontendVersion, TextError,
    conversation::{ConversationRenderer, RenderedPrompt},
    output_format::OutputFormat,
    reasoning::ReasoningPhase,
    stream::TextStream,
    tokenizer::ModelTokenizer,
    tool_calls::ToolCallParser,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

/// The default of `max_tokens` for text completions in the OpenAI API.
const COMPLETION_TOKENS_DEFAULT: usize = 16;

/// The text processing of one decoder, which all its adapters share.
pub(crate) struct Frontend {
    pub(crate) tokenizer: Arc<ModelTokenizer>,
    /// The maximum number of tokens of a prompt and its completion.
    pub(crate) context: usize,
    vocabulary: u32,
    stop_ids: Vec<u32>,
    /// The tokens with which a grammar may end. They are the same on every machine.
    grammar_eos_ids: Vec<u32>,
    /// The chat template. A model whose template does not compile can still complete texts.
    renderer: Result<ConversationRenderer, TextError>,
    /// The compiler is built on first use, so that it does not delay the start of the server.
    compiler: OnceLock<ApiResult<GrammarCompiler>>,
}

/// A request that is ready for the engine.
pub(crate) struct PreparedGeneration {
    /// The choices in the order of the response: all choices of the first prompt come first.
    pub(crate) choices: Vec<(GenerationRequest, ChoiceDecoder)>,
    pub(crate) summary: RequestSummary,
    /// The grammar and the stop sequences in the form in which another machine can apply them.
    rules: v1::TextRules,
}

impl PreparedGeneration {
    /// Returns the choices as requests to another machine, which builds their constraints itself.
    pub(crate) fn into_sequences(
        self,
    ) -> (Vec<(v1::InferenceRequest, ChoiceDecoder)>, RequestSummary) {
        let rules = Some(self.rules).filter(|of| !of.grammar.is_empty() || !of.stops.is_empty());
        let wire = |(request, decoder)| (wire_request(&request, rules.clone()), decoder);
        (self.choices.into_iter().map(wire).collect(), self.summary)
    }
}

/// The properties of a request that its response needs.
#[derive(Debug, Clone)]
pub(crate) struct RequestSummary {
    pub(crate) options: GenerationOptions,
    pub(crate) is_chat: bool,
    /// The phase in which the outputs begin.
    pub(crate) phase: ReasoningPhase,
    pub(crate) choices: usize,
    /// The number of tokens of all prompts. Each prompt counts once, whatever `n` is.
    pub(crate) prompt_tokens: usize,
}

impl Frontend {
    pub(crate) fn new(mut tokenizer: ModelTokenizer, vocabulary: u32, context: usize) -> Self {
        let renderer = ConversationRenderer::new(&mut tokenizer);
        let mut stop_ids: Vec<u32> = tokenizer.eos_ids().to_vec();
        stop_ids.retain(|id| *id < vocabulary);
        let mut grammar_eos_ids = tokenizer.listed_eos_ids().to_vec();
        grammar_eos_ids.retain(|id| *id < vocabulary);
        let (tokenizer, compiler) = (Arc::new(tokenizer), OnceLock::new());
        Self { tokenizer, context, vocabulary, stop_ids, grammar_eos_ids, renderer, compiler }
    }

    pub(crate) fn prepare_chat(
        &self,
        request: ChatRequest,
        adapter: Option<AdapterId>,
    ) -> ApiResult<PreparedGeneration> {
        let prompt = self.render(&request)?;
        let ChatRequest { options, tools, answer_schema, .. } = request;
        let source = GrammarSource::new(
            answer_schema.as_ref(),
            &tools,
            (prompt.call_format, prompt.phase),
            &self.tokenizer,
        )?;
        let prefill = source.as_ref().map_or("", |source| &source.prefill);
        let ids = self.encode("messages", &(prompt.text + prefill))?;
        self.check_prompt("messages", &ids, &options)?;

        let mut schemas = BTreeMap::new();
        for function in tools.callable {
            schemas.insert(function.name, function.parameters.into_json());
        }
        for (alias, name) in tools.aliases {
            if let Some(schema) = schemas.get(&name).cloned() {
                schemas.insert(alias, schema);
            }
        }
        let names: Vec<String> = schemas.keys().cloned().collect();
        let version = self.tokenizer.version();
        let mut parser = (!names.is_empty()).then(|| {
            ToolCallParser::new(names, version)
                .with_schemas(schemas)
                .with_format(prompt.call_format)
        });
        if let Some(parser) = &mut parser {
            parser.push(prefill);
        }
        let grammar = source.as_ref().map(|source| self.compile(source)).transpose();
        let grammar =
            if version < FrontendVersion::V2 { grammar? } else { grammar.map_err(with_remedy)? };
        let format = self.tokenizer.output_format();
        let rules = ChoiceRules {
            is_chat: true,
            format,
            recovers_calls: format.is_none() && self.tokenizer.is_extended(),
            phase: prompt.phase,
            parser,
            is_parallel: tools.is_parallel,
            ..common_rules(&options)
        };
        let prompts = vec![(ids, Echo::default())];
        let mut prepared = self.assemble(options, rules, prompts, grammar.as_ref(), adapter)?;
        if let Some(source) = source {
            prepared.rules = source.add_to(prepared.rules);
        }
        Ok(prepared)
    }

    /// Returns the number of tokens in a chat's prompt, which may exceed the context.
    pub(crate) fn count_tokens(&self, request: &ChatRequest) -> ApiResult<usize> {
        Ok(self.encode("messages", &self.render(request)?.text)?.len())
    }

    fn render(
        &self,
        ChatRequest { turns, tools, template, .. }: &ChatRequest,
    ) -> ApiResult<RenderedPrompt> {
        self.check_size("messages", turns.iter().map(|turn| turn.content.len()).sum())?;
        let renderer = self.renderer.as_ref().map_err(TextError::clone);
        renderer.and_then(|renderer| renderer.render(turns, &tools.definitions, template)).map_err(
            |error| {
                ApiError::invalid("messages", format!("cannot be rendered: {}", excerpt(error)))
            },
        )
    }

    pub(crate) fn prepare_completion(
        &self,
        request: CompletionRequest,
        adapter: Option<AdapterId>,
    ) -> ApiResult<PreparedGeneration> {
        let CompletionRequest { options, prompts: inputs, echoes } = request;
        let scores_per_token = match options.logprobs {
            Some(top) if echoes => (1 + usize::from(top)) * options.n as usize,
            _ => 0,
        };
        let (mut prompts, mut scores) = (Vec::new(), 0);
        for input in inputs {
            let (prefix, own, text) = match input {
                PromptInput::Tokens(ids) => (Vec::new(), ids, None),
                PromptInput::Text(text) => {
                    let ids = self.encode("prompt", &text)?;
                    (self.tokenizer.missing_prefix(&ids), ids, Some(text))
                }
            };
            let ids = [prefix.as_slice(), &own].concat();
            self.check_prompt("prompt", &ids, &options)?;
            scores += ids.len() * scores_per_token;
            if scores > ECHOED_LOGPROBS_MAX {
                return Err(ApiError::invalid(
                    "prompt",
                    format!("would echo over {ECHOED_LOGPROBS_MAX} log probabilities: send less"),
                ));
            }
            let mut echo = Echo::default();
            if scores_per_token > 0 {
                echo.offsets = [vec![0; prefix.len()], self.offsets(&own)?].concat();
            }
            if echoes {
                echo.text = text.map_or_else(|| self.decode("prompt", &own), Ok)?;
            }
            prompts.push((ids, echo));
        }
        let rules = common_rules(&options);
        self.assemble(options, rules, prompts, None, adapter)
    }

    /// Decodes the tokens of the parameter `param`, including special tokens.
    pub(crate) fn decode(&self, param: &str, ids: &[u32]) -> ApiResult<String> {
        self.check_ids(param, ids.iter().copied())?;
        self.tokenizer.decode_verbatim(ids).map_err(ApiError::internal)
    }

    fn encode(&self, param: &str, text: &str) -> ApiResult<Vec<u32>> {
        self.check_size(param, text.len())?;
        let ids = self.tokenizer.encode_verbatim(text);
        ids.map_err(|error| ApiError::invalid(param, format!("cannot be tokenized: {error}")))
    }

    /// Returns the offset of each token in the text of all tokens, in characters.
    fn offsets(&self, ids: &[u32]) -> ApiResult<Vec<usize>> {
        let (mut stream, mut offsets, mut length) = (TextStream::new(&[]), Vec::new(), 0);
        for id in ids {
            offsets.push(length);
            let text = stream.push(&self.tokenizer, *id).map_err(ApiError::internal)?;
            let skipped = self.tokenizer.skipped_text(*id).unwrap_or_default();
            length += text.chars().count() + skipped.chars().count();
        }
        Ok(offsets)
    }

    pub(super) fn compile(&self, source: &GrammarSource) -> ApiResult<Grammar> {
        let build =
            || GrammarCompiler::new(&self.tokenizer, self.vocabulary, &self.grammar_eos_ids);
        self.compiler.get_or_init(build).as_ref().map_err(ApiError::clone)?.compile(source)
    }

    fn check_size(&self, param: &str, bytes: usize) -> ApiResult<()> {
        if bytes > self.context.saturating_mul(PROMPT_BYTES_PER_TOKEN_MAX) {
            let excess = format!("but `{param}` has {bytes} bytes of text. Shorten it");
            let error = ApiError::context_exceeded(param, self.context, excess);
            // The text is not tokenized, so this number is a lower bound.
            let tokens = bytes.div_ceil(PROMPT_BYTES_PER_TOKEN_MAX);
            return Err(error.with_prompt_size(tokens, self.context));
        }
        Ok(())
    }

    fn check_ids(&self, param: &str, mut ids: impl Iterator<Item = u32>) -> ApiResult<()> {
        let size = self.vocabulary;
        ids.find(|id| *id >= size).map_or(Ok(()), |id| {
            let problem = format!("has the token id {id}, but the vocabulary has {size} tokens");
            Err(ApiError::invalid(param, problem))
        })
    }

    fn check_prompt(&self, param: &str, ids: &[u32], options: &GenerationOptions) -> ApiResult<()> {
        if ids.is_empty() {
            return Err(ApiError::invalid(param, "is empty, and this model has no BOS token"));
        }
        let required = options.tokens_max.filter(|_| !options.is_limit_flexible);
        let (prompt, completion) = (ids.len(), required.unwrap_or(1) as usize);
        if prompt >= self.context && prompt + completion > self.context {
            let excess = format!("but the prompt alone has {prompt}. Shorten it");
            let error = ApiError::context_exceeded(param, self.context, excess);
            // A prompt that fills the context exactly leaves no room for an answer.
            return Err(error.with_prompt_size(prompt, self.context.min(prompt - 1)));
        }
        if prompt + completion > self.context {
            let excess = format!(
                "but the request needs {prompt} for the prompt and {completion} for the \
                 completion. Shorten the prompt or lower `max_tokens`"
            );
            return Err(ApiError::context_exceeded(param, self.context, excess));
        }
        self.check_ids(param, ids.iter().copied())
    }

    /// Returns the EOS tokens, and the special tokens whose text contains a stop sequence. A rented
    /// machine does not look for stop sequences in special tokens, but ends an answer at these ids.
    fn stop_ids_with(&self, stops: &[String], format: Option<OutputFormat>) -> Vec<u32> {
        if stops.is_empty() || self.tokenizer.version() < FrontendVersion::V2 {
            return self.stop_ids.clone();
        }
        let matching = self.tokenizer.skipped_tokens().filter(|(id, text)| {
            *id < self.vocabulary
                && !self.stop_ids.contains(id)
                && !format
                    .is_some_and(|of| of.is_framing(text) || of.markers().calls.contains(text))
                && stops.iter().any(|stop| text.contains(stop))
        });
        let mut ids: Vec<u32> = matching.map(|(id, _)| id).collect();
        ids.sort_unstable();
        ids.truncate(STOP_TOKENS_MAX);
        [self.stop_ids.as_slice(), &ids].concat()
    }

    /// Creates `n` choices for each of the checked prompts.
    fn assemble(
        &self,
        options: GenerationOptions,
        rules: ChoiceRules,
        prompts: Vec<(Vec<u32>, Echo)>,
        grammar: Option<&Grammar>,
        adapter: Option<AdapterId>,
    ) -> ApiResult<PreparedGeneration> {
        self.check_ids("logit_bias", options.sampling.logit_bias.iter().map(|(id, _)| *id))?;
        let prompt_tokens: usize = prompts.iter().map(|(ids, _)| ids.len()).sum();
        if prompt_tokens * options.n as usize > PROMPT_TOKENS_MAX {
            let problem = format!("times the prompts' tokens must not exceed {PROMPT_TOKENS_MAX}");
            return Err(ApiError::invalid("n", problem));
        }
        let stop_ids = self.stop_ids_with(&options.stops, rules.format);
        let (is_chat, rules, mut choices) = (rules.is_chat, Arc::new(rules), Vec::new());
        for (ids, echo) in prompts {
            let room = self.context - ids.len();
            let default = if is_chat { room } else { room.min(COMPLETION_TOKENS_DEFAULT) };
            // The random stream is the index within the prompt, so that a prompt's choices do not
            // depend on the other prompts of the request.
            for stream in 0..options.n {
                let decoder = ChoiceDecoder::new(choices.len(), rules.clone(), &ids, echo.clone());
                let request = GenerationRequest {
                    prompt: ids.clone(),
                    draft: Vec::new(),
                    adapter,
                    tenant: 0,
                    tokens_max: options.tokens_max.unwrap_or(default as u32).min(room as u32),
                    stop_ids: stop_ids.clone(),
                    sampling: Sampling { stream, ..options.sampling.clone() },
                    logprobs: options.logprobs,
                    scores_prompt: !echo.offsets.is_empty(),
                    constraint: decoder
                        .constraint(grammar.map(|grammar| grammar.fork(rules.grammar_phase()))),
                    hashes_logits: false,
                };
                choices.push((request, decoder));
            }
        }
        let summary = RequestSummary {
            options,
            is_chat,
            phase: rules.phase,
            choices: choices.len(),
            prompt_tokens,
        };
        Ok(PreparedGeneration { choices, summary, rules: self.wire_rules(&rules) })
    }

    /// Returns the rules for another machine, without the grammar.
    fn wire_rules(&self, rules: &ChoiceRules) -> v1::TextRules {
        let wire = v1::TextRules { is_chat: rules.is_chat, ..Default::default() };
        // An older worker knows no output format, and would find stop sequences in the reasoning. It
        // therefore gets none, and the decoder discards the text after the first one.
        if rules.format.is_some() && (rules.stops.is_empty() || !self.tokenizer.is_extended()) {
            return wire;
        }
        let reasoning = wire_phase(rules.format, rules.phase).into();
        v1::TextRules { stops: rules.stops.to_vec(), reasoning, ..wire }
    }
}

fn common_rules(options: &GenerationOptions) -> ChoiceRules {
    ChoiceRules {
        has_logprobs: options.logprobs.is_some(),
        stops: options.stops.as_slice().into(),
        ..ChoiceRules::default()
    }
}
