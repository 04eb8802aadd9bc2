//! Words operating system errors as OpenSSH does, because clients show them to users.

/// Returns an error's text as strerror(3) gives it, without the number that Rust appends.
pub(crate) fn describe(error: &std::io::Error) -> String {
    error.to_string().split(" (os error").next().unwrap_or_default().to_owned()
}
