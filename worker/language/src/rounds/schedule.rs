//! The learning rate of each step: f64 with the pinned `libm`, rounded once.

use matrixai_protocol::language::{RateDecay, E12, RateSchedule};

/// The rate of a virtual worker's step: `done` steps of the training lie before it, `done_in_round` of these in its round. It rises in a
/// line, so that the first step moves, too; then it falls as the schedules of `transformers` do.
#[must_use]
pub fn rate(schedule: &RateSchedule, done: u64, done_in_round: u32) -> f32 {
    let [peak, floor] = [schedule.peak_e12, schedule.floor_e12].map(|e12| e12 as f64 / E12 as f64);
    let falling = schedule.steps.saturating_sub(schedule.warmup_steps).max(1);
    let part = (done.saturating_sub(schedule.warmup_steps.into()) as f64 / f64::from(falling)).min(1.0);
    let level = match schedule.decline {
        RateDecay::Constant => peak,
        RateDecay::Linear => floor + (peak - floor) * (1.0 - part),
        RateDecay::Cosine => floor + (peak - floor) * (0.5 * (1.0 + libm::cos(std::f64::consts::PI * part))),
    };
    let risen = |done: u64, steps: u32| ((done + 1) as f64 / f64::from(steps.max(1))).min(1.0);
    let rise = risen(done, schedule.warmup_steps).min(risen(done_in_round.into(), schedule.round_warmup_steps));
    (level * rise) as f32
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
        let rates = |decline| [0, 3, 36, 52, 100].map(|done| rate(&RateSchedule { decline, ..plain }, done, 0));
        assert_eq!(rates(RateDecay::Constant), [0.25, 1.0, 1.0, 1.0, 1.0]);
        assert_eq!(rates(RateDecay::Linear), [0.25, 1.0, 0.733_333_35, 0.6, 0.2]);
        assert_eq!(rates(RateDecay::Cosine), [0.25, 1.0, 0.8, 0.6, 0.2]);
        let in_rounds = RateSchedule { round_warmup_steps: 2, ..plain };
        assert_eq!([0, 1, 2].map(|done| rate(&in_rounds, 20 + u64::from(done), done)), [0.5, 1.0, 1.0]);
    }
}
