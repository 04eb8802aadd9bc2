//! A saved model that writes text, token by token.

use super::{loading, pretrained::Pretrained, sampling::Sampler};
use crate::error::{CliError, Result};
use matrixai_language::transformer::{Past, Transformer};
use matrixai_protocol::language::SEQUENCE_MAX;
use matrixai_texts::{
    TextFault,
    records::{ChatMessage, SYSTEM, USER},
    tokenizer::ModelTokenizer,
};
use std::path::Path;

/// What [`tell`] writes with.
const TOLD_TEMPERATURE: f64 = 0.3;
const TOLD_TOKENS_MAX: u32 = 128;
/// Tokens of a prompt that are computed at once: memory grows with them.
const TOKENS_AT_ONCE: usize = 256;
/// Tokens that wait at most for the rest of a character.
const WAITING_TOKENS_MAX: usize = 16;

pub(crate) struct Speaker {
    model: Transformer,
    tokenizer: ModelTokenizer,
    vocabulary: u32,
    /// Tokens that it sees at most.
    context: usize,
}

pub(crate) struct Prompt {
    pub(crate) ids: Vec<u32>,
    /// Whether the model answers it; else it continues it.
    pub(crate) is_chat: bool,
}

#[derive(Default)]
pub(crate) struct Speech {
    /// Both without the prompt and the end mark.
    pub(crate) text: String,
    pub(crate) ids: Vec<u32>,
    /// Whether the model wrote its end mark.
    pub(crate) ended: bool,
}

/// A text of the model in this folder at a low temperature, always the same; an empty prompt begins a new example.
pub(crate) fn tell(folder: &Path, prompt: &str) -> Result<String> {
    let mut speaker = Speaker::open(&Path::new(".").join(folder).to_string_lossy(), None, None)?;
    let read = speaker.prompt(None, prompt, false)?;
    let speech = speaker.speak(&read, &mut Sampler::new(TOLD_TEMPERATURE, 1.0, 0)?, TOLD_TOKENS_MAX, &mut |_| ())?;
    Ok(if read.is_chat { speech.text } else { format!("{prompt}{}", speech.text) })
}

impl Speaker {
    pub(crate) fn open(name: &str, revision: Option<&str>, threads: Option<u16>) -> Result<Self> {
        let saved = Pretrained::open(Some(name), revision, None)?;
        let tokenizer = saved.tokenizer()?;
        // The weights as f32, once more packed for products, and their file in half precision.
        loading::check_memory(10 * saved.decoder.parameters(), "take a smaller model")?;
        let (model, context) =
            (loading::load_saved(&saved, threads)?, saved.decoder.positions.min(SEQUENCE_MAX) as usize);
        Ok(Self { model, tokenizer, vocabulary: saved.decoder.vocabulary, context })
    }

    /// A question in the model's chat template; `raw`, empty or without a template, the beginning of a text.
    pub(crate) fn prompt(&mut self, system: Option<&str>, text: &str, raw: bool) -> Result<Prompt> {
        let is_chat = self.tokenizer.has_template() && !raw && !text.is_empty();
        let chat: Vec<_> = system
            .map(|system| ChatMessage::new(SYSTEM, system))
            .into_iter()
            .chain([ChatMessage::new(USER, text)])
            .collect();
        let ids =
            if is_chat { self.tokenizer.question(&chat) } else { self.tokenizer.beginning(text) }.map_err(unusable)?;
        Err(CliError::usage(match ids.len() {
            _ if system.is_some() && !is_chat => "--system needs a prompt, and a model with a chat template".to_owned(),
            0 => "this model has no mark to begin a text with: give it a prompt".to_owned(),
            tokens if tokens > self.context => {
                format!("the prompt has {tokens} tokens, and the model takes {} at most", self.context)
            }
            _ if ids.iter().any(|id| *id >= self.vocabulary) => {
                "the tokenizer has tokens that the model lacks".to_owned()
            }
            _ => return Ok(Prompt { ids, is_chat }),
        }))
    }

    /// Writes until the end mark or `tokens_max`; `hear` gets the text as it grows, in whole characters.
    pub(crate) fn speak(
        &mut self,
        prompt: &Prompt,
        sampler: &mut Sampler,
        tokens_max: u32,
        hear: &mut dyn FnMut(&str),
    ) -> Result<Speech> {
        let (mut ids, mut past, mut speech) = (prompt.ids.clone(), Past::default(), Speech::default());
        // Of the ids: those that `past` holds, and those whose text came last.
        let (mut seen, mut said) = (0..0, 0..ids.len());
        for left in (0..tokens_max).rev() {
            if ids.len() - seen.start > self.context {
                // The model has no position for more: it goes on from the later half.
                let start = ids.len() - self.context.div_ceil(2);
                (past, seen) = (Past::default(), start..start);
            }
            let mut logits = Vec::new();
            for part in ids[seen.end..].chunks(TOKENS_AT_ONCE) {
                logits = self.model.logits(&mut past, part);
            }
            seen.end = ids.len();
            let id = sampler
                .choose(&logits)
                .ok_or_else(|| CliError::refused("the model's numbers overflow: its training has diverged"))?;
            speech.ended = self.tokenizer.ends().contains(&id);
            ids.extend((!speech.ended).then_some(id));

            // Whether a token begins with a space may depend on those before it, so they are decoded along with it.
            let before = self.tokenizer.text(&ids[said.clone()]).map_err(unusable)?;
            let text = self.tokenizer.text(&ids[said.start..]).map_err(unusable)?;
            let unfinished = text.ends_with('\u{fffd}') && ids.len() - said.end < WAITING_TOKENS_MAX;
            if !unfinished || speech.ended || left == 0 {
                let new: String = text.chars().skip(before.chars().count()).collect();
                let new = if prompt.is_chat && speech.text.is_empty() { new.trim_start_matches(' ') } else { &new };
                hear(new);
                speech.text.push_str(new);
                said = said.end..ids.len();
            }
            if speech.ended {
                break;
            }
        }
        speech.ids = ids.split_off(prompt.ids.len());
        Ok(speech)
    }
}

fn unusable(fault: TextFault) -> CliError {
    CliError::usage(fault.to_string())
}
