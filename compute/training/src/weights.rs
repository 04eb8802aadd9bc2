//! Parameter vectors in canonical order. Weights, momenta and deltas all share one shape and one
//! encoding.
//!
//! The canonical order is layer by layer, `weight` as `[out][in]` followed by `bias` as `[out]`.
//! The encoding is plain little-endian f32, and its SHA-256 names the artifact and enters the
//! proof.

use std::borrow::Cow;
use std::collections::HashMap;

use matrixai_protocol::spec::TrainingSpec;
use matrixai_protocol::{Hash, sha256};
use safetensors::tensor::{Dtype, View};
use safetensors::{SafeTensorError, SafeTensors};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;

/// The only NaN that is ever encoded. CPUs differ in which NaN an operation yields, so a diverged
/// job would otherwise hash differently on honest machines.
const CANONICAL_NAN: u32 = 0x7fc0_0000;

/// The size of one encoded model parameter in bytes.
const WIDTH: usize = 4;

/// The weights of a model, or a momentum or delta of the same shape.
#[derive(Clone, Debug, PartialEq)]
pub struct Weights(Vec<f32>);

/// The error for encoded weights whose length does not match the spec's model.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the weights have {bytes} bytes, but the model needs {expected}")]
pub struct WrongLength {
    pub bytes: u64,
    pub expected: u64,
}

/// The error for a model that could not be encoded as safetensors.
#[derive(Debug, Error)]
#[error("cannot encode the model as safetensors: {0}")]
pub struct ExportError(#[from] safetensors::SafeTensorError);

/// The reason why a file is not a valid MatrixAI MLP model.
#[derive(Debug, Error)]
pub enum ImportError {
    #[error("cannot read the model as safetensors: {0}")]
    File(#[from] safetensors::SafeTensorError),
    #[error("the file does not describe its model (metadata `{ABOUT_KEY}` is missing)")]
    About,
    #[error("the model's shape is invalid: {0}")]
    Spec(#[from] matrixai_protocol::spec::SpecError),
    #[error("tensor `{0}` is missing or has the wrong shape")]
    Tensor(String),
}

impl Weights {
    /// Wraps model parameters that are in canonical order.
    #[must_use]
    pub fn new(numbers: Vec<f32>) -> Self {
        Self(numbers)
    }

    /// Returns a parameter vector that is all +0, like the outer momentum before the first round.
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

    /// Whether every value is finite.
    #[must_use]
    pub fn is_finite(&self) -> bool {
        self.0.iter().all(|x| x.is_finite())
    }

    /// Encodes the values as little-endian f32, with NaNs canonicalised.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(self.0.iter())
    }

    /// Decodes weights for the spec's model. The values are not checked here: see `is_finite`.
    ///
    /// # Errors
    /// Fails if the length does not match the model.
    pub fn from_bytes(spec: &TrainingSpec, bytes: &[u8]) -> Result<Self, WrongLength> {
        let expected = spec.parameters() * WIDTH as u64;
        if bytes.len() as u64 != expected {
            return Err(WrongLength { bytes: bytes.len() as u64, expected });
        }
        let (words, _) = bytes.as_chunks::<WIDTH>();
        Ok(Self(words.iter().map(|word| f32::from_le_bytes(*word)).collect()))
    }

    /// Returns the SHA-256 of the encoded parameters.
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

/// A view of one of the model's tensors for the safetensors crate.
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

/// The metadata of a model file. It is stored under a single key, because the safetensors crate
/// writes several keys in random order.
#[derive(Serialize, Deserialize)]
struct About {
    #[serde(flatten)]
    spec: TrainingSpec,
    /// The preprocessing recipe that turns the rows of a data table into the model's inputs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    table: Option<Value>,
}

const ABOUT_KEY: &str = "matrixai.spec";

/// Encodes the model as a safetensors file with the tensors `layers.0.weight` `[out, in]`,
/// `layers.0.bias` `[out]` and so on, and the spec as JSON under the metadata key `matrixai.spec`.
/// For a model trained on a table, the JSON's `table` field holds the preprocessing recipe.
///
/// # Errors
/// Fails if the file cannot be encoded, which does not happen for weights of the spec's length.
pub fn to_safetensors(
    spec: &TrainingSpec,
    weights: &Weights,
    mut table: Option<Value>,
) -> Result<Vec<u8>, ExportError> {
    // Proofs compare this file byte by byte, so the recipe's keys have a fixed order.
    table.iter_mut().for_each(Value::sort_all_objects);
    let about = About { spec: spec.clone(), table };
    let json = serde_json::to_string(&about).map_err(safetensors::SafeTensorError::from)?;
    let mut tensors = Vec::new();
    let mut rest = weights.as_slice();
    for (layer, (inputs, outputs)) in spec.layer_dims().into_iter().enumerate() {
        let (inputs, outputs) = (inputs as usize, outputs as usize);
        let (weight, after) = rest.split_at(inputs * outputs);
        let (bias, after) = after.split_at(outputs);
        rest = after;
        tensors.push((
            format!("layers.{layer}.weight"),
            Tensor { shape: vec![outputs, inputs], numbers: weight },
        ));
        tensors
            .push((format!("layers.{layer}.bias"), Tensor { shape: vec![outputs], numbers: bias }));
    }
    let metadata = HashMap::from([(ABOUT_KEY.to_owned(), json)]);
    Ok(safetensors::serialize(tensors, Some(metadata))?)
}

/// Refuses a safetensors file whose header is longer than 8 MiB. The library accepts 100 MB, and
/// parsing a header can take more than twenty times its length in memory.
pub(crate) fn check_header_length(file: &[u8]) -> Result<(), SafeTensorError> {
    const HEADER_BYTES_MAX: u64 = 8 << 20;
    match file.first_chunk() {
        Some(length) if u64::from_le_bytes(*length) > HEADER_BYTES_MAX => {
            Err(SafeTensorError::HeaderTooLarge)
        }
        _ => Ok(()),
    }
}

/// Reads a model file and returns its spec, its weights and its table recipe, if any.
///
/// # Errors
/// Fails if the file is not valid safetensors or its tensors do not match its metadata.
pub fn from_safetensors(
    bytes: &[u8],
) -> Result<(TrainingSpec, Weights, Option<Value>), ImportError> {
    check_header_length(bytes)?;
    let (_, header) = SafeTensors::read_metadata(bytes)?;
    let json = header
        .metadata()
        .as_ref()
        .and_then(|metadata| metadata.get(ABOUT_KEY))
        .ok_or(ImportError::About)?;
    let About { spec, table } = serde_json::from_str(json).map_err(|_| ImportError::About)?;
    spec.validate()?;
    let file = SafeTensors::deserialize(bytes)?;
    let mut numbers = Vec::new();
    for (layer, (inputs, outputs)) in spec.layer_dims().into_iter().enumerate() {
        let (inputs, outputs) = (inputs as usize, outputs as usize);
        for (kind, shape) in [("weight", vec![outputs, inputs]), ("bias", vec![outputs])] {
            let name = format!("layers.{layer}.{kind}");
            let tensor = file.tensor(&name).ok();
            let tensor =
                tensor.filter(|tensor| tensor.dtype() == Dtype::F32 && tensor.shape() == shape);
            let tensor = tensor.ok_or(ImportError::Tensor(name))?;
            numbers
                .extend(tensor.data().as_chunks().0.iter().map(|word| f32::from_le_bytes(*word)));
        }
    }
    Ok((spec, Weights::new(numbers), table))
}
