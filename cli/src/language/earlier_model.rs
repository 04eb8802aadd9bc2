//! Tells the user what happens to a paid model in the output directory of another training.

use super::line;
use crate::output;
use matrixai_client::{Result, format::short_id, proof::PaidModel};
use std::path::Path;

/// Returns the line of a plan that names the model which the training will move aside, and fails if
/// that is impossible.
pub(super) fn plan_line(directory: &Path) -> Result<Option<String>> {
    let Some(paid) = PaidModel::find(directory) else { return Ok(None) };
    paid.check_movable()?;
    let (from, to) = (directory.display(), paid.aside.display());
    Ok(Some(line("Replaces", &format!("the paid model in {from}, which will be moved to {to}"))))
}

/// Moves a paid model out of a directory, unless it is the result of `job`.
pub(super) fn move_aside(directory: &Path, job: Option<&[u8]>) -> Result<()> {
    let is_other = |paid: &PaidModel| job.is_none() || paid.job.as_deref() != job;
    let Some(paid) = PaidModel::find(directory).filter(is_other) else { return Ok(()) };
    paid.move_aside().map_err(|error| match job {
        Some(job) => error.with_hint(format!(
            "; `matrixai proof make OTHER_DIRECTORY --job {}` saves the new model",
            short_id(job)
        )),
        None => error,
    })?;
    output::note(&format!(
        "The earlier model in {} was paid for, so it has been moved to {}.",
        directory.display(),
        paid.aside.display()
    ));
    Ok(())
}
