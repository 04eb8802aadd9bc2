//! The history of a conversation with a model, which is trimmed to the model's context length.

use super::generator::{Generator, Prompt};
use matrixai_client::{Error, Result};
use matrixai_texts::records::{ASSISTANT, ChatMessage, SYSTEM, USER};

pub(crate) struct Conversation {
    system: Option<ChatMessage>,
    /// The user's messages, each with the model's answer, oldest first.
    turns: Vec<[ChatMessage; 2]>,
}

impl Conversation {
    pub(crate) fn new(generator: &Generator, system: Option<&str>) -> Result<Self> {
        if !generator.has_template() {
            return Err(Error::usage(
                "--chat needs a model with a chat template, and this model only continues texts: \
                 give it a prompt instead",
            ));
        }
        Ok(Self { system: system.map(|text| ChatMessage::new(SYSTEM, text)), turns: Vec::new() })
    }

    /// Returns the prompt for the answer to `message`, and the number of earlier turns that were
    /// dropped to leave room for `answer_tokens`. After an error, the history is unchanged.
    pub(crate) fn prompt(
        &mut self,
        generator: &mut Generator,
        message: &str,
        answer_tokens: u32,
    ) -> Result<(Prompt, usize)> {
        let context = generator.context();
        let tokens_max = context - (answer_tokens as usize).min(context / 2);
        let mut encode = |dropped: usize| {
            let history = self.system.iter().chain(self.turns[dropped..].iter().flatten()).cloned();
            generator.encode_chat(&Vec::from_iter(history.chain([ChatMessage::new(USER, message)])))
        };
        let (mut prompt, mut dropped) = (encode(0)?, 0);
        // Dropping a turn changes the prefix, so the whole history has to be processed again.
        // Freeing a quarter of the room at once keeps that from happening at every turn.
        if prompt.ids.len() > tokens_max {
            while prompt.ids.len() > tokens_max - tokens_max / 4 && dropped < self.turns.len() {
                dropped += 1;
                prompt = encode(dropped)?;
            }
        }
        generator.check(&prompt)?;
        self.turns.drain(..dropped);
        Ok((prompt, dropped))
    }

    pub(crate) fn add_turn(&mut self, message: &str, answer: &str) {
        self.turns.push([ChatMessage::new(USER, message), ChatMessage::new(ASSISTANT, answer)]);
    }
}
