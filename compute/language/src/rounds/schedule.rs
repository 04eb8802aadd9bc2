//! The learning rate schedule, computed in f64 with the pinned `libm` and rounded to f32 once.

use matrixai_protocol::language::{E12, RateDecay, RateSchedule};

/// Returns the learning rate of a virtual worker's step after `done` steps of the job, of which
/// `done_in_round` are in the current round. The warm-up is linear and starts above zero, so that
/// the first step also moves. The decay matches the schedules of `transformers`.
#[must_use]
pub fn rate(schedule: &RateSchedule, done: u64, done_in_round: u32) -> f32 {
    let [peak, floor] = [schedule.peak_e12, schedule.floor_e12].map(|e12| e12 as f64 / E12 as f64);
    let decay_steps = schedule.steps.saturating_sub(schedule.warmup_steps).max(1);
    let progress = (done.saturating_sub(schedule.warmup_steps.into()) as f64
        / f64::from(decay_steps))
    .min(1.0);
    let level = match schedule.decline {
        RateDecay::Constant => peak,
        RateDecay::Linear => floor + (peak - floor) * (1.0 - progress),
        RateDecay::Cosine => {
            floor + (peak - floor) * (0.5 * (1.0 + libm::cos(std::f64::consts::PI * progress)))
        }
    };
    let warmup_factor =
        |done: u64, steps: u32| ((done + 1) as f64 / f64::from(steps.max(1))).min(1.0);
    let warmup = warmup_factor(done, schedule.warmup_steps)
        .min(warmup_factor(done_in_round.into(), schedule.round_warmup_steps));
    (level * warmup) as f32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_rise_and_fall() {
        let plain = RateSchedule {
            peak_e12: E12,
            floor_e12: E12 / 5,
            decline: RateDecay::Constant,
            steps: 100,
            warmup_steps: 4,
            round_warmup_steps: 0,
        };
        let rates = |decline| {
            [0, 3, 36, 52, 100].map(|done| rate(&RateSchedule { decline, ..plain }, done, 0))
        };
        assert_eq!(rates(RateDecay::Constant), [0.25, 1.0, 1.0, 1.0, 1.0]);
        assert_eq!(rates(RateDecay::Linear), [0.25, 1.0, 0.733_333_35, 0.6, 0.2]);
        assert_eq!(rates(RateDecay::Cosine), [0.25, 1.0, 0.8, 0.6, 0.2]);
        let in_rounds = RateSchedule { round_warmup_steps: 2, ..plain };
        assert_eq!(
            [0, 1, 2].map(|done| rate(&in_rounds, 20 + u64::from(done), done)),
            [0.5, 1.0, 1.0]
        );
    }
}
