//! Estimates the time and cost of training in rounds on the selected machines. The estimate mirrors
//! the ledger: a round lasts as long as its slowest member needs, each machine is paid for its own
//! time at its own price, and verifiers are elected at random.

use super::{
    selection::{Candidate, MachineSelection},
    work::TrainingCost,
};
use matrixai_language::rounds::delta;
use matrixai_protocol::{philox::Draw, spec::TrainingSpec};

/// The bandwidth that is assumed for a machine, in Mbit/s, unless it shares a network with the
/// coordinators.
pub(super) const LINK_MBIT: u32 = 50;
const LOCAL_LINK_MBIT: u32 = 1_000;
/// The fixed overhead in seconds for matching, beacon rounds and the verdict. `ROUND_S` is the
/// additional overhead of each round.
pub(super) const START_S: f64 = 5.0;
const ROUND_S: f64 = 0.5;
/// The number of simulated verifier elections over which replay time and cost are averaged.
const TRIALS: u32 = 64;

#[derive(Debug, Clone, Copy)]
pub(super) struct Estimate {
    pub(super) seconds: f64,
    /// The sum over all machines of the hourly price, in minor units of money, times the seconds
    /// for which the machine is paid.
    pub(super) price_seconds: u128,
}

impl Estimate {
    /// Computes the estimate. `link_mbit` is the bandwidth that the buyer specified, if any.
    pub(super) fn of(
        spec: &TrainingSpec,
        work: &TrainingCost,
        selection: &MachineSelection,
        link_mbit: Option<u32>,
    ) -> Self {
        let language = spec.language().expect("a language model's training");
        let transfer_s = |machine: &Candidate, bytes: u64| {
            bytes as f64 * 8e-6 / self::link_mbit(machine, link_mbit)
        };
        let compute_s = Candidate::compute_s;
        let loading_s = |machine: &Candidate| {
            transfer_s(machine, language.start_bytes() + spec.dataset_bytes)
                + compute_s(machine, work.loading)
        };
        let (segment, checkpoint) =
            (work.segment(spec.steps_per_round, spec.batch), work.checkpoint(language.watched));
        let (rounds, delta, weights) =
            (f64::from(spec.rounds), delta::bytes(language), 4 * language.trainable_parameters());
        let slowest = |seconds: &dyn Fn(&Candidate) -> f64| {
            selection.members.iter().map(seconds).fold(0.0, f64::max)
        };
        let rent = Candidate::rent;

        // Members are paid for their segments only. Loading and checkpoints take time, but cost
        // nothing.
        let segment_s = |member: &Candidate| compute_s(member, segment) + transfer_s(member, delta);
        let exchange_s =
            slowest(&|member| transfer_s(member, delta * (selection.members.len() as u64 - 1)));
        let training_s = slowest(&loading_s)
            + rounds * (slowest(&segment_s) + exchange_s + ROUND_S)
            + (rounds + 1.0) * slowest(&|member| compute_s(member, checkpoint));
        let training =
            selection.members.iter().map(|member| rent(member, rounds * segment_s(member)));

        let (mut rng, mut replaying_s, mut replaying) = (Draw::new(&[0; 32], 0), 0.0, 0u128);
        let machines: Vec<&Candidate> =
            selection.non_members.iter().chain(&selection.members).collect();
        for _ in 0..TRIALS {
            let mut busy_s = vec![0.0; machines.len()];
            for _ in 0..replayed_segments(spec) {
                let prover = &selection.members[rng.below(selection.members.len() as u64) as usize];
                let mut pool: Vec<usize> = (0..machines.len())
                    .filter(|index| machines[*index].owner != prover.owner)
                    .collect();
                // The machines that train also verify the training only if no other machine is
                // eligible.
                if pool.first().is_some_and(|first| *first < selection.non_members.len()) {
                    pool.retain(|index| *index < selection.non_members.len());
                }
                let Some(&index) = pool.get(rng.below(pool.len().max(1) as u64) as usize) else {
                    continue;
                };
                let (verifier, is_outsider) =
                    (machines[index], index < selection.non_members.len());
                if is_outsider && busy_s[index] == 0.0 {
                    busy_s[index] = loading_s(verifier);
                }
                // Every verifier uploads the segment's initial weights. A verifier that is not a
                // member must first download them from the prover.
                let fetching_s = if is_outsider {
                    transfer_s(prover, weights) + transfer_s(verifier, weights)
                } else {
                    0.0
                };
                busy_s[index] +=
                    fetching_s + compute_s(verifier, segment) + transfer_s(verifier, weights);
            }
            replaying_s += busy_s.iter().copied().fold(0.0, f64::max);
            replaying = machines
                .iter()
                .zip(&busy_s)
                .map(|(machine, s)| rent(machine, *s))
                .fold(replaying, u128::saturating_add);
        }
        Self {
            seconds: START_S + training_s + replaying_s / f64::from(TRIALS),
            price_seconds: training.fold(replaying / u128::from(TRIALS), u128::saturating_add),
        }
    }
}

/// Returns a machine's assumed bandwidth in Mbit/s. `specified` is the buyer's value, if any.
pub(super) fn link_mbit(machine: &Candidate, specified: Option<u32>) -> f64 {
    let usual = if machine.is_nearby { LOCAL_LINK_MBIT } else { LINK_MBIT };
    specified.unwrap_or(usual).max(1).into()
}

/// Returns the number of segments that other owners replay: the sampled ones, the first and the
/// last.
pub(super) fn replayed_segments(spec: &TrainingSpec) -> u64 {
    spec.segments().min(u64::from(spec.spot_checks) + 2)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::training::language::work::tests::llama;

    /// Estimates five rounds of two members with three replays, on machines of (price, seconds for
    /// a segment).
    fn estimate(offered: &[(u128, f64)], is_nearby: bool, link_mbit: Option<u32>) -> (f64, f64) {
        let language = llama([6, 384, 6, 6, 1024, 2048], false, 128);
        let work = TrainingCost::of(&language, 1.0);
        let spec = TrainingSpec {
            virtual_workers: 2,
            rounds: 5,
            steps_per_round: 1000,
            spot_checks: 1,
            ..TrainingSpec::of_language(language, &[], 4, 0)
        };
        let offered = (0..).zip(offered).map(|(owner, &(price, seconds))| {
            let speed = (work.segment(1000, 4) / seconds / 2.0) as u64;
            Candidate {
                id: vec![owner],
                owner: vec![owner],
                price,
                speed,
                gain: 2.0,
                precision: Default::default(),
                is_gpu: false,
                is_nearby,
                round_trip_s: 0.0,
            }
        });
        let offered: Vec<Candidate> = offered.collect();
        let Estimate { seconds, price_seconds } = Estimate::of(
            &spec,
            &work,
            &MachineSelection::select(offered.clone(), &offered, Some(2)).unwrap(),
            link_mbit,
        );
        (seconds, price_seconds as f64)
    }

    fn assert_near((seconds, cost): (f64, f64), wanted: (f64, f64)) {
        assert!(
            [seconds / wanted.0, cost / wanted.1].iter().all(|ratio| (0.93..1.07).contains(ratio)),
            "{seconds} s, {cost}"
        );
    }

    #[test]
    fn each_machine_is_paid_for_its_own_time() {
        // All three kinds of machine cost 120,000 for a segment. The slow outsider replays three,
        // one after another.
        let (fast, half, quarter) = ((1200, 100.0), (600, 200.0), (300, 400.0));
        assert_near(
            estimate(&[fast, half, quarter], true, None),
            (5.0 * 200.0 + 3.0 * 400.0, 13.0 * 120_000.0),
        );
        // Two identical members verify each other. On average the busier one replays 2.25 of the
        // three segments.
        assert_near(estimate(&[fast, fast], true, None), (7.25 * 100.0, 13.0 * 120_000.0));
    }

    #[test]
    fn transfers_are_slow_unless_the_machines_are_nearby() {
        let machines = [(1200, 10.0); 2];
        let (near, far) = (estimate(&machines, true, None), estimate(&machines, false, None));
        assert!(far.0 > near.0 + 25.0, "{near:?}, {far:?}");
        assert_eq!(estimate(&machines, true, Some(LINK_MBIT)), far);
    }
}
