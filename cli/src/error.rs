//! The CLI's error type and the exit codes that scripts see.

use serde_json::{Value, json};
use std::{borrow::Cow, fmt};

/// The exit code of a failure. Success exits with 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    /// The cluster refused the command, or the result is not the requested one.
    Refused = 1,
    /// The command line or an input file is wrong.
    Usage = 2,
    /// No coordinator could be reached in time.
    Unreachable = 3,
    /// A local file, port or child process caused the failure.
    Local = 4,
    /// The command may have been executed, but no outcome was received.
    Unknown = 5,
}

impl Code {
    /// Returns the generic error name, used when there is no more specific one.
    const fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Usage => "usage",
            Self::Unreachable => "unreachable",
            Self::Local => "local",
            Self::Unknown => "unknown",
        }
    }
}

/// A failure with its exit code; the message says what was wrong, where, and what to do.
#[derive(Debug)]
pub(crate) struct CliError {
    pub(crate) code: Code,
    /// The machine-readable error name: a refusal name such as `insufficient_funds`, or the generic
    /// name of the exit code.
    pub(crate) name: Cow<'static, str>,
    pub(crate) message: String,
    /// Whether the error is already included in the JSON printed to standard output.
    pub(crate) shown: bool,
}

pub(crate) type Result<T> = std::result::Result<T, CliError>;

impl CliError {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, name: code.name().into(), message: message.into(), shown: false }
    }

    /// Sets a more specific error name.
    pub(crate) fn named(mut self, name: impl Into<Cow<'static, str>>) -> Self {
        self.name = name.into();
        self
    }

    /// Prefixes the message with the option that caused the refusal. `options` maps refusal names
    /// to options.
    pub(crate) fn with_option_hint(mut self, options: &[(&str, String)]) -> Self {
        if let Some((_, option)) =
            options.iter().find(|(refusal, _)| self.message.contains(&format!("({refusal})")))
        {
            self.message = format!("`{option}`: {}", self.message);
        }
        self
    }

    /// Returns the error's JSON form, such as `{"code": "not_your_machine", "text": "…"}`.
    pub(crate) fn to_json(&self) -> Value {
        json!({ "code": self.name, "text": self.message })
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::Usage, message)
    }

    pub(crate) fn refused(message: impl Into<String>) -> Self {
        Self::new(Code::Refused, message)
    }

    pub(crate) fn local(action: &str, error: impl fmt::Display) -> Self {
        Self::new(Code::Local, format!("cannot {action}: {error}"))
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
