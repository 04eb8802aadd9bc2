//! The one error of this crate. Callers show it and decide nothing by it, so it is words.

/// Of a text that a stranger wrote, in a message.
const QUOTED_CHARS_MAX: usize = 200;

/// What went wrong with an image, and what to do about it. It never holds credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ImageError(pub(crate) String);

/// Returns an [`ImageError`] with a formatted text.
macro_rules! fail {
    ($($words:tt)*) => { return Err($crate::error::ImageError(format!($($words)*)).into()) };
}
pub(crate) use fail;

/// A stranger's text, short and without control characters.
pub(crate) fn quoted(text: impl AsRef<[u8]>) -> String {
    format!("{:?}", String::from_utf8_lossy(text.as_ref()).chars().take(QUOTED_CHARS_MAX).collect::<String>())
}
