//! The crate's only error type. It is a plain message, because callers display it and never branch
//! on it.

/// The maximum number of characters of untrusted text quoted in an error message.
const QUOTED_CHARS_MAX: usize = 200;

/// An image error with its remedy. The message never contains credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ImageError(pub(crate) String);

/// Returns an [`ImageError`] with a formatted text.
macro_rules! fail {
    ($($words:tt)*) => { return Err($crate::error::ImageError(format!($($words)*)).into()) };
}
pub(crate) use fail;

/// Quotes untrusted text for an error message, truncating it and escaping control characters.
pub(crate) fn quoted(text: impl AsRef<[u8]>) -> String {
    format!(
        "{:?}",
        String::from_utf8_lossy(text.as_ref()).chars().take(QUOTED_CHARS_MAX).collect::<String>()
    )
}
