//! How much computing a language model's training takes, and how fast a machine does it compared with its measured `fgemm`.
//!
//! Work is counted in operations of a large matrix product. The constants convert everything else into that unit. They are fitted to
//! the CPU time of steps of eight configurations with 20 thousand to 135 million parameters, which they predict within a tenth.

use matrixai_kernels::{Chosen, Compute as _, Unpaced};
use matrixai_language::{
    tokens::{Example, TokenSet},
    transformer::Transformer,
};
use matrixai_protocol::{
    drilling::{Kernel, Workload},
    language::LanguageSpec,
    reading::stride,
};
use matrixai_texts::scratch::{self, SizeWishes};
use rustix::time::{ClockId, clock_gettime};

/// Norms, activations and attention's bookkeeping, for each token in each layer: a fixed part, and a part per unit of width.
const LAYER_OPS: f64 = 150_000.0;
const WIDTH_OPS: f64 = 1_500.0;
/// The softmax, per logit.
const LOGIT_OPS: f64 = 100.0;
/// Per step: the optimiser and the packing of a trained parameter, and the fetching of a frozen one from memory.
const TRAINED_OPS: f64 = 170.0;
const FROZEN_OPS: f64 = 50.0;
/// Hashing a trained parameter and its two moments, which a segment does at each station of its trace.
const HASH_OPS: f64 = 700.0;
/// Reading, checking, converting and packing a parameter when a model is loaded.
const LOAD_OPS: f64 = 2_000.0;
/// The cost of an example without the backward pass, as a share of its whole cost.
const FORWARD_SHARE: f64 = 0.4;

/// Training speed over measured `fgemm`. Training uses fused multiply-add and `fgemm` is measured without, which costs nothing on a
/// processor with separate adders, and half of the speed on others. This is the geometric mean of the two cases.
pub(super) const USUAL_GAIN: f64 = 1.4;
/// A timing outside these bounds was disturbed.
const GAIN_BOUNDS: (f64, f64) = (0.7, 3.5);
/// The model and the batch that are timed, and the `fgemm` unit that they are compared with. Each is about 10⁹ operations.
const TIMED_WIDTH: u32 = 256;
const TIMED_TOKENS: u32 = 64;
const TIMED_BATCH: u32 = 4;
const TIMED_UNIT: [u32; 8] = [512, 512, 512, 4, 0, 0, 0, 0];
const TIMINGS: usize = 3;

/// The work of a training's parts, in operations.
#[derive(Debug, Clone, Copy)]
pub(super) struct Work {
    example: f64,
    /// The part of a step that does not depend on its examples.
    update: f64,
    station: f64,
    pub(super) loading: f64,
}

impl Work {
    /// `counted_share` is the share of the tokens that count for the loss. Only those pass through the output layer.
    pub(super) fn of(language: &LanguageSpec, counted_share: f64) -> Self {
        let decoder = &language.decoder;
        let (width, vocabulary) = (f64::from(decoder.width), f64::from(decoder.vocabulary));
        let (trained, all) = (language.trainable_parameters() as f64, decoder.parameters() as f64);
        let (ops_per_weight, frozen) = if language.lora.is_some() { (4.0, all) } else { (6.0, 0.0) };
        let skipped = (1.0 - counted_share) * ops_per_weight * vocabulary * width;
        let between_products =
            f64::from(decoder.layers) * (LAYER_OPS + WIDTH_OPS * width) + counted_share * LOGIT_OPS * vocabulary;
        Self {
            example: language.example_ops() as f64 + f64::from(language.mean_tokens) * (between_products - skipped),
            update: TRAINED_OPS * trained + FROZEN_OPS * frozen,
            station: HASH_OPS * trained,
            loading: LOAD_OPS * all,
        }
    }

    pub(super) fn step(&self, batch: u32) -> f64 {
        self.example * f64::from(batch) + self.update
    }

    pub(super) fn segment(&self, steps: u32, batch: u32) -> f64 {
        f64::from(steps) * self.step(batch) + f64::from(steps.div_ceil(stride(steps))) * self.station
    }

    /// Making a checkpoint, and taking its two losses on `watched` examples each.
    pub(super) fn checkpoint(&self, watched: u32) -> f64 {
        2.0 * f64::from(watched) * FORWARD_SHARE * self.example + 2.0 * self.station
    }
}

/// The share of the training examples' tokens that count for the loss.
pub(super) fn counted_share(tokens: &TokenSet) -> f64 {
    counted(tokens) as f64 / tokens.tokens().max(1) as f64
}

pub(super) fn counted(tokens: &TokenSet) -> u64 {
    (0..tokens.trained_on()).flat_map(|place| tokens.example(place).counted).filter(|counts| **counts).count() as u64
}

/// Whether this computer has a processor of this model, so that [`measure_gain`] holds for a machine that reports it.
pub(super) fn is_local_processor(model: &str) -> bool {
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let mut names = info.lines().filter_map(|line| line.strip_prefix("model name")?.split_once(':'));
    names.any(|(_, name)| name.split_whitespace().eq(model.split_whitespace()))
}

/// Times training against `fgemm` on this processor, in about a tenth of a second. It uses CPU time, so other load does not distort it.
pub(super) fn measure_gain() -> Option<f64> {
    let size = SizeWishes { layers: Some(1), width: Some(TIMED_WIDTH), ..SizeWishes::default() };
    let decoder = scratch::decoder(size, 0, TIMED_WIDTH, TIMED_TOKENS).ok()?;
    let language = LanguageSpec { mean_tokens: TIMED_TOKENS, ..super::loading::untrained_spec(decoder, None) };
    let mut model = Transformer::new(&language, &[], None, &[0; 32], 1).ok()?;
    let (ids, counted): (Vec<u32>, Vec<bool>) = (0..=TIMED_TOKENS).map(|place| (place, place > 0)).unzip();
    let batch = [Example { ids: &ids, counted: &counted }; TIMED_BATCH as usize];
    let (unit, kernels) = (Workload::new(Kernel::Fgemm, TIMED_UNIT).ok()?, Chosen::new(1));
    let training =
        Work::of(&language, 1.0).step(TIMED_BATCH) / fastest_s(|| model.step(&batch, 0.0, &mut Unpaced).ok())?;
    let fgemm = unit.ops() as f64 / fastest_s(|| kernels.rows(&unit, &[0; 32], &mut Unpaced).ok())?;
    Some(training / fgemm).filter(|gain| (GAIN_BOUNDS.0..=GAIN_BOUNDS.1).contains(gain))
}

/// The least CPU time of a few runs, in seconds. The first run also allocates its buffers.
fn fastest_s<T>(mut run: impl FnMut() -> Option<T>) -> Option<f64> {
    let now = || {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        time.tv_sec as f64 + time.tv_nsec as f64 * 1e-9
    };
    (0..TIMINGS).try_fold(f64::INFINITY, |least, _| {
        let began = now();
        run().map(|_| least.min(now() - began))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(super) mod tests {
    use super::*;
    use crate::language::loading::untrained_spec;
    use matrixai_protocol::language::{E12, Family, Lora};
    use matrixai_texts::config::ModelConfig;

    /// A Llama of (layers, width, heads, key heads, inner width, vocabulary), with examples of so many tokens.
    pub(in crate::language) fn llama(shape: [u32; 6], lora: bool, mean_tokens: u32) -> LanguageSpec {
        let [layers, width, heads, key_heads, inner, vocabulary] = shape;
        let config = serde_json::json!({
            "model_type": "llama", "num_hidden_layers": layers, "hidden_size": width, "num_attention_heads": heads,
            "num_key_value_heads": key_heads, "intermediate_size": inner, "vocab_size": vocabulary, "tie_word_embeddings": true,
        });
        let targets = Family::Llama.projections().to_vec();
        let lora = lora.then_some(Lora { rank: 16, alpha_e12: 32 * E12, targets, start: None });
        LanguageSpec { mean_tokens, ..untrained_spec(ModelConfig::parse(&config.to_string()).unwrap().decoder, lora) }
    }

    /// The milliseconds are CPU times of `train --here --threads 1` on one Zen 3 core, whose large products reach 85 Gflop/s.
    #[test]
    fn steps_of_unlike_models_are_predicted_within_a_tenth() {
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
            let ratio = Work::of(&llama(shape, lora, tokens), counted_share).step(batch) / 85e6 / measured_ms;
            assert!((0.9..1.1).contains(&ratio), "{shape:?}, batch {batch}: {ratio}");
        }
    }
}
