//! Reads weights from safetensors files, matching them to a plan's tensors and converting them to
//! f32, and writes weights in a given order.

use super::plan::{HEAD_NAME, Plan, TensorId, TensorInfo};
use safetensors::{Dtype, tensor::Metadata};
use serde_json::json;
use std::{collections::BTreeMap, ops::Range};

/// The maximum header size, which is ten times that of the largest decoder that a spec allows.
const HEADER_BYTES_MAX: usize = 8 << 20;
/// The maximum length of text from a file that an error quotes.
const QUOTED_CHARS_MAX: usize = 200;
/// The name suffixes of the buffers that older files contain besides weights: causal masks and RoPE
/// frequencies.
const BUFFERS: [&str; 3] = [".attn.bias", ".attn.masked_bias", "rotary_emb.inv_freq"];

/// The reason why a model cannot be built from a spec and its weight files.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ModelLoadError {
    #[error("the model cannot be built: {0}")]
    Spec(String),
    #[error("the model's {0} parameters do not fit in this machine's memory")]
    Memory(u64),
    #[error("a weights file is not a valid safetensors file: {0}")]
    File(String),
    #[error("tensor `{0}` is missing")]
    Missing(String),
    #[error("tensor `{0}` does not belong to this model")]
    Unknown(String),
    #[error("tensor `{0}` occurs twice")]
    Duplicate(String),
    #[error("tensor `{name}` has the shape {found}, but the model needs {wanted:?}")]
    Shape { name: String, found: String, wanted: Vec<usize> },
    #[error("tensor `{name}` has numbers of type {dtype}; only F32, F16 and BF16 are read")]
    Dtype { name: String, dtype: String },
    #[error("tensor `{0}` has a weight that is NaN or infinite")]
    NotFinite(String),
    #[error("tensor `{HEAD_NAME}` differs from the embedding, although the model ties them")]
    Untied,
}

/// A tensor as stored in a file.
pub(super) struct StoredTensor<'a> {
    pub(super) name: String,
    shape: Vec<usize>,
    dtype: Dtype,
    bytes: &'a [u8],
}

/// Finds the `wanted` tensors of a plan in these files, which must contain no others. The tensors
/// are returned in file order.
pub(super) fn find<'a>(
    plan: &Plan,
    wanted: Range<TensorId>,
    files: &[&'a [u8]],
) -> Result<Vec<(TensorId, StoredTensor<'a>)>, ModelLoadError> {
    let mut all = Vec::new();
    for file in files {
        all.extend(parse(file)?);
    }
    all.retain(|tensor| !BUFFERS.iter().any(|ending| tensor.name.ends_with(ending)));
    let mut ids: BTreeMap<_, _> =
        wanted.clone().map(|id| (stem(&plan.tensors[id].name), id)).collect();
    let position_of = |name: &str| all.iter().position(|tensor| stem(&tensor.name) == stem(name));
    if plan.decoder.tied && wanted.contains(&plan.embedding) {
        // A weight file may store a tied matrix under the name of the embedding, of the output
        // head, or of both.
        match (position_of(HEAD_NAME), position_of(&plan.tensors[plan.embedding].name)) {
            (Some(head), Some(embedding)) if all[head].bytes != all[embedding].bytes => {
                return Err(ModelLoadError::Untied);
            }
            (Some(head), Some(_)) => drop(all.remove(head)),
            _ => drop(ids.insert(HEAD_NAME, plan.embedding)),
        }
    }
    let (mut seen, mut found) = (vec![false; plan.tensors.len()], Vec::new());
    for tensor in all {
        let name = quoted(&tensor.name);
        let Some(&id) = ids.get(stem(&tensor.name)) else {
            return Err(ModelLoadError::Unknown(name));
        };
        if std::mem::replace(&mut seen[id], true) {
            return Err(ModelLoadError::Duplicate(name));
        }
        if tensor.shape != plan.tensors[id].shape {
            let found = quoted(&format!("{:?}", tensor.shape));
            return Err(ModelLoadError::Shape {
                name,
                found,
                wanted: plan.tensors[id].shape.clone(),
            });
        }
        found.push((id, tensor));
    }
    match wanted.into_iter().find(|&id| !seen[id]) {
        Some(id) => Err(ModelLoadError::Missing(plan.tensors[id].name.clone())),
        None => Ok(found),
    }
}

/// Returns the header of an f32 safetensors file, with capacity for the tensors that [`append`]
/// adds in this order. The library's writer would sort them by name, but the order affects the
/// arithmetic.
pub(super) fn header(tensors: &[&TensorInfo]) -> Vec<u8> {
    let (mut entries, mut end) = (BTreeMap::from([("__metadata__", json!({"format": "pt"}))]), 0);
    for tensor in tensors {
        let start = end;
        end += size_of::<f32>() * tensor.range.len();
        entries.insert(
            &tensor.name,
            json!({"data_offsets": [start, end], "dtype": "F32", "shape": tensor.shape}),
        );
    }
    let mut text = json!(entries).to_string().into_bytes();
    text.resize(text.len().next_multiple_of(8), b' ');
    let mut file = [&(text.len() as u64).to_le_bytes()[..], &text].concat();
    file.reserve_exact(end);
    file
}

pub(super) fn append(file: &mut Vec<u8>, numbers: &[f32]) {
    file.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
}

impl StoredTensor<'_> {
    /// Converts the tensor's values to f32, which is exact.
    pub(super) fn widen(&self, to: &mut [f32]) -> Result<(), ModelLoadError> {
        let halves = self.bytes.as_chunks().0.iter().map(|bytes| u16::from_le_bytes(*bytes));
        match self.dtype {
            Dtype::F32 => to
                .iter_mut()
                .zip(self.bytes.as_chunks().0)
                .for_each(|(to, bytes)| *to = f32::from_le_bytes(*bytes)),
            Dtype::BF16 => to
                .iter_mut()
                .zip(halves)
                .for_each(|(to, bits)| *to = f32::from_bits(u32::from(bits) << 16)),
            Dtype::F16 => to.iter_mut().zip(halves).for_each(|(to, bits)| *to = from_half(bits)),
            other => {
                return Err(ModelLoadError::Dtype {
                    name: self.name.clone(),
                    dtype: format!("{other:?}"),
                });
            }
        }
        // The check for finite values has no early exit, so that the compiler vectorises it.
        let finite = to.iter().fold(true, |finite, number| finite & number.is_finite());
        if finite { Ok(()) } else { Err(ModelLoadError::NotFinite(self.name.clone())) }
    }
}

/// Parses a safetensors file. The lengths are checked here, since the library's own sum overflows
/// on a header that claims nearly 2⁶⁴ bytes.
fn parse(file: &[u8]) -> Result<Vec<StoredTensor<'_>>, ModelLoadError> {
    let file_error = |what: &str| ModelLoadError::File(quoted(what));
    let (length, rest) = file.split_first_chunk().ok_or_else(|| file_error("it has no header"))?;
    let length = usize::try_from(u64::from_le_bytes(*length))
        .ok()
        .filter(|&length| length <= HEADER_BYTES_MAX);
    let (header, data) = length
        .and_then(|length| rest.split_at_checked(length))
        .ok_or_else(|| file_error("its header is too long"))?;
    // Deserialisation checks that the tensors are contiguous and that each has the size of its
    // shape.
    let header: Metadata =
        serde_json::from_slice(header).map_err(|error| file_error(&error.to_string()))?;
    if header.data_len() != data.len() {
        return Err(file_error("its length is not what its header says"));
    }
    let mut tensors: Vec<_> = header.tensors().into_iter().collect();
    tensors.sort_unstable_by(|a, b| (a.1.data_offsets, &a.0).cmp(&(b.1.data_offsets, &b.0)));
    let stored = tensors.into_iter().map(|(name, info)| {
        let (start, end) = info.data_offsets;
        StoredTensor {
            name,
            shape: info.shape.clone(),
            dtype: info.dtype,
            bytes: &data[start..end],
        }
    });
    Ok(stored.collect())
}

/// Strips the name prefixes that depend on which class saved the tensor.
fn stem(name: &str) -> &str {
    ["base_model.model.", "transformer.", "model."]
        .iter()
        .fold(name, |name, prefix| name.strip_prefix(prefix).unwrap_or(name))
}

fn quoted(text: &str) -> String {
    text.chars()
        .take(QUOTED_CHARS_MAX)
        .map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c })
        .collect()
}

/// Converts an IEEE half to f32. Its 15 exponent and mantissa bits are shifted into place, which
/// leaves the exponent 112 too small.
fn from_half(bits: u16) -> f32 {
    let shifted = f32::from_bits(u32::from(bits & 0x8000) << 16 | u32::from(bits & 0x7fff) << 13);
    if bits & 0x7c00 == 0x7c00 { f32::NAN } else { shifted * f32::from_bits((127 + 112) << 23) }
}
