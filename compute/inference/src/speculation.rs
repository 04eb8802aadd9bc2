//! Guesses a sequence's next tokens from an earlier occurrence of its last ones (prompt lookup decoding;
//! Yang et al., arXiv 2304.04487).
//!
//! A guess only adds rows to a forward pass. Every token is still sampled from its own logits, which do
//! not depend on the pass, so guesses change nothing but the speed.

use std::collections::HashMap;

/// The number of tokens by which an earlier occurrence is looked up.
const KEY_TOKENS: usize = 3;
/// The range of the number of tokens that must match before anything is guessed. A wrong guess costs
/// a part of a step, so the requirement rises for a text that only seems to repeat itself.
const REQUIRED_MIN: usize = 4;
const REQUIRED_INITIAL: usize = 7;
const REQUIRED_MAX: usize = 32;

#[derive(Debug)]
pub(crate) struct Speculator {
    /// The position after the latest occurrence of each key, among the first `indexed` tokens.
    successors: HashMap<[u32; KEY_TOKENS], usize>,
    indexed: usize,
    /// The distance at which the sequence has last repeated itself.
    distance: usize,
    required: usize,
}

impl Speculator {
    pub(crate) fn new() -> Self {
        Self {
            successors: HashMap::new(),
            indexed: KEY_TOKENS,
            distance: 0,
            required: REQUIRED_INITIAL,
        }
    }

    /// Appends at most `room` guesses to the tokens, and returns their number. The tokens of earlier
    /// calls, without their guesses, must be a prefix of these.
    pub(crate) fn guess(&mut self, tokens: &mut Vec<u32>, room: usize) -> usize {
        let length = tokens.len();
        let key = |end: usize| tokens[..end].last_chunk().copied();
        self.successors.extend((self.indexed..length).filter_map(|end| Some((key(end)?, end))));
        self.indexed = self.indexed.max(length);
        let matching = |distance: usize| {
            let pairs = tokens.iter().rev().zip(tokens[..length - distance].iter().rev());
            if distance == 0 {
                0
            } else {
                pairs.take(REQUIRED_MAX).take_while(|(a, b)| a == b).count()
            }
        };
        // A copy keeps its source, although its last tokens may also occur in a later place.
        let latest =
            key(length).and_then(|key| self.successors.get(&key)).map_or(0, |end| length - end);
        if matching(latest) > matching(self.distance) {
            self.distance = latest;
        }
        // The longer a copy has lasted, the more probably it continues.
        let matched = matching(self.distance);
        let count = if matched < self.required { 0 } else { (matched - 1).min(room) };
        for _ in 0..count {
            tokens.push(tokens[tokens.len() - self.distance]);
        }
        count
    }

    /// Adapts to the number of guesses that were right.
    pub(crate) fn learn(&mut self, right: usize, guessed: usize) {
        self.required = match right {
            _ if 3 * right < guessed => (self.required + 2).min(REQUIRED_MAX),
            _ => (self.required - 1).max(REQUIRED_MIN),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guesses(speculator: &mut Speculator, parts: &[&[u32]], room: usize) -> Vec<u32> {
        let mut tokens = parts.concat();
        let count = speculator.guess(&mut tokens, room);
        tokens.split_off(tokens.len() - count)
    }

    #[test]
    fn a_long_match_is_continued_and_a_short_one_is_not() {
        let (text, mut speculator) = (Vec::from_iter(0..30), Speculator::new());
        assert_eq!(guesses(&mut speculator, &[&text, &text[..6]], 9), [0; 0]);
        assert_eq!(guesses(&mut speculator, &[&text, &text[..7]], 4), [7, 8, 9, 10]);
        speculator.learn(0, 4);
        assert_eq!(guesses(&mut speculator, &[&text, &text[..8]], 4), [0; 0]);
        assert_eq!(guesses(&mut Speculator::new(), &[&[1, 2].repeat(5)], 3), [1, 2, 1]);
        assert_eq!(guesses(&mut Speculator::new(), &[&[1]], 3), [0; 0]);
    }
}
