//! Who reads a job's files, what the scheduler knows of its bundle, and how large bundles may be.

use crate::Hash;
use serde::{Deserialize, Serialize};

/// Largest bundle, bytes.
pub const BUNDLE_BYTES_MAX: u64 = 64 << 20;
/// Largest part of a bundle's files and layers, or of a kept file that is no single artifact, bytes.
pub const PACK_PART_BYTES_MAX: u32 = 16 << 20;
/// Files in a bundle.
pub const PACK_FILES_MAX: usize = 500_000;
/// All secrets of a job, bytes.
pub const SECRETS_BYTES_MAX: u64 = 1 << 20;

/// Random bytes that name the private artifacts of a job, together with its owner. They are no secret.
pub type Vault = [u8; 16];

/// What the ledger knows of a job that is private or has a bundle.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Custody {
    /// Its vault, which jobs that try it again share.
    pub vault: Vault,
    /// Whether anybody reads what it is given and makes, but for its secrets.
    pub public: bool,
    /// The artifact with its command line, environment and files.
    pub bundle: Option<Hash>,
    /// Whether its tasks run in containers.
    pub container: bool,
    /// The architecture of their image as OCI names it; empty for any.
    pub arch: String,
    /// Whether they need the internet.
    pub internet: bool,
}
