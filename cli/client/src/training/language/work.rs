//! Estimates the computation that training a language model takes, and a machine's training speed
//! relative to its measured `fgemm` speed.
//!
//! Work is counted in floating-point operations of a large matrix product, and the constants
//! convert all other work into that unit. They were fitted to the CPU time per step of eight
//! configurations with 20 thousand to 135 million parameters, which they predict within 10%.

use matrixai_kernels::{Compute as _, KernelDispatcher, Unthrottled};
use matrixai_language::{
    tokens::{Example, TokenDataset},
    transformer::Transformer,
};
use matrixai_platform::cpu;
use matrixai_protocol::{
    drilling::{Kernel, Workload},
    language::{LanguageSpec, OPS_PER_FUEL},
    reading::stride,
};
use matrixai_texts::scratch::{self, ModelSizeOptions};

/// The fixed cost of norms, activation functions and attention overhead, per token and layer.
/// `WIDTH_OPS` is the additional cost per unit of hidden size.
const LAYER_OPS: f64 = 150_000.0;
const WIDTH_OPS: f64 = 1_500.0;
/// The estimated cost of the softmax, in operations per logit.
const LOGIT_OPS: f64 = 100.0;
/// The cost per step of updating and repacking a trainable parameter. `FROZEN_OPS` is the cost of
/// reading a frozen parameter from memory.
const TRAINED_OPS: f64 = 170.0;
const FROZEN_OPS: f64 = 50.0;
/// The cost of hashing a trainable parameter and its two AdamW moments, which a segment does at
/// each point of its trace.
const HASH_OPS: f64 = 700.0;
/// The cost of reading, checking, converting and packing a parameter when a model is loaded.
const LOAD_OPS: f64 = 2_000.0;
/// The forward pass's share of the total computation for one training example.
pub(super) const FORWARD_SHARE: f64 = 0.4;
/// The estimated cost per trainable parameter of hashing and rounding one example's gradient. Like
/// `EXCHANGE_OPS`, it was not part of the fit.
const ROUNDING_OPS: f64 = 100.0;
/// The estimated cost per trainable parameter and step of computing the rounding scale, and of
/// coding and hashing a share and a total.
const EXCHANGE_OPS: f64 = 500.0;

/// The default ratio of training speed to measured `fgemm` speed. Training uses fused multiply-add,
/// whereas `fgemm` is measured without it. That makes no difference on a CPU with separate adders
/// and halves the speed on others, so this value is the geometric mean of the two cases.
pub(super) const DEFAULT_GAIN: f64 = 1.4;
/// The same ratio for a GPU. It has not been measured: the products may be twice as fast as `fgemm`
/// without fused multiply-add, but the other operators are limited by memory bandwidth.
pub(super) const GPU_GAIN: f64 = 0.7;
/// A measured ratio of training speed to benchmark speed that lies outside these bounds is
/// discarded as noise.
const GAIN_BOUNDS: (f64, f64) = (0.7, 3.5);
/// The dimensions of the benchmark model and batch, and of the `fgemm` work unit that they are
/// compared with. Each takes about 10⁹ operations.
const TIMED_WIDTH: u32 = 256;
const TIMED_TOKENS: u32 = 64;
const TIMED_BATCH: u32 = 4;
const TIMED_UNIT: [u32; 8] = [512, 512, 512, 4, 0, 0, 0, 0];
/// The number of runs of each benchmark, of which the fastest counts. The first run allocates
/// buffers, and other load can slow down several runs in a row.
const TIMINGS: usize = 8;

/// The cost of the parts of a training job, in floating-point operations.
#[derive(Debug, Clone, Copy)]
pub(super) struct TrainingCost {
    example: f64,
    /// The cost of evaluating an example.
    pub(super) evaluation: f64,
    /// The cost of the part of a step that does not depend on the batch, mainly the optimiser
    /// update.
    update: f64,
    trace_hash: f64,
    /// The numbers of trainable and of frozen parameters.
    trained: f64,
    frozen: f64,
    pub(super) loading: f64,
}

impl TrainingCost {
    /// Computes the costs without reward programs. `counted_share` is the fraction of tokens that
    /// contribute to the loss; only those pass through the output layer.
    pub(super) fn of(language: &LanguageSpec, counted_share: f64) -> Self {
        let decoder = &language.decoder;
        let (width, vocabulary) = (f64::from(decoder.width), f64::from(decoder.vocabulary));
        let (trained, all) = (language.trainable_parameters() as f64, decoder.parameters() as f64);
        let (ops_per_weight, frozen) = if language.lora.is_some() {
            (4.0 / language.options.precision.speed_up() as f64, all)
        } else {
            (6.0, 0.0)
        };
        let work = f64::from(language.mean_work());
        let counted_share = language.options.objective.groups().map_or(counted_share, |settings| {
            2.0 * f64::from(settings.group * settings.max_tokens) / work
        });
        let skipped = (1.0 - counted_share) * ops_per_weight * vocabulary * width;
        let between_products = f64::from(decoder.layers) * (LAYER_OPS + WIDTH_OPS * width)
            + counted_share * LOGIT_OPS * vocabulary;
        let example = language.example_ops() as f64 + work * (between_products - skipped);
        let evaluated_share = match language.options.objective.is_sft() {
            true => FORWARD_SHARE,
            false => f64::from(language.evaluation_work()) / work,
        };
        Self {
            example,
            evaluation: evaluated_share * example,
            update: TRAINED_OPS * trained + FROZEN_OPS * frozen,
            trace_hash: HASH_OPS * trained,
            trained,
            frozen,
            loading: LOAD_OPS * all,
        }
    }

    /// Adds the cost of reward programs that use this much fuel for each example.
    pub(super) fn with_reward_fuel(self, fuel: u64) -> Self {
        Self { example: self.example + (fuel * OPS_PER_FUEL) as f64, ..self }
    }

    pub(super) fn step(&self, batch: u32) -> f64 {
        self.example * f64::from(batch) + self.update
    }

    /// Returns the cost of an example in step-synchronous training, where each example has its own
    /// pass over the weights. `length` is relative to the mean length.
    pub(super) fn lone_example(&self, length: f64) -> f64 {
        length * self.example + FROZEN_OPS * self.frozen + ROUNDING_OPS * self.trained
    }

    /// Returns the cost of a step that every member of a step-synchronous job has, whichever
    /// examples it computes.
    pub(super) fn synchronous_update(&self) -> f64 {
        (TRAINED_OPS + EXCHANGE_OPS) * self.trained
    }

    pub(super) fn segment(&self, steps: u32, batch: u32) -> f64 {
        f64::from(steps) * self.step(batch)
            + f64::from(steps.div_ceil(stride(steps))) * self.trace_hash
    }

    /// Returns the cost of creating a checkpoint and evaluating its training and validation loss on
    /// `eval_examples` examples each.
    pub(super) fn checkpoint(&self, eval_examples: u32) -> f64 {
        2.0 * f64::from(eval_examples) * self.evaluation + 2.0 * self.trace_hash
    }
}

/// Returns the fraction of training tokens that contribute to the loss.
pub(super) fn counted_share(tokens: &TokenDataset) -> f64 {
    loss_tokens(tokens) as f64 / tokens.sample_tokens().max(1) as f64
}

pub(super) fn loss_tokens(tokens: &TokenDataset) -> u64 {
    (0..tokens.sample_len())
        .flat_map(|index| tokens.example(index).loss_mask)
        .filter(|counts| **counts)
        .count() as u64
}

/// Whether the local CPU is of this model, in which case [`measure_gain`] applies to a machine that
/// reports the model.
pub(super) fn is_local_cpu(model: &str) -> bool {
    cpu::model_name().is_some_and(|name| name.split_whitespace().eq(model.split_whitespace()))
}

/// Measures the ratio of training speed to `fgemm` speed on the local CPU, in about 0.3 s. It uses
/// CPU time, so other load matters only through shared caches and execution units.
pub(super) fn measure_gain() -> Option<f64> {
    let size = ModelSizeOptions {
        layers: Some(1),
        width: Some(TIMED_WIDTH),
        ..ModelSizeOptions::default()
    };
    let decoder = scratch::decoder(size, 0, TIMED_WIDTH, TIMED_TOKENS).ok()?;
    let language =
        LanguageSpec { mean_tokens: TIMED_TOKENS, ..LanguageSpec::untrained(decoder, None) };
    let mut model = Transformer::new(&language, &[], None, &[0; 32], 1).ok()?;
    let (ids, loss_tokens): (Vec<u32>, Vec<bool>) =
        (0..=TIMED_TOKENS).map(|index| (index, index > 0)).unzip();
    let batch = [Example { ids: &ids, loss_mask: &loss_tokens }; TIMED_BATCH as usize];
    let (unit, kernels) =
        (Workload::new(Kernel::Fgemm, TIMED_UNIT).ok()?, KernelDispatcher::new(1));
    let (training_s, fgemm_s) = shortest_times(
        || model.step(&batch, 0.0, &mut Unthrottled).ok(),
        || kernels.rows(&unit, &[0; 32], &mut Unthrottled).ok(),
    )?;
    let training = TrainingCost::of(&language, 1.0).step(TIMED_BATCH) / training_s;
    let fgemm = unit.ops() as f64 / fgemm_s;
    Some(training / fgemm).filter(|gain| (GAIN_BOUNDS.0..=GAIN_BOUNDS.1).contains(gain))
}

/// Returns the shortest CPU time of each of two benchmarks, in seconds. They alternate, so that a
/// burst of other load cannot slow down only one of them.
fn shortest_times<A, B>(
    mut first: impl FnMut() -> Option<A>,
    mut second: impl FnMut() -> Option<B>,
) -> Option<(f64, f64)> {
    (0..TIMINGS).try_fold((f64::INFINITY, f64::INFINITY), |(first_s, second_s), _| {
        Some((first_s.min(cpu_s(&mut first)?), second_s.min(cpu_s(&mut second)?)))
    })
}

/// Returns the CPU time of a successful run, in seconds.
fn cpu_s<T>(run: impl FnOnce() -> Option<T>) -> Option<f64> {
    let now = || cpu::thread_time().as_secs_f64();
    let started = now();
    run().map(|_| now() - started)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(super) mod tests {
    use super::*;
    use matrixai_protocol::language::{E12, Family, Lora};
    use matrixai_texts::config::ModelConfig;

    /// Builds a Llama spec from (layers, width, heads, KV heads, feed-forward width, vocabulary
    /// size), with examples of `mean_tokens` tokens.
    pub(in crate::training::language) fn llama(
        shape: [u32; 6],
        lora: bool,
        mean_tokens: u32,
    ) -> LanguageSpec {
        let [layers, width, heads, key_heads, inner, vocabulary] = shape;
        let config = serde_json::json!({
            "model_type": "llama", "num_hidden_layers": layers, "hidden_size": width, "num_attention_heads": heads,
            "num_key_value_heads": key_heads, "intermediate_size": inner, "vocab_size": vocabulary, "tie_word_embeddings": true,
        });
        let targets = Family::Llama.projections().to_vec();
        let lora = lora.then_some(Lora { rank: 16, alpha_e12: 32 * E12, targets, start: None });
        LanguageSpec {
            mean_tokens,
            ..LanguageSpec::untrained(
                ModelConfig::parse(&config.to_string()).unwrap().decoder,
                lora,
            )
        }
    }

    /// The milliseconds are CPU times of `train --here --threads 1` on one Zen 3 core, whose large
    /// products reach 85 Gflop/s.
    #[test]
    fn step_times_of_different_models_are_predicted_within_ten_percent() {
        let (smol, story) = ([30, 576, 9, 3, 1536, 49_152], [3, 128, 4, 4, 344, 384]);
        for (shape, lora, batch, tokens, counted_share, measured_ms) in [
            (smol, true, 1, 63, 0.30, 483.0),
            (smol, true, 2, 160, 0.63, 2260.0),
            ([2, 32, 2, 1, 64, 49_152], true, 4, 63, 0.30, 11.7),
            (story, false, 4, 45, 1.0, 11.9),
            (story, false, 1, 45, 1.0, 4.0),
            ([6, 384, 6, 6, 1024, 2048], false, 4, 128, 1.0, 496.0),
            ([6, 384, 6, 6, 1024, 2048], false, 1, 32, 1.0, 48.5),
            ([1, 32, 2, 2, 64, 300], false, 4, 24, 1.0, 0.447),
        ] {
            let ratio = TrainingCost::of(&llama(shape, lora, tokens), counted_share).step(batch)
                / 85e6
                / measured_ms;
            assert!((0.9..1.1).contains(&ratio), "{shape:?}, batch {batch}: {ratio}");
        }
    }
}
