//! The errors of an invalid dataset, and its size limit.

use thiserror::Error;

/// The maximum size of a dataset after decompression, in bytes.
pub const TEXT_BYTES_MAX: u64 = 256 << 20;

/// An error in a dataset. Lines are counted from 1, and 0 means the dataset as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{}", sentence(*.line, .what))]
pub struct DataError {
    pub line: u64,
    pub what: DataErrorKind,
}

fn sentence(line: u64, what: &DataErrorKind) -> String {
    if line == 0 { format!("data set: {what}") } else { format!("data set, line {line}: {what}") }
}

/// The kind of error in a dataset. Columns are counted from 1.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DataErrorKind {
    #[error("it is empty")]
    Empty,
    #[error("the gzip stream is damaged: {0}")]
    Gzip(String),
    #[error("more than {TEXT_BYTES_MAX} bytes of text")]
    TooLarge,
    #[error("the line is empty")]
    EmptyLine,
    #[error("not UTF-8 text")]
    NotText,
    #[error("{found} columns, expected {expected} (features and a label)")]
    Columns { found: u64, expected: u64 },
    #[error("column {column}: {text:?} is not an integer")]
    NotInteger { column: u32, text: String },
    #[error("column {column}: feature {value} is beyond the scale of {scale}")]
    FeatureRange { column: u32, value: i64, scale: u32 },
    #[error("label {label} is not below the {classes} classes")]
    LabelRange { label: i64, classes: u32 },
    #[error("{rows} training rows for {virtual_workers} virtual workers")]
    TooFewRows { rows: u64, virtual_workers: u32 },
    #[error(
        "there is no validation row: the data has {rows} rows, and every {validate_every}th is \
         used for validation"
    )]
    NoValidation { rows: u64, validate_every: u32 },
    #[error("not a safetensors file: {0}")]
    NotTensors(String),
    #[error("`{tensor}` is not of type {expected}")]
    Tensor { tensor: &'static str, expected: String },
    #[error("row {row}, feature {feature} (both from 0) is not finite")]
    FeatureValue { row: u64, feature: u64 },
    #[error("the label of row {row} (from 0) is not finite")]
    LabelValue { row: u64 },
    #[error("its features are already scaled, so feature_scale must be 1, not {scale}")]
    Scale { scale: u32 },
    #[error("a regression has 2 outputs, not {classes}")]
    Outputs { classes: u32 },
}
