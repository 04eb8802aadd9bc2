//! One training example of a language model.

use crate::tree::TokenTree;

/// One sequence of n + 1 token ids, of which the first n are the input. If `loss_mask[i]` is true,
/// the prediction of `ids[i]` from the preceding tokens contributes to the loss. `loss_mask[0]` is
/// false, and at least one other entry is true.
///
/// A pair of DPO consists of the prompt, the chosen answer, the prompt's last token again and the
/// rejected answer. A prompt of GRPO is followed by one placeholder. Only those answers and that
/// placeholder are unmasked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Example<'a> {
    pub ids: &'a [u32],
    pub loss_mask: &'a [bool],
}

impl<'a> Example<'a> {
    /// Returns the number of input tokens.
    #[must_use]
    pub const fn tokens(&self) -> usize {
        self.ids.len().saturating_sub(1)
    }

    /// Returns the number of tokens that contribute to the loss.
    #[must_use]
    pub fn loss_tokens(&self) -> usize {
        self.loss_mask.iter().skip(1).filter(|&&counts| counts).count()
    }

    /// Returns the tokens before the first unmasked one.
    #[must_use]
    pub fn prompt(&self) -> &'a [u32] {
        &self.ids[..self.loss_mask.iter().take_while(|counts| !**counts).count()]
    }

    /// Returns the prompt with the chosen and the rejected answer, if the example has the form of a pair.
    #[must_use]
    pub fn pair(&self) -> Option<TokenTree<'a>> {
        let mut rest = self.ids;
        let runs = self.loss_mask.chunk_by(bool::eq).map(|run| rest.split_off(..run.len()));
        let [prompt, chosen, repeated, rejected] = runs.collect::<Option<Vec<_>>>()?[..] else {
            return None;
        };
        let is_valid = !self.loss_mask[0] && repeated == &prompt[prompt.len() - 1..];
        is_valid.then(|| TokenTree { prompt, answers: vec![chosen, rejected] })
    }
}
