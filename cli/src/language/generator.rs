//! Generates text from a saved model, one token at a time.

use super::{memory, sampling::Sampler};
use crate::inputs;
use matrixai_client::{Error, Result, training::language::Pretrained};
use matrixai_language::transformer::{KvCache, Transformer};
use matrixai_protocol::language::SEQUENCE_MAX;
use matrixai_texts::{
    TextError,
    records::{ChatMessage, SYSTEM, USER},
    tokenizer::ModelTokenizer,
};
use std::path::Path;

/// The sampling temperature that [`generate_sample`] uses.
const SAMPLE_TEMPERATURE: f64 = 0.3;
const SAMPLE_TOKENS_MAX: u32 = 128;
/// The number of prompt tokens in one prefill chunk. Activation memory grows with this number.
const PREFILL_CHUNK_TOKENS: usize = 256;
/// The maximum number of tokens buffered while a multi-byte character is incomplete.
const PENDING_TOKENS_MAX: usize = 16;

pub(crate) struct Generator {
    model: Transformer,
    tokenizer: ModelTokenizer,
    vocabulary: u32,
    /// The model's context length in tokens.
    context: usize,
}

pub(crate) struct Prompt {
    pub(crate) ids: Vec<u32>,
    /// Whether the prompt uses the chat template. Otherwise the model continues it as plain text.
    pub(crate) is_chat: bool,
}

#[derive(Default)]
pub(crate) struct Generation {
    /// The generated text. Neither `text` nor `ids` includes the prompt or the EOS token.
    pub(crate) text: String,
    pub(crate) ids: Vec<u32>,
    /// Whether the model produced an end-of-sequence (EOS) token.
    pub(crate) reached_eos: bool,
}

/// Generates a deterministic, low-temperature sample from the model in `directory`. An empty prompt
/// starts a new text.
pub(crate) fn generate_sample(directory: &Path, prompt: &str) -> Result<String> {
    let mut generator =
        Generator::open(&Path::new(".").join(directory).to_string_lossy(), None, None)?;
    let encoded = generator.prompt(None, prompt, false)?;
    let generation = generator.generate(
        &encoded,
        &mut Sampler::new(SAMPLE_TEMPERATURE, 1.0, 0)?,
        SAMPLE_TOKENS_MAX,
        &mut |_| (),
    )?;
    Ok(if encoded.is_chat { generation.text } else { format!("{prompt}{}", generation.text) })
}

impl Generator {
    pub(crate) fn open(name: &str, revision: Option<&str>, threads: Option<u16>) -> Result<Self> {
        let saved = Pretrained::open(Some(name), revision, None, &inputs::reader())?;
        let tokenizer = saved.tokenizer()?;
        // Memory is needed for the f32 weights, their packed copy for matrix products, and the
        // half-precision file.
        memory::check_memory(10 * saved.decoder().parameters(), "use a smaller model")?;
        let (model, context) =
            (saved.load(threads)?, saved.decoder().positions.min(SEQUENCE_MAX) as usize);
        Ok(Self { model, tokenizer, vocabulary: saved.decoder().vocabulary, context })
    }

    /// Tokenizes a prompt with the model's chat template. The text is treated as plain text to
    /// continue if `raw` is set, the text is empty or the model has no template.
    pub(crate) fn prompt(&mut self, system: Option<&str>, text: &str, raw: bool) -> Result<Prompt> {
        let is_chat = self.tokenizer.has_template() && !raw && !text.is_empty();
        let chat: Vec<_> = system
            .map(|system| ChatMessage::new(SYSTEM, system))
            .into_iter()
            .chain([ChatMessage::new(USER, text)])
            .collect();
        let ids = if is_chat {
            self.tokenizer.encode_chat(&chat)
        } else {
            self.tokenizer.encode_text(text)
        }
        .map_err(usage_error)?;
        Err(Error::usage(match ids.len() {
            _ if system.is_some() && !is_chat => {
                "--system needs a prompt, and a model with a chat template".to_owned()
            }
            0 => "this model has no BOS token to start from: give it a prompt".to_owned(),
            tokens if tokens > self.context => {
                format!(
                    "the prompt has {tokens} tokens, but the model's context length is {}",
                    self.context
                )
            }
            _ if ids.iter().any(|id| *id >= self.vocabulary) => {
                "the tokenizer produced tokens outside the model's vocabulary".to_owned()
            }
            _ => return Ok(Prompt { ids, is_chat }),
        }))
    }

    /// Generates until an EOS token or `tokens_max` tokens. `on_text` receives the text
    /// incrementally, in whole characters.
    pub(crate) fn generate(
        &mut self,
        prompt: &Prompt,
        sampler: &mut Sampler,
        tokens_max: u32,
        on_text: &mut dyn FnMut(&str),
    ) -> Result<Generation> {
        let (mut ids, mut kv_cache, mut generation) =
            (prompt.ids.clone(), KvCache::default(), Generation::default());
        // These are ranges of `ids`: the tokens in the KV cache, and the tokens whose text was
        // emitted last.
        let (mut cached, mut emitted) = (0..0, 0..ids.len());
        for remaining in (0..tokens_max).rev() {
            if ids.len() - cached.start > self.context {
                // The context is full, so the KV cache is rebuilt from its later half.
                let start = ids.len() - self.context.div_ceil(2);
                (kv_cache, cached) = (KvCache::default(), start..start);
            }
            let mut logits = Vec::new();
            for part in ids[cached.end..].chunks(PREFILL_CHUNK_TOKENS) {
                logits = self.model.logits(&mut kv_cache, part);
            }
            cached.end = ids.len();
            let id = sampler.sample(&logits).ok_or_else(|| {
                Error::refused("the model produced non-finite logits: its training has diverged")
            })?;
            generation.reached_eos = self.tokenizer.eos_ids().contains(&id);
            ids.extend((!generation.reached_eos).then_some(id));

            // Whether a token starts with a space can depend on the preceding tokens, so they are
            // decoded together.
            let before = self.tokenizer.decode(&ids[emitted.clone()]).map_err(usage_error)?;
            let text = self.tokenizer.decode(&ids[emitted.start..]).map_err(usage_error)?;
            let unfinished =
                text.ends_with('\u{fffd}') && ids.len() - emitted.end < PENDING_TOKENS_MAX;
            if !unfinished || generation.reached_eos || remaining == 0 {
                let new: String = text.chars().skip(before.chars().count()).collect();
                let new = if prompt.is_chat && generation.text.is_empty() {
                    new.trim_start_matches(' ')
                } else {
                    &new
                };
                on_text(new);
                generation.text.push_str(new);
                emitted = emitted.end..ids.len();
            }
            if generation.reached_eos {
                break;
            }
        }
        generation.ids = ids.split_off(prompt.ids.len());
        Ok(generation)
    }
}

fn usage_error(error: TextError) -> Error {
    Error::usage(error.to_string())
}
