//! The expected time and cost of training on a table, on particular machines.
//!
//! Machines are paid for the time that their segments take, not for the whole rental. The expected
//! cost is therefore far below the spending limit, which is only reserved.

use matrixai_protocol::{money::estimated_cost, spec::TrainingSpec, split::largest_remainder};
use matrixai_training::segment::TRACE_STRIDE;

/// The cost of updating one parameter in a step, in operations of the `fgemm` benchmark. It comes
/// from a profile of `bench/plan.py --table`.
const UPDATE_OPS: u128 = 40;
/// The cost of reordering and hashing one parameter and its momentum for a leaf of the trace, in the
/// same unit. That profile suggests about 1,300 on a CPU without SHA instructions. A CPU with them
/// has not been measured, and may need about 600. Machines do not report whether they have those
/// instructions, so this value lies between the two.
const TRACE_LEAF_OPS: u128 = 1_000;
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
            let segment_ms = segment_ops(spec) * 1_000 / u128::from(machine.ops_per_s.max(1))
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

/// Returns the cost of a segment, in operations of the `fgemm` benchmark. The matrix products run at
/// about the speed of that benchmark. Updates and the trace do not depend on the batch size, so
/// they take most of the time if batches are small.
fn segment_ops(spec: &TrainingSpec) -> u128 {
    let steps = u128::from(spec.steps_per_round);
    let leaves = 1 + steps.div_ceil(TRACE_STRIDE.into());
    let per_parameter = steps * UPDATE_OPS + leaves * TRACE_LEAF_OPS;
    u128::from(spec.task_ops()) + u128::from(spec.parameters()) * per_parameter
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::training::table::TableJob;
    use matrixai_protocol::spec::{Model, PerceptronSpec};

    const MACHINES: [Rate; 3] =
        [Rate { ops_per_s: 1_000_000_000, price_per_hour: 3_600_000_000 }; 3];

    /// Returns ten rounds of three segments with 1,000 steps each, for 1,010 parameters.
    fn spec(batch: u32) -> TrainingSpec {
        let digits = TableJob::digits_example().unwrap();
        let base = crate::convert::spec(&digits.spec).unwrap();
        TrainingSpec {
            model: Model::Perceptron(PerceptronSpec {
                features: 100,
                classes: 10,
                hidden: Vec::new(),
                ..base.perceptron().clone()
            }),
            batch,
            steps_per_round: 1_000,
            virtual_workers: 3,
            rounds: 10,
            spot_checks: 1,
            ..base
        }
    }

    #[test]
    fn segments_replays_and_the_fee_are_paid_for() {
        // A segment has 600 ms of products, 105 ms of updates and hashes, and 100 ms of overhead.
        // 30 segments and 3 replays at 0.001 MAI a second are 0.0266 MAI, and 0.0292 MAI with a fee
        // of a tenth.
        assert_eq!(
            Estimate::of(&spec(100), &MACHINES, 1_000),
            Estimate { seconds: 13, cost: 30_000_000 }
        );
    }

    #[test]
    fn a_small_batch_does_not_make_updates_and_hashes_cheaper() {
        // The products take only 6 ms, so 33 segments of 211 ms cost 0.00696 MAI.
        assert_eq!(Estimate::of(&spec(1), &MACHINES, 0), Estimate { seconds: 7, cost: 7_000_000 });
    }
}
