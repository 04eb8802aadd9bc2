//! Plans use each machine's measured speed in int8, as `docs/use/language-models.md` describes under
//! "Faster training in int8".

use crate::{
    architectures::{prepare_with, text_config},
    fake::{FakeCluster, Machine, machine, name},
};
use matrixai_client::training::{
    RentalOptions,
    language::{LanguageJob, LanguageOptions, Precision, RentalPlan, SyncMode},
};
use serde_json::json;

/// Prepares a long LoRA training in which the products with frozen weights take about half of the time or more.
fn job(precision: Option<Precision>, sync: SyncMode) -> LanguageJob {
    let mut config = text_config("gemma3_text");
    (config["hidden_size"], config["intermediate_size"]) = (json!(256), json!(1_024));
    let options = LanguageOptions {
        precision,
        sync: Some(sync),
        steps: Some(4_000),
        batch: Some(4),
        rank: Some(1),
        ..Default::default()
    };
    prepare_with(&config, options).unwrap()
}

/// Describes a slow machine, so that transfers hardly count, whose worker declares this speed in int8.
fn measured(name: &str, int8_speed_percent: u32) -> Machine {
    machine(name, "0.1").gops(1).features(|of| of.int8_speed_percent = int8_speed_percent)
}

fn plan_on(job: &LanguageJob, machines: impl IntoIterator<Item = Machine>) -> RentalPlan {
    let cluster = FakeCluster::with(machines);
    // The number of rounds would otherwise follow the speed, and change the share of the replays.
    let rounds = (!job.spec().sync.is_step()).then_some(8);
    let rental = RentalOptions { machines: Some(2), rounds, ..Default::default() };
    cluster.run(job.plan(&cluster.client, &cluster.signer, &rental)).unwrap()
}

fn plan(job: &LanguageJob, int8_speed_percent: u32) -> RentalPlan {
    plan_on(job, ["ann-1", "bob-1"].map(|name| measured(name, int8_speed_percent)))
}

fn assert_near(value: f64, expected: f64) {
    assert!((value / expected - 1.0).abs() < 0.1, "{value} is not about {expected}");
}

#[test]
fn the_expected_time_follows_the_measured_speed() {
    for sync in [SyncMode::Step, SyncMode::Rounds] {
        let (in_f32, in_int8) = (job(None, sync), job(Some(Precision::Int8), sync));
        let [slower, equal, faster] = [50, 100, 200].map(|of| plan(&in_int8, of).expected_s as f64);
        assert_near(equal, plan(&in_f32, 100).expected_s as f64);
        // The products take twice as long as in f32 on the first machines, and half as long on the last.
        assert_near(slower - equal, 2.0 * (equal - faster));
        assert!(faster < 0.9 * equal, "{faster} s, {equal} s");
        assert_eq!(plan(&in_f32, 50).expected_s, plan(&in_f32, 200).expected_s);
        assert_eq!(plan(&in_int8, 0).expected_s as f64, equal, "these CPUs have no VNNI");
    }
}

#[test]
fn a_false_claim_neither_shortens_the_rental_nor_raises_the_expected_pay() {
    let job = job(Some(Precision::Int8), SyncMode::Step);
    let [slow, honest, billed, boastful] = [50, 100, 200, u32::MAX].map(|of| plan(&job, of));
    assert_near(boastful.order.duration_s as f64, honest.order.duration_s as f64);
    assert_eq!(boastful.expected_s, plan(&job, 800).expected_s);
    // Members are billed for their tokens, with two operations in int8 counted as one.
    assert_near(slow.expected_cost as f64, billed.expected_cost as f64);
}

#[test]
fn rounds_pass_over_machines_that_are_slow_in_the_precision() {
    let planned = |precision| {
        let fast = ["cat-1", "dan-1"]
            .map(|name| machine(name, "0.3").gops(3).features(|of| of.int8_speed_percent = 25));
        let cheap = ["ann-1", "bob-1"].map(|name| measured(name, 400));
        let plan = plan_on(&job(precision, SyncMode::Rounds), cheap.into_iter().chain(fast));
        let mut names: Vec<String> = plan.machines().into_iter().map(|(id, _)| name(id)).collect();
        names.sort();
        names
    };
    assert_eq!(planned(None), ["cat-1", "dan-1"]);
    assert_eq!(planned(Some(Precision::Int8)), ["ann-1", "bob-1"]);
}

#[test]
fn the_advice_is_about_the_planned_machines() {
    let summary = |job: &LanguageJob, percent| job.summary_with(&plan(job, percent));
    let (undecided, in_int8) =
        (job(None, SyncMode::Step), job(Some(Precision::Int8), SyncMode::Step));
    assert!(summary(&undecided, 250).contains("--precision int8 would compute about 1."));
    assert!(summary(&undecided, 90).contains("--precision int8 would gain little or nothing"));
    let note = "on the planned machines, int8 will probably be slower than f32";
    assert!(summary(&in_int8, 90).contains(note));
    assert!(!summary(&in_int8, 250).contains("int8 will probably"));
}

#[test]
fn a_local_training_measures_its_device_only_for_int8() {
    let slow = || matrixai_protocol::language::Int8Speedup::from_percent(90);
    let note = job(Some(Precision::Int8), SyncMode::Rounds).local_int8_note(slow).unwrap();
    assert!(note.contains("on this machine, int8 will probably be slower than f32"), "{note}");
    assert_eq!(job(None, SyncMode::Rounds).local_int8_note(|| unreachable!()), None);
}
