//! The error of every operation that detects a change to encrypted data.

/// The error for data that the holder of a key did not encrypt in this role and place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("encrypted data was changed, replaced or truncated after it left its author")]
pub struct Tampered;
