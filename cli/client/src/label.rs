//! The names of members and projects.

use crate::{Error, Result};
use matrixai_protocol::access::{LABEL_BYTES_MAX, is_label};

/// Checks the name of a member or a project. `what` is the subject of the error message.
///
/// # Errors
/// Fails with a usage error that states the rule.
pub fn check_label(what: &str, label: &str) -> Result<()> {
    if is_label(label) {
        return Ok(());
    }
    Err(Error::usage(format!(
        "{what} must have 1 to {LABEL_BYTES_MAX} bytes, and no control characters"
    )))
}
