//! Turns text records into a dataset: it tokenizes them, builds the loss masks, truncates long
//! examples and splits off the validation set. Examples are never packed together.

use crate::{
    answers::RenderedChat,
    error::{ExamplePosition, Result, TextError, quoted},
    records::{Chat, Passage, TextRecord},
    report::Tally,
    template::{ChatTemplate, on_large_stack},
    tokenizer::ModelTokenizer,
};
use matrixai_language::tokens::{Example, TokenDataset};
use matrixai_protocol::{Hash, philox::Draw, sha256};

/// The tokenized examples in file order, with statistics on how they were fitted to the sequence
/// length.
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Tokenized {
    #[serde(skip)]
    pub(crate) examples: Vec<(Vec<u32>, Vec<bool>)>,
    /// The number of training examples that were truncated because they were too long.
    pub truncated: usize,
    /// The number of paragraphs that were split into several examples.
    pub split: usize,
    /// The records that were skipped because their answer starts beyond the sequence length, so
    /// that no token contributes to the loss.
    pub left_out: Tally,
    /// Chats whose last answer is trained as written, although the template would rewrite it.
    pub verbatim: Tally,
    /// Chats with an earlier answer that the template rewrites, and that is therefore context only.
    pub rewritten: Tally,
}

impl Tokenized {
    /// Tokenizes records into examples of at most `sequence` (at least 1) input tokens.
    ///
    /// # Errors
    /// Names the line on which the template or the tokenizer fails.
    pub fn of_records(
        records: &[TextRecord],
        tokenizer: &mut ModelTokenizer,
        sequence: usize,
    ) -> Result<Self> {
        on_large_stack(|| Self::tokenize_records(records, tokenizer, sequence))
    }

    fn tokenize_records(
        records: &[TextRecord],
        tokenizer: &mut ModelTokenizer,
        sequence: usize,
    ) -> Result<Self> {
        let (mut all, mut template) = (Self::default(), None);
        for record in records {
            let (ids, mut loss_mask) =
                all.tokenize((&record.passage, record.position), &mut template, tokenizer)?;
            let inputs = ids.len().saturating_sub(1);
            if inputs > sequence && matches!(record.passage, Passage::Prose(_)) {
                all.split += 1;
                // The pieces have similar lengths, so that the last one is not very short.
                all.push_pieces(&ids, inputs.div_ceil(inputs.div_ceil(sequence)));
                continue;
            }
            loss_mask.truncate(sequence + 1);
            match loss_mask.iter().rposition(|counts| *counts) {
                Some(last) => {
                    all.truncated += usize::from(inputs > sequence);
                    all.examples.push((ids[..=last].to_vec(), loss_mask[..=last].to_vec()));
                }
                None => all.left_out.add(record.position),
            }
        }
        Ok(all)
    }

    /// Tokenizes the chosen answers in `records` and the rejected ones as pairs, in which the prompt and
    /// either answer have at most `sequence` input tokens.
    ///
    /// # Errors
    /// Names the line on which the template or the tokenizer fails.
    pub fn of_pairs(
        (records, rejected): (&[TextRecord], &[Passage]),
        tokenizer: &mut ModelTokenizer,
        sequence: usize,
    ) -> Result<Self> {
        on_large_stack(|| {
            let (mut all, mut template) = (Self::default(), None);
            for (TextRecord { passage, position }, rejected) in records.iter().zip(rejected) {
                let (mut chosen, chosen_mask) =
                    all.tokenize((passage, *position), &mut template, tokenizer)?;
                let (mut rejected, rejected_mask) =
                    Self::default().tokenize((rejected, *position), &mut template, tokenizer)?;
                if chosen.first() != rejected.first() {
                    let start = tokenizer.encode_text("")?;
                    [chosen, rejected] = [chosen, rejected].map(|ids| [&start[..], &ids].concat());
                }
                let is_truncated = chosen.len().max(rejected.len()) > sequence + 1;
                [&mut chosen, &mut rejected].into_iter().for_each(|ids| ids.truncate(sequence + 1));
                let common = chosen.iter().zip(&rejected).take_while(|(a, b)| a == b).count();
                let answer_start = |mask: &[bool]| match passage {
                    Passage::Chat(_) | Passage::Continuation { .. } => {
                        mask.iter().take_while(|counts| !**counts).count()
                    }
                    Passage::Prose(_) | Passage::Text(_) => common,
                };
                let prompt =
                    common.min(answer_start(&chosen_mask)).min(answer_start(&rejected_mask));
                if chosen == rejected || !(1..chosen.len().min(rejected.len())).contains(&prompt) {
                    all.left_out.add(*position);
                    continue;
                }
                all.truncated += usize::from(is_truncated);
                let first = (0..).zip(chosen).map(|(index, id)| (id, index >= prompt));
                let second = (0..).zip(&rejected[prompt - 1..]).map(|(index, id)| (*id, index > 0));
                all.examples.push(first.chain(second).unzip());
            }
            Ok(all)
        })
    }

    /// Returns a passage's tokens and loss mask. The template is compiled when a chat first needs it.
    fn tokenize(
        &mut self,
        (passage, position): (&Passage, ExamplePosition),
        template: &mut Option<ChatTemplate>,
        tokenizer: &mut ModelTokenizer,
    ) -> Result<(Vec<u32>, Vec<bool>)> {
        let tokens = match (passage, template) {
            (Passage::Prose(text) | Passage::Text(text), _) => tokenize_text(text, tokenizer),
            (Passage::Continuation { prompt, answer }, _) => {
                tokenize_continuation(prompt, answer, tokenizer)
            }
            (Passage::Chat(chat), Some(template)) => {
                self.tokenize_chat(chat, position, template, tokenizer)
            }
            (Passage::Chat(chat), unread) => {
                self.tokenize_chat(chat, position, unread.insert(tokenizer.template()?), tokenizer)
            }
        };
        tokens.map_err(|error| error.at(position))
    }

    /// Builds one batch from a text of `batch` · `sequence` + 1 token ids. Without `sequence`, as
    /// many ids as possible are used. Also returns the number of unused ids.
    ///
    /// # Errors
    /// Fails if a word is not a token id or there are too few ids.
    pub fn of_ids(text: &str, batch: usize, sequence: Option<usize>) -> Result<(Self, usize)> {
        let mut ids: Vec<u32> = Vec::new();
        for (line, text) in (1..).zip(text.lines()) {
            for word in text.split_whitespace() {
                ids.push(word.parse().map_err(|_| {
                    TextError::new(format!("{:?} is not a token id", quoted(word)))
                        .at(ExamplePosition::Line(line))
                })?);
            }
        }
        let sequence = sequence.unwrap_or(ids.len().saturating_sub(1) / batch.max(1)).max(1);
        let (found, needed) = (ids.len(), batch * sequence + 1);
        if found < needed {
            return Err(TextError::new(format!(
                "the file has {found} ids, but a batch of {batch} × {sequence} tokens needs \
                 {needed}"
            )));
        }
        let mut all = Self::default();
        all.push_pieces(&ids[..needed], sequence);
        Ok((all, found - needed))
    }

    pub fn iter(&self) -> impl Iterator<Item = Example<'_>> {
        self.examples.iter().map(|(ids, loss_mask)| Example { ids, loss_mask })
    }

    /// Adds the statistics of a later part of the data, but not its examples.
    pub fn merge_statistics(&mut self, part: &Self, place: crate::report::PartPlace) {
        self.truncated += part.truncated;
        self.split += part.split;
        self.left_out.merge(&part.left_out, place);
        self.verbatim.merge(&part.verbatim, place);
        self.rewritten.merge(&part.rewritten, place);
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.examples.len()
    }

    /// Returns the number of input tokens in the longest example.
    #[must_use]
    pub fn longest(&self) -> usize {
        self.examples.iter().map(|(ids, _)| ids.len() - 1).max().unwrap_or(0)
    }

    #[must_use]
    pub fn highest_id(&self) -> u32 {
        self.examples.iter().flat_map(|(ids, _)| ids).copied().max().unwrap_or(0)
    }

    /// Builds the dataset, moving `validation_size` examples chosen by `seed` to its end as the
    /// validation set. `source` is the hash of the data file.
    ///
    /// # Errors
    /// Fails if no example is left to train on.
    pub fn to_dataset(
        &self,
        validation_size: usize,
        seed: u64,
        source: Hash,
    ) -> Result<TokenDataset> {
        let examples = (self.order(validation_size, seed).into_iter())
            .map(|position| &self.examples[position])
            .map(|(ids, loss_mask)| Example { ids, loss_mask });
        TokenDataset::new(examples, validation_size, source).map_err(TextError::new)
    }

    /// Returns the position of each example of [`Tokenized::to_dataset`] among those of the file.
    #[must_use]
    pub fn order(&self, validation_size: usize, seed: u64) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.count()).collect();
        Draw::new(&sha256(&[b"MatrixAI/held-back/v1", &seed.to_le_bytes()]), 0).shuffle(&mut order);
        let (trained_on, rest) = order.split_at_mut(self.count().saturating_sub(validation_size));
        trained_on.sort_unstable();
        rest.sort_unstable();
        order
    }

    fn tokenize_chat(
        &mut self,
        chat: &Chat,
        position: ExamplePosition,
        template: &ChatTemplate,
        tokenizer: &mut ModelTokenizer,
    ) -> Result<(Vec<u32>, Vec<bool>)> {
        let rendered = RenderedChat::of(chat, template)?;
        if rendered.last_is_verbatim {
            self.verbatim.add(position);
        }
        if rendered.has_rewritten_context {
            self.rewritten.add(position);
        }
        tokenize_rendered_chat(&rendered, tokenizer)
    }

    /// Splits `ids` into examples. Each starts with the last token of the previous one, so that
    /// every token is predicted exactly once.
    fn push_pieces(&mut self, ids: &[u32], inputs: usize) {
        for start in (0..ids.len() - 1).step_by(inputs) {
            self.examples
                .push(with_full_loss_mask(ids[start..ids.len().min(start + inputs + 1)].to_vec()));
        }
    }
}

fn with_full_loss_mask(ids: Vec<u32>) -> (Vec<u32>, Vec<bool>) {
    let loss_mask = (0..ids.len()).map(|position| position > 0).collect();
    (ids, loss_mask)
}

fn tokenize_text(text: &str, tokenizer: &mut ModelTokenizer) -> Result<(Vec<u32>, Vec<bool>)> {
    if text.trim().is_empty() {
        return Ok(with_full_loss_mask(Vec::new()));
    }
    let mut ids = tokenizer.encode_text(text)?;
    if ids.last() != tokenizer.eos_ids().first() {
        ids.extend(tokenizer.eos_ids().first());
    }
    Ok(with_full_loss_mask(ids))
}

/// Tokenizes a prompt and its answer as one text. A token that spans both counts as the answer's.
fn tokenize_continuation(
    prompt: &str,
    answer: &str,
    tokenizer: &mut ModelTokenizer,
) -> Result<(Vec<u32>, Vec<bool>)> {
    let (ids, mut loss_mask) = tokenize_text(&format!("{prompt}{answer}"), tokenizer)?;
    let prompt_ids = tokenizer.encode_text(prompt)?;
    let common = ids.iter().zip(&prompt_ids).take_while(|(a, b)| a == b).count();
    loss_mask[..common].fill(false);
    Ok((ids, loss_mask))
}

/// Tokenizes a rendered chat up to the end of its last answer, and builds its loss mask. The whole
/// chat is tokenized at once, as `apply_chat_template` does.
fn tokenize_rendered_chat(
    chat: &RenderedChat,
    tokenizer: &mut ModelTokenizer,
) -> Result<(Vec<u32>, Vec<bool>)> {
    let RenderedChat { text, answers, .. } = chat;
    let (mut ids, mut loss_mask, mut bytes) = (Vec::new(), Vec::new(), 0..0);
    for (id, end) in tokenizer.encode_with_offsets(text)? {
        // All tokens of a multi-token character have the same end offset.
        if end > bytes.end {
            bytes = bytes.end..end;
        }
        let Some(answer) = answers.iter().find(|answer| bytes.start < answer.end) else { break };
        loss_mask.push(!ids.is_empty() && bytes.end > answer.start);
        ids.push(id);
    }
    // Without an end-of-sequence (EOS) token the model would never learn to stop.
    if let Some(end) = tokenizer
        .eos_ids()
        .first()
        .filter(|_| ids.last().is_some_and(|last| !tokenizer.is_special(*last)))
    {
        ids.push(*end);
        loss_mask.push(true);
    }
    Ok((ids, loss_mask))
}
