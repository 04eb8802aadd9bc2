//! Lets a model reason freely before a grammar constrains its answer.

use llguidance::toktrie::{TokEnv, TokTrie};
use matrixai_inference::TokenConstraint;
use matrixai_proto::v1;
use matrixai_texts::{
    output_format::OutputFormat,
    reasoning::{REASONING_OPEN, ReasoningPhase, ReasoningSplitter},
};
use std::borrow::Cow;

/// The texts that may separate the reasoning from the answer, as a single token.
const GAPS: [&str; 2] = ["\n", "\n\n"];

pub(super) struct ReasoningGate {
    grammar: Box<dyn TokenConstraint>,
    /// Whether the grammar constrains the whole answer, and not only the text from a trigger on.
    is_total: bool,
    tokens: TokEnv,
    splitter: ReasoningSplitter,
    /// The tokens that may come next without being a part of the answer.
    exempt: Vec<u32>,
}

impl ReasoningGate {
    pub(super) fn new(
        (grammar, is_total): (Box<dyn TokenConstraint>, bool),
        tokens: TokEnv,
        phase: ReasoningPhase,
    ) -> Self {
        let exempt = ids_of(
            tokens.tok_trie(),
            if phase == ReasoningPhase::Undecided { &[REASONING_OPEN] } else { &[] },
        );
        Self { grammar, is_total, tokens, splitter: ReasoningSplitter::new(phase), exempt }
    }

    /// Returns a token's text as the decoder of the answer passes it to its own splitter.
    fn text(&self, id: u32) -> String {
        match self.tokens.tok_trie().token(id) {
            [TokTrie::SPECIAL_TOKEN_MARKER, special @ ..] if !special.is_empty() => {
                self.splitter.tag(str::from_utf8(special).ok()).into()
            }
            bytes => Cow::into_owned(String::from_utf8_lossy(bytes)),
        }
    }

    /// Forbids the tokens that would end the output without an answer, or begin the answer unchecked.
    fn mask_reasoning(&self, logits: &mut [f32]) {
        for id in self.tokens.tok_trie().eos_tokens() {
            logits[*id as usize] = f32::NEG_INFINITY;
        }
        if self.splitter.is_closing() {
            for (id, logit) in (0..).zip(logits) {
                let may_close = self.tokens.tok_trie().token(id).contains(&b'>');
                if may_close && !self.splitter.clone().push(&self.text(id)).answer.is_empty() {
                    *logit = f32::NEG_INFINITY;
                }
            }
        }
    }
}

impl TokenConstraint for ReasoningGate {
    fn mask(&mut self, logits: &mut [f32]) -> Result<(), String> {
        if self.splitter.phase() != ReasoningPhase::Reasoning {
            let kept: Vec<f32> = self.exempt.iter().map(|id| logits[*id as usize]).collect();
            self.grammar.mask(logits)?;
            self.exempt.iter().zip(kept).for_each(|(id, logit)| logits[*id as usize] = logit);
        } else if self.is_total {
            self.mask_reasoning(logits);
        }
        Ok(())
    }

    fn accept(&mut self, id: u32) -> Result<(), String> {
        let was_reasoning = self.splitter.phase() == ReasoningPhase::Reasoning;
        let is_exempt = std::mem::take(&mut self.exempt).contains(&id);
        self.splitter.push(&self.text(id));
        if was_reasoning && self.splitter.phase() == ReasoningPhase::Gap {
            self.exempt = ids_of(self.tokens.tok_trie(), &GAPS);
        }
        if was_reasoning || is_exempt { Ok(()) } else { self.grammar.accept(id) }
    }
}

/// Returns the tokens, special or not, that have exactly one of these texts.
fn ids_of(trie: &TokTrie, texts: &[&str]) -> Vec<u32> {
    let has_text = |id: &u32| {
        let bytes = trie.token(*id);
        let bytes = bytes.strip_prefix(&[TokTrie::SPECIAL_TOKEN_MARKER]).unwrap_or(bytes);
        texts.iter().any(|text| text.as_bytes() == bytes)
    };
    (0..trie.vocab_size() as u32).filter(has_text).collect()
}

pub(super) const fn wire_phase(
    format: Option<OutputFormat>,
    phase: ReasoningPhase,
) -> v1::Reasoning {
    match (format, phase) {
        (None, ReasoningPhase::Undecided) => v1::Reasoning::Optional,
        (None, ReasoningPhase::Reasoning) => v1::Reasoning::Open,
        (None, ReasoningPhase::Gap | ReasoningPhase::Answer) => v1::Reasoning::None,
        (Some(OutputFormat::Mistral), ReasoningPhase::Reasoning) => v1::Reasoning::MistralOpen,
        (Some(OutputFormat::Mistral), _) => v1::Reasoning::Mistral,
        (Some(OutputFormat::Gemma), ReasoningPhase::Reasoning) => v1::Reasoning::GemmaOpen,
        (Some(OutputFormat::Gemma), _) => v1::Reasoning::Gemma,
        (Some(OutputFormat::Harmony), _) => v1::Reasoning::Harmony,
    }
}

pub(super) const fn first_phase(wire: v1::Reasoning) -> (Option<OutputFormat>, ReasoningPhase) {
    match wire {
        v1::Reasoning::Optional => (None, ReasoningPhase::Undecided),
        v1::Reasoning::Open => (None, ReasoningPhase::Reasoning),
        v1::Reasoning::None => (None, ReasoningPhase::Answer),
        v1::Reasoning::Mistral => (Some(OutputFormat::Mistral), ReasoningPhase::Undecided),
        v1::Reasoning::MistralOpen => (Some(OutputFormat::Mistral), ReasoningPhase::Reasoning),
        v1::Reasoning::Gemma => (Some(OutputFormat::Gemma), ReasoningPhase::Undecided),
        v1::Reasoning::GemmaOpen => (Some(OutputFormat::Gemma), ReasoningPhase::Reasoning),
        v1::Reasoning::Harmony => (Some(OutputFormat::Harmony), ReasoningPhase::Undecided),
    }
}
