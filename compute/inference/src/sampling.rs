//! The choice of the next token, which is part of the definition of a request's answer.
//!
//! 1. Each bias is added to its logit. The logit of a token that occurs in the prompt or was generated
//!    is then divided by `repetition_penalty` if it is positive, and otherwise multiplied by it (Keskar
//!    et al., arXiv 1909.05858). A token that was generated c > 0 times loses
//!    c · `frequency_penalty` + `presence_penalty`, and the constraint masks tokens.
//! 2. At temperature 0, the token with the largest logit and the lowest id is chosen.
//! 3. Otherwise a token's distance is the f32 difference between the largest logit and its own,
//!    and its gap is that distance divided by the temperature in f64. Tokens with a gap below 20,
//!    and a distance of at most −temperature · ln `min_p` as an f32 (Nguyen et al., arXiv 2407.01082),
//!    are ranked by distance and then by id, and the first `top_k` are kept.
//! 4. A token's weight is ⌊2⁴³ · exp(−gap)⌋, with the pinned `libm`. The nucleus is the shortest
//!    prefix of the ranking that has `top_p` of the total weight (Holtzman et al., arXiv
//!    1904.09751).
//! 5. Generated token n takes word `first_draw` + n of the request's Philox stream. The choice is
//!    the first token whose cumulative weight reaches word / (2³² − 1) of the nucleus's weight.
//!
//! The weights are integers so that their sums do not depend on the order of addition. The sampler
//! can therefore find a rank from a histogram, and sorts only the tokens of one bin.

use crate::{
    error::{InferenceError, check_token},
    logits::{ScoredToken, first_equal, maximum},
};
use matrixai_kernels::exact::{BINS_PER_GAP, Floats, GAP_MAX, InstructionSet};
use matrixai_protocol::{philox::Philox, sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The number of logits that are filtered between two applications of `top_k`.
const FILTER_BLOCK: usize = 64;
const NOTHING_ALLOWED: &str = "the constraint and the logit bias allow no token";

/// The parameters that choose tokens from logits.
#[derive(Debug, Clone, PartialEq)]
pub struct Sampling {
    /// The divisor of the logits, from 0 to 100. At 0, the most probable token is always chosen.
    pub temperature: f64,
    /// The share of the probability, from 0 to 1, that the tokens which are kept must reach.
    pub top_p: f64,
    /// The number of most probable tokens that are kept before `top_p` applies, or 0 for all.
    pub top_k: u32,
    /// The least probability of a token that is kept, from 0 to 1, relative to the most probable one.
    pub min_p: f64,
    pub seed: u64,
    /// The number of the random stream. The choices of one prompt use different streams.
    pub stream: u32,
    /// The number of random draws to skip, for a request that continues an earlier one.
    pub first_draw: u32,
    /// The amount, from −2 to 2, that is subtracted from the logit of every generated token.
    pub presence_penalty: f32,
    /// The amount, from −2 to 2, that is subtracted for each time that a token was generated.
    pub frequency_penalty: f32,
    /// The factor, from 0.01 to 10, by which the logits of tokens that have occurred are lowered.
    pub repetition_penalty: f32,
    /// Token ids with the amounts that are added to their logits: −100 to 100, or −∞ to forbid one.
    pub logit_bias: Vec<(u32, f32)>,
}

/// A rule, such as a grammar, that restricts which tokens may follow the generated ones.
pub trait TokenConstraint: Send {
    /// Sets the logits of forbidden tokens to −∞. The engine calls this once per generated token.
    ///
    /// # Errors
    /// An error fails the request with this message.
    fn mask(&mut self, logits: &mut [f32]) -> Result<(), String>;

    /// Advances past the chosen token. The engine does not call this for a stop id.
    ///
    /// # Errors
    /// An error fails the request with this message.
    fn accept(&mut self, id: u32) -> Result<(), String>;
}

/// The sampling state of one request.
#[derive(Debug)]
pub(crate) struct Sampler {
    sampling: Sampling,
    constraint: Option<Box<dyn TokenConstraint>>,
    philox: Philox,
    next_draw: u64,
    /// The number of times that each token was generated. It stays empty without penalties.
    counts: BTreeMap<u32, u32>,
    /// The tokens of the prompt and the generated ones. It stays empty without a repetition penalty.
    seen: BTreeSet<u32>,
}

/// The buffers of one thread's sampling, reused from token to token.
#[derive(Debug, Default)]
pub(crate) struct SamplerScratch {
    pub(crate) logits: Floats,
    candidates: Candidates,
}

/// The tokens that may be sampled, as parallel arrays in no particular order.
#[derive(Debug, Default)]
struct Candidates {
    /// Each token's distance in the high half and its id in the low half. The bits of a distance
    /// order like its value, because it is not negative.
    ranks: Vec<u64>,
    weights: Vec<u64>,
    bins: Vec<u16>,
    /// The ranks and weights of the tokens in one bin.
    members: Vec<(u64, u64)>,
}

/// The total weight of the tokens in each bin.
type Histogram = [u64; GAP_MAX * BINS_PER_GAP];

impl Default for Sampling {
    fn default() -> Self {
        Self {
            temperature: 1.0,
            top_p: 1.0,
            top_k: 0,
            min_p: 0.0,
            repetition_penalty: 1.0,
            seed: 0,
            stream: 0,
            first_draw: 0,
            presence_penalty: 0.0,
            frequency_penalty: 0.0,
            logit_bias: Vec::new(),
        }
    }
}

impl Sampling {
    /// Checks the parameters for a model with this number of tokens.
    ///
    /// # Errors
    /// Reports the first value that is out of range, or a biased token that does not exist.
    pub fn validate(&self, vocabulary: u32) -> Result<(), InferenceError> {
        let check = |name, value: f64, min, max| {
            let error = InferenceError::OutOfRange { name, value, min, max };
            if (min..=max).contains(&value) { Ok(()) } else { Err(error) }
        };
        check("temperature", self.temperature, 0.0, 100.0)?;
        check("top_p", self.top_p, 0.0, 1.0)?;
        check("min_p", self.min_p, 0.0, 1.0)?;
        check("repetition_penalty", self.repetition_penalty.into(), 0.01_f32.into(), 10.0)?;
        check("presence_penalty", self.presence_penalty.into(), -2.0, 2.0)?;
        check("frequency_penalty", self.frequency_penalty.into(), -2.0, 2.0)?;
        for &(id, bias) in &self.logit_bias {
            check_token(id, vocabulary)?;
            if bias != f32::NEG_INFINITY {
                check("logit_bias", bias.into(), -100.0, 100.0)?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for dyn TokenConstraint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("TokenConstraint")
    }
}

impl Sampler {
    pub(crate) fn new(
        sampling: Sampling,
        prompt: &[u32],
        constraint: Option<Box<dyn TokenConstraint>>,
    ) -> Self {
        let key = sha256(&[b"MatrixAI/generate/v1", &sampling.seed.to_le_bytes()]);
        Self {
            philox: Philox::from_hash(&key),
            next_draw: sampling.first_draw.into(),
            counts: BTreeMap::new(),
            seen: prompt
                .iter()
                .copied()
                .take_while(|_| sampling.repetition_penalty != 1.0)
                .collect(),
            sampling,
            constraint,
        }
    }

    /// Chooses a token, and scores it with this many alternatives if `logprobs` is given.
    pub(crate) fn sample(
        &mut self,
        simd: InstructionSet,
        logits: &[f32],
        logprobs: Option<u8>,
        scratch: &mut SamplerScratch,
    ) -> Result<ScoredToken, String> {
        let id = self.choose(simd, logits, scratch)?;
        let Some(alternatives) = logprobs else { return Ok(ScoredToken::unscored(id)) };
        ScoredToken::new(simd, logits, id, alternatives, &mut scratch.logits)
            .map_err(|error| error.to_string())
    }

    /// Advances the random stream, the penalties and the constraint past a chosen token.
    pub(crate) fn accept(&mut self, id: u32) -> Result<(), String> {
        self.next_draw += 1;
        self.seen.extend((self.sampling.repetition_penalty != 1.0).then_some(id));
        if self.sampling.presence_penalty != 0.0 || self.sampling.frequency_penalty != 0.0 {
            *self.counts.entry(id).or_default() += 1;
        }
        self.constraint.as_mut().map_or(Ok(()), |constraint| constraint.accept(id))
    }

    /// Makes the same calls to the constraint as sampling and accepting this token would.
    pub(crate) fn skip(&mut self, id: u32, vocabulary: usize) -> Result<(), String> {
        if let Some(constraint) = &mut self.constraint {
            constraint.mask(&mut vec![0.0; vocabulary])?;
        }
        self.accept(id)
    }

    fn choose(
        &mut self,
        simd: InstructionSet,
        logits: &[f32],
        scratch: &mut SamplerScratch,
    ) -> Result<u32, String> {
        let SamplerScratch { logits: adjusted, candidates } = scratch;
        let best = maximum(logits).filter(|best| best.is_finite());
        let (mut logits, mut best) =
            (logits, best.ok_or_else(|| InferenceError::NotFinite.to_string())?);
        let Sampling { temperature, top_p, top_k, min_p, .. } = self.sampling;
        if self.constraint.is_some()
            || !self.counts.is_empty()
            || !self.seen.is_empty()
            || !self.sampling.logit_bias.is_empty()
        {
            adjusted.fit(logits.len()).copy_from_slice(logits);
            self.adjust(adjusted)?;
            logits = adjusted;
            best = maximum(logits).filter(|best| best.is_finite()).ok_or(NOTHING_ALLOWED)?;
        }
        if temperature == 0.0 {
            return Ok(first_equal(logits, best).expect("the maximum is one of the logits"));
        }
        let distance_max =
            distance_max(temperature).min((temperature * libm::log(min_p).abs()) as f32);
        candidates.find(logits, best, distance_max, top_k as usize);
        let histogram = candidates.weigh(simd, temperature);
        let mut nucleus = histogram.iter().sum();
        if top_p < 1.0 {
            nucleus = candidates.reaching(share(nucleus, top_p), &histogram).1;
        }
        let fraction = f64::from(self.draw()) / f64::from(u32::MAX);
        Ok(candidates.reaching(share(nucleus, fraction), &histogram).0)
    }

    /// Applies the bias, the penalties and the constraint.
    fn adjust(&mut self, logits: &mut [f32]) -> Result<(), String> {
        let Sampling { presence_penalty, frequency_penalty, ref logit_bias, .. } = self.sampling;
        for &(id, bias) in logit_bias {
            logits[id as usize] += bias;
        }
        for &id in &self.seen {
            let (logit, factor) = (&mut logits[id as usize], self.sampling.repetition_penalty);
            *logit = if *logit > 0.0 { *logit / factor } else { *logit * factor };
        }
        for (&id, &count) in &self.counts {
            logits[id as usize] -= count as f32 * frequency_penalty + presence_penalty;
        }
        self.constraint.as_mut().map_or(Ok(()), |constraint| constraint.mask(logits))
    }

    /// Returns the current word of the stream that `philox::Draw` would produce.
    const fn draw(&self) -> u32 {
        let block = self.next_draw / 4;
        let counter = [block as u32, (block >> 32) as u32, self.sampling.stream, 0];
        self.philox.block(counter)[(self.next_draw % 4) as usize]
    }
}

impl Candidates {
    /// Lists the ranks of the tokens that `distance_max` and `top_k` allow.
    fn find(&mut self, logits: &[f32], best: f32, mut distance_max: f32, top_k: usize) {
        let keep_best = |ranks: &mut Vec<u64>| {
            let last = *ranks.select_nth_unstable(top_k - 1).1;
            ranks.truncate(top_k);
            f32::from_bits((last >> 32) as u32)
        };
        self.ranks.clear();
        let mut kept = [0; FILTER_BLOCK];
        for (first, block) in (0u64..).step_by(FILTER_BLOCK).zip(logits.chunks(FILTER_BLOCK)) {
            // Every rank is written, because a branch on the distance would be unpredictable.
            let mut count = 0;
            for (id, logit) in (first..).zip(block) {
                let distance = (best - logit).abs();
                kept[count] = u64::from(distance.to_bits()) << 32 | id;
                count += usize::from(distance <= distance_max);
            }
            self.ranks.extend_from_slice(&kept[..count]);
            if (1..=self.ranks.len() / 4).contains(&top_k) {
                distance_max = keep_best(&mut self.ranks);
            }
        }
        if (1..self.ranks.len()).contains(&top_k) {
            keep_best(&mut self.ranks);
        }
    }

    /// Computes the weights and bins of the listed tokens.
    fn weigh(&mut self, simd: InstructionSet, temperature: f64) -> Histogram {
        self.weights.resize(self.ranks.len(), 0);
        self.bins.resize(self.ranks.len(), 0);
        simd.sampling_weights(&self.ranks, temperature, &mut self.weights, &mut self.bins);
        let mut histogram = [0; GAP_MAX * BINS_PER_GAP];
        for (bin, weight) in self.bins.iter().zip(&self.weights) {
            histogram[usize::from(*bin)] += weight;
        }
        histogram
    }

    /// Returns the first token of the ranking whose cumulative weight reaches `target`, and that
    /// weight.
    fn reaching(&mut self, target: u64, histogram: &Histogram) -> (u32, u64) {
        let (mut bin, mut cumulative) = (0, 0);
        while cumulative + histogram[bin] < target {
            cumulative += histogram[bin];
            bin += 1;
        }
        let in_bin = (0..self.bins.len()).filter(|index| usize::from(self.bins[*index]) == bin);
        self.members.clear();
        self.members.extend(in_bin.map(|index| (self.ranks[index], self.weights[index])));
        self.members.sort_unstable();
        let found = self.members.iter().find(|(_, weight)| {
            cumulative += weight;
            cumulative >= target
        });
        (found.expect("a bin's weight is that of its members").0 as u32, cumulative)
    }
}

/// Returns the largest distance whose gap is below [`GAP_MAX`] at a positive temperature.
fn distance_max(temperature: f64) -> f32 {
    let mut distance = ((GAP_MAX as f64 * temperature) as f32).next_up();
    while f64::from(distance) / temperature >= GAP_MAX as f64 {
        distance = distance.next_down();
    }
    distance
}

/// Returns a fraction of a weight, rounded up to a number from 1 to that weight.
fn share(weight: u64, fraction: f64) -> u64 {
    ((weight as f64 * fraction).ceil() as u64).clamp(1, weight)
}

#[cfg(test)]
mod tests;
