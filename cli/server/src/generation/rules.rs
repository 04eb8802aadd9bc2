//! Applies a request's grammar and stop sequences beside an engine that knows only tokens, such as
//! that of a rented machine.

use crate::generation::{
    choice::{ChoiceDecoder, ChoiceRules, Echo},
    frontend::Frontend,
    grammar::{GrammarSource, refusal_during_generation},
    reasoning_gate::first_phase,
};
use matrixai_answers::text::{PROCESS_FAILED, TextConstraints};
use matrixai_inference::{ScoredToken, TokenConstraint};
use matrixai_proto::v1;
use matrixai_texts::tokenizer::ModelTokenizer;
use std::{fmt, sync::Arc};

/// The constraints of one decoder's requests.
pub(crate) struct FrontendRules(pub(crate) Arc<Frontend>);

/// A grammar and a decoder that watches for stop sequences.
struct RuleConstraint {
    grammar: Option<Box<dyn TokenConstraint>>,
    decoder: ChoiceDecoder,
    tokenizer: Arc<ModelTokenizer>,
}

impl TextConstraints for FrontendRules {
    fn constraint(
        &self,
        rules: &v1::TextRules,
        prompt: &[u32],
    ) -> Result<Box<dyn TokenConstraint>, String> {
        let grammar = GrammarSource::of_rules(rules).map(|source| self.0.compile(&source));
        let grammar = grammar.transpose().map_err(|error| match error.status {
            // An internal error may not occur on another machine, so it must not become an answer.
            500.. => PROCESS_FAILED.to_owned(),
            _ => refusal_during_generation(error),
        })?;
        let (is_chat, stops) = (rules.is_chat, rules.stops.as_slice().into());
        let (format, phase) = first_phase(rules.reasoning());
        let rules =
            Arc::new(ChoiceRules { is_chat, format, phase, stops, ..ChoiceRules::default() });
        Ok(Box::new(RuleConstraint {
            grammar: grammar.as_ref().map(|grammar| grammar.fork(rules.grammar_phase())),
            decoder: ChoiceDecoder::new(0, rules, prompt, Echo::default()),
            tokenizer: Arc::clone(&self.0.tokenizer),
        }))
    }
}

impl fmt::Debug for FrontendRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FrontendRules")
    }
}

impl TokenConstraint for RuleConstraint {
    fn mask(&mut self, logits: &mut [f32]) -> Result<(), String> {
        self.grammar.as_mut().map_or(Ok(()), |grammar| grammar.mask(logits))
    }

    fn accept(&mut self, id: u32) -> Result<(), String> {
        let token = ScoredToken { id, logprob: None, top: Vec::new() };
        self.decoder.push(&self.tokenizer, token).map_err(|error| error.message)?;
        if self.decoder.is_stopped() {
            return Err("the text has reached a stop sequence".to_owned());
        }
        self.grammar.as_mut().map_or(Ok(()), |grammar| grammar.accept(id))
    }
}
