//! The errors of Hub downloads. No message contains an access token or a URL, which may be signed
//! or include a password.

use std::{
    io,
    path::{Path, PathBuf},
};

#[derive(Debug, thiserror::Error)]
pub enum HubError {
    #[error("{0}")]
    Name(String),
    #[error("the hub has no such model, revision or file")]
    Missing,
    #[error("the hub has no such model, or the model needs an access token (HF_TOKEN)")]
    Denied,
    #[error("the file from the hub does not match its expected hash and size")]
    HashMismatch,
    #[error("the hub is unreachable: {0}")]
    Unreachable(String),
    #[error("the disk of {} is full: free some space, and the download will resume where it \
        stopped", .0.display())]
    DiskFull(PathBuf),
    #[error("cannot use {}: {error}", path.display())]
    Disk { path: PathBuf, error: io::Error },
    #[error("the download was stopped")]
    Stopped,
}

impl HubError {
    /// Whether the error is permanent: the Hub has no such file, denies access to it, or serves
    /// different contents.
    #[must_use]
    pub const fn is_permanent(&self) -> bool {
        matches!(self, Self::Missing | Self::Denied | Self::HashMismatch)
    }

    /// Whether the error was caused by the local disk.
    #[must_use]
    pub const fn is_local(&self) -> bool {
        matches!(self, Self::DiskFull(_) | Self::Disk { .. })
    }

    pub(crate) fn disk(path: &Path, error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::DiskFull(path.to_owned())
            }
            _ => Self::Disk { path: path.to_owned(), error },
        }
    }
}
