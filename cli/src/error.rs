//! The presentation of errors to scripts: exit codes and the JSON form.

use matrixai_client::{Error, ErrorKind};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether the JSON on standard output already contains the error that ends the subcommand.
static IS_IN_OUTPUT: AtomicBool = AtomicBool::new(false);

/// Returns the exit code for a kind of failure. Success exits with 0.
pub(crate) const fn exit_code(kind: ErrorKind) -> u8 {
    match kind {
        ErrorKind::Refused => 1,
        ErrorKind::Usage => 2,
        ErrorKind::Unreachable => 3,
        ErrorKind::Local => 4,
        ErrorKind::Unknown => 5,
    }
}

/// Returns an error's JSON form, such as `{"code": "not_your_machine", "text": "…"}`.
pub(crate) fn to_json(error: &Error) -> Value {
    json!({ "code": error.name(), "text": error.message_with_hint() })
}

/// Records that the subcommand has included its error in the JSON that it printed, so that `main`
/// does not print a second JSON value.
pub(crate) fn mark_in_output() {
    IS_IN_OUTPUT.store(true, Ordering::Relaxed);
}

/// Whether [`mark_in_output`] was called.
pub(crate) fn is_in_output() -> bool {
    IS_IN_OUTPUT.load(Ordering::Relaxed)
}

/// Prefixes the message with the option that caused the refusal. `options` maps refusal names to
/// options.
pub(crate) fn blame_option(error: Error, options: &[(&str, String)]) -> Error {
    match options.iter().find(|(refusal, _)| error.name() == *refusal) {
        Some((_, option)) => error.context(format_args!("`{option}`")),
        None => error,
    }
}

/// Returns the error of a subcommand that a build without the feature `servers` cannot run.
#[cfg(not(feature = "servers"))]
pub(crate) fn client_only() -> Error {
    Error::usage(
        "this build is only a client, and this command needs the worker's code: use a full build",
    )
}

/// Returns the error of a subcommand that needs the coordinator's code, which this build lacks.
#[cfg(not(coordinator))]
pub(crate) fn no_coordinator() -> Error {
    let build = if cfg!(feature = "servers") { "has no coordinator" } else { "is only a client" };
    Error::usage(format!(
        "this build {build}, and this command needs the coordinator's code: run it with a full \
         build on Linux, for example in WSL"
    ))
}
