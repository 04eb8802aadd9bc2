//! A data set that a client made of a table: safetensors with `features`, f32 `[rows, features]`, and `label`, `[rows]`, as
//! u16 for classes or as f32 for values (protocol.md §2.2). What kind of loss is learnt by follows from the label's type, since
//! an order has no field for it.

use matrixai_protocol::spec::TrainingSpec;
use safetensors::{SafeTensors, tensor::Dtype};

use super::fault::DataFault;
use super::rows::{Labels, Rows};

/// Outputs of a regression: an order has at least two classes, so two outputs learn the same, and their mean is the answer.
const VALUE_OUTPUTS: u32 = 2;
/// Bytes before the header, which say how long it is.
const LENGTH_BYTES: usize = 8;

/// Whether a file begins as safetensors do: with the length of a header below 4 GiB, whose zeros no text has, and the header.
pub(super) fn begin(bytes: &[u8]) -> bool {
    bytes.get(LENGTH_BYTES) == Some(&b'{') && bytes[4..LENGTH_BYTES] == [0; 4]
}

/// All rows of the file, in its order.
pub(super) fn read(bytes: &[u8], spec: &TrainingSpec) -> Result<Rows, DataFault> {
    if spec.feature_scale != 1 {
        return Err(DataFault::Scale { scale: spec.feature_scale });
    }
    let file = crate::weights::check_header_length(bytes).and_then(|()| SafeTensors::deserialize(bytes));
    let file = file.map_err(|error| DataFault::NotTensors(error.to_string()))?;
    let width = spec.features as usize;
    let features = file.tensor("features").ok().filter(|features| {
        features.dtype() == Dtype::F32 && matches!(features.shape(), [rows, columns] if *rows > 0 && *columns == width)
    });
    let wrong = |tensor, expected| DataFault::Tensor { tensor, expected };
    let features = features.ok_or_else(|| wrong("features", format!("f32 [rows, {width}]")))?;
    let rows = features.shape()[0];
    let label = file.tensor("label").ok().filter(|label| label.shape() == [rows]);
    let labels = match label.as_ref().map(|label| (label.dtype(), label.data())) {
        Some((Dtype::U16, data)) => classes(data, spec.classes)?,
        Some((Dtype::F32, data)) => values(data, spec.classes)?,
        _ => return Err(wrong("label", format!("u16 or f32 [{rows}]"))),
    };
    let features: Vec<f32> = numbers(features.data()).collect();
    if let Some(at) = features.iter().position(|x| !x.is_finite()) {
        return Err(DataFault::FeatureValue { row: (at / width) as u64, feature: (at % width) as u64 });
    }
    Ok(Rows::new(features, labels, width))
}

fn numbers(bytes: &[u8]) -> impl Iterator<Item = f32> {
    bytes.as_chunks().0.iter().map(|word| f32::from_le_bytes(*word))
}

fn classes(data: &[u8], classes: u32) -> Result<Labels, DataFault> {
    let of: Vec<u16> = data.as_chunks().0.iter().map(|word| u16::from_le_bytes(*word)).collect();
    match of.iter().find(|label| u32::from(**label) >= classes) {
        Some(label) => Err(DataFault::LabelRange { label: i64::from(*label), classes }),
        None => Ok(Labels::Classes(of)),
    }
}

fn values(data: &[u8], outputs: u32) -> Result<Labels, DataFault> {
    let values: Vec<f32> = numbers(data).collect();
    match values.iter().position(|value| !value.is_finite()) {
        Some(row) => Err(DataFault::LabelValue { row: row as u64 }),
        None if outputs != VALUE_OUTPUTS => Err(DataFault::Outputs { classes: outputs }),
        None => Ok(Labels::Values(values)),
    }
}
