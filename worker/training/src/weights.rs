//! Numbers in declared order: weights, momenta and deltas all have one shape and one encoding.
//!
//! Declared order is layer by layer, `weight` as `[out][in]` then `bias` as `[out]`. The encoding is f32 little-endian,
//! nothing else; its SHA-256 names the artifact and enters the proof.

use std::borrow::Cow;
use std::collections::HashMap;

use matrixai_protocol::spec::TrainingSpec;
use matrixai_protocol::{Hash, sha256};
use safetensors::tensor::{Dtype, View};
use safetensors::{SafeTensorError, SafeTensors};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;

/// The one NaN that is ever encoded. Which NaN an operation yields differs between processors, so a training that
/// diverged would otherwise hash differently on honest machines.
const CANONICAL_NAN: u32 = 0x7fc0_0000;

/// Bytes of a number.
const WIDTH: usize = 4;

/// Weights of a model, or a momentum or delta of its shape.
#[derive(Clone, Debug, PartialEq)]
pub struct Weights(Vec<f32>);

/// Bytes that are no weights of the spec's model.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{bytes} bytes, but the model's weights are {expected}")]
pub struct WrongLength {
    pub bytes: u64,
    pub expected: u64,
}

/// A model file that could not be made.
#[derive(Debug, Error)]
#[error("encode model as safetensors: {0}")]
pub struct ExportError(#[from] safetensors::SafeTensorError);

/// A file that holds no model of ours.
#[derive(Debug, Error)]
pub enum ImportError {
    #[error("read the model as safetensors: {0}")]
    File(#[from] safetensors::SafeTensorError),
    #[error("the file does not say what model it holds (metadata `{ABOUT_KEY}`)")]
    About,
    #[error("the model's shape: {0}")]
    Spec(#[from] matrixai_protocol::spec::SpecError),
    #[error("`{0}` is not there, or of another shape")]
    Tensor(String),
}

impl Weights {
    /// Takes numbers in declared order.
    #[must_use]
    pub fn new(numbers: Vec<f32>) -> Self {
        Self(numbers)
    }

    /// All +0, as the outer momentum before the first round.
    #[must_use]
    pub fn zeros(spec: &TrainingSpec) -> Self {
        Self(vec![0.0; spec.parameters() as usize])
    }

    #[must_use]
    pub fn as_slice(&self) -> &[f32] {
        &self.0
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether every number is finite.
    #[must_use]
    pub fn is_finite(&self) -> bool {
        self.0.iter().all(|x| x.is_finite())
    }

    /// The encoding: f32 little-endian, every NaN the same.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(self.0.iter())
    }

    /// Reads an encoding for the spec's model. Numbers are not judged here: see `is_finite`.
    ///
    /// # Errors
    /// The length is not the model's.
    pub fn from_bytes(spec: &TrainingSpec, bytes: &[u8]) -> Result<Self, WrongLength> {
        let expected = spec.parameters() * WIDTH as u64;
        if bytes.len() as u64 != expected {
            return Err(WrongLength { bytes: bytes.len() as u64, expected });
        }
        let (words, _) = bytes.as_chunks::<WIDTH>();
        Ok(Self(words.iter().map(|word| f32::from_le_bytes(*word)).collect()))
    }

    /// SHA-256 of the encoding.
    #[must_use]
    pub fn hash(&self) -> Hash {
        sha256(&[&self.to_bytes()])
    }
}

fn encode<'a>(numbers: impl ExactSizeIterator<Item = &'a f32>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(numbers.len() * WIDTH);
    for x in numbers {
        let bits = if x.is_nan() { CANONICAL_NAN } else { x.to_bits() };
        bytes.extend_from_slice(&bits.to_le_bytes());
    }
    bytes
}

/// A tensor of the model as the safetensors crate wants to see it.
struct Tensor<'a> {
    shape: Vec<usize>,
    numbers: &'a [f32],
}

impl View for Tensor<'_> {
    fn dtype(&self) -> Dtype {
        Dtype::F32
    }

    fn shape(&self) -> &[usize] {
        &self.shape
    }

    fn data(&self) -> Cow<'_, [u8]> {
        Cow::Owned(encode(self.numbers.iter()))
    }

    fn data_len(&self) -> usize {
        self.numbers.len() * WIDTH
    }
}

/// What a model's file says under its one metadata key (the crate writes several in random order).
#[derive(Serialize, Deserialize)]
struct About {
    #[serde(flatten)]
    spec: TrainingSpec,
    /// How rows of a table become inputs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    table: Option<Value>,
}

const ABOUT_KEY: &str = "matrixai.spec";

/// The model as a safetensors file: `layers.0.weight` `[out, in]`, `layers.0.bias` `[out]`, …, and the spec as JSON
/// under the metadata key `matrixai.spec`. Of a model that was trained on a table, `table` in it says how rows become inputs.
///
/// # Errors
/// The file could not be encoded; with weights of the spec's length that doesn't happen.
pub fn to_safetensors(spec: &TrainingSpec, weights: &Weights, table: Option<Value>) -> Result<Vec<u8>, ExportError> {
    let about = About { spec: spec.clone(), table };
    let json = serde_json::to_string(&about).map_err(safetensors::SafeTensorError::from)?;
    let mut tensors = Vec::new();
    let mut rest = weights.as_slice();
    for (layer, (inputs, outputs)) in spec.layer_dims().into_iter().enumerate() {
        let (inputs, outputs) = (inputs as usize, outputs as usize);
        let (weight, after) = rest.split_at(inputs * outputs);
        let (bias, after) = after.split_at(outputs);
        rest = after;
        tensors.push((format!("layers.{layer}.weight"), Tensor { shape: vec![outputs, inputs], numbers: weight }));
        tensors.push((format!("layers.{layer}.bias"), Tensor { shape: vec![outputs], numbers: bias }));
    }
    let metadata = HashMap::from([(ABOUT_KEY.to_owned(), json)]);
    Ok(safetensors::serialize(tensors, Some(metadata))?)
}

/// Refuses a safetensors file whose header is longer than 8 MiB. The library accepts 100 MB, and parsing a header can take more than
/// twenty times its length in memory.
pub(crate) fn check_header_length(file: &[u8]) -> Result<(), SafeTensorError> {
    const HEADER_BYTES_MAX: u64 = 8 << 20;
    match file.first_chunk() {
        Some(length) if u64::from_le_bytes(*length) > HEADER_BYTES_MAX => Err(SafeTensorError::HeaderTooLarge),
        _ => Ok(()),
    }
}

/// Reads such a file: the spec, the weights, and what it says of a table.
///
/// # Errors
/// It is no safetensors file, or holds another model than it says.
pub fn from_safetensors(bytes: &[u8]) -> Result<(TrainingSpec, Weights, Option<Value>), ImportError> {
    check_header_length(bytes)?;
    let (_, header) = SafeTensors::read_metadata(bytes)?;
    let json = header.metadata().as_ref().and_then(|metadata| metadata.get(ABOUT_KEY)).ok_or(ImportError::About)?;
    let About { spec, table } = serde_json::from_str(json).map_err(|_| ImportError::About)?;
    spec.validate()?;
    let file = SafeTensors::deserialize(bytes)?;
    let mut numbers = Vec::new();
    for (layer, (inputs, outputs)) in spec.layer_dims().into_iter().enumerate() {
        let (inputs, outputs) = (inputs as usize, outputs as usize);
        for (kind, shape) in [("weight", vec![outputs, inputs]), ("bias", vec![outputs])] {
            let name = format!("layers.{layer}.{kind}");
            let tensor = file.tensor(&name).ok();
            let tensor = tensor.filter(|tensor| tensor.dtype() == Dtype::F32 && tensor.shape() == shape);
            let tensor = tensor.ok_or(ImportError::Tensor(name))?;
            numbers.extend(tensor.data().as_chunks().0.iter().map(|word| f32::from_le_bytes(*word)));
        }
    }
    Ok((spec, Weights::new(numbers), table))
}
