//! Generates text from a saved model with the inference engine, for one prompt at a time.

use super::{memory, resources};
use crate::inputs;
use matrixai_client::{
    Error, Result,
    training::{InputReader, language::Pretrained},
};
use matrixai_devices::DeviceChoice;
use matrixai_inference::{
    AdapterId, EngineEvent, EngineLimits, FinishReason, GenerationRequest, InferenceEngine,
    Sampling, kv_cache_bytes,
};
use matrixai_kernels::Unthrottled;
use matrixai_protocol::language::{Decoder, SEQUENCE_MAX};
use matrixai_texts::{
    TemplateSettings,
    reasoning::{ReasoningPhase, SplitText},
    records::{ChatMessage, SYSTEM, USER},
    splitter::OutputSplitter,
    stream::TextStream,
    tokenizer::ModelTokenizer,
};
use std::{ops::ControlFlow, path::Path};

/// The sampling temperature that [`generate_sample`] uses.
const SAMPLE_TEMPERATURE: f64 = 0.3;
const SAMPLE_TOKENS_MAX: u32 = 128;

pub(crate) struct Generator {
    engine: InferenceEngine,
    adapter: Option<AdapterId>,
    tokenizer: ModelTokenizer,
    pub(crate) template: TemplateSettings,
    decoder: Decoder,
    /// The model's context length in tokens.
    context: usize,
    /// The size up to which the KV cache is known to fit into memory, in bytes.
    checked_kv_cache_bytes: u64,
}

pub(crate) struct Prompt {
    pub(crate) ids: Vec<u32>,
    /// Whether the prompt uses the chat template. Otherwise the model continues it as plain text.
    pub(crate) is_chat: bool,
    phase: ReasoningPhase,
}

#[derive(Default)]
pub(crate) struct Generation {
    /// The generated text. Neither `text` nor `ids` includes the prompt or the EOS token.
    pub(crate) text: SplitText,
    pub(crate) ids: Vec<u32>,
    /// Whether the model produced an end-of-sequence (EOS) token.
    pub(crate) reached_eos: bool,
}

/// Returns the sampling settings for the options `--temperature`, `--top-p` and `--seed`.
pub(crate) fn sampling(temperature: f64, top_p: f64, seed: u64) -> Result<Sampling> {
    for (option, value, max) in [("temperature", temperature, 100.0), ("top-p", top_p, 1.0)] {
        if !(0.0..=max).contains(&value) {
            return Err(Error::usage(format!("--{option} is {value}, and must be 0 to {max}")));
        }
    }
    Ok(Sampling { temperature, top_p, seed, ..Sampling::default() })
}

/// Generates a deterministic, low-temperature sample from the model in `directory`. An empty prompt
/// starts a new text.
pub(crate) fn generate_sample(directory: &Path, prompt: &str) -> Result<String> {
    // The sample has its own sampling settings, so notices about the model's are not shown.
    let mut generator = Generator::open_with(
        &InputReader::new(""),
        &Path::new(".").join(directory).to_string_lossy(),
        None,
        (Some(DeviceChoice::Cpu), None),
    )?;
    let encoded = generator.prompt(None, prompt, false)?;
    let generation = generator.generate(
        &encoded,
        &sampling(SAMPLE_TEMPERATURE, 1.0, 0)?,
        SAMPLE_TOKENS_MAX,
        &mut |_| ControlFlow::Continue(()),
    )?;
    Ok(if encoded.is_chat {
        generation.text.answer
    } else {
        format!("{prompt}{}", generation.text.answer)
    })
}

impl Generator {
    pub(crate) fn open(
        name: &str,
        revision: Option<&str>,
        resources: (Option<DeviceChoice>, Option<u16>),
    ) -> Result<Self> {
        Self::open_with(&inputs::reader(), name, revision, resources)
    }

    fn open_with(
        reader: &InputReader,
        name: &str,
        revision: Option<&str>,
        (device, threads): (Option<DeviceChoice>, Option<u16>),
    ) -> Result<Self> {
        let saved = Pretrained::open(Some(name), revision, None, reader)?;
        let tokenizer = saved.tokenizer()?;
        saved.report_unapplied_settings(reader);
        resources::check_weights_fit(&saved)?;
        let decoder = saved.decoder().clone();
        let context = decoder.positions.min(SEQUENCE_MAX) as usize;
        let limits = EngineLimits {
            context,
            kv_cache_bytes: kv_cache_bytes(&decoder, context),
            batch_sequences: 1,
            batch_tokens: resources::BATCH_TOKENS,
            reuses_prefixes: true,
        };
        let (engine, adapter) = resources::on_device(device, |device| {
            let (model, adapter) = saved.open_model_on(device)?;
            let engine = InferenceEngine::new(model, resources::thread_pool(threads), limits);
            Ok((engine.map_err(usage_error)?, adapter))
        })?;
        Ok(Self {
            engine,
            adapter,
            tokenizer,
            template: TemplateSettings::default(),
            decoder,
            context,
            checked_kv_cache_bytes: 0,
        })
    }

    /// Returns the model's context length in tokens.
    pub(crate) const fn context(&self) -> usize {
        self.context
    }

    pub(crate) const fn has_template(&self) -> bool {
        self.tokenizer.has_template()
    }

    /// Tokenizes a prompt with the model's chat template. The text is treated as plain text to
    /// continue if `raw` is set, the text is empty or the model has no template.
    pub(crate) fn prompt(&mut self, system: Option<&str>, text: &str, raw: bool) -> Result<Prompt> {
        let is_chat = self.has_template() && !raw && !text.is_empty();
        let prompt = if is_chat {
            let system = system.map(|system| ChatMessage::new(SYSTEM, system));
            self.encode_chat(&Vec::from_iter(
                system.into_iter().chain([ChatMessage::new(USER, text)]),
            ))?
        } else if system.is_some() {
            return Err(Error::usage("--system needs a prompt, and a model with a chat template"));
        } else {
            Prompt {
                ids: self.tokenizer.encode_text(text).map_err(usage_error)?,
                is_chat,
                phase: ReasoningPhase::Answer,
            }
        };
        self.check(&prompt).map(|()| prompt)
    }

    /// Tokenizes a chat for the model to answer. The result may be too long, which [`Self::check`]
    /// reports.
    pub(crate) fn encode_chat(&mut self, chat: &[ChatMessage]) -> Result<Prompt> {
        let (ids, phase) = self.tokenizer.encode_chat(chat, &self.template).map_err(usage_error)?;
        Ok(Prompt { ids, is_chat: true, phase })
    }

    /// Fails unless the model can take the prompt.
    pub(crate) fn check(&self, prompt: &Prompt) -> Result<()> {
        Err(Error::usage(match prompt.ids.len() {
            0 => "this model has no BOS token to start from: give it a prompt".to_owned(),
            tokens if tokens > self.context => {
                format!(
                    "the prompt has {tokens} tokens, but the model's context length is {}",
                    self.context
                )
            }
            _ if prompt.ids.iter().any(|id| *id >= self.decoder.vocabulary) => {
                "the tokenizer produced tokens outside the model's vocabulary".to_owned()
            }
            _ => return Ok(()),
        }))
    }

    /// Generates until an EOS token or `tokens_max` tokens. `on_text` is called after every token
    /// with the new text, in whole characters, and can end the generation early.
    pub(crate) fn generate(
        &mut self,
        prompt: &Prompt,
        sampling: &Sampling,
        tokens_max: u32,
        on_text: &mut dyn FnMut(&SplitText) -> ControlFlow<()>,
    ) -> Result<Generation> {
        self.check_kv_cache_fits(prompt.ids.len() + tokens_max as usize)?;
        let (mut ids, mut stream) = (prompt.ids.clone(), TextStream::new(&prompt.ids));
        let (mut text, mut reached_eos) = (SplitText::default(), false);
        let format = self.tokenizer.output_format().filter(|_| prompt.is_chat);
        let mut splitter = OutputSplitter::new(format, prompt.phase);
        let mut emit = |mut new: SplitText| {
            if prompt.is_chat && text.answer.is_empty() {
                new.answer = new.answer.trim_start_matches(' ').to_owned();
            }
            text.append(&new);
            on_text(&new)
        };
        // The model sees the tokens from `start` on.
        let (mut start, mut generated, mut is_stopped) = (0, 0, false);
        while generated < tokens_max && !reached_eos && !is_stopped {
            let request = GenerationRequest {
                prompt: ids[start..].to_vec(),
                adapter: self.adapter,
                tokens_max: tokens_max - generated,
                stop_ids: self.tokenizer.eos_ids().to_vec(),
                sampling: Sampling { first_draw: generated, ..sampling.clone() },
                ..GenerationRequest::default()
            };
            let tokenizer = &self.tokenizer;
            run(&mut self.engine, request, |id| {
                reached_eos = tokenizer.eos_ids().contains(&id);
                if !reached_eos {
                    ids.push(id);
                    generated += 1;
                    let new = stream.push(tokenizer, id).map_err(usage_error)?;
                    is_stopped = emit(splitter.push(tokenizer, id, &new)).is_break();
                }
                Ok(if is_stopped { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
            // If the generation goes on, the context is full, and its later half is kept.
            start = ids.len().saturating_sub(self.context.div_ceil(2));
        }
        let (rest, _) = splitter.finish(&stream.finish(&self.tokenizer).map_err(usage_error)?);
        let _ = emit(rest);
        Ok(Generation { text, ids: ids.split_off(prompt.ids.len()), reached_eos })
    }

    /// Fails if the KV cache cannot grow to hold `tokens` tokens, or a full context if that is
    /// less.
    fn check_kv_cache_fits(&mut self, tokens: usize) -> Result<()> {
        let bytes = kv_cache_bytes(&self.decoder, tokens.min(self.context));
        if bytes > self.checked_kv_cache_bytes {
            let growth = bytes - self.checked_kv_cache_bytes;
            memory::check_memory(growth, "shorten the prompt, or lower --max-tokens")?;
            self.checked_kv_cache_bytes = bytes;
        }
        Ok(())
    }
}

/// Runs one request until it finishes or `on_token` ends it. The engine is idle afterwards, also
/// after an error.
fn run(
    engine: &mut InferenceEngine,
    request: GenerationRequest,
    mut on_token: impl FnMut(u32) -> Result<ControlFlow<()>>,
) -> Result<()> {
    let id = engine.submit(request).map_err(usage_error)?;
    while !engine.is_idle() {
        let Ok(events) = engine.step(&mut Unthrottled) else { break };
        for event in events {
            match event {
                EngineEvent::Token { token, .. } => match on_token(token.id) {
                    Ok(ControlFlow::Continue(())) => {}
                    ended => {
                        engine.cancel(id);
                        return ended.map(drop);
                    }
                },
                EngineEvent::Finished { reason: FinishReason::Failed(_), .. } => {
                    // A request without a constraint can fail for no other reason.
                    return Err(Error::refused(
                        "the model produced non-finite logits: its training has diverged, or its \
                         weight files are damaged",
                    ));
                }
                EngineEvent::Prompt { .. } | EngineEvent::Finished { .. } => {}
            }
        }
    }
    // Only the failure of a GPU stops an unthrottled step.
    engine.model().confirm().map_err(|error| resources::device_error(&error))
}

fn usage_error(error: impl ToString) -> Error {
    Error::usage(error.to_string())
}
