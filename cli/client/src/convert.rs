//! Conversions from wire messages and user input to validated values.

use crate::{Error, Result};
use matrixai_proto::{convert::BadMessage, v1};
use matrixai_protocol::spec::TrainingSpec;

/// Converts a job's training specification from its wire form.
///
/// # Errors
/// Fails if a field is missing or out of range.
pub fn spec(wire: &v1::TrainingSpec) -> Result<TrainingSpec> {
    wire.clone().try_into().map_err(|error: BadMessage| {
        Error::usage(format!("the training specification is invalid: {error}"))
    })
}

/// Parses a 20-byte id from hex.
///
/// # Errors
/// Fails unless the text has exactly 40 hex digits.
pub fn id(text: &str) -> Result<Vec<u8>> {
    match hex::decode(text) {
        Ok(bytes) if bytes.len() == 20 => Ok(bytes),
        _ => Err(Error::usage(format!(
            "`{text}` is not an id: an id has 40 hex digits (tables may shorten ids; `--output \
             json` prints them in full)"
        ))),
    }
}

/// Parses a 32-byte hash from hex.
///
/// # Errors
/// Fails unless the text has exactly 64 hex digits.
pub fn hash(text: &str) -> Result<Vec<u8>> {
    match hex::decode(text) {
        Ok(bytes) if bytes.len() == 32 => Ok(bytes),
        _ => Err(Error::usage(format!("`{text}` is not a SHA-256 hash: expected 64 hex digits"))),
    }
}
