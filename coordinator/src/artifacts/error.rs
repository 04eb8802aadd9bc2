//! The error types of the artifact store.

use std::{
    io,
    path::{Path, PathBuf},
};

/// The reason that the disk store refused an operation or failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    /// The artifact exceeds the maximum size.
    #[error("an artifact may be at most {max} bytes, but this one declares {size}")]
    TooLarge {
        /// The artifact's size as declared by the uploader, in bytes.
        size: u64,
        /// The maximum size, [`matrixai_protocol::MODEL_BYTES_MAX`].
        max: u64,
    },
    /// The store has reached its size limit, or the disk is full.
    #[error(
        "the artifact store {} is full: {need} bytes are needed and {free} are free. The \
         coordinator's operator can free disk space or raise `artifacts.bytes_max`",
        path.display()
    )]
    Full {
        /// The store's directory.
        path: PathBuf,
        /// The number of bytes of storage that the upload needs.
        need: u64,
        /// The number of bytes left under the limit; 0 if the disk itself is full.
        free: u64,
    },
    /// An upload cannot be resumed because another upload of the same artifact is in progress.
    #[error("another upload of this artifact is in progress: query its status again")]
    Busy,
    /// The resume offset differs from the length of the partial file.
    #[error("this upload must resume at offset {received}, not at {offset}")]
    WrongOffset {
        /// The number of bytes received so far.
        received: u64,
        /// The offset that the sender requested.
        offset: u64,
    },
    /// The upload sent more bytes than it declared.
    #[error("the upload exceeds its declared size of {size} bytes")]
    ExceedsDeclaredSize {
        /// The artifact's size as declared by the uploader, in bytes.
        size: u64,
    },
    /// The upload ended early. The data received is kept, so the upload can resume.
    #[error("only {received} of {size} bytes were received: resume the upload from that offset")]
    Incomplete {
        /// The number of bytes received so far.
        received: u64,
        /// The artifact's size as declared by the uploader, in bytes.
        size: u64,
    },
    /// The data does not match the artifact's hash and has been discarded.
    #[error("the data has the SHA-256 {got}, but {wanted} was expected")]
    WrongHash {
        /// The expected hash, in hexadecimal.
        wanted: String,
        /// The hash of the received data, in hexadecimal.
        got: String,
    },
    /// The catalog could not be read or written.
    #[error("the catalog of artifacts {} failed: {reason}", path.display())]
    Catalog {
        /// The catalog's file.
        path: PathBuf,
        /// The database's error message.
        reason: String,
    },
    /// The artifact is only in the operator's bucket, which cannot supply it now.
    #[error("the coordinator's bucket is unavailable: {0}")]
    Bucket(String),
    /// The file system failed.
    #[error("{what} {}: {source}", path.display())]
    Io {
        /// The operation that failed, as a verb phrase.
        what: &'static str,
        /// The file or directory involved.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl DiskError {
    /// Returns a closure for `map_err` that adds the operation and the path to an I/O error.
    pub(super) fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, path: path.to_owned(), source }
    }
}

/// The reason that an artifact could not be stored or retrieved.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArtifactError {
    /// This coordinator's disk store refused the operation or failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The sender violated the upload protocol.
    #[error("{0}")]
    Protocol(&'static str),
    /// The sender's stream failed or timed out.
    #[error(
        "the upload was interrupted: {0}; query the artifact's status and resume from the \
         reported offset"
    )]
    Interrupted(String),
    /// The limit on concurrent transfers has been reached.
    #[error("this coordinator has reached its limit of concurrent {0}: try again shortly")]
    Busy(&'static str),
    /// The artifact is stored locally but not yet on a quorum.
    #[error(
        "the artifact reached only {replicas} of the {quorum} coordinators required: upload it \
         again ({reason})"
    )]
    NoQuorum {
        /// The number of coordinators that hold the artifact.
        replicas: u32,
        /// The number of coordinators that must hold the artifact.
        quorum: u32,
        /// The error from the last peer that failed.
        reason: String,
    },
    /// A majority of coordinators lacks the artifact, so it was never stored or has been deleted.
    #[error("no reachable coordinator has the artifact {0}")]
    Unknown(String),
    /// No reachable coordinator has the artifact, but an unreachable one might.
    #[error("the coordinators that may have the artifact {0} are not responding: try again")]
    Unanswered(String),
    /// The records that say which artifacts old jobs need cannot be read.
    #[error("{0}")]
    Records(String),
    /// The runtime is stopping.
    #[error("this coordinator is stopping")]
    Stopping,
}

impl From<crate::records::RecordError> for ArtifactError {
    fn from(error: crate::records::RecordError) -> Self {
        Self::Records(error.to_string())
    }
}
