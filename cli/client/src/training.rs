//! Training jobs: reading the data, planning the rental and submitting the job.
//!
//! There are two kinds of training job. A [`table::TableJob`] trains a multilayer perceptron (MLP)
//! to predict a column of a table, and a [`language::LanguageJob`] trains or fine-tunes a language
//! model. Both go through the same three steps:
//!
//! 1. **Prepare** the job from options or a job file, using an [`InputReader`]. This step reads and
//!    validates the data locally. It blocks, so an asynchronous program should run it on a blocking
//!    thread.
//! 2. **Plan** the job, which estimates its time and cost on the machines that are on offer.
//!    Planning spends nothing.
//! 3. **Submit** the job, which uploads the data and reserves the spending limit.
//!
//! An error about an option names it by its flag in `matrixai train`, such as `--steps`.

mod data_file;
mod data_source;
mod data_splits;
mod data_stream;
mod input;
pub mod language;
mod options;
pub mod table;

pub use crate::speeds::split_speed;
pub use data_file::{DecodedFile, extension};
pub use data_source::{is_hub_url, is_remote_url};
pub use input::{AmbiguityResolver, InputReader, TableDecoder};
pub use matrixai_texts::report::InputSummary;
pub use options::RentalOptions;

use crate::{Error, Result, text};
use std::path::Path;

/// The maximum size of a job file.
const JOB_FILE_BYTES_MAX: u64 = 16 << 20;
const MILLIONTHS: f64 = 1_000_000.0;

/// Reads the text of a job file. CRLF becomes LF, because the parser would keep the carriage returns
/// in a multi-line string, where they break a script.
///
/// # Errors
/// Fails if the file cannot be read, is larger than 16 MiB or is not text.
pub fn job_file_text(path: &Path) -> Result<String> {
    Ok(text::read(path, JOB_FILE_BYTES_MAX)?.replace("\r\n", "\n"))
}

/// Converts a decimal fraction to whole millionths. More than six decimals are refused instead of
/// being rounded.
fn millionths(name: &str, value: f64) -> Result<u32> {
    let scaled = value * MILLIONTHS;
    let whole = scaled.round();
    if !(0.0..=f64::from(u32::MAX)).contains(&whole)
        || (scaled - whole).abs() > 1e-6 * whole.max(1.0)
    {
        return Err(Error::usage(format!(
            "{name} = {value}: must be between 0 and 4294 with at most six decimals"
        )));
    }
    Ok(whole as u32)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn fractions_are_exact_or_refused() {
        assert_eq!(millionths("x", 0.05).unwrap(), 50_000);
        assert!(millionths("x", 0.000_000_1).is_err());
        assert!(millionths("x", -0.1).is_err());
        assert!(millionths("x", f64::NAN).is_err());
    }
}
