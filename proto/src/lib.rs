//! The wire protocol: generated protobuf messages and gRPC services, and the signed envelope that
//! carries every change.
//!
//! Without features this crate contains only messages, so that the pure state machine can decode
//! commands without depending on a network stack. The `grpc` feature adds the tonic clients and
//! servers, and `signing` adds Ed25519 signatures for envelopes.

/// Messages and services of `matrixai.v1`.
#[allow(missing_debug_implementations, unreachable_pub, clippy::all)]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/matrixai.v1.rs"));
}

#[cfg(feature = "grpc")]
pub mod artifacts;
pub mod bounded;
pub mod catalog;
#[cfg(feature = "grpc")]
pub mod codec;
pub mod convert;
#[cfg(feature = "signing")]
pub mod endorsement;
pub mod envelope;
#[cfg(feature = "grpc")]
pub mod forwarding;
#[cfg(feature = "signing")]
pub mod heartbeat;
#[cfg(all(feature = "grpc", feature = "signing"))]
pub mod membership;
pub mod records;
pub mod referee;
pub mod results;
pub mod voters;
#[cfg(feature = "signing")]
pub mod witness;

impl v1::OutputFile {
    /// The `kind` of a task's output that is an empty directory.
    pub const FOLDER: &str = "folder";
    /// The `kind` of a task's output that is a symbolic link.
    pub const LINK: &str = "link";
    /// The `kind` of an entry that is listed but not transferred, with the reason in `problem`.
    pub const SKIPPED: &str = "skipped";

    /// Whether this is an output file that could not be saved.
    pub fn is_missing(&self) -> bool {
        self.kind.is_empty() && !self.problem.is_empty()
    }
}

impl v1::ListNewcomersReply {
    /// The maximum number of newcomers that a coordinator remembers and lists.
    pub const ACCOUNTS_MAX: usize = 4_096;
}

impl v1::Machine {
    /// Returns the account that counts as the machine's owner in verification: the operator of the
    /// owner's pool, or else the owner.
    pub fn party(&self) -> &[u8] {
        if self.affiliation.is_empty() { &self.owner } else { &self.affiliation }
    }
}

impl v1::Offer {
    /// Returns the account that counts as the machine's owner in verification: the operator of the
    /// owner's pool, or else the owner.
    pub fn party(&self) -> &[u8] {
        if self.affiliation.is_empty() { &self.owner } else { &self.affiliation }
    }
}

impl v1::Pack {
    /// Returns the total number of files, empty directories and links in the pack.
    pub const fn entries(&self) -> usize {
        self.files.len() + self.folders.len() + self.links.len()
    }
}

impl v1::Bundle {
    /// The newest revision of the job bundle's format, which workers report in
    /// `TaskRecord::bundle_revision`.
    pub const REVISION: u32 = 1;

    /// Returns the hashes of all artifacts that the bundle refers to.
    pub fn artifacts(&self) -> impl Iterator<Item = &[u8]> {
        let image = self.container.iter().flat_map(|container| &container.image);
        let layers = image.flat_map(|image| &image.layers).flat_map(|layer| &layer.parts);
        let parts = self.files.iter().flat_map(|pack| &pack.parts).chain(layers);
        parts
            .map(|part| part.sha256.as_slice())
            .chain(Some(self.secrets.as_slice()).filter(|hash| !hash.is_empty()))
            .chain(self.buckets.iter().map(|of| of.signatures.as_slice()))
    }
}

impl v1::Resource {
    /// Converts (name, amount) pairs of custom resources to messages.
    pub fn all<'a>(resources: impl IntoIterator<Item = (&'a String, &'a u32)>) -> Vec<Self> {
        resources
            .into_iter()
            .map(|(name, amount)| Self { name: name.clone(), amount: *amount })
            .collect()
    }
}

/// The encoded descriptors of all `.proto` files, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Decodes a message and refuses any non-canonical encoding: unknown fields, fields out of order,
/// or explicit defaults.
///
/// # Errors
/// Fails if the bytes are not a message of this type or not its canonical encoding.
pub fn decode_strict<M: prost::Message + Default>(bytes: &[u8]) -> Result<M, StrictError> {
    let message = M::decode(bytes).map_err(|error| StrictError::Malformed(error.to_string()))?;
    if message.encode_to_vec() == bytes { Ok(message) } else { Err(StrictError::NotCanonical) }
}

/// The reason why [`decode_strict`] refused its input.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StrictError {
    /// The bytes are not a message of the expected type.
    #[error("the payload is not a valid message of the expected type: {0}")]
    Malformed(String),
    /// The message has unknown fields or is not canonically encoded.
    #[error(
        "the payload has unknown fields or is not in canonical form (fields ascending, defaults \
         omitted)"
    )]
    NotCanonical,
}

#[cfg(test)]
mod tests {
    use super::v1::{ArrayReport, TaskRecord, TaskRecords};

    #[test]
    fn records_are_selected_by_job_and_task() {
        let record =
            |job: &[u8], index| TaskRecord { job: job.to_vec(), index, ..TaskRecord::default() };
        let tasks =
            vec![record(b"", 4), record(b"", 5), record(b"a", 5), record(b"b", 5), record(b"a", 7)];
        let report = ArrayReport { first: 5, tasks: 2, ..ArrayReport::default() };
        let found: Vec<TaskRecord> = TaskRecords { tasks }.of(b"a", &report).collect();
        // A record without a job id belongs to the only job that uses the artifact.
        assert_eq!(found, [record(b"", 5), record(b"a", 5)]);
    }
}
