//! Plans of trainings whose model older workers or GPUs cannot compute, as `docs/use/language-models.md`
//! describes them under "Requirements on the machines".

use crate::fake::{BUYER, FakeCluster, Machine, Market, assert_refused, machine, name};
use matrixai_client::{
    Result,
    training::{
        InputReader, RentalOptions,
        language::{LanguageJob, LanguageOptions, RentalPlan, TuningMethod},
    },
};
use matrixai_model::plan::Plan;
use matrixai_texts::{config::ModelConfig, scratch};
use serde_json::{Map, Value, json};
use std::fs;

/// Returns the configuration of a tiny decoder.
pub(crate) fn text_config(model_type: &str) -> Value {
    json!({
        "model_type": model_type, "vocab_size": scratch::VOCABULARY_MIN, "hidden_size": 32,
        "intermediate_size": 32, "num_hidden_layers": 2, "num_attention_heads": 2,
        "num_key_value_heads": 1, "head_dim": 16, "max_position_embeddings": 256,
        "tie_word_embeddings": true,
    })
}

/// Returns a decoder with plain layers inside a multimodal model, which GPUs can compute.
fn nested() -> Value {
    json!({ "model_type": "gemma3", "text_config": text_config("gemma3_text") })
}

/// Returns a decoder with a Gated DeltaNet, which only CPUs can compute.
fn hybrid() -> Value {
    let mut config = text_config("qwen3_5_text");
    config["layer_types"] = json!(["linear_attention", "full_attention"]);
    (config["linear_num_key_heads"], config["linear_num_value_heads"]) = (json!(1), json!(1));
    config
}

fn prepare(config: &Value, method: Option<TuningMethod>) -> Result<LanguageJob> {
    prepare_with(config, LanguageOptions { steps: Some(200), method, ..Default::default() })
}

/// Prepares the training of a model whose weights are all zero.
pub(crate) fn prepare_with(config: &Value, options: LanguageOptions) -> Result<LanguageJob> {
    let directory = tempfile::tempdir().unwrap();
    let model = directory.path().join("model");
    let decoder = ModelConfig::parse(&config.to_string()).unwrap().decoder;
    let (mut header, mut end) = (Map::new(), 0);
    for tensor in Plan::new(&decoder, None).tensors {
        let offsets = [end, end + 4 * tensor.shape.iter().product::<usize>()];
        let entry = json!({ "dtype": "F32", "shape": tensor.shape, "data_offsets": offsets });
        header.insert(tensor.name, entry);
        end = offsets[1];
    }
    let header = Value::from(header).to_string().into_bytes();
    let weights = [(header.len() as u64).to_le_bytes().into(), header, vec![0; end]].concat();
    fs::create_dir(&model).unwrap();
    fs::write(model.join("model.safetensors"), weights).unwrap();
    fs::write(model.join("config.json"), config.to_string()).unwrap();
    for (name, text) in scratch::tokenizer(&[], None).unwrap().0 {
        fs::write(model.join(name), text).unwrap();
    }
    let lines: String = (0..40).map(|n| format!("{{\"text\": \"Count to {n}.\"}}\n")).collect();
    fs::write(directory.path().join("lines.jsonl"), lines).unwrap();
    let options = LanguageOptions {
        model: Some("model".into()),
        data: Some("lines.jsonl".into()),
        ..options
    };
    LanguageJob::prepare(&options, &InputReader::new(directory.path()))
}

fn plan(cluster: &FakeCluster, config: &Value) -> Result<RentalPlan> {
    let rental = RentalOptions { machines: Some(2), ..Default::default() };
    cluster.run(prepare(config, None)?.plan(&cluster.client, &cluster.signer, &rental))
}

fn planned_machines(cluster: &FakeCluster, config: &Value) -> Vec<String> {
    let plan = plan(cluster, config).unwrap();
    let mut names: Vec<String> = plan.machines().into_iter().map(|(id, _)| name(id)).collect();
    names.sort();
    names
}

fn current() -> [Machine; 2] {
    [machine("cat-1", "0.3"), machine("dan-1", "0.3")]
}

/// Returns cheaper machines whose workers are of data format 6.
fn older() -> [Machine; 2] {
    [machine("ann-1", "0.1"), machine("bob-1", "0.1")]
        .map(|of| of.features(|features| features.extended_models = false))
}

/// Returns cheaper machines that are measured as their GPUs.
fn gpus() -> [Machine; 2] {
    [machine("eve-1", "0.1"), machine("fay-1", "0.1")]
        .map(|of| of.features(|features| features.models_on_gpu = true))
}

#[test]
fn only_a_new_architecture_keeps_older_workers_out_of_the_plan() {
    let cluster = FakeCluster::with(older().into_iter().chain(current()));
    assert_eq!(planned_machines(&cluster, &text_config("gemma3_text")), ["ann-1", "bob-1"]);
    for config in [nested(), hybrid()] {
        assert_eq!(planned_machines(&cluster, &config), ["cat-1", "dan-1"]);
    }
}

#[test]
fn older_workers_and_clusters_refuse_a_new_architecture_before_any_upload() {
    assert_refused(
        plan(&FakeCluster::with(older()), &nested()),
        "no_machines",
        "the job needs workers of a version that supports this model; none of the 2 offered \
         machines qualifies: see `matrixai market list`, or train on this machine with --here",
    );
    let older_cluster = Market::new(older()).rules_version(6).start();
    assert_refused(
        plan(&older_cluster, &nested()),
        "refused",
        "this model's architecture needs rules version 7, but the cluster runs version 6: run it \
         on this computer with --here, or ask the operator to upgrade the cluster",
    );
    assert_eq!(older_cluster.uploads(), 0);
}

#[test]
fn gpus_are_rented_only_for_the_layers_that_they_can_train() {
    let only_gpus = FakeCluster::with(gpus());
    assert_eq!(planned_machines(&only_gpus, &nested()), ["eve-1", "fay-1"]);
    assert_refused(
        plan(&only_gpus, &hybrid()),
        "no_machines",
        "GPUs cannot train this model's architecture, so the job needs machines with `device == \
         \"cpu\"`; none of the 2 offered machines qualifies: see `matrixai market list`, or train \
         on this machine with --here",
    );
    let mixed = FakeCluster::with(gpus().into_iter().chain(current()));
    assert_eq!(planned_machines(&mixed, &hybrid()), ["cat-1", "dan-1"]);
}

#[test]
fn an_in_house_training_names_gpus_as_the_obstacle() {
    let gpu = machine("lab-1", "1").unoffered().features(|features| features.models_on_gpu = true);
    let cluster = Market::new([gpu]).account(BUYER, "0").loan("lab", true).start();
    let rental = RentalOptions { own_machines: true, ..Default::default() };
    let job = prepare(&hybrid(), None).unwrap();
    assert_refused(
        cluster.run(job.plan(&cluster.client, &cluster.signer, &rental)),
        "no_machines",
        "a model of this architecture trains on a CPU, but of 1 own or borrowed machine, each \
         computes on a GPU",
    );
}

#[test]
fn full_fine_tuning_of_a_new_architecture_is_refused_with_advice() {
    let error = prepare(&hybrid(), Some(TuningMethod::Full)).err().unwrap();
    assert!(error.message().contains("omit --method full"), "{error}");
}
