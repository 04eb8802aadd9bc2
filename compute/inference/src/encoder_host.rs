//! The first and last operations of extended encoders. They run on the host for every device, because
//! they are a negligible part of the work.

use crate::error::InferenceError;
use matrixai_kernels::exact::{Floats, InstructionSet};
use matrixai_model::{
    encoder::{EncoderConfig, ScoreActivation},
    weights::StoredTensor,
};

/// The embedding tables of an encoder whose token types or positions depend on the tokens.
#[derive(Debug)]
pub(crate) struct HostEmbedding {
    pub(crate) words: StoredTensor,
    /// The ids of the rows of `words` in ascending order, if it has only some of the vocabulary.
    pub(crate) word_ids: Option<Vec<u32>>,
    pub(crate) token_types: Option<StoredTensor>,
    pub(crate) positions: StoredTensor,
    pub(crate) vocabulary: u32,
    pub(crate) padding_id: Option<u32>,
}

/// The sequence-classification head of a cross-encoder, which has one label.
#[derive(Debug)]
pub(crate) struct ScoreHead {
    /// The weights and biases of the hidden layer, and those of the output layer.
    pub(crate) dense: [Vec<f32>; 2],
    pub(crate) output: [Vec<f32>; 2],
    pub(crate) activation: ScoreActivation,
}

/// Returns the distinct ids of a text's tokens in ascending order, without their token types.
#[must_use]
pub fn distinct_word_ids(config: &EncoderConfig, text: &[u32]) -> Vec<u32> {
    let mut ids: Vec<u32> = text.iter().map(|token| token % config.vocabulary).collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

impl HostEmbedding {
    /// Writes the sum of the word, token type and position embeddings of each token to `out`.
    pub(crate) fn look_up(&self, simd: InstructionSet, texts: &[Vec<u32>], out: &mut Floats) {
        let width = self.words.matrix().columns();
        let tokens: usize = texts.iter().map(Vec::len).sum();
        let mut rows = out.fit(tokens * width).chunks_exact_mut(width);
        let mut widened = vec![0.0; width];
        for text in texts {
            let mut next_position = self.padding_id.map_or(0, |id| id + 1);
            for (token, row) in text.iter().zip(&mut rows) {
                let (token_type, id) = (token / self.vocabulary, token % self.vocabulary);
                let is_padding = self.padding_id == Some(id);
                let position = if is_padding { id } else { next_position };
                next_position += u32::from(!is_padding);
                let word = match &self.word_ids {
                    Some(ids) => ids.partition_point(|other| *other < id),
                    None => id as usize,
                };
                simd.widen(&self.words.matrix(), word, 0, row);
                let of_type = self.token_types.iter().map(|table| (table, token_type));
                for (table, index) in of_type.chain([(&self.positions, position)]) {
                    simd.widen(&table.matrix(), index as usize, 0, &mut widened);
                    simd.add(row, &widened);
                }
            }
        }
    }
}

impl ScoreHead {
    /// Returns the score of a pair, given the last hidden state of its first token.
    pub(crate) fn score(&self, simd: InstructionSet, first: &[f32]) -> Result<f32, InferenceError> {
        let [weights, biases] = &self.dense;
        let hidden: Vec<f32> = (weights.chunks_exact(first.len()).zip(biases))
            .map(|(row, bias)| libm::tanhf(simd.dot(row, first) + bias))
            .collect();
        let logit = simd.dot(&self.output[0], &hidden) + self.output[1][0];
        if !logit.is_finite() {
            return Err(InferenceError::NotFinite);
        }
        Ok(match self.activation {
            ScoreActivation::Identity => logit,
            ScoreActivation::Sigmoid => 1.0 / (1.0 + libm::expf(-logit)),
        })
    }
}
