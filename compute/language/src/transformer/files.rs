//! Writes weights to a safetensors file in a given order.

use matrixai_model::plan::TensorInfo;
use serde_json::json;
use std::collections::BTreeMap;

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
