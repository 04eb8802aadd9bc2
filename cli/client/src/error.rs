//! The error type of the library.

use matrixai_platform::names::NameRules;
use matrixai_proof::audit::ProofError;
use std::{borrow::Cow, fmt};

/// The category of an [`Error`], which determines whether the operation may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The cluster refused the command, or the result is not the requested one.
    Refused,
    /// An argument or an input file is invalid.
    Usage,
    /// No coordinator could be reached in time. No command was executed.
    Unreachable,
    /// A local file, port or child process caused the failure.
    Local,
    /// The command may have been executed, but no outcome was received. Repeating it may execute it
    /// twice.
    Unknown,
}

impl ErrorKind {
    /// Returns the generic error name, which is used when there is no more specific one.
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

/// A failed operation.
///
/// Programs branch on [`kind`](Self::kind) and [`name`](Self::name), which are stable. The message
/// is written for people and may change. An error may also have a [`hint`](Self::hint) that refers
/// to the `matrixai` command line. `{}` formats only the message, and `{:#}` appends the hint.
#[derive(Debug, Clone)]
pub struct Error {
    kind: ErrorKind,
    name: Cow<'static, str>,
    message: String,
    /// The text that follows the message in a terminal, including the punctuation that joins them.
    hint: String,
}

/// The result of an operation of this library.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// Creates an error whose machine-readable name is the generic name of its kind.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, name: kind.name().into(), message: message.into(), hint: String::new() }
    }

    /// Creates an error of the kind [`ErrorKind::Usage`].
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Usage, message)
    }

    /// Creates an error of the kind [`ErrorKind::Refused`].
    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Refused, message)
    }

    /// Creates an error of the kind [`ErrorKind::Local`] that reads "cannot ACTION: CAUSE". It has a
    /// hint if the cause is one that Windows reports for a file that another program has open.
    pub fn local(action: &str, cause: impl fmt::Display) -> Self {
        let cause = cause.to_string();
        Self::new(ErrorKind::Local, format!("cannot {action}: {cause}")).with_hint(open_file_hint(
            NameRules::LOCAL,
            action,
            &cause,
        ))
    }

    /// Sets a machine-readable error name that is more specific than the name of the error's kind.
    #[must_use]
    pub fn named(mut self, name: impl Into<Cow<'static, str>>) -> Self {
        self.name = name.into();
        self
    }

    /// Changes the kind, and resets the name to the generic name of that kind.
    #[must_use]
    pub fn with_kind(self, kind: ErrorKind) -> Self {
        Self { kind, name: kind.name().into(), ..self }
    }

    /// Prefixes the message with its subject, as in "SUBJECT: MESSAGE".
    #[must_use]
    pub fn context(mut self, subject: impl fmt::Display) -> Self {
        self.message = format!("{subject}: {}", self.message);
        self
    }

    /// Appends advice for users of the command line. The hint continues the message, so it starts
    /// with the punctuation that joins them, as in `": give your key with --key"`.
    #[must_use]
    pub fn with_hint(mut self, hint: impl AsRef<str>) -> Self {
        self.hint.push_str(hint.as_ref());
        self
    }

    /// Appends text to the message. The text starts with the punctuation that joins them.
    #[must_use]
    pub fn with_detail(mut self, detail: impl AsRef<str>) -> Self {
        self.message.push_str(detail.as_ref());
        self
    }

    /// Returns the category of the error.
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the machine-readable name: a refusal name such as `insufficient_funds`, or the
    /// generic name of the kind.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the description of the failure, without the hint.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the advice for users of the command line, if there is any.
    pub fn hint(&self) -> Option<&str> {
        Some(self.hint.trim_start_matches([':', ';', ',', '.', ' ']))
            .filter(|hint| !hint.is_empty())
    }

    /// Returns the message followed by the hint, as the command line prints it.
    pub fn message_with_hint(&self) -> String {
        format!("{self:#}")
    }
}

/// Returns the hint for a failure that an open file may have caused, or an empty string. The error
/// code is read from the text, because many causes wrap the original `io::Error`.
fn open_file_hint(system: NameRules, action: &str, cause: &str) -> &'static str {
    let has_code =
        |code: u32| system == NameRules::Windows && cause.ends_with(&format!("(os error {code})"));
    let may_rename = ["write ", "move ", "replace "].iter().any(|verb| action.starts_with(verb));
    // The codes are ERROR_SHARING_VIOLATION, ERROR_LOCK_VIOLATION and ERROR_ACCESS_DENIED.
    if has_code(32) || has_code(33) {
        "; another program may have the file open"
    } else if has_code(5) && may_rename {
        "; another program may have the file open, or you may lack the permission"
    } else {
        ""
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if f.alternate() { f.write_str(&self.hint) } else { Ok(()) }
    }
}

impl std::error::Error for Error {}

impl From<matrixai_encryption::Tampered> for Error {
    fn from(error: matrixai_encryption::Tampered) -> Self {
        Self::refused(error.to_string()).named("tampered")
    }
}

impl From<ProofError> for Error {
    fn from(flaw: ProofError) -> Self {
        Self::refused(format!("the proof does not hold: {flaw}")).named("unproven")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_is_separate_from_the_message() {
        let error = Error::refused("no key").with_hint("; give one with --key").context("job 7");
        assert_eq!(error.to_string(), "job 7: no key");
        assert_eq!(error.hint(), Some("give one with --key"));
        assert_eq!(error.message_with_hint(), "job 7: no key; give one with --key");
        assert_eq!(Error::usage("no key").hint(), None);
    }

    #[test]
    fn only_the_errors_of_windows_for_open_files_have_a_hint() {
        for (system, action, code, expected) in [
            (NameRules::Windows, "read a", 32, true),
            (NameRules::Windows, "read a", 33, true),
            (NameRules::Windows, "write a", 5, true),
            (NameRules::Windows, "read a", 5, false),
            (NameRules::Windows, "write a", 53, false),
            (NameRules::Linux, "write a", 32, false),
        ] {
            let hint = open_file_hint(system, action, &format!("Failed. (os error {code})"));
            assert_eq!(hint.contains("file open"), expected, "{system:?}, {action}, {code}");
        }
    }
}
