//! The events that the library reports while it works. The library itself never prints.

use std::{fmt, path::PathBuf, time::Duration};

/// A receiver of notices and progress. Every method has a default that ignores its event.
///
/// The methods are called from asynchronous tasks and blocking threads, so they should return
/// quickly.
pub trait Observer: fmt::Debug + Send + Sync {
    /// Receives an event that does not stop the operation but that a user may want to know about.
    fn notice(&self, _notice: Notice) {}

    /// Announces a transfer of this many bytes. The returned observer receives its progress, and is
    /// dropped when the transfer ends.
    fn transfer(&self, _direction: TransferDirection, _bytes: u64) -> Box<dyn TransferObserver> {
        Box::new(Silent)
    }
}

/// A receiver of the progress of one transfer, which may consist of many files.
pub trait TransferObserver: fmt::Debug + Send + Sync {
    /// Reports that this many more bytes were transferred.
    fn transferred(&self, _bytes: u64) {}

    /// Reports that this many more bytes need no transfer, because the destination has them.
    fn skipped(&self, _bytes: u64) {}
}

/// The direction of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferDirection {
    /// The client sends data to the cluster.
    Upload,
    /// The client fetches data from the cluster.
    Download,
}

/// The default observer, which ignores all events.
#[derive(Debug, Clone, Copy, Default)]
pub struct Silent;

impl Observer for Silent {}
impl TransferObserver for Silent {}

/// An event that does not stop an operation. `Display` describes it in a sentence.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Notice {
    /// No coordinator answers, and the client retries for a limited time.
    Retrying {
        /// The address that was tried last, and its error.
        last_error: String,
        /// The total time after which the client gives up.
        timeout: Duration,
    },
    /// No coordinator answers while a job is being followed. The client retries indefinitely.
    Outage {
        /// The id of the job that is being followed.
        job: Vec<u8>,
        /// The address that was tried last, and its error.
        last_error: String,
    },
    /// The cluster answers again after a [`Notice::Outage`].
    Reconnected,
    /// Commands were committed, but their acknowledgement could not be saved.
    AcknowledgementNotSaved {
        /// The index of the log entry that holds the commands.
        index: u64,
        /// The acknowledgements file.
        file: PathBuf,
        /// The cause of the failure.
        reason: String,
    },
    /// An acknowledgement was saved, but a third party cannot verify that a coordinator signed it.
    AcknowledgementUnprovable,
    /// A file of the project directory was not uploaded, because it could no longer be opened.
    FileSkipped {
        /// The path relative to the tasks' working directory.
        path: String,
        /// The cause of the failure.
        reason: String,
    },
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Retrying { last_error, timeout } => write!(
                f,
                "no coordinator answers yet ({last_error}); retrying for {} s",
                timeout.as_secs()
            ),
            Self::Outage { last_error, .. } => {
                write!(f, "No coordinator answers ({last_error}). The job is not affected")
            }
            Self::Reconnected => f.write_str("The cluster answers again."),
            Self::AcknowledgementNotSaved { index, file, reason } => write!(
                f,
                "no acknowledgement of entry {index} was added to {}: {reason}",
                file.display()
            ),
            Self::AcknowledgementUnprovable => f.write_str(
                "the acknowledgement is signed by a key that is not listed in the genesis or in \
                 any handover",
            ),
            Self::FileSkipped { path, reason } => write!(f, "not sent: {path} ({reason})"),
        }
    }
}
