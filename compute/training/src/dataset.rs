//! Parses an MLP dataset artifact, whose format is detected from its first bytes. It is either a
//! headerless, optionally gzipped CSV of integer features with the label in the last column, or a
//! safetensors file that a client prepared from a table (`dataset/tensors.rs`).
//!
//! The artifact is untrusted, so every limit is checked before memory is allocated, and every error
//! names its line.

mod error;
mod rows;
mod tensors;

use std::io::Read;

use flate2::read::MultiGzDecoder;
use matrixai_protocol::spec::TrainingSpec;

pub use error::{DataError, DataErrorKind, TEXT_BYTES_MAX};
pub use rows::{Labels, Rows};

/// A table with fewer rows than this is too small to shard, so each virtual worker trains on all
/// rows in its own order.
const SHARED_BELOW_ROWS: usize = 5_000;
/// One in this many training rows is also used to monitor accuracy during training.
pub const MONITOR_EVERY: usize = 10;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const UTF8_BYTE_ORDER_MARK: &[u8] = &[0xef, 0xbb, 0xbf];

/// A parsed dataset, split into training and validation rows according to a spec.
#[derive(Clone, Debug, PartialEq)]
pub struct Dataset {
    pub train: Rows,
    /// The validation rows. They are never trained on, and they determine the accuracy that is paid
    /// for.
    pub validation: Rows,
    /// Copies of some training rows, which provide a live accuracy metric without touching the
    /// validation rows.
    pub monitor: Rows,
    /// Whether each virtual worker trains on all training rows rather than on its own shard.
    pub(crate) shared: bool,
}

impl Dataset {
    /// Parses an artifact and splits it according to a validated spec: every `validate_every`-th
    /// row goes into the validation set.
    ///
    /// # Errors
    /// Returns the first error, with its line.
    pub fn parse(bytes: &[u8], spec: &TrainingSpec) -> Result<Self, DataError> {
        if tensors::is_safetensors(bytes) {
            return Self::of_tensors(bytes, spec);
        }
        let text = plain_text(bytes)?;
        let text = text.strip_prefix(UTF8_BYTE_ORDER_MARK).unwrap_or(&text);
        let text = text.strip_suffix(b"\n").unwrap_or(text);
        if text.is_empty() {
            return Err(DataError { line: 0, what: DataErrorKind::Empty });
        }
        let mut set = Self::empty(spec, Labels::default());
        let mut features = Vec::with_capacity(spec.perceptron().features as usize);
        let mut rows = 0;
        for line in text.split(|&b| b == b'\n') {
            rows += 1;
            let label = parse_line(line, spec, &mut features)
                .map_err(|what| DataError { line: rows, what })?;
            set.add_row(
                rows,
                &features,
                &Labels::Classes(vec![label]),
                0,
                spec.perceptron().validate_every,
            );
        }
        set.check_sizes(rows, spec)?;
        Ok(set)
    }

    fn of_tensors(bytes: &[u8], spec: &TrainingSpec) -> Result<Self, DataError> {
        let rows = tensors::read(bytes, spec).map_err(|what| DataError { line: 0, what })?;
        let mut set = Self {
            shared: rows.len() < SHARED_BELOW_ROWS,
            ..Self::empty(spec, rows.labels().empty_like())
        };
        for (number, index) in (1..).zip(0..rows.len()) {
            set.add_row(
                number,
                rows.row(index),
                rows.labels(),
                index,
                spec.perceptron().validate_every,
            );
        }
        set.check_sizes(rows.len() as u64, spec)?;
        Ok(set)
    }

    fn empty(spec: &TrainingSpec, labels: Labels) -> Self {
        let rows = Rows::new(Vec::new(), labels, spec.perceptron().features as usize);
        Self { train: rows.clone(), validation: rows.clone(), monitor: rows, shared: false }
    }

    /// Adds a row to the training or validation set according to its number, counted from 1. Its
    /// label is `labels[index]`.
    fn add_row(
        &mut self,
        row_number: u64,
        features: &[f32],
        labels: &Labels,
        index: usize,
        validate_every: u32,
    ) {
        if row_number.is_multiple_of(u64::from(validate_every)) {
            self.validation.push(features, labels, index);
            return;
        }
        self.train.push(features, labels, index);
        if self.train.len().is_multiple_of(MONITOR_EVERY) {
            self.monitor.push(features, labels, index);
        }
    }

    fn check_sizes(&self, rows: u64, spec: &TrainingSpec) -> Result<(), DataError> {
        let whole = |what| DataError { line: 0, what };
        if self.train.len() < spec.virtual_workers as usize {
            let (rows, virtual_workers) = (self.train.len() as u64, spec.virtual_workers);
            return Err(whole(DataErrorKind::TooFewRows { rows, virtual_workers }));
        }
        if self.validation.is_empty() {
            return Err(whole(DataErrorKind::NoValidation {
                rows,
                validate_every: spec.perceptron().validate_every,
            }));
        }
        Ok(())
    }
}

fn plain_text(bytes: &[u8]) -> Result<Vec<u8>, DataError> {
    let whole = |what| DataError { line: 0, what };
    let mut text = Vec::new();
    if bytes.starts_with(&GZIP_MAGIC) {
        let mut limited = MultiGzDecoder::new(bytes).take(TEXT_BYTES_MAX + 1);
        limited.read_to_end(&mut text).map_err(|e| whole(DataErrorKind::Gzip(e.to_string())))?;
    } else {
        text.extend_from_slice(&bytes[..bytes.len().min(TEXT_BYTES_MAX as usize + 1)]);
    }
    if text.len() as u64 > TEXT_BYTES_MAX {
        return Err(whole(DataErrorKind::TooLarge));
    }
    Ok(text)
}

/// Fills `features` with a CSV line's scaled features and returns its label.
fn parse_line(
    line: &[u8],
    spec: &TrainingSpec,
    features: &mut Vec<f32>,
) -> Result<u16, DataErrorKind> {
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let line = std::str::from_utf8(line).map_err(|_| DataErrorKind::NotText)?;
    if line.trim().is_empty() {
        return Err(DataErrorKind::EmptyLine);
    }
    let perceptron = spec.perceptron();
    let (found, expected) = (line.split(',').count() as u64, u64::from(perceptron.features) + 1);
    if found != expected {
        return Err(DataErrorKind::Columns { found, expected });
    }
    features.clear();
    let mut label = 0;
    for (column, text) in (1..).zip(line.split(',')) {
        let value = parse_integer(text, column)?;
        if column > perceptron.features {
            label = value;
        } else if value.unsigned_abs() > u64::from(perceptron.feature_scale) {
            return Err(DataErrorKind::FeatureRange {
                column,
                value,
                scale: perceptron.feature_scale,
            });
        } else {
            // Both values are at most 2^24 and thus exact as f32, so only the division rounds.
            features.push(value as f32 / perceptron.feature_scale as f32);
        }
    }
    match u16::try_from(label) {
        Ok(small) if u32::from(small) < perceptron.classes => Ok(small),
        _ => Err(DataErrorKind::LabelRange { label, classes: perceptron.classes }),
    }
}

fn parse_integer(text: &str, column: u32) -> Result<i64, DataErrorKind> {
    /// The number of characters of an invalid cell that the error message quotes.
    const SHOWN_CHARS: usize = 40;
    text.trim().parse().map_err(|_| DataErrorKind::NotInteger {
        column,
        text: text.trim().chars().take(SHOWN_CHARS).collect(),
    })
}
