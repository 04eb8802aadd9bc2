//! The ground truth of simulated training in rounds. A correct result is a hash of its inputs, so
//! workers and the referee derive it independently.

use matrixai_protocol::{
    Hash,
    language::{AdamW, Decoder, E12, Family, LanguageSpec, RateDecay, RateSchedule},
    reading::CheckpointReading,
    sha256,
    spec::TrainingSpec,
};

/// The numbers of correct predictions by a perceptron's initial and final model, and the number of
/// validation rows.
pub(crate) const ACCURACY: (u32, u32, u32) = (10, 95, 100);

/// The hashes of a checkpoint's weights, and of its momentum or its optimiser's state.
pub(crate) type Checkpoint = (Hash, Hash);

pub(crate) fn delta(round: u32, virtual_worker: u32, weights: &[u8]) -> Hash {
    sha256(&[b"delta", &round.to_le_bytes(), &virtual_worker.to_le_bytes(), weights])
}

pub(crate) fn trace(round: u32, virtual_worker: u32, weights: &[u8]) -> Hash {
    sha256(&[b"trace", &round.to_le_bytes(), &virtual_worker.to_le_bytes(), weights])
}

/// Returns the result of reducing the concatenated deltas of a round.
pub(crate) fn reduced(before: Option<Checkpoint>, deltas: &[u8]) -> Checkpoint {
    let (weights, momentum) = before.unwrap_or_default();
    (sha256(&[b"weights", &weights, deltas]), sha256(&[b"momentum", &momentum, deltas]))
}

/// Returns the losses of a language model's checkpoint.
pub(crate) fn reading(round: u32) -> CheckpointReading {
    CheckpointReading {
        excerpt: [8; 32],
        loss_e6: 1_000_000 / (round + 1),
        held_back_loss_e6: None,
        diverged_at: None,
        tallies: None,
    }
}

/// Returns the training of a decoder with four layers, as a single round of `steps` steps.
pub(crate) fn language_model(width: u32, sequence: u32, batch: u32, steps: u32) -> TrainingSpec {
    let decoder = Decoder {
        family: Family::Llama,
        vocabulary: 1_024,
        positions: sequence,
        width,
        layers: 4,
        heads: 4,
        key_heads: 4,
        head_width: width / 4,
        inner: 4 * width,
        norm_epsilon_e12: 10_000_000,
        rotary_base: 10_000,
        biased: Vec::new(),
        tied: true,
        features: Default::default(),
    };
    let schedule = RateSchedule {
        peak_e12: E12 / 100,
        floor_e12: 0,
        decline: RateDecay::Cosine,
        steps,
        warmup_steps: 0,
        round_warmup_steps: 0,
    };
    let language = LanguageSpec {
        decoder,
        base: None,
        lora: None,
        optimiser: AdamW::default(),
        schedule,
        sequence,
        mean_tokens: sequence,
        watched: 4,
        patience: 0,
        papers: None,
        options: Default::default(),
    };
    TrainingSpec::of_language(language, b"tokens", batch, 1)
}

/// Returns the training of a small language model in rounds of two steps.
pub(crate) fn language_in_rounds(
    virtual_workers: u32,
    rounds: u32,
    spot_checks: u32,
) -> TrainingSpec {
    let spec = language_model(32, 16, 4, 2 * rounds);
    TrainingSpec { virtual_workers, rounds, steps_per_round: 2, spot_checks, ..spec }
}
