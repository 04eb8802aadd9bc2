//! Reads a dataset that a client prepared from a table: safetensors with `features` (f32,
//! `[rows, features]`) and `label` (`[rows]`, u16 for classes or f32 for regression targets;
//! protocol.md §2.2). The label's type selects the loss function, since a spec has no field for it.

use matrixai_protocol::spec::TrainingSpec;
use safetensors::{SafeTensors, tensor::Dtype};

use super::error::DataErrorKind;
use super::rows::{Labels, Rows};

/// The number of outputs of a regression. A spec has at least two classes, so two outputs learn the
/// same target and the prediction is their mean.
const VALUE_OUTPUTS: u32 = 2;
/// The size in bytes of the length prefix before the safetensors header.
const LENGTH_BYTES: usize = 8;

/// Whether a file starts like safetensors: with a header length below 4 GiB, whose zero bytes no
/// text contains, followed by `{`.
pub(super) fn is_safetensors(bytes: &[u8]) -> bool {
    bytes.get(LENGTH_BYTES) == Some(&b'{') && bytes[4..LENGTH_BYTES] == [0; 4]
}

/// Reads all rows of the file in order.
pub(super) fn read(bytes: &[u8], spec: &TrainingSpec) -> Result<Rows, DataErrorKind> {
    if spec.perceptron().feature_scale != 1 {
        return Err(DataErrorKind::Scale { scale: spec.perceptron().feature_scale });
    }
    let file =
        crate::weights::check_header_length(bytes).and_then(|()| SafeTensors::deserialize(bytes));
    let file = file.map_err(|error| DataErrorKind::NotTensors(error.to_string()))?;
    let width = spec.perceptron().features as usize;
    let features = file.tensor("features").ok().filter(|features| {
        features.dtype() == Dtype::F32
            && matches!(features.shape(), [rows, columns] if *rows > 0 && *columns == width)
    });
    let wrong = |tensor, expected| DataErrorKind::Tensor { tensor, expected };
    let features = features.ok_or_else(|| wrong("features", format!("f32 [rows, {width}]")))?;
    let rows = features.shape()[0];
    let label = file.tensor("label").ok().filter(|label| label.shape() == [rows]);
    let labels = match label.as_ref().map(|label| (label.dtype(), label.data())) {
        Some((Dtype::U16, data)) => classes(data, spec.perceptron().classes)?,
        Some((Dtype::F32, data)) => values(data, spec.perceptron().classes)?,
        _ => return Err(wrong("label", format!("u16 or f32 [{rows}]"))),
    };
    let features: Vec<f32> = numbers(features.data()).collect();
    if let Some(at) = features.iter().position(|x| !x.is_finite()) {
        return Err(DataErrorKind::FeatureValue {
            row: (at / width) as u64,
            feature: (at % width) as u64,
        });
    }
    Ok(Rows::new(features, labels, width))
}

fn numbers(bytes: &[u8]) -> impl Iterator<Item = f32> {
    bytes.as_chunks().0.iter().map(|word| f32::from_le_bytes(*word))
}

fn classes(data: &[u8], classes: u32) -> Result<Labels, DataErrorKind> {
    let of: Vec<u16> = data.as_chunks().0.iter().map(|word| u16::from_le_bytes(*word)).collect();
    match of.iter().find(|label| u32::from(**label) >= classes) {
        Some(label) => Err(DataErrorKind::LabelRange { label: i64::from(*label), classes }),
        None => Ok(Labels::Classes(of)),
    }
}

fn values(data: &[u8], outputs: u32) -> Result<Labels, DataErrorKind> {
    let values: Vec<f32> = numbers(data).collect();
    match values.iter().position(|value| !value.is_finite()) {
        Some(row) => Err(DataErrorKind::LabelValue { row: row as u64 }),
        None if outputs != VALUE_OUTPUTS => Err(DataErrorKind::Outputs { classes: outputs }),
        None => Ok(Labels::Values(values)),
    }
}
