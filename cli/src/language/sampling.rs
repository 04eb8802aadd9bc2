//! Samples the next token with temperature and nucleus (top-p) sampling (Holtzman et al., arXiv
//! 1904.09751).

use matrixai_client::{Error, Result};
use matrixai_protocol::{philox::Draw, sha256};

/// Tokens whose log-probability is more than this far below the best token's are dropped, so that
/// few have to be sorted.
const NEGLIGIBLE: f64 = 20.0;

pub(crate) struct Sampler {
    temperature: f64,
    top_p: f64,
    rng: Draw,
}

impl Sampler {
    pub(crate) fn new(temperature: f64, top_p: f64, seed: u64) -> Result<Self> {
        for (option, value, max) in [("temperature", temperature, 100.0), ("top-p", top_p, 1.0)] {
            if !(0.0..=max).contains(&value) {
                return Err(Error::usage(format!("--{option} is {value}, and must be 0 to {max}")));
            }
        }
        Ok(Self {
            temperature,
            top_p,
            rng: Draw::new(&sha256(&[b"MatrixAI/generate/v1", &seed.to_le_bytes()]), 0),
        })
    }

    /// Samples a token id. Returns `None` if a logit is NaN or infinite.
    pub(super) fn sample(&mut self, logits: &[f32]) -> Option<u32> {
        let best = logits
            .iter()
            .try_fold(f32::MIN, |best, logit| logit.is_finite().then(|| best.max(*logit)))?;
        if self.temperature == 0.0 {
            return logits.iter().position(|logit| *logit == best).map(|id| id as u32);
        }
        let gaps =
            (0..).zip(logits).map(|(id, logit)| (id, f64::from(best - logit) / self.temperature));
        let mut weights: Vec<(u32, f64)> =
            gaps.filter(|(_, gap)| *gap < NEGLIGIBLE).map(|(id, gap)| (id, (-gap).exp())).collect();
        weights.sort_by(|a, b| b.1.total_cmp(&a.1));
        let mut total = 0.0;
        for (_, weight) in &mut weights {
            total += *weight;
            *weight = total;
        }
        let reaching = |mass: f64| weights.iter().find(|(_, cumulative)| *cumulative >= mass);
        let (_, nucleus) = reaching(self.top_p * total)?;
        reaching(nucleus * (f64::from(self.rng.next_u32()) / f64::from(u32::MAX)))
            .map(|(id, _)| *id)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn token_frequencies_match_their_probabilities() {
        let logits = [0.1f32, 0.6, 0.3].map(f32::ln);
        for (temperature, top_p, shares) in [
            (1.0, 1.0, [0.1, 0.6, 0.3]),
            (0.5, 1.0, [0.022, 0.783, 0.196]),
            (1.0, 0.8, [0.0, 0.667, 0.333]),
            (0.0, 1.0, [0.0, 1.0, 0.0]),
        ] {
            let (mut sampler, mut seen) =
                (Sampler::new(temperature, top_p, 1).unwrap(), [0.0f64; 3]);
            (0..10_000).for_each(|_| seen[sampler.sample(&logits).unwrap() as usize] += 1e-4);
            assert!(
                seen.iter().zip(shares).all(|(seen, share)| (seen - share).abs() < 0.02),
                "{seen:?}"
            );
            assert_eq!(sampler.sample(&[1.0, f32::NAN]), None);
        }
    }
}
