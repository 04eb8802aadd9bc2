//! The events that the library reports while it works. The library itself never prints.

use crate::{Error, format::count};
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

    /// Announces the tokenization of data files that have this many bytes.
    fn tokenization(&self, _bytes: u64) -> Box<dyn TransferObserver> {
        Box::new(Silent)
    }

    /// Announces the download of a model's file from the Hugging Face Hub. `present` of its `bytes`
    /// are already in the cache. The returned observer receives the progress, and is dropped when
    /// the download ends.
    fn model_download(&self, _file: &str, _present: u64, _bytes: u64) -> Box<dyn TransferObserver> {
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

/// The direction of a file transfer between the client and the cluster.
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
        /// The coordinator address that was tried last, and its error.
        last_error: String,
        /// The total time after which the client stops retrying.
        timeout: Duration,
    },
    /// No coordinator answers while a job is being followed. The client retries indefinitely.
    Outage {
        /// The id of the job that is being followed.
        job: Vec<u8>,
        /// The coordinator address that was tried last, and its error.
        last_error: String,
    },
    /// A request to the Hugging Face Hub failed temporarily, and is repeated after a pause.
    HubRetrying {
        /// A description of the failure and of the pause.
        reason: String,
    },
    /// The Hugging Face Hub was not contacted, so the cached copy of a model is used.
    HubOffline {
        /// The model's name.
        model: String,
    },
    /// A model's files have settings that would change its output, but that are not applied.
    SettingsNotApplied {
        /// Sentences that name the file and the settings, and say what applies instead.
        description: String,
    },
    /// The cluster answers again after a [`Notice::Outage`].
    Reconnected,
    /// Commands were committed, but the coordinator's signed acknowledgement of them could not be
    /// saved.
    AcknowledgementNotSaved {
        /// The index of the log entry that holds the commands.
        index: u64,
        /// The file to which the acknowledgement should have been appended.
        file: PathBuf,
        /// The reason why the acknowledgement could not be saved.
        reason: String,
    },
    /// A proof was saved, but the signatures that could be collected do not suffice to verify it.
    TooFewSignatures(Error),
    /// The verification of a proof starts to replay the sampled segments.
    Replaying {
        /// The number of segments.
        segments: u64,
    },
    /// The verification of a proof starts to recompute the whole training.
    Recomputing {
        /// The number of segments.
        segments: u64,
    },
    /// An acknowledgement was saved, but a third party cannot verify that a coordinator signed it.
    AcknowledgementUnprovable,
    /// The project directory will be uploaded with a job.
    ProjectDirectory {
        /// The number of regular files that will be uploaded from the project directory.
        files: u64,
        /// The number of symlinks that will be uploaded from the project directory.
        links: u64,
        /// The number of empty directories that will be uploaded from the project directory.
        empty_directories: u64,
        /// The total size of the files that will be uploaded, in bytes.
        bytes: u64,
    },
    /// Some paths of a directory will not be uploaded.
    PathsNotSent(OmittedGroup),
    /// Several input directories have the same name, so the tasks see them as one.
    InputsMerged {
        /// The directory's path in the tasks' working directory.
        directory: String,
        /// The paths or URLs of the inputs.
        sources: Vec<String>,
    },
    /// A request to a container image registry failed, and will be repeated.
    RegistryRetry {
        /// The time until the request to the registry is repeated.
        delay: Duration,
        /// The error of the failed request to the registry.
        last_error: String,
    },
    /// Only the beginning of a task's standard output or standard error was saved.
    OutputTruncated {
        /// The index of the task.
        task: u64,
        /// The number of bytes of the task's output that were saved.
        saved: u64,
        /// The number of bytes of output that the task wrote.
        written: u64,
        /// The reason that the task's machine gives.
        reason: String,
    },
    /// A job whose standard input was a pipe will be rerun with an empty one.
    StdinNotStored,
    /// A job's presigned URLs could not be renewed, and that is tried again.
    UrlsNotRenewed(Error),
    /// The server of a job's bucket has no POST uploads, so some outputs cannot go there directly.
    NoFormUploads {
        /// The `s3://` URL of the outputs' prefix.
        url: String,
    },
    /// A coordinator has listed a machine for a trusted owner without that owner's signature, so it gets no key.
    MachineUnsigned {
        /// The machine's short id.
        machine: String,
        /// The short id of its alleged owner.
        owner: String,
    },
    /// The cluster's rules are too old to restrict a job's verifiers to a query.
    VerifiersUnrestricted,
    /// Downloaded files have other names than on their machines, because this system cannot hold those.
    FilesRenamed {
        /// The first 20 of the original paths, each with its local path. The original paths come from
        /// an untrusted machine.
        paths: Vec<(String, String)>,
        /// The total number of renamed files and directories.
        count: usize,
    },
    /// A shell script or a script with a `#!` line is uploaded from Windows with CRLF line endings.
    ScriptHasCrlf {
        /// The path relative to the tasks' working directory.
        path: String,
    },
    /// A file of the project directory was not uploaded, because it could no longer be opened.
    FileSkipped {
        /// The path relative to the tasks' working directory.
        path: String,
        /// The reason why the acknowledgement could not be saved.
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
            Self::HubRetrying { reason } => f.write_str(reason),
            Self::HubOffline { model } => {
                write!(f, "Using the cached copy of {model} without contacting the Hub.")
            }
            Self::SettingsNotApplied { description } => f.write_str(description),
            Self::NoFormUploads { url } => write!(
                f,
                "The server of {url} does not accept POST uploads, so machines can upload only the \
                 files that --keep names literally. The files in a directory or matching a pattern \
                 pass through the coordinators and count towards your storage quota. To avoid \
                 that, keep one archive for each task."
            ),
            Self::UrlsNotRenewed(error) => {
                write!(f, "the job's bucket URLs were not renewed: {error}")
            }
            Self::MachineUnsigned { machine, owner } => write!(
                f,
                "machine {machine} does not get the job's key, because the coordinators cannot prove that account {owner} has signed it"
            ),
            Self::Reconnected => f.write_str("The cluster answers again."),
            Self::AcknowledgementNotSaved { index, file, reason } => write!(
                f,
                "no acknowledgement of entry {index} was added to {}: {reason}",
                file.display()
            ),
            Self::TooFewSignatures(error) => write!(f, "the proof needs more signatures: {error}"),
            Self::Replaying { segments } => {
                write!(f, "Replaying {} …", count(*segments, "segment"))
            }
            Self::Recomputing { segments } => {
                write!(f, "Recomputing {} …", count(*segments, "segment"))
            }
            Self::AcknowledgementUnprovable => f.write_str(
                "the acknowledgement is signed by a key that is not listed in the genesis or in \
                 any handover",
            ),
            Self::ProjectDirectory { files, links, empty_directories, bytes } => write!(
                f,
                "uploading the project directory: {}, {}",
                crate::format::entries(*files, *links, *empty_directories),
                crate::format::bytes(*bytes)
            ),
            Self::PathsNotSent(group) => write!(f, "not sent: {group}"),
            Self::InputsMerged { directory, sources } => write!(
                f,
                "The inputs {} are merged into one directory, {directory}. To keep them apart, give \
                 one another name, as in --input NAME=PATH.",
                sources.join(", ")
            ),
            Self::RegistryRetry { delay, last_error } => write!(
                f,
                "Retrying the registry in {:.1} \
                s ({last_error}).",
                delay.as_secs_f64()
            ),
            Self::OutputTruncated { task, saved, written, reason } => {
                write!(f, "of task {task} only {saved} of {written} bytes were kept: {reason}")
            }
            Self::StdinNotStored => f.write_str(
                "the standard input of this job was a pipe, and is \
                not stored: the task now gets an empty one",
            ),
            Self::VerifiersUnrestricted => f.write_str(
                "this cluster is too old to restrict verifiers, so machines outside --where and \
                 --verifiers may read the job: ask the operator to upgrade the cluster",
            ),
            Self::FilesRenamed { paths, count } => {
                f.write_str("This system cannot hold some names, or takes them for other names, so they were changed:")?;
                paths.iter().try_for_each(|(remote, local)| {
                    write!(f, "\n  {remote:?} is saved as {local:?}")
                })?;
                match count.saturating_sub(paths.len()) {
                    0 => Ok(()),
                    more => write!(f, "\n  and {more} more, which have a hash in their names too"),
                }
            }
            Self::ScriptHasCrlf { path } => write!(
                f,
                "The script {path} has Windows line endings (CRLF), with which Linux cannot run it: \
                 save it with LF line endings."
            ),
            Self::FileSkipped { path, reason } => write!(f, "not sent: {path} ({reason})"),
        }
    }
}

/// The paths that were left out for one reason. Paths and reasons may come from an untrusted
/// machine, so they can contain control characters.
#[derive(Debug, Clone, Default)]
pub struct OmittedGroup {
    /// The reason why the paths were left out of an upload or a download.
    pub reason: String,
    /// The first 20 of the omitted paths.
    pub paths: Vec<String>,
    /// The total number of paths that were omitted for this reason.
    pub count: usize,
}

/// Formats the group of omitted paths as in `a, b and 3 more (reason)`.
impl fmt::Display for OmittedGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.paths.join(", "))?;
        if self.count > self.paths.len() {
            write!(f, " and {} more", self.count - self.paths.len())?;
        }
        write!(f, " ({})", self.reason)
    }
}
