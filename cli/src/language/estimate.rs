//! The expected time and cost of a training on a crew. It follows what the ledger does: a round lasts as long as its slowest member
//! needs, each machine is paid for its own time at its own price, and verifiers are drawn at random.

use super::{
    crew::{Candidate, Crew},
    work::Work,
};
use matrixai_language::rounds::delta;
use matrixai_protocol::{philox::Draw, spec::TrainingSpec};

/// The bandwidth that is assumed for a machine, in Mbit/s, unless it shares a network with the coordinators.
pub(super) const LINK_MBIT: u32 = 50;
const LOCAL_LINK_MBIT: u32 = 1_000;
/// Seconds for matching, beacons and verdict, and those that each round takes besides.
const START_S: f64 = 5.0;
const ROUND_S: f64 = 0.5;
/// The draws of verifiers over which the replays are averaged.
const TRIALS: u32 = 64;

#[derive(Debug, Clone, Copy)]
pub(super) struct Estimate {
    pub(super) seconds: f64,
    /// The sum of each machine's hourly price in minor units times its paid seconds.
    pub(super) price_seconds: u128,
}

impl Estimate {
    /// `link_mbit` is the bandwidth that the buyer has named.
    pub(super) fn of(spec: &TrainingSpec, work: &Work, crew: &Crew, link_mbit: Option<u32>) -> Self {
        let language = spec.language().expect("a language model's training");
        let transfer_s = |machine: &Candidate, bytes: u64| {
            let usual = if machine.is_nearby { LOCAL_LINK_MBIT } else { LINK_MBIT };
            bytes as f64 * 8e-6 / f64::from(link_mbit.unwrap_or(usual).max(1))
        };
        let compute_s = |machine: &Candidate, ops: f64| ops / (machine.gain * machine.speed as f64);
        let loading_s = |machine: &Candidate| {
            transfer_s(machine, language.start_bytes() + spec.dataset_bytes) + compute_s(machine, work.loading)
        };
        let (segment, checkpoint) = (work.segment(spec.steps_per_round, spec.batch), work.checkpoint(language.watched));
        let (rounds, delta, weights) = (f64::from(spec.rounds), delta::bytes(language), 4 * language.trainable_parameters());
        let slowest = |seconds: &dyn Fn(&Candidate) -> f64| crew.members.iter().map(seconds).fold(0.0, f64::max);
        let rent = |machine: &Candidate, seconds: f64| machine.price.saturating_mul((seconds * 1e3) as u128) / 1_000;

        // Members are paid for their segments only. Loading and checkpoints take time, but cost nothing.
        let segment_s = |member: &Candidate| compute_s(member, segment) + transfer_s(member, delta);
        let exchange_s = slowest(&|member| transfer_s(member, delta * (crew.members.len() as u64 - 1)));
        let training_s = slowest(&loading_s)
            + rounds * (slowest(&segment_s) + exchange_s + ROUND_S)
            + (rounds + 1.0) * slowest(&|member| compute_s(member, checkpoint));
        let training = crew.members.iter().map(|member| rent(member, rounds * segment_s(member)));

        let (mut draw, mut replaying_s, mut replaying) = (Draw::new(&[0; 32], 0), 0.0, 0u128);
        let machines: Vec<&Candidate> = crew.outsiders.iter().chain(&crew.members).collect();
        for _ in 0..TRIALS {
            let mut busy_s = vec![0.0; machines.len()];
            for _ in 0..replayed(spec) {
                let prover = &crew.members[draw.below(crew.members.len() as u64) as usize];
                let mut pool: Vec<usize> =
                    (0..machines.len()).filter(|at| machines[*at].owner != prover.owner).collect();
                // Members verify only if no outsider can.
                if pool.first().is_some_and(|first| *first < crew.outsiders.len()) {
                    pool.retain(|at| *at < crew.outsiders.len());
                }
                let Some(&at) = pool.get(draw.below(pool.len().max(1) as u64) as usize) else { continue };
                let (verifier, is_outsider) = (machines[at], at < crew.outsiders.len());
                if is_outsider && busy_s[at] == 0.0 {
                    busy_s[at] = loading_s(verifier);
                }
                // Every verifier stores the segment's first weights. An outsider has to get them from the prover before.
                let fetching_s =
                    if is_outsider { transfer_s(prover, weights) + transfer_s(verifier, weights) } else { 0.0 };
                busy_s[at] += fetching_s + compute_s(verifier, segment) + transfer_s(verifier, weights);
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

/// The segments that other owners replay: the drawn ones, the first and the last.
pub(super) fn replayed(spec: &TrainingSpec) -> u64 {
    spec.segments().min(u64::from(spec.spot_checks) + 2)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::language::work::tests::llama;

    /// Estimates five rounds of two members with three replays, on machines of (price, seconds for a segment).
    fn estimate(offered: &[(u128, f64)], is_nearby: bool, link_mbit: Option<u32>) -> (f64, f64) {
        let language = llama([6, 384, 6, 6, 1024, 2048], false, 128);
        let work = Work::of(&language, 1.0);
        let spec = TrainingSpec {
            virtual_workers: 2,
            rounds: 5,
            steps_per_round: 1000,
            spot_checks: 1,
            ..TrainingSpec::of_language(language, &[], 4, 0)
        };
        let offered = (0..).zip(offered).map(|(owner, &(price, seconds))| {
            let speed = (work.segment(1000, 4) / seconds / 2.0) as u64;
            Candidate { owner: vec![owner], price, speed, gain: 2.0, is_nearby }
        });
        let Estimate { seconds, price_seconds } =
            Estimate::of(&spec, &work, &Crew::of(offered.collect(), Some(2)).unwrap(), link_mbit);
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
        // All three kinds of machine cost 120,000 for a segment. The slow outsider replays three, one after another.
        let (fast, half, quarter) = ((1200, 100.0), (600, 200.0), (300, 400.0));
        assert_near(estimate(&[fast, half, quarter], true, None), (5.0 * 200.0 + 3.0 * 400.0, 13.0 * 120_000.0));
        // Two like members replay for each other. On average the busier one has 2.25 of three segments.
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
