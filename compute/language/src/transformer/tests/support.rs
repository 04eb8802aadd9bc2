//! Test fixtures: small models with awkward dimensions, and batches and weight files for them.

use crate::{
    tokens::Example,
    transformer::{ModelLoadError, Transformer, initial_weights},
};
use matrixai_protocol::{language::*, sha256};
use safetensors::{Dtype, tensor::TensorView};

pub(crate) const SEED: [u8; 32] = [7; 32];

/// Returns pseudo-random numbers between −1 and 1.
pub(crate) fn noise(seed: u32, count: usize) -> Vec<f32> {
    let mut state = seed.wrapping_mul(2_654_435_761) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        f64::from(state) / f64::from(u32::MAX) * 2.0 - 1.0
    };
    (0..count).map(|_| next() as f32).collect()
}

pub(crate) fn bytes(numbers: &[f32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

/// Returns the SHA-256 of the values' bits in hex.
pub(crate) fn digest(numbers: &[f32]) -> String {
    sha256(&[&bytes(numbers)]).iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn llama() -> Decoder {
    Decoder {
        family: Family::Llama,
        vocabulary: 37,
        positions: 700,
        width: 19,
        layers: 2,
        heads: 4,
        key_heads: 2,
        head_width: 6,
        inner: 27,
        norm_epsilon_e12: 10_000_000,
        rotary_base: 10_000,
        biased: Vec::new(),
        tied: true,
        features: Default::default(),
    }
}

pub(crate) fn gpt2() -> Decoder {
    let biased = Family::Gpt2.projections().to_vec();
    Decoder {
        family: Family::Gpt2,
        width: 21,
        heads: 3,
        key_heads: 3,
        head_width: 7,
        rotary_base: 0,
        biased,
        ..llama()
    }
}

/// Returns a decoder with Gemma 3's features, whose first layer has a sliding window.
pub(crate) fn gemma() -> Decoder {
    let features = DecoderFeatures {
        head_norms: true,
        output_norms: true,
        norm_offset: true,
        gelu_gate: true,
        scaled_embedding: true,
        fused_projections: false,
        experts: None,
        joint_head_norms: false,
        extensions: Default::default(),
        score_width: 11,
        attention_kinds: vec![
            AttentionKind { window: 5, ..AttentionKind::full(6, 100) },
            AttentionKind::full(6, 10_000),
        ],
        layer_kinds: vec![0, 1],
    };
    Decoder { features, ..llama() }
}

/// Returns a window and a scaled RoPE that rotates four elements of each head.
pub(crate) fn scaled_kind() -> AttentionKind {
    AttentionKind {
        window: 3,
        period_factors_e12: vec![E12 / 10 * 11, 7 * E12],
        magnitude_e12: E12 / 100 * 119,
        ..AttentionKind::full(4, 100)
    }
}

/// Returns a decoder with Phi-3's features, whose second layer has no RoPE, as in SmolLM3.
pub(crate) fn phi() -> Decoder {
    let features = DecoderFeatures {
        fused_projections: true,
        attention_kinds: vec![scaled_kind(), AttentionKind::full(0, 100)],
        layer_kinds: vec![0, 1],
        ..DecoderFeatures::default()
    };
    Decoder { features, tied: false, ..llama() }
}

/// Builds a spec with `files` base model files and rank-3 LoRA adapters on `targets`.
pub(crate) fn spec(decoder: Decoder, files: usize, targets: &[Projection]) -> LanguageSpec {
    let file = ModelFile { name: "model.safetensors".into(), sha256: [0; 32], bytes: 1 };
    LanguageSpec {
        base: (files > 0).then(|| BaseModel { hub: None, files: vec![file; files] }),
        lora: (!targets.is_empty()).then(|| Lora {
            rank: 3,
            alpha_e12: 7 * E12,
            targets: targets.to_vec(),
            start: None,
        }),
        optimiser: AdamW::default(),
        schedule: RateSchedule {
            peak_e12: 1,
            floor_e12: 0,
            decline: RateDecay::Constant,
            steps: 1,
            warmup_steps: 0,
            round_warmup_steps: 0,
        },
        sequence: decoder.positions,
        mean_tokens: 1,
        watched: 1,
        patience: 0,
        papers: None,
        options: Default::default(),
        decoder,
    }
}

pub(crate) fn open(spec: &LanguageSpec, base: &[&[u8]]) -> Result<Transformer, ModelLoadError> {
    Transformer::new(spec, base, None, &SEED, 2)
}

#[derive(Clone)]
pub(crate) struct Tensor {
    pub(crate) name: String,
    pub(crate) shape: Vec<usize>,
    pub(crate) dtype: Dtype,
    pub(crate) bytes: Vec<u8>,
}

/// Returns a base model's tensors in file order. Norms and biases are random too, because ones and
/// zeros would hide mistakes.
pub(crate) fn tensors(decoder: &Decoder) -> Vec<Tensor> {
    let mut layout = initial_weights(decoder, &SEED).0;
    layout.sort_by(|a, b| a.name.cmp(&b.name));
    let tensors = layout.into_iter().zip(1..).map(|(tensor, seed)| Tensor {
        bytes: bytes(&noise(seed, tensor.range.len())),
        name: tensor.name,
        shape: tensor.shape,
        dtype: Dtype::F32,
    });
    tensors.collect()
}

/// Serialises tensors with the safetensors library.
pub(crate) fn file(tensors: &[Tensor]) -> Vec<u8> {
    let views = tensors
        .iter()
        .map(|one| (&one.name, TensorView::new(one.dtype, one.shape.clone(), &one.bytes).unwrap()));
    safetensors::serialize(views, None).unwrap()
}

pub(crate) struct Texts(Vec<(Vec<u32>, Vec<bool>)>);

impl Texts {
    /// Builds texts with the given input lengths. In every second text only the last tenth
    /// contributes to the loss, and in the others all but every 20th token.
    pub(crate) fn new(decoder: &Decoder, lengths: &[usize]) -> Self {
        let texts = lengths.iter().zip(0..).map(|(&length, text)| {
            let ids = noise(text + 50, length + 1)
                .into_iter()
                .map(|x| (x.abs() * 1e6) as u32 % decoder.vocabulary);
            (
                ids.collect(),
                (0..=length)
                    .map(|i| if text % 2 == 1 { 10 * i > 9 * length } else { i % 20 != 0 })
                    .collect(),
            )
        });
        Self(texts.collect())
    }

    pub(crate) fn batch(&self) -> Vec<Example<'_>> {
        self.0.iter().map(|(ids, counted)| Example { ids, loss_mask: counted }).collect()
    }
}
