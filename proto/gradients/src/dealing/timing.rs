//! Estimates a member's speed and its fixed delays from the arrival times of its messages.

use std::collections::VecDeque;

/// The weight that the speed samples of a step keep in the next step.
const DECAY: f64 = 0.6;
/// A speed sample counts as at most this multiple of the prediction, plus `PAUSE_MS`, so that one
/// freeze does not make a member look slow for long.
const SLOWDOWN_MAX: f64 = 4.0;
const PAUSE_MS: f64 = 1_000.0;
/// The lower bound of a speed estimate, which keeps every example's cost positive.
const MS_PER_TOKEN_MIN: f64 = 1e-6;
/// The number of recent samples of which a delay is the median.
const DELAY_SAMPLES: usize = 5;
/// The number of recent examples of which the slowest is remembered. Whatever the distribution of
/// their times, the next one is slower still with a probability of 1 in 65.
const SILENCE_SAMPLES: usize = 64;
/// The slowest example counts as at most this multiple of the mean, which bounds the time for which
/// a member can stall a step after it has been slow on purpose.
const SILENCE_FACTOR_MAX: f64 = 8.0;

/// The median of a delay's recent samples. A mean would be distorted by the steps that follow a
/// checkpoint, and by the large gradients of the first steps.
#[derive(Debug, Default)]
pub(super) struct Delay {
    samples: Vec<f64>,
    median: Option<f64>,
}

/// The typical timing of the measured members, which is assumed for the others.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Prior {
    /// The ratio of the measured time per token to the time that the benchmark predicts.
    slowdown: Option<f64>,
    download_ms: Option<f64>,
    upload_ms: Option<f64>,
}

/// The measured timing of one member.
#[derive(Debug, Default)]
pub(super) struct Timing {
    pub(super) prior: Prior,
    /// The time per token that the member's benchmark predicts.
    rated_ms_per_token: f64,
    /// The moving average of the time per token, and the decayed number of tokens behind it.
    ms_per_token: Option<f64>,
    weight: f64,
    /// The time per token from the start of each recent example until the member's next message.
    silences: VecDeque<f64>,
    /// The time from the publication of a total until the member is ready for the next step.
    pub(super) download: Delay,
    /// The time until a ready and idle member starts an example that it was dealt.
    pub(super) pickup: Delay,
    /// The time from the end of a share's last example until the share has arrived.
    pub(super) upload: Delay,
}

impl Delay {
    pub(super) fn record(&mut self, ms: f64) {
        if self.samples.len() == DELAY_SAMPLES {
            self.samples.remove(0);
        }
        self.samples.push(ms.max(0.0));
        self.median = median(self.samples.iter().copied());
    }
}

impl Prior {
    pub(super) fn of<'a>(timings: impl Iterator<Item = &'a Timing> + Clone) -> Self {
        let typical = |value: fn(&Timing) -> Option<f64>| median(timings.clone().filter_map(value));
        Self {
            slowdown: typical(|timing| Some(timing.ms_per_token? / timing.rated_ms_per_token)),
            download_ms: typical(|timing| timing.download.median),
            upload_ms: typical(|timing| timing.upload.median),
        }
    }
}

impl Timing {
    pub(super) fn new(rated_ms_per_token: f64) -> Self {
        Self { rated_ms_per_token, ..Self::default() }
    }

    pub(super) const fn measured_ms_per_token(&self) -> Option<f64> {
        self.ms_per_token
    }

    pub(super) fn ms_per_token(&self) -> f64 {
        self.ms_per_token.unwrap_or(self.rated_ms_per_token * self.prior.slowdown.unwrap_or(1.0))
    }

    pub(super) fn download_ms(&self) -> f64 {
        self.download.median.or(self.prior.download_ms).unwrap_or(0.0)
    }

    pub(super) fn pickup_ms(&self) -> f64 {
        self.pickup.median.unwrap_or(0.0)
    }

    /// Returns the delay of a share, or `None` if no member has sent one yet.
    pub(super) fn upload_ms(&self) -> Option<f64> {
        self.upload.median.or(self.prior.upload_ms)
    }

    /// Returns the time for which the member would be silent if an example of this size were as slow
    /// as the slowest recent one.
    pub(super) fn longest_silence_ms(&self, tokens: f64) -> f64 {
        let slowest = self.silences.iter().copied().fold(0.0, f64::max);
        tokens * slowest.min(SILENCE_FACTOR_MAX * self.ms_per_token())
    }

    /// Records the time from the start of an example until the member's next message.
    pub(super) fn record_silence(&mut self, tokens: f64, ms: f64) {
        self.silences.push_front(ms / tokens);
        self.silences.truncate(SILENCE_SAMPLES);
    }

    /// Records the time that an example took.
    pub(super) fn record_example(&mut self, tokens: f64, ms: f64) {
        self.record_silence(tokens, ms);
        let longest = |rate: f64| SLOWDOWN_MAX * rate * tokens + PAUSE_MS;
        let ms = self.ms_per_token.map_or(ms, |rate| ms.min(longest(rate)));
        let sum = self.ms_per_token() * self.weight + ms;
        self.weight += tokens;
        self.ms_per_token = Some((sum / self.weight).max(MS_PER_TOKEN_MIN));
    }

    /// Reduces the weight of the samples so far, at the start of a step.
    pub(super) fn decay(&mut self) {
        self.weight *= DECAY;
    }
}

/// Returns the lower median.
fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len().checked_sub(1)? / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_silence_counts_only_up_to_a_limit_and_is_forgotten() {
        let mut timing = Timing::new(1.0);
        timing.record_silence(10.0, 1e6);
        (0..63).for_each(|_| timing.record_example(10.0, 20.0));
        assert_eq!(timing.longest_silence_ms(100.0), 1_600.0);
        timing.record_example(10.0, 20.0);
        assert_eq!(timing.longest_silence_ms(100.0), 200.0);
    }
}
