//! The data set as a file: safetensors with `features` (f32, a row for each row of the table) and `label` (u16 for classes,
//! f32 for values), and the recipe as JSON under the metadata key `matrixai.table`.

use crate::{Recipe, TableFault};
use safetensors::{
    SafeTensors,
    tensor::{Dtype, View},
};
use std::{borrow::Cow, collections::HashMap};

const RECIPE_KEY: &str = "matrixai.table";

/// The label of each row, as machines learn it.
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    Classes(Vec<u16>),
    /// Standardised.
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

pub(crate) fn encode(recipe: &Recipe, inputs: &[f32], outcome: &Outcome) -> Result<Vec<u8>, TableFault> {
    let bytes = |numbers: &[f32]| numbers.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<u8>>();
    let label = match outcome {
        Outcome::Classes(of) => {
            let bytes = of.iter().flat_map(|class| class.to_le_bytes()).collect();
            Tensor { dtype: Dtype::U16, shape: vec![of.len()], bytes }
        }
        Outcome::Values(values) => Tensor { dtype: Dtype::F32, shape: vec![values.len()], bytes: bytes(values) },
    };
    let shape = vec![label.shape[0], recipe.features.len()];
    let features = Tensor { dtype: Dtype::F32, shape, bytes: bytes(inputs) };
    let failed = |error: &dyn std::fmt::Display| TableFault::whole(format!("the data set cannot be written: {error}"));
    let json = serde_json::to_string(recipe).map_err(|error| failed(&error))?;
    // One key alone: several would stand in random order.
    let metadata = HashMap::from([(RECIPE_KEY.to_owned(), json)]);
    safetensors::serialize([("features", &features), ("label", &label)], Some(metadata)).map_err(|error| failed(&error))
}

/// The recipe of a data set that was made from a table; none of any other file.
#[must_use]
pub fn recipe_of(bytes: &[u8]) -> Option<Recipe> {
    // The file may be a stranger's. The library accepts a header of 100 MB, and parsing that would take gigabytes.
    const HEADER_BYTES_MAX: u64 = 8 << 20;
    if u64::from_le_bytes(*bytes.first_chunk()?) > HEADER_BYTES_MAX {
        return None;
    }
    let (_, header) = SafeTensors::read_metadata(bytes).ok()?;
    serde_json::from_str(header.metadata().as_ref()?.get(RECIPE_KEY)?).ok()
}
