//! The dataset file format: safetensors with the tensors `features` (f32, one row per table row)
//! and `label` (u16 for classes, f32 for regression targets), and the recipe as JSON under the
//! metadata key `matrixai.table`.

use crate::{Recipe, TableError};
use safetensors::{
    SafeTensors,
    tensor::{Dtype, View},
};
use std::{borrow::Cow, collections::HashMap};

const RECIPE_KEY: &str = "matrixai.table";

/// The encoded label of each row.
#[derive(Clone, Debug)]
pub(crate) enum EncodedLabels {
    Classes(Vec<u16>),
    /// The labels of a regression, as standardised target values.
    Values(Vec<f32>),
}

struct Tensor {
    dtype: Dtype,
    shape: Vec<usize>,
    bytes: Vec<u8>,
}

impl View for &Tensor {
    fn dtype(&self) -> Dtype {
        self.dtype
    }

    fn shape(&self) -> &[usize] {
        &self.shape
    }

    fn data(&self) -> Cow<'_, [u8]> {
        self.bytes.as_slice().into()
    }

    fn data_len(&self) -> usize {
        self.bytes.len()
    }
}

pub(crate) fn encode(
    recipe: &Recipe,
    inputs: &[f32],
    labels: &EncodedLabels,
) -> Result<Vec<u8>, TableError> {
    let bytes = |numbers: &[f32]| {
        numbers.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<u8>>()
    };
    let label = match labels {
        EncodedLabels::Classes(of) => {
            let bytes = of.iter().flat_map(|class| class.to_le_bytes()).collect();
            Tensor { dtype: Dtype::U16, shape: vec![of.len()], bytes }
        }
        EncodedLabels::Values(values) => {
            Tensor { dtype: Dtype::F32, shape: vec![values.len()], bytes: bytes(values) }
        }
    };
    let shape = vec![label.shape[0], recipe.features.len()];
    let features = Tensor { dtype: Dtype::F32, shape, bytes: bytes(inputs) };
    let failed = |error: &dyn std::fmt::Display| {
        TableError::general(format!("the dataset cannot be written: {error}"))
    };
    let json = serde_json::to_string(recipe).map_err(|error| failed(&error))?;
    // The metadata has a single key, because several would be written in random order.
    let metadata = HashMap::from([(RECIPE_KEY.to_owned(), json)]);
    safetensors::serialize([("features", &features), ("label", &label)], Some(metadata))
        .map_err(|error| failed(&error))
}

/// Returns the recipe of a dataset that was prepared from a table, or `None` for any other file.
#[must_use]
pub fn recipe_of(bytes: &[u8]) -> Option<Recipe> {
    // The file is untrusted. The library accepts a header of 100 MB, and parsing that would take
    // gigabytes of memory.
    const HEADER_BYTES_MAX: u64 = 8 << 20;
    if u64::from_le_bytes(*bytes.first_chunk()?) > HEADER_BYTES_MAX {
        return None;
    }
    let (_, header) = SafeTensors::read_metadata(bytes).ok()?;
    serde_json::from_str(header.metadata().as_ref()?.get(RECIPE_KEY)?).ok()
}
