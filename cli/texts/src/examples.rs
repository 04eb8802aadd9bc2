//! From records to the data set: tokens, which of them count, what is cut, and which examples are held back. No two are ever joined.

use crate::{
    answers::RenderedChat,
    fault::{ExamplePosition, Result, TextFault, quoted},
    records::{Chat, Passage, TextRecord},
    report::Tally,
    template::ChatTemplate,
    tokenizer::ModelTokenizer,
};
use matrixai_language::tokens::{Example, TokenSet};
use matrixai_protocol::{Hash, philox::Draw, sha256};

/// Examples in their file's order, with what had to be done to fit them into the sequence.
#[derive(Debug, Default)]
pub struct Tokenized {
    examples: Vec<(Vec<u32>, Vec<bool>)>,
    /// Examples that lost their end.
    pub cut: usize,
    /// Paragraphs that became several examples.
    pub split: usize,
    /// Records that are left out, since no token of them counts: their answer begins too late.
    pub left_out: Tally,
    /// Chats whose last answer is trained as written, although the template would rewrite it.
    pub verbatim: Tally,
    /// Chats with an earlier answer that the template rewrites, and that is therefore context only.
    pub rewritten: Tally,
}

impl Tokenized {
    /// Each example has at most `sequence` (1 or more) input tokens.
    ///
    /// # Errors
    /// Names the line on which the template or the tokenizer fails.
    pub fn of_records(records: &[TextRecord], tokenizer: &mut ModelTokenizer, sequence: usize) -> Result<Self> {
        let (mut all, mut template) = (Self::default(), None);
        for record in records {
            let tokens = match (&record.passage, &mut template) {
                (Passage::Prose(text) | Passage::Text(text), _) => of_text(text, tokenizer),
                (Passage::Chat(chat), Some(template)) => all.tokenize_chat(chat, record.place, template, tokenizer),
                (Passage::Chat(chat), unread) => {
                    all.tokenize_chat(chat, record.place, unread.insert(tokenizer.template()?), tokenizer)
                }
            };
            let (ids, mut counted) = tokens.map_err(|fault| fault.at(record.place))?;
            let inputs = ids.len().saturating_sub(1);
            if inputs > sequence && matches!(record.passage, Passage::Prose(_)) {
                all.split += 1;
                // Pieces of like length, so that none is a stump.
                all.push_pieces(&ids, inputs.div_ceil(inputs.div_ceil(sequence)));
                continue;
            }
            counted.truncate(sequence + 1);
            match counted.iter().rposition(|counts| *counts) {
                Some(last) => {
                    all.cut += usize::from(inputs > sequence);
                    all.examples.push((ids[..=last].to_vec(), counted[..=last].to_vec()));
                }
                None => all.left_out.add(record.place),
            }
        }
        Ok(all)
    }

    /// One batch from a file of `batch` · `sequence` + 1 ids; without `sequence`, from as many as it has. Also says how many are left over.
    ///
    /// # Errors
    /// A line that is no id, or too few of them.
    pub fn of_ids(text: &str, batch: usize, sequence: Option<usize>) -> Result<(Self, usize)> {
        let mut ids: Vec<u32> = Vec::new();
        for (line, text) in (1..).zip(text.lines()) {
            for word in text.split_whitespace() {
                ids.push(word.parse().map_err(|_| {
                    TextFault::new(format!("{:?} is no token id", quoted(word))).at(ExamplePosition::Line(line))
                })?);
            }
        }
        let sequence = sequence.unwrap_or(ids.len().saturating_sub(1) / batch.max(1)).max(1);
        let (found, needed) = (ids.len(), batch * sequence + 1);
        if found < needed {
            return Err(TextFault::new(format!(
                "it has {found} ids, and a batch of {batch} × {sequence} tokens needs {needed}"
            )));
        }
        let mut all = Self::default();
        all.push_pieces(&ids[..needed], sequence);
        Ok((all, found - needed))
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.examples.len()
    }

    /// Input tokens of the longest example.
    #[must_use]
    pub fn longest(&self) -> usize {
        self.examples.iter().map(|(ids, _)| ids.len() - 1).max().unwrap_or(0)
    }

    #[must_use]
    pub fn highest_id(&self) -> u32 {
        self.examples.iter().flat_map(|(ids, _)| ids).copied().max().unwrap_or(0)
    }

    /// The data set, with `held_back` examples that the seed draws moved to its end. `source` is the hash of their file.
    ///
    /// # Errors
    /// No example is left to train on.
    pub fn to_set(&self, held_back: usize, seed: u64, source: Hash) -> Result<TokenSet> {
        let mut order: Vec<usize> = (0..self.count()).collect();
        Draw::new(&sha256(&[b"MatrixAI/held-back/v1", &seed.to_le_bytes()]), 0).shuffle(&mut order);
        let (trained_on, rest) = order.split_at_mut(self.count().saturating_sub(held_back));
        trained_on.sort_unstable();
        rest.sort_unstable();
        let examples = order.iter().map(|place| &self.examples[*place]).map(|(ids, counted)| Example { ids, counted });
        TokenSet::new(examples, held_back, source).map_err(TextFault::new)
    }

    fn tokenize_chat(
        &mut self,
        chat: &Chat,
        place: ExamplePosition,
        template: &ChatTemplate,
        tokenizer: &mut ModelTokenizer,
    ) -> Result<(Vec<u32>, Vec<bool>)> {
        let rendered = RenderedChat::of(chat, template)?;
        if rendered.last_is_verbatim {
            self.verbatim.add(place);
        }
        if rendered.has_rewritten_context {
            self.rewritten.add(place);
        }
        of_rendered(&rendered, tokenizer)
    }

    /// Each piece begins with the last token of the one before, so that every token is predicted once.
    fn push_pieces(&mut self, ids: &[u32], inputs: usize) {
        for start in (0..ids.len() - 1).step_by(inputs) {
            self.examples.push(all_counted(ids[start..ids.len().min(start + inputs + 1)].to_vec()));
        }
    }
}

fn all_counted(ids: Vec<u32>) -> (Vec<u32>, Vec<bool>) {
    let counted = (0..ids.len()).map(|place| place > 0).collect();
    (ids, counted)
}

fn of_text(text: &str, tokenizer: &mut ModelTokenizer) -> Result<(Vec<u32>, Vec<bool>)> {
    if text.trim().is_empty() {
        return Ok(all_counted(Vec::new()));
    }
    let mut ids = tokenizer.beginning(text)?;
    if ids.last() != tokenizer.ends().first() {
        ids.extend(tokenizer.ends().first());
    }
    Ok(all_counted(ids))
}

/// The whole chat is tokenized at once, as `apply_chat_template` does it, and ends with its last answer.
fn of_rendered(chat: &RenderedChat, tokenizer: &mut ModelTokenizer) -> Result<(Vec<u32>, Vec<bool>)> {
    let RenderedChat { text, answers, .. } = chat;
    let (mut ids, mut counted, mut bytes) = (Vec::new(), Vec::new(), 0..0);
    for (id, end) in tokenizer.placed(text)? {
        // The tokens of one character all end where it does.
        if end > bytes.end {
            bytes = bytes.end..end;
        }
        let Some(answer) = answers.iter().find(|answer| bytes.start < answer.end) else { break };
        counted.push(!ids.is_empty() && bytes.end > answer.start);
        ids.push(id);
    }
    // Without an end mark the model would never learn to stop.
    if let Some(end) = tokenizer.ends().first().filter(|_| ids.last().is_some_and(|last| !tokenizer.is_mark(*last))) {
        ids.push(*end);
        counted.push(true);
    }
    Ok((ids, counted))
}
