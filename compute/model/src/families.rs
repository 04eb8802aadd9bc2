//! The Llama-style model families as data. Each family has one file, which states its layers, the
//! defaults of its `config.json`, and the way in which llama.cpp's converter stores it. The readers
//! of both formats interpret this data and never compare a family's name.

mod description;
mod gemma3;
mod gemma4;
mod gpt_oss;
mod llama;
mod ministral3;
mod mistral;
mod mixtral;
mod olmoe;
mod phi3;
mod qwen2;
mod qwen3;
mod qwen3_5;
mod qwen3_5_moe;
mod qwen3_moe;
mod qwen3_vl;
mod smollm3;

pub use description::{
    BiasRule, BlockFeatures, DEFAULT_ROPE_THETA, DefaultSizes, GgufArchitecture, GgufExperts,
    LinearAttention, MixtureDefaults, ModelFamily, PartialRope, WindowRule,
};

/// All families. Their order matters in two cases: a decoder's `config.json` is written for the
/// first family that can describe it, and a `text_config` without a type belongs to the first family
/// that has the multimodal type around it.
pub static FAMILIES: &[ModelFamily] = &[
    llama::FAMILY,
    qwen2::FAMILY,
    qwen3::FAMILY,
    mistral::FAMILY,
    gemma3::FAMILY,
    phi3::FAMILY,
    smollm3::FAMILY,
    mixtral::FAMILY,
    qwen3_moe::FAMILY,
    olmoe::FAMILY,
    ministral3::FAMILY,
    qwen3_vl::FAMILY,
    qwen3_5::FAMILY,
    qwen3_5_moe::FAMILY,
    gemma4::FAMILY,
    gpt_oss::FAMILY,
];

/// Iterates over the families that have a GGUF architecture of their own.
pub fn gguf_architectures()
-> impl Iterator<Item = (&'static ModelFamily, &'static GgufArchitecture)> {
    FAMILIES.iter().filter_map(|family| Some((family, family.gguf.as_ref()?)))
}
