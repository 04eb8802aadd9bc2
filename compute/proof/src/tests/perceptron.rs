//! Tests honest and forged chains of MLPs that classify handwritten digits, and the statistics of
//! initial weights.

use crate::{
    Condition,
    ConditionVerdict::{Holds, TooFew},
    initial_weights::{Corner, distribution, independence},
    perceptron::{conditions, rounds_read},
    trajectory::{FreshDistance, distance},
};
use matrixai_protocol::spec::{Model, PerceptronSpec, TrainingSpec};
use matrixai_training::{
    Context,
    dataset::Dataset,
    init,
    reduce::{initial, reduce},
    segment::run_segment,
    throttle::unthrottled,
    weights::Weights,
};

const DIGITS: &[u8] = include_bytes!("../../../../deploy/examples/digits.csv.gz");
/// The scale s of the Gaussian mixture of the initial weights, in a layer of 64 inputs.
const DEVIATION: f32 = 0.079_056_94;

fn order(hidden: &[u32], rounds: u32, seed: u64) -> Context {
    let spec = TrainingSpec {
        dataset: [0; 32],
        dataset_bytes: 1,
        model: Model::Perceptron(PerceptronSpec {
            features: 64,
            classes: 10,
            feature_scale: 16,
            validate_every: 5,
            hidden: hidden.to_vec(),
            learning_rate_e6: 50_000,
            momentum_e6: 900_000,
            weight_decay_e6: 0,
            clip_norm_e6: 1_000_000,
            target_e6: 900_000,
        }),
        batch: 16,
        virtual_workers: 2,
        rounds,
        steps_per_round: 20,
        outer_rate_e6: 1_000_000,
        outer_momentum_e6: 300_000,
        seed,
        spot_checks: 1,
        sync: Default::default(),
    };
    Context { spec, job: [9; 20], beacon: [5; 32] }
}

fn trained(context: &Context) -> Vec<Weights> {
    let (spec, (first, mut momentum)) = (&context.spec, initial(context));
    let (data, mut chain) = (Dataset::parse(DIGITS, spec).unwrap(), vec![first]);
    for round in 0..spec.rounds {
        let start = &chain[round as usize];
        let segments = [0, 1].map(|worker| {
            run_segment(context, &data, start, round, worker, &mut unthrottled).unwrap()
        });
        let deltas = segments.map(|segment| Weights::from_bytes(spec, &segment.delta).unwrap());
        let next = reduce(spec, start, &momentum, &deltas).unwrap();
        chain.push(next.0);
        momentum = next.1;
    }
    chain
}

fn judged(context: &Context, chain: &[Weights]) -> Vec<Condition> {
    let hashes: Vec<_> = chain.iter().map(Weights::hash).collect();
    conditions(context, &Dataset::parse(DIGITS, &context.spec).unwrap().validation, chain, &hashes)
        .0
}

#[track_caller]
fn assert_fail(conditions: &[Condition], names: &[&str]) {
    let statistics =
        conditions.iter().filter(|condition| condition.failed()).flat_map(|one| &one.statistics);
    let failed: Vec<&str> = statistics.filter(|one| !one.holds()).map(|one| one.name).collect();
    assert!(names.iter().all(|name| failed.contains(name)), "{failed:?}");
}

/// Returns the first 128 × 64 initial weights of a model.
fn matrix(seed: u64) -> Vec<f32> {
    init::weights(&order(&[128], 1, seed)).as_slice()[..128 * 64].to_vec()
}

#[test]
fn honest_trainings_hold() {
    for (seed, hidden) in (0..12).zip([&[32][..], &[96], &[48, 24]].into_iter().cycle()) {
        let context = order(hidden, 12, seed);
        for condition in judged(&context, &trained(&context)) {
            assert_eq!(condition.verdict, Holds, "seed {seed}: {condition:?}");
        }
    }
}

#[test]
fn forged_chains_fail() {
    let context = order(&[32], 12, 0);
    let mut chain = trained(&context);
    let stolen = trained(&order(&[32], 12, 1));
    let swapped = [&chain[..12], &stolen[12..]].concat();
    let names =
        ["jump", "step / bound", "Spearman", "z against fresh starts", "distance / aligned fresh"];
    assert_fail(&judged(&context, &swapped), &names);
    chain[5] = chain[1].clone();
    assert_fail(&judged(&context, &chain), &["repeated checkpoints", "rise / first distance"]);
    chain.reverse();
    let names =
        ["gain in accuracy", "drawdown", "first accuracy", "last accuracy", "Kolmogorov-Smirnov p"];
    assert_fail(&judged(&context, &chain), &names);
}

#[test]
fn small_samples_get_no_verdict() {
    let mut context = order(&[1], 2, 0);
    context.spec.perceptron_mut().unwrap().validate_every = 100;
    let verdicts: Vec<_> =
        judged(&context, &trained(&context)).iter().map(|condition| condition.verdict).collect();
    assert_eq!(verdicts, [TooFew, Holds, Holds, TooFew, TooFew, TooFew]);
}

#[test]
fn only_a_few_checkpoints_of_a_large_job_are_read() {
    let rows = Dataset::parse(DIGITS, &order(&[], 1, 0).spec).unwrap().validation;
    let read = |hidden: &[u32], rounds| rounds_read(&order(hidden, rounds, 0).spec, &rows);
    assert_eq!(read(&[32], 3), [0, 1, 2, 3]);
    assert_eq!(read(&[32], 1000).len(), 65);
    assert_eq!(read(&[2048; 2], 1000), [0, 500, 1000]);
    assert_eq!(read(&[4096; 4], 1000), [0, 1000]);
}

#[test]
fn non_random_initial_weights_are_detected() {
    let with = |change: fn(&mut [f32])| {
        let mut matrix = matrix(0);
        change(&mut matrix);
        let corners = [Corner::of(&matrix, 64, DEVIATION)];
        [distribution(&corners), independence(&corners)]
    };
    assert_eq!(with(|_| ()).map(|condition| condition.verdict), [Holds; 2]);
    assert_fail(&with(|all| all.iter_mut().for_each(|one| *one *= 1.05)), &["second moment z"]);
    assert_fail(&with(|all| all.iter_mut().for_each(|one| *one = one.abs())), &["drawn pairs p"]);
    assert_fail(&with(|all| all.fill(0.0)), &["Kolmogorov-Smirnov p", "Schott z"]);
    let sorted =
        with(|all| all.chunks_mut(64).take(32).for_each(|row| row.sort_by(f32::total_cmp)));
    assert_eq!(sorted[0].verdict, Holds);
    assert_fail(&sorted, &["Schott z", "neighbours z", "singular value / edge"]);
}

#[test]
fn fresh_starts_have_a_standard_normal_z() {
    let (last, mut fresh) = (matrix(0), FreshDistance::default());
    fresh.add_random(&last, DEVIATION);
    let values: Vec<f64> =
        (1..=400).map(|seed| fresh.z(distance(&matrix(seed), &last)).value).collect();
    let (mean, square) =
        (values.iter().sum::<f64>() / 400.0, values.iter().map(|z| z * z).sum::<f64>() / 400.0);
    assert!(mean.abs() < 0.15 && (square - 1.0).abs() < 0.2, "{mean} {square}");
}
