//! Plans of GRPO that depend on its rewards, as `docs/use/post-training.md` describes them.

use crate::fake::{FakeCluster, Machine, Market, assert_refused, machine, name};
use matrixai_client::{
    Result,
    training::{
        InputReader, RentalOptions,
        language::{LanguageJob, LanguageOptions, RentalPlan},
    },
};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::gguf;
use matrixai_texts::scratch::{self, ModelSizeOptions};
use std::fs;

/// A WASI program that prints `0 0 0 0` with one call of `fd_write`. Each line is a section.
const FOUR_ZEROS: &[u8] = b"\0asm\x01\0\0\0\
    \x01\x0c\x02\x60\x04\x7f\x7f\x7f\x7f\x01\x7f\x60\0\0\
    \x02\x23\x01\x16wasi_snapshot_preview1\x08fd_write\0\0\
    \x03\x02\x01\x01\
    \x05\x03\x01\0\x01\
    \x07\x13\x02\x06memory\x02\0\x06_start\0\x01\
    \x0a\x0f\x01\x0d\0\x41\x01\x41\0\x41\x01\x41\x10\x10\0\x1a\x0b\
    \x0b\x15\x01\0\x41\0\x0b\x0f\x08\0\0\0\x07\0\0\0\x30 0 0 0";

/// Plans 200 steps of a tiny model on two machines.
fn plan(cluster: &FakeCluster, reward: &str) -> Result<RentalPlan> {
    let directory = tempfile::tempdir().unwrap();
    let size = ModelSizeOptions { layers: Some(1), width: Some(64), heads: None, inner: Some(128) };
    let decoder = scratch::decoder(size, 0, gguf::BYTE_TOKENIZER_TOKENS, 2_048).unwrap();
    let model = gguf::random_model("llama", &decoder, WeightFormat::Q8_0, 1).unwrap();
    let rows: String = (0..40).map(|n| format!("What is {n} + 1?,{}\n", n + 1)).collect();
    fs::write(directory.path().join("model.gguf"), model.finish()).unwrap();
    fs::write(directory.path().join("sums.csv"), format!("prompt,answer\n{rows}")).unwrap();
    fs::write(directory.path().join("zeros.wasm"), FOUR_ZEROS).unwrap();
    let options = LanguageOptions {
        model: Some("model.gguf".into()),
        data: Some("sums.csv".into()),
        reward: vec![reward.to_owned()],
        group: Some(4),
        max_tokens: Some(4),
        steps: Some(200),
        ..Default::default()
    };
    let reader = InputReader::new(directory.path()).with_native_rewards();
    let mut job = LanguageJob::prepare(&options, &reader).unwrap();
    let rental = RentalOptions { machines: Some(2), ..Default::default() };
    job.keep_rewards_here(&cluster.signer, None, &rental)?;
    cluster.run(job.plan(&cluster.client, &cluster.signer, &rental))
}

fn current() -> Vec<Machine> {
    vec![machine("cat-1", "0.3"), machine("dan-1", "0.3")]
}

/// Returns cheaper machines whose workers are of data format 6.
fn older() -> Vec<Machine> {
    let of_format_6 = |of: Machine| of.features(|features| features.marked_answers = false);
    [machine("ann-1", "0.1"), machine("bob-1", "0.1")].map(of_format_6).into()
}

#[test]
fn only_the_reward_number_keeps_older_workers_out_of_the_plan_and_the_order() {
    let cluster = FakeCluster::with(older().into_iter().chain(current()));
    for (reward, expected) in [("number", ["cat-1", "dan-1"]), ("last-number", ["ann-1", "bob-1"])]
    {
        let plan = plan(&cluster, reward).unwrap();
        let mut names: Vec<String> = plan.machines().into_iter().map(|(id, _)| name(id)).collect();
        names.sort();
        assert_eq!(names, expected);
        assert_eq!(plan.order.query.contains("marked_answers == \"yes\""), reward == "number");
    }
}

#[test]
fn older_workers_and_clusters_refuse_the_reward_number_and_name_the_older_rule() {
    assert_refused(
        plan(&FakeCluster::with(older()), "number"),
        "no_machines",
        "--reward number needs workers of a version that supports it, unlike --reward last-number; \
         none of the 2 offered machines qualifies: see `matrixai market list`, or train on this \
         machine with --here",
    );
    let older_cluster = Market::new(older()).rules_version(6).start();
    assert_refused(
        plan(&older_cluster, "number"),
        "refused",
        "--reward number needs rules version 7, but the cluster runs version 6: use --reward \
         last-number, or ask the operator to upgrade the cluster",
    );
    plan(&older_cluster, "last-number").unwrap();
}

#[test]
fn a_reward_program_is_planned_with_the_fuel_of_its_trial_instead_of_its_limit() {
    let cluster = FakeCluster::with(current());
    let [built_in, program] = ["number", "zeros.wasm"].map(|of| plan(&cluster, of).unwrap());
    // With all of its fuel, the program would add 200 * 8 * 10^9 * 16 operations, or many minutes.
    assert!(program.expected_s <= 2 * built_in.expected_s + 1, "{program:?}");
    assert!(program.reserved <= 2 * built_in.reserved, "{program:?}");
}

#[test]
fn rewards_on_the_buyers_computer_need_current_workers_and_a_rental_that_outlasts_the_wait() {
    const COMMAND: &str = "command:echo 0 0 0 0";
    let older =
        || older().into_iter().map(|of| of.features(|features| features.buyer_rewards = false));
    let planned = plan(&FakeCluster::with(older().chain(current())), COMMAND).unwrap();
    let mut names: Vec<String> = planned.machines().into_iter().map(|(id, _)| name(id)).collect();
    names.sort();
    assert_eq!(names, ["cat-1", "dan-1"]);
    // Both the shortest rental and the default time limit are ten minutes.
    assert!(planned.order.duration_s >= 1_200, "{planned:?}");
    assert_refused(
        plan(&FakeCluster::with(older()), COMMAND),
        "no_machines",
        "rewards that run on your computer need workers of a version that supports them; none of the 2 \
         offered machines qualifies: see `matrixai market list`, or train on this machine with --here",
    );
    assert_refused(
        plan(&Market::new(Vec::from_iter(older())).rules_version(6).start(), COMMAND),
        "refused",
        "rewards that run on your computer need rules version 7, but the cluster runs version 6: train \
         with --here, or ask the operator to upgrade the cluster",
    );
}
