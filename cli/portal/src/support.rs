//! Small functions for time, randomness, errors and text that all modules use.

use matrixai_client::{Error, Result};
use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::{SystemTime, UNIX_EPOCH},
};

/// Returns the wall-clock time, in ms since the Unix epoch.
pub(crate) fn clock_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    matrixai_proto::envelope::random().map_err(|error| Error::local("get random bytes", error))
}

/// Returns a code of 50 random bits that a person can type, such as `7GQ2M-XK94D`.
pub(crate) fn random_code() -> Result<String> {
    const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
    let symbols = random::<10>()?.map(|byte| char::from(ALPHABET[usize::from(byte % 32)]));
    Ok(format!("{}-{}", String::from_iter(&symbols[..5]), String::from_iter(&symbols[5..])))
}

/// Hashes a code together with its context, ignoring case and separators.
pub(crate) fn code_digest(context: &[u8], code: &str) -> String {
    let symbols = code.replace(|c: char| !c.is_ascii_alphanumeric(), "").to_ascii_uppercase();
    hex::encode(matrixai_protocol::sha256(&[context, symbols.as_bytes()]))
}

/// Returns a refusal that the HTTP API passes on to its caller.
pub(crate) fn refusal(name: &'static str, message: impl Into<String>) -> Error {
    Error::refused(message).named(name)
}

/// Replaces the characters with which a name could start a new line or reorder the text around it.
pub(crate) fn plain(text: &str) -> String {
    let is_layout = |c| matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.replace(|c: char| c.is_control() || is_layout(c), "\u{fffd}")
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs blocking work, such as a request to another server, outside the event loop.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::local("finish a task", error))?
}
