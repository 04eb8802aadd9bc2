//! The wire: generated messages and services, and the signed envelope that every change travels in.
//!
//! Without features this package is messages only, so that the pure state machine can decode its commands
//! without pulling in a network stack. `grpc` adds the tonic clients and servers, `signing` the envelope's ed25519.

/// Messages and services of `matrixai.v1`.
#[allow(missing_debug_implementations, unreachable_pub, clippy::all)]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/matrixai.v1.rs"));
}

pub mod bounded;
#[cfg(feature = "grpc")]
pub mod codec;
pub mod convert;
pub mod envelope;
pub mod records;

impl v1::OutputFile {
    /// The `kind` of an empty folder.
    pub const FOLDER: &str = "folder";
    /// The `kind` of a symbolic link.
    pub const LINK: &str = "link";
    /// The `kind` of something that is only named, with the reason in `problem`.
    pub const SKIPPED: &str = "skipped";

    /// Whether this is a file that was to be kept and could not be.
    pub fn is_missing(&self) -> bool {
        self.kind.is_empty() && !self.problem.is_empty()
    }
}

impl v1::Pack {
    /// How many files, empty folders and links it has.
    pub const fn entries(&self) -> usize {
        self.files.len() + self.folders.len() + self.links.len()
    }
}

impl v1::Bundle {
    /// The newest `TaskRecord::bundle_revision`.
    pub const REVISION: u32 = 1;

    /// The hashes of all artifacts that it names.
    pub fn artifacts(&self) -> impl Iterator<Item = &[u8]> {
        let image = self.container.iter().flat_map(|container| &container.image);
        let layers = image.flat_map(|image| &image.layers).flat_map(|layer| &layer.parts);
        let parts = self.files.iter().flat_map(|pack| &pack.parts).chain(layers);
        parts.map(|part| part.sha256.as_slice()).chain(Some(self.secrets.as_slice()).filter(|hash| !hash.is_empty()))
    }
}

impl v1::Resource {
    /// What a machine has, or a task takes, by name.
    pub fn all<'a>(resources: impl IntoIterator<Item = (&'a String, &'a u32)>) -> Vec<Self> {
        resources.into_iter().map(|(name, amount)| Self { name: name.clone(), amount: *amount }).collect()
    }
}

/// Descriptors of every file, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Decodes a message and refuses anything that its canonical encoding would not hold: unknown fields, fields out of
/// order, explicit defaults.
///
/// # Errors
/// When the bytes are no such message or not its canonical encoding.
pub fn decode_strict<M: prost::Message + Default>(bytes: &[u8]) -> Result<M, StrictError> {
    let message = M::decode(bytes).map_err(|error| StrictError::Malformed(error.to_string()))?;
    if message.encode_to_vec() == bytes { Ok(message) } else { Err(StrictError::NotCanonical) }
}

/// Why bytes were refused by [`decode_strict`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StrictError {
    /// Not a message of this type.
    #[error("the payload is not a message of its type: {0}")]
    Malformed(String),
    /// Unknown fields, or not the canonical encoding.
    #[error("the payload has unknown fields or is not in canonical form (fields ascending, defaults omitted)")]
    NotCanonical,
}

#[cfg(test)]
mod tests {
    use super::v1::{ArrayReport, TaskRecord, TaskRecords};

    #[test]
    fn records_are_told_apart_by_job_and_task() {
        let record = |job: &[u8], index| TaskRecord { job: job.to_vec(), index, ..TaskRecord::default() };
        let tasks = vec![record(b"", 4), record(b"", 5), record(b"a", 5), record(b"b", 5), record(b"a", 7)];
        let report = ArrayReport { first: 5, tasks: 2, ..ArrayReport::default() };
        let found: Vec<TaskRecord> = TaskRecords { tasks }.of(b"a", &report).collect();
        // What names no job is of the only one that the artifact belongs to.
        assert_eq!(found, [record(b"", 5), record(b"a", 5)]);
    }
}
