//! The choice of the next token, which is part of the definition of a request's answer.
//!
//! 1. Each bias is added to its logit. A token that was generated c > 0 times then loses
//!    c · `frequency_penalty` + `presence_penalty`, and the constraint masks tokens.
//! 2. At temperature 0, the token with the largest logit and the lowest id is chosen.
//! 3. Otherwise a token's distance is the f32 difference between the largest logit and its own,
//!    and its gap is that distance divided by the temperature in f64. Tokens with a gap below 20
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
use matrixai_kernels::exact::{Floats, InstructionSet};
use matrixai_protocol::{philox::Philox, sha256};
use std::{collections::BTreeMap, fmt};

/// Tokens whose log-probability is at least this far below the best token's are never sampled.
const GAP_MAX: usize = 20;
/// The weight of the best token. The weights of the largest vocabulary, 2²⁰, sum to at most 2⁶³.
const WEIGHT_ONE: f64 = (1u64 << 43) as f64;
/// The number of histogram bins per unit of gap.
const BINS_PER_GAP: usize = 16;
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
    pub seed: u64,
    /// The number of the random stream. The choices of one prompt use different streams.
    pub stream: u32,
    /// The number of random draws to skip, for a request that continues an earlier one.
    pub first_draw: u32,
    /// The amount, from −2 to 2, that is subtracted from the logit of every generated token.
    pub presence_penalty: f32,
    /// The amount, from −2 to 2, that is subtracted for each time that a token was generated.
    pub frequency_penalty: f32,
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
}

/// The buffers of one thread's sampling, reused from token to token.
#[derive(Debug, Default)]
pub(crate) struct SamplerScratch {
    pub(crate) logits: Floats,
    candidates: Vec<Candidate>,
    bin: Vec<Candidate>,
}

/// A token that may be sampled.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    /// The bits of the token's distance, which order like its value because it is not negative.
    distance: u32,
    id: u32,
    bin: u32,
    weight: u64,
}

impl Default for Sampling {
    fn default() -> Self {
        Self {
            temperature: 1.0,
            top_p: 1.0,
            top_k: 0,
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
    pub(crate) fn new(sampling: Sampling, constraint: Option<Box<dyn TokenConstraint>>) -> Self {
        let key = sha256(&[b"MatrixAI/generate/v1", &sampling.seed.to_le_bytes()]);
        Self {
            philox: Philox::from_hash(&key),
            next_draw: sampling.first_draw.into(),
            counts: BTreeMap::new(),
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
        let id = self.choose(logits, scratch)?;
        let Some(alternatives) = logprobs else { return Ok(ScoredToken::unscored(id)) };
        ScoredToken::new(simd, logits, id, alternatives, &mut scratch.logits)
            .map_err(|error| error.to_string())
    }

    /// Advances the random stream, the penalties and the constraint past a chosen token.
    pub(crate) fn accept(&mut self, id: u32) -> Result<(), String> {
        self.next_draw += 1;
        if self.sampling.presence_penalty != 0.0 || self.sampling.frequency_penalty != 0.0 {
            *self.counts.entry(id).or_default() += 1;
        }
        self.constraint.as_mut().map_or(Ok(()), |constraint| constraint.accept(id))
    }

    fn choose(&mut self, logits: &[f32], scratch: &mut SamplerScratch) -> Result<u32, String> {
        let SamplerScratch { logits: adjusted, candidates, bin } = scratch;
        let best = maximum(logits).filter(|best| best.is_finite());
        let (mut logits, mut best) =
            (logits, best.ok_or_else(|| InferenceError::NotFinite.to_string())?);
        let Sampling { temperature, top_p, top_k, .. } = self.sampling;
        if self.constraint.is_some()
            || !self.counts.is_empty()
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
        find_candidates(logits, best, temperature, top_k as usize, candidates);
        let mut histogram = [0; GAP_MAX * BINS_PER_GAP];
        for candidate in candidates.iter_mut() {
            let gap = f64::from(f32::from_bits(candidate.distance)) / temperature;
            candidate.bin = (gap * BINS_PER_GAP as f64) as u32;
            candidate.weight = (libm::exp(-gap) * WEIGHT_ONE) as u64;
            histogram[candidate.bin as usize] += candidate.weight;
        }
        let mut nucleus = histogram.iter().sum();
        if top_p < 1.0 {
            nucleus = reaching(share(nucleus, top_p), &histogram, candidates, bin).1;
        }
        let fraction = f64::from(self.draw()) / f64::from(u32::MAX);
        Ok(reaching(share(nucleus, fraction), &histogram, candidates, bin).0)
    }

    /// Applies the bias, the penalties and the constraint.
    fn adjust(&mut self, logits: &mut [f32]) -> Result<(), String> {
        let Sampling { presence_penalty, frequency_penalty, ref logit_bias, .. } = self.sampling;
        for &(id, bias) in logit_bias {
            logits[id as usize] += bias;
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

impl Candidate {
    const fn rank(&self) -> (u32, u32) {
        (self.distance, self.id)
    }
}

/// Lists the tokens that the gap and `top_k` allow, in no particular order and without weights.
fn find_candidates(
    logits: &[f32],
    best: f32,
    temperature: f64,
    top_k: usize,
    candidates: &mut Vec<Candidate>,
) {
    // This bound is slightly too wide. It only spares most tokens the exact test's division.
    let mut distance_max = (1.001 * GAP_MAX as f64 * temperature) as f32;
    let keep_best = |candidates: &mut Vec<Candidate>| {
        let last = *candidates.select_nth_unstable_by_key(top_k - 1, Candidate::rank).1;
        candidates.truncate(top_k);
        f32::from_bits(last.distance)
    };
    candidates.clear();
    for (id, logit) in logits.iter().enumerate() {
        let distance = (best - logit).abs();
        if distance <= distance_max && f64::from(distance) / temperature < GAP_MAX as f64 {
            let (distance, id) = (distance.to_bits(), id as u32);
            candidates.push(Candidate { distance, id, bin: 0, weight: 0 });
            if candidates.len() == top_k.saturating_mul(4) {
                distance_max = keep_best(candidates);
            }
        }
    }
    if (1..candidates.len()).contains(&top_k) {
        keep_best(candidates);
    }
}

/// Returns a fraction of a weight, rounded up to a number from 1 to that weight.
fn share(weight: u64, fraction: f64) -> u64 {
    ((weight as f64 * fraction).ceil() as u64).clamp(1, weight)
}

/// Returns the first token of the ranking whose cumulative weight reaches `target`, and that
/// weight.
fn reaching(
    target: u64,
    histogram: &[u64],
    candidates: &[Candidate],
    members: &mut Vec<Candidate>,
) -> (u32, u64) {
    let (mut bin, mut cumulative) = (0, 0);
    while cumulative + histogram[bin] < target {
        cumulative += histogram[bin];
        bin += 1;
    }
    members.clear();
    members.extend(candidates.iter().filter(|candidate| candidate.bin as usize == bin));
    members.sort_unstable_by_key(Candidate::rank);
    let found = members.iter().find(|member| {
        cumulative += member.weight;
        cumulative >= target
    });
    (found.expect("a bin's weight is that of its members").id, cumulative)
}

#[cfg(test)]
mod tests;
