//! Small models of every family, in every weight format.

use super::Files;
use matrixai_kernels::exact::WeightFormat;
use matrixai_language::transformer::Transformer;
use matrixai_model::{WeightFile, gguf};
use matrixai_protocol::{
    language::{
        BaseModel, Decoder, DecoderFeatures, E12, Experts, Family, LanguageSpec, Lora, ModelFile,
        Precision, Projection, TrainingOptions,
    },
    philox::Draw,
};

/// A decoder with its weight file, unless it is trained from scratch.
#[derive(Clone)]
pub(super) struct Model {
    pub(super) name: String,
    pub(super) decoder: Decoder,
    pub(super) base: Option<BaseModel>,
    pub(super) files: Files,
    /// The options with which the model is trained.
    pub(super) options: TrainingOptions,
}

pub(super) fn llama(width: u32) -> Decoder {
    Decoder {
        vocabulary: 300,
        width,
        layers: 3,
        heads: 4,
        key_heads: 2,
        head_width: 8,
        inner: width,
        positions: 320,
        family: Family::Llama,
        norm_epsilon_e12: 1_000_000,
        rotary_base: 10_000,
        biased: Vec::new(),
        tied: false,
        features: DecoderFeatures::default(),
    }
}

pub(super) fn gpt2() -> Decoder {
    let biased = vec![Projection::Query, Projection::Output, Projection::Up, Projection::Down];
    Decoder { family: Family::Gpt2, key_heads: 4, rotary_base: 0, biased, tied: true, ..llama(32) }
}

impl Model {
    pub(super) fn untrained(name: &str, decoder: Decoder) -> Self {
        let (files, options) = Default::default();
        Self { name: name.to_owned(), decoder, base: None, files, options }
    }

    /// Makes the model train in int8, with recomputation.
    pub(super) fn with_options(self) -> Self {
        let options = TrainingOptions {
            sharded: false,
            buyer_rewards: None,
            precision: Precision::Int8,
            recompute: true,
            objective: Default::default(),
        };
        Self { name: format!("{} in int8", self.name), options, ..self }
    }

    pub(super) fn file(&mut self, name: &str, bytes: Vec<u8>) -> ModelFile {
        ModelFile {
            name: name.to_owned(),
            bytes: bytes.len() as u64,
            sha256: self.files.add(bytes),
        }
    }

    /// Gives the model a safetensors file with its initial weights.
    pub(super) fn saved(mut self) -> Self {
        let spec = LanguageSpec::untrained(self.decoder.clone(), None);
        let bytes = Transformer::new(&spec, &[], None, &[7; 32], 1).unwrap().to_safetensors();
        self.base =
            Some(BaseModel { hub: None, files: vec![self.file("model.safetensors", bytes)] });
        self
    }

    pub(super) fn gguf(architecture: &str, format: WeightFormat) -> Self {
        let width = (format.block().0 as u32).max(32);
        let shape = Decoder {
            head_width: width / 4,
            layers: if width > 32 { 1 } else { 3 },
            ..llama(width)
        };
        Self::of_shape(architecture, &shape, format)
    }

    pub(super) fn of_shape(architecture: &str, shape: &Decoder, format: WeightFormat) -> Self {
        let bytes = gguf::random_model(architecture, shape, format, 3).unwrap().finish();
        let decoder = gguf::decoder(&WeightFile::from(bytes.clone())).unwrap();
        let mut model = Self::untrained(&format!("{architecture} {format:?}"), decoder);
        model.base = Some(BaseModel { hub: None, files: vec![model.file("model.gguf", bytes)] });
        model
    }

    /// Returns a mixture of experts in a split GGUF file.
    pub(super) fn mixture(architecture: &str, format: WeightFormat) -> Self {
        let experts = Some(Experts { count: 5, active: 2, normalises: true });
        let shape =
            Decoder { features: DecoderFeatures { experts, ..Default::default() }, ..llama(32) };
        let parts =
            gguf::random_model(architecture, &shape, format, 3).unwrap().finish_in_parts(20);
        let decoder =
            gguf::decoder_of_parts(&Vec::from_iter(parts.iter().cloned().map(Into::into))).unwrap();
        let mut model =
            Self::untrained(&format!("{architecture} with experts in {format:?}"), decoder);
        let files = parts
            .into_iter()
            .enumerate()
            .map(|(index, part)| model.file(&format!("{index}.gguf"), part))
            .collect();
        model.base = Some(BaseModel { hub: None, files });
        model
    }

    pub(super) fn weights(&self) -> Vec<WeightFile> {
        let files = self.base.iter().flat_map(|base| &base.files);
        files.map(|file| self.files.by_hash[&file.sha256].clone()).collect()
    }

    /// Returns an adapter for all projections, whose file has random values.
    pub(super) fn adapter(&mut self, seed: u32) -> Lora {
        let targets = self.decoder.projections().to_vec();
        let lora = Lora { rank: 2, alpha_e12: 4 * E12, targets, start: None };
        let spec = LanguageSpec {
            base: self.base.clone(),
            ..LanguageSpec::untrained(self.decoder.clone(), Some(lora.clone()))
        };
        let mut model = Transformer::from_files(&spec, &self.weights(), None, &[1; 32], 1).unwrap();
        model.set_parameters(&random_floats(seed, model.parameters()));
        Lora { start: Some(self.file("adapter_model.safetensors", model.to_safetensors())), ..lora }
    }
}

/// Returns a model in each weight format of the recorded claims, and of each architecture in turn.
pub(super) fn every_format() -> Vec<Model> {
    let architectures = ["llama", "qwen2", "qwen3", "gemma3", "phi3"].into_iter().cycle();
    architectures
        .zip(WeightFormat::ALL.into_iter().filter(|format| *format != WeightFormat::Mxfp4))
        .map(|(architecture, format)| Model::gguf(architecture, format))
        .collect()
}

pub(super) fn random_floats(seed: u32, count: usize) -> Vec<f32> {
    let mut draw = Draw::new(&[2; 32], seed);
    (0..count).map(|_| (draw.below(2_001) as f32 - 1_000.0) / 4_000.0).collect()
}

pub(super) fn random_ids(seed: u32, count: usize) -> Vec<u32> {
    let mut draw = Draw::new(&[3; 32], seed);
    (0..count).map(|_| draw.below(300) as u32).collect()
}
