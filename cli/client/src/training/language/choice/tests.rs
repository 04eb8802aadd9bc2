//! Tests of the planner's choices on made-up markets.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::training::{
    RentalOptions,
    language::{
        requirements::disk_gib,
        steps::{SEGMENT_STEPS, checked_steps},
        work::{TrainingCost, tests::llama},
    },
};
use matrixai_protocol::{
    language::{BaseModel, LanguageSpec, ModelFile},
    spec::{Model, TrainingSpec},
};

const SMOL_135M: [u32; 6] = [30, 576, 9, 3, 1536, 49_152];
const SMOL_360M: [u32; 6] = [32, 960, 15, 5, 2560, 49_152];
const STORY: [u32; 6] = [3, 128, 4, 4, 344, 384];
const NO_LIMITS: SpendingLimits = SpendingLimits { total: None, duration_s: None, fee_bp: 0 };

/// Builds a single-machine spec with examples of 160 tokens on average.
fn job(shape: [u32; 6], lora: bool, steps: u32, batch: u32) -> TrainingSpec {
    let mut language = llama(shape, lora, 160);
    language.schedule.steps = steps;
    let file =
        ModelFile { name: "model.safetensors".to_owned(), sha256: [1; 32], bytes: 270 << 20 };
    language.base = lora.then(|| BaseModel { hub: None, files: vec![file] });
    TrainingSpec::of_language(language, &[0; 1000], batch, 7)
}

/// Builds a market of different owners whose prices are proportional to their cores.
fn market(cores: &[f64], is_nearby: bool) -> Vec<Candidate> {
    let candidate = |(owner, cores): (u8, &f64)| Candidate {
        is_gpu: false,
        id: vec![owner],
        owner: vec![owner],
        price: (1.2e6 * cores) as u128,
        speed: (45e9 * cores) as u64,
        gain: 1.9,
        precision: Default::default(),
        is_nearby,
        round_trip_s: if is_nearby { 0.001 } else { 0.04 },
    };
    (0..).zip(cores).map(candidate).collect()
}

fn step_planner(spec: &TrainingSpec, machines: Option<u32>) -> crate::Result<StepPlanner<'_>> {
    let lengths: Vec<usize> = (0..380).map(|index| 90 + index * 37 % 141).collect();
    let work = TrainingCost::of(spec.language().unwrap(), 0.63);
    StepPlanner::new(spec, (work, &lengths), machines, None)
}

fn plan(
    spec: &TrainingSpec,
    offers: &[Candidate],
    machines: Option<u32>,
    limits: &SpendingLimits,
) -> Option<Choice> {
    let (step_spec, options) =
        (spec.clone().step_synchronous(true, SEGMENT_STEPS), RentalOptions::default());
    let work = TrainingCost::of(spec.language().unwrap(), 0.63);
    let rounds = RoundsPlanner { spec, may_split_batch: false, work, options: &options };
    let steps = step_planner(&step_spec, machines).unwrap();
    choose((&steps, offers), Some((&rounds, offers, offers)), machines, limits)
}

fn chosen(spec: &TrainingSpec, offers: &[Candidate], machines: Option<u32>) -> (&'static str, u32) {
    let proposal = plan(spec, offers, machines, &NO_LIMITS).unwrap().proposal;
    (proposal.spec.sync.as_str(), proposal.selection.machines)
}

#[test]
fn links_and_slow_verifiers_limit_gpus() {
    let spec = job(SMOL_360M, true, 400, 16).step_synchronous(true, SEGMENT_STEPS);
    let seconds = |cores: &[f64], is_nearby| {
        let mut offers = market(cores, is_nearby);
        offers.iter_mut().zip(cores).for_each(|(offer, cores)| offer.is_gpu = *cores > 100.0);
        let planner = step_planner(&spec, None).unwrap();
        planner.propose(&offers, cores.len() as u32).unwrap().expected.seconds
    };
    let nearby = seconds(&[400.0; 3], true);
    assert!(seconds(&[400.0; 3], false) > 2.0 * nearby);
    // One of the two CPUs recomputes each checked step of the GPU alone.
    let check_s =
        TrainingCost::of(spec.language().unwrap(), 0.63).lone_example(1.0) * 16.0 / (45e9 * 1.9);
    assert!(seconds(&[400.0, 1.0, 1.0], true) > 0.95 * f64::from(checked_steps(&spec)) * check_s);
}

#[test]
fn a_fine_tune_uses_all_three_unlike_machines() {
    // Measured speeds deviate from the workers' CPU limits.
    for cores in [[1.0, 0.5, 0.25], [1.0, 0.6, 0.2], [0.8, 0.5, 0.25], [1.0, 0.45, 0.2]] {
        for steps in [6, 18, 72, 500] {
            let choice = chosen(&job(SMOL_135M, true, steps, 16), &market(&cores, true), None);
            assert_eq!(choice, ("step", 3), "{cores:?}, {steps} steps");
        }
    }
}

#[test]
fn the_reason_gives_the_time_of_every_alternative() {
    let (spec, offers) = (job(SMOL_135M, true, 100, 16), market(&[0.5; 3], false));
    let Choice { reason, predicted, .. } = plan(&spec, &offers, None, &NO_LIMITS).unwrap();
    assert_eq!(reason[0], "step, which is predicted to be the best mode");
    for part in ["one machine ", "step on 3 machines ", "rounds on "] {
        assert!(reason[1].contains(part), "{reason:?}");
    }
    let [one, step, rounds] =
        [predicted.one_machine_s, predicted.step_s, predicted.rounds_s].map(|s| s.unwrap() as f64);
    assert!((2.3..3.0).contains(&(one / step)) && rounds > one, "{predicted:?}");
}

#[test]
fn a_small_model_on_slow_links_gets_one_machine_unless_the_run_is_long() {
    let offers = market(&[1.0; 8], false);
    let short = plan(&job(STORY, false, 2_000, 4), &offers, None, &NO_LIMITS).unwrap();
    assert_eq!(
        (short.proposal.spec.sync.as_str(), short.proposal.selection.machines),
        ("rounds", 1)
    );
    assert!(short.reason[0].ends_with("more machines would not help enough"), "{:?}", short.reason);
    assert_eq!(chosen(&job(STORY, false, 200_000, 4), &offers, None), ("rounds", 3));
}

#[test]
fn the_batch_limits_the_number_of_useful_machines() {
    let offers = market(&[0.25; 40], true);
    let machines = |batch| chosen(&job(SMOL_135M, true, 500, batch), &offers, None);
    // A machine that gets no example can still run the checks.
    assert!(matches!(machines(4), ("step", 4..=5)), "{:?}", machines(4));
    assert!(matches!(machines(16), ("step", 8..=16)), "{:?}", machines(16));
    assert!(matches!(machines(256), ("step", 20..=32)), "{:?}", machines(256));
}

#[test]
fn a_very_slow_or_very_expensive_machine_is_rented_only_on_request() {
    let spec = job(SMOL_135M, true, 100, 16);
    let slow = market(&[1.0, 1.0, 0.02], true);
    let mut expensive = market(&[1.0; 3], true);
    expensive[2].price *= 100;
    for offers in [slow, expensive] {
        assert_eq!(chosen(&spec, &offers, None), ("step", 2));
        assert_eq!(chosen(&spec, &offers, Some(3)), ("step", 3));
        assert_eq!(chosen(&spec, &offers, Some(1)).1, 1);
        assert!(plan(&spec, &offers, Some(4), &NO_LIMITS).is_none());
    }
}

#[test]
fn a_low_spending_limit_gets_a_plan_that_it_covers() {
    let (spec, offers) = (job(SMOL_135M, true, 100, 16), market(&[1.0; 16], false));
    let free = plan(&spec, &offers, None, &NO_LIMITS).unwrap().proposal;
    let total = free.total_needed(&NO_LIMITS) - 1;
    let limits = SpendingLimits { total: Some(total), ..NO_LIMITS };
    let limited = plan(&spec, &offers, None, &limits).unwrap().proposal;
    assert!(limited.total_needed(&limits) <= total);
    assert!((2..free.selection.machines).contains(&limited.selection.machines));
}

#[test]
fn the_machines_change_only_the_segments_and_the_evaluations() {
    let spec = job(STORY, false, 1_000, 16).step_synchronous(true, SEGMENT_STEPS);
    let planner = step_planner(&spec, None).unwrap();
    let on = |cores, machines| planner.propose(&market(&[cores; 5], true), machines).unwrap().spec;
    let (slow, fast) = (on(0.05, 1), on(4.0, 5));
    assert!(slow.steps_per_round == 16 && fast.steps_per_round > 64, "{fast:?}");
    for planned in [slow, fast] {
        assert_eq!((planned.validate(), planned.steps()), (Ok(()), 1_000));
        assert!((63..=72).contains(&checked_steps(&planned)));
        let language = LanguageSpec { watched: 1, ..planned.language().unwrap().clone() };
        let planned = TrainingSpec { model: Model::Language(Box::new(language)), ..planned };
        assert_eq!(planned.step_synchronous(true, SEGMENT_STEPS), spec);
    }
}

#[test]
fn jobs_beyond_a_clusters_limits_are_refused() {
    let check = |steps, machines| {
        let spec = job(STORY, false, steps, 16).step_synchronous(false, SEGMENT_STEPS);
        step_planner(&spec, machines).map(drop).map_err(|error| error.message().to_owned())
    };
    assert_eq!(check(256_000, Some(32)), Ok(()));
    assert!(check(256_001, None).unwrap_err().contains("at most 256000"));
    assert!(check(10, Some(33)).unwrap_err().contains("must be 1 to 32"));
    assert!(check(10, Some(0)).unwrap_err().contains("must be 1 to 32"));
}

#[test]
fn the_disk_demand_follows_from_what_the_job_stores() {
    let spec = |steps| job(SMOL_360M, false, steps, 16);
    assert_eq!(disk_gib(&spec(10_000).step_synchronous(true, SEGMENT_STEPS)), 36);
    assert_eq!(disk_gib(&spec(16).step_synchronous(true, SEGMENT_STEPS)), 12);
    let in_rounds = |rounds| disk_gib(&TrainingSpec { rounds, virtual_workers: 3, ..spec(600) });
    assert!(in_rounds(2) <= 12 && in_rounds(20) > 5 * in_rounds(2));
}
