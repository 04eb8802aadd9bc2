//! The expected time and cost of training on a table, on particular machines.
//!
//! Machines are paid for the time that their segments take, not for the whole rental. The expected
//! cost is therefore far below the spending limit, which is only reserved.

use matrixai_protocol::{money::estimated_cost, spec::TrainingSpec, split::largest_remainder};

/// Billed time of a segment besides its arithmetic: fetching the weights, storing the delta and
/// reporting it.
const SEGMENT_OVERHEAD_MS: u128 = 100;
/// Time of a round that is not billed: combining the deltas and agreeing on the result.
const ROUND_OVERHEAD_MS: u128 = 200;
/// The time that a training job needs for matching its order, for two randomness beacon values and
/// for the verdict on its proof.
const START_AND_END_MS: u128 = 2_000;

/// The speed and price of a machine, which are all that the estimate needs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rate {
    pub(super) ops_per_s: u64,
    /// The machine's price per hour, in minor units of money.
    pub(super) price_per_hour: u128,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Estimate {
    pub(super) seconds: u64,
    /// The training job's estimated cost in minor units of money, including the fee, rounded up to
    /// two significant digits.
    pub(super) cost: u128,
}

impl Estimate {
    pub(super) fn of(spec: &TrainingSpec, machines: &[Rate], fee_bp: u32) -> Self {
        let speeds: Vec<u64> = machines.iter().map(|machine| machine.ops_per_s).collect();
        // Any of the machines may be elected to replay the first, the last or a spot-checked
        // segment.
        let replays = u128::from(spec.segments().min(u64::from(spec.spot_checks) + 2));
        let (mut round_ms, mut replay_ms, mut price_ms) = (0, 0, 0u128);
        for (machine, share) in
            machines.iter().zip(largest_remainder(spec.virtual_workers, &speeds))
        {
            // An MLP trains at about the speed that was measured with the `fgemm` matrix product
            // benchmark.
            let segment_ms = u128::from(spec.task_ops()) * 1_000
                / u128::from(machine.ops_per_s.max(1))
                + SEGMENT_OVERHEAD_MS;
            let (training_ms, replaying_ms) =
                (segment_ms * u128::from(share), segment_ms * replays / machines.len() as u128);
            round_ms = round_ms.max(training_ms);
            replay_ms = replay_ms.max(replaying_ms);
            let billed_ms = training_ms * u128::from(spec.rounds) + replaying_ms;
            price_ms = price_ms.saturating_add(machine.price_per_hour.saturating_mul(billed_ms));
        }
        let all_ms =
            START_AND_END_MS + u128::from(spec.rounds) * (round_ms + ROUND_OVERHEAD_MS) + replay_ms;
        let cost = estimated_cost(price_ms, fee_bp);
        let step = 10u128.pow(cost.checked_ilog10().unwrap_or(0).saturating_sub(1));
        Self {
            seconds: u64::try_from(all_ms.div_ceil(1_000)).unwrap_or(u64::MAX),
            cost: cost.next_multiple_of(step),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::training::table::TableJob;
    use matrixai_protocol::spec::{Model, PerceptronSpec};

    #[test]
    fn segments_replays_and_the_fee_are_paid_for() {
        let digits = TableJob::digits_example().unwrap();
        let base = crate::convert::spec(&digits.spec).unwrap();
        // A segment is 6 × 100 × 10 × 100 × 1,000 operations: 600 ms on these machines, and 700 ms
        // with its overhead.
        let spec = TrainingSpec {
            model: Model::Perceptron(PerceptronSpec {
                features: 100,
                classes: 10,
                hidden: Vec::new(),
                ..base.perceptron().clone()
            }),
            batch: 100,
            steps_per_round: 1_000,
            virtual_workers: 3,
            rounds: 10,
            spot_checks: 1,
            ..base
        };
        let machines = [Rate { ops_per_s: 1_000_000_000, price_per_hour: 3_600_000_000 }; 3];
        // 30 segments and 3 replays at 0.001 MAI a second are 0.0231 MAI, and 0.02541 MAI with a
        // fee of a tenth.
        assert_eq!(
            Estimate::of(&spec, &machines, 1_000),
            Estimate { seconds: 12, cost: 26_000_000 }
        );
    }
}
