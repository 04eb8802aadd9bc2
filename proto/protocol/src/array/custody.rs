//! Access control for a job's files, the scheduler's view of the job's bundle, and the size limits
//! of bundles.

use crate::Hash;
use serde::{Deserialize, Serialize};

/// The maximum size in bytes of a bundle, the artifact that holds a job's command, environment and
/// list of files.
pub const BUNDLE_BYTES_MAX: u64 = 64 << 20;
/// The maximum size in bytes of one part of a bundle's files and image layers, or of an output file
/// that is too large for a single artifact.
pub const PACK_PART_BYTES_MAX: u32 = 16 << 20;
/// The maximum number of files in a job's bundle.
pub const PACK_FILES_MAX: usize = 500_000;
/// The maximum total size of a job's secrets, in bytes.
pub const SECRETS_BYTES_MAX: u64 = 1 << 20;

/// A random identifier that, together with the job's owner, names the job's private artifacts. The
/// identifier is not a secret.
pub type Vault = [u8; 16];

/// The information that the ledger stores about a job that is private or has a bundle.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Custody {
    /// The vault that holds the job's private artifacts. Retries of the job share the same vault.
    pub vault: Vault,
    /// Whether anybody may read the job's inputs and outputs. Secrets always stay private.
    pub public: bool,
    /// The artifact that contains the job's command line, environment and files.
    pub bundle: Option<Hash>,
    /// Whether the job's tasks run in containers.
    pub container: bool,
    /// The OCI name of the container image's CPU architecture, or empty for any architecture.
    pub arch: String,
    /// Whether the job's tasks need internet access.
    pub internet: bool,
}
