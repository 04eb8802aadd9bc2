//! Small models, and the steps of loading one.

use matrixai_kernels::exact::WeightFormat;
use matrixai_model::{
    ModelLoadError, WeightFile,
    gguf::{self, GgufWriter},
    plan::Plan,
    weights::{self, StoredTensor},
};
use matrixai_protocol::language::{Decoder, DecoderFeatures, Family};

pub(crate) const ARCHITECTURES: [&str; 6] =
    ["llama", "qwen2", "qwen3", "gemma3", "phi3", "smollm3"];

pub(crate) fn small_decoder(layers: u32) -> Decoder {
    Decoder {
        family: Family::Llama,
        vocabulary: 4,
        positions: 4096,
        width: 32,
        layers,
        heads: 4,
        key_heads: 2,
        head_width: 8,
        inner: 32,
        norm_epsilon_e12: 10_000_000,
        rotary_base: 10_000,
        biased: Vec::new(),
        tied: true,
        features: DecoderFeatures::default(),
    }
}

pub(crate) fn small_model(architecture: &str, layers: u32) -> GgufWriter {
    gguf::random_model(architecture, &small_decoder(layers), WeightFormat::Q4_0, 1).unwrap()
}

pub(crate) fn f32_bytes(values: &[f32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_le_bytes()).collect()
}

pub(crate) fn values(tensor: &StoredTensor) -> Result<Vec<f32>, ModelLoadError> {
    let mut values = vec![0.0; tensor.shape.iter().product()];
    tensor.widen(&mut values).map(|()| values)
}

/// Reads a file's architecture, and checks that the file has exactly its tensors.
pub(crate) fn load(file: &WeightFile) -> Result<Decoder, ModelLoadError> {
    let decoder = gguf::decoder(file)?;
    let plan = Plan::new(&decoder, None);
    weights::find(&plan, 0..plan.base_tensors, std::slice::from_ref(file))?;
    Ok(decoder)
}
